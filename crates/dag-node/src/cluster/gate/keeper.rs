//! The loop that keeps the gate: clocks, messages, disk, groups.
//!
//! One turn: what came is fed to the gate and, while the control group is led here, to the granter;
//! what they say is carried out in its order, saving before sending. Which is fed what and when is
//! decided by [`dac::Keeper`], and nothing of it here.

use std::sync::Arc;
use std::time::Duration;

use active_manager::claim::MOVE_DELAY;
use active_manager::eligibility;
use dac::Closed;
use dac::hearing::Unreached;
use dac::keeper::{Action, Heard, Lease, Posture, Seen};
use dac::listening::{self, Peer};
use dag_api::admin::v1::GateState;
use dag_format::links;
use dag_types::{ActivationId, Candidacy, DatabaseId, GrantId, LineageChain, NodeId};
use replication::{Group, GroupSpec, Role, StartError, gate_wire};
use tokio::sync::mpsc;

use super::leader::{Office, control_group};
use super::{Fenced, NodeGate, UNPOISONED};
use crate::cluster::{ClusterNode, Member};
use crate::host::NANOS;
use crate::journal::{Event, GateLease};

/// The longest that nothing is looked at: who leads the control group is not told, but seen.
const LOOK: Duration = Duration::from_millis(100);
/// Before a node is a member there is nothing to keep.
const NO_MEMBER: Duration = Duration::from_millis(50);
/// What is taken from the inbox at a time.
const AT_A_TIME: usize = 64;

/// Keeps the gate of a node until it is stopped.
pub async fn run(node: Arc<ClusterNode>) {
    let Some((mut keeper, mut arriving)) = Keeper::of_member(&node).await else { return };
    let mut came = Vec::new();
    while !node.stopping.is_cancelled() {
        keeper.turn(&mut came).await;
        let sleep = keeper.until_next();
        tokio::select! {
            _ = arriving.recv_many(&mut came, AT_A_TIME) => {}
            () = tokio::time::sleep(sleep) => {}
            () = node.stopping.cancelled() => {}
        }
    }
}

struct Keeper {
    node: Arc<ClusterNode>,
    gate: Arc<NodeGate>,
    /// The control group, while it is led here.
    office: Option<Office>,
}

type Arriving = mpsc::UnboundedReceiver<Heard>;

impl Keeper {
    async fn of_member(node: &Arc<ClusterNode>) -> Option<(Self, Arriving)> {
        let member = loop {
            if let Ok(member) = node.member() {
                break member;
            }
            if !node.pause(NO_MEMBER).await {
                return None;
            }
        };
        let gate = member.gate.clone();
        let arriving = gate.arriving.lock().expect(UNPOISONED).take();
        let keeper = Self { node: node.clone(), gate, office: None };
        Some((keeper, arriving.expect("one loop per node")))
    }

    fn member(&self) -> &Member {
        self.node.member().expect("the loop begins with membership, which is for ever")
    }

    async fn turn(&mut self, came: &mut Vec<Heard>) {
        self.look();
        self.compare_clocks().await;
        for heard in came.drain(..) {
            self.gate.keeper().take_in(heard);
            self.carry_out_all().await;
        }
        self.gate.keeper().tick();
        self.carry_out_all().await;
        self.publish();
    }

    fn until_next(&self) -> Duration {
        let now = self.node.boottime();
        let next = self.gate.keeper().next_deadline(&self.gate.gate());
        let left = next.map_or(LOOK, |next| Duration::from_millis(next.saturating_sub(now).0));
        left.clamp(Duration::from_millis(1), LOOK)
    }

    /// Sees who leads the control group, and whether the disk still takes what it is given.
    fn look(&mut self) {
        let (group, term) = look(&self.node, &self.gate);
        self.office = group.zip(term).map(|(group, term)| {
            let (node, gate) = (self.node.clone(), self.gate.clone());
            let patience = Duration::from_millis(self.gate.times().lease.0);
            Office { node, gate, group, term, patience }
        });
    }

    /// The two clocks must be of one moment, so the step goes by the reading that was compared.
    async fn compare_clocks(&mut self) {
        let Some((now, monotonic)) = self.node.host.both_clocks() else { return };
        let actions = self.gate.keeper().compare_clocks(&mut self.gate.gate(), now, monotonic);
        for action in actions {
            self.act(action).await;
        }
    }

