//! Reads the source of a reform, a restore or a salvage before the control leader gives anything up for it.
//!
//! | source | what is read |
//! | --- | --- |
//! | a running copy, for a plan | its rows |
//! | a stopped or an old copy | it is opened and its log is applied, as the reform will do; then its rows |
//! | a snapshot | every file, against its manifest |
//! | a failed copy | everything; see [`crate::copies::salvage`] |
//!
//! A bad body never rejects a source, so bodies are only counted, and only for a plan. The work continues while the
//! leader keeps asking for its result.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use active_manager::control::ReplicaRecord;
use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_api::admin::v1::examine_source_response::Result as Finding;
use dag_types::{DatabaseId, Generation, ReplicaId, gap};
use mailbox::keys::table;
use seeding::SeedFault;
use storage::copy_directory::OpenFault;
use storage::state::gaps::GapView;
use storage::state::salvage::{END_KEY, advance};
use storage::state::{StateError, StateRead as _};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::copies::CopyNode;
use crate::copies::readable::{Viewer, behind, bytes_of, read_rows, verify_rows};
use crate::copies::salvage::{Purpose, SALVAGED, salvaged_folder};
use crate::journal::{CopyOf, Event};
use crate::store::closed::{CopyFolder, passes};

/// Where a source is unpacked, in its database's folder.
const SCRATCH: &str = "examined";
/// How long one call waits for the result.
const WAIT: Duration = Duration::from_millis(1_500);
/// Work that nobody has asked about for this long is abandoned.
const ABANDONED: Duration = Duration::from_secs(60);
/// The operator reads the plan of a salvage before applying it.
const SALVAGE_KEPT: Duration = Duration::from_secs(3_600);
/// The failure of one node's salvage is kept while the leader waits for the other nodes.
const FAILURE_KEPT: Duration = Duration::from_secs(5);
/// The database is down meanwhile, so a plan reads no more bodies than this. The scrub reads the rest later.
const BODY_BYTES_MAX: usize = 1 << 30;
/// A copy that was just stopped stays locked until its log is closed.
const OPEN_ATTEMPTS: u32 = 50;
const OPEN_PAUSE: Duration = Duration::from_millis(100);

type Outcome = Result<api::SourceReport, Box<dyn Error>>;

/// The sources that a node is reading or has read.
#[derive(Default)]
pub struct Examinations {
    jobs: Mutex<Vec<Arc<Job>>>,
    /// One source is read at a time.
    turn: tokio::sync::Mutex<()>,
    /// The bytes of all jobs, so that one that waits for its turn shows progress too.
    read_bytes: AtomicU64,
    /// What was found in each failed copy. It outlasts its job, because the status ranks a salvage by it.
    salvages: Mutex<BTreeMap<ReplicaId, api::SalvageSummary>>,
}

struct Job {
    /// Without the leader's term, so that the next leader finds it.
    request: api::ExamineSourceRequest,
    bytes_before: u64,
    asked: Mutex<Instant>,
    finding: watch::Sender<Option<Finding>>,
}

impl Job {
    fn idle(&self) -> Duration {
        self.asked.lock().expect(UNPOISONED).elapsed()
    }

    fn is_running(&self) -> bool {
        self.finding.borrow().is_none()
    }

    fn has_expired(&self) -> bool {
        match &*self.finding.borrow() {
            None => false,
            Some(Finding::Failure(_)) => self.idle() >= FAILURE_KEPT,
            Some(_) if self.request.salvage => self.idle() >= SALVAGE_KEPT,
            Some(_) => self.idle() >= ABANDONED,
        }
    }
}

impl Examinations {
    /// Whether this entry of a database's folder was left by an examination that is over.
    pub fn has_left(&self, database: DatabaseId, generation: Generation, name: &Path) -> bool {
        let needs_it = |job: &Arc<Job>| {
            let waits = job.request.salvage && job.request.generation == generation.0;
            job.request.database_id == database.0 && (waits || job.is_running())
        };
        name.to_str().is_some_and(|name| name == SCRATCH || name.starts_with(SALVAGED))
            && !self.jobs().iter().any(needs_it)
    }

