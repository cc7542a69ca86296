//! A snapshot as pages look things up in it, and the words for the states of databases, copies and nodes.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use dag_admin::served::{Service, State};
use dag_admin::view::gates;
use dag_admin::view::status::is_stalled;
use dag_api::admin::v1::{
    CopyStatus, DatabaseCopy, GateState, GateStatus, GetStatusResponse, NodeStatus, Severity,
    Warning,
};
use dag_types::DatabaseId;

use crate::layout::{Icon, Mark, Tone, service_mark};
use crate::watch::Snapshot;
use crate::web::{Markup, Refusal, link, segment};
use crate::words;

/// From this number, the findings with one code are shown as one.
const FOLDED_FROM: usize = 3;

/// See the module.
pub struct Dag<'a> {
    pub snapshot: &'a Snapshot,
    pub status: &'a GetStatusResponse,
    /// By site, then by name.
    pub nodes: Vec<Node<'a>>,
    /// The mailbox databases and the directory, the worst first.
    pub groups: Vec<Group<'a>>,
    pub is_live: bool,
}

pub struct Node<'a> {
    pub id: u64,
    pub name: &'a str,
    pub site: &'a str,
    pub status: &'a NodeStatus,
    pub gate: Option<&'a GateStatus>,
}

/// A mailbox database or the directory.
#[derive(Default)]
pub struct Group<'a> {
    pub id: u64,
    pub name: &'a str,
    /// 0 if it is not served.
    pub active: u64,
    /// Where it was active before its interruption, or 0.
    pub last_active: u64,
    /// None if no node that responds has counted them.
    pub mailboxes: Option<u64>,
    pub copies: Vec<&'a DatabaseCopy>,
    pub findings: Vec<&'a Warning>,
    pub health: Health,
}

/// The worst comes first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    Unserved,
    Stalled,
    /// A copy is not well, or a finding is an error.
    Weakened,
    Warned,
    #[default]
    Well,
}

/// A line of a list of findings.
pub struct Finding {
    pub icon: Icon,
    pub severity: &'static str,
    pub code: String,
    pub text: Markup,
}

/// A link with its text.
pub struct Action {
    pub text: String,
    pub href: String,
}

impl Action {
    pub fn new(text: impl Into<String>, path: &str) -> Self {
        Self { text: text.into(), href: link(path) }
    }
}

