//! The restore of a whole DAG onto three empty nodes: when it receives mail, and how quickly it fills.

use std::fs::{self, File};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use dag_client::{Delivery, Reason};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use local_cluster::mail::Pool;
use testkit::process::TestProcess;

use super::agent::Agent;
use super::within;
use crate::arena::{Arena, Layout};
use crate::disk;
use crate::scale::fill::Filler;
use crate::scale::{Ratio, Run, megabytes};

/// Deliveries in flight, as in the other measurements of the delivery rate.
const CLIENTS: usize = 64;

/// A running `dagctl dag restore`, which is killed when this is dropped.
struct Restore {
    process: TestProcess,
    log: String,
    begin: Instant,
    /// The most memory that it has had resident, as last seen.
    peak_kib: u64,
}

impl Restore {
    fn start(arena: &Arena, agent: &Agent) -> anyhow::Result<Self> {
        let (settings, log) = (agent.path("backup.toml"), agent.path("restore.log"));
        let mut command = arena.command(&["dag", "restore", "--apply"]);
        command.args(["--backup-settings", &settings]);
        command.arg("--from").arg(arena.cluster.folder().join("dag.toml"));
        command.stdout(Stdio::null()).stderr(File::create(&log)?);
        let begin = Instant::now();
        Ok(Self { process: TestProcess::start(command)?, log, begin, peak_kib: 0 })
    }

    /// Waits until the command has succeeded, and returns how many seconds it took.
    async fn finish(&mut self) -> anyhow::Result<f64> {
        loop {
            if let Some(status) = self.process.try_wait()? {
                ensure!(status.success(), "dag restore: {}", fs::read_to_string(&self.log)?);
                return Ok(self.begin.elapsed().as_secs_f64());
            }
            // A process that has just ended reports none.
            self.peak_kib = cluster::node::peak_kib(self.process.id()).unwrap_or(self.peak_kib);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Backs a DAG up, destroys it, and starts three empty nodes.
async fn replace(run: &Run<'_>, old: Arena) -> anyhow::Result<(Arena, Agent)> {
    let agent = Agent::new(&old, run.folder)?;
    agent.once().await?;
    drop(old);
    let empty = Arena::empty(run.folder, Layout::new("three-node", 0, 0)?, |_| Ok(())).await?;
    disk::settle(run.folder)?;
    Ok((empty, agent))
}

/// Restores what the agent has saved onto one empty node, and returns the command's peak memory in MiB.
pub async fn peak_mib(run: &Run<'_>, agent: &Agent) -> anyhow::Result<f64> {
    let empty = Arena::empty(run.folder, Layout::new("single-node", 0, 0)?, |_| Ok(())).await?;
    let mut restore = Restore::start(&empty, agent)?;
    restore.finish().await?;
    ensure!(restore.peak_kib > 0, "the memory of the restore could not be read");
    Ok(restore.peak_kib as f64 / 1_024.0)
}

/// From the start of the command until each of 10,000 mailboxes has accepted a new message.
pub async fn dial_tone(run: &mut Run<'_>) -> anyhow::Result<()> {
    let (count, pool) = (run.scaled(10_000), Pool::new(1_024, 4_096));
    let address = |number: u64| format!("user{number}@example.org");
    let mail = |name: &str, number: u64, id: u64| {
        Delivery::new(format!("{name}-{number}"), [address(number)], pool.mail(id))
    };
    let old = Arena::of(run.folder, Layout::new("single-node", 1, 0)?).await?;
    let client = old.client()?;
    let fill = async |number| {
        client.create_mailbox(&address(number)).await?;
        client.deliver(mail("old", number, number)).await?.recipients.remove(0).result?;
        anyhow::Ok(())
    };
    stream::iter(0..count).map(fill).buffer_unordered(CLIENTS).try_collect::<()>().await?;

    let (new, agent) = replace(run, old).await?;
    let session = new.client()?.session();
    let mut restore = Restore::start(&new, &agent)?;
    // Like an MTA, it retries everything except a bounce.
    let deliver = async |number| loop {
        let report = session.deliver(mail("new", number, count + number)).await;
        let Err(error) = report.and_then(|mut report| report.recipients.remove(0).result) else {
            return Ok(());
        };
        let reason = error.problem().map(|problem| problem.reason);
        ensure!(reason != Some(Reason::MailboxNotFound), "{} bounced", address(number));
        tokio::time::sleep(Duration::from_millis(200)).await;
    };
    let begin = restore.begin;
    let all = async {
        stream::iter(0..count).map(deliver).buffer_unordered(256).try_collect::<()>().await?;
        anyhow::Ok(begin.elapsed().as_secs_f64())
    };
    let (receiving, whole) = tokio::try_join!(all, restore.finish())?;
    let last = new.client()?.mailbox(address(count - 1)).await?.messages;
    ensure!(last == 2, "the last mailbox has {last} messages instead of the old and the new one");
    let name = format!("From `dag restore` until {count} mailboxes have received a message");
    run.ratio(within(&name, "s", receiving, 60.0, 20.0)?)?;
    run.report.series(format!("Seconds until all {count} mailboxes are readable"), vec![whole])
}

/// The same messages are delivered to three nodes, and restored onto three others.
pub async fn throughput(run: &mut Run<'_>) -> anyhow::Result<()> {
    let old = Arena::of(run.folder, Layout::new("three-node", 1, 20)?).await?;
    let (count, pool) = (run.scaled(20_000), Pool::new(1_024, 51_200));
    let mailboxes = old.databases.first().context("a database")?.mailboxes.clone();
    let (filler, begin) = (Filler::new(&old, CLIENTS)?, Instant::now());
    let mail = megabytes(filler.deliver(0..count, |id| pool.mail(id)).await?);
    let delivering = begin.elapsed().as_secs_f64();
    drop(filler);

    let (new, agent) = replace(run, old).await?;
    let restoring = Restore::start(&new, &agent)?.finish().await?;
    let (client, mut restored) = (new.client()?, 0);
    for mailbox in &mailboxes {
        restored += client.mailbox(&mailbox.address).await?.messages;
    }
    ensure!(restored == count, "{restored} of {count} messages were restored");
    let name = "Rate of `dag restore` / rate of deliveries, 50 KB";
    run.ratio(Ratio::of(name, "MB/s", mail / restoring, mail / delivering)?.target(0.5, 0.8))
}