    async fn carry_out_all(&mut self) {
        loop {
            let now = self.node.host.boottime_ns();
            let Some(actions) = self.gate.keeper().step(&mut self.gate.gate(), now) else { return };
            for action in actions {
                self.act(action).await;
            }
        }
    }

    async fn act(&mut self, action: Action) {
        match action {
            Action::SaveLineage(chain) => self.save(chain).await,
            Action::SavePromise(activation) => self.promise(activation).await,
            Action::RefusePart(reasons) => {
                tracing::warn!(?reasons, "declined to take part in a site activation");
            }
            Action::Tell(to, message) => {
                self.member().registry.tell(to, gate_wire::write(&message));
            }
            Action::Round { term, node, .. } if self.gate.withholds(term, node) => {}
            Action::Round { term, node, request } => {
                if let Some(office) = self.office_of(term) {
                    office.round(node, request);
                }
            }
            Action::Record { term, opening } => {
                if let Some(office) = self.office_of(term) {
                    office.record(opening);
                }
            }
            Action::GiveWay(why) => self.give_way(&why),
            Action::Opened(grant, lease) => self.opened(grant, lease),
            Action::Extended(lease) => {
                if let Some(lease) = lease {
                    self.node.journal.write(&Event::GateExtended(journal_lease(lease)));
                }
            }
            Action::Closed(why) => self.closed(&why),
        }
    }

    fn office_of(&self, term: u64) -> Option<&Office> {
        self.office.as_ref().filter(|office| office.term == term)
    }

    /// Its log is followed by the others, so any of them may lead the control group.
    fn give_way(&self, why: &Unreached) {
        let Some(Office { group, term, .. }) = &self.office else { return };
        tracing::warn!(term, why = why.words(), "this node is stepping down as control leader");
        let group = group.clone();
        self.node.spawn(async move { log_fault(&group, group.give_way().await) });
    }

    fn opened(&mut self, grant: GrantId, lease: Option<Lease>) {
        tracing::info!(term = grant.term, grant = grant.number, "the gate is open");
        // The journal knows before any group may serve.
        if let Some(lease) = lease {
            self.node.journal.write(&Event::GateOpened(journal_lease(lease)));
        }
        self.publish();
    }

    fn closed(&mut self, why: &Closed) {
        tracing::warn!(%why, "the gate is closed");
        self.node.journal.write(&Event::GateClosed { why: &why.to_string() });
        self.publish();
    }

    /// A newer lineage counts once it is on the disk. A disk that does not take it has failed.
    async fn save(&mut self, chain: LineageChain) {
        let root = self.node.store.root.clone();
        let (last, beside) = (chain.last(), links::beside(&chain));
        match self.node.blocking(move || root.save_lineage(last, beside)).await {
            Some(Ok(())) => {
                self.gate.keeper().take_in(Heard::LineageSaved(last));
                self.node.journal.set_lineage(last);
                let member = self.member();
                member.peers.adopt(chain);
                member.registry.recheck_peers();
                self.node.wake.notify_one();
            }
            Some(Err(fault)) => {
                tracing::error!(%fault, "failed to save the newest lineage");
                self.gate.keeper().take_in(Heard::StoreFailed);
            }
            // The runtime ends.
            None => {}
        }
    }

    /// A promise counts once it is on the disk, and outlives a start of the node.
    async fn promise(&mut self, activation: Option<ActivationId>) {
        let root = self.node.store.root.clone();
        match self.node.blocking(move || root.save_promise(activation)).await {
            Some(Ok(())) => match activation {
                Some(activation) => tracing::warn!(%activation, "taking part in a site activation"),
                None => tracing::warn!(
                    "the site activation was not completed; this node's promise to take part has \
                     ended"
                ),
            },
            Some(Err(fault)) => {
                tracing::error!(%fault, "failed to save the promise to take part in a site \
                                         activation");
                self.gate.keeper().take_in(Heard::StoreFailed);
            }
            // The runtime ends.
            None => {}
        }
    }

    // --- The groups -----------------------------------------------------------------------------

    /// Lets every group know where the gate was opened or closed.
    fn publish(&mut self) {
        let closed = self.gate.closed();
        let Some(posture) = self.gate.keeper().turned(closed.as_ref()) else { return };
        let groups = self.member().registry.groups();
        settle(&self.node, &groups);
        for group in groups.into_iter().filter(|_| posture == Posture::Resigned) {
            // Another node may serve what this one may not, but not while this one leads.
            if group.spec().database != DatabaseId::CONTROL && !group.spec().log_only {
                self.node.spawn(async move { log_fault(&group, group.step_down().await) });
            }
        }
    }
}

