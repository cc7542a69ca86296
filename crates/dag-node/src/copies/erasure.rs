//! Erases removed mail from this node's files, on a schedule and on request, one copy at a time.
//!
//! | module | what it does |
//! | --- | --- |
//! | `schedule` | when each copy is due, and what is saved about it |
//! | `pass` | erases one open copy |
//! | [`leftovers`] | the trash, and whatever else lies beside the open copy |

pub mod leftovers;
mod pass;
mod schedule;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dag_api::admin::v1::{self as api, ErasurePhase, ErasurePoint};
use dag_types::{DatabaseId, Millis, ReplicaId};
use mailbox::keys::{self, Due, table};
use mailbox::limits::SWEEP_ROWS;
use replication::Group;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::schedule::{Deadline, Records};
use crate::copies::{CopyNode, retention};
use crate::store::machine::ReadFault;

/// The records, in the node's root.
const FILE: &str = "erasure";
/// Between two looks while a request waits for its copy.
const SOON: Duration = Duration::from_millis(100);

const FIRST_REPORTS: Millis = Millis(3_000);

/// What an operator can have erased on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The node's copy of a database, if it has one, and its trash.
    Database(DatabaseId),
    /// The trash of databases that no longer exist.
    RemovedDatabases,
}

/// The erasures of this node.
#[derive(Debug, Default)]
pub struct Erasures {
    table: Mutex<Table>,
    requested: Notify,
}

#[derive(Debug, Default)]
struct Table {
    records: Records,
    requests: BTreeMap<Subject, Request>,
    running: Option<(DatabaseId, ErasurePhase, Instant)>,
    /// Why the last pass failed, and when.
    failures: BTreeMap<DatabaseId, (String, Instant)>,
}

#[derive(Debug, Clone)]
struct Request {
    point: ErasurePoint,
    /// What its copy is waiting for; empty if only for its turn.
    obstacle: String,
    outcome: Option<Result<(), String>>,
}

impl Erasures {
    /// Asks for an erasure, or for the progress of one that covers this point. Returns its phase, the detail for
    /// people, and whether it is new. A result is reported once, and a later call checks everything again.
    pub fn request(&self, subject: Subject, point: ErasurePoint) -> (ErasurePhase, String, bool) {
        let Table { requests, running, .. } = &mut *self.table();
        let covers = |known: &&Request| {
            known.point.generation == point.generation && known.point.log_index >= point.log_index
        };
        let Some(known) = requests.get(&subject).filter(covers).cloned() else {
            requests.insert(subject, Request { point, obstacle: String::new(), outcome: None });
            self.requested.notify_one();
            return (ErasurePhase::Waiting, String::new(), true);
        };
        let (phase, detail) = match (known.outcome, *running) {
            (Some(outcome), _) => {
                requests.remove(&subject);
                outcome.map_or_else(
                    |why| (ErasurePhase::Failed, why),
                    |()| (ErasurePhase::Done, "".into()),
                )
            }
            (None, Some((database, phase, _))) if subject == Subject::Database(database) => {
                (phase, String::new())
            }
            (None, Some((.., began))) if known.obstacle.is_empty() => {
                let seconds = began.elapsed().as_secs();
                (
                    ErasurePhase::Waiting,
                    format!("the node has been erasing another copy for {seconds} s"),
                )
            }
            (None, _) => (ErasurePhase::Waiting, known.obstacle),
        };
        (phase, detail, false)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().expect("no panic while it is held")
    }

    fn enter(&self, phase: ErasurePhase) {
        if let Some((_, current, _)) = &mut self.table().running {
            *current = phase;
        }
    }

    /// Changes a request, unless a later one has replaced it.
    fn update(&self, subject: Subject, point: ErasurePoint, change: impl FnOnce(&mut Request)) {
        if let Some(request) =
            self.table().requests.get_mut(&subject).filter(|it| it.point == point)
        {
            change(request);
        }
    }
}

impl CopyNode {
    /// What reports show of this node's copy.
    pub(crate) fn erasure_progress(
        &self,
        database: DatabaseId,
        replica: ReplicaId,
    ) -> Option<api::ErasureProgress> {
        let (now, table) = (self.wall(), self.erasures.table());
        let record = table.records.of(database, replica)?;
        Some(api::ErasureProgress {
            running: table.running.is_some_and(|(running, ..)| running == database),
            erased_at_ms: record.clean_ms,
            overdue: deadline(self).is_overdue(record.complete_since(), now),
            failure: table.failures.get(&database).map(|(why, _)| why.clone()).unwrap_or_default(),
        })
    }

