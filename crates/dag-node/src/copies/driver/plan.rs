//! What a node has to do next, decided from what the control log says and what runs here. Pure.
//!
//! Every decision is made anew at every look, from state alone: there is nothing to remember
//! between two looks, so a crash at any moment loses no step.

use std::collections::{BTreeMap, BTreeSet};

use active_manager::control::{ControlState, DatabaseRecord, ReplicaRecord, move_object};
use active_manager::eligibility;
use dag_types::{Boot, DatabaseId, Generation, LineageChain, NodeId, ReplicaId, Series, StoreId};
use seeding::snapshot::SnapshotId;

use crate::cluster::control_rebuild::RebuiltCopy;
use crate::formation::Formation;

/// Everything that a decision is made from.
pub struct Situation<'a> {
    /// This node.
    pub node: NodeId,
    /// Its store.
    pub store: StoreId,
    /// What was agreed when the DAG was formed.
    pub formation: &'a Formation,
    /// The lineage on its disk.
    pub chain: &'a LineageChain,
    /// The applied control log; none before its first entry.
    pub control: Option<&'a ControlState>,
    /// The copy of the control group that has replaced a failed one here.
    pub rebuilt: Option<RebuiltCopy>,
    /// `control` comes from a copy on this node that works, and not from a peer.
    pub has_own_control: bool,
    /// The term of the last entry of it that was applied when it was read.
    pub read_in: u64,
    /// The copies that run here.
    pub running: &'a BTreeMap<DatabaseId, Running>,
    /// The copies here that have failed, and are not started again.
    pub failed: &'a BTreeMap<DatabaseId, ReplicaId>,
    /// Databases whose copies stand still here: they are suspended, or the best one of all is looked
    /// for.
    pub held: &'a BTreeSet<DatabaseId>,
    /// The greatest start of each node that was seen, with the store it was seen from.
    pub seen: &'a BTreeMap<NodeId, (StoreId, Boot)>,
}

/// A copy that runs here.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Running {
    /// Which.
    pub replica: ReplicaId,
    /// The incarnation of its group.
    pub generation: Generation,
    /// It has voted in no election, and its log is empty.
    pub blank: bool,
    /// It leads, by its own word.
    pub leads: bool,
    /// Its term.
    pub term: u64,
    /// The members that it knows, and whether a change of them is under way.
    pub members: BTreeSet<ReplicaId>,
    /// Those that vote.
    pub voters: BTreeSet<ReplicaId>,
    /// A change of the members is under way.
    pub joint: bool,
    /// The last operation that changed its voters on this node.
    pub voters_placed_by: Option<u64>,
    /// Where it leads: the members whose node has a newer copy that is still catching up as a learner.
    pub outgoing: BTreeSet<ReplicaId>,
}

/// A copy of a group, as it is told to Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The copy.
    pub replica: ReplicaId,
    /// Its node.
    pub node: NodeId,
    /// It is the witness's log.
    pub log_only: bool,
}

