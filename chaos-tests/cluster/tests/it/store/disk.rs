//! A disk that is nearly full refuses writes and reads go on; one that is full fails its copies.

use std::time::Duration;

use anyhow::ensure;
use cluster::mail::deliver_one;
use cluster::trial::{Promise, Trial, now};
use cluster::volume::Volumes;
use cluster::{ask, node, setup, trial};
use dag_client::{Client, Reason};
use testkit::scratch::Scratch;

const ADDRESS: &str = "reader@example.org";

async fn deliver(client: &Client, number: u64, size: usize) -> Result<(), dag_client::Error> {
    let content = local_cluster::mail::Template::new(number + 1, size).stamped(number);
    deliver_one(client, format!("mail-{number}"), ADDRESS, content).await.map(|_| ())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_below_the_disk_reserve_is_refused_by_name_and_reads_go_on() -> anyhow::Result<()> {
    let mut cluster = setup::with_mailbox(Scratch::shape("three-node"), ADDRESS).await?;
    let client = trial::client(&cluster, Duration::from_secs(2))?;
    deliver(&client, 1, 4_096).await?;
    cluster.set(&"budget.disk_reserve=1024TiB".parse()?)?;
    node::crash_all(&mut cluster).await?;
    ask::active(&cluster, "DB1")?;
    let error = deliver(&client, 2, 4_096).await.expect_err("the disk is said to be full");
    ensure!(error.to_string().contains(Reason::DiskLow.as_str()), "{error}");
    let inbox = client.inbox(ADDRESS).await?;
    let listed = client.list_all(ADDRESS, &inbox.folder_id).await?;
    ensure!(listed.len() == 1, "{} mails", listed.len());
    client.fetch(ADDRESS, &inbox.folder_id, listed[0].uid).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_fails_its_copies_and_they_come_back_when_there_is_room() -> anyhow::Result<()>
{
    // Nothing is refused in time: the disk itself says that it is full.
    let scratch = Scratch::shape("three-node").set("budget.disk_reserve=0B");
    let mut cluster = scratch.up().await?;
    let volumes = Volumes::give(&mut cluster).await?;
    cluster.dagctl(["dag", "create"])?;
    let promise = Promise {
        reproduce: "make chaos ONLY=full_disk",
        faults: &["disk full"],
        acknowledged_min: 100,
    };
    let mut trial = Trial::with(cluster, &["DB1"], promise)?;
    let work = trial.warm_up(200, Duration::from_secs(60)).await?;
    let victim = ask::active(&trial.cluster, "DB1")?;
    let from = now();
    volumes.fill(&trial.cluster, &victim)?;
    ask::wait_failed(&trial.cluster, &victim, Duration::from_secs(90))?;
    work.progress(200, Duration::from_secs(60)).await?;
    volumes.free(&trial.cluster, &victim)?;
    trial.cluster.kill(&victim)?;
    trial.cluster.restart(std::slice::from_ref(&victim)).await?;
    trial.fault("disk full", std::slice::from_ref(&victim), from, Some(now()))?;
    ask::wait_healthy(&trial.cluster, Duration::from_secs(60))?;
    trial.end_after(work, 200).await
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_is_deferred_before_it_fills_the_disks_of_a_majority() -> anyhow::Result<()> {
    const WITHIN: Duration = Duration::from_secs(30);
    let mut cluster = Scratch::shape("three-node").set("budget.disk_reserve=200MiB").up().await?;
    let volumes = Volumes::give(&mut cluster).await?;
    cluster.dagctl(["dag", "create"])?;
    cluster.dagctl(["db", "create", "DB1"])?;
    cluster.dagctl(["mailbox", "create", ADDRESS])?;
    let (client, active) =
        (trial::client(&cluster, Duration::from_secs(5))?, ask::active(&cluster, "DB1")?);
    let passive: Vec<String> = cluster.names().into_iter().filter(|it| *it != active).collect();
    for (number, node) in (0..).zip(&passive) {
        deliver(&client, number, 4_096).await?;
        volumes.leave(&cluster, node, 80 << 20)?;
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    let error = deliver(&client, 2, 4_096).await.expect_err("two of three disks are nearly full");
    ensure!(error.to_string().contains(Reason::DiskLow.as_str()), "{error}");
    let verdict = ask::status(&cluster)?["verdict"].clone();
    let says = |field: &str, text| verdict[field].as_str().is_some_and(|it| it.contains(text));
    ensure!(says("summary", "cannot store mail") && says("advice", "free disk"), "{verdict:#}");
    volumes.free(&cluster, &passive[0])?;
    Ok(deliver(&trial::client(&cluster, WITHIN)?, 2, 4_096).await?)
}
