//! The audit: a row for each order, and for what people did on a node without one.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::{Change, Fault, read};
use dag_types::{LogId, StateView};

use super::apply::{Ruling, Verdict};
use super::command::{
    Command, EndReform, NoteSnapshot, Order, RecordMove, ReformDatabase, SnapshotNote,
};
use super::record::{AUDIT, AuditRow, COUNTERS, Counters, number_key};

/// The action of a change of the DAG's settings.
pub const SET_SETTINGS: &str = "set settings";

const NOTED: u8 = 0x25;

/// Rows that are kept; the oldest goes when one more comes.
pub const ROWS_MAX: u64 = 10_000;

/// See [`Order::NoteEvents`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct NoteEvents {
    /// Where they happened.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// Sixteen bytes: that node's store.
    #[prost(bytes = "bytes", tag = "2")]
    pub store: Bytes,
    /// In the order of their starts and numbers.
    #[prost(message, repeated, tag = "3")]
    pub events: Vec<NotedEvent>,
}

/// One event of a node. Told again, it is not written again.
#[derive(Clone, PartialEq, prost::Message)]
pub struct NotedEvent {
    /// The start of the node in which it happened.
    #[prost(uint64, tag = "1")]
    pub boot_counter: u64,
    /// Counts the events of that start.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// Without its index.
    #[prost(message, required, tag = "3")]
    pub row: AuditRow,
}

/// The last event of a node that has a row.
#[derive(Clone, PartialEq, prost::Message)]
struct LastNoted {
    #[prost(bytes = "bytes", tag = "1")]
    store: Bytes,
    #[prost(uint64, tag = "2")]
    boot_counter: u64,
    #[prost(uint64, tag = "3")]
    number: u64,
}

pub(super) fn note_events<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    order: &NoteEvents,
) -> Ruling<V> {
    let key = number_key(NOTED, order.node);
    let last = read::<V, LastNoted>(change.before(), &key, "the last event of a node")?;
    let last = last.filter(|last| last.store == order.store);
    let mut last = last.map(|last| (last.boot_counter, last.number));
    for NotedEvent { boot_counter, number, row } in &order.events {
        let (boot_counter, number) = (*boot_counter, *number);
        if Some((boot_counter, number)) > last {
            last = Some((boot_counter, number));
            append(change, &AuditRow { index: at.index, ..row.clone() })?;
            change
                .put(key.clone(), &LastNoted { store: order.store.clone(), boot_counter, number });
        }
    }
    Ok(Verdict::Audited)
}

/// Writes the row of an order.
pub(super) fn record<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    command: &Command,
    order: &Order,
    accepted: bool,
) -> Result<(), Fault<V::Error>> {
    let (action, object) = audited(order);
    append(change, &row(at, command, action, object, accepted))
}

pub(super) fn row(
    at: LogId,
    command: &Command,
    action: &str,
    object: String,
    accepted: bool,
) -> AuditRow {
    AuditRow {
        index: at.index,
        at_ms: command.at_ms,
        who: command.who.clone(),
        from: command.from.clone(),
        reason: command.reason.clone(),
        action: action.to_string(),
        object,
        accepted,
        role: command.role.clone(),
        change: command.change.clone(),
        outcome_unknown: false,
    }
}

pub(super) fn append<V: StateView>(
    change: &mut Change<'_, V>,
    row: &AuditRow,
) -> Result<(), Fault<V::Error>> {
    let mut counters = change.pending_or_before::<Counters>(COUNTERS, "the counters")?;
    change.put(number_key(AUDIT, counters.next_audit), row);
    if let Some(oldest) = counters.next_audit.checked_sub(ROWS_MAX) {
        change.delete(number_key(AUDIT, oldest));
    }
    counters.next_audit += 1;
    change.put(COUNTERS, &counters);
    Ok(())
}

