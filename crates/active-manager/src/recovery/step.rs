//! The next step of one database in a recovery or a site activation, within what its plan has stated.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{CopyStatus, LogId, Millis, NodeId};

use super::restriction::{Restriction, in_the_way, restrictions};
use crate::control::{ControlState, DatabaseRecord};
use crate::old_copy;
use crate::reform::{self, Basis, Reform, Verdict, in_started_sites, survivors};
use crate::report::Reports;
use crate::restore::SnapshotPlace;
use crate::site::{Activation, Fate, Planned, fate};

/// What the token of a plan accepts. It is stored with the operation.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Consent {
    /// A database that is not listed may lose nothing.
    #[prost(message, repeated, tag = "1")]
    losses: Vec<AcceptedLoss>,
    /// The commands whose effect the operation may have.
    #[prost(string, repeated, tag = "2")]
    lifts: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
struct AcceptedLoss {
    #[prost(uint64, tag = "1")]
    database: u64,
    #[prost(enumeration = "Origin", tag = "2")]
    origin: i32,
    #[prost(uint64, tag = "3")]
    node: u64,
    /// The end of that node's log, for a current copy.
    #[prost(uint64, tag = "4")]
    last_term: u64,
    #[prost(uint64, tag = "5")]
    last_index: u64,
    /// Nothing is missing before this Unix time. 0: unknown.
    #[prost(uint64, tag = "6")]
    whole_until_ms: u64,
    /// The ID of the snapshot in hexadecimal, or the token of the salvage.
    #[prost(string, tag = "7")]
    id: String,
    #[prost(bool, tag = "8")]
    one_disk: bool,
}

/// What a database continues from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
enum Origin {
    Copy = 0,
    OldCopy = 1,
    Salvage = 2,
    Snapshot = 3,
    Backup = 4,
}

/// What has to happen next.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// The operation has nothing to do for this database.
    Done,
    /// These are lifted first.
    Lift(Vec<Restriction>),
    /// A reform begins.
    Begin(Box<Start>),
    /// Nothing can be done yet, for this reason.
    Wait(String),
    /// Only an operator can go on, for this reason.
    Stop(String),
}

/// A reform that can begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    pub basis: Basis,
    /// The node that has the source.
    pub node: NodeId,
    pub accepts_one_disk: bool,
    pub reform: Reform,
}

impl Consent {
    pub fn to(state: &ControlState, reports: &Reports, plan: &Activation) -> Self {
        let lossy = plan.databases.iter().filter(|it| it.fate.may_lack_mail());
        Self {
            losses: lossy.filter_map(|it| AcceptedLoss::of(reports, it)).collect(),
            lifts: restrictions(state, reports, plan).into_iter().map(|it| it.command).collect(),
        }
    }

    /// Whether all that is left of a plan is to restore databases from the backup, as this consent allows.
    pub fn covers_rest(&self, plan: &Activation) -> bool {
        plan.databases.iter().all(|planned| match planned.fate {
            Fate::FromBackup(_) => {
                self.loss(planned.database.0).is_some_and(|it| it.origin() == Origin::Backup)
            }
            ref fate => matches!(fate, Fate::Serves(_)),
        })
    }

    fn loss(&self, database: u64) -> Option<&AcceptedLoss> {
        self.losses.iter().find(|it| it.database == database)
    }
}

impl AcceptedLoss {
    fn of(reports: &Reports, planned: &Planned) -> Option<Self> {
        let (origin, id) = match &planned.fate {
            Fate::GoesOn(..) => (Origin::Copy, String::new()),
            Fate::FromOldCopy(..) => (Origin::OldCopy, String::new()),
            Fate::Salvaged(_) => (Origin::Salvage, planned.salvage.as_ref()?.token.clone()),
            Fate::FromSnapshot(place, _) => (Origin::Snapshot, format!("{:032x}", place.snapshot)),
            Fate::FromBackup(_) => (Origin::Backup, String::new()),
            Fate::Serves(_) | Fate::Moves(_) | Fate::Waits => return None,
        };
        let node = planned.fate.source_node().unwrap_or_default();
        let last = reports.copy(planned.database, node).map(|it| it.last).unwrap_or_default();
        Some(Self {
            database: planned.database.0,
            origin: origin.into(),
            node: node.0,
            last_term: last.term,
            last_index: last.index,
            whole_until_ms: planned.fate.whole_until().map_or(0, |time| time.0),
            id,
            one_disk: planned.accepts_one_disk,
        })
    }

