//! Copies that are stopped while it is decided which one a database goes on from.
//!
//! A database that lost its majority is formed anew from the copy whose log ends last. Which one that
//! is can only be said of copies that stand still, so the control leader has each of them stopped
//! first. A hold ends with its operation, with the generation that it was about, or with the process:
//! then the gate is closed, and its next opening is on record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use active_manager::control::ControlState;
use active_manager::reform::Survivor;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, Generation, LogId, Mutant};
use replication::reform::Loss;

use crate::cluster::steps::is_over;
use crate::copies::CopyNode;
use crate::copies::reports::cluster::whole;

/// The check with which a node answers for a suspended copy. The copy is held, so resuming it does not start it.
pub const SUSPENDED_AND_HELD: &str = "copy-suspended";

/// The holds of a node.
#[derive(Debug, Default)]
pub struct Held {
    holds: Mutex<BTreeMap<DatabaseId, Hold>>,
}

/// A copy that is stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// For which operation.
    pub operation: u64,
    /// The incarnation of its group.
    pub generation: Generation,
    /// Where its log ends; none while it is being stopped.
    pub stands: Option<Survivor>,
    /// It has been stopped, and its log is empty.
    pub is_blank: bool,
}

impl Held {
    /// The databases whose copies are held, as the applied control log has it.
    pub fn databases(&self, control: Option<&ControlState>) -> BTreeSet<DatabaseId> {
        let mut held = self.held();
        held.retain(|database, hold| control.is_none_or(|state| holds(state, *database, hold)));
        held.keys().copied().collect()
    }

    /// How a copy stands that is held for an operation.
    pub fn of(&self, database: DatabaseId, operation: u64) -> Option<Hold> {
        self.held().get(&database).filter(|hold| hold.operation == operation).cloned()
    }

    /// Whether a copy is held, and has turned out to be blank.
    pub fn is_blank(&self, database: DatabaseId) -> bool {
        self.held().get(&database).is_some_and(|hold| hold.is_blank)
    }

    /// Holds a copy from now on.
    pub fn hold(&self, database: DatabaseId, hold: Hold) {
        self.held().insert(database, hold);
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<DatabaseId, Hold>> {
        self.holds.lock().expect("no panic while the holds are held")
    }
}

/// The root's file with the request that chose the copy here. It outlives the hold and the process: without it
/// the last acknowledged messages would get other UIDs.
fn choice_file(database: DatabaseId) -> String {
    format!("chosen-{database}")
}

fn holds(state: &ControlState, database: DatabaseId, hold: &Hold) -> bool {
    let same = state.database(database).is_some_and(|known| known.generation() == hold.generation);
    same && !is_over(state, hold.operation)
}

impl CopyNode {
    /// What the generation after this one may lack; blocks. Where no choice can be read, it may lack something.
    pub(crate) fn loss(
        &self,
        database: DatabaseId,
        generation: Generation,
        random: u32,
    ) -> Option<Loss> {
        let saved = self.store.read_record::<api::HoldCopyRequest>(&choice_file(database));
        let saved = saved.ok().flatten().filter(|saved| saved.generation == generation.0);
        let saved = saved.filter(|_| !Mutant::ChoiceForgotten.planted());
        let chosen = saved.and_then(|saved| saved.chosen).unwrap_or_default();
        let committed = chosen.committed.map(LogId::from);
        (!chosen.lossless).then_some(Loss { committed, random, marks_replayed: true })
    }