/// What has to be done. Each may be repeated without harm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Open the copy that this store was given, or make it where it never was, and start its group.
    Start {
        /// The database.
        database: DatabaseId,
        /// The incarnation of its group.
        generation: Generation,
        /// The copy.
        replica: ReplicaId,
        /// It was built from another copy: it is put in place, and never made of nothing.
        seeded: bool,
        /// The database's folder; empty: the one below the root.
        path: String,
        /// What it is made of, where it is the first of its generation.
        from: Option<Origin>,
    },
    /// There is no copy here: its database went on without it.
    LeftBehind {
        /// The database.
        database: DatabaseId,
        /// The incarnation of its group.
        generation: Generation,
        /// The copy that is to be built.
        replica: ReplicaId,
        /// Why, for people.
        why: String,
    },
    /// Stop and close the copy that runs here: another one took its place, or it was taken away.
    Stop {
        /// The database.
        database: DatabaseId,
    },
    /// Make this copy the first of its group. Only the first of the voters does that, and only
    /// while its copy holds nothing. [`active_manager::founding`] decides whether the others agree.
    Initialize {
        /// The database.
        database: DatabaseId,
        /// All voters.
        voters: Vec<Place>,
    },
    /// Let copies that the control log names receive the log.
    AddLearners {
        /// The database.
        database: DatabaseId,
        /// The copies that the group does not know yet.
        learners: Vec<Place>,
    },
    /// Let exactly these copies vote.
    ChangeVoters {
        /// The database.
        database: DatabaseId,
        /// All voters.
        voters: BTreeSet<ReplicaId>,
    },
    /// Take copies out of the group that the control log does not name any more.
    RemoveLearners {
        /// The database.
        database: DatabaseId,
        /// They vote no longer.
        learners: BTreeSet<ReplicaId>,
    },
    /// Give up the leadership of the control group, in which this node no longer votes.
    LeaveControlToVoters,
    /// Propose the DAG's first entry.
    CreateDag,
    /// Propose the registration of a start that was seen.
    RegisterBoot {
        /// Whose.
        node: NodeId,
        /// From which store.
        store: StoreId,
        /// Which start.
        boot: Boot,
    },
}

/// What the first copy of a generation is made of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The copy that this node had in the generation before.
    Copy(Generation, ReplicaId),
    /// What is readable of a failed copy of this node.
    Salvage(Generation, ReplicaId),
    /// A snapshot of this node.
    Snapshot(SnapshotId),
    /// The old control group where this node formed the new one; else nothing.
    Takeover,
}

impl Origin {
    fn of(record: &ReplicaRecord, generation: Generation) -> Option<Self> {
        let before = match record.from_generation {
            0 => generation.0.saturating_sub(1),
            named => named,
        };
        let snapshot = record.from_snapshot.as_ref().try_into().map(u128::from_be_bytes);
        match (snapshot, record.from_replica) {
            (Ok(id), _) => Some(Self::Snapshot(SnapshotId(id))),
            (_, 0) => None,
            (_, replica) if record.salvaged => {
                Some(Self::Salvage(Generation(before), ReplicaId(replica)))
            }
            (_, replica) => Some(Self::Copy(Generation(before), ReplicaId(replica))),
        }
    }
}

/// Decides everything that is due now.
pub fn decide(situation: &Situation<'_>) -> Vec<Action> {
    let mut actions = Vec::new();
    let changes_group = match situation.rebuilt {
        Some(copy) if situation.chain.allows_control(Generation(copy.generation)) => {
            run_rebuilt_control(situation, copy, &mut actions)
        }
        _ => change_control_group(situation, &mut actions),
    };
    match situation.control {
        None if changes_group => {}
        None => founding(situation, &mut actions),
        Some(state) => {
            let has_failed = situation.failed.contains_key(&DatabaseId::CONTROL);
            let is_current = |it: &&DatabaseRecord| {
                it.id() != DatabaseId::CONTROL || !(changes_group || has_failed)
            };
            for database in state.databases.iter().filter(is_current) {
                for_database(situation, state, database, &mut actions);
            }
            actions.extend(removed(situation, state));
            if leads(situation, DatabaseId::CONTROL) && !changes_group {
                register_boots(situation, state, &mut actions);
            }
        }
    }
    actions
}

/// Stops a failed copy of the control group, and starts its replacement. Gives whether that has yet to catch up: it is
/// empty at first, and must not found a group.
fn run_rebuilt_control(
    situation: &Situation<'_>,
    copy: RebuiltCopy,
    actions: &mut Vec<Action>,
) -> bool {
    let (database, replica) = (DatabaseId::CONTROL, ReplicaId(copy.replica));
    match situation.running.get(&database) {
        Some(running) if running.replica == replica => {
            return !situation.has_own_control || situation.control.is_none();
        }
        Some(_) => actions.push(Action::Stop { database }),
        None => {
            let empty = Copy { replica, seeded: false, path: "", from: None };
            start(situation, database, Generation(copy.generation), empty, actions);
        }
    }
    true
}

