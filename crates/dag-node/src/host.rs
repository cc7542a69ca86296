//! What a node takes from outside: clocks, random numbers, threads, and the way to other nodes.
//!
//! `holdfastd` gives it the machine, the simulation a world of its own. Everything else in this crate is the
//! same in both.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dag_api::mailbox::v1::InventoryItem;
use dag_types::{Millis, NodeId};
use futures::future::BoxFuture;
use replication::peer::PeerRegistry;
use replication::{EventSink, Options, Registry, ServingGate};
use storage::disk::Disk;
use thiserror::Error;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::{StdError, http};
use tower::util::BoxCloneSyncService;

/// Work that blocks its thread.
pub type Work = Box<dyn FnOnce() + Send>;

/// Reads BOOTTIME, by which leases are counted.
pub type Clock = Arc<dyn Fn() -> Millis + Send + Sync>;

/// Looks up the current address of another node's peer listener.
pub type PeerAddresses = Arc<dyn Fn(NodeId) -> Option<String> + Send + Sync>;

/// Takes the inventory of the machine, whose data is in these directories. It blocks.
pub type Surveyor = Arc<dyn Fn(&[PathBuf]) -> Vec<InventoryItem> + Send + Sync>;

/// The services behind one listener of a node.
pub type Connection = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, CallFault>;

/// Why a call did not come to its answer.
#[derive(Debug, Error)]
#[error(transparent)]
pub struct CallFault(#[from] pub StdError);

/// Which threads do work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Threads {
    /// Those that mail may wait for.
    Mail,
    /// Those that leave the processor to mail.
    Background,
    /// Those that read rows and bodies for clients.
    Reads,
    /// Those that search and sort for clients, and leave the processor to mail.
    Searches,
}

/// How the listeners of a node are protected.
#[derive(Debug, Clone, Default)]
pub struct Protection {
    /// Nodes, operators and front ends speak TLS.
    pub tls: bool,
    /// The listener for HTTP has a certificate.
    pub web: bool,
    /// When each certificate ends.
    pub ends: Vec<(&'static str, Millis)>,
    /// What is to be done about certificates: a stable name, and words.
    pub warnings: Vec<(&'static str, String)>,
}

/// What a node takes from outside.
pub trait Host: Send + Sync {
    /// Milliseconds since 1970 by this machine's clock, which may be wrong. Use [`Node::wall`] instead.
    fn wall(&self) -> Millis;

    /// Nanoseconds since the machine started, sleep included: what leases and the journal count by.
    fn boottime_ns(&self) -> u64;

    /// [`Self::boottime_ns`], and the milliseconds of the same moment by a clock that stands still while the
    /// machine sleeps. None where the process was interrupted between the two readings.
    fn both_clocks(&self) -> Option<(u64, Millis)>;

    /// A number that nobody has drawn before, or can guess: keys are made of it.
    fn random(&self) -> u128;

    /// The number of processor cores that this node may use.
    fn cores(&self) -> u64 {
        1
    }

    /// Runs a task beside others.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Runs a task that may block its thread, in the background.
    fn spawn_blocking(&self, task: BoxFuture<'static, ()>);

    /// Begins work that blocks its thread. The future ends when the work does.
    fn blocking(&self, threads: Threads, work: Work) -> BoxFuture<'static, ()>;

    /// Blocks the thread for so long, so that others get the disk.
    fn breathe(&self, pause: Duration);

    /// What the last calls of a simulated disk took; a real one takes its time itself.
    fn disk_took(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// The disk as a copy that is built is written to it: it may go on while the writes are under way.
    fn behind(&self, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        disk
    }

    /// What runs the groups of this node's copies, with the way to those of other nodes.
    fn registry(
        &self,
        options: Options,
        peers: Arc<dyn PeerRegistry>,
        addresses: PeerAddresses,
        events: EventSink,
        gate: Arc<dyn ServingGate>,
    ) -> Registry;

    /// Lets the groups of other nodes in, until the node is stopped.
    fn accept_peers(&self, registry: &Registry, stopping: CancellationToken);

    /// The services at a URL. Nothing is sent before the first call.
    fn connect(&self, url: &str) -> Result<Connection, String>;

    /// An address with the scheme that it is reached by.
    fn url(&self, address: &str) -> String;

    /// How this node's listeners are protected.
    fn protection(&self) -> Protection;

    /// None if there is no machine to describe, as in the simulation.
    fn surveyor(&self) -> Option<Surveyor> {
        None
    }

    /// Runs an executable to its end or its limit. Gives what it said, or why it failed.
    fn execute(
        &self,
        program: &Path,
        input: String,
        limit: Duration,
    ) -> BoxFuture<'static, Result<String, String>>;
}

/// Nanoseconds of a millisecond.
pub(crate) const NANOS: u64 = 1_000_000;
