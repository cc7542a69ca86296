//! Keeps a shadow of every message in Postfix's queue in the spool, and takes over the queues of dead servers.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`setup`] | the settings that Postfix needs |
//! | [`checks`] | the operator's rules that keep mail from the milter |
//! | [`survey`] | pairs the entries of the queue with their shadows |
//! | [`reconcile`] | corrects the queue or the shadows where they differ |
//! | [`narrowing`] | decides when a shadow loses its finished recipients |
//! | [`adoption`], [`identity`] | finds or stores the shadow of an entry that has none |
//! | [`entries`], [`submit`] | reads a message from the queue; puts one into it |

mod adoption;
mod checks;
mod entries;
mod identity;
mod narrowing;
mod queue_file;
mod reconcile;
pub(super) mod setup;
mod submit;
mod survey;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context as _;
use daemon::queue_files::{QueueFiles, new_id};
use dag_api::admin::v1::{Member, PostfixState};
use dag_client::v1::{ListShadowsRequest, MailQueue, QueueReport, UpdateQueueRequest};
use dag_client::{Client, Options};
use files::Access;
use tokio::sync::watch;

use self::checks::Checks;
use self::reconcile::Reconciler;
use super::holdings::Holdings;
use super::postfix::{is_running, lookup_socket, settings};
use super::programs::run;
use crate::enrol::place::{self, Place};
use crate::enrol::services::Service;
use crate::enrol::settings::SettingsFile;
use crate::failure::Result;
use crate::way::Way;

/// The pause between two rounds. After a slow round it is longer, up to the second value.
const INTERVAL: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(30));
const SHORT_INTERVAL: Duration = Duration::from_millis(200);
const PATIENCE: Duration = Duration::from_secs(15);
/// The outcome of a round is reported for this long. Later it counts as unknown.
const CURRENT: Duration = Duration::from_secs(60);

/// The task that looks after the queue, as the upkeep service sees it.
pub struct Spool {
    started: Instant,
    servers: watch::Sender<Vec<String>>,
    status: watch::Receiver<Status>,
}

#[derive(Default)]
struct Status {
    last_round: Option<(Instant, Outcome)>,
    /// Why the rounds since then have failed.
    error: Option<String>,
}

#[derive(Default)]
struct Outcome {
    /// Why some mail may have no shadow.
    unprotected: Option<String>,
    /// Why some messages cannot be handled.
    problem: Option<String>,
    queues: Vec<MailQueue>,
    has_more_work: bool,
}

impl Spool {
    /// A queue is taken over once its server has been silent for `takeover`.
    pub fn start(place: Place, takeover: Duration) -> Self {
        let (servers, known_servers) = watch::channel(Vec::new());
        let (reports, status) = watch::channel(Status::default());
        let worker =
            Worker { place, takeover, servers: known_servers, session: None, has_lapsed: false };
        tokio::spawn(worker.run(reports));
        Self { started: Instant::now(), servers, status }
    }

    pub fn learn(&self, members: &[Member]) {
        let servers = members.iter().filter(|it| !it.witness).map(|it| it.api_address.clone());
        self.servers.send_replace(servers.collect());
    }

    /// Adds the state of the queue to a report. Returns a problem, if there is one.
    pub fn describe(&self, state: &mut PostfixState) -> Option<String> {
        let status = self.status.borrow();
        let Some((_, outcome)) =
            status.last_round.as_ref().filter(|(time, _)| time.elapsed() < CURRENT)
        else {
            // A restart is no finding, and Postfix keeps its milter meanwhile.
            state.protected = self.started.elapsed() < PATIENCE;
            state.unprotected_reason = status
                .error
                .clone()
                .unwrap_or_else(|| "the queue has not been compared with the spool".into());
            return None;
        };
        state.protected = outcome.unprotected.is_none();
        state.unprotected_reason = outcome.unprotected.clone().unwrap_or_default();
        state.queues.clone_from(&outcome.queues);
        outcome.problem.clone()
    }
}