    /// What the plan of a salvage has found in the place of this copy.
    pub fn salvage_of(&self, replica: ReplicaId) -> Option<api::SalvageSummary> {
        self.salvages.lock().expect(UNPOISONED).get(&replica).copied()
    }

    /// Records what is readable in the place of a copy.
    pub fn note(&self, replica: ReplicaId, summary: api::SalvageSummary) {
        self.salvages.lock().expect(UNPOISONED).insert(replica, summary);
    }

    fn jobs(&self) -> MutexGuard<'_, Vec<Arc<Job>>> {
        let mut jobs = self.jobs.lock().expect(UNPOISONED);
        jobs.retain(|job| !job.has_expired());
        jobs
    }

    /// The job for a request, and whether it is new.
    fn job(&self, request: api::ExamineSourceRequest) -> (Arc<Job>, bool) {
        let mut jobs = self.jobs();
        if let Some(job) = jobs.iter().find(|job| job.request == request) {
            *job.asked.lock().expect(UNPOISONED) = Instant::now();
            return (job.clone(), false);
        }
        let (asked, finding) = (Mutex::new(Instant::now()), watch::Sender::new(None));
        let bytes_before = self.read_bytes.load(Ordering::Relaxed);
        let job = Arc::new(Job { request, bytes_before, asked, finding });
        jobs.push(job.clone());
        (job, true)
    }
}

impl CopyNode {
    /// Begins to read a source, or says how far that is.
    pub async fn examine_source(
        self: &Arc<Self>,
        request: api::ExamineSourceRequest,
    ) -> api::ExamineSourceResponse {
        let all = &self.examinations;
        let (job, is_new) = all.job(api::ExamineSourceRequest { control_term: 0, ..request });
        if is_new {
            self.spawn_blocking(run(self.clone(), job.clone()));
        }
        let mut finding = job.finding.subscribe();
        drop(tokio::time::timeout(WAIT, finding.wait_for(Option::is_some)).await);
        let result = finding.borrow().clone();
        // The next plan reads its source again.
        if result.is_some() && job.request.operation == 0 && !job.request.salvage {
            all.jobs().retain(|other| !Arc::ptr_eq(other, &job));
        }
        let examined_bytes = all.read_bytes.load(Ordering::Relaxed) - job.bytes_before;
        api::ExamineSourceResponse { result, examined_bytes }
    }
}

async fn run(node: Arc<CopyNode>, job: Arc<Job>) {
    let (request, database) = (&job.request, DatabaseId(job.request.database_id));
    let generation = || node.control().and_then(|it| Some(it.database(database)?.generation));
    let asked_in = generation();
    let _turn = node.examinations.turn.lock().await;
    let pace = |bytes| {
        node.examinations.read_bytes.fetch_add(bytes, Ordering::Relaxed);
        // An urgent reform continues without the result, and then needs the copy itself.
        let is_wanted = request.operation == 0 || generation() == asked_in;
        is_wanted && job.idle() < ABANDONED && !node.stopping.is_cancelled()
    };
    let own = node.database(database).and_then(|it| it.replica_on(node.id()).cloned());
    let within = node.store.place(database, &own.unwrap_or_default().path).folder;
    let source = Source { node: &node, request, database, within, pace: &pace };
    let finding = match source.examine().await {
        Ok(report) => Finding::Report(report),
        Err(why) => {
            tracing::warn!(db = %database, why, "the source of a recovery cannot be used");
            Finding::Failure(why)
        }
    };
    // Housekeeping removes what stays.
    drop(node.store.disk.remove_dir_all(&source.scratch()));
    job.finding.send_replace(Some(finding));
}

