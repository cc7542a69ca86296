//! The faults that a mail provider meets, one after the other, on one cluster under load: twelve kinds
//! in a few minutes, so that every change is tried against them.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use cluster::damage::{flip_bit, in_log};
use cluster::mail::deliver_one;
use cluster::trial::{Promise, Trial, now};
use cluster::volume::Volumes;
use cluster::work::{Load, Work, database_id};
use cluster::{ask, cuts, mail, ops, wait};
use dag_client::Delivery;
use history::event::Phase;
use local_cluster::mail::{Template, mixed};
use serde_json::Value;
use testkit::scratch::Scratch;

const DATABASES: [&str; 2] = ["DB1", "DB2"];
const CALM: Duration = Duration::from_secs(60);
/// A copy whose building fails in the midst of faults is begun again after a minute.
const HEALED: Duration = Duration::from_secs(150);
/// Longer than a lease, so that a frozen node wakes with a closed gate.
const FROZEN: Duration = Duration::from_secs(9);

/// What happens, as the history calls it.
const KINDS: [&str; 13] = [
    "passive node killed",
    "active node killed",
    "site killed",
    "all nodes killed",
    "active node frozen",
    "control leader not reached",
    "bit flipped",
    "disk full",
    "control leader killed in an operation",
    "clients repeat while the active node dies",
    "active node cut off",
    "disk fails",
    "power of all disks cut",
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces, ext4"]
async fn nothing_acknowledged_is_lost_or_doubled_by_any_kind_of_fault() -> anyhow::Result<()> {
    if !cuts::in_own_network()? {
        return Ok(());
    }
    cuts::prepare_both_ways()?;
    // Nothing is refused in time: the disk itself says that it is full.
    let scratch = Scratch::shape("two-site-witness").set("budget.disk_reserve=0B");
    let mut cluster = scratch.up().await?;
    let volumes = Volumes::give_through(&mut cluster, cuts::own_user).await?;
    cluster.dagctl(["dag", "create"])?;
    ensure!(volumes.can_fail(), "no ext4 can be mounted on a loop device here");
    let promise = Promise { reproduce: "make faults", faults: &KINDS, acknowledged_min: 100 };
    let trial = Trial::with(cluster, &DATABASES, promise)?;
    trial.cluster.dagctl(["dag", "set", "--move-block", "1s", "--auto-balance", "false"])?;
    // So slow that a quick machine does not fill the disks by itself.
    let load = Load { mailboxes: 4, pause: Duration::from_millis(60), ..Load::default() };
    let work = Work::begin(&trial, &load).await?;
    work.progress(200, CALM).await?;
    trial.phase(Phase::Faults)?;
    let mut world = World { trial, work, volumes };
    for kind in &KINDS {
        let (begun, from) = (Instant::now(), now());
        let nodes = world.happen(kind).await.with_context(|| (*kind).to_owned())?;
        world.work.progress(30, CALM).await.with_context(|| format!("after {kind}"))?;
        world.trial.fault(kind, &nodes, from, Some(now()))?;
        ask::wait_healthy(&world.trial.cluster, HEALED).with_context(|| format!("after {kind}"))?;
        let seconds = begun.elapsed().as_secs_f64();
        eprintln!("{kind}: {seconds:.1} s, {} acknowledged", world.work.acknowledged());
    }
    let World { trial, work, volumes } = world;
    trial.end_after(work, 200).await?;
    drop(volumes);
    Ok(())
}

struct World {
    trial: Trial,
    work: Work,
    volumes: Volumes,
}

impl World {
    /// Lets a kind of fault happen and ends it; says whom it hit.
    async fn happen(&mut self, kind: &str) -> anyhow::Result<Vec<String>> {
        let active = ask::active(&self.trial.cluster, "DB1")?;
        let passive = ask::passive(&self.trial.cluster, "DB1")?;
        match kind {
            "passive node killed" => self.kill(vec![passive]).await,
            "active node killed" => self.kill(vec![active]).await,
            "site killed" => self.kill_a_site().await,
            "all nodes killed" => {
                let names = self.trial.cluster.names();
                self.trial.cluster.kill_all(&names)?;
                self.trial.cluster.restart(&names).await?;
                Ok(names)
            }
            "active node frozen" => {
                self.trial.cluster.pause(&active)?;
                self.work.progress(30, CALM).await?;
                tokio::time::sleep(FROZEN).await;
                self.trial.cluster.resume(&active)?;
                Ok(vec![active])
            }
            "control leader not reached" => {
                let leader = ask::control_leader(&self.trial.cluster)?;
                cuts::cut(&self.trial.cluster, &leader)?;
                let replaced = |status: &Value| {
                    status["control_leader"].as_str().is_some_and(|led| led != leader)
                };
                ask::wait_for(&self.trial.cluster, "another control leader", CALM, replaced)?;
                self.work.progress(30, CALM).await?;
                cuts::heal(&self.trial.cluster, &leader)?;
                Ok(vec![leader])
            }
            "bit flipped" => self.flip(passive).await,
            "disk full" => {
                self.volumes.fill(&self.trial.cluster, &active)?;
                self.use_up_the_room(&active).await?;
                self.work.progress(30, CALM).await?;
                self.volumes.free(&self.trial.cluster, &active)?;
                self.restart(active).await
            }
            "control leader killed in an operation" => self.kill_in_an_operation(&passive).await,
            "clients repeat while the active node dies" => self.repeat(active).await,
            "active node cut off" => {
                cuts::cut_both_ways(&self.trial.cluster, &active)?;
                self.work.progress(60, CALM).await?;
                cuts::heal_both_ways(&self.trial.cluster, &active)?;
                Ok(vec![active])
            }
            "disk fails" => {
                self.volumes.fail(&self.trial.cluster, &active)?;
                self.work.progress(60, CALM).await?;
                self.trial.cluster.kill(&active)?;
                self.volumes.replace(&self.trial.cluster, &active)?;
                self.restart(active).await
            }
            "power of all disks cut" => {
                let names = self.trial.cluster.names();
                for name in &names {
                    self.volumes.fail(&self.trial.cluster, name)?;
                }
                self.trial.cluster.kill_all(&names)?;
                for name in &names {
                    self.volumes.replace(&self.trial.cluster, name)?;
                }
                self.trial.cluster.restart(&names).await?;
                Ok(names)
            }
            _ => anyhow::bail!("no such kind of fault"),
        }
    }

    /// Others serve on while these are dead.
    async fn kill(&mut self, nodes: Vec<String>) -> anyhow::Result<Vec<String>> {
        self.trial.cluster.kill_all(&nodes)?;
        self.work.progress(30, CALM).await?;
        self.trial.cluster.restart(&nodes).await?;
        Ok(nodes)
    }

    /// Ends a node that may run, and starts it.
    async fn restart(&mut self, node: String) -> anyhow::Result<Vec<String>> {
        self.trial.cluster.kill(&node)?;
        self.trial.cluster.restart(std::slice::from_ref(&node)).await?;
        Ok(vec![node])
    }

    /// The site that holds no majority of any database's voters, so that all of them serve on.
    async fn kill_a_site(&mut self) -> anyhow::Result<Vec<String>> {
        for database in DATABASES {
            super::everything::bring(&self.trial, database, "alpha")?;
        }
        self.kill(vec!["b1".to_owned(), "b2".to_owned()]).await
    }

    /// The copy is replaced by itself. The bit is one of a mail that came a moment ago: what is purged, a
    /// start does not read.
    async fn flip(&mut self, node: String) -> anyhow::Result<Vec<String>> {
        const ADDRESS: &str = "flipped@example.org";
        const TEXT: &[u8] = b"Subject: one bit of this will flip";
        self.trial.cluster.dagctl(["mailbox", "create", ADDRESS, "--db", "DB1"])?;
        let mail = Delivery::new("flipped", [ADDRESS], [TEXT, b"\r\n\r\n"].concat());
        self.trial.client(CALM)?.deliver(mail).await?.recipients.remove(0).result?;
        self.work.progress(200, CALM).await?;
        let status = ask::status(&self.trial.cluster)?;
        let database = database_id(&status, "DB1")?.to_string();
        let replica = super::seeding::replica(&self.trial.cluster, "DB1", &node)?;
        self.trial.cluster.kill(&node)?;
        let copies = self.volumes.copies(&self.trial.cluster, &node)?;
        let copy = copies.join(database).join(format!("gen-1-{replica}"));
        let found = in_log(&copy.join("log"), TEXT)?;
        let (file, at) = found.context("200 operations later the copy lacks the mail")?;
        flip_bit(&file, at + 5)?;
        self.trial.cluster.restart(std::slice::from_ref(&node)).await?;
        ask::wait_failed(&self.trial.cluster, &node, CALM)?;
        Ok(vec![node])
    }

    /// A log has room of its own for a while; large mails need more.
    async fn use_up_the_room(&self, node: &str) -> anyhow::Result<()> {
        const ADDRESS: &str = "large@example.org";
        self.trial.cluster.dagctl(["mailbox", "create", ADDRESS, "--db", "DB1"])?;
        let client = self.trial.client(CALM)?;
        let mut numbers = 0..;
        wait::closely_async(CALM, async || {
            let status = ask::status(&self.trial.cluster)?;
            if ask::copy_status(&status, "DB1", node).is_some_and(|copy| copy.starts_with("Failed"))
            {
                return Ok(());
            }
            let number = numbers.next().context("there is always another number")?;
            let content = Template::new(number + 1, 1 << 20).stamped(number);
            deliver_one(&client, format!("large-{number}"), ADDRESS, content).await?;
            wait::not_yet(format!("a copy without room is not Failed: {status:#}"))
        })
        .await?;
        Ok(())
    }

    /// The next leader ends what the dead one had begun.
    async fn kill_in_an_operation(&mut self, target: &str) -> anyhow::Result<Vec<String>> {
        let leader = ask::control_leader(&self.trial.cluster)?;
        let operation = ops::begin(&self.trial.cluster, &format!("copy reseed DB1@{target}"))?;
        let running = ops::show(&self.trial.cluster, operation)?;
        ensure!(running["ended"].is_null(), "it ended before its leader died: {running:#}");
        let nodes = self.kill(vec![leader]).await?;
        ops::wait_done(&self.trial.cluster, operation, CALM)?;
        Ok(nodes)
    }

    /// Each of these mails is sent three times at once, by clients that know nothing of each other.
    async fn repeat(&mut self, active: String) -> anyhow::Result<Vec<String>> {
        const ADDRESS: &str = "impatient@example.org";
        const MAILS: u64 = 20;
        self.trial.cluster.dagctl(["mailbox", "create", ADDRESS, "--db", "DB1"])?;
        let mut sent = tokio::task::JoinSet::new();
        for number in 0..MAILS * 3 {
            let (client, number) = (self.trial.client(CALM)?, number % MAILS);
            sent.spawn(async move {
                let stored =
                    deliver_one(&client, format!("mail-{number}"), ADDRESS, mixed(number)).await?;
                anyhow::Ok((number, stored.result.uid))
            });
        }
        self.trial.cluster.kill(&active)?;
        let mut uids = std::collections::BTreeMap::new();
        while let Some(answer) = sent.join_next().await {
            let (number, uid) = answer??;
            let first = *uids.entry(number).or_insert(uid);
            ensure!(first == uid, "mail {number} has the UIDs {first} and {uid}");
        }
        let client = self.trial.client(CALM)?;
        let listed = mail::list_inbox(&client, ADDRESS).await?;
        ensure!(listed.len() as u64 == MAILS, "{} mails instead of {MAILS}", listed.len());
        self.restart(active).await
    }
}