impl<'a> Dag<'a> {
    /// None if no node has ever told this console about the DAG.
    pub fn of(snapshot: &'a Snapshot) -> Option<Self> {
        let status = snapshot.best()?;
        let node = |it: &'a NodeStatus| {
            let identity = it.node.as_ref()?;
            let gate = status.gates.iter().find(|gate| gate.node_id == identity.node_id);
            let (id, name, site) = (identity.node_id, &*identity.name, &*identity.site);
            Some(Node { id, name, site, status: it, gate })
        };
        let mut nodes: Vec<Node> = status.nodes.iter().filter_map(node).collect();
        nodes.sort_by_key(|it| (it.status.witness, it.site, natural(it.name)));
        let groups = groups(snapshot, status);
        Some(Self { snapshot, status, nodes, groups, is_live: snapshot.is_live() })
    }

    /// The same for a page about one thing, which has nothing to show otherwise.
    pub fn required(snapshot: &'a Snapshot) -> Result<Self, Refusal> {
        Self::of(snapshot).ok_or_else(|| {
            let what = "No node has reported the state of the DAG to this console yet.";
            Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "state-unknown", what)
                .next("The overview shows why the nodes do not respond.")
        })
    }

    pub fn node(&self, id: u64) -> Option<&Node<'a>> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub fn node_name(&self, id: u64) -> String {
        self.node(id).map_or_else(|| format!("node {id}"), |node| node.name.to_owned())
    }

    pub fn databases(&self) -> impl Iterator<Item = &Group<'a>> + Clone {
        self.groups.iter().filter(|group| !group.is_directory())
    }

    /// A clause as a sentence, in which the names of this DAG keep their spelling.
    pub fn sentence(&self, clause: &str) -> String {
        words::sentence(&words::rounded(clause), |word| {
            self.nodes.iter().any(|node| node.name == word || node.site == word)
                || self.databases().any(|database| database.name == word)
        })
    }

    /// How long ago something was that the status calls `age_ms` old.
    pub fn ago(&self, age_ms: u64) -> String {
        words::ago(age_ms.saturating_add(self.snapshot.lag_ms()))
    }

    /// A state that may be history is not painted as good.
    pub fn dated(&self, mut mark: Mark) -> Mark {
        if !self.is_live {
            mark.icon.tone = Tone::Soft;
        }
        mark
    }

    /// What the users of a database experience.
    pub fn service(&self, group: &Group) -> Mark {
        let service = Service::of_database(self.status, group.id);
        match service.state {
            _ if self.is_live => service_mark(&service),
            State::Served => Icon::UNKNOWN.with("Was served"),
            _ => Icon::UNKNOWN.with("Was down"),
        }
    }

    /// The state of a copy in a word or two.
    pub fn copy(&self, group: &Group, copy: &DatabaseCopy) -> Mark {
        use CopyStatus as S;
        let is_reachable = self.node(copy.node_id).is_some_and(|node| node.status.reachable);
        let seed = copy.seed.as_ref().filter(|seed| !seed.failed);
        self.dated(match (copy.status(), seed) {
            _ if !is_reachable && group.last_active == copy.node_id => {
                Icon::GONE.with("Was active")
            }
            _ if !is_reachable => Icon::GONE.with("Unreachable"),
            (S::Mounted, _) => Icon::ACTIVE.with("Active"),
            // After a switchover, the copy's own report comes last.
            (S::Healthy, _) if group.active == copy.node_id => Icon::ACTIVE.with("Active"),
            (_, Some(seed)) if seed.total_bytes > 0 => {
                let percent = u128::from(seed.bytes) * 100 / u128::from(seed.total_bytes);
                Icon::CLOCK.with(format!("Seeding, {} %", percent.min(100)))
            }
            (S::Seeding, _) | (_, Some(_)) => Icon::CLOCK.with("Seeding"),
            (S::Healthy | S::SeedingSource, _) => Icon::PASSIVE.with("Healthy"),
            (S::DisconnectedAndHealthy, _) => Icon::HALF.with("Waiting"),
            (S::DisconnectedAndResynchronizing, _) => Icon::WARN.with("Disconnected"),
            (S::Resynchronizing, _) => Icon::CLOCK.with("Catching up"),
            (S::Initializing, _) => Icon::CLOCK.with("Starting"),
            (S::Mounting, _) => Icon::CLOCK.with("Mounting"),
            (S::Dismounting, _) => Icon::CLOCK.with("Dismounting"),
            (S::Dismounted, _) => Icon::WARN.with("Dismounted"),
            (S::Suspended, _) => Icon::WARN.with("Suspended"),
            (S::Failed | S::FailedAndSuspended, _) => Icon::STOP.with("Failed"),
            (S::ServiceDown, _) => Icon::GONE.with("Not running"),
            (S::Unspecified, _) => Icon::UNKNOWN.with("Unknown"),
        })
    }

    /// The state of a node in a word or two.
    pub fn condition(&self, node: &Node) -> Mark {
        let responds = self.snapshot.responders.iter().any(|name| name == node.name);
        self.dated(match node.gate.map(gates::known_state) {
            _ if !node.status.reachable && responds => Icon::STOP.with("Cut off"),
            _ if !node.status.reachable => Icon::STOP.with("Unreachable"),
            _ if node.gate.is_some_and(|gate| gate.starting) => Icon::CLOCK.with("Starting"),
            _ if node.status.witness => Icon::OK.with("Up"),
            Some(GateState::Closed) => Icon::WARN.with("Gate closed"),
            Some(GateState::Open) => Icon::OK.with("Gate open"),
            _ => Icon::UNKNOWN.with("Gate unknown"),
        })
    }

    /// The control leader, unless the responding node only remembers it.
    pub fn leader(&self) -> Option<&Node<'a>> {
        let leader = self.node(self.status.control.as_ref()?.leader_node)?;
        leader.status.reachable.then_some(leader)
    }

    /// Errors first, and of many with one code only the first.
    pub fn findings(&self, warnings: impl IntoIterator<Item = &'a Warning>) -> Vec<Finding> {
        let mut warnings: Vec<&Warning> = warnings.into_iter().collect();
        warnings.sort_by_key(|it| it.severity() != Severity::Error);
        let mut counts = BTreeMap::<&str, usize>::new();
        warnings.iter().for_each(|it| *counts.entry(&it.code).or_default() += 1);
        let mut findings: Vec<Finding> = Vec::new();
        for it in warnings {
            let mut text = self.sentence(&it.message);
            if let count @ FOLDED_FROM.. = counts[&*it.code] {
                if findings.iter().any(|known| known.code == it.code) {
                    continue;
                }
                text = format!("{text} There are {} more like it.", words::count(count as u64 - 1));
            }
            findings.push(Finding::new(it.severity() == Severity::Error, &it.code, &text));
        }
        findings
    }
}

