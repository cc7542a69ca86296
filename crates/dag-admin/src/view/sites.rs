//! Which site serves, what its loss would take, and what came back from a lost one.

use std::collections::{BTreeMap, BTreeSet};

use dag_api::admin::v1::{
    CopyStatus, DatabaseCopy, GateState, GetStatusResponse, KeptOldCopy, MergeStatus, NodeStatus,
    OpenLoss, SiteStatus,
};
use serde::Serialize;

use super::site_loss::Loss;
use crate::names::{Names, is_reachable};
use crate::time::moment;
use crate::words;

/// How a site stands.
#[derive(Debug, Serialize)]
pub struct SiteLine {
    pub site: String,
    /// `serves`, `ready`, `not ready`, `silent`, `given up`, `coming back` or `FORKED`.
    pub state: &'static str,
    /// Databases are active in this site by default.
    pub primary: bool,
    pub active_databases: usize,
    pub copies: usize,
    pub whole_copies: usize,
    /// Databases that have copies in the site, none of which is healthy.
    pub without_whole_copy: BTreeSet<String>,
    /// All of its gateways are down.
    pub no_gateway: bool,
    pub nodes: usize,
    pub silent_nodes: Vec<String>,
    /// What its loss would take now; null: nothing is active there, or no other site could serve.
    pub if_lost: Option<Loss>,
    /// Of the primary site: what it lacks until lost nodes are back.
    pub missing: Vec<Missing>,
    /// What came back from its old copies, since the last loss of a site.
    pub merged: Merged,
}

/// Mail of a database that may be missing.
#[derive(Debug, Serialize)]
pub struct Missing {
    pub database: String,
    /// Null: not known.
    pub after: Option<String>,
    /// When the database went on.
    pub went_on: Option<String>,
}

impl Missing {
    pub fn of(loss: &OpenLoss) -> Self {
        let database = loss.database_name.clone();
        Self { database, after: moment(loss.after_ms), went_on: moment(loss.until_ms) }
    }

    pub fn words(&self) -> String {
        self.after.as_ref().map_or_else(|| "UNKNOWN".into(), |after| format!("AFTER {after}"))
    }
}

#[derive(Debug, Default, Serialize)]
pub struct Merged {
    /// Nodes whose old copies are not merged yet.
    pub pending: Vec<String>,
    pub messages: u64,
    pub changes: u64,
    /// Changes that were not taken over, by mailbox.
    pub conflicts: BTreeMap<String, u64>,
    pub unlisted_mailboxes: u64,
    pub unreadable: Vec<String>,
    /// A node stopped while it merged, so `messages` and `changes` may be too low.
    pub interrupted: bool,
    /// `dagctl site unmerged` lists what was not taken over.
    pub has_report: bool,
    pub kept_copies: Vec<KeptLine>,
}

/// An old copy that is kept, because it has mail that could not be merged.
#[derive(Debug, Serialize)]
pub struct KeptLine {
    pub database: String,
    pub node: String,
    /// Null: a part of the copy could not be read.
    pub missing_messages: Option<u64>,
}

impl KeptLine {
    fn all_of(merge: &MergeStatus, node: &str) -> Vec<Self> {
        let line = |copy: &KeptOldCopy| Self {
            database: copy.database_name.clone(),
            node: node.to_owned(),
            missing_messages: Some(copy.missing_messages).filter(|count| *count > 0),
        };
        merge.kept_copies.iter().filter(|_| !merge.released).map(line).collect()
    }

    pub fn words(&self) -> String {
        let mail = self.missing_messages.map_or_else(|| "unreadable mail".into(), words::messages);
        format!("{} on {}, with {mail} that could not be merged", self.database, self.node)
    }
}

/// The old copies that all nodes keep.
pub fn kept_copies(status: &GetStatusResponse) -> Vec<KeptLine> {
    let names = Names::of(status);
    status
        .merges
        .iter()
        .flat_map(|merge| KeptLine::all_of(merge, &names.name(merge.node_id)))
        .collect()
}

