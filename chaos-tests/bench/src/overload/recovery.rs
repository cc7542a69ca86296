//! How soon mail flows again after nodes were paused, restarted or lost.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::future::select_ok;
use local_cluster::Lifetime;
use local_cluster::mail::Pool;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{sleep, timeout};

use super::{GIVE_UP, Run, Service};
use crate::arena::Arena;
use crate::compare::{etcd, on_path};

/// Elections that an event causes may come after the first writes.
const AFTERMATH: Duration = Duration::from_secs(5);
/// A starved node runs for this long, and is then stopped for twice as long, as under a CPU quota.
const SLICE: Duration = Duration::from_millis(33);

impl Run<'_> {
    pub(super) async fn pause(&mut self) -> anyhow::Result<()> {
        let service = self.service(self.databases(500), 1).await?;
        let terms = service.terms().await?;
        service.pause_nodes(self.seconds).await?;
        self.note("seconds until all databases serve", service.write_all(1).await?);
        sleep(AFTERMATH).await;
        self.note_elections(&service, terms).await
    }

    pub(super) async fn cold_start(&mut self) -> anyhow::Result<()> {
        let databases = self.databases(130);
        let mut service = self.service(databases, 1).await?;
        let (terms, cluster) = (service.terms().await?, &mut service.arena.cluster);
        let (names, core) = (cluster.names(), rustix::thread::sched_getcpu().to_string());
        cluster.kill_all(&names)?;
        for name in &names {
            cluster.start_through(name, ["taskset", "-c", &core].map(Into::into).into());
        }
        cluster.launch(&names, Lifetime::WithParent)?;
        let mut writes = std::pin::pin!(service.write_all(1));
        let served = loop {
            match timeout(SLICE, &mut writes).await {
                Ok(served) => break served,
                Err(_) => service.pause_nodes(2 * SLICE).await?,
            }
        };
        sleep(AFTERMATH).await;
        let elections = service.terms().await? - terms;
        self.note("elections for each database", elections / (databases + 1) as f64);
        self.note("seconds until all databases serve", served?);
        Ok(())
    }

    pub(super) async fn failover(&mut self, signal: Signal) -> anyhow::Result<()> {
        let databases = self.databases(1);
        let arena = Arena::up_on(self.folder, "three-node", databases, 1, "n1,n2,n3").await?;
        let service = Service::before(arena).await?;
        // A node does not vote in the first moments after its start.
        sleep(AFTERMATH).await;
        let victim = service.arena.active(service.arena.databases[0].database).await?;
        send(service.arena.pid(&victim)?, signal)?;
        let name = format!("ms to the next write, last of {databases} databases");
        self.note(&name, service.write_all(1).await? * 1e3);
        drop(service);
        self.etcd_failover(signal).await
    }

    /// A write that etcd forwards to its lost leader is never answered, so a new one starts every 20 ms.
    async fn etcd_failover(&mut self, signal: Signal) -> anyhow::Result<()> {
        let Some(program) = on_path("etcd") else {
            eprintln!("etcd is not installed, and is left out");
            return Ok(());
        };
        let servers = etcd::start(&program, self.folder)?;
        let (leader, _) =
            servers.retry(async || etcd::Connection::to_leader(&servers).await).await?;
        let (pids, pool) = (servers.pids(), Pool::new(1, 4_096));
        let survivor = etcd::Connection::to(&servers, (leader + 1) % pids.len()).await?;
        let write = async |number: u64| {
            sleep(Duration::from_millis(20 * number)).await;
            survivor.deliver(pool.mail(number).into()).await
        };
        write(0).await?;
        send(pids[leader], signal)?;
        let begin = Instant::now();
        let written = timeout(GIVE_UP, select_ok((0..500).map(|it| Box::pin(write(it))))).await;
        let took = begin.elapsed();
        send(pids[leader], Signal::KILL)?;
        drop(written??);
        self.note("ms to the next write, etcd", took.as_secs_f64() * 1e3);
        Ok(())
    }
}

impl Service {
    async fn pause_nodes(&self, time: Duration) -> anyhow::Result<()> {
        let cluster = &self.arena.cluster;
        cluster.names().iter().try_for_each(|name| cluster.pause(name))?;
        sleep(time).await;
        cluster.names().iter().try_for_each(|name| cluster.resume(name))
    }
}

/// Does not wait for the process to end, because that time is part of the figure.
fn send(pid: i32, signal: Signal) -> anyhow::Result<()> {
    Ok(kill_process(Pid::from_raw(pid).context("invalid process id")?, signal)?)
}
