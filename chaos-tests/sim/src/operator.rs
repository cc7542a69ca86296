//! Whoever runs the DAG: asks for operations while faults come and go, at whichever node leads the control
//! group, as `dagctl` does; and what must be true of all this.
//!
//! | rule | what is broken |
//! | --- | --- |
//! | O1 | a step of an operation was carried out twice |
//! | O2 | a step was carried out for a control leader after one of a later term had sent one |
//! | O3 | an operation stays running though everything is healed |
//! | I16 | a database moved twice for balance within the block time |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use active_manager::control::{ControlState, OperationKind, OperationState};
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_types::DatabaseId;
use history::journal::{Event, StepState};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use crate::calls::{AdminClient, Calls};
use crate::dice::Dice;
use crate::nemesis::{Fault, Planned};
use crate::schedule::Weather;
use crate::seeds::Wished;
use crate::shape::{
    DATA_NODES, FIRST_DATABASE, LAST_DATABASE, NODES, SITES, SPARE, WITNESS, addresses,
    mailbox_databases, name_of, site,
};
use crate::world::World;

/// A database moves for balance at most once in this time.
pub const MOVE_BLOCK_MS: u64 = 20_000;
/// How long it may take after healing until every operation is over. A slow seed that was asked for under the faults
/// may begin only then, and start from a newer checkpoint three times.
const OVER_MS: u64 = 300_000;
/// How long a node is silent before another disk takes its place.
const SILENT_MS: u64 = 12_000;
/// After how long something is asked for again that was not taken.
const AGAIN_MS: u64 = 6_000;
/// How long whoever asks goes on asking.
const PATIENCE: Duration = Duration::from_secs(15);

/// Something that is asked for, and when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Asked {
    /// From the beginning of the faults.
    pub at_ms: u64,
    /// What.
    pub what: What,
}

/// What is asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum What {
    /// A database becomes active on the other node of its site.
    Move {
        /// Which.
        database: u64,
    },
    /// A database becomes active in the other site, where the majority of its voters stands from then on.
    MoveSite {
        /// Which.
        database: u64,
    },
    /// Everything that is active on a node goes to others.
    Drain {
        /// Which.
        node: u64,
    },
    /// Every database goes back to its preferred copy.
    Balance,
    /// A node is taken out of service for a while, as for an upgrade.
    Maintain {
        /// Which.
        node: u64,
        /// For how long.
        for_ms: u64,
    },
    /// A node that was none of the DAG's joins it.
    Join,
    /// It leaves again.
    Remove,
    /// A node's disk is lost, and an empty one takes its place.
    Replace {
        /// Which.
        node: u64,
    },
    /// A database that lost its majority goes on from the best copy, where that loses nothing.
    Reform {
        /// Which.
        database: u64,
    },
    /// The copies of a database move to another folder, one after the other.
    MovePath {
        /// Which.
        database: u64,
        /// Its folder is below this one from then on.
        volume: u64,
        /// The nodes whose copies move; none: all.
        nodes: Vec<u64>,
    },
    /// A snapshot of a copy is taken, to be kept.
    Snapshot {
        /// Of which database.
        database: u64,
        /// Of which node's copy.
        node: u64,
    },
    /// A copy is built anew beside the old one, under a new replica id.
    Reseed {
        /// Of which database.
        database: u64,
        /// Where.
        node: u64,
        /// Everything is sent, also what the old copy has.
        whole: bool,
        /// Bytes a second; 0: no limit.
        limit: u64,
    },
}

impl What {
    /// Whether a copy of a database is built anew by it, while the old one is sound.
    pub fn rebuilds(&self, rebuilt: u64) -> bool {
        match self {
            Self::Reseed { database, .. } | Self::MovePath { database, .. } => *database == rebuilt,
            _ => false,
        }
    }
}

/// Runs in which a node joins, in a thousand.
const MEMBERS: u64 = 300;
/// Runs in which a node is replaced.
const REPLACED: u64 = 200;

/// Runs with a database of two copies in which one of its nodes is replaced.
const HALVED: u64 = 600;