struct Source<'a> {
    node: &'a Arc<CopyNode>,
    request: &'a api::ExamineSourceRequest,
    database: DatabaseId,
    /// The database's folder.
    within: PathBuf,
    pace: &'a (dyn Fn(u64) -> bool + Sync),
}

impl Source<'_> {
    fn scratch(&self) -> PathBuf {
        self.within.join(SCRATCH)
    }

    async fn examine(&self) -> Result<api::SourceReport, String> {
        if !(self.pace)(0) {
            return Err("nobody waits for it any more".into());
        }
        let member = self.node.member().map_err(|problem| problem.message)?;
        let running = member.registry.get(self.database).map(|group| group.replica());
        let outcome = if self.request.salvage {
            let own = self
                .node
                .database(self.database)
                .and_then(|it| it.replica_on(self.node.id()).cloned());
            let is_out = |own: &ReplicaRecord| {
                self.node.failed.of_copy(self.database, own.id()).is_some()
                    || (running.is_none()
                        && (!own.unfit.is_empty() || own.store() != self.node.store_id()))
            };
            let outcome = if own.as_ref().is_some_and(is_out) {
                // A copy that a fault has stopped is still open.
                member.registry.stop(self.database).await;
                self.node.seeds.close_source(self.database);
                self.node.close_copy(self.database).await;
                self.salvage()
            } else {
                Err("its copy has not failed".into())
            };
            self.note_salvage(own.unwrap_or_default().id(), &outcome);
            outcome
        } else if !self.request.snapshot_id.is_empty() {
            self.snapshot()
        } else if running == Some(ReplicaId(self.request.replica_id)) {
            self.running_copy()
        } else {
            return self.closed_copy().await;
        };
        outcome.map_err(|fault| fault.to_string())
    }

    fn salvage(&self) -> Outcome {
        let (store, scratch) = (&self.node.store, self.scratch());
        let copies = store.copies_in(self.database, &self.within).unwrap_or_default();
        let copy = copies.last().ok_or("it has no files of the database")?;
        store.disk.remove_dir_all(&scratch)?;
        store.disk.remove_dir_all(&salvaged_folder(copy))?;
        let (report, _) = self.node.salvage_copy(copy, &scratch, Purpose::Serving, self.pace)?;
        store.disk.rename(&scratch, &salvaged_folder(copy))?;
        store.disk.sync_dir(&self.within)?;
        Ok(report)
    }

    fn note_salvage(&self, replica: ReplicaId, outcome: &Outcome) {
        let summary = match outcome {
            Ok(report) => api::SalvageSummary {
                generation: report.generation,
                tail_lost: report.tail_lost,
                lost_mailboxes: report.lost_mailboxes,
                last: report.last,
                changed_at_ms: report.changed_at_ms,
                intact: !(report.rows_lost || report.tail_lost)
                    && report.lost_entries + report.bad_bodies == 0,
                current_at_ms: self
                    .node
                    .last_whole_at(self.database, Generation(report.generation))
                    .map_or(0, |at| at.0),
            },
            // Abandoned work says nothing about the copy.
            Err(_) if !(self.pace)(0) => return,
            Err(_) => api::SalvageSummary::default(),
        };
        self.node.examinations.note(replica, summary);
    }

    fn snapshot(&self) -> Outcome {
        let id = self.request.snapshot_id.parse().map_err(|_| "the snapshot ID is invalid")?;
        let found = self.node.snapshots.find(self.node, id).map_err(|problem| problem.message)?;
        if found.database != self.database {
            return Err("it is a snapshot of another database".into());
        }
        let engine = self.node.store.engine();
        let (verdict, _) =
            found.shelf.verify(id, &*engine, self.node.wall(), &mut |it| (self.pace)(it))?;
        if !verdict.is_good() {
            return Err(verdict.findings.join("; ").into());
        }
        let view = found.shelf.open(id, &*engine)?;
        Ok(self.count_bodies(&|| Ok(view.clone()))?)
    }

    /// The copy may be stopped at any moment, so no view of it is kept.
    fn running_copy(&self) -> Outcome {
        let view = || match self.node.store.copy(self.database) {
            Some(copy) => Ok(copy.state().snapshot()),
            None => Err(StateError::Engine { operation: "read", detail: "it was closed".into() }),
        };
        let read = read_rows(&view, (&[0], &[table::BODY]), self.pace)
            .and_then(|()| read_rows(&view, (&[table::BODY + 1], END_KEY), self.pace))
            .and_then(|()| self.count_bodies(&view));
        if let Err(fault @ (StateError::Damaged { .. } | StateError::Corrupt { .. })) = &read {
            self.node.fail_copy(self.database, &fault.to_string());
        }
        Ok(read?)
    }

    async fn closed_copy(&self) -> Result<api::SourceReport, String> {
        let (node, database, scratch) = (self.node, self.database, self.scratch());
        let (generation, replica) =
            (Generation(self.request.generation), ReplicaId(self.request.replica_id));
        let copy = CopyFolder { database, generation, replica, within: self.within.clone() };
        let mut opened = node.store.read_closed(&copy, &scratch).await;
        for _ in 1..OPEN_ATTEMPTS {
            if !opened.as_ref().is_err_and(passes) || !(self.pace)(0) {
                break;
            }
            tokio::time::sleep(OPEN_PAUSE).await;
            opened = node.store.read_closed(&copy, &scratch).await;
        }
        let read = opened.and_then(|view| {
            verify_rows(node, &scratch, self.pace)?;
            Ok(self.count_bodies(&|| Ok(view.clone()))?)
        });
        read.map_err(|fault| {
            let why = fault.to_string();
            let own = node.database(database).and_then(|it| Some(it.replica_on(node.id())?.id()));
            if is_damage(&fault) {
                node.reject_old_copy(database, replica);
            }
            // It is not started again when its hold ends, and the next plan does without it.
            if is_damage(&fault)
                && own == Some(replica)
                && node.failed.note(database, replica, &why)
            {
                let copy = CopyOf::new(database, generation, replica);
                node.journal.write(&Event::ReplicaFailed { copy, why: &why });
            }
            why
        })
    }

    fn count_bodies(&self, view: Viewer<'_>) -> Result<api::SourceReport, StateError> {
        let mut report = api::SourceReport::default();
        let (mut from, mut bytes) = (vec![table::BODY], 0);
        // The rows of one body follow each other.
        let (mut last, mut last_bad) = (Bytes::new(), Bytes::new());
        while self.request.operation == 0 && bytes < BODY_BYTES_MAX {
            let rows = GapView(view()?).scan_once(&from, &[table::BODY + 1], 8)?;
            let Some(next) = behind(&rows) else {
                return Ok(api::SourceReport { all_bodies_read: true, ..report });
            };
            (from, bytes) = (next, bytes + bytes_of(&rows));
            advance(self.pace, bytes_of(&rows))?;
            for (key, value) in rows {
                let body = key.slice(..key.len().saturating_sub(4));
                if gap::is_gap(&key, &value) && body != last_bad {
                    (report.bad_bodies, last_bad) = (report.bad_bodies + 1, body.clone());
                }
                if body != last {
                    (report.bodies_read, last) = (report.bodies_read + 1, body);
                }
            }
        }
        Ok(report)
    }
}

/// Whether the fault is in the copy's files, and not a lack of space or an interruption.
fn is_damage(fault: &SeedFault) -> bool {
    match fault {
        SeedFault::State(fault) | SeedFault::Copy(OpenFault::State(fault)) => {
            matches!(fault, StateError::Damaged { .. } | StateError::Corrupt { .. })
        }
        fault => !passes(fault),
    }
}

const UNPOISONED: &str = "no holder of this lock panics";
