//! The running agent: the age of its restore points, its cost to the nodes, and its memory.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dag_client::{Delivery, Session};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use local_cluster::mail::{Pool, SIZE_MIN};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::agent::Agent;
use super::within;
use crate::arena::{Arena, Layout};
use crate::scale::fill::Filler;
use crate::scale::{Ratio, Run, turns};
use crate::statistics::quantile;

const PER_SECOND: u64 = 1_000;
/// The agent's default. A sample covers whole intervals, because the agent works in bursts.
const INTERVAL: Duration = Duration::from_secs(10);
/// An agent that has not caught up in this time is slower than the deliveries.
const HOPELESS: Duration = Duration::from_secs(120);
const SAMPLE_EVERY: Duration = Duration::from_millis(100);

/// Deliveries of 4 KB at a fixed rate, which continue across a failover.
struct Stream {
    session: Session,
    addresses: Vec<String>,
    acknowledged: Cell<u64>,
}

impl Stream {
    /// Ends only if a delivery fails.
    async fn run(&self) -> anyhow::Result<()> {
        let (pool, begin) = (Pool::new(1_024, 4_096), Instant::now());
        let due = async |number: u64| {
            sleep_until(begin + Duration::from_micros(number * 1_000_000 / PER_SECOND)).await;
            number
        };
        let deliver = async |number: u64| {
            let address = &self.addresses[number as usize % self.addresses.len()];
            let delivery = Delivery::new(format!("s{number}"), [address], pool.mail(number));
            self.session.deliver(delivery).await?.recipients.remove(0).result?;
            self.acknowledged.set(self.acknowledged.get() + 1);
            anyhow::Ok(())
        };
        stream::iter(0..).then(due).map(deliver).buffer_unordered(512).try_collect().await
    }

    /// The nodes' processor time per delivery while `work` runs, in microseconds, and the deliveries a second.
    async fn cost(
        &self,
        arena: &Arena,
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<(f64, f64)> {
        let (figures, count, begin) =
            (arena.cluster.figures(), self.acknowledged.get(), Instant::now());
        work.await?;
        let count = (self.acknowledged.get() - count) as f64;
        let rate = count / begin.elapsed().as_secs_f64();
        Ok(((arena.cluster.figures() - figures).cpu.as_secs_f64() * 1e6 / count, rate))
    }
}

/// Three nodes receive 1,000 messages a second, with and without the agent, and then lose the active node.
pub async fn under_load(run: &mut Run<'_>) -> anyhow::Result<()> {
    let mut arena = Arena::of(run.folder, Layout::new("three-node", 1, 100)?).await?;
    let mut agent = Agent::new(&arena, run.folder)?;
    agent.once().await?;
    let addresses = arena.databases[0].mailboxes.iter().map(|it| it.address.clone()).collect();
    let load = Stream { session: arena.client()?.session(), addresses, acknowledged: Cell::new(0) };
    tokio::select! {
        ended = load.run() => ended,
        measured = compare(run, &mut arena, &mut agent, &load) => measured,
    }
}

async fn compare(
    run: &mut Run<'_>,
    arena: &mut Arena,
    agent: &mut Agent,
    load: &Stream,
) -> anyhow::Result<()> {
    let length = INTERVAL * run.scaled(2) as u32;
    let (mut cpu, mut ages) = ([Vec::new(), Vec::new()], Vec::new());
    let (mut rates, mut starts, mut is_running) = (Vec::new(), Vec::new(), false);
    sleep(Duration::from_secs(2)).await;
    for place in (0..run.rounds(2)).flat_map(|round| turns(round, 2)) {
        let wants_agent = place == 0;
        match (wants_agent, is_running) {
            (true, false) => starts.push(warm_up(agent).await?),
            (false, true) => agent.kill(),
            _ => {}
        }
        is_running = wants_agent;
        let work = async {
            match wants_agent {
                true => ages.extend(sample(agent, length).await?),
                false => sleep(length / 2).await,
            }
            Ok(())
        };
        let (cost, rate) = load.cost(arena, work).await?;
        cpu[place].push(cost);
        rates.push(rate);
    }
    run.report
        .series(format!("Messages a second that the nodes accepted, of {PER_SECOND}"), rates)?;
    run.report.series("Seconds from a start of the agent until it has caught up", starts)?;
    let name = "Node CPU per delivery: with the agent / without";
    run.ratio(Ratio::of_rounds(name, "us", cpu)?.target(1.15, 1.05))?;
    run.ratio(within(
        "Age of the newest restore point, p99",
        "s",
        quantile(&ages, 99),
        30.0,
        20.0,
    )?)?;

    if !is_running {
        warm_up(agent).await?;
    }
    // The worst moment: the next round starts while no copy is active.
    let active = arena.active(arena.databases[0].database).await?;
    while agent.age().await? < INTERVAL.as_secs_f64() - 0.5 {
        sleep(SAMPLE_EVERY).await;
    }
    arena.cluster.kill(&active)?;
    let killed = Instant::now();
    let mut ages = sample(agent, 2 * INTERVAL).await?;
    while agent.age().await? > 2.0 * INTERVAL.as_secs_f64() {
        ensure!(killed.elapsed() < HOPELESS, "the agent has not caught up after the failover");
        ages.extend(sample(agent, INTERVAL).await?);
    }
    run.ratio(within("The same across a failover", "s", quantile(&ages, 99), 60.0, 30.0)?)
}

/// Starts the agent, and waits until it has caught up with the mail that arrived without it. Returns the seconds.
async fn warm_up(agent: &mut Agent) -> anyhow::Result<f64> {
    let begin = Instant::now();
    let caught_up = async {
        agent.start().await?;
        while agent.age().await? > INTERVAL.as_secs_f64() / 2.0 {
            sleep(SAMPLE_EVERY).await;
        }
        Ok(begin.elapsed().as_secs_f64())
    };
    timeout(HOPELESS, caught_up).await.context("the agent has not caught up")?
}

async fn sample(agent: &Agent, length: Duration) -> anyhow::Result<Vec<f64>> {
    let (end, mut ages) = (Instant::now() + length, Vec::new());
    while Instant::now() < end {
        ages.push(agent.age().await?);
        sleep(SAMPLE_EVERY).await;
    }
    Ok(ages)
}

/// The agent's peak memory during a first backup, and while it rebuilds a lost mirror.
pub async fn memory(run: &mut Run<'_>, mailboxes: usize) -> anyhow::Result<()> {
    let arena = Arena::of(run.folder, Layout::new("single-node", 1, mailboxes)?).await?;
    let place = if mailboxes == 1 { " in one mailbox" } else { "" };
    let (count, pool) = (run.scaled(300_000), Pool::new(1_024, SIZE_MIN));
    Filler::new(&arena, 256)?.deliver(0..count, |id| pool.mail(id)).await?;
    let mut agent = Agent::new(&arena, run.folder)?;
    for task in ["first backup", "rebuild of the mirror"] {
        agent.start().await?;
        let name = format!("Agent's peak memory, {task} of {count} messages{place}");
        run.ratio(within(&name, "MiB", agent.peak_mib()?, 512.0, 256.0)?)?;
        agent.kill();
        std::fs::remove_dir_all(agent.path("mirror"))?;
    }
    drop(arena);
    let peak = super::restores::peak_mib(run, &agent).await?;
    let name = format!("Peak memory of `dag restore`, {count} messages{place}");
    run.ratio(within(&name, "MiB", peak, 512.0, 256.0)?)
}