/// Draws what is asked for in a run. `harmed`: the node whose disk may lose what it had, where there is one: no
/// other one may lose its disk as well. `pair`: the nodes of a database that has only those two.
pub fn draw(dice: &mut Dice, within_ms: u64, harmed: Option<u64>, pair: &[u64]) -> Vec<Asked> {
    let halved = !pair.is_empty() && harmed.is_none_or(|node| pair.contains(&node));
    let replaced = dice.chance(if halved { HALVED } else { REPLACED }).then(|| {
        let any = if halved { *dice.pick(pair) } else { dice.between(1, NODES) };
        harmed.unwrap_or(any)
    });
    // Whose copy moves has no vote meanwhile, and one that is lost on another node would be one too many.
    let lossy = harmed.or(replaced).into_iter();
    let movable: Vec<u64> = lossy.filter(|node| *node != WITNESS).collect();
    let count = dice.between(3, 8);
    let mut asked: Vec<Asked> = (0..count)
        .map(|_| {
            let at_ms = dice.between(500, within_ms - 5_000);
            let database = dice.between(FIRST_DATABASE, LAST_DATABASE);
            let node = dice.between(1, DATA_NODES);
            let what = match dice.below(11) {
                0 => What::Drain { node },
                1 => What::Balance,
                2 => What::MoveSite { database },
                3 => What::Maintain { node, for_ms: dice.between(5_000, 20_000) },
                4 => {
                    let (volume, nodes) = (dice.between(1, 2), movable.clone());
                    What::MovePath { database, volume, nodes }
                }
                5 | 6 => What::Snapshot { database, node },
                _ => What::Move { database },
            };
            Asked { at_ms, what }
        })
        .collect();
    if dice.chance(MEMBERS) {
        let at_ms = dice.between(500, within_ms / 2);
        asked.push(Asked { at_ms, what: What::Join });
        if dice.chance(500) {
            asked.push(Asked { at_ms: dice.between(at_ms, within_ms), what: What::Remove });
        }
    }
    if let Some(node) = replaced {
        let at_ms = dice.between(500, within_ms / 2);
        asked.push(Asked { at_ms, what: What::Replace { node } });
    }
    asked.sort_by_key(|asked| asked.at_ms);
    asked
}

/// The node whose disk is lost and replaced, where one is.
pub fn replaced(asked: &[Asked]) -> Option<u64> {
    asked.iter().find_map(|asked| match asked.what {
        What::Replace { node } => Some(node),
        _ => None,
    })
}

/// Draws who gives a lost site up by hand, before the databases go on by themselves.
pub fn give_up(dice: &mut Dice, faults: &[Planned], weather: &Weather) -> Vec<Asked> {
    let wait = weather.outlasting_ms();
    let lost = |planned: &&Planned| {
        let site = matches!(planned.fault, Fault::CrashSite { .. } | Fault::Blackout { .. });
        site && planned.for_ms > wait
    };
    let mut asked = Vec::new();
    for planned in faults.iter().filter(lost) {
        if dice.chance(500) {
            let at_ms = planned.at_ms + dice.between(wait, planned.for_ms);
            let database = dice.between(FIRST_DATABASE, LAST_DATABASE);
            asked.push(Asked { at_ms, what: What::Reform { database } });
        }
    }
    asked
}

/// What is known of operations.
#[derive(Default)]
pub struct Operations {
    /// Steps that were carried out.
    begun: BTreeSet<(u64, u64)>,
    /// The greatest control term that had a step carried out, for each operation.
    terms: BTreeMap<u64, u64>,
    /// When each database moved for balance, by the control log.
    balanced: BTreeMap<(u32, u64), BTreeSet<u64>>,
    /// The control log's state of each node that was looked at.
    seen: BTreeMap<u64, Arc<ControlState>>,
    /// Wishes so far.
    wished: u64,
    /// What is asked for until it is taken: when it was sent last, and the answer.
    wants: Vec<(u64, Order, Answer)>,
    /// Drains that were not answered yet, by their nodes.
    drains: BTreeMap<u64, Answer>,
    /// Operations that were carried through.
    through: BTreeSet<u64>,
    /// How many there were of each kind.
    pub done: BTreeMap<String, u64>,
}

/// What the operator is told; none where nobody answers.
type Answer = oneshot::Receiver<Result<(), Option<Problem>>>;

/// What the operator sends.
#[derive(Debug, Clone)]
enum Order {
    Move(api::MoveDatabaseRequest),
    Start(api::StartOperationRequest),
    Join(api::JoinNodeRequest),
    Remove(api::RemoveNodeRequest),
    Reform(api::ReformDatabaseRequest),
    Path(api::MovePathRequest),
    Change(api::ChangeActivationRequest),
    Timeouts(api::ChangeTimeoutsRequest),
}

