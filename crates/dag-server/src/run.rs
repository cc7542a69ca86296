//! A node from its first moment to its last.
//!
//! Start: settings, the root (locked, and the start counted, before anything else), listeners,
//! what was agreed about a DAG; then the services, the driver, and waiting. Everything that fails
//! before that ends the process with a sentence that says what and why.
//!
//! Stop (SIGTERM or SIGINT): what is served here is handed to other copies, the listeners take nothing new, groups are stopped, states are flushed,
//! logs closed. A kill at any moment is normal, and only costs the next start a longer replay.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use admin_service::AdminService;
use admin_service::backup::BackupServer;
use admin_service::consoles::ConsoleServer;
use admin_service::machines::MachineServer;
use admin_service::restore::RestoreServer;
use daemon::Signals;
use dag_api::access::v1::identity_service_server;
use dag_api::admin::v1::machine_service_server;
use dag_api::admin::v1::{
    backup_service_server, dag_admin_service_server, snapshot_service_server,
};
use dag_api::mailbox::v1::{
    account_service_server, front_end_service_server, mailbox_service_server,
};
use dag_leader::Leader;
use dag_node::copies::leave;
use dag_node::formation::{LoadError, Stage};
use dag_node::host::Host as _;
use dag_node::journal::{CopyOf, Event, Journal as _};
use dag_node::node::Node;
use dag_node::settings::Listen;
use dag_node::store::watchers::WATCHED_MAX;
use dag_node::store::{Store, StoreError};
use dag_node::tasks;
use mailbox_service::MailboxServer;
use mailbox_service::pools::Pools;
use thiserror::Error;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::guard::Guard;
use crate::host::Machine;
use crate::intake::Intake;
use crate::journal::FileJournal;
use crate::service::front_end::FrontEndServer;
use crate::service::health::NodeHealth;
use crate::service::identity::IdentityServer;
use crate::service::relay::RelayServer;
use crate::service::snapshots::SnapshotServer;
use crate::settings::Settings;
use crate::tls::door::{self, Door};
use crate::{bulk, inventory, renewal, store, web};