impl Merged {
    /// Two nodes find the same conflicts, and only the first brings a message.
    fn add(&mut self, merge: &MergeStatus, node: String) {
        self.messages += merge.messages;
        self.changes += merge.changes;
        if !merge.released {
            self.unlisted_mailboxes = self.unlisted_mailboxes.max(merge.unlisted_mailboxes);
        }
        for found in merge.conflicts.iter().filter(|_| !merge.released) {
            let name = if found.address.is_empty() { &found.mailbox_id } else { &found.address };
            let known = self.conflicts.entry(name.clone()).or_default();
            *known = found.changes.max(*known);
        }
        self.unreadable.extend(merge.unreadable.iter().map(|why| format!("{node}: {why}")));
        self.interrupted |= merge.interrupted;
        self.has_report |= merge.has_report && !merge.released;
        self.kept_copies.extend(KeptLine::all_of(merge, &node));
        self.pending.extend(merge.pending.then_some(node));
    }
}

/// A site as people see it.
pub fn line(status: &GetStatusResponse, site: &SiteStatus) -> SiteLine {
    let names = Names::of(status);
    let nodes = status.nodes.iter().filter(|it| it.site() == site.name);
    let nodes: BTreeMap<u64, bool> = nodes.map(|it| (it.id(), it.reachable)).collect();
    let silent_nodes: Vec<String> =
        nodes.iter().filter(|(_, up)| !**up).map(|(id, _)| names.name(*id)).collect();
    let copies =
        status.copies.iter().filter(|it| nodes.contains_key(&it.node_id) && it.database_id != 0);
    let active_databases = copies.clone().filter(|it| it.status() == CopyStatus::Mounted).count();
    let whole: Vec<&DatabaseCopy> = copies.clone().filter(|it| is_whole(it)).collect();
    let covered: BTreeSet<u64> = whole.iter().map(|it| it.database_id).collect();
    let lacking = copies.clone().filter(|it| !covered.contains(&it.database_id));
    let without_whole_copy: BTreeSet<String> = lacking.map(|it| it.database_name.clone()).collect();
    let no_gateway = crate::served::has_no_gateway(status, Some(&site.name));
    let is_ready = !whole.is_empty() && without_whole_copy.is_empty() && !no_gateway;
    let mut gates = status.gates.iter().filter(|gate| nodes.get(&gate.node_id) == Some(&true));
    let is_forked =
        status.has_warning("FORKED") && gates.any(|gate| gate.lineage != status.lineage);
    // A site counts as started a moment before its gates open, and cannot take a database until they do.
    let reachable = status.gates.iter().filter(|gate| is_reachable(status, gate.node_id));
    let open = reachable.filter(|gate| gate.state() == GateState::Open);
    let (open_here, open_elsewhere): (Vec<_>, Vec<_>) =
        open.partition(|it| nodes.contains_key(&it.node_id));
    let is_opening = open_here.is_empty() && !open_elsewhere.is_empty();
    let mut merged = Merged::default();
    for merge in status.merges.iter().filter(|merge| nodes.contains_key(&merge.node_id)) {
        merged.add(merge, names.name(merge.node_id));
    }
    let mut others = status.sites.iter().filter(|it| it.started && it.name != site.name);
    SiteLine {
        site: site.name.clone(),
        state: match (site.started, silent_nodes.len() == nodes.len()) {
            _ if is_forked => "FORKED",
            (false, true) => "given up",
            (false, false) => "coming back",
            (true, true) => "silent",
            (true, false) if active_databases > 0 => "serves",
            (true, false) if is_ready && is_opening => "coming back",
            (true, false) if is_ready => "ready",
            (true, false) => "not ready",
        },
        primary: site.primary,
        active_databases,
        whole_copies: whole.len(),
        without_whole_copy,
        no_gateway,
        copies: copies.count(),
        nodes: nodes.len(),
        silent_nodes,
        if_lost: (others.find_map(|other| Loss::of(status, &site.name, &other.name)))
            .filter(|_| !status.is_rejected()),
        missing: status.open_losses.iter().filter(|_| site.primary).map(Missing::of).collect(),
        merged,
    }
}

/// A copy stays whole when it loses contact with the others: that is when the site has to take over. One that has
/// never received anything is not whole.
pub(crate) fn is_whole(copy: &DatabaseCopy) -> bool {
    use CopyStatus as S;
    match copy.status() {
        S::DisconnectedAndHealthy => copy.last_log_index > 0,
        status => matches!(status, S::Mounted | S::Mounting | S::Healthy | S::SeedingSource),
    }
}

/// The nodes of a site that hold databases.
pub(crate) fn data_nodes<'a>(
    status: &'a GetStatusResponse,
    site: &'a str,
) -> impl Iterator<Item = &'a NodeStatus> + Clone {
    status.nodes.iter().filter(move |node| !node.witness && node.site() == site)
}
