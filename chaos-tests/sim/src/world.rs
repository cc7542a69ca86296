//! The world of one run: nodes, network, clients, and the time that they share.
//!
//! One tick is ten milliseconds. In each tick the network moves what is due, then every node runs
//! until it has nothing to do, in the order of their numbers, then the clients do. Nothing runs
//! beside anything else, so the order of all that happens follows from the schedule.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use active_manager::control::{ControlState, LEFT_BEHIND};
use dag_node::node::Node as DagNode;
use dag_types::{Boot, DatabaseId, Generation, LogId, ReplicaId};
use history::journal::{self, BootOf, LineageText};
use replication::{Event, GroupEvent};
use tokio::sync::oneshot;

use crate::calls::Calls;
use crate::dice::Dice;
use crate::gates::Gates;
use crate::host::{Noted, Opened, SimHost};
use crate::network::Network;
use crate::node::{Node, runtime};
use crate::operator::Operations;
use crate::panics;
use crate::promise::Promise;
use crate::schedule::{Schedule, TICK_MS};
use crate::seeds::Seeds;
use crate::shape::{NODES, SPARE, WITNESS};
use crate::snapshots::Taken;
use crate::stray::Stray;
use crate::trace::Trace;
use crate::witness_rules::LogEnds;
use crate::work::Work;

/// Among what was done in a run: a copy caught up by difference.
pub const CAUGHT_UP: &str = "CaughtUpByDifference";

/// Everything of one run.
pub struct World {
    /// What it is made from.
    pub schedule: Schedule,
    /// Milliseconds since the beginning.
    pub now_ms: u64,
    /// All nodes.
    pub nodes: BTreeMap<u64, Node>,
    /// What lies between them.
    pub network: Network,
    /// The clients' side.
    pub work: Arc<Work>,
    /// What happened, as a hash.
    pub trace: Trace,
    /// What the rules of this crate found broken.
    pub findings: Vec<String>,
    /// Nodes whose disk was harmed: a copy there may be Failed.
    pub harmed: BTreeSet<u64>,
    /// How often a disk damaged a body file.
    pub damaged_body_files: u64,
    /// Nodes whose disk was lost: what was built there is of no use.
    pub emptied: BTreeSet<u64>,
    /// Copies that Failed, and why.
    pub failed: BTreeMap<(u64, DatabaseId), String>,
    /// All copies that were opened on a node, also those that others took the place of.
    pub(crate) held: BTreeMap<(u64, DatabaseId, ReplicaId), Generation>,
    /// Databases whose next vote but so many ends the node that tells of it.
    pub traps: BTreeMap<DatabaseId, u64>,
    /// Nodes that told of such a vote.
    pub sprung: Vec<u64>,
    /// What copies told.
    pub promises: BTreeMap<(u64, DatabaseId, ReplicaId), Promise>,
    /// The nodes' journals so far.
    pub journal: Vec<journal::Entry>,
    /// What is known of the gates.
    pub gates: Gates,
    /// A node that is off until its new disk may take its place, and when that is.
    pub replacing: Option<(u64, u64)>,
    /// When nodes come back from maintenance.
    pub undrains: Vec<(u64, u64)>,
    /// What runs in the witness's place.
    pub stray: Option<Stray>,
    /// What is known of long operations.
    pub operations: Operations,
    /// What is known of copies that are built.
    pub seeds: Seeds,
    /// Snapshots that were taken.
    pub snapshots: Taken,
    /// What the rules of the witness need to know.
    pub log_ends: LogEnds,
    /// The last start of each node.
    boots: BTreeMap<u64, Boot>,
    /// The ways to all nodes.
    pub calls: Calls,
    clients: tokio::runtime::Runtime,
    dice: Dice,
}

