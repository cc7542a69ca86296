//! Operators see each copy's index, and can have it rebuilt.

use std::os::unix::fs::MetadataExt as _;

use anyhow::{Context as _, ensure};
use cluster::{ANN, ask, wait};
use dag_client::v1::query::Condition;
use dag_client::v1::{Query, QueryMessagesRequest};
use serde_json::Value;
use testkit::http;
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::damage::files_of;
use crate::store::indexing::index;
use crate::store::sent::{CALM, Sent, restart_with};

/// Enough for several segments.
const MESSAGES: u32 = 200;

fn is_built(index: &Value) -> bool {
    let has = |kind: &str| index[kind].as_u64() > Some(0);
    index["backlog_messages"] == 0 && has("word_bytes") && has("summary_bytes")
}

/// DB1 with messages of which every fourth has the word "zebra", and an index on every node.
async fn indexed(cluster: &ScratchCluster) -> anyhow::Result<Sent> {
    let mut sent = Sent::to_new_database(cluster)?;
    let message = |number| {
        let word = if number % 4 == 0 { "zebra" } else { "horse" };
        format!("From: ben@example.org\r\nSubject: {number}\r\n\r\nA {word}.\r\n").into_bytes()
    };
    sent.deliver_all((0..MESSAGES).map(message), 16).await?;
    let names = cluster.names();
    ask::wait_for(cluster, "every index is built", CALM, |status| {
        names.iter().all(|node| is_built(index(status, node)))
    })?;
    Ok(sent)
}

/// Searches for "zebra", and returns the number of messages that the node had to read.
async fn expect_zebras(sent: &Sent) -> anyhow::Result<u64> {
    let mut request = QueryMessagesRequest {
        folder_id: sent.client.inbox(ANN).await?.folder_id,
        query: Some(Query { condition: Some(Condition::Body("zebra".into())) }),
        ..QueryMessagesRequest::default()
    };
    let (mut found, mut read) = (0, 0);
    loop {
        let page = sent.client.query(ANN, request.clone()).await?;
        (found, read) = (found + page.count, read + u64::from(page.messages_read));
        request.after_uid = page.next_after_uid;
        if request.after_uid == 0 {
            ensure!(found == MESSAGES / 4, "{found} messages were found");
            return Ok(read);
        }
    }
}

fn metric(cluster: &ScratchCluster, node: &str, series: &str) -> anyhow::Result<Option<f64>> {
    let (_, page) = http::get(cluster.node(node)?.web(), "/metrics")?;
    Ok(page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok()))
}

