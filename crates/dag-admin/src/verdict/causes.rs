//! Findings, grouped under what caused them. The loss of a site produces dozens, and has one cause.

use std::collections::{BTreeMap, BTreeSet};

use active_manager::health::CODES;
use dag_api::admin::v1::{
    CopyAilment, CopyStatus, GetStatusResponse, NodeState, NodeStatus, Severity, Warning,
};
use serde::Serialize;
use units::show::span_in_hours as span;

use super::{Action, listed};
use crate::names::{Names, is_reachable};
use crate::view::sites;

/// Findings that follow from the failure of a node or of a copy of their database, if there is one.
const CONSEQUENCES: [&str; 18] = [
    "CONTROL_MAJORITY_LOST",
    "DATABASE_MAJORITY_LOST",
    "DATABASE_NOT_MOUNTED",
    "DIRECTORY_NOT_MOUNTED",
    "NO_CONTROL_LEADER",
    "NO_SECOND_DISK",
    "ONE_DISK_ACCEPTED",
    "CONTROL_MAJORITY_AT_RISK",
    "DATABASE_REDUNDANCY",
    "DATABASE_ONE_FROM_STOPPING",
    "COPY_DISCONNECTED",
    "COPY_INITIALIZING",
    "WITNESS_NOT_VOTING",
    "WITNESS_FILLING",
    "NOT_ON_PREFERRED_COPY",
    "NOT_IN_PREFERRED_SITE",
    "SITE_GIVEN_UP",
    "RUNS_ALONE",
];
/// Findings about the users' way to the nodes, the likeliest cause first. Together they are one cause.
const OF_ACCESS: [&str; 3] = ["GATEWAY_STOPPED", "POSTFIX_STOPPED", "PROBE_FAILING"];
/// Findings that follow from any interruption.
const SYMPTOMS: [&str; 3] = ["POSTFIX_QUEUE_OLD", "SLO_BURNING", "TRAFFIC_QUIET"];
/// Findings that affect every copy on their node.
const OF_A_NODE: [&str; 4] = ["GATE_CLOSED", "CONTROL_COPY_DOWN", "LINEAGE_DIFFERS", "DISK_LOW"];
/// Findings that affect the copies of their database.
const OF_A_DATABASE: [&str; 4] =
    ["ACTIVATION_BLOCKED", "COPY_FAILED", "COPY_SUSPENDED", "WITNESS_LOG_FAILED"];

/// Something that is wrong, with everything that follows from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Cause {
    /// The health code of its main finding.
    pub code: String,
    /// `ERROR` if any of its findings is one, otherwise `WARNING`.
    pub severity: &'static str,
    /// What is wrong, in a few words.
    pub summary: String,
    /// What is wrong and what to do, in full.
    pub message: String,
    /// What to do.
    #[serde(flatten)]
    pub action: Action,
    /// Mail is not served, or soon will not be, until an operator acts or the lost nodes return.
    pub needs_operator: bool,
    /// Its other findings, by code.
    pub findings: Vec<Findings>,
    /// The nodes whose copies it affects.
    #[serde(skip)]
    nodes: BTreeSet<u64>,
    /// The databases that it affects.
    #[serde(skip)]
    databases: BTreeSet<u64>,
}

/// The findings of one code.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Findings {
    /// Their health code.
    pub code: String,
    /// How many there are.
    pub count: usize,
    /// The first one, without its advice.
    pub first: String,
}

impl Cause {
    /// Whether one more failure may stop the service because of it, or may have done so unnoticed.
    pub fn is_risk(&self) -> bool {
        self.severity == "ERROR"
            || matches!(&*self.code, "NO_FAILOVER_TARGET" | "COPY_SUSPENDED" | "PROBES_UNKNOWN")
    }

    pub(super) fn is_about_access(&self) -> bool {
        let mut codes = self.findings.iter().map(|it| &it.code).chain([&self.code]);
        codes.any(|code| OF_ACCESS.contains(&&**code))
    }

    pub(super) fn is_about(&self, node: u64) -> bool {
        self.nodes.contains(&node)
    }

    pub(super) fn is_about_database(&self, database: u64) -> bool {
        self.databases.contains(&database)
    }