/// This machine's Postfix, if it reaches the gateway through sockets in its queue directory.
pub struct Postfix {
    configuration: PathBuf,
    queue: PathBuf,
    /// The gateway's directory, from the queue's.
    sockets: String,
    settings: BTreeMap<&'static str, String>,
}

impl Postfix {
    pub async fn find(place: &Place) -> Result<Option<Self>> {
        let Some(settings) = settings(place).await? else { return Ok(None) };
        let sockets =
            lookup_socket(&settings).and_then(|it| it.strip_suffix("/lookup")).map(str::to_owned);
        Ok(sockets.map(|sockets| Self {
            configuration: PathBuf::from(&settings["config_directory"]),
            queue: PathBuf::from(&settings["queue_directory"]),
            sockets,
            settings,
        }))
    }

    /// Makes Postfix and the gateway accept no mail without a shadow, from Postfix's next reload on.
    pub async fn protect(&self) -> Result<setup::Plan> {
        let plan = setup::plan(
            &self.sockets,
            &run(&["postconf", "-n"]).await?,
            &run(&["postconf", "-P"]).await?,
        );
        self.files().ensure_queue_id()?;
        let (name, checks) = setup::HEADER_CHECKS;
        let path = self.configuration.join(name);
        if place::read(&path)?.as_deref() != Some(checks.as_bytes()) {
            place::write(&path, checks.as_bytes(), Access::mode(0o644))?;
        }
        for command in &plan.commands {
            run(command).await?;
        }
        Ok(plan)
    }

    fn files(&self) -> QueueFiles {
        QueueFiles(self.queue.join(&self.sockets))
    }

    /// When its configuration was last changed.
    fn changed(&self) -> [Option<SystemTime>; 2] {
        ["main.cf", "master.cf"]
            .map(|name| self.configuration.join(name).metadata().and_then(|it| it.modified()).ok())
    }
}

struct Worker {
    place: Place,
    takeover: Duration,
    servers: watch::Receiver<Vec<String>>,
    session: Option<Session>,
    /// The milter was missing, and the spool has not recorded that yet.
    has_lapsed: bool,
}

/// What lasts until a round fails, or Postfix's configuration changes.
struct Session {
    postfix: Postfix,
    changed: [Option<SystemTime>; 2],
    obstacle: Option<String>,
    checks: Checks,
    holdings: Holdings,
    reconciler: Reconciler,
}

impl Worker {
    async fn run(mut self, status: watch::Sender<Status>) {
        while self.servers.wait_for(|servers| !servers.is_empty()).await.is_ok() {
            let start = Instant::now();
            let result = self.round().await;
            let has_more_work = result.as_ref().is_ok_and(|it| it.has_more_work);
            let pause = (2 * start.elapsed()).clamp(INTERVAL.0, INTERVAL.1);
            let pause = if has_more_work {
                SHORT_INTERVAL
            } else if result.is_ok() {
                pause
            } else {
                INTERVAL.0
            };
            status.send_modify(|status| match result {
                Ok(outcome) => {
                    *status = Status { last_round: Some((Instant::now(), outcome)), error: None }
                }
                Err(error) => {
                    let error = format!("the queue cannot be compared with the spool: {error:#}");
                    if status.error.replace(error.clone()).is_none() {
                        tracing::warn!(error, "upkeep is incomplete; retrying");
                    }
                }
            });
            tokio::time::sleep(pause).await;
        }
    }

