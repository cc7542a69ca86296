//! What people did on this node without an order of the control log: changes of mailboxes, looks into mail.
//!
//! ```text
//!  change: on disk as "outcome unknown" ──► carried out ──► outcome ──┬─► control leader ──► `dagctl events`
//!  look:   read ──► on disk ──► answered ─────────────────────────────┘
//! ```
//! So neither needs a control majority, and a crash hides neither. The witness holds the control log: mailboxes stand
//! by their ids here, and a reason loses what looks like a mail address.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use active_manager::control::AuditRow;
use active_manager::control::audit::{NoteEvents, NotedEvent, ROWS_MAX};
use active_manager::control::operation_of;
use active_manager::control::state::audit;
use dag_api::{Problem, Reason};
use dag_types::DatabaseId;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::cluster::ClusterNode;
use crate::cluster::access::Caller;
use crate::cluster::access::caller::one_line;
use crate::store::Store;
use crate::store::machine::View;

const FILE: &str = "audit";
/// The same look of the same caller has one row in this time.
const REPETITION: Duration = Duration::from_secs(60);
/// How long the answer to a change waits for its row.
const TOLD_WITHIN: Duration = Duration::from_millis(300);
/// How long a look whose row cannot be saved waits for the control log instead.
const TOLD_INSTEAD: Duration = Duration::from_secs(1);

/// Events that the control log does not have yet.
#[derive(Default)]
pub struct Outbox {
    state: Mutex<State>,
    /// The revision that is on disk.
    saved: tokio::sync::Mutex<u64>,
    /// Held while the file is written.
    writing: Mutex<()>,
    /// The number of this start's last event that was told.
    told: watch::Sender<u64>,
    /// An event is ready to be told.
    pub ready: Notify,
    /// Somebody waits for that.
    pub hurry: Notify,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Waiting>,
    /// Of this start's last event.
    number: u64,
    /// Counts the changes of `waiting`.
    revision: u64,
    /// When each look got its row, by caller, address, reason, action and object.
    looks: BTreeMap<[String; 5], Instant>,
}

struct Waiting {
    event: NotedEvent,
    /// Its change is being carried out.
    is_open: bool,
}

/// A change that is on record as begun. Dropped, its outcome stays unknown.
pub struct BegunChange {
    node: Arc<ClusterNode>,
    /// None: the DAG's version keeps no such rows.
    number: Option<u64>,
    /// It has several steps.
    in_steps: bool,
}

impl Outbox {
    /// With what an earlier start left.
    pub fn open(store: &Store) -> Self {
        let left = store.read_record::<NoteEvents>(FILE).unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the file `audit` in the data directory; audit \
                                     events from the previous run may be lost");
            None
        });
        let left = left.unwrap_or_default().events.into_iter();
        let waiting = left.map(|event| Waiting { event, is_open: false }).collect();
        Self { state: Mutex::new(State { waiting, ..State::default() }), ..Self::default() }
    }

    /// The oldest events, up to one whose change is still being carried out.
    pub fn first(&self, most: usize) -> Vec<NotedEvent> {
        let state = self.lock();
        let closed = state.waiting.iter().take(most).take_while(|waiting| !waiting.is_open);
        closed.map(|waiting| waiting.event.clone()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of this lock panics")
    }
}

impl State {
    fn push(&mut self, boot_counter: u64, row: AuditRow, is_open: bool) -> u64 {
        if self.waiting.len() as u64 >= ROWS_MAX {
            self.waiting.pop_front();
            tracing::error!(
                "dropped an audit event: more events are waiting for the control leader than its \
                 log retains"
            );
        }
        (self.number, self.revision) = (self.number + 1, self.revision + 1);
        let event = NotedEvent { boot_counter, number: self.number, row };
        self.waiting.push_back(Waiting { event, is_open });
        self.number
    }

    /// Whether this look has a row already; if not, it has from now on.
    fn is_repeated(&mut self, row: &AuditRow) -> bool {
        let key = [&row.who, &row.from, &row.reason, &row.action, &row.object].map(String::clone);
        if self.looks.get(&key).is_some_and(|at| at.elapsed() < REPETITION) {
            return true;
        }
        if self.looks.len() as u64 >= ROWS_MAX {
            self.looks.clear();
        }
        self.looks.insert(key, Instant::now());
        false
    }
}