impl World {
    /// A world before its first tick; with `keep_trace` the trace is kept as text.
    pub fn new(schedule: &Schedule, keep_trace: bool) -> Self {
        panics::keep();
        let _ = panics::take();
        let dice = Dice::new(schedule.seed);
        let trace = Trace::new(keep_trace);
        let weather = &schedule.weather;
        let network = Network::new(dice.fork("network"), weather.clone(), trace.clone());
        let calls = Calls::new(network.clone());
        let work = Work::new(trace.clone(), calls.clone());
        let nodes = (1..=SPARE).map(|id| (id, Node::new(id, &dice, weather, &trace))).collect();
        Self {
            schedule: schedule.clone(),
            now_ms: 0,
            nodes,
            network,
            work,
            trace,
            findings: Vec::new(),
            harmed: BTreeSet::new(),
            damaged_body_files: 0,
            emptied: BTreeSet::new(),
            failed: BTreeMap::new(),
            held: BTreeMap::new(),
            traps: BTreeMap::new(),
            sprung: Vec::new(),
            promises: BTreeMap::new(),
            journal: Vec::new(),
            gates: Gates::new(weather.lease_times()),
            replacing: None,
            undrains: Vec::new(),
            stray: None,
            operations: Operations::default(),
            seeds: Seeds::default(),
            snapshots: Taken::default(),
            log_ends: LogEnds::default(),
            boots: BTreeMap::new(),
            calls,
            clients: runtime(&mut dice.fork("clients")),
            dice: dice.fork("world"),
        }
    }

    /// Other dice for a use of the world's.
    pub fn dice(&self, label: &str) -> Dice {
        self.dice.fork(label)
    }

    /// World's time in nanoseconds.
    pub fn now_ns(&self) -> u64 {
        self.now_ms * 1_000_000
    }

    /// One tick.
    pub fn tick(&mut self) {
        self.now_ms += TICK_MS;
        self.trace.set_now(self.now_ns());
        self.network.step(self.now_ms);
        self.nodes.values_mut().for_each(Node::tick);
        self.stray.iter_mut().for_each(Stray::tick);
        let tick = Duration::from_millis(TICK_MS);
        self.clients.block_on(async { tokio::time::sleep(tick).await });
        if self.schedule.weather.witness_votes {
            self.watch_witness();
        }
        self.gather();
        self.watch_gates();
        self.watch_operations();
        self.watch_wants();
        self.watch_seeds();
        if self.now_ms.is_multiple_of(100) {
            crate::bad_bodies::watch(self);
        }
        panics::go_on();
    }

    /// So many milliseconds.
    pub fn advance(&mut self, ms: u64) {
        (0..ms / TICK_MS).for_each(|_| self.tick());
    }

    /// Goes on until something holds, at most for so long; whether it held.
    pub fn until(&mut self, limit_ms: u64, mut holds: impl FnMut(&Self) -> bool) -> bool {
        for _ in 0..limit_ms / TICK_MS {
            if holds(self) {
                return true;
            }
            self.tick();
        }
        holds(self)
    }

    /// Gives a node power.
    pub fn start(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a node of the shape");
        let replaced = self.replacing.is_some_and(|(_, replaced)| replaced == id);
        if node.life.is_some() || replaced {
            return;
        }
        self.trace.tell(format!("start node {id}"));
        self.failed.retain(|(node, _), _| *node != id);
        node.start(&self.calls);
        let life = node.life.as_ref().expect("just started");
        if let Ok(running) = &life.node {
            self.boots.insert(id, running.boot());
        }
        if let Err(why) = &life.node
            && !self.harmed.contains(&id)
        {
            let what = format!("F2: node {id} does not start: {why}");
            self.find(what);
        }
    }

    /// Ends a node's process, by a loss of power or without.
    pub fn stop(&mut self, id: u64, power_loss: bool) {
        let node = self.nodes.get_mut(&id).expect("a node of the shape");
        if node.life.is_none() {
            return;
        }
        self.trace.tell(format!("stop node {id}, power loss {power_loss}"));
        let off = node.disk.is_off();
        if let Some(host) = node.stop(&self.calls, power_loss) {
            self.gather_from(&host, off);
        }
        self.note_stopped(id);
    }

    /// Runs something in a node's runtime and waits for its result.
    pub fn ask<T, F>(
        &mut self,
        id: u64,
        limit_ms: u64,
        make: impl FnOnce(Arc<DagNode>) -> F,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let node = self.nodes.get_mut(&id).expect("a node of the shape");
        let running = node.running()?.clone();
        let (done, mut waiting) = oneshot::channel();
        let future = make(running);
        node.spawn(async move { drop(done.send(future.await)) });
        for _ in 0..limit_ms / TICK_MS {
            match waiting.try_recv() {
                Ok(result) => return Some(result),
                Err(oneshot::error::TryRecvError::Closed) => return None,
                Err(oneshot::error::TryRecvError::Empty) => self.tick(),
            }
        }
        waiting.try_recv().ok()
    }

    /// Ends every node: what they share with one another keeps them alive otherwise.
    pub fn end(&mut self) {
        self.stray = None;
        (1..=SPARE).for_each(|id| self.stop(id, false));
        self.network.clear();
    }