    /// Whether it is a consequence for which no failed node or copy accounts.
    pub(super) fn is_unexplained(&self) -> bool {
        CONSEQUENCES.contains(&&*self.code)
    }

    fn new(code: &str, severity: Severity, summary: String, action: Action) -> Self {
        Self {
            code: code.to_owned(),
            severity: if severity == Severity::Error { "ERROR" } else { "WARNING" },
            message: format!("{summary}; {}", action.advice),
            summary,
            action,
            needs_operator: false,
            findings: Vec::new(),
            nodes: BTreeSet::new(),
            databases: BTreeSet::new(),
        }
    }

    fn of(warning: &Warning) -> Self {
        let (summary, action) = split(warning);
        let cause = Self::new(&warning.code, warning.severity(), summary.to_owned(), action);
        Self { message: warning.message.clone(), needs_operator: stops_service(warning), ..cause }
    }

    fn add(&mut self, warning: &Warning) {
        if warning.severity() == Severity::Error {
            self.severity = "ERROR";
        }
        // The advice for a single node or copy assumes that the others form a majority.
        if stops_service(warning) && !self.needs_operator {
            (self.needs_operator, self.action) = (true, split(warning).1);
            self.message = format!("{}; {}", self.summary, self.action.advice);
        }
        match self.findings.iter_mut().find(|known| known.code == warning.code) {
            Some(known) => known.count += 1,
            None => {
                let (code, first) = (warning.code.clone(), split(warning).0.to_owned());
                self.findings.push(Findings { code, count: 1, first });
            }
        }
    }

    fn urgency(&self) -> impl Ord + use<> {
        let has = |code: &str| self.code == code || self.findings.iter().any(|it| it.code == code);
        let is_unserved =
            ["DATABASE_NOT_MOUNTED", "DIRECTORY_NOT_MOUNTED", "WRITES_STALLED", "NO_SECOND_DISK"];
        std::cmp::Reverse((
            has("FORKED"),
            // No restriction can be lifted without the control group.
            has("CONTROL_MAJORITY_LOST"),
            self.needs_operator,
            is_unserved.into_iter().any(has),
            self.severity == "ERROR",
            self.is_risk(),
        ))
    }
}

/// What a finding says, and what it advises. Not every finding reports them separately.
fn split(warning: &Warning) -> (&str, Action) {
    let message = &*warning.message;
    let before = message.strip_suffix(&*warning.advice).and_then(|it| it.strip_suffix("; "));
    let (what, advice) = match before {
        Some(what) => (what, &*warning.advice),
        None => message.split_once("; ").unwrap_or((message, "")),
    };
    let action = match &*warning.code {
        "GATE_CLOSED" if warning.advice.is_empty() => {
            Action::run("to see why, ", "dagctl gate explain".to_owned())
        }
        "GATE_CLOSED" => Action::words(advice.to_owned()),
        _ => Action {
            advice: advice.to_owned(),
            command: Some(warning.command.clone()).filter(|command| !command.is_empty()),
            site_to_activate: Some(warning.site_to_activate.clone())
                .filter(|site| !site.is_empty()),
            wait: warning.command.starts_with("dagctl ops wait ")
                || CODES
                    .iter()
                    .any(|(code, name, _)| *name == warning.code && code.ends_by_itself()),
        },
    };
    (what, action)
}

fn stops_service(warning: &Warning) -> bool {
    match &*warning.code {
        "CONTROL_MAJORITY_LOST" | "DATABASE_MAJORITY_LOST" | "ACTIVATION_BLOCKED" => true,
        // A node advises a command for these only if the others cannot serve by themselves.
        "NODE_UNREACHABLE" | "WITNESS_UNREACHABLE" => !warning.command.is_empty(),
        _ => false,
    }
}

fn is_about_absence(warning: &Warning) -> bool {
    matches!(&*warning.code, "NODE_UNREACHABLE" | "WITNESS_UNREACHABLE")
}