impl Order {
    /// Sends it to whichever node leads the control group.
    async fn send(self, calls: Calls) -> Result<(), Option<Problem>> {
        macro_rules! at_leader {
            ($call:ident, $request:ident) => {{
                let ask = |mut leader: AdminClient| {
                    let request = $request.clone();
                    async move { leader.$call(request).await }
                };
                calls.at_leader(PATIENCE, ask).await.map(drop)
            }};
        }
        match self {
            Self::Move(request) => at_leader!(move_database, request),
            Self::Start(request) => at_leader!(start_operation, request),
            Self::Join(request) => at_leader!(join_node, request),
            Self::Remove(request) => at_leader!(remove_node, request),
            Self::Reform(request) => at_leader!(reform_database, request),
            Self::Path(request) => at_leader!(move_path, request),
            Self::Change(request) => at_leader!(change_activation, request),
            Self::Timeouts(request) => at_leader!(change_timeouts, request),
        }
    }

    /// The same with the id by which a repetition finds what it began.
    fn under(mut self, id: &str) -> Self {
        match &mut self {
            Self::Move(api::MoveDatabaseRequest { request_id, .. })
            | Self::Start(api::StartOperationRequest { request_id, .. })
            | Self::Join(api::JoinNodeRequest { request_id, .. })
            | Self::Remove(api::RemoveNodeRequest { request_id, .. })
            | Self::Reform(api::ReformDatabaseRequest { request_id, .. })
            | Self::Path(api::MovePathRequest { request_id, .. }) => id.clone_into(request_id),
            Self::Change(_) | Self::Timeouts(_) => {}
        }
        self
    }
}

impl World {
    /// Sends out what is asked for.
    pub fn ask_for(&mut self, asked: &Asked) {
        use api::change_activation_request::Change;
        use api::start_operation_request::What as Start;
        let start = |what| api::StartOperationRequest { what: Some(what), ..Default::default() };
        let order = match asked.what {
            What::Reseed { database, node, whole, limit } => {
                let database = DatabaseId(database);
                return self.want_seed(Wished { database, node, whole, limit });
            }
            What::Move { database } => {
                let database = DatabaseId(database);
                let Some(active) = self.serving(database) else { return };
                // The other node of the same site; the spare one has no partner, and the DAG chooses.
                let to_node = if active == SPARE { 0 } else { ((active - 1) ^ 1) + 1 };
                let database_name = name_of(database);
                Order::Move(api::MoveDatabaseRequest {
                    database_name,
                    to_node,
                    ..Default::default()
                })
            }
            What::MoveSite { database } => {
                let database = DatabaseId(database);
                let Some(active) = self.serving(database) else { return };
                let to_site = SITES[1 - site(active) as usize].to_owned();
                let database_name = name_of(database);
                Order::Move(api::MoveDatabaseRequest {
                    database_name,
                    to_site,
                    ..Default::default()
                })
            }
            What::Drain { node } => {
                let evacuate = api::EvacuateNode { node_id: node, ..Default::default() };
                Order::Start(start(Start::Evacuate(evacuate)))
            }
            What::Balance => Order::Start(start(Start::Rebalance(api::Rebalance {}))),
            What::Maintain { node, .. } => Order::Change(api::ChangeActivationRequest {
                change: Some(Change::DrainNode(node)),
                ..Default::default()
            }),
            What::Join => {
                self.start(SPARE);
                return self.want(join(SPARE, api::JoinKind::New));
            }
            What::Remove => {
                let remove = api::RemoveNodeRequest { node_id: SPARE, ..Default::default() };
                return self.want(Order::Remove(remove));
            }
            What::Reform { database } => {
                let database_name = name_of(DatabaseId(database));
                Order::Reform(api::ReformDatabaseRequest { database_name, ..Default::default() })
            }
            What::MovePath { database, volume, ref nodes } => {
                let request = api::MovePathRequest {
                    database_name: name_of(DatabaseId(database)),
                    path: format!("/volume-{volume}/copies/{database}"),
                    node_ids: nodes.clone(),
                    ..Default::default()
                };
                return self.want(Order::Path(request));
            }
            What::Snapshot { database, node } => {
                return self.take_snapshot(DatabaseId(database), node);
            }
            What::Replace { node } => {
                if self.nodes[&node].life.is_some() && !self.has_an_only_copy(node) {
                    self.stop(node, true);
                    self.exchange_disk(node);
                    self.replacing = Some((self.now_ms + SILENT_MS, node));
                }
                return;
            }
        };
        if let What::Maintain { node, for_ms } = asked.what {
            self.undrains.push((self.now_ms + for_ms, node));
        }
        let order = self.numbered(order);
        let answer = self.send(order);
        if let What::Maintain { node, .. } = asked.what {
            self.operations.drains.insert(node, answer);
        }
    }