    /// A node gets another disk, with nothing on it.
    pub fn exchange_disk(&mut self, id: u64) {
        self.trace.tell(format!("node {id} gets an empty disk"));
        self.emptied.insert(id);
        self.nodes.get_mut(&id).expect("a node of the shape").exchange_disk();
        self.promises.retain(|(node, ..), _| *node != id);
        self.failed.retain(|(node, _), _| *node != id);
    }

    /// The last start of a node.
    pub fn boot(&self, id: u64) -> Boot {
        self.boots.get(&id).copied().unwrap_or_default()
    }

    /// Runs something among the clients.
    pub fn spawn_client(&self, future: impl Future<Output = ()> + Send + 'static) {
        self.clients.spawn(future);
    }

    /// The node that serves a database, by its own cached knowledge.
    pub fn serving(&self, database: DatabaseId) -> Option<u64> {
        let serves = |node: &&Node| {
            let group = node.group(database);
            node.paused_ms.is_none() && group.is_some_and(|group| group.serving().is_ok())
        };
        // Of several that believe so, the one of the greatest term.
        let term = |node: &&Node| node.group(database).map(|group| group.role().1);
        self.nodes.values().filter(serves).max_by_key(term).map(|node| node.id)
    }

    /// Notes a broken rule.
    pub fn find(&mut self, what: String) {
        self.trace.tell(format!("FOUND {what}"));
        self.findings.push(what);
    }

    /// The control log as far as anybody has applied it.
    pub fn control(&self) -> Option<Arc<ControlState>> {
        let leader = self.serving(DatabaseId::CONTROL);
        let known = |id: u64| self.nodes[&id].running()?.control();
        leader.and_then(known).or_else(|| (1..=NODES).find_map(known))
    }

    /// Takes what the nodes noted in this tick.
    fn gather(&mut self) {
        let running: Vec<(u64, Arc<SimHost>)> = self
            .nodes
            .values()
            .filter_map(|node| Some((node.id, node.life.as_ref()?.host.clone())))
            .collect();
        let known = self.journal.len();
        for (id, host) in running {
            let off = self.nodes[&id].disk.is_off();
            self.gather_from(&host, off);
        }
        for position in known..self.journal.len() {
            let journal::Entry { node, event, .. } = &self.journal[position];
            if let journal::Event::Acknowledged { copy, term, index, .. } = event {
                self.count_sites(*node, DatabaseId(copy.database), *term, *index);
            }
        }
        for (node, tokens) in self.calls.take_stored_mail() {
            tokens.iter().for_each(|token| self.count_disks(node, token));
        }
    }

    fn gather_from(&mut self, host: &SimHost, power_off: bool) {
        for (at, noted) in host.notes.take() {
            match noted {
                Noted::Group(event) => {
                    // Nobody heard what was told when the power went. A cut that was begun may be
                    // on disk.
                    let begun = matches!(event.event, Event::Cut { durable: false, .. });
                    if !power_off || begun {
                        self.note_event(host.id, event);
                    }
                }
                Noted::Opened(opened) if !power_off => self.note_opened(host.id, opened),
                Noted::Opened(_) => {}
                Noted::Line(clock, lineage, event) => {
                    // An answer is on its way, whatever becomes of the power.
                    let answer = matches!(event, journal::Event::Acknowledged { .. });
                    if !power_off || answer {
                        self.note_line(host.id, &event);
                        self.write_journal((at, clock), host.id, lineage, event);
                    }
                }
            }
        }
    }

    fn note_event(&mut self, node: u64, event: GroupEvent) {
        let GroupEvent { database, replica, event } = event;
        if matches!(event, Event::Installed { .. }) && node != WITNESS {
            *self.operations.done.entry(CAUGHT_UP.to_owned()).or_default() += 1;
        }
        let Some(generation) = self.held.get(&(node, database, replica)).copied() else { return };
        let ran_ms = self.nodes[&node].ran_ms;
        let promise = self.promises.entry((node, database, replica)).or_default();
        match event {
            Event::Durable { last } => promise.durable(last.index, ran_ms),
            Event::Cut { last, durable } => promise.cut(last.map(|last| last.index), durable),
            Event::Voted { term, committed, .. } => {
                promise.voted = promise.voted.max(term);
                self.check_term(node, database, generation, term);
                if !committed {
                    self.note_vote(node, database, replica);
                }
                self.spring(node, database, committed);
            }
            Event::HandsOver { .. }
                if node == WITNESS
                    && database >= DatabaseId::FIRST_MAILBOX_DATABASE
                    && self.schedule.weather.witness_votes =>
            {
                self.note_hand_over(database, &event)
            }
            Event::Role { term, .. } => self.check_term(node, database, generation, term),
            _ => {}
        }
    }

