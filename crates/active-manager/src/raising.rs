//! Whether the DAG's version may be raised, and to which.
//!
//! What is new is read by nobody else than the new program, so every node has to run it: one that is away may
//! come back with the old one. Once the version is raised, no node can go back. Gateways and backup agents
//! that would mishandle the new version hold up the raise too.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{DagVersion, Millis, NodeId};

use crate::check::Check;
use crate::control::{ControlState, backup};
use crate::lint::drift::ledger::Ledger;
use crate::reform::names;
use crate::report::{NodeReport, Reports};
use crate::seed;

/// How long all nodes run the newer program before the version is raised without anybody asking: long enough
/// to notice that it does not do, and to put the old one back.
pub const BY_ITSELF: Millis = Millis(24 * 3_600_000);

/// A gateway or an agent that has been silent for this long is taken to be gone.
const CLIENT_GONE: Millis = Millis(24 * 3_600_000);

/// What raising the version takes, and what comes of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Raising {
    /// All checks, also those that hold.
    pub checks: Vec<Check>,
    /// The DAG's version now.
    pub from: DagVersion,
    /// The newest one that all nodes read that were heard.
    pub to: DagVersion,
}

impl Raising {
    /// Whether it would change something, and nothing forbids it.
    pub fn is_possible(&self) -> bool {
        self.to > self.from && self.checks.iter().all(|check| check.passed || check.skipped)
    }

    /// Adds the check that no gateway or backup agent in use is too old for the new version.
    pub fn with_clients(
        mut self,
        state: &ControlState,
        reports: &Reports,
        ledger: &Ledger,
        skip: &[String],
    ) -> Self {
        let is_old = |reported_ms: u64, version: u32| {
            let newest = DagVersion::of(version);
            let is_in_use = reports.at_ms.saturating_sub(reported_ms) < CLIENT_GONE.0;
            is_in_use && newest < self.to && self.from < self.to
        };
        let gateways = ledger.gateways().filter(|it| is_old(it.taken_ms, it.newest_dag_version));
        let mut old: Vec<String> = gateways.map(|it| format!("gateway {}", it.gateway)).collect();
        for record in backup::current(&state.backups, &reports.backups) {
            let Some(last) = &record.progress else { continue };
            let heard = reports.backups.iter().filter(|it| it.repository == record.repository);
            let heard = heard.filter(|it| it.progress.as_ref() == Some(last));
            if is_old(last.reported_ms, heard.map(|it| it.newest_dag_version).max().unwrap_or(0)) {
                old.push(format!("the backup agent of {}", record.name()));
            }
        }
        let value = match old.is_empty() {
            true => "no older gateway or backup agent".into(),
            false => format!("an older release runs on {}", old.join(", ")),
        };
        let limit = format!("gateways and backup agents that support version {}", self.to);
        let check = Check::new("newer-clients", old.is_empty(), value, limit).advice(
            "install the new release there first; if it is no longer used, run `dagctl lint \
             forget` or `dagctl backup forget`, or add `--skip newer-clients`",
        );
        let skipped = !check.passed && skip.iter().any(|name| name == check.name);
        self.checks.push(Check { skippable: true, skipped, ..check });
        self
    }
}

/// Plans it as far as the nodes are concerned. See [`Raising::with_clients`].
pub fn plan_raising(state: &ControlState, reports: &Reports) -> Raising {
    let from = state.dag.version();
    // A node that was met a moment ago may not have said yet what it runs.
    let has_told = |report: &&NodeReport| report.reachable && !report.version.is_empty();
    let reports_of = |node: NodeId| reports.node(node).filter(has_told);
    let members = state.nodes.iter().map(|node| node.id());
    let silent: Vec<NodeId> = members.clone().filter(|node| reports_of(*node).is_none()).collect();
    let heard: Vec<&NodeReport> = members.filter_map(reports_of).collect();
    let newest = heard.iter().map(|report| report.reads.newest).min().unwrap_or(from);
    let checks = alloc::vec![
        seed::control_majority(reports),
        nodes_answer(state, &silent),
        newer_program(state, &heard, from),
        reads_that(state, &heard, newest.max(from)),
    ];
    Raising { checks, from, to: newest.max(from) }
}

