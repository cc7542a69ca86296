//! The reports of rehearsals, and the rule that a real site activation ends a rehearsal. From DAG version 3.
//!
//! A canary or a full rehearsal is an operation, whose report is created by the same entry. [`crate::rehearsal`] has
//! the decisions.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::change::{Change, read_table};
use dag_types::{DagVersion, StateView};

use super::apply::operation as operations;
use super::apply::{Ruling, Verdict};
use super::command::{BeginOperation, Command};
use super::operation::{Operation, OperationKind, parent_of};
use super::record::number_key;
use super::response::{FailedCheck, Outcome};
use super::state::ControlState;
use crate::site::SITES;

pub(crate) const REHEARSALS: u8 = 0x27;

/// The reports that are kept of each site and level.
pub const REPORTS_KEPT: usize = 8;
/// The interruptions that one report lists.
pub const INTERRUPTIONS_KEPT: usize = 16;

/// How much a rehearsal does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Level {
    /// Never written.
    Unspecified = 0,
    /// It changes nothing.
    Check = 1,
    /// A temporary database moves to the site and back.
    Canary = 2,
    /// The site serves everything for a while.
    Full = 3,
}

/// What came of a rehearsal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Conclusion {
    /// Never written.
    Unspecified = 0,
    /// It has not ended.
    Running = 1,
    /// Every check and step succeeded.
    Passed = 2,
    /// Nothing failed, but a check was skipped or could not be made.
    Inconclusive = 3,
    /// A check or a step failed.
    Failed = 4,
    /// An operator cancelled it, and everything was moved back.
    Cancelled = 5,
    /// A real site activation ended it.
    Superseded = 6,
}

/// What a check found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum CheckState {
    /// Never written.
    Unspecified = 0,
    /// It holds.
    Passed = 1,
    /// It does not hold.
    Failed = 2,
    /// There is no evidence either way.
    Unknown = 3,
    /// It did not pass, and an operator chose to continue.
    Skipped = 4,
}

/// One check of a rehearsal.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CheckRecord {
    /// Its stable name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Whether it holds.
    #[prost(enumeration = "CheckState", tag = "2")]
    pub state: i32,
    /// What was found.
    #[prost(string, tag = "3")]
    pub found: String,
    /// What to do; empty if it passed.
    #[prost(string, tag = "4")]
    pub advice: String,
}

/// What the site's nodes handled while a rehearsal held.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Load {
    /// The time in which the counters of all of its data nodes were read.
    #[prost(uint64, tag = "1")]
    pub measured_ms: u64,
    /// Messages that were delivered.
    #[prost(uint64, tag = "2")]
    pub deliveries: u64,
    /// All front-end requests.
    #[prost(uint64, tag = "3")]
    pub requests: u64,
    /// The rate in the busiest sample.
    #[prost(uint64, tag = "4")]
    pub peak_deliveries_per_minute: u64,
    /// Deliveries that took longer than one second.
    #[prost(uint64, tag = "5")]
    pub slow_deliveries: u64,
    /// Requests that were rejected for lack of memory or space.
    #[prost(uint64, tag = "6")]
    pub overloads: u64,
}

/// A period in which the site did not serve a database, or in which probes failed.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Interruption {
    /// What did not work.
    #[prost(string, tag = "1")]
    pub what: String,
    /// Milliseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub started_ms: u64,
    /// Until it ended, or until the rehearsal stopped watching.
    #[prost(uint64, tag = "3")]
    pub duration_ms: u64,
}

/// The report of one rehearsal. Times are milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RehearsalRecord {
    /// Counts the reports; 0: it is not stored yet.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The site that is rehearsed.
    #[prost(string, tag = "2")]
    pub site: String,
    /// The primary site at its start.
    #[prost(string, tag = "3")]
    pub home_site: String,
    /// How much it does.
    #[prost(enumeration = "Level", tag = "4")]
    pub level: i32,
    /// What came of it.
    #[prost(enumeration = "Conclusion", tag = "5")]
    pub conclusion: i32,
    /// The same for people.
    #[prost(string, tag = "6")]
    pub outcome: String,
    /// Who asked for it.
    #[prost(string, tag = "7")]
    pub who: String,
    /// 0 for a check.
    #[prost(uint64, tag = "8")]
    pub operation: u64,
    /// Its start.
    #[prost(uint64, tag = "9")]
    pub started_ms: u64,
    /// 0 while it runs.
    #[prost(uint64, tag = "10")]
    pub ended_ms: u64,
    /// Those before its start, and then those of its own measurements.
    #[prost(message, repeated, tag = "11")]
    pub checks: Vec<CheckRecord>,
    /// The mailbox databases that it moves.
    #[prost(uint32, tag = "12")]
    pub databases: u32,
    /// How long it was to hold.
    #[prost(uint64, tag = "13")]
    pub hold_ms: u64,
    /// How long it did.
    #[prost(uint64, tag = "14")]
    pub held_ms: u64,
    /// How long the switch took, if it succeeded.
    #[prost(uint64, optional, tag = "15")]
    pub switch_ms: Option<u64>,
    /// How long the return took, if it succeeded.
    #[prost(uint64, optional, tag = "16")]
    pub return_ms: Option<u64>,
    /// The longest move of a single database.
    #[prost(uint64, tag = "17")]
    pub longest_move_ms: u64,
    /// Only of a full rehearsal.
    #[prost(message, optional, tag = "18")]
    pub load: Option<Load>,
    /// The first [`INTERRUPTIONS_KEPT`].
    #[prost(message, repeated, tag = "19")]
    pub interruptions: Vec<Interruption>,
    /// The number of all.
    #[prost(uint32, tag = "20")]
    pub interruption_count: u32,
}