    /// Whether some database has no other copy than that of this node: nobody takes such a disk away.
    fn has_an_only_copy(&self, node: u64) -> bool {
        // A node that is cut off has not heard of the last change.
        let known = self.nodes.values().filter_map(|node| node.running()?.control());
        let state = known.max_by_key(|state| state.next_replica);
        state.iter().flat_map(|state| &state.databases).any(|database| {
            let mut sound = database.replicas.iter().filter(|copy| copy.unfit.is_empty());
            sound.next().is_some_and(|copy| copy.node == node) && sound.next().is_none()
        })
    }

    /// Asks until it is taken: what forbids it passes.
    fn want(&mut self, order: Order) {
        let order = self.numbered(order);
        self.want_again(order);
    }

    /// Asks under the same id: what was begun is found, though its answer was lost.
    fn want_again(&mut self, order: Order) {
        let answer = self.send(order.clone());
        self.operations.wants.push((self.now_ms, order, answer));
    }

    /// Goes on with what takes its time: asks again, and brings nodes back.
    pub fn watch_wants(&mut self) {
        if let Some((_, node)) = self.replacing.take_if(|(at, _)| *at <= self.now_ms) {
            self.start(node);
            self.take_place(node);
        }
        // Of two orders that both wait for a leader the second may be carried out first.
        let drains = &mut self.operations.drains;
        drains.retain(|_, answer| matches!(answer.try_recv(), Err(TryRecvError::Empty)));
        let due = |(at, node): &mut (u64, u64)| *at <= self.now_ms && !drains.contains_key(node);
        for (_, node) in self.undrains.extract_if(.., due).collect::<Vec<_>>() {
            let change = Some(api::change_activation_request::Change::UndrainNode(node));
            self.want(Order::Change(api::ChangeActivationRequest { change, ..Default::default() }));
        }
        let now = self.now_ms;
        for (at, order, mut answer) in std::mem::take(&mut self.operations.wants) {
            // A node that did not join, as its site had too few others, need not leave.
            let gone = |problem: &Problem| {
                problem.reason == Reason::NodeNotFound && matches!(order, Order::Remove(_))
            };
            match answer.try_recv() {
                Ok(Ok(())) => {}
                Ok(Err(Some(problem))) if gone(&problem) && !self.joins() => {}
                Err(TryRecvError::Empty) => self.operations.wants.push((at, order, answer)),
                _ if at + AGAIN_MS > now => {
                    // Not yet: its answer is kept as one that failed.
                    let (_, failed) = oneshot::channel();
                    self.operations.wants.push((at, order, failed));
                }
                _ => self.want_again(order),
            }
        }
    }

    /// Whether a node is to join the DAG, and was not taken yet.
    fn joins(&self) -> bool {
        self.operations.wants.iter().any(|(_, order, _)| matches!(order, Order::Join(_)))
    }

    /// Whether nothing is asked for any more that was not taken.
    pub fn is_content(&self) -> bool {
        let waits = self.operations.wants.is_empty() && self.undrains.is_empty();
        waits && self.replacing.is_none()
    }

    /// An empty disk takes the place of a node's, as soon as the others take it for gone.
    pub fn replace(&mut self, node: u64) {
        self.ask_for(&Asked { at_ms: 0, what: What::Replace { node } });
    }

    /// The store that a node runs from is to take the place of its last one.
    pub fn take_place(&mut self, node: u64) {
        self.want(join(node, api::JoinKind::Replace));
    }

    /// Asks for the timeouts of this profile.
    pub fn change_timeouts(&mut self, name: &str) {
        let timeouts = Some(api::TimeoutShape { name: name.into(), ..Default::default() });
        self.want(Order::Timeouts(api::ChangeTimeoutsRequest { timeouts, ..Default::default() }));
    }

    /// Asks for a new site with the spare node.
    pub fn add_site(&mut self, site: &str) {
        let Order::Join(request) = join(SPARE, api::JoinKind::New) else { return };
        self.want(Order::Join(api::JoinNodeRequest {
            site: site.into(),
            new_site: true,
            ..request
        }));
    }

    /// Asks for that site to be removed.
    pub fn remove_site(&mut self) {
        let request =
            api::RemoveNodeRequest { node_id: SPARE, with_site: true, ..Default::default() };
        self.want(Order::Remove(request));
    }

    /// Asks for a database to become active on another node than now.
    pub fn move_away(&mut self, database: DatabaseId) {
        self.ask_for(&Asked { at_ms: 0, what: What::Move { database: database.0 } });
    }

