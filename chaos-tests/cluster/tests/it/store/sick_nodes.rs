//! An active node that runs and cannot serve gives way, unless the others are as sick. Judged through LMTP and IMAP.

use std::time::{Duration, Instant};

use anyhow::ensure;
use cluster::ask::has_warning;
use cluster::front::{Front, Wire};
use cluster::sickness::{drop_large_packets, prepare_slow_disks, slow_disk};
use cluster::volume::Volumes;
use cluster::{ask, cuts};
use cluster::{node, wait};
use local_cluster::mail::dense_lines;
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

const WITHIN: Duration = Duration::from_secs(90);
const MIB: u64 = 1 << 20;

/// A gateway, and the messages that it has acknowledged for Ann.
struct Service {
    front: Front,
    acknowledged: usize,
}

impl Service {
    fn on(cluster: ScratchCluster) -> anyhow::Result<Self> {
        cluster.dagctl(["dag", "create"])?;
        cluster.dagctl(["db", "create", "DB1"])?;
        ask::wait_healthy(&cluster, WITHIN)?;
        cluster.dagctl(["mailbox", "create", "ann@example.org"])?;
        let front = Front::before(cluster, "patience_seconds = 8")?;
        front.login("ann")?;
        let mut service = Self { front, acknowledged: 0 };
        service.deliver("before the fault").map(|()| service)
    }

    fn cluster(&self) -> &ScratchCluster {
        &self.front.cluster
    }

    /// One attempt at the next message, which is larger than a packet even when it is compressed.
    fn send(&self) -> anyhow::Result<()> {
        let id = self.acknowledged.to_string();
        let message = format!("Subject: {id}\r\n\r\n{}", dense_lines(1, 4_200));
        Wire::lmtp(self.front.host)?.deliver(&id, "ann@example.org", &message)
    }

    fn attempt(&mut self) -> anyhow::Result<()> {
        self.send().map(|()| self.acknowledged += 1)
    }

    /// Retries the next message while it is deferred, as a mail server does.
    fn deliver(&mut self, when: &str) -> anyhow::Result<()> {
        let began = Instant::now();
        while let Err(error) = self.attempt() {
            ensure!(is_deferral(&error) && began.elapsed() < WITHIN, "{when}: {error}");
        }
        eprintln!("{when}: delivered after {:.1?}", began.elapsed());
        Ok(())
    }

    /// Delivers with no command given, and expects the database to have left `sick` for this reason.
    fn expect_failover(&mut self, sick: &str, why: &str) -> anyhow::Result<()> {
        self.deliver(why)?;
        let has_left = |status: &Value| ask::active_in(status, "DB1").is_some_and(|it| it != sick);
        ask::wait_for(self.cluster(), "a failover", WITHIN, has_left)?;
        self.deliver("after the failover")?;
        // The sick node's own control log may stay behind.
        let healthy = self.cluster().node(&ask::active(self.cluster(), "DB1")?)?.admin.to_string();
        let events = || self.cluster().dagctl(["events", "--nodes", &healthy]);
        wait::until(WITHIN, || {
            if events().is_ok_and(|events| events.contains(why)) {
                Ok(())
            } else {
                wait::not_yet(format!("{why}: {}", events()?))
            }
        })?;
        Ok(())
    }

    /// Expects deliveries to be deferred with this health code, with no election meanwhile, and reading to work.
    fn expect_no_failover(&self, code: &str) -> anyhow::Result<()> {
        let mounts = |cluster: &ScratchCluster| -> anyhow::Result<usize> {
            let logs = ["n1", "n2"].map(|node| {
                std::fs::read_to_string(&cluster.node(node)?.log).map_err(anyhow::Error::from)
            });
            logs.into_iter().map(|log| Ok(log?.matches("mounted db=16").count())).sum()
        };
        let before = mounts(self.cluster())?;
        std::thread::scope(|scope| {
            let seen = scope
                .spawn(|| ask::wait_for(self.cluster(), code, WITHIN, |it| has_warning(it, code)));
            for _ in 0..2 {
                let sent = self.send();
                ensure!(sent.as_ref().is_err_and(is_deferral), "{sent:?}");
            }
            seen.join().expect("it does not panic")
        })?;
        ensure!(mounts(self.cluster())? == before, "leadership moved");
        self.front.login("ann")?.ok("EXAMINE INBOX").map(drop)
    }

    fn expect_every_message_once(&self) -> anyhow::Result<()> {
        ask::wait_healthy(self.cluster(), WITHIN)?;
        let count = format!("* {} EXISTS", self.acknowledged);
        self.front.login("ann")?.expect("SELECT INBOX", &count)?;
        ask::expect_equal(self.cluster(), "DB1", 2)
    }
}

fn is_deferral(codes: &anyhow::Error) -> bool {
    codes.to_string().contains("451")
}