/// Stops the copy of a control group that the lineage has left, for ever, and starts that of the new one. Gives
/// whether the new group's state is still to come.
fn change_control_group(situation: &Situation<'_>, actions: &mut Vec<Action>) -> bool {
    let Situation { chain, formation, node, .. } = *situation;
    let Some(series) = chain.control_link().and_then(Series::of) else { return false };
    let database = DatabaseId::CONTROL;
    match situation.running.get(&database) {
        Some(running) if chain.allows_control(running.generation) => {
            return situation
                .control
                .is_none_or(|it| it.control_generation() != running.generation);
        }
        Some(_) => actions.push(Action::Stop { database }),
        None => {
            let joined_it = formation.chain().control_link() == chain.control_link();
            let told = formation.control_replicas().pop().filter(|_| joined_it);
            let replica = told.map_or(series.control_replica(node), |told| told.replica);
            let copy = Copy { replica, seeded: false, path: "", from: Some(Origin::Takeover) };
            start(situation, database, series.generation(), copy, actions);
        }
    }
    true
}

/// Copies whose database was removed: it comes into the control log together with the ids of its copies.
fn removed(situation: &Situation<'_>, state: &ControlState) -> impl Iterator<Item = Action> {
    let gone = situation.running.iter().filter(|(database, running)| {
        **database != DatabaseId::CONTROL
            && state.database(**database).is_none()
            && running.replica.0 < state.next_replica
    });
    gone.map(|(database, _)| Action::Stop { database: *database })
}

/// Before the control log has its first entry, what was agreed says who the copies are.
fn founding(situation: &Situation<'_>, actions: &mut Vec<Action>) {
    let replicas = situation.formation.control_replicas();
    let Some(own) = replicas.iter().find(|copy| copy.node == situation.node) else { return };
    let database = DatabaseId::CONTROL;
    match situation.running.get(&database) {
        None => {
            let copy = Copy { replica: own.replica, seeded: false, path: "", from: None };
            start(situation, database, Generation::FIRST, copy, actions);
        }
        Some(running) if running.blank => {
            if situation.formation.first_voter() == Some(situation.node) {
                let voters = replicas.iter().filter(|copy| copy.voter);
                let place = |copy: &active_manager::control::FoundingReplica| Place {
                    replica: copy.replica,
                    node: copy.node,
                    log_only: false,
                };
                actions.push(Action::Initialize { database, voters: voters.map(place).collect() });
            }
        }
        Some(running) if running.leads && !situation.formation.joined() => {
            actions.push(Action::CreateDag);
        }
        Some(_) => {}
    }
}

