//! Machines lose their power under load, during each kind of operation. `HOLDFAST_SEED` draws the moments and the
//! victims.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use cluster::damage::{files_below, find, flip_bit, flip_bodies, locate_bodies, numbered, repairs};
use cluster::mail::{self, deliver_one};
use cluster::power::{self, Machines};
use cluster::trial::{Promise, Trial, now};
use cluster::work::{Load, Work};
use cluster::{ANN, BOB, ask, wait};
use history::event::Phase;
use local_cluster::mail::Dice;
use testkit::scratch::{Scratch, ScratchCluster};

use super::sent::{CALM, Sent, activate, insist};

/// What the cuts interrupt. The repair needs bodies that are neither compressed nor moved.
const KINDS: [&str; 10] = [
    "snapshots",
    "repair",
    "accounts",
    "seed",
    "erasure",
    "indexing",
    "one server alone",
    "path move",
    "compression",
    "mailbox move",
];
const MESSAGES: u64 = 150;

struct World {
    trial: Trial,
    work: Work,
    machines: Machines,
    sent: Sent,
    dice: Dice,
}

impl World {
    fn cluster(&self) -> &ScratchCluster {
        &self.trial.cluster
    }

    /// Cuts the power of all machines, or of all but one that is not `victim`. It may fail again while they start.
    async fn cut(&mut self, victim: &str) -> anyhow::Result<()> {
        let (cluster, dice) = (&mut self.trial.cluster, &mut self.dice);
        let all = cluster.names();
        let spared = all.get(dice.below(10) as usize).filter(|it| *it != victim);
        let nodes: Vec<String> = all.iter().filter(|it| Some(*it) != spared).cloned().collect();
        self.machines.cut(cluster, &nodes)?;
        cluster.restart(&all).await?;
        if dice.below(3) == 0 {
            tokio::time::sleep(Duration::from_millis(dice.below(2_000))).await;
            self.machines.cut(cluster, &all)?;
            cluster.restart(&all).await?;
        }
        self.work.progress(20, CALM).await?;
        wait::until(CALM, || {
            let all = ask::json(self.cluster(), "ops list")
                .or_else(|it| wait::not_yet(it.to_string()))?;
            wait::expect(ask::items(&all).all(|it| it["ended"].is_string()), || format!("{all:#}"))
        })?;
        ask::wait_healthy(self.cluster(), CALM).map(drop)
    }

