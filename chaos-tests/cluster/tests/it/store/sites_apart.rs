//! Two sites that both run and do not hear each other. For root only: each node is a user of its own, so that routes
//! can tell the sites apart.

use std::time::Duration;

use anyhow::ensure;
use cluster::ask;
use cluster::cuts::{self, Partition, Party};
use cluster::mail::deliver_one;
use cluster::sites::{ALPHA, ANNA, BETA, Site, expect_whole, fill};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

/// None: the test has run in another process.
async fn apart() -> anyhow::Result<Option<ScratchCluster>> {
    let Some(cluster) = cuts::separable_cluster(Scratch::shape("two-site")).await? else {
        return Ok(None);
    };
    cluster.dagctl(["dag", "create"])?;
    fill(&cluster)?;
    cuts::cut_between(&cluster, &ALPHA.nodes, &BETA.nodes)?;
    cuts::cut_between(&cluster, &BETA.nodes, &ALPHA.nodes)?;
    Ok(Some(cluster))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn a_site_that_served_on_closes_at_first_contact() -> anyhow::Result<()> {
    let Some(cluster) = apart().await? else {
        return Ok(());
    };
    BETA.activate(&cluster, "--lost alpha")?;
    ALPHA.deliver(&cluster, &["alpha", "both"]).await?;
    BETA.deliver(&cluster, &["beta", "both"]).await?;
    ALPHA.expect_inbox(&cluster, &["alpha", "both"]).await?;
    cuts::heal_between(&cluster, &BETA.nodes, &ALPHA.nodes)?;
    ALPHA.wait_until(&cluster, ALPHA, "coming back")?;
    for node in ALPHA.nodes {
        let explain = ALPHA.command(&cluster, &format!("gate explain {node}"))?;
        ask::refused(&cluster, &explain)?;
    }
    cuts::heal_between(&cluster, &ALPHA.nodes, &BETA.nodes)?;
    BETA.wait_for_return(&cluster, ALPHA)?;
    expect_whole(&cluster)?;
    ALPHA.expect_inbox(&cluster, &["beta", "both", "alpha"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn both_activated_go_on_until_one_is_chosen() -> anyhow::Result<()> {
    let Some(cluster) = apart().await? else {
        return Ok(());
    };
    ALPHA.activate(&cluster, "")?;
    BETA.activate(&cluster, "--lost alpha")?;
    cuts::heal_between(&cluster, &BETA.nodes, &ALPHA.nodes)?;
    cuts::heal_between(&cluster, &ALPHA.nodes, &BETA.nodes)?;
    for (site, other) in [(ALPHA, BETA), (BETA, ALPHA)] {
        site.wait_until(&cluster, other, "FORKED")?;
        site.deliver(&cluster, &[site.name, "both"]).await?;
        site.expect_inbox(&cluster, &[site.name, "both"]).await?;
    }
    let plan = ALPHA.activate(&cluster, "")?;
    ensure!(plan["forked"] == serde_json::json!(BETA.nodes), "{plan:#}");
    ALPHA.wait_for_return(&cluster, BETA)?;
    expect_whole(&cluster)?;
    BETA.expect_inbox(&cluster, &["alpha", "both", "beta"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn a_node_that_answers_on_its_admin_port_is_not_lost() -> anyhow::Result<()> {
    let Some(cluster) = apart().await? else {
        return Ok(());
    };
    let (_, apply) = BETA.plan(&cluster, "--lost alpha")?;
    cuts::cut_all_but_admin(&cluster, "a1")?;
    cuts::heal_between(&cluster, &BETA.nodes, &["a1"])?;
    BETA.wait_until(&cluster, ALPHA, "serves")?;
    ask::refused_by_check(&cluster, &apply, "lost-is-silent")
}

/// The link fails first, which is when a site that does not wait for the other loses the most.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn a_destroyed_site_has_acknowledged_nothing_that_the_other_lacks() -> anyhow::Result<()> {
    let shape = Scratch::shape("two-site-witness");
    let Some(mut cluster) = cuts::separable_cluster(shape).await? else { return Ok(()) };
    cluster.dagctl(["dag", "create"])?;
    fill(&cluster)?;
    ALPHA.deliver(&cluster, &["first"]).await?;
    let client = ALPHA.client(&cluster)?;
    client.inbox(ANNA).await?;
    cuts::cut_between(&cluster, &ALPHA.nodes, &BETA.nodes)?;
    cuts::cut_between(&cluster, &BETA.nodes, &ALPHA.nodes)?;
    let delivery = deliver_one(&client, "cut-off", ANNA, "Subject: cut off\r\n\r\n");
    let outcome = tokio::time::timeout(Duration::from_secs(2), delivery).await;
    cluster.kill_all(&ALPHA.names())?;
    ensure!(outcome.is_err(), "one site has responded alone: {outcome:?}");
    BETA.deliver(&cluster, &["second"]).await?;
    BETA.expect_inbox(&cluster, &["first", "second"]).await?;
    let events = ask::json(&cluster, &BETA.command(&cluster, "events --last 200")?)?;
    ensure!(events.to_string().contains("no mail is missing"), "{events:#}");
    let beta = BETA.wait_until(&cluster, BETA, "serves")?;
    ensure!(beta["missing"] == serde_json::json!([]), "{beta:#}");
    Ok(())
}

/// Beta's copy of the control log still says that the databases are paired.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn a_site_that_is_cut_off_does_not_claim_to_have_everything() -> anyhow::Result<()> {
    let shape = Scratch::shape("two-site-witness");
    let Some(cluster) = cuts::separable_cluster(shape).await? else { return Ok(()) };
    cluster.dagctl(["dag", "create"])?;
    fill(&cluster)?;
    let others = ["a1", "a2", "w"];
    cuts::cut_between(&cluster, &others, &BETA.nodes)?;
    cuts::cut_between(&cluster, &BETA.nodes, &others)?;
    ALPHA.deliver(&cluster, &["only alpha"]).await?;
    for command in [format!("mailbox move {ANNA} --to DB2"), "db remove DB2".into()] {
        ask::refused_by_check(&cluster, &ALPHA.command(&cluster, &command)?, "sites-together")?;
    }
    let alpha = BETA.wait_until(&cluster, ALPHA, "silent")?;
    ensure!(alpha["if_lost"]["is_lossless"] == false, "{alpha:#}");
    Ok(())
}

/// The leases that were granted before a cut have expired by then.
const LEASE_OVER: Duration = Duration::from_secs(12);

/// Two sites with a witness in a third, and the control leader in the passive one.
async fn led_from_beta() -> anyhow::Result<Option<ScratchCluster>> {
    let shape = Scratch::shape("two-site-witness");
    let Some(mut cluster) = cuts::separable_cluster(shape).await? else { return Ok(None) };
    cluster.dagctl(["dag", "create"])?;
    fill(&cluster)?;
    let in_beta = |status: &Value| BETA.nodes.iter().any(|it| status["control_leader"] == *it);
    for attempt in 0.. {
        if in_beta(&ask::status(&cluster)?) {
            break;
        }
        ensure!(attempt < 10, "beta never leads the control group");
        let mut off = Vec::from(ALPHA.names());
        if ask::control_leader(&cluster)? == "w" {
            off = vec!["w".into()];
        }
        cluster.kill_all(&off)?;
        let is_replaced =
            |it: &Value| it["control_leader"].as_str().is_some_and(|it| !off.contains(&it.into()));
        ask::wait_for(&cluster, "another leader", 5 * LEASE_OVER, is_replaced)?;
        cluster.restart(&off).await?;
        expect_whole(&cluster)?;
    }
    Ok(Some(cluster))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn the_active_site_serves_when_the_control_leader_is_beyond_the_broken_link()
-> anyhow::Result<()> {
    let Some(cluster) = led_from_beta().await? else { return Ok(()) };
    cuts::cut_between(&cluster, &ALPHA.nodes, &BETA.nodes)?;
    cuts::cut_between(&cluster, &BETA.nodes, &ALPHA.nodes)?;
    tokio::time::sleep(LEASE_OVER).await;
    ALPHA.deliver(&cluster, &["apart"]).await?;
    cuts::heal_between(&cluster, &BETA.nodes, &ALPHA.nodes)?;
    cuts::heal_between(&cluster, &ALPHA.nodes, &BETA.nodes)?;
    expect_whole(&cluster)?;
    BETA.expect_inbox(&cluster, &["apart"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn one_site_serves_everybody_when_the_link_is_cut() -> anyhow::Result<()> {
    let Some(cluster) = led_from_beta().await? else { return Ok(()) };
    for name in ["directory", "DB1", "DB2"] {
        ask::json(&cluster, &format!("db set {name} --survive site --timeout 90"))?;
    }
    ask::json(&cluster, "db create DB3")?;
    expect_whole(&cluster)?;
    ask::json(&cluster, "db move DB2 --to b1 --timeout 90")?;
    cuts::cut_between(&cluster, &ALPHA.nodes, &BETA.nodes)?;
    cuts::cut_between(&cluster, &BETA.nodes, &ALPHA.nodes)?;
    ask::wait_for(&cluster, "alpha has every database", 8 * LEASE_OVER, |status| {
        let is_in_alpha = |name| {
            let mut mounted = ask::copies(status, name).filter(|it| it["status"] == "Mounted");
            mounted.any(|it| ALPHA.nodes.iter().any(|node| it["node"] == *node))
        };
        ["directory", "DB1", "DB2", "DB3"].into_iter().all(is_in_alpha)
            && status["healthy"] == false
    })?;
    ALPHA.deliver(&cluster, &["apart"]).await?;
    cuts::heal_between(&cluster, &BETA.nodes, &ALPHA.nodes)?;
    cuts::heal_between(&cluster, &ALPHA.nodes, &BETA.nodes)?;
    expect_whole(&cluster)
}

/// A flapping link has this effect by chance: status calls get through, and renewals do not.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn the_active_site_serves_when_it_answers_a_leader_that_cannot_renew_it() -> anyhow::Result<()>
{
    alpha_serves_without_renewals_from_beta(&[]).await
}

/// The leader never sees these leases run down, because they expire while their nodes are paused.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn the_active_site_serves_again_when_its_leases_expired_before_a_handover()
-> anyhow::Result<()> {
    alpha_serves_without_renewals_from_beta(&ALPHA.nodes).await
}

async fn alpha_serves_without_renewals_from_beta(paused: &[&str]) -> anyhow::Result<()> {
    let Some(cluster) = led_from_beta().await? else { return Ok(()) };
    let peer_ports = |site: Site| {
        let nodes = site.nodes.iter().map(|name| cluster.node(name));
        let parties = nodes.map(|node| {
            let (number, peers) = node.map(|it| (it.id, it.peers))?;
            Ok(Party { number, host: peers.ip(), ports: (peers.port(), peers.port()) })
        });
        parties.collect::<anyhow::Result<Vec<_>>>()
    };
    let (alpha, beta) = (peer_ports(ALPHA)?, peer_ports(BETA)?);
    paused.iter().try_for_each(|node| cluster.pause(node))?;
    let partition = Partition::between(&alpha, &beta)?;
    tokio::time::sleep(LEASE_OVER).await;
    paused.iter().try_for_each(|node| cluster.resume(node))?;
    ALPHA.deliver(&cluster, &["apart"]).await?;
    partition.heal()?;
    expect_whole(&cluster)?;
    BETA.expect_inbox(&cluster, &["apart"]).await.map(drop)
}
