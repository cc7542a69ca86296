//! Floods, pauses, distance and crashes, as a mail server sees them through the gateway.
//!
//! Only LMTP, IMAP and the status are used, so the programs of any release can be measured.

mod floods;
mod recovery;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use certificates::authority::Authority;
use dag_types::DatabaseId;
use futures::FutureExt as _;
use futures::future::try_join_all;
use local_cluster::figures::Figures;
use local_cluster::mail::Pool;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::time::{sleep, timeout};

use crate::arena::Arena;
use crate::front::Gateway;
use crate::front_client::{Wire, dial};
use crate::report::Report;
use crate::scale::distance::Sites;

const GIVE_UP: Duration = Duration::from_secs(180);
const RETRY: Duration = Duration::from_millis(100);

/// What is measured, and at which size.
#[derive(Debug, clap::Args)]
pub struct Options {
    #[arg(value_enum)]
    part: Part,
    /// Databases, in place of the part's own number
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    databases: Option<u16>,
    /// Clients that cause the overload, in place of the part's own number
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    clients: Option<u16>,
    /// Rounds, each with a new cluster
    #[arg(long, default_value_t = 1)]
    rounds: u32,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Part {
    /// 100 LMTP sessions with 50 recipients each, in 100 databases
    Flood,
    /// Deliveries beside a mailbox with 700 LMTP sessions, and then with 75 searches
    Neighbour,
    /// Deliveries while 5,000 IMAP clients connect
    Herd,
    /// All nodes paused for --seconds, with 500 databases
    Pause,
    /// A start of 130 databases on a third of a core
    ColdStart,
    /// The processor time of 1 and of 100 idle databases
    Idle,
    /// A round trip of 400 ms to the gateway, and then also between the nodes
    Distance,
    /// From kill -9 of the active node to the next write, beside etcd
    Kill,
    /// The same for a node that is frozen
    Freeze,
}

struct Run<'a> {
    folder: &'a Path,
    options: &'a Options,
    seconds: Duration,
    results: BTreeMap<String, Vec<f64>>,
}

/// A cluster behind a gateway that has delivered to each of its databases.
struct Service {
    gateway: Gateway,
    arena: Arena,
}

/// Measures one part. What was measured before a failure is still reported.
pub async fn run(
    folder: &Path,
    options: &Options,
    seconds: Duration,
    report: &mut Report,
) -> anyhow::Result<()> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    let mut run = Run { folder, options, seconds, results: BTreeMap::new() };
    let outcome = run.rounds().await;
    for (name, values) in run.results {
        report.series(format!("{:?}: {name}", options.part), values)?;
    }
    outcome
}

impl Run<'_> {
    async fn rounds(&mut self) -> anyhow::Result<()> {
        for _ in 0..self.options.rounds {
            match self.options.part {
                Part::Flood => self.flood().await,
                Part::Neighbour => self.neighbour().await,
                Part::Herd => self.herd().await,
                Part::Pause => self.pause().await,
                Part::ColdStart => self.cold_start().await,
                Part::Idle => self.idle().await,
                Part::Distance => self.distance().await,
                Part::Kill => self.failover(rustix::process::Signal::KILL).await,
                Part::Freeze => self.failover(rustix::process::Signal::STOP).await,
            }?;
        }
        Ok(())
    }

    fn note(&mut self, name: &str, value: f64) {
        self.results.entry(name.to_owned()).or_default().push(value);
    }

    async fn note_elections(&mut self, service: &Service, terms: f64) -> anyhow::Result<()> {
        self.note("database elections", service.terms().await? - terms);
        Ok(())
    }

    fn databases(&self, usual: usize) -> usize {
        self.options.databases.map_or(usual, usize::from)
    }

    fn clients(&self, usual: usize) -> usize {
        self.options.clients.map_or(usual, usize::from)
    }

    async fn service(&self, databases: usize, mailboxes: usize) -> anyhow::Result<Service> {
        Service::before(Arena::up(self.folder, "many-databases", databases, mailboxes).await?).await
    }

    async fn idle(&mut self) -> anyhow::Result<()> {
        let mut percents = Vec::new();
        for databases in [1, self.databases(100)] {
            let service = self.service(databases, 1).await?;
            let cpu = || {
                let gateway = Figures::of(service.gateway.pid())?;
                anyhow::Ok(gateway.cpu + service.arena.cluster.figures().cpu)
            };
            // What the writes left behind is flushed first.
            sleep(Duration::from_secs(5)).await;
            let before = cpu()?;
            sleep(self.seconds).await;
            let percent = 100.0 * (cpu()? - before).div_duration_f64(self.seconds);
            self.note(&format!("% of a core, nodes and gateway, {databases} databases"), percent);
            percents.push(percent);
        }
        self.note("many databases / one", percents[1] / percents[0]);
        Ok(())
    }

    async fn distance(&mut self) -> anyhow::Result<()> {
        let Sites { arena, peers, clients } = Sites::up(self.folder, &[]).await?;
        let service = Service::before(arena).await?;
        let terms = service.terms().await?;
        for (link, name) in [(&clients, "gateway"), (&peers, "gateway and distant nodes")] {
            link.set_round_trip(Duration::from_millis(400));
            let wait = sleep(self.seconds).map(Ok);
            self.beside(&service, &format!("with a distant {name}"), wait).await?;
        }
        self.note_elections(&service, terms).await
    }
}

impl Service {
    async fn before(arena: Arena) -> anyhow::Result<Self> {
        // All clients have one address, which would be limited to 100 logins at a time.
        let users = "auth.passwd_file = 'users'\nimap.proxies = ['127.0.0.0/8']";
        let gateway = Gateway::with_users(&arena, &Authority::new("bench")?, users).await?;
        let service = Self { gateway, arena };
        service.write_all(0).await?;
        service.arena.dagctl(&["status", "--wait-healthy", "--timeout", "180"])?;
        Ok(service)
    }

    /// Delivers to all databases at once, and returns the seconds until the last one has stored its message.
    async fn write_all(&self, number: u64) -> anyhow::Result<f64> {
        let (begin, mail) = (Instant::now(), Pool::new(1, 4_096).mail(number));
        let write = async |address: &str| {
            let mut wire = Wire::lmtp(dial(self.gateway.lmtp).await?).await?;
            while wire.offer(&[address], &mail).await? == 0 {
                sleep(RETRY).await;
            }
            anyhow::Ok(())
        };
        let writes = self.arena.databases.iter().map(|it| write(&it.mailboxes[0].address));
        let written = timeout(GIVE_UP, try_join_all(writes)).await;
        written.with_context(|| format!("not all databases serve after {GIVE_UP:?}"))??;
        Ok(begin.elapsed().as_secs_f64())
    }

    /// The sum of the terms of all databases, including the directory. Each election raises it.
    async fn terms(&self) -> anyhow::Result<f64> {
        let mut terms = BTreeMap::new();
        for copy in self.arena.status().await?.copies {
            let term = terms.entry(DatabaseId(copy.database_id)).or_default();
            *term = copy.term.max(*term);
        }
        terms.remove(&DatabaseId::CONTROL);
        Ok(terms.values().sum::<u64>() as f64)
    }
}
