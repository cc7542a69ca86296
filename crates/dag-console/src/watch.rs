//! What the console knows about the DAG. All pages share it, and no page waits for a node.
//!
//! Each node has a task of its own with a kept connection ([`poll`]), so a silent node delays nothing. One more
//! task turns their answers into a [`Snapshot`], and keeps the last known state on disk ([`file`]).

mod file;
mod poll;
#[cfg(test)]
pub mod sample;
mod snapshot;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use dag_admin::admin::{Client, client, members};
use dag_admin::target::Known;
use dag_admin::way::Way;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use units::HostPort;

use poll::Contact;
pub use poll::Lint;
pub use snapshot::{Snapshot, now_ms};

/// The least time between two snapshots. Changes that arrive within it are taken together.
const SPACING: Duration = Duration::from_millis(100);
/// The longest time between two snapshots.
const TICK: Duration = Duration::from_millis(500);
/// The last known state is saved this often while nothing changes, and at most this often while something does.
const SAVED: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(2));

/// What to watch.
pub struct Options {
    /// The nodes of the settings. The other members are learned from them.
    pub nodes: Vec<Known>,
    /// The way to nodes, without a person. It is called for every new connection, so it may renew certificates.
    pub way: Arc<dyn Fn() -> Way + Send + Sync>,
    /// Where the last known state outlasts a restart. None keeps it in memory.
    pub file: Option<PathBuf>,
}

/// A node with the connection that is kept to it.
#[derive(Debug, Clone)]
pub struct Link {
    /// With its name and number, once any node has told them.
    pub node: Known,
    /// None while it does not respond.
    pub channel: Option<Channel>,
    /// Changes when the node's grants do. None if it does not respond.
    pub access_revision: Option<u64>,
}

impl Link {
    /// A client on the kept connection, which calls in the console's own name. Its calls need a deadline.
    pub fn client(&self) -> Option<Client> {
        self.channel.clone().map(|channel| client(&Way::default(), channel))
    }
}

/// The handle on the shared view.
#[derive(Clone)]
pub struct Watch(Arc<Shared>);

struct Shared {
    way: Arc<dyn Fn() -> Way + Send + Sync>,
    contacts: Mutex<BTreeMap<HostPort, Contact>>,
    /// A contact has something that the snapshot lacks.
    news: Notify,
    snapshot: watch::Sender<Arc<Snapshot>>,
    lint: Mutex<Lint>,
}

impl Shared {
    fn contacts(&self) -> MutexGuard<'_, BTreeMap<HostPort, Contact>> {
        self.contacts.lock().expect("no panic while held")
    }
}

impl Watch {
    /// Starts the tasks, which run as long as the runtime does.
    pub fn start(Options { nodes, way, file }: Options) -> Self {
        let saved = file.as_deref().and_then(file::load);
        let watch = Self(Arc::new(Shared {
            way,
            contacts: Mutex::default(),
            news: Notify::new(),
            snapshot: watch::Sender::new(Arc::new(Snapshot::at_start(saved))),
            lint: Mutex::default(),
        }));
        tokio::spawn(watch.clone().compose(nodes));
        tokio::spawn(poll::lint(watch.clone()));
        if let Some(file) = file {
            tokio::spawn(watch.clone().save(file));
        }
        watch
    }

    /// What is known now.
    pub fn current(&self) -> Arc<Snapshot> {
        self.0.snapshot.borrow().clone()
    }

    /// Waits until the snapshot's [turn](Snapshot::turn) is another one than `seen`, for at most `limit`.
    pub async fn changed(&self, seen: u64, limit: Duration) {
        let mut snapshots = self.0.snapshot.subscribe();
        let _ = timeout(limit, snapshots.wait_for(|it| it.turn != seen)).await;
    }

    /// All nodes: first the one whose answer is shown, then the others that respond, then the rest.
    pub fn links(&self) -> Vec<Link> {
        let source = self.current().source.clone();
        let link = |it: &Contact| Link {
            node: it.node.clone(),
            channel: it.channel.clone(),
            access_revision: it.answer.as_ref().map(|answer| answer.access_revision),
        };
        let mut links: Vec<Link> = self.0.contacts().values().map(link).collect();
        links.sort_by_key(|it| (it.channel.is_none(), Some(&it.node.admin) != source.as_ref()));
        links
    }

    /// The latest findings about the DAG's layout.
    pub fn lint(&self) -> Lint {
        self.0.lint.lock().expect("no panic while held").clone()
    }

    async fn compose(self, configured: Vec<Known>) {
        let mut tasks = BTreeMap::new();
        loop {
            let before = self.current();
            self.enlist(&configured, &before, &mut tasks);
            let _ = timeout(TICK, self.0.news.notified()).await;
            let contacts: Vec<Contact> = self.0.contacts().values().cloned().collect();
            let next = move || before.next(&contacts, Instant::now());
            // If it fails, the old snapshot stays, and pages show its growing age.
            match tokio::task::spawn_blocking(next).await {
                Ok(next) => drop(self.0.snapshot.send_replace(Arc::new(next))),
                Err(error) => tracing::error!(%error, "cannot evaluate the DAG's status"),
            }
            sleep(SPACING).await;
        }
    }

    /// Keeps one task for each configured node, and for each member that none of them turned out to be.
    fn enlist(
        &self,
        configured: &[Known],
        snapshot: &Snapshot,
        tasks: &mut BTreeMap<HostPort, AbortHandle>,
    ) {
        let mut contacts = self.0.contacts();
        let mut learned = snapshot.best().map(members).unwrap_or_default();
        for node in configured {
            let contact = contacts.entry(node.admin.clone());
            let contact = contact.or_insert_with(|| Contact::new(node.clone(), true));
            let id = contact.node.id;
            let at = learned.iter().position(|it| it.admin == node.admin);
            if let Some(at) = at.or_else(|| learned.iter().position(|it| it.id == id)) {
                contact.node = Known { admin: node.admin.clone(), ..learned.swap_remove(at) };
            }
        }
        contacts.retain(|at, it| it.is_configured || learned.iter().any(|it| it.admin == *at));
        for node in learned {
            contacts.entry(node.admin.clone()).or_insert_with(|| Contact::new(node, false));
        }
        for (_, task) in tasks.extract_if(.., |address, _| !contacts.contains_key(address)) {
            task.abort();
        }
        for address in contacts.keys() {
            let start = || tokio::spawn(poll::status(self.clone(), address.clone())).abort_handle();
            tasks.entry(address.clone()).or_insert_with(start);
        }
    }

    async fn save(self, path: PathBuf) {
        let (mut saved_ms, mut has_failed) = (self.current().heard_ms, false);
        loop {
            let snapshot = self.current();
            let turn = snapshot.turn;
            if snapshot.heard_ms != saved_ms {
                saved_ms = snapshot.heard_ms;
                let to = path.clone();
                let saved = tokio::task::spawn_blocking(move || file::save(&to, &snapshot)).await;
                let saved = saved.map_err(std::io::Error::other).flatten();
                if let (Err(error), false) = (&saved, has_failed) {
                    let path = path.display();
                    tracing::warn!(%path, %error, "cannot save the last known state");
                }
                has_failed = saved.is_err();
                sleep(SAVED.1).await;
            }
            self.changed(turn, SAVED.0).await;
        }
    }
}