    /// How long the trash may keep something.
    pub(crate) fn trash_period(&self) -> Millis {
        deadline(self).trash_period().min(seeding::trash::KEEP)
    }
}

fn deadline(node: &CopyNode) -> Deadline {
    Deadline(Millis(node.settings.erasure.deadline.0.as_millis() as u64))
}

/// Erases until the node is stopped; blocks its thread.
pub async fn run(node: Arc<CopyNode>) {
    match node.store.read_record(FILE) {
        Ok(saved) => node.erasures.table().records = saved.unwrap_or_default(),
        Err(error) => tracing::warn!(%error, "cannot read when the copies were last erased"),
    }
    while !node.stopping.is_cancelled() {
        note_copies(&node);
        if serve_request(&node).await || erase_due_copy(&node).await {
            continue;
        }
        let is_waiting = node.erasures.table().requests.values().any(|it| it.outcome.is_none());
        tokio::select! {
            _ = node.pause(if is_waiting { SOON } else { deadline(&node).look() }) => {}
            () = node.erasures.requested.notified() => {}
        }
    }
}

/// The running copies that can hold mail or addresses.
fn groups(node: &CopyNode) -> Vec<Group> {
    let mut groups = node.member().map(|member| member.registry.groups()).unwrap_or_default();
    groups.retain(|it| it.spec().database != DatabaseId::CONTROL);
    groups.retain(|it| node.failed.of(it.spec().database).is_none());
    groups
}

fn note_copies(node: &CopyNode) {
    let copies: Vec<_> = groups(node).iter().map(|it| (it.spec().database, it.replica())).collect();
    let now = node.wall();
    if node.erasures.table().records.note(&copies, now) {
        save(node);
    }
}

/// A failure to save only makes the next start erase earlier or later by one period.
fn save(node: &CopyNode) {
    let mut records = node.erasures.table().records.clone();
    if let Some(state) = node.control() {
        records.retain(|database| state.database(database).is_some());
    }
    if let Err(error) = node.store.write_record(FILE, &records) {
        tracing::warn!(%error, "failed to save when the copies were last erased");
    }
}

/// Serves the first request whose copy is ready. Returns whether there was one.
async fn serve_request(node: &Arc<CopyNode>) -> bool {
    let mut open = node.erasures.table().requests.clone();
    open.retain(|_, request| request.outcome.is_none());
    for (subject, Request { point, .. }) in open {
        let mut outcome = match readiness(node, subject, point) {
            Readiness::Waiting(obstacle) => {
                node.erasures.update(subject, point, |request| request.obstacle = obstacle);
                continue;
            }
            Readiness::Impossible(why) => Err(why),
            Readiness::NothingOpen => Ok(()),
            Readiness::Ready(group) => erase(node, &group).await,
        };
        // While the node's own copy is out of service, one in the trash may still be of use.
        outcome = outcome.and_then(|()| leftovers::remove(node, subject));
        node.disk_took().await;
        node.erasures.update(subject, point, |request| request.outcome = Some(outcome));
        return true;
    }
    false
}

enum Readiness {
    Ready(Group),
    /// The node has no copy, or has already erased it up to the point.
    NothingOpen,
    Waiting(String),
    Impossible(String),
}