fn journal_lease(lease: Lease) -> GateLease {
    let Lease { grant, granter, sent, ttl, until } = lease;
    GateLease {
        grant: grant.number,
        granter: granter.0,
        term: grant.term,
        sent,
        ttl: ttl.0 * NANOS,
        until: until.0 * NANOS,
    }
}

fn log_fault(group: &Group, ended: Result<(), StartError>) {
    if let Err(error) = ended {
        tracing::error!(db = %group.spec().database, %error, "failed to step down as leader");
    }
}

/// Sees who leads the control group, and whether the disk still takes what it is given. Gives the group, and
/// the term in which it is led here.
fn look(node: &ClusterNode, gate: &NodeGate) -> (Option<Group>, Option<u64>) {
    let group = control_group(node);
    let seen = group.as_ref().map(|group| group.status().seen()).unwrap_or_default();
    let (term, store_failed) = (seen.office, node.store.root.fault().is_some());
    let leader = seen.leader.filter(|_| node.has_own_control() && !awaits_survivor(node));
    if gate.keeper().look(node.boottime(), Seen { store_failed, leader, ..seen }) {
        tracing::info!(term, "this node grants gates");
    }
    (group, term)
}

/// Collects what [`listening::awaits_survivor`] decides by.
fn awaits_survivor(node: &ClusterNode) -> bool {
    let Ok(member) = node.member() else { return false };
    if node.boot().counter <= 1 {
        return false;
    }
    let own = member.peers.lineage().epoch;
    let peer = |id: NodeId| {
        let Some(report) = node.reports.of(id) else {
            let is_moving = node.store.addresses.claims.is_moving(id);
            return if is_moving { Peer::Moving } else { Peer::Silent };
        };
        match report.gate.as_ref().filter(|gate| gate.state() == GateState::Open) {
            Some(gate) if gate.lineage.as_ref().is_some_and(|it| it.epoch > own) => Peer::Survivor,
            Some(_) => Peer::Serving,
            None => Peer::Closed,
        }
    };
    let others = member.peers.members().into_iter();
    let others = others.filter(|(id, other)| *id != node.id() && !other.witness);
    let peers: Vec<Peer> = others.map(|(id, _)| peer(id)).collect();
    listening::awaits_survivor(&member.lease_times(), MOVE_DELAY, node.running(), &peers)
}

impl ClusterNode {
    /// How long until nothing that was granted to these nodes can be open any more; none where this node
    /// does not grant.
    pub fn fence(&self, nodes: &[NodeId]) -> Option<Fenced> {
        let gate = &self.member().ok()?.gate;
        look(self, gate);
        gate.fence_at(self.boottime(), nodes)
    }
}

/// Opens or closes the groups' way to leadership and to serving, as the gate stands now. The control
/// group has no gate.
pub fn settle(node: &ClusterNode, groups: &[Group]) {
    let Ok(member) = node.member() else { return };
    // One at a time, so that the last one goes by the newest state of the gate.
    let _turn = member.gate.settling.lock().expect(UNPOISONED);
    let control = node.control();
    let control = control.as_deref();
    // Whatever was decided before this gate was opened is known here: a copy whose database went on
    // without it serves nobody.
    let open = match member.gate.opening() {
        None => false,
        Some(grant) => eligibility::knows_opening(control, node.id(), grant),
    };
    let leads = |group: &Group| group.role().0 == Role::Leader;
    let is_limited = control.is_some_and(|it| it.node_policy(node.id()).maximum_active != 0);
    let counted = if is_limited { member.registry.groups() } else { Vec::new() };
    let mail = counted.iter().filter(|it| it.spec().database >= DatabaseId::FIRST_MAILBOX_DATABASE);
    let led = mail.filter(|group| leads(group)).count();
    for group in groups {
        group.set_pairing(control.and_then(|state| state.pairing_policy(group.spec().database)));
    }
    for group in groups.iter().filter(|group| group.spec().database != DatabaseId::CONTROL) {
        let GroupSpec { database, generation, log_only, .. } = group.spec();
        if log_only {
            group.stand(Candidacy::ForOthers);
            continue;
        }
        let open = open && !eligibility::is_superseded(control, database, generation);
        group.order_campaigns(eligibility::campaign_order(control, database));
        group.stand(match open {
            true => eligibility::candidacy(control, node.id(), database, leads(group), led),
            false => Candidacy::Never,
        });
        group.allow_mount(open && eligibility::has_serving_version(control));
    }
}
