//! What one more loss would stop: "lose node 3 as well and DB7 stops".
//!
//! A group lives while a majority of its voters is sound and reachable. Counting is by voter, not
//! by copy: a learner is redundancy and never a vote, the witness a vote and never a copy.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{CopyStatus, DatabaseId, NodeId};

use crate::control::{ControlState, DatabaseRecord};
use crate::report::Reports;

/// How one group stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tolerance {
    /// The group.
    pub database: DatabaseId,
    /// For people.
    pub name: String,
    /// Voters in all.
    pub voters: usize,
    /// Voters that are sound and reachable.
    pub live_voters: Vec<NodeId>,
    /// The same by name, for people.
    live_names: Vec<String>,
    /// Voters that run, for people. One that hears no active copy votes, and nobody knows what it lacks: it
    /// counts for nothing else.
    running: usize,
    /// Voters on reachable nodes that are being opened or replay their log, for people.
    starting: usize,
    /// Copies that are sound and reachable, learners included.
    pub sound_copies: Vec<NodeId>,
    /// How many more voters may be lost, whichever they are; none: it has no majority now.
    pub can_lose: Option<usize>,
}

impl Tolerance {
    /// Sound copies that are left when a node goes.
    pub fn without(&self, node: Option<NodeId>) -> usize {
        self.sound_copies.iter().filter(|copy| Some(**copy) != node).count()
    }

    /// Whether too few voters run or are starting for a majority, so that waiting does not help.
    pub fn is_majority_lost(&self) -> bool {
        self.lacks_majority_with(0)
    }

    /// The same if `more` voters were running as well.
    pub(crate) fn lacks_majority_with(&self, more: usize) -> bool {
        2 * (self.running + self.starting + more) <= self.voters
    }

    /// For people.
    pub fn words(&self) -> String {
        let name = &self.name;
        match self.can_lose {
            None if self.starting > 0 && 2 * (self.running + self.starting) > self.voters => {
                format!(
                    "{name} has no majority yet: {} of {} voters live and {} starting; wait for them \
                 (`dagctl copies {name}` shows their progress)",
                    self.running, self.voters, self.starting
                )
            }
            None if 2 * self.running > self.voters => format!(
                "{name} has no active copy, although {} of {} voters are running",
                self.running, self.voters
            ),
            None => {
                format!("{name} has no majority: {} of {} voters live", self.running, self.voters)
            }
            Some(0) => {
                format!("{name} stops if one more of {} fails", self.live_names.join(", "))
            }
            Some(1) => format!("{name} tolerates the loss of any one more node"),
            Some(more) => format!("{name} tolerates the loss of any {more} more nodes"),
        }
    }
}

/// How a database's group stands.
pub fn of_database(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
) -> Tolerance {
    let sound = |node: NodeId| {
        if database.replica_on(node).is_none() {
            return reports.reaches(node)
                && reports.witness(database).is_some_and(|log| log.running);
        }
        let copy = reports.copy(database.id(), node);
        let suspended = state.copy_policy(database.id(), node).suspended;
        reports.reaches(node) && !suspended && copy.is_some_and(|copy| copy.is_sound())
    };
    let hears_nobody = |node: NodeId| {
        let copy = reports.copy(database.id(), node);
        reports.reaches(node) && copy.is_some_and(|copy| copy.is_disconnected())
    };
    let voters = database.replicas.iter().filter(|copy| copy.voter);
    let more = voters.clone().filter(|copy| hears_nobody(copy.node())).count();
    let is_starting = |node: NodeId| {
        let copy = reports.copy(database.id(), node);
        reports.reaches(node) && copy.is_some_and(|copy| copy.status == CopyStatus::Initializing)
    };
    let starting = voters.filter(|copy| is_starting(copy.node())).count();
    let group = of_group(state, database, sound);
    Tolerance { running: group.running + more, starting, ..group }
}

/// How the control group stands.
pub fn of_control(state: &ControlState, reports: &Reports) -> Option<Tolerance> {
    let control = state.database(DatabaseId::CONTROL)?;
    let sound = |node: NodeId| {
        reports.node(node).is_some_and(|report| report.reachable && report.control_copy_runs)
    };
    Some(of_group(state, control, sound))
}

fn of_group(
    state: &ControlState,
    database: &DatabaseRecord,
    sound: impl Fn(NodeId) -> bool,
) -> Tolerance {
    let voters = database.voters().count();
    let live = database.replicas.iter().filter(|copy| sound(copy.node()));
    let live_voters: Vec<NodeId> =
        database.voters().map(|voter| voter.node()).filter(|node| sound(*node)).collect();
    let majority = voters / 2 + 1;
    Tolerance {
        database: database.id(),
        name: database.name.clone(),
        voters,
        can_lose: live_voters.len().checked_sub(majority),
        running: live_voters.len(),
        starting: 0,
        live_names: live_voters.iter().map(|node| state.name_of(*node)).collect(),
        live_voters,
        sound_copies: live.map(|copy| copy.node()).collect(),
    }
}

/// The control group and every database, the weakest first.
pub fn of_all(state: &ControlState, reports: &Reports) -> Vec<Tolerance> {
    let databases = state.databases.iter().filter(|db| db.id() != DatabaseId::CONTROL);
    let mut all: Vec<Tolerance> = of_control(state, reports)
        .into_iter()
        .chain(databases.map(|database| of_database(state, reports, database)))
        .collect();
    all.sort_by_key(|tolerance| (tolerance.can_lose, tolerance.database));
    all
}

#[cfg(test)]
#[path = "tolerance_test.rs"]
mod tests;