/// Checks that every reachable node supports [`DagVersion::SERVING`], so that an older DAG can be raised to it
/// without the others.
pub fn nodes_can_serve(state: &ControlState, reports: &Reports) -> Check {
    let needed = DagVersion::SERVING;
    let is_older = |node: &NodeId| {
        reports.node(*node).is_some_and(|it| it.reachable && it.reads.newest < needed)
    };
    let older: Vec<NodeId> = state.nodes.iter().map(|node| node.id()).filter(is_older).collect();
    let value = match older.is_empty() {
        true => "every reachable node supports it".into(),
        false => format!("an older release runs on {}", names(state, &older)),
    };
    Check::new("newer-program", older.is_empty(), value, format!("DAG version {needed}"))
        .advice("install this release there, or stop that node")
}

fn nodes_answer(state: &ControlState, silent: &[NodeId]) -> Check {
    let value = match silent.is_empty() {
        true => "all nodes respond".into(),
        false => format!("unreachable: {}", names(state, silent)),
    };
    Check::new(
        "nodes-answer",
        silent.is_empty(),
        value,
        "every node, because an unreachable one may run an older release",
    )
    .advice(
        "start that node; if it is permanently lost, use `dagctl node remove` or `dagctl node \
         replace`",
    )
}

/// Names the nodes that keep the version where it is.
fn newer_program(state: &ControlState, heard: &[&NodeReport], from: DagVersion) -> Check {
    let newest = heard.iter().map(|report| report.reads.newest).max().unwrap_or(from);
    let old = heard.iter().filter(|report| report.reads.newest < newest);
    let old: Vec<NodeId> = old.map(|report| report.node).collect();
    let value = match old.is_empty() {
        true => format!("all nodes support version {newest}"),
        false => format!("an older program runs on {}", names(state, &old)),
    };
    Check::new("newer-program", old.is_empty(), value, "the same release on every node")
        .advice("install the new release there first; see `dagctl dag version`")
}

fn reads_that(state: &ControlState, heard: &[&NodeReport], to: DagVersion) -> Check {
    let cannot = heard.iter().filter(|report| report.reads.oldest > to);
    let cannot: Vec<NodeId> = cannot.map(|report| report.node).collect();
    let value = match cannot.is_empty() {
        true => format!("all nodes support version {to}"),
        false => format!("{} cannot run at version {to}", names(state, &cannot)),
    };
    Check::new("versions-meet", cannot.is_empty(), value, "a version that all nodes support")
        .advice("install the intermediate release on every node first")
}

/// A raise that a node has noted on its disk, and that the leader who asked for it may still withdraw.
///
/// Nobody else may lower the note. After a site activation the control log can be older than the databases, so a
/// leader may ask for a version below the one in which this node's copies are written already.
#[derive(Debug, Clone, Copy, Default)]
pub struct TentativeRaise {
    /// The control term that asked, and the version that was noted before.
    last: Option<(u64, DagVersion)>,
}

impl TentativeRaise {
    /// Returns the version to note when the leader of `term` asks for `asked` and `noted` is on disk.
    pub fn decide(&mut self, noted: DagVersion, asked: DagVersion, term: u64) -> DagVersion {
        let own = self.last.filter(|(asker, _)| *asker == term).map(|(_, before)| before);
        if asked > noted {
            self.last = Some((term, noted));
            return asked;
        }
        asked.max(own.unwrap_or(noted))
    }
}

/// Whether all nodes have run the newer program for long enough. The clients remain to be checked.
pub fn is_due(state: &ControlState, reports: &Reports) -> bool {
    let long = |report: &NodeReport| report.running >= BY_ITSELF;
    reports.nodes.iter().all(long) && plan_raising(state, reports).is_possible()
}

#[cfg(test)]
#[path = "raising_test.rs"]
mod tests;
