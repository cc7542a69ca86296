//! What people began and forgot to take back.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{DatabaseId, NodeId};

use crate::control::{ControlState, Decided};

/// Something that a person began and did not end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forgotten {
    /// `node 2` or `DB7 on node 2`.
    pub object: String,
    /// About which node.
    pub node: NodeId,
    /// About which database.
    pub database: Option<DatabaseId>,
    /// Who began it, since when, and the command that ends it.
    pub words: String,
}

/// Maintenance and suspensions that are older than the DAG allows without a word.
pub fn forgotten(state: &ControlState, now_ms: u64) -> Vec<Forgotten> {
    let mut found = Vec::new();
    for policy in &state.node_policies {
        let begun = policy.maintenance.as_ref().and_then(|maintenance| maintenance.begun.as_ref());
        if let Some(age) = too_old(state, begun, now_ms) {
            let name = state.node(policy.id()).map_or_else(String::new, |node| node.name.clone());
            let words = format!(
                "node {name} has been in maintenance {}; to end it, run `dagctl node undrain \
                 {name}`",
                said(begun, age)
            );
            let object = format!("node {name}");
            found.push(Forgotten { object, node: policy.id(), database: None, words });
        }
    }
    for policy in &state.copy_policies {
        let decided = policy.decided.as_ref();
        if let Some(age) = too_old(state, decided, now_ms) {
            let id = DatabaseId(policy.database);
            let name = state.database(id).map_or_else(String::new, |db| db.name.clone());
            let node = state.node(NodeId(policy.node)).map_or("", |node| &node.name);
            let what = if policy.suspended { "copy" } else { "activation of the copy" };
            let words = format!(
                "the {what} of {name} on {node} has been suspended {}; to resume it, run `dagctl \
                 copy resume {name}@{node}`",
                said(decided, age)
            );
            let object = format!("{name} on node {node}");
            let node = NodeId(policy.node);
            found.push(Forgotten { object, node, database: Some(id), words });
        }
    }
    found
}

fn too_old(state: &ControlState, decided: Option<&Decided>, now_ms: u64) -> Option<u64> {
    let age = now_ms.saturating_sub(decided?.at_ms);
    (age >= state.settings.nag_after_ms).then_some(age)
}

fn said(decided: Option<&Decided>, age_ms: u64) -> String {
    let minutes = age_ms / 60_000;
    let age = match minutes {
        0..120 => format!("{minutes} min"),
        120..2880 => format!("{} h", minutes / 60),
        _ => format!("{} days", minutes / 1440),
    };
    match decided {
        Some(by) if by.reason.is_empty() => format!("for {age}, requested by {}", by.who),
        Some(by) => format!("for {age}, requested by {} ({})", by.who, by.reason),
        None => format!("for {age}"),
    }
}

#[cfg(test)]
#[path = "maintenance_test.rs"]
mod tests;