    /// Repeats a command until the power fails in the middle of one. The first turn runs to its end, and shows how long
    /// one takes on this machine. Returns the turns that had succeeded.
    async fn interrupt(
        &mut self,
        victim: &str,
        command: impl Fn(u64) -> String,
    ) -> anyhow::Result<Vec<u64>> {
        let begun = Instant::now();
        insist(self.cluster(), &command(0))?;
        let end = Instant::now() + begun.elapsed() * (20 + self.dice.below(70) as u32) / 100;
        let (mut turn, mut done) = (1, vec![0]);
        let mut running = ask::begin(self.cluster(), &command(turn))?;
        while Instant::now() < end {
            if let Some(status) = running.try_wait()? {
                done.extend(status.success().then_some(turn));
                turn += 1;
                running = ask::begin(self.cluster(), &command(turn))?;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        // The operator's machine loses its power too.
        running.kill()?;
        let cut = self.cut(victim).await;
        running.wait()?;
        eprintln!("`{}` was interrupted, after {} had succeeded", command(turn), done.len());
        cut.map(|()| done)
    }

    /// The same for a command that must succeed when it is typed again.
    async fn resume(
        &mut self,
        victim: &str,
        command: impl Fn(u64) -> String,
    ) -> anyhow::Result<()> {
        let done = self.interrupt(victim, &command).await?;
        insist(self.cluster(), &command(done[done.len() - 1] + 1))
    }

    async fn happen(&mut self, kind: &str) -> anyhow::Result<()> {
        let node = &ask::passive(self.cluster(), "DB1")?;
        match kind {
            "snapshots" => {
                let done =
                    self.interrupt(node, |_| format!("snapshot create DB1 --node {node}")).await?;
                let listed = ask::json(self.cluster(), "snapshot list DB1")?;
                let ids =
                    ask::items(&listed["snapshots"]).filter_map(|it| it["snapshot_id"].as_str());
                ensure!(ids.clone().count() >= done.len(), "{listed:#}");
                ids.into_iter().try_for_each(|id| {
                    ask::json(self.cluster(), &format!("snapshot verify {id}")).map(drop)
                })
            }
            "repair" => self.repair(node).await,
            "accounts" => {
                let add = |turn| format!("user add u{turn}@example.org --no-password --add-domain");
                let done = self.interrupt(node, add).await?;
                let show =
                    |turn| ask::json(self.cluster(), &format!("user show u{turn}@example.org"));
                done.into_iter().try_for_each(|turn| show(turn).map(drop))
            }
            "seed" => {
                let how = if self.dice.below(2) == 0 { "--whole" } else { "" };
                self.interrupt(node, |_| format!("copy reseed DB1@{node} --follow {how}"))
                    .await
                    .map(drop)
            }
            "erasure" => self.erase(node).await,
            "indexing" => self.resume(node, |_| "db reindex DB1".to_owned()).await,
            // With two servers, the witness holds the mail meanwhile.
            "one server alone" => {
                self.machines.cut(&mut self.trial.cluster, std::slice::from_ref(node))?;
                self.work.progress(50, CALM).await?;
                self.cut(node).await
            }
            "path move" => {
                let to = power::spare(self.cluster(), node)?.display().to_string();
                self.resume(node, |turn| {
                    format!("db move-path DB1 --to {to}/{turn} --node {node} --follow")
                })
                .await
            }
            "compression" => {
                self.cluster().set(&"compression=true".parse()?)?;
                let all = self.cluster().names();
                self.machines.cut(&mut self.trial.cluster, &all)?;
                self.cut(node).await?;
                // DB1 has at least as much to compress as DB2.
                self.resume(node, |turn| format!("db compress DB{} --rate 1MB/s", 2 - turn.min(1)))
                    .await
            }
            "mailbox move" => {
                self.resume(node, |turn| format!("mailbox move {ANN} --to DB{}", 2 - turn % 2))
                    .await
            }
            _ => anyhow::bail!("no such operation"),
        }
    }

    /// Afterwards the repaired bodies are the only good ones.
    async fn repair(&mut self, node: &str) -> anyhow::Result<()> {
        let count = |world: &Self| repairs(world.cluster(), node);
        // The scrub must not begin before all are damaged.
        let places = locate_bodies(self.cluster(), node, "DB1")?;
        self.cluster().pause(node)?;
        places.values().try_for_each(|(file, at)| flip_bit(file, *at))?;
        self.cluster().resume(node)?;
        wait::closely(CALM, || wait::expect(count(self)? > 0, || "nothing is repaired"))?;
        self.cluster().pause(node)?;
        eprintln!("{} of {} bodies were repaired before the cut", count(self)?, places.len());
        self.cut(node).await?;
        self.sent.expect_all_on(self.cluster(), node).await?;
        let others = self.cluster().nodes().iter().filter(|it| !it.witness && it.name != node);
        for other in others {
            flip_bodies(self.cluster(), &other.name, "DB1", 0..MESSAGES)?;
        }
        self.cut(node).await?;
        activate(self.cluster(), &ask::passive(self.cluster(), "DB1")?)
    }

    async fn erase(&mut self, node: &str) -> anyhow::Result<()> {
        const NUMBER: u64 = 987_654_321;
        ask::json(self.cluster(), &format!("mailbox create {BOB} --db DB1"))?;
        deliver_one(&self.sent.client, "erased", BOB, numbered(NUMBER, 100_000)).await?;
        mail::purge(self.cluster(), BOB)?;
        self.resume(node, |turn| format!("db erase DB{} --apply --timeout 120", 2 - turn.min(1)))
            .await?;
        // What was erased must not return with the next cut.
        self.cut(node).await?;
        for node in self.cluster().nodes() {
            for file in files_below(&node.folder.join("copies"))? {
                let found = find(&file, format!("<<{NUMBER}>>").as_bytes()).unwrap_or_default();
                ensure!(found.is_none(), "erased mail is in {}", file.display());
            }
        }
        Ok(())
    }
}

async fn cut_during_each_operation(shape: &str, test: &str) -> anyhow::Result<()> {
    let scratch = Scratch::shape(shape).set("compression=false").set("scrub.every=3s");
    let Some((cluster, machines)) = Machines::start(scratch).await? else { return Ok(()) };
    let seed = cluster::number("HOLDFAST_SEED", 1);
    let reproduce = format!("HOLDFAST_SEED={seed} make chaos ONLY={test}");
    let mut sent = Sent::to_new_database(&cluster)?;
    sent.deliver_all((0..MESSAGES).map(|number| numbered(number, 4_000)), 8).await?;
    ask::json(&cluster, "db create DB2")?;
    let promise = Promise { reproduce: &reproduce, faults: &KINDS, acknowledged_min: 50 };
    let trial = Trial::over(cluster, &["DB1", "DB2"], promise)?;
    let load = Load { mailboxes: 2, pause: Duration::from_millis(150), ..Load::default() };
    let work = Work::begin(&trial, &load).await?;
    work.progress(60, CALM).await?;
    trial.phase(Phase::Faults)?;
    let mut world = World { trial, work, machines, sent, dice: Dice::new(seed) };
    for kind in KINDS {
        let (begun, from, context) = (Instant::now(), now(), || format!("{kind}; {reproduce}"));
        world.happen(kind).await.with_context(context)?;
        world.sent.expect_all().await.with_context(context)?;
        world.trial.fault(kind, &world.cluster().names(), from, Some(now()))?;
        eprintln!("{kind}: {:.0?}", begun.elapsed());
    }
    for node in world.cluster().nodes() {
        let log = fs::read_to_string(&node.log)?;
        // A thread that has not stopped yet sees the cut as a disk error.
        let is_failure =
            |it: &&str| it.contains("the copy has failed") && !it.contains("Input/output error");
        ensure!(
            log.lines().find(is_failure).is_none(),
            "{}: {:?}",
            node.name,
            log.lines().find(is_failure)
        );
    }
    world.trial.end(world.work).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces, ext4"]
async fn two_servers_and_a_witness_lose_their_power() -> anyhow::Result<()> {
    cut_during_each_operation("two-servers", "two_servers_and_a_witness_lose_their_power").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces, ext4"]
async fn three_servers_lose_their_power() -> anyhow::Result<()> {
    cut_during_each_operation("three-node", "three_servers_lose_their_power").await
}