/// The findings that count. A voter that has just been admitted still reports that it is being prepared, and for
/// that moment a node finds the majority lost although the database is served and no voter is missing.
fn findings(best: &GetStatusResponse) -> Vec<&Warning> {
    use CopyStatus::{Healthy, Initializing, Mounted, Resynchronizing, Seeding, SeedingSource};
    let (mut served, mut weakened) = (BTreeSet::new(), BTreeSet::new());
    for copy in best.copies.iter().filter(|copy| copy.voter) {
        match (is_reachable(best, copy.node_id), copy.status()) {
            (true, Mounted) => _ = served.insert(copy.database_id),
            (true, Healthy | SeedingSource | Seeding | Initializing | Resynchronizing) => {}
            _ => _ = weakened.insert(copy.database_id),
        }
    }
    let stopped = best.witness_logs.iter().filter(|log| !log.running);
    weakened.extend(stopped.map(|log| log.database_id));
    let is_passing = |it: &Warning| {
        it.code == "DATABASE_MAJORITY_LOST"
            && served.contains(&it.database_id)
            && !weakened.contains(&it.database_id)
    };
    best.warnings.iter().filter(|it| !is_passing(it)).collect()
}

/// The causes of all findings of `best`, the most urgent first. The other responses tell why a node is missing.
pub(super) fn of(best: &GetStatusResponse, responses: &[&GetStatusResponse]) -> Vec<Cause> {
    let warnings = findings(best);
    let mut causes = absences(best, &warnings, responses);
    let absent = causes.len();
    let is_stopped = best.warnings.iter().any(|it| stops_service(it) && it.database_id == 0);
    let is_forked = best.has_warning("FORKED");
    let is_unmounted =
        |id| best.databases.iter().any(|it| it.database_id == id && it.active_node == 0);
    // Gates close when the control group stops.
    let follows = |warning: &&Warning| {
        CONSEQUENCES.contains(&&*warning.code)
            || (warning.code == "GATE_CLOSED" && is_stopped)
            || (warning.code == "LINEAGE_DIFFERS" && is_forked)
    };
    let is_outside =
        |it: &&Warning| OF_ACCESS.contains(&&*it.code) || SYMPTOMS.contains(&&*it.code);
    let (mut outside, warnings): (Vec<_>, Vec<_>) = warnings.into_iter().partition(is_outside);
    let (mut consequences, roots): (Vec<_>, Vec<_>) = warnings.into_iter().partition(follows);
    let mut by_subject = BTreeMap::new();
    for warning in roots {
        let missing = causes[..absent].iter().position(|it| it.nodes.contains(&warning.node_id));
        // A node cannot be unblocked by starting it.
        let is_imposed = warning.severity() != Severity::Error;
        if let Some(at) = missing.filter(|_| !is_imposed) {
            if !is_about_absence(warning) {
                causes[at].add(warning);
            }
            continue;
        }
        let cause = group(&mut causes, &mut by_subject, warning, warning.node_id);
        if OF_A_NODE.contains(&&*warning.code) {
            cause.nodes.insert(warning.node_id);
            cause.needs_operator |= is_full_everywhere(best, warning);
        } else if OF_A_DATABASE.contains(&&*warning.code) {
            cause.databases.insert(warning.database_id);
        }
    }
    let members = members(best);
    consequences.sort_by_key(|it| CONSEQUENCES.iter().position(|code| *code == it.code));
    for warning in consequences {
        let nodes = members.get(&warning.database_id);
        let explains = |cause: &Cause| {
            cause.databases.contains(&warning.database_id)
                || nodes.is_some_and(|nodes| !nodes.is_disjoint(&cause.nodes))
        };
        let found = match causes.iter().position(|it| it.code == "FORKED") {
            Some(fork) => Some(fork),
            None => causes
                .iter()
                .position(|it| it.code == "ACTIVATION_BLOCKED" && explains(it))
                .or_else(|| causes.iter().position(|it| it.nodes.contains(&warning.node_id)))
                .or_else(|| causes.iter().position(explains)),
        };
        match found {
            Some(at) => causes[at].add(warning),
            None => {
                let cause = group(&mut causes, &mut by_subject, warning, 0);
                // It stands for the lesser findings about the same database.
                if warning.severity() == Severity::Error {
                    cause.databases.insert(warning.database_id);
                }
            }
        }
    }
    causes.sort_by_key(Cause::urgency);
    outside.sort_by_key(|it| OF_ACCESS.iter().chain(&SYMPTOMS).position(|code| *code == it.code));
    let is_interrupted = best.databases.iter().any(|it| it.active_node == 0);
    let mut access = None;
    for warning in outside {
        let is_absent =
            |it: &Cause| it.code == "NODE_UNREACHABLE" && it.nodes.contains(&warning.node_id);
        // A gateway whose node is down is taken to have failed with its machine, unless that machine reports on it.
        let absence = causes.iter().position(is_absent).filter(|_| warning.code == "PROBE_FAILING");
        let is_symptom = SYMPTOMS.contains(&&*warning.code);
        let is_explained = match warning.database_id {
            0 => {
                is_interrupted
                    && (is_symptom || (warning.code == "PROBE_FAILING" && warning.node_id == 0))
            }
            id => is_unmounted(id),
        };
        match absence.or((is_explained && !causes.is_empty()).then_some(0)).or(access) {
            Some(at) => {
                let cause = &mut causes[at];
                if cause.code == warning.code && OF_ACCESS[..2].contains(&&*cause.code) {
                    let joint = if cause.findings.iter().any(|it| it.code == cause.code) {
                        "or"
                    } else {
                        "nor"
                    };
                    let summary = format!(
                        "{}, {joint} on {}",
                        cause.summary,
                        Names::of(best).name(warning.node_id)
                    );
                    cause.message = cause.message.replacen(&cause.summary, &summary, 1);
                    cause.summary = summary;
                }
                cause.add(warning);
            }
            None => {
                access = (!is_symptom).then_some(causes.len());
                causes.push(Cause::of(warning));
            }
        }
    }
    causes.sort_by_key(Cause::urgency);
    causes
}