fn readiness(node: &CopyNode, subject: Subject, point: ErasurePoint) -> Readiness {
    let Subject::Database(database) = subject else { return Readiness::NothingOpen };
    let Some(state) = node.control() else {
        return Readiness::Waiting("the node is starting".into());
    };
    // Purging the log would overtake the seed, whose files would remain anyway.
    if leftovers::is_seeded(node, database) {
        return Readiness::Impossible(leftovers::SEED.into());
    }
    if node.failed.of(database).is_some() {
        return Readiness::Impossible("the copy has failed, and has to be rebuilt first".into());
    }
    let Some(group) = node.member().ok().and_then(|member| member.registry.get(database)) else {
        let is_assigned =
            state.database(database).is_some_and(|it| it.member_on(node.id()).is_some());
        return match (is_assigned, state.copy_policy(database, node.id()).suspended) {
            (false, _) => Readiness::NothingOpen,
            (true, true) => Readiness::Impossible("the copy is suspended; resume it first".into()),
            (true, false) => Readiness::Waiting("the copy is not running yet".into()),
        };
    };
    if u64::from(group.spec().generation.0) != point.generation {
        return Readiness::Impossible(
            "the copy belongs to an earlier generation; wait until it has been replaced".into(),
        );
    }
    let record = node.erasures.table().records.of(database, group.replica());
    let status = group.status();
    let applied = status.applied.map_or(0, |at| at.index);
    let holds_for_a_server = || {
        group.witness_status().released < Some(point.log_index)
            && retention::is_awaited(node, &status)
    };
    if record.and_then(|record| record.erased_index) >= Some(point.log_index) {
        Readiness::NothingOpen
    } else if group.spec().log_only && holds_for_a_server() {
        Readiness::Impossible(pass::WITNESS_HOLDS.into())
    } else if applied >= point.log_index {
        Readiness::Ready(group)
    } else {
        Readiness::Waiting(format!("the copy has applied entry {applied} of {}", point.log_index))
    }
}

/// Erases the copy that has been due for longest. Returns whether there was one.
async fn erase_due_copy(node: &Arc<CopyNode>) -> bool {
    // Until the first reports have arrived, a copy cannot tell how much it has missed.
    if node.running() < FIRST_REPORTS {
        return false;
    }
    let (deadline, now) = (deadline(node), node.wall());
    let due = groups(node).into_iter().filter_map(|group| {
        let (database, table) = (group.spec().database, node.erasures.table());
        let since = Millis(table.records.of(database, group.replica())?.since_ms);
        let pauses =
            table.failures.get(&database).is_some_and(|(_, at)| at.elapsed() < deadline.retry());
        drop(table);
        let waits =
            || deadline.may_wait(since, now) && retention::is_awaited(node, &group.status());
        (deadline.is_due(database, since, now) && !pauses && !waits()).then_some((since, group))
    });
    let Some((_, group)) = due.min_by_key(|(since, _)| *since) else { return false };
    // The failure is logged and reported.
    let _ = erase(node, &group).await;
    true
}

async fn erase(node: &Arc<CopyNode>, group: &Group) -> Result<(), String> {
    let db = group.spec().database;
    node.erasures.table().running = Some((db, ErasurePhase::Log, Instant::now()));
    let outcome = pass::run(node, group).await;
    group.purge_through(None);
    let is_seeded = !group.spec().log_only && leftovers::is_seeded(node, db);
    {
        let mut table = node.erasures.table();
        table.running = None;
        match &outcome {
            Ok(start) if is_seeded => {
                tracing::warn!(%db, "erased the copy, but the files of a seed keep removed mail");
                table.failures.insert(db, (leftovers::SEED.into(), Instant::now()));
                table.records.spared_seed(db, *start);
            }
            Ok(start) => {
                tracing::info!(%db, index = start.applied, "erased removed mail from the copy");
                table.failures.remove(&db);
                table.records.erased(db, group.replica(), *start);
            }
            Err(why) => {
                tracing::warn!(%db, why, "failed to erase removed mail from the copy");
                table.failures.insert(db, (why.clone(), Instant::now()));
            }
        }
    }
    save(node);
    outcome.map(drop)
}

/// When the first message or body is due, of those that are due by `until_ms`. Behind a backlog of other rows,
/// which a sweep has to remove first, it is the time of the backlog.
pub(crate) fn next_content_due(group: &Group, until_ms: u64) -> Result<Option<u64>, ReadFault> {
    let limit = SWEEP_ROWS.max as usize;
    let rows = group.view().scan(&[table::DUE], &keys::due_after(until_ms), limit)?;
    let mut due = rows.iter().filter_map(|(key, _)| keys::parse_due(key));
    let backlog = due.clone().next().filter(|_| rows.len() == limit);
    let is_content = |(_, what): &(u64, Due)| {
        matches!(what, Due::Body(_) | Due::Items(_) | Due::Mailbox(_) | Due::DeadFolder(..))
    };
    Ok(due.find(is_content).or(backlog).map(|(due_ms, _)| due_ms))
}
