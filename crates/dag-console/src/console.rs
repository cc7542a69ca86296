//! What all requests and background tasks share, and how a handler receives it.

pub mod peer;
mod route;
mod visit;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dag_admin::admin::Admin;
use dag_admin::deadline::Deadline;
use dag_admin::target::{self, Known};
use dag_admin::way::Way;
use prometheus_client::registry::Registry;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::LocalPoolHandle;

pub use route::{Handler, Route, Target};
pub use visit::{Call, Visit};

use crate::credentials::Credentials;
use crate::settings::Settings;
use crate::state::baselines::Baselines;
use crate::state::errands::Errands;
use crate::state::fragments::Fragments;
use crate::state::grants::Grants;
use crate::state::history::History;
use crate::state::ledger::Ledger;
use crate::state::metrics::Metrics;
use crate::state::probes::Probes;
use crate::state::searches::Searches;
use crate::state::sessions::Sessions;
use crate::state::shown::Shown;
use crate::state::signals::Signals;
use crate::state::status_page::StatusPage;
use crate::watch::{self, Watch};
use crate::web::person::Person;

/// The threads of handlers and of the tasks that call nodes.
const THREADS: usize = 2;

/// How the console was started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// For one person, with that person's certificate. It prints links, as JSON or as sentences.
    Personal { prints_json: bool },
    /// For everybody, as a delegate.
    Service,
}

pub struct Console {
    pub mode: Mode,
    pub settings: Settings,
    /// The name in a service's certificate, or `personal`.
    pub name: String,
    pub credentials: Arc<Credentials>,
    pub grants: Grants,
    pub sessions: Sessions,
    pub watch: Watch,
    pub fragments: Fragments,
    pub history: Arc<History>,
    /// Held while the links or their pages are changed, so that a revoked page is never written again.
    pub links: Mutex<()>,
    pub probes: Probes,
    pub status_page: StatusPage,
    pub signals: Signals,
    pub baselines: Baselines,
    pub operations: Ledger,
    pub plans: Shown,
    pub searches: Searches,
    pub errands: Errands,
    pub metrics: Metrics,
    /// Its names begin with `holdfast_console`.
    pub registry: Mutex<Registry>,
    pub stopping: CancellationToken,
    pool: LocalPoolHandle,
}

impl Console {
    /// Opens what the console keeps, and begins to watch the nodes.
    pub fn open(
        mode: Mode,
        settings: Settings,
        credentials: Credentials,
    ) -> anyhow::Result<Arc<Self>> {
        let directory = settings.directory.as_deref();
        let credentials = Arc::new(credentials);
        let renewed = credentials.clone();
        let mut registry = Registry::with_prefix("holdfast_console");
        Ok(Arc::new(Self {
            mode,
            status_page: StatusPage::open(
                &credentials.name(),
                directory,
                settings.status_page.as_ref(),
            )?,
            name: match mode {
                Mode::Service => credentials.name(),
                Mode::Personal { .. } => "personal".into(),
            },
            credentials,
            grants: Grants::open(directory.map(|it| it.join("grants"))),
            sessions: Sessions::default(),
            history: History::open(directory)?,
            watch: Watch::start(watch::Options {
                nodes: settings.nodes.iter().map(Known::at).collect(),
                way: Arc::new(move || renewed.way()),
                file: directory.map(|it| it.join("status")),
            }),
            probes: Probes::open(&settings)?,
            fragments: Fragments::default(),
            links: Default::default(),
            signals: Default::default(),
            baselines: Baselines::open(&settings)?,
            operations: Default::default(),
            plans: Default::default(),
            searches: Default::default(),
            errands: Default::default(),
            metrics: Metrics::register(&mut registry),
            registry: Mutex::new(registry),
            stopping: CancellationToken::new(),
            pool: LocalPoolHandle::new(THREADS),
            settings,
        }))
    }

    pub fn is_personal(&self) -> bool {
        self.mode != Mode::Service
    }

    /// The way to nodes, with the console's current certificate and without a person.
    pub fn way(&self) -> Way {
        self.credentials.way()
    }

    /// Makes calls in the console's own name, which together take at most `timeout`. A service may only view.
    pub fn admin(&self, timeout: Duration) -> Admin {
        self.admin_by(self.way(), timeout)
    }

    /// Makes calls in a person's name. A personal console has that person's certificate.
    pub fn admin_for(&self, person: &Person, timeout: Duration) -> Admin {
        match self.mode {
            Mode::Service => self.admin_by(self.way().on_behalf_of(&person.name), timeout),
            Mode::Personal { .. } => self.admin(timeout),
        }
    }

    /// The nodes that respond are asked first.
    fn admin_by(&self, way: Way, timeout: Duration) -> Admin {
        let mut nodes: Vec<Known> = self.watch.links().into_iter().map(|link| link.node).collect();
        if nodes.is_empty() {
            nodes = self.settings.nodes.iter().map(Known::at).collect();
        }
        let target = target::Target { nodes, folder: None, way };
        Admin::within(target, Deadline::overall(Some(timeout)))
    }

    /// Runs a task on one thread, so its future need not be `Send`. Dropping the handle does not stop it.
    pub fn spawn<F>(
        self: &Arc<Self>,
        task: impl FnOnce(Arc<Self>) -> F + Send + 'static,
    ) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + 'static,
    {
        let console = self.clone();
        self.pool.spawn_pinned(move || task(console))
    }
}
