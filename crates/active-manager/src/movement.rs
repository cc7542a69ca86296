//! Whether a database may be made active on another copy, and how.
//!
//! Every check is named and shows what it found and what it needs; those whose failure costs time
//! or breaks a wish can be skipped by their own name, those whose failure could lose mail or leave
//! the database unmounted cannot. A plan carries a token over everything that it rests on: applying
//! it later is refused, with the part that changed, once the world has moved.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dag_types::{CopyStatus, NodeId};
use prost::Message;
use thiserror::Error;

use crate::best_copy::{BestCopy, Objection, objections, select_best_copy};
use crate::check::{Check, POLICIES, SKIPPABLE};
use crate::control::{ControlState, DatabaseRecord, move_object};
use crate::placement::{self, Wish};
use crate::report::Reports;
use crate::seed::{control_majority, none_joins};
use crate::tolerance;

/// Where to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// The best copy: of those that vote, or else of another site, whose copies get the votes first.
    Best,
    /// The copy on a node.
    Node(NodeId),
    /// The best copy of a site; its voters become the majority first.
    Site(String),
}

/// What an operation on many databases is to achieve for one of them. A failover or another move can achieve it before
/// that database's turn comes, and moving the database then could undo it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Goal {
    /// It is active on any other node.
    AwayFrom(NodeId),
    /// It is active on this node.
    On(NodeId),
    /// It [`is_settled`] in this site.
    InSite(String),
}

impl Goal {
    /// Whether the database needs no move. One without an active copy has reached no goal.
    pub fn is_reached(
        &self,
        state: &ControlState,
        reports: &Reports,
        database: &DatabaseRecord,
    ) -> bool {
        reports.active(database.id()).is_some_and(|active| match self {
            Self::AwayFrom(node) => active != *node,
            Self::On(node) => active == *node,
            Self::InSite(site) => is_settled(state, database, active, site),
        })
    }
}

/// Why a move is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Motive {
    /// A person names the database.
    Operator,
    /// Its node is drained.
    Drain,
    /// Its preferred copy can serve again.
    Balance,
}

/// A wish to move one database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveRequest {
    /// Where to.
    pub target: Target,
    /// Why.
    pub motive: Motive,
    /// Names of checks that may fail.
    pub skip: Vec<String>,
}

/// What will be done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MovePlan {
    /// Where the database is active.
    pub from: Option<NodeId>,
    /// Where it will be.
    pub to: NodeId,
    /// The nodes that become the voters first, by a joint change. Empty if the voters stay.
    pub voters: Vec<NodeId>,
    /// Over everything that the plan rests on.
    pub token: PlanToken,
}

/// What a request to move comes to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveDecision {
    /// All checks, also those that hold.
    pub checks: Vec<Check>,
    /// Of every copy, where the target was not named.
    pub selection: Option<BestCopy>,
    /// Present where nothing forbids it.
    pub plan: Option<MovePlan>,
}

impl MoveDecision {
    /// For a plan that is only shown: it fails if the control log would refuse to begin the move now.
    pub fn unless_busy(mut self, state: &ControlState, database: &DatabaseRecord) -> Self {
        let object = move_object(database.database);
        if let Some(number) = state.running().find(|it| it.object == object).map(|it| it.operation)
        {
            let value = format!("operation {number} is moving {}", database.name);
            let advice = format!(
                "follow it with `dagctl ops show {number}`, and plan again when it has finished"
            );
            let limit = "no other move of this database";
            self.checks.push(Check::new("operation-running", false, value, limit).advice(advice));
            self.plan = None;
        }
        self
    }
}

/// What a plan rests on, in four parts, so that a refusal can name the part that changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct PlanToken(pub(crate) [u32; 4]);

const PARTS: [&str; 4] =
    ["the lineage", "the database's copies", "a policy or suspension", "the active copy"];

/// The plan was made for a world that is gone.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum StalePlan {
    /// The token is no token.
    #[error("invalid plan token: expected `p1-` followed by four groups of eight digits")]
    Unreadable,
    /// Something that the plan rests on is not as it was.
    #[error("the plan is out of date: {0} changed; create a new plan")]
    Changed(&'static str),
}

impl core::fmt::Display for PlanToken {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "p1")?;
        self.0.iter().try_for_each(|part| write!(f, "-{part:08x}"))
    }
}