impl ClusterNode {
    /// The operation that a request has started within the last day, by this node's control log.
    pub fn operation_of(&self, request_id: &str) -> Result<Option<u64>, Problem> {
        operation_of(&View(&*self.group(DatabaseId::CONTROL)?.view()), request_id).map_err(corrupt)
    }

    /// All rows.
    pub fn audit(&self) -> Result<Vec<AuditRow>, Problem> {
        let group = self.group(DatabaseId::CONTROL)?;
        audit(&View(&*group.view()), 0, ROWS_MAX as usize).map_err(corrupt)
    }

    /// Records a change before it is carried out. `change`: from what to what.
    pub async fn audit_change(
        self: &Arc<Self>,
        caller: &Caller,
        action: &str,
        object: String,
        change: String,
    ) -> BegunChange {
        let row = AuditRow {
            accepted: false,
            outcome_unknown: true,
            change,
            ..self.row(caller, action, object)
        };
        let number = Some(self.outbox.lock().push(self.boot().counter, row, true));
        let begun = BegunChange { node: self.clone(), number, in_steps: false };
        self.save_outbox().await;
        begun
    }

    /// Records a look into mail, or what else was done, before it is answered. Repeated soon, it gets no second row.
    pub async fn audit_done(self: &Arc<Self>, caller: &Caller, action: &str, objects: &[String]) {
        let mut is_new = false;
        for object in objects {
            let (row, mut state) = (self.row(caller, action, object.clone()), self.outbox.lock());
            if !state.is_repeated(&row) {
                state.push(self.boot().counter, row, false);
                is_new = true;
            }
        }
        if is_new {
            self.outbox.ready.notify_one();
            self.save_outbox().await;
        }
    }

    /// Records a look at mailboxes, and fails unless its rows are on this node's disk or in the control log. The
    /// caller must then withhold what it has read. Repeated soon, a look gets no second row.
    pub async fn audit_look(
        self: &Arc<Self>,
        caller: &Caller,
        action: &str,
        objects: &[String],
    ) -> Result<(), Problem> {
        let rows: Vec<_> = objects.iter().map(|it| self.row(caller, action, it.clone())).collect();
        let (number, revision) = {
            let mut state = self.outbox.lock();
            if (state.waiting.len() + rows.len()) as u64 > ROWS_MAX {
                return Err(unrecorded("too many events are waiting for the control leader"));
            }
            for row in rows {
                if !state.is_repeated(&row) {
                    state.push(self.boot().counter, row, false);
                }
            }
            // The row of a repeated look may not have been saved yet either.
            (state.number, state.revision)
        };
        let mut told = self.outbox.told.subscribe();
        if *told.borrow() >= number {
            return Ok(());
        }
        self.outbox.ready.notify_one();
        self.save_outbox().await;
        if *self.outbox.saved.lock().await >= revision {
            return Ok(());
        }
        self.outbox.hurry.notify_one();
        match tokio::time::timeout(TOLD_INSTEAD, told.wait_for(|told| *told >= number)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(unrecorded("it can neither write to its disk nor reach the control leader")),
        }
    }

    /// The control log has all events up to this one.
    pub async fn forget_told(self: &Arc<Self>, last: &NotedEvent) {
        let place = |event: &NotedEvent| (event.boot_counter, event.number);
        {
            let mut state = self.outbox.lock();
            state.waiting.retain(|waiting| place(&waiting.event) > place(last));
            state.revision += 1;
        }
        if last.boot_counter == self.boot().counter {
            self.outbox.told.send_replace(last.number);
        }
        self.save_outbox().await;
    }

