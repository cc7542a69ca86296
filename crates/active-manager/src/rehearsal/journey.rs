//! The moves that still separate the databases from their destinations. They follow from how things stand, so a new
//! control leader needs to know nothing about earlier attempts.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{DatabaseId, NodeId};

use crate::control::{ControlState, DatabaseRecord, move_object};
use crate::movement::{Motive, MoveRequest, Target, decide_move, is_settled};
use crate::report::Reports;

/// Where a database shall be active.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    /// The database.
    pub database: DatabaseId,
    /// The site that it must reach.
    pub site: String,
    /// The node there that it should reach. None: the best one.
    pub node: Option<NodeId>,
}

/// What is left to do.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Remainder {
    /// The moves that are possible now.
    pub moves: Vec<(DatabaseId, Target)>,
    /// For each database that is not in its site, why it is not.
    pub away: Vec<String>,
    /// The same for those that are in their site, but on another node.
    pub displaced: Vec<String>,
}

/// Whether a full rehearsal moves this database.
pub fn is_moved(database: &DatabaseRecord) -> bool {
    database.id() != DatabaseId::CONTROL && !database.canary
}

/// The checks of a move that a rehearsal skips. A return restores a load that its node has had before.
pub fn skipped_checks(is_return: bool) -> Vec<String> {
    let skip = ["move-block-time"].into_iter().chain(is_return.then_some("preferred-active"));
    skip.map(String::from).collect()
}

/// Why a database cannot move, if it cannot.
pub(crate) fn move_problem(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    target: Target,
    is_return: bool,
) -> Option<String> {
    let request = MoveRequest { target, motive: Motive::Operator, skip: skipped_checks(is_return) };
    let checks = decide_move(state, reports, database, &request).checks;
    let failed = checks.iter().find(|check| !check.passed && !check.skipped)?;
    let nodes = database.replicas.iter().map(|copy| copy.node());
    let found = nodes.fold(failed.value.clone(), |text, node| {
        text.replace(&format!("node {node}:"), &format!("{}:", state.name_of(node)))
    });
    Some(format!("{}: {found}", failed.name))
}

/// A database whose node cannot take it goes to another one in that site. One that was removed is left out.
pub fn remainder(
    state: &ControlState,
    reports: &Reports,
    destinations: &[Destination],
    is_return: bool,
) -> Remainder {
    let mut left = Remainder::default();
    for Destination { database: id, site, node } in destinations {
        let Some(database) = state.database(*id) else { continue };
        let object = move_object(id.0);
        if state.running().any(|known| known.object == object) {
            left.away.push(format!("{}: a move is in progress", database.name));
            continue;
        }
        let arrived = reports.active(*id).filter(|at| is_settled(state, database, *at, site));
        if arrived.is_some() && (node.is_none() || *node == arrived) {
            continue;
        }
        let anywhere = arrived.is_none().then(|| Target::Site(site.clone()));
        let mut why = format!("{}: it has not moved", database.name);
        for target in node.map(Target::Node).into_iter().chain(anywhere) {
            match move_problem(state, reports, database, target.clone(), is_return) {
                Some(problem) => why = format!("{}: {problem}", database.name),
                None => {
                    left.moves.push((*id, target));
                    break;
                }
            }
        }
        if arrived.is_some() {
            left.displaced.push(why);
        } else {
            left.away.push(why);
        }
    }
    left
}