    /// A line of a node's journal says more than itself.
    fn note_line(&mut self, node: u64, event: &journal::Event) {
        self.note_gate(node, event);
        self.note_step(node, event);
        self.note_copies(node, event);
        if let journal::Event::ReplicaFailed { copy, why } = event {
            self.copy_failed(node, DatabaseId(copy.database), why);
        }
    }

    fn spring(&mut self, node: u64, database: DatabaseId, committed: bool) {
        match self.traps.get_mut(&database) {
            Some(0) if !committed => {
                self.traps.remove(&database);
                self.sprung.push(node);
            }
            Some(left) if !committed => *left -= 1,
            _ => {}
        }
    }

    /// A term belongs to the generation of the copy: no vote of another one may ever reach it.
    fn check_term(&mut self, node: u64, database: DatabaseId, generation: Generation, term: u64) {
        let of_term = Generation::of_term(term);
        if term != 0 && of_term != generation {
            self.find(format!(
                "G1: node {node} database {database} of generation {generation} is in term {term} of \
                 generation {of_term}"
            ));
        }
    }

    /// A copy Failed. Where no fault was made on its disk, that is a finding.
    fn copy_failed(&mut self, node: u64, database: DatabaseId, reason: &str) {
        // What panics while an entry is applied is caught there, and fails the copy.
        panics::forgive(reason);
        self.failed.insert((node, database), reason.to_owned());
        // What a database that was formed anew left behind is of no use, and is built anew.
        if !self.harmed.contains(&node) && !reason.contains(LEFT_BEHIND) {
            self.find(format!(
                "F1: node {node} database {database} Failed without a fault of its disk: {reason}"
            ));
        }
    }

    /// What a copy told before must still be there when it is opened again.
    fn note_opened(&mut self, node: u64, opened: Opened) {
        let Opened { database, replica, generation, last, vote_term } = opened;
        self.held.insert((node, database, replica), generation);
        self.failed.remove(&(node, database));
        let Some(promise) = self.promises.get_mut(&(node, database, replica)) else { return };
        let (found, kept) = (last.map(|last| last.index), promise.kept());
        let lost_vote = vote_term < promise.voted;
        let lost_at = promise.lost_at(found);
        promise.opened(found);
        let voted = promise.voted;
        if !lost_vote && lost_at.is_none() {
            return;
        }
        let slow = self.schedule.slows_disk_of(node);
        let unclaimed = lost_at.is_some_and(|at| {
            let (ran, patience) = (self.nodes[&node].stopped_ran_ms, unclaimed_ms(slow));
            at + patience > ran
        });
        let what = format!(
            "node {node} database {database}: it told to hold entry {kept:?} and a vote of term \
             {voted}, and was opened with {last:?} and a vote of term {vote_term}"
        );
        if self.harmed.contains(&node) && unclaimed && !lost_vote {
            // The disk lost a write that no later one had vouched for. No check can find that; a
            // second copy holds the entry, and this one helps to elect nobody before it has it again.
            self.trace.tell(format!("it owes: {what}"));
            let index = kept.expect("something is missing");
            let term = last.map_or(vote_term, |last| last.term);
            if let Some(group) = self.nodes[&node].group(database) {
                group.owe(LogId { term, index });
            }
        } else {
            self.find(format!("D1: {what}"));
        }
    }

    fn write_journal(
        &mut self,
        (at, clock): (u64, u64),
        node: u64,
        lineage: Option<LineageText>,
        event: journal::Event,
    ) {
        let boot = self.boots.get(&node).copied().unwrap_or_default();
        self.journal.push(journal::Entry {
            at,
            clock: Some(clock),
            node,
            boot: BootOf { counter: boot.counter, id: boot.id },
            lineage,
            event,
        });
    }
}

/// How long a log may take to vouch for its last write, by the node's own clock.
fn unclaimed_ms(slow_disk: bool) -> u64 {
    if slow_disk { 15_000 } else { 1_000 }
}

/// A lock that outlives a panic: the panic is the finding.
pub fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(|poison| poison.into_inner())
}