/// See [`Order::BeginRehearsal`](super::Order::BeginRehearsal).
#[derive(Clone, PartialEq, prost::Message)]
pub struct BeginRehearsal {
    /// Its operation.
    #[prost(message, required, tag = "1")]
    pub operation: BeginOperation,
    /// Its report so far.
    #[prost(message, required, tag = "2")]
    pub record: RehearsalRecord,
}

impl RehearsalRecord {
    /// Whether it has not ended.
    pub fn is_running(&self) -> bool {
        self.conclusion() == Conclusion::Running
    }

    /// Whether it moved databases to the site and back, and passed every check.
    pub fn is_proof(&self) -> bool {
        self.level() != Level::Check && self.conclusion() == Conclusion::Passed
    }
}

pub(super) fn begin<V: StateView>(
    change: &mut Change<'_, V>,
    command: &Command,
    order: &BeginRehearsal,
) -> Ruling<V> {
    let verdict = operations::begin(change, command, &order.operation)?;
    if let Verdict::Done(Outcome::OperationBegun(begun)) = &verdict {
        let known: Vec<RehearsalRecord> = read_table(change.before(), REHEARSALS, "a rehearsal")?;
        add(change, &known, RehearsalRecord { operation: begun.operation, ..order.record.clone() });
    }
    Ok(verdict)
}

/// Stores the report of a check, or updates that of a running rehearsal. Neither takes a row of the audit.
pub(super) fn note<V: StateView>(
    change: &mut Change<'_, V>,
    record: &RehearsalRecord,
) -> Ruling<V> {
    let known: Vec<RehearsalRecord> = read_table(change.before(), REHEARSALS, "a rehearsal")?;
    if record.number == 0 {
        add(change, &known, record.clone());
    } else if known.iter().any(|it| it.number == record.number && it.is_running()) {
        put(change, record);
    } else {
        return Ok(Verdict::was_so());
    }
    Ok(Verdict::Audited)
}

/// The oldest report of the same site and level makes room, unless it is the last proof.
fn add<V: StateView>(
    change: &mut Change<'_, V>,
    known: &[RehearsalRecord],
    record: RehearsalRecord,
) {
    let alike = known.iter().filter(|it| it.site == record.site && it.level == record.level);
    let proof = alike.clone().rfind(|it| it.is_proof()).map(|it| it.number);
    let surplus = (alike.clone().count() + 1).saturating_sub(REPORTS_KEPT);
    for old in alike.filter(|it| Some(it.number) != proof).take(surplus) {
        change.delete(number_key(REHEARSALS, old.number));
    }
    let number = known.last().map_or(1, |last| last.number + 1);
    put(change, &RehearsalRecord { number, ..record });
}

fn put<V: StateView>(change: &mut Change<'_, V>, record: &RehearsalRecord) {
    change.put(number_key(REHEARSALS, record.number), record);
}

/// The operation of the rehearsal in progress.
pub fn running_operation(state: &ControlState) -> Option<&Operation> {
    state.running().find(|known| known.kind() == OperationKind::Rehearse)
}

/// Whether a running operation is a site activation that a rehearsal started. Any other one has ended the rehearsal.
pub fn is_rehearsed_activation(state: &ControlState, operation: &Operation) -> bool {
    operation.kind() == OperationKind::ActivateSite && running_operation(state).is_some()
}

/// Whether this order starts a site activation that is no part of the rehearsal in progress.
pub(super) fn is_real_activation(state: &ControlState, order: &BeginOperation) -> bool {
    let rehearsal = running_operation(state).map(|known| known.operation);
    order.kind() == OperationKind::ActivateSite
        && rehearsal.is_some_and(|rehearsal| parent_of(&order.request_id) != Some(rehearsal))
}

/// A rehearsal does not start during a change of the sites, and moves nothing once it has ended.
pub(super) fn cannot_begin(state: &ControlState, order: &BeginOperation) -> Option<FailedCheck> {
    let failed = |check: &str, value: String, limit: &str| {
        Some(FailedCheck::new(check, order.object.clone(), value, limit))
    };
    if order.kind() == OperationKind::Rehearse {
        if state.dag.version() < DagVersion::REHEARSALS {
            let limit = format!("version {}", DagVersion::REHEARSALS);
            return failed("dag-version", format!("version {}", state.dag.version()), &limit);
        }
        let other = state.running().find(|known| known.object == SITES)?;
        let value = format!("operation {} is running", other.operation);
        return failed("operation-running", value, "no other site operation");
    }
    let parent = parent_of(&order.request_id).filter(|parent| *parent != 0)?;
    state.rehearsals.iter().find(|it| it.operation == parent && !it.is_running())?;
    failed("rehearsal-running", format!("operation {parent} has ended"), "a running rehearsal")
}

/// Ends the rehearsal in progress where it stands, because a site is activated in earnest.
pub(super) fn supersede<V: StateView>(
    change: &mut Change<'_, V>,
    state: &ControlState,
    command: &Command,
) {
    let Some(rehearsal) = running_operation(state) else { return };
    let outcome = format!("{} activated a site meanwhile; nothing was moved back", command.who);
    let parts = state.running().filter(|known| is_rehearsed_activation(state, known));
    for operation in parts.chain([rehearsal]) {
        operations::abort(change, command, operation.clone(), outcome.clone());
    }
    for record in state.rehearsals.iter().filter(|record| record.is_running()) {
        let ended = RehearsalRecord {
            conclusion: Conclusion::Superseded.into(),
            outcome: outcome.clone(),
            ended_ms: command.at_ms.max(1),
            ..record.clone()
        };
        put(change, &ended);
    }
}