impl core::str::FromStr for PlanToken {
    type Err = StalePlan;
    fn from_str(text: &str) -> Result<Self, StalePlan> {
        let rest = text.strip_prefix("p1-").ok_or(StalePlan::Unreadable)?;
        let groups: Vec<&str> = rest.split('-').collect();
        let parts: Result<Vec<u32>, _> = groups
            .iter()
            .map(|group| match group.len() {
                8 => u32::from_str_radix(group, 16).map_err(|_| StalePlan::Unreadable),
                _ => Err(StalePlan::Unreadable),
            })
            .collect();
        parts?.try_into().map(Self).map_err(|_| StalePlan::Unreadable)
    }
}

impl PlanToken {
    /// The token of how things stand for moving a database to a node.
    pub fn of(
        state: &ControlState,
        reports: &Reports,
        database: &DatabaseRecord,
        to: NodeId,
    ) -> Self {
        let lineage = state.last_lineage();
        let active = reports.active(database.id()).map_or(0, |node| node.0);
        let mut policies = state.database_policy(database.id()).encode_to_vec();
        for copy in &database.replicas {
            policies.extend(state.node_policy(copy.node()).encode_to_vec());
            policies.extend(state.copy_policy(database.id(), copy.node()).encode_to_vec());
        }
        Self([
            part(&[&lineage.epoch.to_be_bytes(), &lineage.activation.0]),
            part(&[&database.encode_to_vec()]),
            part(&[&policies]),
            part(&[&active.to_be_bytes(), &to.0.to_be_bytes()]),
        ])
    }

    /// Whether a plan with this token may still be carried out.
    pub fn check(&self, now: &Self) -> Result<(), StalePlan> {
        self.check_parts(now, PARTS)
    }