/// What the audit calls an order, and what it is about.
fn audited(order: &Order) -> (&'static str, String) {
    let copy = |database: u64, node: u64| format!("database {database} on node {node}");
    match order {
        Order::CreateDag(order) => {
            let name = order.definition.as_ref().map(|definition| definition.name.clone());
            ("create dag", name.unwrap_or_default())
        }
        Order::RegisterBoot(order) => {
            ("register boot", format!("node {} start {}", order.node, order.boot_counter))
        }
        Order::CreateDatabase(order) => ("create database", order.name.clone()),
        Order::SetNodePolicy(order) => ("set node policy", format!("node {}", order.node)),
        Order::SetDatabasePolicy(order) => {
            ("set database policy", format!("database {}", order.database))
        }
        Order::SuspendCopy(order) if order.activation_only => {
            ("suspend activation", copy(order.database, order.node))
        }
        Order::SuspendCopy(order) => ("suspend copy", copy(order.database, order.node)),
        Order::ResumeCopy(order) => ("resume copy", copy(order.database, order.node)),
        Order::SetPreference(order) => ("set preference", format!("database {}", order.database)),
        Order::DrainNode(order) => ("drain", format!("node {}", order.node)),
        Order::UndrainNode(order) => ("undrain", format!("node {}", order.node)),
        Order::SetSettings(_) => (SET_SETTINGS, "dag".into()),
        Order::OpenGate(order) => ("open gate", format!("node {}", order.node)),
        Order::RecordMove(order) => {
            let RecordMove { database, from, to, .. } = order;
            ("move", format!("database {database} from node {from} to node {to}"))
        }
        Order::BeginOperation(order) => ("begin operation", order.object.clone()),
        Order::BeginStep(order) => {
            ("begin step", format!("operation {} step {}", order.operation, order.step))
        }
        Order::EndStep(order) => {
            ("end step", format!("operation {} step {}", order.operation, order.step))
        }
        Order::PlaceVoters(order) => ("place voters", format!("database {}", order.database)),
        Order::EndOperation(order) => ("end operation", format!("operation {}", order.operation)),
        Order::SeedCopy(order) => ("seed copy", copy(order.database, order.node)),
        Order::AdvanceSeed(order) => ("put copy in place", copy(order.database, order.node)),
        Order::EndSeed(order) if order.succeeded => {
            ("admit copy", copy(order.database, order.node))
        }
        Order::EndSeed(order) => ("give seed up", copy(order.database, order.node)),
        Order::UndoSeed(order) => ("undo seed", copy(order.database, order.node)),
        Order::RemoveCopy(order) => ("remove copy", copy(order.database, order.node)),
        Order::RetireNode(order) if order.stays => ("keep node", format!("node {}", order.node)),
        Order::RetireNode(order) => ("retire node", format!("node {}", order.node)),
        Order::PlaceControlVoters(order) => {
            ("place control voters", format!("nodes {:?}", order.nodes))
        }
        Order::RemoveNode(order) => ("remove node", format!("node {}", order.node)),
        Order::AdmitNode(order) => {
            let node = order.node.as_ref().map_or(0, |node| node.node);
            let action = if order.replaces { "replace node" } else { "admit node" };
            (action, format!("node {node}"))
        }
        Order::SettleNode(order) => ("settle node", format!("node {}", order.node)),
        Order::DismissNode(order) => ("dismiss node", format!("node {}", order.node)),
        Order::ReformDatabase(order) => {
            let ReformDatabase { database, node, .. } = order;
            ("form database anew", format!("database {database} from node {node}"))
        }
        Order::RestoreDatabase(order) => {
            let ReformDatabase { database, node, .. } = order.reform.clone().unwrap_or_default();
            ("restore database", format!("database {database} from a snapshot on node {node}"))
        }
        Order::SalvageDatabase(order) => {
            let ReformDatabase { database, node, .. } = order.reform.clone().unwrap_or_default();
            ("salvage database", format!("database {database} from a failed copy on node {node}"))
        }
        Order::RebuildControlCopy(order) => {
            ("rebuild control copy", format!("node {}", order.node))
        }
        Order::ReformFromOldCopy(order) => {
            let ReformDatabase { database, node, .. } = order.reform.clone().unwrap_or_default();
            ("reform database", format!("database {database} from an old copy on node {node}"))
        }
        Order::EndReform(order) => {
            let EndReform { database, generation, .. } = order;
            ("end forming anew", format!("database {database} generation {generation}"))
        }
        Order::RaiseVersion(order) => ("raise version", format!("DAG version {}", order.version)),
        Order::ActivateSite(order) => ("activate site", format!("site {}", order.site)),
        Order::SetSurvive(order) => {
            ("set survive", format!("databases {:?}: {:?}", order.databases, order.survive()))
        }
        Order::PlaceWitness(order) => (
            "place voters",
            format!("database {} on nodes {:?}", order.before.database, order.voters),
        ),
        Order::ConfirmLink(_) => ("confirm link", "lineage".into()),
        Order::EndMerge(order) => ("merge old copies", format!("node {}", order.node)),
        Order::ReleaseOldCopies(_) => ("release old copies", "dag".into()),
        Order::StartSite(order) => ("start site", format!("site {}", order.site)),
        Order::SettleVoters(order) => ("settle voters", format!("database {}", order.database)),
        Order::RemoveDatabase(order) => ("remove database", format!("database {}", order.database)),
        Order::ChangeAccess(order) => {
            let names =
                order.entries.iter().take(3).map(|entry| entry.name.chars().take(80).collect());
            let more =
                (order.entries.len() > 3).then(|| format!("{} names in all", order.entries.len()));
            (order.change().verb(), names.chain(more).collect::<Vec<String>>().join(", "))
        }
        Order::NoteEvents(order) => ("note events", format!("node {}", order.node)),
        Order::SetRestoring(order) => match (order.restoring, order.directory_complete) {
            (true, false) => ("begin restore", "dag".into()),
            (true, true) => ("restore directory", "dag".into()),
            (false, _) => ("end restore", "dag".into()),
        },
        Order::DeferAddresses(order) if order.until_ms == 0 => ("end deferral", "dag".into()),
        Order::DeferAddresses(_) => ("defer addresses", "dag".into()),
        Order::ChangeTimeouts(_) => ("change timeouts", "dag".into()),
        Order::SetPairing(order) => ("set pairing", format!("database {}", order.database)),
        Order::AcceptOneDisk(order) => {
            let action = if order.accepts { "accept one disk" } else { "require two disks" };
            match order.databases[..] {
                [database] => (action, format!("database {database}")),
                _ => (action, "dag".into()),
            }
        }
        Order::SettleTimeouts(_) => ("settle timeouts", "dag".into()),
        Order::SetAddresses(order) => ("set addresses", format!("node {}", order.node)),
        Order::AcceptDifference(order) => ("accept difference", format!("difference {}", order.id)),
        Order::RevokeAcceptance(order) => ("revoke acceptance", format!("difference {}", order.id)),
        Order::ForgetGateway(order) => ("forget gateway", format!("gateway {}", order.name)),
        Order::NoteBackup(order) => {
            ("note backup", format!("repository {}", order.record.repository))
        }
        Order::ForgetBackup(order) => ("forget backup", format!("repository {}", order.repository)),
        Order::FenceDatabase(order) => ("fence database", format!("database {}", order.database)),
        Order::NoteRehearsal(record) => ("note rehearsal", format!("site {}", record.site)),
        Order::BeginRehearsal(order) => ("begin operation", order.operation.object.clone()),
        Order::NoteSnapshot(order) => {
            let action = match order.what() {
                SnapshotNote::Unspecified => "note snapshot",
                SnapshotNote::Taken => "take snapshot",
                SnapshotNote::Deleted => "delete snapshot",
                SnapshotNote::Dropped => "drop snapshot",
                SnapshotNote::Damaged => "snapshot damaged",
            };
            let NoteSnapshot { snapshot, database, node, .. } = order;
            // A caller's text is bounded before it is kept.
            let id: String = snapshot.chars().take(32).collect();
            (action, format!("snapshot {id} of {}", copy(*database, *node)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::state::audit;
    use crate::scene::{Scene, store};

    #[test]
    fn an_event_that_is_told_again_has_one_row() {
        let mut scene = Scene::new("A1", &[]);
        let mut tell = |disk, events: &[(u64, u64)]| {
            let event = |&(boot_counter, number): &(u64, u64)| {
                let object = format!("{disk}.{boot_counter}.{number}");
                let row = AuditRow { action: "read mail".into(), object, ..AuditRow::default() };
                NotedEvent { boot_counter, number, row }
            };
            let events = events.iter().map(event).collect();
            scene.done(Order::NoteEvents(NoteEvents { node: 1, store: store(disk), events }));
        };
        tell(1, &[(5, 1), (5, 2)]);
        tell(1, &[(5, 2), (5, 3), (6, 1)]);
        tell(1, &[(5, 3), (6, 1)]);
        tell(2, &[(1, 1)]);
        let rows = audit(&scene.state, 0, 100).unwrap().into_iter();
        let noted: Vec<_> =
            rows.filter(|row| row.action == "read mail").map(|row| row.object).collect();
        assert_eq!(noted, ["1.5.1", "1.5.2", "1.5.3", "1.6.1", "2.1.1"]);
    }
}