    /// Writes the file, once for all who wait. A full disk stops no operator: the events are still told.
    pub(crate) async fn save_outbox(self: &Arc<Self>) {
        let wanted = self.outbox.lock().revision;
        let mut saved = self.outbox.saved.lock().await;
        if *saved >= wanted {
            return;
        }
        let node = self.clone();
        let written = self.blocking(move || {
            // Whoever waits for this may be gone, and the next one have begun.
            let _turn = node.outbox.writing.lock().expect("no holder of this lock panics");
            let state = node.outbox.lock();
            let (revision, events) =
                (state.revision, state.waiting.iter().map(|it| it.event.clone()).collect());
            drop(state);
            node.store
                .write_record(FILE, &NoteEvents { events, ..NoteEvents::default() })
                .map(|()| revision)
        });
        match written.await {
            Some(Ok(revision)) => *saved = revision,
            Some(Err(error)) => tracing::error!(%error, "failed to save audit events"),
            None => {}
        }
    }

    fn row(&self, caller: &Caller, action: &str, object: String) -> AuditRow {
        AuditRow {
            at_ms: self.wall().0,
            who: caller.who.clone(),
            from: caller.from.clone(),
            role: caller.role_name(),
            reason: without_addresses(&one_line(&caller.reason)),
            action: action.to_owned(),
            object,
            accepted: true,
            ..AuditRow::default()
        }
    }
}

impl BegunChange {
    /// For a dry run, which gets no row.
    pub fn unrecorded(node: &Arc<ClusterNode>) -> Self {
        Self { node: node.clone(), number: None, in_steps: false }
    }

    /// Says that it has several steps: where one is refused for now, those before it may have been carried out.
    pub fn in_steps(mut self) -> Self {
        self.in_steps = true;
        self
    }

    /// Records how it ended, and waits a moment for the control log, so that the row outlives this node.
    pub async fn end<T>(mut self, result: &Result<T, Problem>, deadline: Instant) {
        let Some(number) = self.number.take() else { return };
        let problem = result.as_ref().err();
        let is_unknown = problem.is_some_and(|it| {
            it.reason == Reason::OutcomeUnknown || (self.in_steps && it.is_retryable())
        });
        // The caller repeats it, and that has its own row.
        let is_void = !is_unknown && problem.is_some_and(Problem::is_retryable);
        self.close(number, |row| {
            (row.accepted, row.outcome_unknown) = (problem.is_none(), is_unknown);
            !is_void
        });
        let outbox = &self.node.outbox;
        if !is_void {
            outbox.hurry.notify_one();
            let mut told = outbox.told.subscribe();
            let by = deadline.min(Instant::now() + TOLD_WITHIN);
            if tokio::time::timeout_at(by, told.wait_for(|told| *told >= number)).await.is_ok() {
                return;
            }
        }
        self.node.save_outbox().await;
    }

    /// `finish` says whether the row stays.
    fn close(&self, number: u64, finish: impl FnOnce(&mut AuditRow) -> bool) {
        let mut state = self.node.outbox.lock();
        let is_it = |waiting: &Waiting| waiting.is_open && waiting.event.number == number;
        let Some(place) = state.waiting.iter().rposition(is_it) else { return };
        state.revision += 1;
        state.waiting[place].is_open = false;
        if !finish(&mut state.waiting[place].event.row) {
            state.waiting.remove(place);
        }
        self.node.outbox.ready.notify_one();
    }
}

impl Drop for BegunChange {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            self.close(number, |_| true);
        }
    }
}

fn unrecorded(why: &str) -> Problem {
    let text = format!("this node cannot record the look in the audit log, because {why}");
    Problem::new(Reason::AuditUnavailable, text).next("dagctl status")
}

/// A text without the words that look like mail addresses. `DB1@n2` is a copy.
fn without_addresses(text: &str) -> String {
    let is_address = |word: &str| {
        word.split_once('@').is_some_and(|(_, domain)| domain.trim_end_matches('.').contains('.'))
    };
    let words = text.split(' ').map(|word| if is_address(word) { "(address)" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

fn corrupt(fault: impl std::fmt::Display) -> Problem {
    Problem::new(Reason::RecordCorrupt, fault.to_string()).database(DatabaseId::CONTROL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_loses_its_mail_addresses() {
        let said = without_addresses("<Ann@example.org> asked after DB1@n2.");
        assert_eq!(said, "(address) asked after DB1@n2.");
    }
}