    async fn round(&mut self) -> anyhow::Result<Outcome> {
        let unprotected =
            |reason: &str| Outcome { unprotected: Some(reason.into()), ..Outcome::default() };
        let mut session = match self.session.take().filter(|it| it.changed == it.postfix.changed())
        {
            Some(session) => session,
            None => {
                let Some(postfix) = Postfix::find(&self.place).await? else {
                    return Ok(unprotected("Postfix reaches the gateway by TCP"));
                };
                let Some(session) = self.open(postfix).await? else {
                    return Ok(unprotected(
                        "the spool needs DAG version 5; see `dagctl dag version`",
                    ));
                };
                session
            }
        };
        let findings = session.reconciler.round().await?;
        let unprotected = match findings.unshadowed {
            _ if self.has_lapsed => {
                Some("the gateway was not Postfix's last milter, and is now again".into())
            }
            0 => session.obstacle.clone().or_else(|| session.checks.obstacle()),
            count => Some(format!("{count} of its messages have no shadow yet")),
        };
        let report = QueueReport {
            server: session.holdings.name.clone(),
            node_id: session.holdings.node_id,
            protected: unprotected.is_none(),
            counts: Some(findings.counts),
        };
        // A new server would send mail without the content filter or the SRS that it is waiting for.
        let can_submit = !self.place.awaited_filters().exists()
            && session.postfix.queue.join("private").join(setup::EXPANDED).exists()
            && is_running(&session.postfix.settings).await?;
        let takeover_ms = if can_submit { self.takeover.as_millis() as u64 } else { 0 };
        let reconciler = &session.reconciler;
        let request =
            UpdateQueueRequest { report: Some(report), takeover_ms, ..reconciler.request() };
        let mut response = reconciler.client.update_queue(request.clone()).await?;
        self.has_lapsed = false;
        let has_more_work = findings.has_more_work || response.took_over;
        if response.took_over {
            tracing::info!("taking over the queue of another server");
        }
        while response.took_over {
            response = reconciler.client.update_queue(request.clone()).await?;
        }
        let problem = reconciler.failures.values().map(|(_, text)| text).min().cloned();
        self.session = Some(session);
        Ok(Outcome { unprotected, problem, queues: response.queues, has_more_work })
    }

    /// Changes nothing until the spool responds, so that a cluster that can still be rolled back gets no milter.
    async fn open(&mut self, postfix: Postfix) -> anyhow::Result<Option<Session>> {
        let client = connect(&Service::Gateway.settings(&self.place), &self.servers.borrow())?;
        match client
            .list_shadows(ListShadowsRequest { queue_id: new_id(), ..Default::default() })
            .await
        {
            Err(error) if error.needs_upgrade() => return Ok(None),
            listed => drop(listed?),
        }
        let files = postfix.files();
        anyhow::ensure!(files.are_marks_valid()?, "the gateway has not started");
        let was_protected = files.queue_id().is_ok_and(|id| id.is_some());
        let changed = postfix.changed();
        let plan = postfix.protect().await?;
        self.has_lapsed |= was_protected && plan.adds_milter;
        if !plan.commands.is_empty() && is_running(&postfix.settings).await? {
            run(&["postfix", "reload"]).await?;
            tracing::info!("gave Postfix the settings for the spool");
        }
        let reconciler = Reconciler {
            client,
            queue_id: files.ensure_queue_id()?,
            queue_directory: postfix.queue.clone(),
            files,
            unshadowed: Default::default(),
            kept: Default::default(),
            previous_start: None,
            narrowing: Default::default(),
            failures: Default::default(),
        };
        let holdings = Holdings::find(&self.place);
        let checks = Checks::find().await?;
        Ok(Some(Session {
            postfix,
            changed,
            obstacle: plan.obstacle,
            checks,
            holdings,
            reconciler,
        }))
    }
}

/// Connects with the gateway's certificate, which has the role for mail.
fn connect(front_toml: &Path, servers: &[String]) -> anyhow::Result<Client> {
    let settings = SettingsFile::read(front_toml)?.context("the gateway has no configuration")?;
    let [authority, certificate, key] =
        ["authority", "certificate", "key"].map(|it| settings.path(&format!("nodes_tls.{it}")));
    let authority = authority.context("the gateway's configuration has no [nodes_tls]")?;
    let way = Way::with_tls(&authority, certificate.as_deref().zip(key.as_deref()))?;
    let options = Options { patience: PATIENCE, tls: way.tls(), ..Options::default() };
    Ok(Client::connect(servers.iter().map(|it| way.url(it)), options)?)
}