    /// Whether a current or an old copy loses no more than was accepted.
    fn covers(&self, basis: &Basis, reform: &Reform) -> bool {
        let Some(best) = &reform.best else { return false };
        let is_as_long = best.last >= LogId { term: self.last_term, index: self.last_index };
        let is_as_recent = reform.missing_after.map_or(0, |time| time.0) >= self.whole_until_ms;
        match (self.origin(), basis) {
            (Origin::Copy, Basis::Copy) => best.node.0 == self.node || is_as_long || is_as_recent,
            (Origin::OldCopy, Basis::OldCopy) => best.node.0 == self.node || is_as_recent,
            (_, Basis::Copy) => is_as_recent,
            _ => false,
        }
    }
}

/// The next step of a database that does not serve. `attempts` counts the reforms that have been begun for it, and
/// `wait` gives what is left of the takeover wait for some nodes.
pub fn next(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    (consent, attempts): (&Consent, u32),
    wait: impl Fn(&[NodeId]) -> Option<Millis>,
) -> Step {
    let accepted = consent.loss(database.database);
    let planned = accepted.map(AcceptedLoss::origin);
    if state.is_fenced(database.id()) || planned == Some(Origin::Backup) {
        return Step::Done;
    }
    if !reform::nothing_runs(state, database).passed {
        return Step::Wait("its reform is running".into());
    }
    let left = in_started_sites(state, survivors(reports, database));
    let from_copies = fate(state, reports, database, (&state.dag.primary_site, &[]), true);
    let node = accepted.map_or_else(NodeId::default, |it| NodeId(it.node));
    let id = accepted.map(|it| it.id.clone()).unwrap_or_default();
    let (basis, fate) = match (planned, from_copies) {
        (_, Fate::Serves(_) | Fate::Moves(_)) => return Step::Wait("it is starting".into()),
        (Some(Origin::Salvage), fate) if fate.may_lack_mail() => {
            (Basis::Salvage(id), Fate::Salvaged(node))
        }
        (_, fate @ Fate::GoesOn(..)) => (Basis::Copy, fate),
        (Some(Origin::Snapshot), _) => {
            let snapshot = u128::from_str_radix(&id, 16).unwrap_or_default();
            let place = SnapshotPlace { node, snapshot };
            (Basis::Snapshot(place), Fate::FromSnapshot(place, Millis(0)))
        }
        (_, fate @ Fate::FromOldCopy(..)) => (Basis::OldCopy, fate),
        _ => return without_source(state, reports, database),
    };
    let mut reform = reform::plan((state, reports, database), &basis, &left, wait);
    if matches!(basis, Basis::Salvage(_)) {
        reform.reason = "the loss is the one that the plan has listed".into();
    }
    let obstacles = in_the_way(state, reports, database, &fate);
    if let Some(new) = obstacles.iter().find(|it| !consent.lifts.contains(&it.command)) {
        return Step::Stop(format!("{}, which the plan did not override", new.what));
    }
    if !obstacles.is_empty() {
        return Step::Lift(obstacles);
    }
    if let Some(check) = reform.checks.iter().find(|check| !check.passed) {
        if check.name == "takeover-wait" {
            return Step::Wait("the leases of the lost nodes have to expire".into());
        }
        return Step::Wait(format!(
            "{}: found {}; needed {}",
            check.name, check.value, check.limit
        ));
    }
    let is_read_first = matches!(basis, Basis::Salvage(_) | Basis::Snapshot(_));
    if is_read_first && attempts > 0 {
        return Step::Stop("its planned source could not be used".into());
    }
    let is_covered = accepted.is_some_and(|it| is_read_first || it.covers(&basis, &reform));
    if reform.verdict != Verdict::Zero && !is_covered {
        return Step::Stop(format!(
            "it would lose more than the plan has stated: {}",
            reform.reason
        ));
    }
    let node = reform.best.as_ref().map_or(node, |best| best.node);
    let accepts_one_disk = accepted.is_some_and(|it| it.one_disk);
    Step::Begin(Box::new(Start { basis, node, accepts_one_disk, reform }))
}

fn without_source(state: &ControlState, reports: &Reports, database: &DatabaseRecord) -> Step {
    // The other copies start again after a reform has rejected its source.
    let is_starting = |node: &NodeId| {
        let status = reports.copy(database.id(), *node).map(|copy| copy.status);
        state.is_started(state.site_of(*node)) && status == Some(CopyStatus::Initializing)
    };
    let starting = database.replicas.iter().map(|copy| copy.node()).find(is_starting);
    match starting.or_else(|| old_copy::pending_on(state, reports, database)) {
        Some(node) => Step::Wait(format!("{} is opening its copy", state.name_of(node))),
        None => Step::Stop("it has no usable copy here".into()),
    }
}

#[cfg(test)]
#[path = "step_test.rs"]
mod tests;