/// The copies have a volume of their own here, so the data directory's volume has room throughout.
#[tokio::test(flavor = "multi_thread")]
async fn disk_full() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("two-servers").set("budget.disk_reserve=200MiB").up().await?;
    let volumes = Volumes::give(&mut cluster).await?;
    let mut service = Service::on(cluster)?;
    let first = ask::active(service.cluster(), "DB1")?;
    volumes.leave(service.cluster(), &first, 150 * MIB)?;
    ask::wait_for(service.cluster(), "DISK_LOW", WITHIN, |status| has_warning(status, "DISK_LOW"))?;
    service.expect_failover(&first, "less free space than the reserve")?;
    ask::refused_by_check(service.cluster(), &format!("db move DB1 --to {first}"), "can-serve")?;

    let second = ask::active(service.cluster(), "DB1")?;
    for node in ["w", &second] {
        volumes.leave(service.cluster(), node, 150 * MIB)?;
    }
    ask::wait_for(service.cluster(), "three low disks", WITHIN, |status| {
        let is_low = |node| {
            ask::items(&status["warnings"]).any(|it| {
                it["code"] == "DISK_LOW"
                    && it["message"].as_str().is_some_and(|text| text.starts_with(node))
            })
        };
        ["n1", "n2", "w"].into_iter().all(is_low)
    })?;
    service.expect_no_failover("DISK_LOW")?;
    let mut ann = service.front.login("ann")?;
    ann.ok("SELECT INBOX")?;
    ann.expect("APPEND INBOX {1+}\r\nx", "NO [UNAVAILABLE] the mail store's disk is full")?;
    ann.expect("FETCH 1 BODY[]", "\\Seen")?;
    ann.ok("STORE 1 +FLAGS (\\Deleted)")?;
    ann.expect("EXPUNGE", "* 1 EXPUNGE")?;
    ann.ok("DELETE Junk")?;
    service.cluster().dagctl(["db", "move", "DB1", "--to", &first])?;

    volumes.free(service.cluster(), &second)?;
    service.deliver("with room on one server")?;
    ensure!(ask::active(service.cluster(), "DB1")? == second);
    for node in ["w", &first] {
        volumes.free(service.cluster(), node)?;
    }
    service.acknowledged -= 1;
    service.expect_every_message_once()
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_stalled() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("two-servers").up().await?;
    prepare_slow_disks(&mut cluster).await?;
    let mut service = Service::on(cluster)?;
    let sick = ask::active(service.cluster(), "DB1")?;
    slow_disk(service.cluster(), &sick, true)?;
    service.expect_failover(&sick, "its disk takes more than a second")?;

    // The control group and the directory give way at their next write. They must have done so before every disk is
    // slow, because no election succeeds then.
    service.cluster().dagctl(["dag", "set", "--nag-after", "5h"])?;
    service.cluster().dagctl(["mailbox", "create", "bob@example.org"])?;
    ask::wait_for(service.cluster(), "other leaders", WITHIN, |status| {
        let is_led = |copy: &Value| copy["status"] == "Mounted" && copy["node"] != sick;
        status["control_leader"].as_str().is_some_and(|it| it != sick)
            && ask::copies(status, "directory").any(is_led)
    })?;
    let others = ["w".to_owned(), ask::active(service.cluster(), "DB1")?];
    others.iter().try_for_each(|node| slow_disk(service.cluster(), node, true))?;
    service.expect_no_failover("WRITES_STALLED")?;
    others.iter().chain([&sick]).try_for_each(|node| slow_disk(service.cluster(), node, false))?;
    service.deliver("after the repair")?;
    service.expect_every_message_once()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, nft, namespaces"]
async fn a_wrong_mtu_causes_one_failover() -> anyhow::Result<()> {
    let scratch = Scratch::shape("two-servers");
    let Some(cluster) = cuts::separable_cluster(scratch).await? else { return Ok(()) };
    let mut service = Service::on(cluster)?;
    let sick = ask::active(service.cluster(), "DB1")?;
    drop_large_packets(service.cluster(), &[&sick])?;
    service.expect_failover(&sick, "do not reach a majority")?;

    drop_large_packets(service.cluster(), &["n1", "n2", "w"])?;
    service.expect_no_failover("WRITES_STALLED")?;
    drop_large_packets(service.cluster(), &[])?;
    service.deliver("after the repair")?;
    service.expect_every_message_once()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, nft, namespaces"]
async fn a_wrong_mtu_is_noticed_without_mail() -> anyhow::Result<()> {
    let scratch = Scratch::shape("two-servers");
    let Some(cluster) = cuts::separable_cluster(scratch).await? else { return Ok(()) };
    let mut service = Service::on(cluster)?;
    let sick = ask::active(service.cluster(), "DB1")?;
    drop_large_packets(service.cluster(), &[&sick])?;
    ask::wait_for(service.cluster(), "a failover and a finding", WITHIN, |status| {
        ask::active_in(status, "DB1").is_some_and(|it| it != sick) && status["healthy"] == false
    })?;
    service.deliver("after the failover")?;
    drop_large_packets(service.cluster(), &[])?;
    service.expect_every_message_once()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn a_blocked_client_port_is_reached_through_another_node() -> anyhow::Result<()> {
    let scratch = Scratch::shape("two-servers");
    let Some(cluster) = cuts::separable_cluster(scratch).await? else { return Ok(()) };
    let mut service = Service::on(cluster)?;
    let port = service.cluster().node(&ask::active(service.cluster(), "DB1")?)?.clients;
    cuts::block("add", port)?;
    service.deliver("with a blocked port")?;
    service.front.login("ann")?.expect("SELECT INBOX", "* 2 EXISTS")?;
    ask::wait_for(service.cluster(), "a finding", WITHIN, |status| {
        has_warning(status, "CLIENTS_RELAYED") && status["healthy"] == false
    })?;
    cuts::block("del", port)?;
    service.expect_every_message_once()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_node_sends_the_gateway_elsewhere() -> anyhow::Result<()> {
    let mut service = Service::on(Scratch::shape("two-servers").up().await?)?;
    let emptied = [ask::active(service.cluster(), "DB1")?];
    let cluster = &mut service.front.cluster;
    cluster.kill_all(&emptied)?;
    node::wipe(cluster, &emptied[0])?;
    cluster.restart(&emptied).await?;
    service.deliver("beside an empty node")?;
    (0..10).try_for_each(|_| service.attempt())?;
    let count = format!("* {} EXISTS", service.acknowledged);
    service.front.login("ann")?.expect("SELECT INBOX", &count)
}
