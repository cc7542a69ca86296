//! Alpha moves mailboxes while its link to beta is cut, and is then lost. The directory survives through the witness and
//! knows these moves, but beta's copies of their sources or targets do not.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::api_socket::delivery;
use cluster::sites::{ALPHA, BETA};
use cluster::trial::client;
use cluster::{ask, cuts, wait};
use dag_api::mailbox::v1::mailbox_service_client::MailboxServiceClient;
use dag_api::mailbox::v1::{DeliverCode, DeliverMessageRequest};
use dag_client::Client;
use testkit::scratch::Scratch;

use super::forgotten_moves::{PATIENCE, deliver, expect_messages, message, wait_until_listed};
use crate::store::mailboxes::remove_when_empty;
use crate::store::sent::insist;

/// Each mailbox with its source and its target. Only `SITE` survives the site, and only alpha has `ALPHA`.
const MOVES: [(&str, &str, &str); 4] = [
    ("target-behind@example.org", "SITE", "TARGET"),
    ("source-behind@example.org", "SOURCE", "SITE"),
    ("both-behind@example.org", "SOURCE", "TARGET"),
    ("finished@example.org", "SOURCE", "ALPHA"),
];

/// These move to `TARGET` from databases that only alpha has. `REMOVED` is removed while alpha is down.
const STRANDED: [(&str, &str, &str); 2] = [
    ("source-down@example.org", "DOWN", "TARGET"),
    ("source-removed@example.org", "REMOVED", "TARGET"),
];

/// The third message of a mailbox, as a front end sends it that never learns of the move.
async fn outdated_delivery(mail: &Client, address: &str) -> anyhow::Result<DeliverMessageRequest> {
    let place = mail.locate(address).await?;
    let mut request = delivery(address, &[&place.mailbox.to_string()], message(3));
    let header = request.header.as_mut().context("a delivery has a header")?;
    (header.database_id, header.size) = (place.database.0, message(3).len() as u64);
    Ok(request)
}

/// Repeats the delivery until one of the nodes has stored it.
async fn send(request: DeliverMessageRequest, endpoints: Vec<String>) -> anyhow::Result<()> {
    let mut nodes = Vec::new();
    for endpoint in endpoints {
        nodes.push(MailboxServiceClient::connect(endpoint).await?);
    }
    loop {
        for node in &mut nodes {
            let response = node.deliver_message(request.clone()).await.ok();
            let delivered = response.and_then(|it| it.into_inner().delivered);
            if delivered.is_some_and(|it| it.results[0].code() == DeliverCode::Stored) {
                return Ok(());
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn a_move_outlasts_the_loss_of_its_source_or_target() -> anyhow::Result<()> {
    let Some(mut cluster) =
        cuts::separable_cluster(Scratch::shape("two-site-witness").with_changes_while_apart())
            .await?
    else {
        return Ok(());
    };
    for command in [
        "dag create",
        "db create SITE --survive site",
        "db create SOURCE TARGET --survive node",
        "db create ALPHA DOWN REMOVED --survive node --copies a1,a2 --skip both-sites",
    ] {
        cluster.dagctl(command.split(' '))?;
    }
    let (mail, mut outdated) = (client(&cluster, PATIENCE)?, Vec::new());
    for (address, source, _) in MOVES.into_iter().chain(STRANDED) {
        insist(&cluster, &format!("mailbox create {address} --db {source}"))?;
        deliver(&mail, address, 1).await?;
        outdated.push(outdated_delivery(&mail, address).await?);
    }
    insist(&cluster, &format!("mailbox set-quota {} --hold true", STRANDED[0].0))?;
    for database in ["SITE", "SOURCE", "TARGET"] {
        ask::expect_equal(&cluster, database, 4)?;
    }

    cuts::cut_between(&cluster, &ALPHA.nodes, &BETA.nodes)?;
    cuts::cut_between(&cluster, &BETA.nodes, &ALPHA.nodes)?;
    for (address, _, target) in MOVES.into_iter().chain(STRANDED) {
        let command = format!("mailbox move {address} --to {target} --no-wait");
        insist(&cluster, &ALPHA.command(&cluster, &command)?)?;
        wait_until_listed(&cluster, address, target)?;
        deliver(&mail, address, 2).await?;
    }
    insist(&cluster, &format!("mailbox move {} --to ALPHA", MOVES[3].0))?;
    cluster.kill_all(&ALPHA.names())?;
    let mut endpoints = Vec::new();
    for node in BETA.nodes {
        endpoints.push(format!("http://{}", cluster.node(node)?.clients));
    }
    let senders: Vec<_> = outdated
        .drain(1..MOVES.len())
        .map(|it| tokio::spawn(send(it, endpoints.clone())))
        .collect();
    // The exit code reports that beta has no copy of three databases.
    let (_, apply) = BETA.plan(&cluster, "--lost alpha")?;
    ensure!(cluster.try_dagctl(apply.split_whitespace())?.status.code() == Some(4));
    for (address, ..) in MOVES[..3].iter().chain(&STRANDED) {
        deliver(&mail, address, 4).await?;
    }
    let shown = cluster.dagctl(["mailbox", "show", STRANDED[0].0])?;
    ensure!(shown.contains("on hold"), "{shown}");
    remove_when_empty(&cluster, "REMOVED").await?;
    // A source may have been sealed before the delivery arrived.
    let mut expected = vec![vec![1, 2, 4]];
    for sender in senders {
        sender.abort();
        let is_stored = sender.await.ok().transpose()?.is_some();
        expected.push(if is_stored { vec![1, 2, 3, 4] } else { vec![1, 2, 4] });
    }
    expected.extend(STRANDED.map(|_| vec![1, 2, 4]));

    cuts::heal_between(&cluster, &ALPHA.nodes, &BETA.nodes)?;
    cuts::heal_between(&cluster, &BETA.nodes, &ALPHA.nodes)?;
    cluster.restart(&ALPHA.names()).await?;
    deliver(&mail, MOVES[3].0, 4).await?;
    wait::until(PATIENCE, || {
        let list = ask::json(&cluster, "mailbox list")?;
        let have_ended = ask::items(&list).all(|it| it["moving_to"].is_null());
        wait::expect(have_ended, || list.to_string())
    })?;
    remove_when_empty(&cluster, "SOURCE").await?;
    remove_when_empty(&cluster, "DOWN").await?;
    for ((address, ..), lengths) in MOVES.into_iter().chain(STRANDED).zip(expected) {
        expect_messages(&mail, address, &lengths).await?;
    }
    Ok(())
}