fn rebuilds(cluster: &ScratchCluster) -> anyhow::Result<Vec<Value>> {
    let events = ask::json(cluster, "events --last 10000")?;
    let events = events.as_array().context("a list")?.iter();
    Ok(events.filter(|event| event["action"] == "rebuild index").cloned().collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_index_is_shown_and_rebuilt_on_the_chosen_copies() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    let sent = indexed(&cluster).await?;
    let (active, passive) = (ask::active(&cluster, "DB1")?, ask::passive(&cluster, "DB1")?);
    ensure!(cluster.dagctl(["copies", "DB1"])?.contains(", current"));
    let size = metric(&cluster, &passive, r#"holdfast_index_bytes{database="DB1",kind="words"}"#)?;
    ensure!(size > Some(0.0), "{size:?}");
    let backlog = |database: &str| {
        let series = format!("holdfast_index_backlog_messages{{database=\"{database}\"}}");
        metric(&cluster, &passive, &series)
    };
    ensure!(backlog("DB1")?.is_some() && backlog("directory")?.is_none());

    // A second name for each file shows afterwards whether the node still has that very file.
    let mut links = Vec::new();
    for node in [&active, &passive] {
        let files = files_of(&cluster, node, "index")?;
        let link = |(number, file)| {
            let link = cluster.folder().join(format!("{node}-{number}"));
            std::fs::hard_link(file, &link).ok().map(|()| link)
        };
        links.push(files.iter().enumerate().filter_map(link).collect::<Vec<_>>());
    }
    let is_kept = |at: usize| {
        let names = |link| std::fs::metadata(link).map(|it| it.nlink());
        links[at].iter().any(|link| names(link).is_ok_and(|names| names > 1))
    };
    let plan = ask::plan(&cluster, "db reindex db1")?;
    ensure!(plan["warnings"][0].as_str().is_some_and(|it| it.contains("slower")), "{plan:#}");
    ensure!(is_kept(0) && is_kept(1), "the plan deleted files");

    let one = format!("db reindex DB1 --node {passive} --reason doubt --timeout 120");
    let report = ask::json(&cluster, &one)?;
    ensure!(report["complete"] == true && report["copies"][1].is_null(), "{report:#}");
    ensure!(is_built(&report["copies"][0]["index"]), "{report:#}");
    ensure!(is_kept(0) && !is_kept(1), "only {passive} should have new files");
    ask::eventually("the rebuild is audited", CALM, || Ok(!rebuilds(&cluster)?.is_empty()))?;
    let events = rebuilds(&cluster)?;
    ensure!(events.len() == 1 && events[0]["reason"] == "doubt", "{events:#?}");

    // The command is interrupted at some point, and repeated.
    let mut running = ask::begin(&cluster, "db reindex DB1 --timeout 120")?;
    ask::eventually("the active copy discards its index", CALM, || Ok(!is_kept(0)))?;
    running.kill()?;
    running.wait()?;
    expect_zebras(&sent).await?;
    let report = ask::json(&cluster, "db reindex DB1 --timeout 120")?;
    let copies = report["copies"].as_array().context("copies")?;
    ensure!(copies.len() == 3 && copies.iter().all(|it| is_built(&it["index"])), "{report:#}");
    ensure!(expect_zebras(&sent).await? < u64::from(MESSAGES) / 2, "the new index is not used");

    cluster.kill(&passive)?;
    ask::wait_for(&cluster, "the index of a lost node is unknown", CALM, |status| {
        index(status, &passive).is_null() && !index(status, &active).is_null()
    })?;
    ask::refused_by_check(&cluster, "db reindex DB1", "copy-running")?;
    ask::json(&cluster, &format!("db reindex DB1 --node {active} --timeout 120")).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_files_are_counted_and_an_index_that_is_off_is_not_rebuilt() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("single-node").formed().await?;
    let sent = indexed(&cluster).await?;
    // A merge may replace the files meanwhile.
    let corrupt = r#"holdfast_index_corrupt_files_total{database="DB1"}"#;
    wait::closely_async(CALM, async || {
        if metric(&cluster, "n1", corrupt)? >= Some(1.0) {
            return Ok(());
        }
        for file in files_of(&cluster, "n1", "index")? {
            drop(cluster::damage::cut(&file, 40));
        }
        expect_zebras(&sent).await?;
        wait::not_yet("no corrupt file is counted")
    })
    .await?;
    ensure!(cluster.dagctl(["copies", "DB1"])?.contains(" corrupt file"));

    restart_with(&mut cluster, &["index.words=false"]).await?;
    ask::wait_for(&cluster, "the word index is off and gone", CALM, |status| {
        let index = index(status, "n1");
        index["words_enabled"] == false && index["word_bytes"] == 0
    })?;
    ensure!(
        metric(&cluster, "n1", r#"holdfast_index_words_enabled{database="DB1"}"#)? == Some(0.0)
    );
    ensure!(cluster.dagctl(["status"])?.contains("words off"));
    for command in ["db reindex DB1 --plan", "db reindex DB1"] {
        ask::refused_by_check(&cluster, command, "index-enabled")?;
    }
    ensure!(expect_zebras(&sent).await? >= u64::from(MESSAGES));
    Ok(())
}
