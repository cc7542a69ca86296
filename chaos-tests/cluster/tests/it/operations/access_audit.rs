//! Who did what to a mailbox, in `dagctl events`.

use anyhow::{Context as _, ensure};
use cluster::damage::in_log;
use cluster::secured::{CALM, Secured};
use cluster::{ANN, ask};
use dag_client::v1::{
    ListRecoverableItemsRequest, PurgeRecoverableItemsRequest, RecoverableItem, UidSet,
};
use dag_client::{Delivery, Expunge};
use serde_json::Value;
use testkit::scratch::Scratch;

/// Name, role, object, change, outcome and reason.
fn line(event: &Value) -> String {
    let fields = ["who", "role", "object_named", "change", "accepted", "reason"];
    fields
        .map(|name| event[name].as_str().map_or_else(|| event[name].to_string(), str::to_owned))
        .join("|")
}

fn lines(cluster: &Secured, action: &str, count: usize) -> anyhow::Result<Vec<String>> {
    Ok(cluster.events(action, count)?.iter().map(line).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hold_its_end_and_a_purge_are_told_with_names() -> anyhow::Result<()> {
    let mut cluster = Secured::up(Scratch::shape("two-servers")).await?;
    cluster.certify("operator", &["pat"])?;
    cluster.certify("front-end", &["imap", "panel"])?;
    cluster.grant("pat=provisioner clients/panel=provisioner clients/imap=mail")?;
    ask::json(
        &cluster,
        &format!("mailbox set-quota {ANN} --hold true --retention-days 1 --reason <{ANN}>"),
    )?;
    let (imap, panel) =
        (cluster.client_as("imap")?, cluster.client_as("panel")?.because("cleaning"));
    imap.deliver(Delivery::new("1", [ANN], "From: bob@example.net\r\nSubject: Private\r\n\r\n"))
        .await?;
    let expunge = Expunge {
        folder_id: imap.inbox(ANN).await?.folder_id,
        uids: UidSet::range(1, 1),
        ..Expunge::default()
    };
    imap.expunge(ANN, expunge).await?;
    let items = imap.recoverable_items(ANN, ListRecoverableItemsRequest::default()).await?.items;
    // A provisioner restores messages without learning who wrote them, or about what.
    ensure!(items[0].envelope.as_ref().is_some_and(|it| it.subject == "Private"));
    let hidden = panel.recoverable_items(ANN, ListRecoverableItemsRequest::default()).await?.items;
    ensure!(hidden == [RecoverableItem { envelope: None, ..items[0].clone() }], "{hidden:?}");
    let listed = cluster.json_as("pat", &format!("mail recoverable {ANN}"))?;
    ensure!(listed[0]["item"] == items[0].item_id && listed[0]["subject"] == "", "{listed}");
    let purge =
        PurgeRecoverableItemsRequest { item_ids: vec![items[0].item_id], ..Default::default() };
    ensure!(panel.purge_items(ANN, purge.clone()).await.is_err(), "it is on hold");
    cluster.json_as("pat", &format!("mailbox set-quota {ANN} --hold false --reason settled"))?;
    panel.purge_items(ANN, purge).await?;
    cluster.json_as("pat", &format!("mailbox add-address {ANN} anna@example.org"))?;

    let leader = [ask::control_leader(&cluster)?];
    cluster.kill_all(&leader)?;
    ask::wait_for(&cluster, "another leader", CALM, |it| {
        it["control_leader"].as_str().is_some_and(|it| it != leader[0])
    })?;
    let updates = lines(&cluster, "update mailbox", 2)?;
    ensure!(updates[0].starts_with(&format!(
        "operator|operator|mailbox {ANN}|litigation_hold: false -> true; retention_ms: "
    )));
    ensure!(updates[0].ends_with("-> 86400000|true|(address)"), "{updates:?}");
    ensure!(
        updates[1..]
            == [format!(
                "pat|provisioner|mailbox {ANN}|litigation_hold: true -> false|true|settled"
            )],
        "{updates:?}"
    );
    let purged = |outcome| {
        format!(
            "clients/panel|provisioner|mailbox {ANN}|1 items: recoverable -> gone|{outcome}|cleaning"
        )
    };
    let purges = lines(&cluster, "purge items", 2)?;
    ensure!(purges == [purged(false), purged(true)], "{purges:?}");
    ensure!(cluster.events("change addresses", 1)?[0]["from"] == "127.0.0.1");
    ensure!(
        !ask::json(&cluster, "events --last 1000")?.to_string().contains("\"who\":\"clients/imap")
    );

    cluster.kill("w")?;
    let found = |word: &str| in_log(&cluster.node("w")?.folder, word.as_bytes());
    ensure!(
        found("litigation_hold")?.is_some() && found("example.org")?.is_none(),
        "the witness knows an address"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn looks_into_mail_are_told_also_when_no_majority_saw_them() -> anyhow::Result<()> {
    let mut cluster = Secured::up(Scratch::shape("three-node")).await?;
    cluster.admit("operator", "sam", "support")?;
    cluster.client_as("operator")?.deliver(Delivery::new("1", [ANN], "Subject: x\r\n\r\n")).await?;
    for _ in 0..2 {
        ask::json(&cluster, &format!("mail list {ANN} --reason ticket-7"))?;
    }
    cluster.json_as("sam", &format!("mail trace --to {ANN}"))?;
    ensure!(lines(&cluster, "trace mail", 1)?[0].starts_with("sam|support|"));
    let reads = lines(&cluster, "read mail", 1)?;
    ensure!(reads == [format!("operator|operator|mailbox {ANN}||true|ticket-7")], "{reads:?}");
    ensure!(
        lines(&cluster, "change mail", 1)? == [format!("operator|operator|mailbox {ANN}||true|")]
    );
    ask::json(&cluster, "dag set --snapshots-kept 5")?;
    ensure!(cluster.events("set settings", 1)?[0]["change"] == "snapshots_kept: 3 -> 5");

    let (snapshot, taken) = crate::store::snapshots::create(&cluster, "")?;
    ensure!(lines(&cluster, "take snapshot", 1)?[0].starts_with("operator|operator|"));
    let (names, holder) = (cluster.names(), taken["node"].as_str().context("it lies on a node")?);
    cluster.kill_all(&names.iter().filter(|name| *name != holder).cloned().collect::<Vec<_>>())?;
    cluster.json_as("sam", &format!("snapshot messages {snapshot} {ANN} INBOX"))?;
    cluster.kill(holder)?;
    cluster.restart(&names).await?;
    let looks = lines(&cluster, "read snapshot", 1)?;
    ensure!(
        looks == [format!("sam|support|mailbox {ANN} in snapshot {snapshot}||true|")],
        "{looks:?}"
    );

    ask::wait_healthy(&cluster, CALM)?;
    let cursor = cluster.folder().join("cursor").display().to_string();
    let collect = || {
        let text = cluster.dagctl(["events", "--who", "SAM", "--cursor", &cursor, "-o", "json"])?;
        text.lines()
            .map(|line| Ok(serde_json::from_str::<Value>(line)?["action"].to_string()))
            .collect::<anyhow::Result<String>>()
    };
    ensure!(collect()? == r#""view mailbox""trace mail""read snapshot""# && collect()?.is_empty());

    // The cursor of another DAG.
    std::fs::write(&cursor, "\u{feff}999999\r\n")?;
    let output = cluster.try_dagctl(["events", "--cursor", &cursor])?;
    let warns = String::from_utf8_lossy(&output.stderr).contains("The cursor is at 999999");
    ensure!(warns && output.stdout.is_empty(), "{output:?}");
    Ok(())
}