    /// Stops the copy of this node and says where its log ends. Repeating it says the same.
    pub async fn hold_copy(
        self: &Arc<Self>,
        request: api::HoldCopyRequest,
    ) -> Result<api::HoldCopyResponse, Problem> {
        let member = self.member()?;
        let refused = |check, text: String| Problem::new(Reason::CheckFailed, text).check(check);
        let (_, known) = self.group(DatabaseId::CONTROL)?.role();
        if request.control_term < known {
            let text = format!(
                "this node is in control term {known}, but the request is from term {}",
                request.control_term
            );
            return Err(refused("control-term", text));
        }
        let (database, operation) = (DatabaseId(request.database_id), request.operation);
        let generation = Generation(request.generation);
        let record = self.database(database);
        if record.as_ref().is_none_or(|record| record.generation() != generation) {
            let text = format!(
                "generation {} of database {database} is not known to this node",
                generation
            );
            return Err(refused("generation", text));
        }
        let control = self.control();
        if control.as_ref().is_some_and(|state| is_over(state, operation)) {
            return Err(refused(
                "operation-running",
                format!("operation {operation} has finished"),
            ));
        }
        if let Some(stands) = self.held.of(database, operation).and_then(|hold| hold.stands) {
            if request.chosen.is_some() {
                let node = self.clone();
                let save = move || node.store.write_record(&choice_file(database), &request);
                let saved =
                    self.blocking(save).await.ok_or_else(crate::request::status::shutting_down)?;
                saved.map_err(|fault| {
                    Problem::new(
                        Reason::Internal,
                        format!("failed to record the chosen copy: {fault}"),
                    )
                })?;
            }
            return Ok(answer(&stands));
        }
        let own = record.and_then(|record| record.replica_on(self.id()).cloned());
        let group = member.registry.get(database);
        let group = group.filter(|group| own.is_some_and(|own| own.id() == group.replica()));
        let hold = Hold { operation, generation, stands: None, is_blank: false };
        let Some(group) = group else {
            if control.is_some_and(|state| state.copy_policy(database, self.id()).suspended) {
                self.held.hold(database, hold);
                let text = format!("this node's copy of {database} is suspended");
                return Err(refused(SUSPENDED_AND_HELD, text));
            }
            return Err(refused(
                "copy-runs",
                format!("no copy of {database} is running on this node"),
            ));
        };
        let (status, spec) = (group.status(), group.spec());
        drop(group);
        let open = self.store.copy(database);
        let Some(log) = open.map(|copy| copy.log().clone()) else {
            return Err(refused(
                "copy-runs",
                format!("no copy of {database} is open on this node"),
            ));
        };
        if status.failed.is_some() {
            return Err(refused("copy-runs", format!("this node's copy of {database} is Failed")));
        }
        self.held.hold(database, hold.clone());
        member.registry.stop(database).await;
        let (last, terms) = (log.bounds().last, log.terms());
        let committed = log.committed().max(status.committed);
        let whole = self.whole_until(&status, &log).and_then(whole);
        drop(log);
        self.seeds.close_source(database);
        self.close_copy(database).await;
        let Some(last) = last else {
            self.held.hold(database, Hold { is_blank: true, ..hold });
            return Err(refused("copy-runs", format!("this node's copy of {database} is empty")));
        };
        let stands = Survivor {
            node: self.id(),
            replica: spec.replica,
            last,
            committed,
            terms,
            voters: status.members.iter().filter(|m| m.voter).map(|m| m.replica).collect(),
            joint: status.joint,
            whole,
        };
        tracing::info!(db = %database, op = operation, %last, "the copy is stopped for a \
            database reform");
        let answer = answer(&stands);
        self.held.hold(database, Hold { stands: Some(stands), ..hold });
        Ok(answer)
    }
}

fn answer(stands: &Survivor) -> api::HoldCopyResponse {
    api::HoldCopyResponse {
        replica_id: stands.replica.0,
        last_log_term: stands.last.term,
        last_log_index: stands.last.index,
        voters: stands.voters.iter().map(|replica| replica.0).collect(),
        joint: stands.joint,
        committed: stands.committed.map(Into::into),
        terms: stands.terms.iter().copied().map(Into::into).collect(),
        whole_until: stands.whole.map(|(time, entry)| api::WholeUntil {
            time_ms: time.0,
            entry: Some(entry.into()),
            ago_ms: 0,
        }),
    }
}
