//! The processes that present a member's identity from an address that is not known to be the member's.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use active_manager::claim::{Verdict, judge};
use dag_types::{Boot, Millis, NodeId};
use tokio::sync::Notify;
use tokio::time::Instant;

/// A claim that has not been repeated for this long is no longer checked or reported.
const ACTIVE_FOR: Duration = Duration::from_secs(5);
/// Limits the table. The least recently repeated claim makes room for a new one.
const CLAIMS_MAX: usize = 256;

/// A process, identified by its node and the counter and id of its boot.
pub type Claimant = (NodeId, u64, u64);

/// How a claim reached this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source<'a> {
    /// Another node passed it on.
    Relayed,
    /// The claimant made it from this address, which is empty if it is unknown.
    Direct(&'a str),
    /// The same, by a claimant that is already known to be a duplicate.
    Duplicate(&'a str),
}

/// The claims that this node has received.
#[derive(Default)]
pub struct Claims {
    table: Mutex<BTreeMap<Claimant, Claim>>,
    /// Signals that an address needs to be checked or saved.
    pub wake: Notify,
}

struct Claim {
    verdict: Verdict,
    /// The claimant's address; empty if it is unknown.
    address: String,
    repeated: Instant,
    first_checked: Option<Instant>,
    /// When the claimant itself was last turned away as a duplicate.
    rejected: Option<Instant>,
}

impl Claims {
    /// Records a claim, and returns its verdict so far. `known` is the node's address, for the log.
    pub fn note(&self, node: NodeId, boot: Boot, source: Source<'_>, known: &str) -> Verdict {
        let (mut table, now) = (self.table(), Instant::now());
        let claimant = (node, boot.counter, boot.id);
        if table.len() >= CLAIMS_MAX && !table.contains_key(&claimant) {
            let oldest = table.iter().map(|(key, claim)| (claim.repeated, *key)).min();
            table.retain(|key, _| oldest.is_none_or(|(_, oldest)| oldest != *key));
        }
        let claim = table.entry(claimant).or_insert(Claim {
            verdict: Verdict::Pending,
            address: String::new(),
            repeated: now,
            first_checked: None,
            rejected: None,
        });
        if claim.repeated.elapsed() >= ACTIVE_FOR {
            claim.first_checked = None;
        }
        claim.repeated = now;
        if matches!(source, Source::Duplicate(_)) {
            claim.verdict = Verdict::Duplicate;
        }
        if claim.verdict == Verdict::Pending && claim.first_checked.is_none() {
            self.wake.notify_one();
        }
        if let Source::Direct(address) | Source::Duplicate(address) = source {
            if !address.is_empty() {
                address.clone_into(&mut claim.address);
            }
            if claim.verdict == Verdict::Duplicate && claim.rejected.replace(now).is_none() {
                tracing::warn!(
                    code = super::DUPLICATE_NODE,
                    peer = %node,
                    known,
                    duplicate = claim.address,
                    "rejected a second process that runs from a copy of a node's data directory"
                );
            }
        }
        claim.verdict
    }

    /// The claims that need a check of their node's known address.
    pub fn pending(&self) -> Vec<Claimant> {
        let waits = |claim: &Claim| {
            claim.verdict == Verdict::Pending && claim.repeated.elapsed() < ACTIVE_FOR
        };
        self.table().iter().filter(|(_, claim)| waits(claim)).map(|(key, _)| *key).collect()
    }

    /// Whether a process that may turn out to be this node is calling from another address.
    pub fn is_moving(&self, node: NodeId) -> bool {
        self.table().iter().any(|((claimed, ..), claim)| {
            *claimed == node
                && claim.verdict != Verdict::Duplicate
                && claim.repeated.elapsed() < ACTIVE_FOR
        })
    }

    /// Records which boot responded at the node's known address, and returns the verdict.
    pub fn checked(&self, claimant: Claimant, responder: Option<Boot>) -> Option<Verdict> {
        let mut table = self.table();
        let claim = table.get_mut(&claimant).filter(|claim| claim.verdict == Verdict::Pending)?;
        let checked_for = claim.first_checked.get_or_insert_with(Instant::now).elapsed();
        let boot = Boot { counter: claimant.1, id: claimant.2 };
        claim.verdict = judge(boot, responder, Millis(checked_for.as_millis() as u64));
        Some(claim.verdict)
    }

    /// Drops the verdicts about a node, because an operator has supplied its address.
    pub fn forget(&self, node: NodeId) {
        self.table().retain(|(claimed, ..), _| *claimed != node);
    }

    /// The duplicates that are running, each with its node and its address.
    pub fn duplicates(&self) -> Vec<(NodeId, String)> {
        let table = self.table();
        let running = table
            .iter()
            .filter(|(_, claim)| claim.rejected.is_some_and(|at| at.elapsed() < ACTIVE_FOR));
        running.map(|((node, ..), claim)| (*node, claim.address.clone())).collect()
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<Claimant, Claim>> {
        self.table.lock().expect("no panic while the claims are locked")
    }
}
