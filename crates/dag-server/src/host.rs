//! The machine as a node sees it: its clocks, its threads, and the way to other nodes over TCP and TLS.

use std::collections::HashMap;
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::time::Duration;

use dag_node::host::{
    CallFault, Connection, Host, PeerAddresses, Protection, Surveyor, Threads, Work,
};
use dag_types::Millis;
use futures::future::BoxFuture;
use mailbox_service::pools::read_threads;
use replication::ServingGate;
use replication::link::grpc::{Endpoints, GrpcLink, GrpcOptions, PeerServer};
use replication::peer::PeerRegistry;
use replication::{EventSink, Options, Registry};
use storage::disk::{Disk, WriteBehind};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tonic::transport::Channel;
use tower::ServiceExt as _;
use tower::util::BoxCloneSyncService;

use crate::guard::Guard;
use crate::tls::Tls;
use crate::tls::dial::Dial;
use crate::tls::door::{self, Door};
use crate::tls::web::WebTls;
use crate::{bulk, clock, hook};

/// How long a connection may take.
const CONNECT: Duration = Duration::from_secs(1);
/// A connection that does not answer for so long is given up: the other machine may be gone, and nothing else
/// would say so.
const KEEP_ALIVE: Duration = Duration::from_secs(3);
/// The nice value of searches, which is a tenth of an equal share of the processors.
const SEARCH_NICE: i32 = 10;

/// The threads that work for clients. Only the blocking threads of these runtimes are used.
static READS: LazyLock<Runtime> = LazyLock::new(|| pool("reads", read_threads(cores()), || {}));
static SEARCHES: LazyLock<Runtime> =
    LazyLock::new(|| pool("searches", cores(), || bulk::yield_to_mail(SEARCH_NICE)));

fn cores() -> u64 {
    std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64)
}

fn pool(name: &'static str, count: u64, prepare: fn()) -> Runtime {
    Builder::new_current_thread()
        .max_blocking_threads(count as usize)
        .thread_name(name)
        .on_thread_start(prepare)
        .build()
        .expect("a runtime without drivers needs nothing from the system")
}

/// The machine that a node runs on.
pub struct Machine {
    /// What it shows and whom it trusts; none without TLS.
    pub tls: Option<Arc<Tls>>,
    /// What its listener for HTTP shows; none without a certificate of its own.
    pub web: OnceLock<Arc<WebTls>>,
    /// Who decides on calls; set before the node joins.
    pub guard: OnceLock<Arc<Guard>>,
    /// Takes its inventory; set before the node's tasks start.
    pub surveyor: OnceLock<Surveyor>,
    dial: Dial,
    /// Connections that are kept, by URL, each with the certificates' generation.
    channels: Mutex<HashMap<String, (u64, Channel)>>,
    /// Threads for mail.
    runtime: Handle,
    /// Threads that yield to them.
    bulk: Handle,
    /// What runs there and waits in between.
    background: TaskTracker,
    /// Taken once the node is a member.
    peers: Mutex<Option<TcpListener>>,
}

impl Machine {
    /// A machine that listens for other nodes. `bulk`: threads for work that mail does not wait for.
    pub fn new(
        (tls, web): (Option<Arc<Tls>>, Option<Arc<WebTls>>),
        peers: TcpListener,
        bulk: Handle,
    ) -> Self {
        Self {
            dial: Dial::new(tls.clone()),
            tls,
            web: web.map(OnceLock::from).unwrap_or_default(),
            guard: OnceLock::new(),
            surveyor: OnceLock::new(),
            channels: Mutex::default(),
            runtime: Handle::current(),
            bulk,
            background: TaskTracker::new(),
            peers: Mutex::new(Some(peers)),
        }
    }

    /// Waits until the tasks in the background are over, as the node is stopped: one that waits when its runtime
    /// ends panics.
    pub async fn await_background(&self, limit: Duration) {
        self.background.close();
        if tokio::time::timeout(limit, self.background.wait()).await.is_err() {
            tracing::debug!("timed out waiting for background tasks to finish");
        }
    }

    fn channel(&self, url: &str) -> Result<Channel, String> {
        let mut known = self.channels.lock().expect(UNPOISONED);
        // Certificates of another generation need another connection.
        let generation = self.dial.generation();
        if let Some((_, channel)) = known.get(url).filter(|(made, _)| *made == generation) {
            return Ok(channel.clone());
        }
        let endpoint = self.dial.endpoint(url)?.tcp_nodelay(true).connect_timeout(CONNECT);
        // Otherwise the next call after a peer has lost power finds a dead connection, however much later it comes.
        let endpoint = endpoint.http2_keep_alive_interval(KEEP_ALIVE).keep_alive_while_idle(true);
        let channel = endpoint.keep_alive_timeout(KEEP_ALIVE).connect_lazy();
        known.insert(url.to_owned(), (generation, channel.clone()));
        Ok(channel)
    }