impl Finding {
    pub fn new(is_error: bool, code: &str, text: &str) -> Self {
        let (icon, severity) =
            if is_error { (Icon::STOP, "Error") } else { (Icon::WARN, "Warning") };
        Self { icon, severity, code: code.to_owned(), text: words::prose(text) }
    }
}

impl Node<'_> {
    pub fn href(&self) -> String {
        link(&format!("/nodes/{}", segment(self.name)))
    }
}

impl Group<'_> {
    pub fn is_directory(&self) -> bool {
        self.id == DatabaseId::DIRECTORY.0
    }

    pub fn href(&self) -> String {
        link(&format!("/databases/{}", segment(self.name)))
    }

    fn judge(&self, status: &GetStatusResponse) -> Health {
        if self.active == 0 {
            Health::Unserved
        } else if self.copies.iter().any(|it| is_stalled(status, it)) {
            Health::Stalled
        } else if self.copies.iter().any(|it| !it.status().is_well())
            || self.findings.iter().any(|it| it.severity() == Severity::Error)
        {
            Health::Weakened
        } else if self.findings.is_empty() && self.copies.iter().all(|it| it.seed.is_none()) {
            Health::Well
        } else {
            Health::Warned
        }
    }
}

fn groups<'a>(snapshot: &'a Snapshot, status: &'a GetStatusResponse) -> Vec<Group<'a>> {
    let mut groups = BTreeMap::<u64, Group>::new();
    for database in &status.databases {
        let (id, name, active) = (database.database_id, &*database.name, database.active_node);
        groups.insert(id, Group { id, name, active, ..Group::default() });
    }
    for copy in &status.copies {
        let id = copy.database_id;
        if id == DatabaseId::DIRECTORY.0 {
            let new = || Group { id, name: &copy.database_name, ..Group::default() };
            let directory = groups.entry(id).or_insert_with(new);
            if copy.status() == CopyStatus::Mounted {
                directory.active = copy.node_id;
            }
        }
        groups.entry(id).and_modify(|group| group.copies.push(copy));
    }
    for warning in &status.warnings {
        groups.entry(warning.database_id).and_modify(|group| group.findings.push(warning));
    }
    for it in &status.interruptions {
        groups.entry(it.database_id).and_modify(|group| group.last_active = it.last_active_node);
    }
    // A node counts only the mailboxes of its own copies.
    let others = snapshot.responses.iter().map(|it| &**it).filter(|it| it.dag_id == status.dag_id);
    for response in std::iter::once(status).chain(others) {
        let own = response.answered_by.as_ref().map_or(0, |node| node.node_id);
        for database in &response.databases {
            let Some(group) = groups.get_mut(&database.database_id) else { continue };
            let is_whole = |it: &&DatabaseCopy| {
                let is_waiting = it.status() == CopyStatus::DisconnectedAndHealthy;
                it.node_id == own && (is_waiting || it.status().is_well())
            };
            if database.mailboxes > 0 || group.copies.iter().any(is_whole) {
                group.mailboxes.get_or_insert(database.mailboxes);
            }
        }
    }
    let judged = groups.into_values().map(|group| Group { health: group.judge(status), ..group });
    let mut groups: Vec<Group> = judged.collect();
    groups.sort_by_cached_key(|it| (it.health, it.is_directory(), natural(it.name)));
    groups
}

/// Sorts DB2 before DB10.
fn natural(name: &str) -> (&str, usize, &str) {
    let stem = name.trim_end_matches(|letter: char| letter.is_ascii_digit());
    (stem, name.len(), name)
}