    fn numbered(&mut self, order: Order) -> Order {
        self.operations.wished += 1;
        order.under(&format!("wish-{}", self.operations.wished))
    }

    fn send(&mut self, order: Order) -> Answer {
        self.trace.tell(format!("the operator asks for {order:?}"));
        let (calls, trace) = (self.calls.clone(), self.trace.clone());
        let (done, answer) = oneshot::channel();
        self.spawn_client(async move {
            let what = order.send(calls).await;
            trace.tell(format!("the operator is told {what:?}"));
            drop(done.send(what));
        });
        answer
    }

    /// A node said something of a step.
    pub fn note_step(&mut self, node: u64, event: &Event) {
        let Event::Step { operation, step, term, state, .. } = *event else { return };
        if state != StepState::Begun {
            return;
        }
        if !self.operations.begun.insert((operation, step)) {
            self.find(format!(
                "O1: node {node} carried step {step} of operation {operation} out again"
            ));
        }
        let newest = self.operations.terms.entry(operation).or_default();
        if term < *newest {
            let newest = *newest;
            self.find(format!(
                "O2: node {node} carried step {step} of operation {operation} out for the control \
                 leader of term {term}, and one of term {newest} had sent a step"
            ));
        } else {
            *newest = term;
        }
    }

    /// Looks at what the control log says of moves, where a node has applied more of it.
    pub fn watch_operations(&mut self) {
        for id in 1..=NODES {
            let Some(state) = self.nodes[&id].running().and_then(|node| node.control()) else {
                continue;
            };
            let before = self.operations.seen.insert(id, state.clone());
            if !before.is_some_and(|before| Arc::ptr_eq(&before, &state)) {
                self.note_balance(&state);
                self.note_done(&state);
                self.note_seeds(&state);
            }
        }
    }

    fn note_done(&mut self, state: &ControlState) {
        let Operations { through, done, .. } = &mut self.operations;
        let ended = state.operations.iter().filter(|known| known.state() == OperationState::Done);
        for known in ended.filter(|known| through.insert(known.operation)) {
            *done.entry(format!("{:?}", known.kind())).or_default() += 1;
        }
    }

    fn note_balance(&mut self, state: &ControlState) {
        for database in mailbox_databases() {
            let at = state.database_policy(database).last_move_ms;
            // Sites that go on apart balance apart.
            let moves = self
                .operations
                .balanced
                .entry((state.control_generation().0, database.0))
                .or_default();
            if at == 0 || !moves.insert(at) {
                continue;
            }
            // A person who has its folder changed accepts the hand-over.
            let accepted = state.operations.iter().any(|known| {
                let begun = known.begun.as_ref().map_or(0, |begun| begun.at_ms);
                let during = begun <= at && (known.ended_ms == 0 || at <= known.ended_ms);
                known.kind() == OperationKind::MovePath && during
            });
            let before = moves.range(..at).next_back().copied().filter(|_| !accepted);
            let since = before.map(|before| at - before);
            if since.is_some_and(|since| since < state.settings.move_block_ms) {
                self.find(format!(
                    "I16: database {database} moved for balance {} ms after it last did, and the \
                     block time is {} ms",
                    since.unwrap_or_default(),
                    state.settings.move_block_ms
                ));
            }
        }
    }
}

fn join(node: u64, kind: api::JoinKind) -> Order {
    let [peer_address, api_address, admin_address] = addresses(node);
    Order::Join(api::JoinNodeRequest {
        kind: kind.into(),
        name: format!("node{node}"),
        site: SITES.get(site(node) as usize).copied().unwrap_or_default().to_owned(),
        node_id: node,
        peer_address,
        api_address,
        admin_address,
        ..api::JoinNodeRequest::default()
    })
}

/// The operations that run, in the words of the control log.
pub fn running(world: &World) -> Vec<String> {
    let leader = world.serving(DatabaseId::CONTROL);
    let state = leader.and_then(|id| world.nodes[&id].running()?.control());
    state.map_or_else(
        || vec!["nobody knows".to_owned()],
        |state| state.running().map(|known| format!("{known:?}")).collect(),
    )
}

/// Waits until every operation is over; false where one stays.
pub fn all_over(world: &mut World) -> bool {
    let over = world.until(OVER_MS, |world| running(world).is_empty());
    if !over {
        let left = running(world);
        let rule = if world.seeding().is_empty() { "O3" } else { "B4" };
        world.find(format!("{rule}: operations stay running: {}", left.join("; ")));
    }
    over
}
