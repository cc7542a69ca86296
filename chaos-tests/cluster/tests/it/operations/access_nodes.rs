//! Who speaks as a node, once roles are enforced.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use cluster::mail::deliver_one;
use cluster::secured::{CALM, Secured, channel, expect_refusal};
use cluster::{ANN, ask, node};
use dag_api::Reason;
use dag_api::admin::v1 as api;
use dag_api::admin::v1::dag_admin_service_client::DagAdminServiceClient;
use dag_api::mailbox::v1::CreateMailboxRequest;
use dag_api::mailbox::v1::mailbox_service_client::MailboxServiceClient;
use dag_api::peer::v1::peer_service_client::PeerServiceClient;
use dag_api::peer::v1::{ExchangeRequest, Frame, Hello, frame};
use serde_json::Value;
use testkit::scratch::Scratch;
use tokio_stream::StreamExt as _;

async fn enforced() -> anyhow::Result<Secured> {
    let cluster = Secured::up(Scratch::shape("three-node")).await?;
    cluster.admit("front-end", "mx", "mail,creator").map(|()| cluster)
}

async fn deliver(cluster: &Secured, id: &str) -> anyhow::Result<()> {
    deliver_one(&cluster.client_as("mx")?, id, ANN, "x").await?;
    Ok(())
}

