//! The witness's part in databases: the transitions. [`crate::witness`] says which are due.

use alloc::format;

use dag_types::change::Change;
use dag_types::{DatabaseId, NodeId, StateView};

use super::seed::{move_object, none_joins, nothing_runs};
use super::{Ruling, Verdict, put_database, read_state};
use crate::control::command::{Command, PlaceWitness, SetSurvive};
use crate::control::record::{
    COUNTERS, Counters, DatabaseRecord, NodeRecord, ReplicaRecord, Survive,
};
use crate::control::response::FailedCheck;
use crate::control::state::ControlState;
use crate::witness::layout;

/// Gives a new database its choice, and the witness where that takes one.
pub(super) fn equip(
    database: &mut DatabaseRecord,
    asked: Survive,
    nodes: &[NodeRecord],
    counters: &mut Counters,
) {
    database.set_survive(match asked {
        Survive::Unspecified => layout::default_survive(nodes, database),
        asked => asked,
    });
    if let Some((witness, voters)) =
        layout::witness_node(nodes).zip(layout::voters(nodes, database, |_| true, None))
    {
        database.witness = Some(new_log(witness, counters));
        layout::vote_with_witness(database, &voters);
    }
}

/// Without the directory and the spool no mail arrives, so they outlast what any database does.
pub(super) fn raise_directory<V: StateView>(
    change: &mut Change<'_, V>,
    state: &ControlState,
    survive: Survive,
) {
    for database in state.databases.iter().filter(|it| it.serves_all() && it.survive() < survive) {
        put_database(change, &DatabaseRecord { survive: survive.into(), ..database.clone() });
    }
}

pub(super) fn set_survive<V: StateView>(
    change: &mut Change<'_, V>,
    order: &SetSurvive,
) -> Ruling<V> {
    let state = read_state(change)?;
    let mut verdict = Verdict::was_so();
    for after in
        layout::with_survive(&state, order).filter(|it| state.database(it.id()) != Some(it))
    {
        put_database(change, &after);
        verdict = Verdict::changed();
    }
    Ok(verdict)
}

pub(super) fn place<V: StateView>(
    change: &mut Change<'_, V>,
    command: &Command,
    order: &PlaceWitness,
) -> Ruling<V> {
    let state = read_state(change)?;
    let before = &order.before;
    if state.database(before.id()) != Some(before) || before.id() == DatabaseId::CONTROL {
        let subject = format!("database {}", before.database);
        return Err(FailedCheck::new("same-record", subject, "changed", "as it was").into());
    }
    none_joins(&state, before)?;
    nothing_runs(&state, move_object(before.database))?;
    let mut after = DatabaseRecord {
        active_site: order.active_site.clone(),
        reasons: alloc::vec![command.reason.clone()],
        ..before.clone()
    };
    after.witness.take_if(|log| log.node != order.witness);
    if let Some(witness) =
        state.node(NodeId(order.witness)).filter(|node| node.witness && order.renews)
    {
        let mut counters = change.pending_or_before::<Counters>(COUNTERS, "the counters")?;
        after.witness = Some(new_log(witness, &mut counters));
        change.put(COUNTERS, &counters);
    }
    for member in after.replicas.iter_mut().chain(&mut after.witness) {
        member.voter = order.voters.contains(&member.node);
    }
    put_database(change, &after);
    Ok(Verdict::changed())
}

fn new_log(witness: &NodeRecord, counters: &mut Counters) -> ReplicaRecord {
    let replica = counters.next_replica;
    counters.next_replica += 1;
    ReplicaRecord {
        replica,
        node: witness.node,
        store: witness.store.clone(),
        ..ReplicaRecord::default()
    }
}