    /// The same for a token whose parts have these names.
    pub(crate) fn check_parts(
        &self,
        now: &Self,
        parts: [&'static str; 4],
    ) -> Result<(), StalePlan> {
        let changed = (0..parts.len()).find(|i| self.0[*i] != now.0[*i]);
        changed.map_or(Ok(()), |i| Err(StalePlan::Changed(parts[i])))
    }
}

pub(crate) fn part(pieces: &[&[u8]]) -> u32 {
    let mut hasher = blake3::Hasher::new();
    for piece in pieces {
        hasher.update(&(piece.len() as u64).to_le_bytes()).update(piece);
    }
    let mut head = [0; 4];
    head.copy_from_slice(&hasher.finalize().as_bytes()[..4]);
    u32::from_be_bytes(head)
}

/// Decides about a move. Nothing is done here: the same inputs give the same decision.
pub fn decide_move(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    request: &MoveRequest,
) -> MoveDecision {
    let mut checks = known_skips(&request.skip);
    let (to, selection) = choose(state, reports, database, request, &mut checks);
    if let Some(to) = to {
        checks.extend(target_checks(state, reports, database, request, to));
    }
    if reports.active(database.id()).is_none() {
        let advice = "`dagctl status` shows why it is not mounted, and what helps";
        let value = "not mounted on any node".into();
        checks.push(Check::new("active", false, value, "an active copy to move").advice(advice));
    }
    for check in checks.iter_mut().filter(|check| !check.passed && check.skippable) {
        check.skipped = request.skip.iter().any(|name| name == check.name);
    }
    let allowed = checks.iter().all(|check| check.passed || check.skipped);
    let plan = to.filter(|_| allowed).map(|to| MovePlan {
        from: reports.active(database.id()),
        to,
        voters: site_voters(state, reports, database, state.site_of(to)).unwrap_or_default(),
        token: PlanToken::of(state, reports, database, to),
    });
    MoveDecision { checks, selection, plan }
}

/// A misspelt `--skip` must not be taken for one that was not needed.
pub(crate) fn known_skips(skip: &[String]) -> Vec<Check> {
    let unknown = skip.iter().filter(|name| !SKIPPABLE.contains(&name.as_str()));
    let unknown = unknown.filter(|name| POLICIES.iter().all(|(policy, _)| policy != name));
    let check = |name: &String| {
        let mut check = Check::new("skip-known", false, name.clone(), SKIPPABLE.join(", "));
        let near = crate::names::nearest(name, SKIPPABLE);
        if !near.is_empty() {
            check.limit = format!("perhaps {}", near.join(" or "));
        }
        check
    };
    unknown.map(check).collect()
}

fn choose(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    request: &MoveRequest,
    checks: &mut Vec<Check>,
) -> (Option<NodeId>, Option<BestCopy>) {
    match &request.target {
        Target::Node(node) => {
            let has = database.replica_on(*node).is_some();
            let value = if has { format!("node {node}") } else { format!("none on node {node}") };
            let places: Vec<String> =
                database.replicas.iter().map(|copy| copy.node().to_string()).collect();
            let limit = format!("a copy; there are some on nodes {}", places.join(", "));
            checks.push(Check::new("copy-exists", has, value, limit).advice(format!(
                "`dagctl copies {}` lists the copies; a witness has none",
                database.name
            )));
            (has.then_some(*node), None)
        }
        Target::Best => {
            let selection = select_anywhere(state, reports, database);
            push_selected(checks, &selection, "any copy that may become active");
            (selection.chosen, Some(selection))
        }
        Target::Site(site) => {
            let active = reports.active(database.id());
            if let Some(active) = active.filter(|node| is_settled(state, database, *node, site)) {
                let value = format!("active on {}", state.name_of(active));
                let limit = format!("active in a site other than {site}");
                checks.push(Check::new("not-in-site-already", false, value, limit));
                return (None, None);
            }
            let selection = select_in_site(state, reports, database, site);
            // A failover has brought it to the site's preferred or only usable copy, so only the voters have to follow.
            let voters = site_voters(state, reports, database, site).unwrap_or_default();
            let is_best = selection.chosen.is_none() || voters.first() == active.as_ref();
            if is_best && active.is_some_and(|at| state.site_of(at) == site) {
                return (active, None);
            }
            push_selected(checks, &selection, &format!("a copy in {site}"));
            (selection.chosen, Some(selection))
        }
    }
}

/// Whether a database that is active on a node is at home in this site: it is active there, and so is
/// the majority of its voters. After a failover to another site it is not: losing the old one would
/// stop it.
pub fn is_settled(
    state: &ControlState,
    database: &DatabaseRecord,
    active: NodeId,
    site: &str,
) -> bool {
    // Reports affect which voters are chosen, but not whether they change.
    state.site_of(active) == site
        && site_voters(state, &Reports::default(), database, site).is_none()
}

fn push_selected(checks: &mut Vec<Check>, selection: &BestCopy, limit: &str) {
    let value = match selection.chosen {
        Some(node) => format!("node {node}"),
        None if selection.verdicts.is_empty() => "no copy".into(),
        None => {
            let each = selection.verdicts.iter();
            let each: Vec<String> =
                each.map(|verdict| format!("node {}: {}", verdict.node, verdict.words)).collect();
            each.join("; ")
        }
    };
    checks.push(Check::new("best-copy", selection.chosen.is_some(), value, limit));
}

/// Where no copy that votes can take over, one of another site can, once that site has the votes: of
/// two copies in two sites only the active one votes.
fn select_anywhere(state: &ControlState, reports: &Reports, database: &DatabaseRecord) -> BestCopy {
    let voting = select_best_copy(state, reports, database);
    if voting.chosen.is_some() {
        return voting;
    }
    let sites = state.preference(database).into_iter().map(|node| state.site_of(node));
    let elsewhere = sites.filter(|site| *site != database.active_site);
    let mut found = elsewhere.map(|site| select_in_site(state, reports, database, site));
    let Some(mut best) = found.find(|selection| selection.chosen.is_some()) else { return voting };
    let told: Vec<NodeId> = best.verdicts.iter().map(|verdict| verdict.node).collect();
    let others = voting.verdicts.into_iter().filter(|verdict| !told.contains(&verdict.node));
    best.verdicts.extend(others);
    best
}

/// Selection as it will be once the voters stand as a move to the site puts them.
fn select_in_site(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    site: &str,
) -> BestCopy {
    let mut moved = active_in(state, reports, database, site);
    moved.replicas.retain(|copy| state.site_of(copy.node()) == site);
    select_best_copy(state, reports, &moved)
}

/// The database with the voters that it has once it is active in a site.
fn active_in(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    site: &str,
) -> DatabaseRecord {
    let mut moved = database.clone();
    if let Some(voters) = site_voters(state, reports, database, site) {
        for copy in &mut moved.replicas {
            copy.voter = voters.contains(&copy.node());
        }
    }
    moved
}

/// The database as it stands when its best copy has taken over from the active one; none where no
/// copy can.
pub(crate) fn handed_over(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
) -> Option<DatabaseRecord> {
    let to = select_anywhere(state, reports, database).chosen?;
    Some(active_in(state, reports, database, state.site_of(to)))
}

/// The voters of the database once it is active in a site; none where they need not change. Where there is a choice,
/// a copy that cannot vote now is passed over for one that can.
fn site_voters(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    site: &str,
) -> Option<Vec<NodeId>> {
    if database.active_site.is_empty() || database.active_site == site {
        return None;
    }
    let fit = |node: &NodeId| database.replica_on(*node).is_some_and(|copy| copy.unfit.is_empty());
    let mut nodes: Vec<NodeId> = state.preference(database).into_iter().filter(fit).collect();
    nodes.sort_by_key(|node| {
        use CopyStatus::{Failed, FailedAndSuspended, Suspended};
        let status = reports.copy(database.id(), *node).map(|copy| copy.status);
        !reports.reaches(*node) || matches!(status, Some(Failed | FailedAndSuspended | Suspended))
    });
    let wish = Wish { site: Some(site.to_string()), nodes, everywhere: false };
    placement::place(&state.placement(), &wish).ok().map(|placed| placed.voters())
}

fn target_checks(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    request: &MoveRequest,
    to: NodeId,
) -> Vec<Check> {
    let mut found = objections(state, reports, database, to);
    let crosses = site_voters(state, reports, database, state.site_of(to)).is_some();
    if crosses && reports.active(database.id()) == Some(to) {
        let block_time = block_time(state, reports, database);
        return alloc::vec![control_majority(reports), none_joins(state, database), block_time];
    }
    // A learner in the site that the database moves to becomes a voter by the plan's first step.
    found.retain(|objection| !(crosses && *objection == Objection::Learner));
    let mut checks: Vec<Check> = NEEDED
        .iter()
        .map(|(name, limit)| {
            let objection = found.iter().find(|objection| objection.check() == *name);
            let value = objection.map_or_else(|| "as needed".into(), ToString::to_string);
            Check::new(name, objection.is_none(), value, *limit)
        })
        .collect();
    checks.push(control_majority(reports));
    checks.extend(queues(state, reports, database, to));
    checks.push(room(state, reports, to));
    if crosses {
        checks.push(none_joins(state, database));
    }
    if crosses || request.motive == Motive::Balance {
        checks.push(block_time(state, reports, database));
    }
    if request.motive == Motive::Drain {
        checks.push(redundancy(state, reports, database));
    }
    checks
}

/// What best copy selection looks at, as checks of a move.
const NEEDED: [(&str, &str); 15] = [
    ("not-active-already", "a copy other than the active one"),
    ("voter", "a copy that votes"),
    ("reachable", "a working connection to its node"),
    ("known", "a status report from its node"),
    ("gate-open", "an open gate on its node"),
    ("copy-status", "Healthy"),
    ("can-serve", "free space, and a copy that keeps up with its writes"),
    ("digest", "content equal at the last digest mark"),
    ("node-policy", "activation allowed on its node"),
    ("database-policy", "activation of the database allowed"),
    ("site-policy", "its site allowed"),
    ("suspended", "not suspended"),
    ("activation-suspended", "activation not suspended"),
    ("no-seed", "no rebuild of the copy in progress"),
    ("maximum-active", "below its node's maximum"),
];

fn queues(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    to: NodeId,
) -> Vec<Check> {
    let Some(copy) = reports.copy(database.id(), to) else { return Vec::new() };
    let check = |name, value: u64, limit: u64| {
        let words = format!("at most {limit} entries");
        Check::new(name, value <= limit, format!("{value} entries"), words)
    };
    alloc::vec![
        check("copy-queue", copy.copy_queue, state.settings.copy_queue_max),
        check("replay-queue", copy.replay_queue, state.settings.replay_queue_max),
    ]
}

fn room(state: &ControlState, reports: &Reports, to: NodeId) -> Check {
    let (value, limit) = (reports.active_on(to), state.node_policy(to).preferred_active);
    let words = if limit == 0 { "no limit".into() } else { format!("below {limit}") };
    Check::new("preferred-active", limit == 0 || value < limit, format!("{value} active"), words)
}

/// One move for balance or for a site per block time (I16).
pub(crate) fn block_time(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
) -> Check {
    let last = state.database_policy(database.id()).last_move_ms;
    // A move that wrong clocks dated far in the future blocks nothing.
    let since = reports.at_ms.abs_diff(last);
    let limit = state.settings.move_block_ms;
    let value = match last {
        0 => "never moved by balancing or a site move".into(),
        _ => format!("moved {} s ago", since / 1000),
    };
    let words = format!("at least {} s between two moves", limit / 1000);
    Check::new("move-block-time", last == 0 || since >= limit, value, words)
}

fn redundancy(state: &ControlState, reports: &Reports, database: &DatabaseRecord) -> Check {
    let tolerance = tolerance::of_database(state, reports, database);
    let without = tolerance.without(reports.active(database.id()));
    let witness =
        database.voting_witness().is_some_and(|log| tolerance.live_voters.contains(&log.node()));
    let value = format!(
        "{without} healthy copies{} without the drained node",
        if witness { " and the witness" } else { "" }
    );
    Check::new(
        "redundancy",
        without + usize::from(witness) >= 2,
        value,
        "at least 2 healthy copies",
    )
}

#[cfg(test)]
#[path = "movement_test.rs"]
mod tests;
