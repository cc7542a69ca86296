//! What any shape must do, on the smallest one.

use std::time::Duration;

use anyhow::ensure;
use cluster::{ask, setup};
use testkit::scratch::Scratch;

#[tokio::test(flavor = "multi_thread")]
async fn a_mail_goes_in_and_comes_out_byte_for_byte() -> anyhow::Result<()> {
    let cluster = setup::with_database(Scratch::shape("single-node")).await?;
    let folder = tempfile::tempdir()?;
    setup::write_messages(folder.path(), 20)?;
    let from = folder.path().to_string_lossy().into_owned();
    let report = ask::json(&cluster, &format!("mail import {from} --to a@example.org --create"))?;
    ensure!(report["stored"] == 20, "{report}");
    let list = ask::json(&cluster, "mail list a@example.org")?;
    let uid = list[7]["uid"].as_u64().unwrap_or_default().to_string();
    let fetched = cluster.try_dagctl(["mail", "fetch", "a@example.org", uid.as_str()])?.stdout;
    let sent = (0..20).map(local_cluster::mail::mixed).any(|mail| mail == fetched);
    ensure!(sent, "what came back was never sent");
    ask::expect_equal(&cluster, "DB1", 1)
}

#[tokio::test(flavor = "multi_thread")]
async fn creating_a_dag_twice_changes_nothing_and_says_so() -> anyhow::Result<()> {
    let cluster = Scratch::shape("three-node").formed().await?;
    let before = ask::status(&cluster)?;
    let again = ask::json(&cluster, "dag create")?;
    ensure!(again["changed"] == false, "{again}");
    ensure!(ask::status(&cluster)?["dag_id"] == before["dag_id"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dag_is_not_created_while_a_node_is_missing() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").up().await?;
    cluster.kill("n2")?;
    ask::refused_with(&cluster, "dag create", "node n2")?;
    let status = ask::status(&cluster)?;
    ensure!(status["state"] == "UNPROVISIONED", "{status:#}");
    cluster.restart(&["n2".to_owned()]).await?;
    cluster.dagctl(["dag", "create"])?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn any_single_node_answers_status() -> anyhow::Result<()> {
    let mut cluster = setup::with_database(Scratch::shape("three-node")).await?;
    cluster.kill_all(&["n1".to_owned(), "n2".to_owned()])?;
    let status = ask::wait_for(&cluster, "answered by n3", Duration::from_secs(10), |status| {
        status["answered_by"] == "n3" && status["healthy"] == false
    })?;
    ensure!(status["age_ms"].is_u64() && status["databases"][0]["name"] == "DB1", "{status:#}");
    Ok(())
}