/// Why a node cannot run.
#[derive(Debug, Error)]
pub enum Error {
    /// Its store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// What was agreed about a DAG cannot be read.
    #[error(transparent)]
    Formation(#[from] LoadError),
    /// A listener.
    #[error("listen.{name} = {address}: {source}")]
    Listen {
        /// Which.
        name: &'static str,
        /// Where.
        address: SocketAddr,
        /// The system's own words.
        source: std::io::Error,
    },
    /// The store and what was agreed do not belong together.
    #[error("{0}")]
    Membership(String),
    /// The journal.
    #[error("cannot open the journal: {0}")]
    Journal(std::io::Error),
    /// The runtime.
    #[error("{0}")]
    System(String),
}

/// How long the services may take to end what they are doing.
const GRACE: Duration = Duration::from_secs(3);
/// Relayed connections that wait for their handshake to begin.
const RELAYED_QUEUE: usize = 64;
/// Between two writes of what the journal held back.
const JOURNAL: Duration = Duration::from_millis(20);

/// Runs a node until it is told to stop.
pub fn run(settings: Settings) -> Result<(), Error> {
    let tls = settings.open_tls().map_err(|problems| Error::System(problems.join("; ")))?;
    check_addresses(&settings.listen)?;
    let store = store::open(&settings)?;
    let stage = Stage::load(&*store.disk, store.root.folder())?;
    check_belonging(&store, &stage)?;
    let listen = settings.listen.clone();
    let peers = bind("peers", listen.peers)?;
    let clients = bind("clients", listen.clients)?;
    let admin = bind("admin", listen.admin)?;
    let web = listen.web.map(|address| bind("web", address)).transpose()?;
    let boot = store.root.identity().boot;
    let (path, limit) = (settings.journal_path(), settings.journal_limit.0);
    let journal = FileJournal::open(path.as_deref(), limit, settings.node(), boot);
    let journal = Arc::new(journal.map_err(Error::Journal)?);
    let store_text = store.root.identity().store.to_string();
    journal.write(&Event::Started { store: store_text });
    let runtime = runtime(settings.worker_threads)?;
    let bulk = bulk::runtime().map_err(|error| no_runtime(&error))?;
    let node = runtime.block_on(async {
        let machine = Arc::new(Machine::new(tls, peers, bulk.handle().clone()));
        let (own, kept) = (settings.for_node(daemon::COMMIT), journal.clone());
        let node = Arc::new(Node::new(own, store, stage, kept, machine.clone()));
        tokio::spawn(write_out(node.clone(), journal.clone()));
        let pools = Arc::new(Pools::new(&node));
        serve(&node, machine.clone(), &pools, settings, (clients, admin, web)).await?;
        machine.await_background(GRACE).await;
        let _ = tokio::time::timeout(GRACE, pools.drain()).await;
        Ok::<_, Error>(node)
    })?;
    bulk.shutdown_timeout(GRACE);
    runtime.shutdown_timeout(GRACE);
    close(&node, &journal);
    Ok(())
}

fn runtime(worker_threads: usize) -> Result<tokio::runtime::Runtime, Error> {
    let mut builder = match worker_threads {
        0 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    if worker_threads > 0 {
        builder.worker_threads(worker_threads);
    }
    let built = builder.enable_all().max_blocking_threads(64).thread_name("holdfast").build();
    built.map_err(|error| no_runtime(&error))
}

fn no_runtime(error: &std::io::Error) -> Error {
    Error::System(format!("cannot start the runtime: {error}"))
}

/// A store of another DAG is refused: it would bring foreign votes and foreign mail.
fn check_belonging(store: &Store, stage: &Stage) -> Result<(), Error> {
    let found = store.root.identity().dag;
    let agreed = match stage {
        Stage::Member(formation) => Some(formation.dag()),
        Stage::Unprovisioned | Stage::Prepared(_) => None,
    };
    if found == dag_types::DagId::NIL || agreed == Some(found) {
        return Ok(());
    }
    Err(Error::Membership(match agreed {
        Some(agreed) => format!(
            "the store belongs to DAG {found}, but its `formation` file belongs to DAG {agreed}: \
             files from two nodes were mixed; restore the original data directory"
        ),
        None => format!(
            "the store belongs to DAG {found}, but its `formation` file is missing; restore the \
             file, or rejoin this node with a new store"
        ),
    }))
}

/// Fails if the machine does not have a listening address yet. The service manager retries until it
/// does, and those attempts must not count as boots of the data directory.
fn check_addresses(listen: &Listen) -> Result<(), Error> {
    let required = [("peers", listen.peers), ("clients", listen.clients), ("admin", listen.admin)];
    for (name, address) in required.into_iter().chain(listen.web.map(|web| ("web", web))) {
        let mut any_port = address;
        any_port.set_port(0);
        if let Err(source) = TcpListener::bind(any_port)
            && source.kind() == std::io::ErrorKind::AddrNotAvailable
        {
            return Err(Error::Listen { name, address, source });
        }
    }
    Ok(())
}

fn bind(name: &'static str, address: SocketAddr) -> Result<TcpListener, Error> {
    let bound = TcpListener::bind(address).and_then(|listener| {
        listener.set_nonblocking(true)?;
        Ok(listener)
    });
    bound.map_err(|source| Error::Listen { name, address, source })
}

const FOR_FRONT_ENDS: [&str; 9] = [
    dag_api::mailbox::v1::relay_service_server::SERVICE_NAME,
    dag_api::mailbox::v1::spool_service_server::SERVICE_NAME,
    dag_api::mailbox::v1::outbox_service_server::SERVICE_NAME,
    machine_service_server::SERVICE_NAME,
    account_service_server::SERVICE_NAME,
    front_end_service_server::SERVICE_NAME,
    mailbox_service_server::SERVICE_NAME,
    identity_service_server::SERVICE_NAME,
    "grpc.health.v1.Health",
];
const FOR_OPERATORS: [&str; 7] = [
    machine_service_server::SERVICE_NAME,
    dag_api::admin::v1::console_service_server::SERVICE_NAME,
    backup_service_server::SERVICE_NAME,
    dag_admin_service_server::SERVICE_NAME,
    snapshot_service_server::SERVICE_NAME,
    dag_api::admin::v1::restore_service_server::SERVICE_NAME,
    identity_service_server::SERVICE_NAME,
];

/// What a listener tells of its services. Older tools ask in v1alpha.
fn reflection(services: &[&'static str]) -> tonic_reflection::server::Builder<'static> {
    let all = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(dag_api::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
    services.iter().fold(all, |all, service| all.with_service_name(*service))
}

fn unreadable(error: tonic_reflection::server::Error) -> Error {
    Error::System(format!("cannot set up gRPC reflection: {error}"))
}

/// Writes the journal out every few milliseconds.
async fn write_out(node: Arc<Node>, journal: Arc<FileJournal>) {
    while node.pause(JOURNAL).await {
        journal.flush();
    }
}

async fn serve(
    node: &Arc<Node>,
    machine: Arc<Machine>,
    pools: &Arc<Pools>,
    settings: Settings,
    (clients, admin, web): (TcpListener, TcpListener, Option<TcpListener>),
) -> Result<(), Error> {
    node.access.set_settings_operator(settings.operator());
    let guard = machine.guard.get_or_init(|| Arc::new(Guard::new(node.access.clone())));
    tokio::spawn(guard.clone().sweep(node.stopping.clone()));
    node.join().map_err(Error::Membership)?;
    let mailboxes = MailboxServer::new(node.clone(), pools.clone());
    let mail = Routes::new(mailboxes.clone().service())
        .add_service(IdentityServer::service(node.clone()))
        .add_service(mailboxes.clone().outbox_service())
        .add_service(mailboxes.clone().spool_service())
        .add_service(mailboxes.account_service())
        .add_service(FrontEndServer::service(node.clone()))
        .add_service(RelayServer::service(node.clone(), None))
        .add_service(MachineServer::service(node.clone()))
        .add_service(NodeHealth::service(node.clone(), &FOR_FRONT_ENDS))
        .add_service(reflection(&FOR_FRONT_ENDS).build_v1().map_err(unreadable)?)
        .add_service(reflection(&FOR_FRONT_ENDS).build_v1alpha().map_err(unreadable)?);
    let leader = Leader::new(node.clone());
    let (relay, relayed) = tokio::sync::mpsc::channel(RELAYED_QUEUE);
    let operators = Routes::new(AdminService::service(leader.clone()))
        .add_service(RelayServer::service(node.clone(), Some(relay)))
        .add_service(IdentityServer::service(node.clone()))
        .add_service(SnapshotServer::service(leader.clone(), pools.clone()))
        .add_service(RestoreServer::service(leader.clone()))
        .add_service(BackupServer::service(leader.clone()))
        .add_service(ConsoleServer::service(node.clone()))
        .add_service(MachineServer::service(node.clone()))
        .add_service(reflection(&FOR_OPERATORS).build_v1().map_err(unreadable)?)
        .add_service(reflection(&FOR_OPERATORS).build_v1alpha().map_err(unreadable)?);
    let stopping = || node.stopping.clone();
    let door = Door::for_clients(machine.tls.clone(), guard.clone());
    tokio::spawn(door::serve_relayed(server(), mail.clone(), relayed, door.clone(), stopping()));
    let intake = Some(Intake::start());
    let mail =
        tokio::spawn(door::serve(server(), mail, listener(clients)?, door, intake, stopping()));
    let door = Door::for_members(machine.tls.clone(), guard.clone());
    let operators =
        tokio::spawn(door::serve(server(), operators, listener(admin)?, door, None, stopping()));
    if let Some(web) = web {
        let door = Door::for_web(machine.web.get().cloned());
        tokio::spawn(web::serve(node.clone(), listener(web)?, door));
    }
    let settings = Arc::new(settings);
    let surveyor = || inventory::surveyor(settings.clone(), &machine, node.settings.commit);
    machine.surveyor.get_or_init(surveyor);
    let signals = Signals::listen()
        .map_err(|error| Error::System(format!("cannot install signal handlers: {error}")))?;
    let working = tasks::start(node);
    leader.start_tasks();
    tracing::info!(
        store = %node.store_id(),
        boot = node.boot().counter,
        insecure = settings.insecure,
        tls = machine.tls.is_some(),
        worker_threads = settings.worker_threads,
        cache = %settings.budget.cache,
        memory = %settings.budget.memory,
        "started"
    );
    for (code, text) in machine.protection().warnings {
        tracing::warn!(code, "{text}");
    }
    // A node that belongs to no DAG yet is ready as well: `dagctl dag create` has to find it.
    let renew = |asked| renewal::run(node.clone(), machine.clone(), settings.clone(), asked);
    signals.serve(renewal::LOOK, renew).await;
    tracing::info!("stopping");
    node.leaving.store(true, Ordering::Relaxed);
    leave::hand_over(node).await;
    node.stopping.cancel();
    let ended = async { tokio::join!(mail, operators, working) };
    if tokio::time::timeout(GRACE, ended).await.is_err() {
        tracing::warn!("shutting down with client requests still in progress");
    }
    if let Ok(member) = node.member() {
        member.registry.shutdown().await;
    }
    Ok(())
}

fn listener(bound: TcpListener) -> Result<tokio::net::TcpListener, Error> {
    tokio::net::TcpListener::from_std(bound)
        .map_err(|error| Error::System(format!("cannot use a listener: {error}")))
}

/// Mail comes in bodies of some ten kilobytes: the default windows and frames of HTTP/2 would cost
/// twice the processor time. A client that stopped answering must not hold its share for ever.
fn server() -> Server {
    const WINDOW: u32 = 1 << 20;
    // Further calls of a connection are not read. A watch or a session counts only until it has been opened.
    const CALLS: usize = 4_096;
    Server::builder()
        .concurrency_limit_per_connection(CALLS)
        .max_concurrent_streams((CALLS + WATCHED_MAX) as u32)
        .tcp_nodelay(true)
        .initial_stream_window_size(WINDOW)
        .initial_connection_window_size(4 * WINDOW)
        .max_frame_size(256 << 10)
        .http2_keepalive_interval(Some(Duration::from_secs(10)))
        .http2_keepalive_timeout(Some(Duration::from_secs(10)))
}

/// Flushes and closes what the groups have left.
fn close(node: &Node, journal: &FileJournal) {
    for (spec, path) in node.store.close() {
        let copy = CopyOf::new(spec.database, spec.generation, spec.replica);
        node.journal.write(&Event::ReplicaClosed { copy, path: &path });
    }
    node.journal.write(&Event::Stopped);
    journal.flush();
}