/// Adds a finding to the cause with the same code and node, which it starts if there is none.
fn group<'a, 'w>(
    causes: &'a mut Vec<Cause>,
    by_subject: &mut BTreeMap<(&'w str, u64, &'w str), usize>,
    warning: &'w Warning,
    node: u64,
) -> &'a mut Cause {
    // Findings that concern no database differ in more than its name, and each mass deletion has its own command.
    let is_distinct = warning.database_id == 0 || warning.code == "MASS_DELETION";
    let text = if is_distinct { &*warning.message } else { "" };
    let at = *by_subject.entry((&warning.code, node, text)).or_insert(causes.len());
    match causes.get_mut(at) {
        Some(cause) => cause.add(warning),
        None => causes.push(Cause::of(warning)),
    }
    &mut causes[at]
}

/// Whether a database is active on a full disk, and has no voting copy with room to fail over to.
fn is_full_everywhere(best: &GetStatusResponse, warning: &Warning) -> bool {
    let is_full = |copy: &&dag_api::admin::v1::DatabaseCopy| copy.ailment() == CopyAilment::LowDisk;
    let here = best.copies.iter().filter(|copy| copy.node_id == warning.node_id).filter(is_full);
    let mut active = here.filter(|it| it.status() == CopyStatus::Mounted && it.database_id != 0);
    warning.code == "DISK_LOW"
        && active.any(|active| {
            let others = best.copies.iter().filter(|it| it.database_id == active.database_id);
            others
                .filter(|it| it.voter && it.status() == CopyStatus::Healthy)
                .all(|it| is_full(&it))
        })
}

/// The nodes that hold a copy or a witness log, for each database and the control group.
fn members(best: &GetStatusResponse) -> BTreeMap<u64, BTreeSet<u64>> {
    let copies = best.copies.iter().map(|copy| (copy.database_id, copy.node_id));
    let logs = best.witness_logs.iter().map(|log| (log.database_id, log.node_id));
    let mut members = BTreeMap::<_, BTreeSet<_>>::new();
    for (database, node) in copies.chain(logs) {
        members.entry(database).or_default().insert(node);
    }
    members
}