fn for_database(
    situation: &Situation<'_>,
    state: &ControlState,
    record: &DatabaseRecord,
    actions: &mut Vec<Action>,
) {
    let database = record.id();
    let running = situation.running.get(&database);
    // A copy lives and dies with the store that it was made on: a wiped node has another store,
    // and never makes the copies anew that its old one had.
    let own = record.member_on(situation.node).filter(|own| own.store() == situation.store);
    if state.is_fenced(database) {
        return match (own, running) {
            (_, Some(_)) => actions.push(Action::Stop { database }),
            (Some(own), None) if !record.is_witness(own.id()) => {
                left_behind(situation, record, own, "its database is fenced", actions);
            }
            _ => {}
        };
    }
    let own = match (own, running) {
        (Some(own), Some(running))
            if running.replica == own.id() && !situation.held.contains(&database) =>
        {
            own
        }
        (_, Some(_)) if situation.held.contains(&database) => {
            return actions.push(Action::Stop { database });
        }
        (Some(_), None) if situation.held.contains(&database) => return,
        (Some(own), None) if own.left_behind => {
            return left_behind(situation, record, own, &own.unfit, actions);
        }
        (Some(own), None) => {
            return start(
                situation,
                database,
                record.generation(),
                Copy::of(own, record.generation()),
                actions,
            );
        }
        (_, Some(running)) if database != DatabaseId::CONTROL && is_gone(state, running) => {
            return actions.push(Action::Stop { database });
        }
        _ => return,
    };
    let running = running.expect("it runs, or it would have been started");
    let first = record.replicas.first().is_some_and(|first| first.id() == own.id());
    let never_formed = record.generation() == Generation::FIRST && running.blank;
    if never_formed && first && database != DatabaseId::CONTROL {
        // A witness joins once the group has a seal key, and the others get their votes together with it.
        let voters =
            places(record, |copy| if record.witness.is_some() { copy == own } else { copy.voter });
        actions.push(Action::Initialize { database, voters });
    } else if running.leads {
        // A new leader of the control group may not have applied what its own log holds of its
        // members: it changes them only once an entry of its own term is behind the state.
        let level = database != DatabaseId::CONTROL || situation.read_in == running.term;
        let change = members(state, record, running).or_else(|| demoted(state, record, running));
        actions.extend(change.filter(|_| level));
    }
}

/// Raft lets a leader stay in office after it has lost its vote. A move hands a database over
/// itself, but no operation does that for the control group.
fn demoted(state: &ControlState, record: &DatabaseRecord, running: &Running) -> Option<Action> {
    let is_settled = !running.joint && state.running().next().is_none();
    let is_learner = !running.voters.contains(&running.replica);
    (record.id() == DatabaseId::CONTROL && is_settled && is_learner)
        .then_some(Action::LeaveControlToVoters)
}

/// Whether a running copy that the control log does not name has left its place. A control log that has not given
/// out its ID yet, or in which it is still being built, is only behind.
fn is_gone(state: &ControlState, running: &Running) -> bool {
    running.replica.0 < state.next_replica
        && state.seeds.iter().all(|seed| seed.replica() != running.replica)
}

fn places(record: &DatabaseRecord, wanted: impl Fn(&ReplicaRecord) -> bool) -> Vec<Place> {
    let wanted = record.members().filter(|copy| wanted(copy));
    wanted
        .map(|copy| Place {
            replica: copy.id(),
            node: copy.node(),
            log_only: record.is_witness(copy.id()),
        })
        .collect()
}

