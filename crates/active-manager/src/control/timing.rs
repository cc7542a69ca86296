//! How the timeouts change while the DAG serves. From DAG version 4.
//!
//! ```text
//!  old ── ChangeTimeouts ──► both ── every node has adopted it, and one takeover wait later ──► new
//!   ▲                          │                         SettleTimeouts
//!   └───── ChangeTimeouts ─────┘
//! ```
//! The lease follows from the timeouts, and no node may grant a longer lease than another node would wait for. A node
//! with *both* grants the shorter lease and waits for the longer one, so it is safe beside a node with either. Old
//! and new never meet, because no node has the new timeouts until every node has had both on disk. The wait lets the
//! leases and the answers from before that expire.

use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::Change;
use dag_types::{DagVersion, LogId, Millis, StateView};

use super::apply::{Ruling, Verdict, read_state};
use super::definition::Definition;
use super::record::{DAG, DagRecord, Timeouts};
use super::response::FailedCheck;
use super::state::ControlState;

/// The timeouts of one node.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Timing {
    /// Of the databases and the directory.
    #[prost(message, required, tag = "1")]
    pub database: Timeouts,
    /// Of the control group.
    #[prost(message, required, tag = "2")]
    pub control: Timeouts,
    /// What both are changing to.
    #[prost(message, optional, tag = "3")]
    pub next: Option<Timeouts>,
    /// As [`DagRecord::timeouts_index`].
    #[prost(uint64, tag = "4")]
    pub index: u64,
}

impl Timing {
    /// Those with which a DAG is created or joined.
    pub fn of_definition(definition: &Definition) -> Self {
        let database = definition.database_timeouts.unwrap_or_default();
        Self {
            database,
            control: definition.control_timeouts.unwrap_or_default(),
            next: None,
            index: 0,
        }
    }

    /// Those that the control log prescribes.
    pub fn of(dag: &DagRecord) -> Self {
        Self {
            database: dag.database_timeouts.unwrap_or_default(),
            control: dag.control_timeouts.unwrap_or_default(),
            next: dag.next_timeouts,
            index: dag.timeouts_index,
        }
    }

    /// What the Raft groups use. During a change, a node beats as often as either would and waits as long, so that
    /// the change causes no election.
    pub fn groups(&self) -> Timeouts {
        let (now, next) = (self.database, self.next.unwrap_or(self.database));
        Timeouts {
            heartbeat_ms: now.heartbeat_ms.min(next.heartbeat_ms),
            election_ms_min: now.election_ms_min.max(next.election_ms_min),
            election_ms_max: now.election_ms_max.max(next.election_ms_max),
        }
    }
}

/// See [`Order::SettleTimeouts`](super::Order::SettleTimeouts).
#[derive(Clone, PartialEq, prost::Message)]
pub struct SettleTimeouts {
    /// The entry that began the change.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The stores that have adopted it, in the order of their nodes.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub stores: Vec<Bytes>,
}

impl SettleTimeouts {
    fn of(state: &ControlState) -> Self {
        let stores = state.nodes.iter().map(|node| node.store.clone()).collect();
        Self { index: state.dag.timeouts_index, stores }
    }
}

/// Since when a control leader has known that every node has adopted a change.
#[derive(Debug, Clone, Default)]
pub struct Adoption(Option<(SettleTimeouts, Millis)>);

impl Adoption {
    /// Returns the order that completes the change, once it is due. `all_have_it` includes the nodes of lost sites,
    /// because those may still be serving.
    pub fn due(
        &mut self,
        state: &ControlState,
        all_have_it: bool,
        (now, takeover_wait): (Millis, Millis),
    ) -> Option<SettleTimeouts> {
        state.dag.next_timeouts?;
        let order = SettleTimeouts::of(state);
        self.0.take_if(|(known, _)| *known != order);
        if all_have_it {
            self.0.get_or_insert((order, now));
        }
        self.0.clone().filter(|(_, since)| now >= *since + takeover_wait).map(|(order, _)| order)
    }
}