/// One cause for each missing site or node, or one for all of them if together they stop the service.
fn absences(
    best: &GetStatusResponse,
    warnings: &[&Warning],
    responses: &[&GetStatusResponse],
) -> Vec<Cause> {
    let response_of = |node: &NodeStatus| {
        let named = node.node.as_ref().map(|it| (it.node_id, &it.name));
        let mut all = responses.iter().copied();
        all.find(|it| it.answered_by.as_ref().map(|it| (it.node_id, &it.name)) == named)
    };
    let is_empty =
        |node| response_of(node).is_some_and(|it| it.state() == NodeState::Unprovisioned);
    let is_refused = |node| response_of(node).is_some_and(|it| it.rolled_back);
    let missing = best.nodes.iter().filter(|it| !it.reachable || is_empty(it) || is_refused(it));
    let mut missing: Vec<&NodeStatus> = missing.collect();
    let is_fatal = |it: &&Warning| stops_service(it) && it.code != "ACTIVATION_BLOCKED";
    let fatal = warnings.iter().copied().filter(is_fatal).min_by_key(|it| it.command.is_empty());
    if let Some(warning) = fatal.filter(|it| is_about_absence(it) || missing.len() > 1) {
        let cause = of_many(best, &missing, split(warning).1);
        return vec![Cause { needs_operator: true, ..cause }];
    }
    let mut causes = Vec::new();
    for site in best.sites.iter().filter(|_| best.sites.len() > 1) {
        let nodes: Vec<&NodeStatus> = sites::data_nodes(best, &site.name).collect();
        if nodes.len() > 1 && nodes.iter().all(|it| !it.reachable && response_of(it).is_none()) {
            let then = match site.started {
                true => "if the outage will be long, see docs/runbooks/passive-site-lost.md",
                false => "the site was declared lost, and then rejoins automatically",
            };
            let advice =
                format!("start the nodes of {} or repair their network; {then}", site.name);
            causes.push(of_many(best, &nodes, Action::words(advice)));
            missing.retain(|node| !nodes.contains(node));
        }
    }
    causes.extend(missing.into_iter().map(|node| of_one(best, node, response_of(node))));
    causes
}

fn of_many(best: &GetStatusResponse, missing: &[&NodeStatus], action: Action) -> Cause {
    let names = Names::of(best);
    let ids: BTreeSet<u64> = missing.iter().map(|node| node.id()).collect();
    let mut rest = ids.clone();
    let mut parts = Vec::new();
    for site in &best.sites {
        let nodes: Vec<u64> = sites::data_nodes(best, &site.name).map(NodeStatus::id).collect();
        if nodes.len() > 1 && nodes.iter().all(|node| rest.contains(node)) {
            parts.push(format!("site {} ({})", site.name, names.list(&nodes).join(", ")));
            rest.retain(|node| !nodes.contains(node));
        }
    }
    parts.extend(rest.into_iter().map(|node| names.name(node)));
    let verb = if parts.len() == 1 { "is" } else { "are" };
    let summary = format!("{} {verb} unreachable", listed(&parts));
    Cause { nodes: ids, ..Cause::new("NODE_UNREACHABLE", Severity::Error, summary, action) }
}

/// `response`: what the node has told the caller, although the DAG cannot reach it.
fn of_one(
    best: &GetStatusResponse,
    node: &NodeStatus,
    response: Option<&GetStatusResponse>,
) -> Cause {
    let name = Names::of(best).name(node.id());
    let code = if node.witness { "WITNESS_UNREACHABLE" } else { "NODE_UNREACHABLE" };
    let new = |summary, action| Cause::new(code, Severity::Error, summary, action);
    let start = || Action::words(format!("start {name} or repair its network"));
    let reported = best.warnings.iter().find(|it| is_about_absence(it) && it.node_id == node.id());
    let cause = match response {
        Some(own) if own.state() == NodeState::Unprovisioned => new(
            format!("{name} is running with an empty data directory"),
            Action::run(
                "if its disk is only unmounted, mount it and restart the node; otherwise ",
                format!("dagctl node replace {name}"),
            ),
        ),
        Some(own) if own.rolled_back => new(
            format!("{name} is rejected, because its disk is older than the one that it last had"),
            Action::words(format!(
                "if it has its latest disk again, restart it; otherwise move its data directory \
                 aside, start it, and run `dagctl node replace {name}`"
            )),
        ),
        Some(own) if own.starting => new(format!("{name} is starting"), Action::wait_for_start()),
        Some(own) if own.dag_id == best.dag_id => new(
            format!("{name} is running and {} cannot reach it", best.responder()),
            Action::words(format!(
                "if this persists, repair the network between them; `dagctl gate explain {name}` shows more"
            )),
        ),
        _ => new(
            format!("{name} has been unreachable for {}", span(node.last_heard_ms)),
            reported.map_or_else(start, |warning| split(warning).1),
        ),
    };
    Cause { nodes: BTreeSet::from([node.id()]), ..cause }
}