    /// Where the link to a node connects to.
    fn endpoints(&self, addresses: PeerAddresses) -> Endpoints {
        let dial = self.dial.clone();
        Arc::new(move |node| {
            let address = addresses(node)?;
            let endpoint = dial.endpoint(&dial.url(&address));
            let endpoint = endpoint.inspect_err(|error| {
                tracing::warn!(peer = %node, %error, "cannot set up a connection to a peer node");
            });
            endpoint.ok()
        })
    }
}

impl Host for Machine {
    fn wall(&self) -> Millis {
        clock::wall()
    }

    fn boottime_ns(&self) -> u64 {
        clock::boottime_ns()
    }

    fn both_clocks(&self) -> Option<(u64, Millis)> {
        clock::both()
    }

    fn random(&self) -> u128 {
        uuid::Uuid::new_v4().as_u128()
    }

    fn cores(&self) -> u64 {
        cores()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.runtime.spawn(task);
    }

    fn spawn_blocking(&self, task: BoxFuture<'static, ()>) {
        let bulk = self.bulk.clone();
        self.background.spawn_blocking_on(move || bulk.block_on(task), &self.bulk);
    }

    fn blocking(&self, threads: Threads, work: Work) -> BoxFuture<'static, ()> {
        let threads = match threads {
            Threads::Mail => &self.runtime,
            Threads::Background => &self.bulk,
            Threads::Reads => READS.handle(),
            Threads::Searches => SEARCHES.handle(),
        };
        let working = threads.spawn_blocking(work);
        Box::pin(async move { drop(working.await) })
    }

    fn breathe(&self, pause: Duration) {
        std::thread::sleep(pause);
    }

    /// Without a thread to spare, writes are waited for.
    fn behind(&self, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        match WriteBehind::new(disk.clone()) {
            Ok(behind) => Arc::new(behind),
            Err(_) => disk,
        }
    }

    fn registry(
        &self,
        options: Options,
        peers: Arc<dyn PeerRegistry>,
        addresses: PeerAddresses,
        events: EventSink,
        gate: Arc<dyn ServingGate>,
    ) -> Registry {
        let link = GrpcLink::new(self.endpoints(addresses), GrpcOptions::default());
        Registry::gated(options, Arc::new(link), peers, events, gate)
    }

    fn accept_peers(&self, registry: &Registry, stopping: CancellationToken) {
        let listener = self.peers.lock().expect(UNPOISONED).take().expect("a node joins once");
        let service = PeerServer::service(registry.acceptor());
        let door = Door::for_members(
            self.tls.clone(),
            self.guard.get().expect("set before the node joins").clone(),
        );
        self.runtime.spawn(async move {
            let listener = tokio::net::TcpListener::from_std(listener).expect("a bound listener");
            let (server, routes) = (GrpcOptions::default().server(), Routes::new(service));
            if let Err(error) = door::serve(server, routes, listener, door, None, stopping).await {
                tracing::error!(%error, "the peer listener stopped");
            }
        });
    }

    fn connect(&self, url: &str) -> Result<Connection, String> {
        let channel = self.channel(url)?;
        Ok(BoxCloneSyncService::new(channel.map_err(|fault| CallFault(fault.into()))))
    }

    fn url(&self, address: &str) -> String {
        self.dial.url(address)
    }

    fn surveyor(&self) -> Option<Surveyor> {
        self.surveyor.get().cloned()
    }

    fn protection(&self) -> Protection {
        let (tls, web) = (self.tls.as_ref(), self.web.get());
        let ends = [("node", tls.map(|tls| tls.ends())), ("web", web.map(|web| web.ends()))];
        let certificates = tls.into_iter().flat_map(|tls| tls.warnings());
        let warnings = certificates.chain(web.into_iter().flat_map(|web| web.warnings()));
        Protection {
            tls: tls.is_some(),
            web: web.is_some(),
            ends: ends.into_iter().filter_map(|(which, ends)| Some((which, ends?))).collect(),
            warnings: warnings.map(|warning| (warning.code, warning.text)).collect(),
        }
    }

    fn execute(
        &self,
        program: &Path,
        input: String,
        limit: Duration,
    ) -> BoxFuture<'static, Result<String, String>> {
        let program = program.to_path_buf();
        Box::pin(async move { hook::execute(&program, input, limit).await })
    }
}

const UNPOISONED: &str = "no holder of this lock panics";