async fn join(cluster: &mut Secured, name: &str, id: u64) -> anyhow::Result<()> {
    let address = node::start_new(cluster, "n1", name, id).await?;
    ask::json(cluster, &format!("node join {name} --address {address} --site alpha --timeout 90"))?;
    ask::wait_healthy(cluster, CALM).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn only_its_certificate_from_its_address_speaks_as_a_node() -> anyhow::Result<()> {
    let cluster = enforced().await?;
    let leader = cluster.node(&ask::control_leader(&cluster)?)?.clone();
    let other = cluster.nodes().iter().find(|node| node.id != leader.id).context("three nodes")?;

    let IpAddr::V4(own) = leader.admin.ip() else { anyhow::bail!("no IPv4 address") };
    let elsewhere = IpAddr::from([127, own.octets()[1], own.octets()[2], 250]);
    let stolen = |to| channel(cluster.files(&leader.name).client()?, to, Some(elsewhere));
    let status =
        DagAdminServiceClient::new(stolen(other.admin)?).get_status(api::GetStatusRequest {}).await;
    expect_refusal(status, Reason::NodeElsewhere, &leader.name)?;
    let stream =
        PeerServiceClient::new(stolen(other.peers)?).exchange(tokio_stream::pending()).await;
    expect_refusal(stream, Reason::NodeElsewhere, &leader.name)?;

    // One member says that it is another: in a stream, in a step, in a question.
    let hello =
        Hello { node: leader.id, to_node: other.id, registered_at: u64::MAX, ..Hello::default() };
    let hello = ExchangeRequest { frame: Some(Frame { frame: Some(frame::Frame::Hello(hello)) }) };
    let mut peer = PeerServiceClient::new(cluster.channel_as(&other.name, other.peers)?);
    let answer = peer
        .exchange(tokio_stream::once(hello).chain(tokio_stream::pending()))
        .await?
        .into_inner()
        .message()
        .await?;
    ensure!(format!("{answer:?}").contains("NODE_MISMATCH"), "{answer:?}");
    let mut admin = DagAdminServiceClient::new(cluster.channel_as(&other.name, leader.admin)?);
    let control_term = admin
        .get_status(api::GetStatusRequest {})
        .await?
        .into_inner()
        .control
        .context("a leader")?
        .term;
    let step = api::TakeStepRequest { control_term, ..Default::default() };
    expect_refusal(admin.take_step(step).await, Reason::NodeMismatch, &other.name)?;
    let question = api::ListCopiesRequest { asking_node: leader.id, ..Default::default() };
    expect_refusal(admin.list_copies(question).await, Reason::NodeMismatch, &other.name)?;
    cluster.refused_as(&other.name, "node reconnect", Reason::RoleMissing)?;
    cluster.refused_as(&other.name, "node drain n1", Reason::RoleMissing)?;

    let inner = CreateMailboxRequest { reserved_mailbox_id: "0".repeat(32), ..Default::default() };
    let made = MailboxServiceClient::new(cluster.channel_as("mx", leader.clients)?)
        .create_mailbox(inner)
        .await;
    expect_refusal(made, Reason::RoleMissing, "clients/mx")?;
    // The nodes' own inner halves go on: some of these databases are active beside the directory.
    for name in ["DB2", "DB3"] {
        cluster.dagctl(["db", "create", name])?;
        cluster.dagctl(["mailbox", "create", &format!("{name}@example.org"), "--db", name])?;
    }
    cluster.dagctl(["db", "move", "DB1", "--to", &ask::passive(&cluster, "DB1")?])?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    deliver(&cluster, "1").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_and_once_removed_is_refused() -> anyhow::Result<()> {
    let mut cluster = enforced().await?;
    join(&mut cluster, "n4", 4).await?;
    ask::json(&cluster, "copy add DB1@n4 --follow --timeout 90")?;
    let n4 = cluster.node("n4")?.admin;
    cluster.certify("operator", &["eve"])?;
    cluster.refused_as("eve", &format!("status --nodes {n4}"), Reason::RoleMissing)?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::json(&cluster, "copy remove DB1@n4")?;
    cluster.kill("n4")?;
    ask::wait_for(&cluster, "its lease is over", CALM, |_| {
        ask::plan(&cluster, "node remove n4").is_ok()
    })?;
    // The server's own operator loses its role while it follows the removal.
    cluster.certify("operator", &["root-n4"])?;
    cluster.dagctl(["access", "grant", "root-n4=operator"])?;
    ensure!(cluster.json_as("root-n4", "node remove 4 --timeout 90")?["node"] == "n4");

    cluster.restart(&["n4".into()]).await?;
    let mut admin =
        DagAdminServiceClient::new(cluster.channel_as("n4", cluster.node("n1")?.admin)?);
    expect_refusal(
        admin.propose_command(api::ProposeCommandRequest::default()).await,
        Reason::NodeNotMember,
        "n4",
    )?;
    let says_why = |_: &Value| {
        let own = cluster.command_as("operator", &format!("status --nodes {n4} -o json")).output();
        own.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains("NODE_NOT_MEMBER"))
    };
    ask::wait_for(&cluster, "the removed node says why", CALM, says_why)?;
    deliver(&cluster, "1").await
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_renumbering_the_operator_says_who_is_where() -> anyhow::Result<()> {
    let mut cluster = enforced().await?;
    let names = cluster.names();
    cluster.kill_all(&names)?;
    names.iter().try_for_each(|name| cluster.renumber(name))?;
    cluster.restart(&names).await?;
    ask::json(&cluster, "node reconnect")?;
    ask::wait_healthy(&cluster, CALM)?;
    deliver(&cluster, "1").await?;
    // A node that joins now was told nothing by the operator.
    cluster.events("set addresses", 3)?;
    join(&mut cluster, "n4", 4).await?;
    node::crash_all(&mut cluster).await?;
    ask::wait_healthy(&cluster, CALM)?;
    deliver(&cluster, "2").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_away_hears_members_that_it_does_not_know() -> anyhow::Result<()> {
    let mut cluster = enforced().await?;
    join(&mut cluster, "n4", 4).await?;
    // n4 has no vote, so the others go on without it; and it misses that all of them move but one.
    let moved = ask::control_leader(&cluster)?;
    let names = cluster.names();
    cluster.kill_all(&names)?;
    let kept = names[..3].iter().find(|name| **name != moved).context("three nodes")?.clone();
    names[..3].iter().filter(|name| **name != kept).try_for_each(|name| cluster.renumber(name))?;
    cluster.restart(&names[..3]).await?;
    // The command fails because n4 does not respond, but it reconnects the others.
    ask::refused(&cluster, "node reconnect")?;
    cluster.events("set addresses", 2)?;
    while ask::control_leader(&cluster)? == kept {
        cluster.kill(&kept)?;
        ask::wait_for(&cluster, "another leader", CALM, |it| {
            it["control_leader"].as_str().is_some_and(|it| it != kept)
        })?;
        cluster.restart(std::slice::from_ref(&kept)).await?;
    }
    cluster.grant("late=viewer")?;
    cluster.restart(&names[3..]).await?;
    let list = format!("access list --nodes {}", cluster.node("n4")?.admin);
    let has_caught_up = |_: &Value| {
        cluster.json_as("operator", &list).is_ok_and(|it| it.to_string().contains("late"))
    };
    ask::wait_for(&cluster, "n4 has the control log", CALM, has_caught_up).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_date_stops_mail() -> anyhow::Result<()> {
    let mut cluster = enforced().await?;
    let (names, end) = (cluster.names(), SystemTime::now() + Duration::from_secs(25));
    cluster.kill_all(&names)?;
    for node in cluster.nodes() {
        cluster
            .authority()?
            .issue_until(&node.name, &[node.admin.ip()], end)?
            .write(&cluster.certificates(), &node.name)?;
    }
    cluster.restart(&names).await?;
    ask::wait_healthy(&cluster, CALM)?;
    ensure!(cluster.warns("TLS_CERTIFICATE_ENDS")?);
    let (client, mut sent) = (cluster.client_as("mx")?, 0);
    while SystemTime::now() < end + Duration::from_secs(5) {
        deliver_one(&client, sent.to_string(), ANN, "x").await?;
        tokio::time::sleep(Duration::from_millis(100)).await;
        sent += 1;
    }
    ensure!(names.iter().all(|name| {
        cluster.log_tail(name).is_ok_and(|log| !log.contains("closing a connection"))
    }));
    Ok(())
}

/// A frozen node accepts connections and never completes a handshake.
#[tokio::test(flavor = "multi_thread")]
async fn with_tls_a_frozen_node_is_unreachable_and_a_raise_is_rejected() -> anyhow::Result<()> {
    let Secured(cluster) = Secured::up(Scratch::shape("three-node")).await?;
    cluster.pause("n3")?;
    let is_missed = |status: &Value| status["warnings"].to_string().contains("NODE_UNREACHABLE");
    ask::wait_for(&cluster, "n3 is unreachable", CALM, is_missed)?;
    ask::refused_by_check(&cluster, "dag version --raise --timeout 60", "nodes-answer")
}
