//! Every sample store opens with the content that it had. `old_stores` opens them under faults.

use anyhow::{Context as _, ensure};
use cluster::{ask, trial};
use testkit::scratch::Scratch;

use crate::store::samples::{self, PATIENCE, Sample, expect_same, shown, without};

#[tokio::test(flavor = "multi_thread")]
async fn stores_of_version_1_open_as_they_were() -> anyhow::Result<()> {
    samples::for_each(|name| samples::version_of(name) == 1, opens_whole).await
}

#[tokio::test(flavor = "multi_thread")]
async fn stores_of_version_2_open_as_they_were() -> anyhow::Result<()> {
    samples::for_each(|name| samples::version_of(name) == 2, opens_whole).await
}

#[tokio::test(flavor = "multi_thread")]
async fn stores_of_version_3_open_as_they_were() -> anyhow::Result<()> {
    samples::for_each(|name| samples::version_of(name) == 3, opens_whole).await
}

#[tokio::test(flavor = "multi_thread")]
async fn stores_of_version_4_and_later_open_as_they_were() -> anyhow::Result<()> {
    samples::for_each(|name| samples::version_of(name) >= 4, opens_whole).await
}

async fn opens_whole(mut sample: Sample) -> anyhow::Result<()> {
    sample.start(sample.late_node().as_deref()).await?;
    sample.expect_content().await?;
    sample.start(None).await?;
    let addresses = sample.addresses();
    ensure!(
        samples::addresses(&sample.cluster)? == addresses,
        "mailboxes other than {addresses:?}"
    );
    sample.deliver_to_all().await?;
    sample.expect_equal_copies()?;
    let listed = ask::json(&sample.cluster, "snapshot list")?;
    let id = listed["snapshots"][0]["snapshot_id"].as_str().context("there is a snapshot")?;
    let verified = ask::json(&sample.cluster, &format!("snapshot verify {id}"))?;
    ensure!(verified["state"] == "Good", "{verified}");
    restores(&sample).await
}

/// Restores a sample's backup onto a new node, which must then have the sample's content.
async fn restores(sample: &Sample) -> anyhow::Result<()> {
    let Some(settings) = sample.backup_settings() else { return Ok(()) };
    let cluster = Scratch::shape("single-node").up().await?;
    let restore = ["dag", "restore", "--apply", "--backup-settings"];
    cluster.dagctl(restore.into_iter().chain(settings.to_str()))?;
    sample.expect_listings(&cluster)?;
    let found = shown(&trial::client(&cluster, PATIENCE)?, &samples::addresses(&cluster)?).await?;
    // A restore raises the counters above any that were used after the restore point.
    let counters = ["modseq", "uid_next"];
    expect_same(&without(found, &counters), &without(sample.expected.clone(), &counters))
        .context("the restored backup")
}