/// What the leader of a group has to change about its members, one thing at a time: copies join as
/// learners, then the voters are changed at once, then those leave that the control log does not
/// name any more. A copy that is replaced keeps its vote until the new one is admitted.
fn members(state: &ControlState, record: &DatabaseRecord, running: &Running) -> Option<Action> {
    let database = record.id();
    // Somebody gave out ids that this control log does not know: it is behind.
    if running.members.iter().any(|member| member.0 >= state.next_replica) {
        return None;
    }
    // Of what was left behind there is no copy to send anything to. Where an earlier leader left the voters
    // in the middle of a change, this ends the change, too: else each would wait for the other.
    let learners =
        places(record, |copy| !running.members.contains(&copy.id()) && !copy.left_behind);
    if !learners.is_empty() {
        return Some(Action::AddLearners { database, learners });
    }
    if database == DatabaseId::CONTROL && hands_on_later(state, record, running) {
        return None;
    }
    if state.joining(database).next().is_some() {
        return None;
    }
    let named: BTreeSet<ReplicaId> = record.members().map(ReplicaRecord::id).collect();
    // A failed copy of the control group stays a member, with its vote, until its replacement has caught up.
    let is_rebuilt = database == DatabaseId::CONTROL && record.replicas.iter().any(|it| it.rebuilt);
    let stays = |member: &ReplicaId| is_rebuilt && running.outgoing.contains(member);
    let left = running.members.difference(&named).filter(|member| !stays(member));
    let left: BTreeSet<ReplicaId> = left.copied().collect();
    let voting = record.voters();
    let voters: BTreeSet<ReplicaId> = voting.clone().map(ReplicaRecord::id).collect();
    let admitted = voting.clone().any(|copy| copy.seeded && !running.voters.contains(&copy.id()));
    // A move to another site changes the voters of its database before the record says so.
    let object = move_object(database.0);
    let moves = state.running().any(|known| known.object == object);
    // A voter that the move has just taken out would look like a seeded copy that still lacks its vote.
    if state.running().any(|known| Some(known.operation) == running.voters_placed_by) {
        return None;
    }
    // What a step of a move, or an earlier leader, left in the middle of a change is ended here: both
    // sets of a joint membership would be needed for ever.
    let only_waits =
        voters.len() == running.voters.len() && running.voters.difference(&voters).all(stays);
    let differ = !only_waits || running.joint;
    // A move may have ended with the site that it led to; its new voters would never agree.
    let is_lost = |copy: &ReplicaRecord| !state.is_started(state.site_of(copy.node()));
    if record.witness.is_none()
        && voting.clone().any(|copy| is_lost(copy) && !running.voters.contains(&copy.id()))
    {
        return None;
    }
    if differ && (!moves || voters != running.voters && (admitted || !left.is_empty())) {
        return Some(Action::ChangeVoters { database, voters });
    }
    let leaves = !left.is_empty() && !running.joint;
    leaves.then_some(Action::RemoveLearners { database, learners: left })
}

/// Whether a node's lost store still has a vote that its new one is to get: both change in one step.
fn hands_on_later(state: &ControlState, record: &DatabaseRecord, running: &Running) -> bool {
    state.nodes.iter().filter(|node| node.replaced != 0).any(|node| {
        let votes = record.replica_on(node.id()).is_some_and(|copy| copy.voter);
        !votes && running.voters.contains(&ReplicaId(node.replaced))
    })
}

/// A copy to start.
struct Copy<'a> {
    replica: ReplicaId,
    seeded: bool,
    path: &'a str,
    from: Option<Origin>,
}

impl<'a> Copy<'a> {
    fn of(record: &'a ReplicaRecord, generation: Generation) -> Self {
        let from = Origin::of(record, generation);
        Self { replica: record.id(), seeded: record.seeded, path: &record.path, from }
    }
}

fn start(
    situation: &Situation<'_>,
    database: DatabaseId,
    generation: Generation,
    copy: Copy<'_>,
    actions: &mut Vec<Action>,
) {
    let Copy { replica, seeded, path, from } = copy;
    if situation.failed.get(&database) != Some(&replica) {
        let path = path.to_owned();
        actions.push(Action::Start { database, generation, replica, seeded, path, from });
    }
}

fn left_behind(
    situation: &Situation<'_>,
    record: &DatabaseRecord,
    own: &ReplicaRecord,
    why: &str,
    actions: &mut Vec<Action>,
) {
    if situation.failed.get(&record.id()) != Some(&own.id()) {
        let (database, generation) = (record.id(), record.generation());
        let why = why.to_owned();
        actions.push(Action::LeftBehind { database, generation, replica: own.id(), why });
    }
}

fn leads(situation: &Situation<'_>, database: DatabaseId) -> bool {
    situation.running.get(&database).is_some_and(|running| running.leads)
}

/// The control group's leader registers the starts that it has seen: its own, and those that nodes
/// opened their streams with.
fn register_boots(situation: &Situation<'_>, state: &ControlState, actions: &mut Vec<Action>) {
    let starts = eligibility::unregistered_starts(state, situation.seen).into_iter();
    let register = |(node, store, boot)| Action::RegisterBoot { node, store, boot };
    actions.extend(starts.map(register));
}

#[cfg(test)]
#[path = "plan_test.rs"]
mod tests;
