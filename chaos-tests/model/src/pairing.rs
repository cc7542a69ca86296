//! The wait for the other site, while leaders change, a copy is removed, and orders are delayed or repeated.
//!
//! Raft is reduced to its guarantee: there is one committed log, and a new leader has all of it. An entry commits on
//! the leader's disk alone, which is less than any real majority. A deposed leader never learns that it is deposed.

use std::collections::BTreeMap;

use dag_types::pairing::{Acknowledger, Order, Record, Response, State, in_two_sites};
use stateright::{Model, Property};

/// The site of each copy.
const SITES: [char; 3] = ['a', 'b', 'b'];
/// The copy that can be removed. The others can lead.
const REMOVABLE: usize = 2;

/// The bounds of the model.
#[derive(Debug, Clone, Copy)]
pub struct Pairing {
    pub writes: u8,
    pub terms: usize,
    /// How often a leader begins to run alone or to pair.
    pub changes: u8,
}

impl Default for Pairing {
    fn default() -> Self {
        Self { writes: 1, terms: 2, changes: 3 }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Leader {
    copy: usize,
    acknowledger: Acknowledger,
    /// Its last entry.
    applied: u64,
    /// What it knows each member of its group to have on disk.
    matched: [Option<u64>; SITES.len()],
}

impl Leader {
    fn confirmed(&self) -> u64 {
        in_two_sites(SITES.iter().zip(self.matched).filter_map(|(site, it)| Some((site, it?))))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct World {
    record: Record,
    /// The last entry on each copy's disk.
    disks: [u64; SITES.len()],
    /// By term. Only the last one can commit.
    leaders: Vec<Leader>,
    /// Every order that was ever proposed, and whether it has been in force.
    orders: BTreeMap<Order, bool>,
    /// The last entry that a client was told about.
    acknowledged: u64,
    was_acknowledged_alone: bool,
    writes: u8,
    changes: u8,
}

impl World {
    /// Whether each site has a copy with everything that was acknowledged.
    fn survives_a_site(&self) -> bool {
        let is_listed = |copy: &usize| *copy != REMOVABLE || self.record.removals == 0;
        let holders =
            (0..SITES.len()).filter(is_listed).filter(|it| self.disks[*it] >= self.acknowledged);
        let sites = Vec::from_iter(holders.map(|copy| SITES[copy]));
        SITES.iter().all(|site| sites.contains(site))
    }

    /// The last leader commits an entry.
    fn commit(&mut self) -> Option<&mut Leader> {
        let leader = self.leaders.last_mut()?;
        leader.applied += 1;
        leader.matched[leader.copy] = Some(leader.applied);
        self.disks[leader.copy] = leader.applied;
        Some(leader)
    }

    fn elect(&mut self, copy: usize) -> Option<()> {
        let previous = self.leaders.last();
        let applied = previous.map_or(0, |it| it.applied);
        let members = previous.map_or([Some(0); SITES.len()], |it| it.matched);
        if self.disks[copy] < applied {
            return None;
        }
        let acknowledger = Acknowledger::new(self.leaders.len() as u64 + 1);
        let matched = members.map(|it| it.and(Some(0)));
        self.leaders.push(Leader { copy, acknowledger, applied, matched });
        self.commit().map(drop)
    }

    fn respond(&mut self, leader: usize, response: fn(u64) -> Response) -> Option<()> {
        let leader = &self.leaders[leader];
        if !leader.acknowledger.may_respond(response(leader.applied), leader.confirmed()) {
            return None;
        }
        self.acknowledged = self.acknowledged.max(leader.applied);
        self.was_acknowledged_alone |= !self.survives_a_site();
        Some(())
    }
}

/// The first number is the leader's position in the list.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Event {
    /// The copy that is elected.
    Elected(usize),
    Written,
    /// The control log no longer lists the removable copy.
    Removed,
    /// The group commits its members without it.
    LeftGroup,
    Replicated(usize, usize),
    Responded(usize),
    RespondedToRetry(usize),
    ProposedAlone(usize),
    BeganPairing(usize),
    ProposedPaired(usize),
    Committed(Order),
    HeardInForce(usize, Order),
}

impl Model for Pairing {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Event>) {
        if world.leaders.len() < self.terms {
            actions.extend((0..REMOVABLE).map(Event::Elected));
        }
        if world.writes < self.writes {
            actions.push(Event::Written);
        }
        actions.push(if world.record.removals == 0 { Event::Removed } else { Event::LeftGroup });
        actions.extend(world.orders.keys().copied().map(Event::Committed));
        for leader in 0..world.leaders.len() {
            actions.extend((0..SITES.len()).map(|copy| Event::Replicated(leader, copy)));
            actions.extend([Event::Responded(leader), Event::RespondedToRetry(leader)]);
            actions.push(Event::ProposedPaired(leader));
            if world.changes < self.changes {
                actions.extend([Event::ProposedAlone(leader), Event::BeganPairing(leader)]);
            }
            let in_force = world.orders.iter().filter(|(_, was_in_force)| **was_in_force);
            actions.extend(in_force.map(|(order, _)| Event::HeardInForce(leader, *order)));
        }
    }

    fn next_state(&self, world: &World, event: Event) -> Option<World> {
        let mut next = world.clone();
        match event {
            Event::Elected(copy) => next.elect(copy)?,
            Event::Written => {
                next.writes += 1;
                next.commit()?;
            }
            Event::Removed => next.record.note_removal(),
            Event::LeftGroup => _ = next.commit()?.matched[REMOVABLE].take()?,
            Event::Replicated(leader, copy) => {
                let leader = &mut next.leaders[leader];
                *leader.matched[copy].as_mut()? = leader.applied;
                next.disks[copy] = next.disks[copy].max(leader.applied);
            }
            Event::Responded(leader) => next.respond(leader, Response::Written)?,
            Event::RespondedToRetry(leader) => next.respond(leader, Response::Unchanged)?,
            Event::ProposedAlone(leader) => {
                next.changes += 1;
                next.orders.insert(next.leaders[leader].acknowledger.propose_alone(), false);
            }
            Event::BeganPairing(leader) => {
                next.changes += 1;
                let leader = &mut next.leaders[leader];
                let removals = u64::from(leader.matched[REMOVABLE].is_none());
                leader.acknowledger.begin_pairing(leader.applied, removals);
            }
            Event::ProposedPaired(leader) => {
                let leader = &next.leaders[leader];
                next.orders.entry(leader.acknowledger.paired(leader.confirmed())?).or_default();
            }
            Event::Committed(order) => {
                let is_in_force = next.record.apply(order);
                *next.orders.get_mut(&order)? |= is_in_force && matches!(order, Order::Alone(_));
            }
            Event::HeardInForce(leader, order) => {
                next.leaders[leader].acknowledger.hear_in_force(order);
            }
        }
        (next != *world).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("a paired database survives either site", |_, world: &World| {
                world.record.state != State::Paired || world.survives_a_site()
            }),
            Property::always("one site acknowledges only after a record", |_, world: &World| {
                let is_recorded = world.orders.values().any(|was_in_force| *was_in_force);
                !world.was_acknowledged_alone || is_recorded || world.record.removals > 0
            }),
            Property::sometimes("it pairs after running alone", |_, world: &World| {
                world.was_acknowledged_alone && world.record.state == State::Paired
            }),
            Property::sometimes("it pairs after a removal", |_, world: &World| {
                world.record.removals > 0 && world.record.state == State::Paired
            }),
        ]
    }
}
