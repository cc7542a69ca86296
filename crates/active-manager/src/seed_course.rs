//! What a copy that is being built needs next, and whether a comparison admits it: from the control log
//! and from what nodes report, so that every control leader goes on where the last one was.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dag_types::{CopyStatus, DagVersion, Millis, NodeId, ReplicaId};

use crate::check::refusal;
use crate::control::{
    ControlState, DatabaseRecord, FailedCheck, OperationState, ReplicaRecord, SeedPhase,
    SeedRecord, move_object,
};
use crate::report::{CopyReport, Reports, SeedProgress};
use crate::{reform, seed};

/// Entries that a copy may lack when it is compared: it applies them while the mark is on its way.
const NEAR: u64 = 2000;
/// How long the other voters may fail to elect a leader, although they all respond, before a seed is undone.
const ELECTION_PATIENCE: Millis = Millis(10_000);

/// What a seed needs next.
#[derive(Debug, PartialEq, Eq)]
pub enum NextPhase {
    /// It goes on by itself.
    Wait,
    /// The built copy takes its place.
    Advance {
        /// How it was built, for people.
        outcome: String,
        /// See [`Reports::settled_voters`].
        voters: Vec<u64>,
        /// The copy that gives up its place runs and is up to date.
        is_old_healthy: bool,
    },
    /// Its content is compared with the active copy's.
    Compare,
    /// It is over, without a new copy.
    GiveUp(String),
}

/// What a seed needs next, by the control log and the last word of its node.
pub fn next(state: &ControlState, reports: &Reports, seed: &SeedRecord) -> NextPhase {
    let operation = state.operations.iter().find(|known| known.operation == seed.operation);
    if operation.is_some_and(|known| known.state() == OperationState::Cancelling) {
        return NextPhase::GiveUp("cancelled".into());
    }
    if state.node(seed.node()).is_some_and(|node| node.store() != seed.store()) {
        return NextPhase::GiveUp("its node returned with a different store".into());
    }
    let copy = reports.copy(seed.database(), seed.node());
    let Some(copy) = copy.filter(|_| reports.reaches(seed.node())) else { return NextPhase::Wait };
    match seed.phase() {
        SeedPhase::Building => built(state, reports, copy, seed),
        SeedPhase::Joining if copy.replica != seed.replica() => NextPhase::Wait,
        SeedPhase::Joining if copy.status == CopyStatus::Failed => {
            NextPhase::GiveUp(copy.message.clone())
        }
        SeedPhase::Joining => {
            let near = copy.copy_queue + copy.replay_queue <= NEAR;
            // Until both sides are known nobody can say how far it is behind.
            let known = copy.status != CopyStatus::Initializing && copy.group.term > 0;
            if near && known && reports.active(copy.database).is_some() {
                NextPhase::Compare
            } else {
                NextPhase::Wait
            }
        }
    }
}

fn built(
    state: &ControlState,
    reports: &Reports,
    copy: &CopyReport,
    seed: &SeedRecord,
) -> NextPhase {
    let new = copy.seed.as_ref().filter(|new| new.replica == seed.replica());
    match new.map(|new| &new.progress) {
        None | Some(SeedProgress::Working) => NextPhase::Wait,
        Some(SeedProgress::Failed(why)) => NextPhase::GiveUp(why.clone()),
        Some(SeedProgress::Built(how)) => match place(state, reports, seed) {
            Ok(voters) => NextPhase::Advance {
                outcome: format!("{how}, verified"),
                voters,
                // A node of an earlier release would stop at this field.
                is_old_healthy: state.dag.version() >= DagVersion::TWO_DISKS
                    && copy.group.term > 0
                    && !copy.has_failed()
                    && copy.copy_queue <= NEAR,
            },
            Err(_) => NextPhase::Wait,
        },
    }
}

/// Whether a built copy may take its place: the voters of its group then. The old copy stops when the new
/// one comes: not while it serves, nor while its vote is needed.
///
/// # Errors
/// What it waits for.
pub fn place(
    state: &ControlState,
    reports: &Reports,
    seed: &SeedRecord,
) -> Result<Vec<u64>, FailedCheck> {
    let subject = format!("replica {}", seed.replica);
    let Some(record) = state.database(seed.database()) else {
        return Err(FailedCheck::new("database-exists", subject, "none", "a database of this DAG"));
    };
    let moving = state.running().find(|known| known.object == move_object(seed.database));
    if let Some(moving) = moving {
        let value = format!("operation {} is moving the database", moving.operation);
        return Err(FailedCheck::new("operation-running", subject, value, "none"));
    }
    let checks = seed::place_checks(state, reports, record, seed);
    if let Some(refused) = refusal(&checks, &subject) {
        return Err(refused);
    }
    reports.settled_voters(record.id()).ok_or_else(|| {
        let value = "the group is changing its voters";
        FailedCheck::new("voters-settled", &subject, value, "no change in progress")
            .advice("the seed continues automatically when the change is complete")
    })
}

/// The seeded copy that has to give its place back: its database is down, still counts the replaced copy as a voter,
/// has a majority with that vote, and has not begun to count the new copy.
pub fn to_undo<'a>(
    state: &ControlState,
    reports: &Reports,
    database: &'a DatabaseRecord,
) -> Option<&'a ReplicaRecord> {
    if reports.active(database.id()).is_some() || !reform::nothing_runs(state, database).passed {
        return None;
    }
    let left = reform::survivors(reports, database);
    let voters = &reform::best(&left)?.voters;
    let witness = reports.witness(database).filter(|log| log.running);
    let responding = left.iter().map(|copy| copy.replica).chain(witness.map(|log| log.replica));
    let votes = responding.filter(|member| voters.contains(member)).count();
    let is_stuck = reports.idle.get(&database.id()).is_some_and(|it| *it >= ELECTION_PATIENCE);
    if votes < voters.len() / 2 || (votes > voters.len() / 2 && !is_stuck) {
        return None;
    }
    database.replicas.iter().find(|new| {
        new.replaced.as_ref().is_some_and(|old| voters.contains(&old.id()))
            && reform::is_left(new, &left)
            && left.iter().all(|copy| !copy.voters.contains(&new.id()))
            && witness.is_none_or(|log| !log.voters.contains(&new.id()))
    })
}

/// What a copy holds at a mark of its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MarkedCopy<'a> {
    /// Where it stands.
    pub node: NodeId,
    /// Which copy.
    pub replica: ReplicaId,
    /// Of its content.
    pub digest: &'a [u8],
}

/// Whether the new copy's digest is the active copy's, with what was found; nothing where one of
/// them has not answered.
pub fn verdict(
    copies: &[MarkedCopy<'_>],
    mark_index: u64,
    active: NodeId,
    seed: &SeedRecord,
) -> Option<(bool, String)> {
    let on = |node: NodeId| copies.iter().find(|copy| copy.node == node);
    let new = on(seed.node()).filter(|copy| copy.replica == seed.replica())?;
    let equal = new.digest == on(active)?.digest && !new.digest.is_empty();
    let found = if equal { "is" } else { "differs from" };
    Some((equal, format!("its digest {found} the active copy's at entry {mark_index}").to_string()))
}

#[cfg(test)]
#[path = "seed_course_test.rs"]
mod tests;