pub(super) fn change<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    wanted: Timeouts,
) -> Ruling<V> {
    let dag = read_state(change)?.dag;
    if dag.version() < DagVersion::GROWTH || !wanted.problems().is_empty() {
        let limit = format!("valid timeouts, and DAG version {}", DagVersion::GROWTH);
        return Err(FailedCheck::new("timeouts", "dag", format!("{wanted}"), limit).into());
    }
    let is_present = [dag.database_timeouts, dag.control_timeouts] == [Some(wanted); 2];
    let next_timeouts = (!is_present).then_some(wanted);
    if next_timeouts == dag.next_timeouts {
        return Ok(Verdict::was_so());
    }
    change.put(DAG, &DagRecord { next_timeouts, timeouts_index: at.index, ..dag });
    Ok(Verdict::changed())
}

pub(super) fn settle<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    order: &SettleTimeouts,
) -> Ruling<V> {
    let state = ControlState::read(change.before())?;
    // A node that has joined since the leader looked has not adopted the change.
    let is_due =
        |it: &ControlState| it.dag.next_timeouts.is_some() && SettleTimeouts::of(it) == *order;
    let Some(ControlState { dag, .. }) = state.filter(is_due) else { return Ok(Verdict::was_so()) };
    let settled = DagRecord {
        database_timeouts: dag.next_timeouts,
        control_timeouts: dag.next_timeouts,
        next_timeouts: None,
        timeouts_index: at.index,
        ..dag
    };
    change.put(DAG, &settled);
    Ok(Verdict::changed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::Order;
    use crate::scene::Scene;

    const WAIT: Millis = Millis(100);

    #[test]
    fn a_change_completes_one_wait_after_every_node_has_adopted_it() {
        let mut scene = Scene::new("A1 A2 C3w", &[]);
        scene.done(Order::ChangeTimeouts(Timeouts::WAN));
        let both = Timeouts { heartbeat_ms: 150, ..Timeouts::WAN };
        assert_eq!(Timing::of(&scene.control.dag).groups(), both);
        let mut adoption = Adoption::default();
        let mut due = |all, now| adoption.due(&scene.control, all, (Millis(now), WAIT));
        assert_eq!(
            [due(false, 0), due(false, 500), due(true, 600), due(true, 699)],
            [None, None, None, None]
        );
        let order = due(false, 700).unwrap();

        let incomplete = SettleTimeouts { stores: order.stores[1..].to_vec(), ..order.clone() };
        scene.run(Order::SettleTimeouts(incomplete));
        assert_eq!(scene.control.dag.control_timeouts, Some(Timeouts::DEFAULT));
        scene.done(Order::SettleTimeouts(order));
        let timing = Timing::of(&scene.control.dag);
        assert_eq!(
            (timing.control, timing.groups(), timing.next),
            (Timeouts::WAN, Timeouts::WAN, None)
        );
    }

    #[test]
    fn a_change_that_is_cancelled_or_replaced_starts_from_the_beginning() {
        let mut scene = Scene::new("A1 A2 A3", &[]);
        scene.done(Order::ChangeTimeouts(Timeouts::WAN));
        let (first, mut adoption) = (SettleTimeouts::of(&scene.control), Adoption::default());
        adoption.due(&scene.control, true, (Millis(0), WAIT));
        scene.done(Order::ChangeTimeouts(Timeouts::DEFAULT));
        assert_eq!(scene.control.dag.next_timeouts, None);
        scene.done(Order::ChangeTimeouts(Timeouts::WAN));
        assert_eq!(adoption.due(&scene.control, true, (WAIT, WAIT)), None);
        scene.run(Order::SettleTimeouts(first));
        assert_eq!(scene.control.dag.next_timeouts, Some(Timeouts::WAN));
        assert_eq!(
            Scene::of_version(3, "A1", &[]).refused(Order::ChangeTimeouts(Timeouts::WAN)),
            "timeouts"
        );
    }
}
