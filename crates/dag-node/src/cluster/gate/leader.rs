//! What the granter needs of a quorum: rounds and records, while the control group is led here.
//!
//! A granter is as old as its term of office and knows nothing of earlier ones. What it needs of a
//! quorum is asked for by tasks of their own, which come back through the inbox and name their
//! term, so that an answer for an earlier term is for nobody.

use std::sync::Arc;

use active_manager::control::command::OpenGate;
use active_manager::control::{Command, ControlState, Order, Outcome, Response};
use dac::granter::Opening;
use dac::keeper::Heard;
use dac::message::Holder;
use dag_types::{DatabaseId, LogId, NodeId, Registry};
use prost::Message as _;
use replication::Group;
use tokio::time::Instant;

use super::{NodeGate, UNPOISONED};
use crate::cluster::ClusterNode;
use crate::journal::{BootOf, Event};
use crate::store::machine::View;

/// The control group as its leader's granter uses it.
#[derive(Clone)]
pub struct Office {
    pub node: Arc<ClusterNode>,
    pub gate: Arc<NodeGate>,
    pub group: Group,
    pub term: u64,
    /// One lease, after which a grant would open nothing.
    pub patience: std::time::Duration,
}

impl Office {
    /// Begins a quorum round now, and tells the loop when it is done. One that fails is forgotten:
    /// the next renewal comes.
    pub fn round(&self, node: NodeId, request: u64) {
        let office = self.clone();
        self.node.spawn(async move {
            let by = Instant::now() + office.patience;
            let at = match office.group.read_barrier(by).await {
                Ok(at) => at,
                Err(error) => {
                    return tracing::debug!(%error, peer = %node, "could not confirm the quorum \
                        for a gate grant");
                }
            };
            let Some(registry) = office.registry_at(at).await else { return };
            let term = office.term;
            office.gate.tell(Heard::Round { term, node, request, registry });
        });
    }

    /// Proposes the record of an opening, and tells the loop when it is committed.
    pub fn record(&self, opening: Opening) {
        let office = self.clone();
        self.node.spawn(async move {
            if !office.commit(&opening).await {
                return;
            }
            let Some(registry) = office.registry().await else { return };
            let (term, grant) = (office.term, opening.grant);
            office.gate.tell(Heard::Recorded { term, grant, registry });
        });
    }

    async fn commit(&self, opening: &Opening) -> bool {
        let Opening { grant, holder, lineage } = *opening;
        let Holder { node, store, boot } = holder;
        let order = Order::OpenGate(OpenGate::new(node, store, boot, lineage, grant));
        let who = format!("node {}", self.node.id());
        let (at_ms, order) = (self.node.wall().0, Some(order));
        let command = Command { at_ms, who, order, ..Command::default() }.encode_to_vec();
        let by = Instant::now() + self.patience;
        let committed = match self.group.propose(command, by).await {
            Ok(committed) => committed,
            Err(error) => {
                tracing::debug!(%error, peer = %holder.node, "a gate opening was not recorded");
                return false;
            }
        };
        let outcome = Response::decode(committed.reply).ok().and_then(|reply| reply.outcome);
        if !matches!(outcome, Some(Outcome::Changed(_))) {
            tracing::debug!(?outcome, peer = %holder.node, "a gate opening was rejected");
            return false;
        }
        self.node.journal.write(&Event::GrantCommitted {
            grant: grant.number,
            to_node: holder.node.0,
            to_boot: BootOf { counter: holder.boot.counter, id: holder.boot.id },
            term: grant.term,
        });
        true
    }

    /// What the control log says at the applied entry `at`, or later. Most renewals find it unchanged, and so wait
    /// for neither a thread nor the disk.
    async fn registry_at(&self, at: LogId) -> Option<Registry> {
        let last_read = || self.gate.last_read.lock().expect(UNPOISONED);
        if let Some((_, registry)) = last_read().as_ref().filter(|(read, _)| *read == at) {
            return Some(registry.clone());
        }
        let registry = self.registry().await?;
        *last_read() = Some((at, registry.clone()));
        Some(registry)
    }

    /// What the applied control log says now. Reading waits for the disk at times.
    async fn registry(&self) -> Option<Registry> {
        let view = self.group.view();
        let reading = move || ControlState::read(&View(&*view));
        let state = match self.node.blocking(reading).await? {
            Ok(state) => state?,
            Err(fault) => {
                tracing::error!(%fault, "the control group's state cannot be read");
                return None;
            }
        };
        let registry = state.registry();
        registry
            .inspect_err(|error| tracing::error!(%error, "the lineage is not a valid chain"))
            .ok()
    }
}

/// The control group of this node, where one runs.
pub fn control_group(node: &ClusterNode) -> Option<Group> {
    node.member().ok()?.registry.get(DatabaseId::CONTROL)
}
