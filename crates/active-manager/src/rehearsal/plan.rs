//! Whether a rehearsal may start, and what it has to restore afterwards.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{DatabaseId, Millis, NodeId};

use super::journey::{Destination, is_moved, move_problem};
use super::probes::{PROBES, Probes};
use super::{CANARY, listed, standby_sites};
use crate::check::Check;
use crate::control::rehearsal::{CheckRecord, CheckState, Conclusion, Level, RehearsalRecord};
use crate::control::{ActivationPolicy, ControlState, DatabaseRecord, OperationKind};
use crate::lint::Finding;
use crate::movement::{Target, is_settled, part};
use crate::report::Reports;
use crate::site::plan_activation;

/// The name of the check of the sites' differences.
pub const DRIFT: &str = "drift";
/// The checks that an operator may skip. Their failure cannot lose mail.
pub const SKIPPABLE: [&str; 2] = [DRIFT, PROBES];
/// How long a full rehearsal may hold.
pub const HOLD_MS: core::ops::RangeInclusive<u64> = 5_000..=7 * 24 * 3_600_000;
/// The canary's copies in each of the two sites.
const CANARY_COPIES: usize = 2;

/// What an operator asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wish {
    /// The site to rehearse.
    pub site: String,
    /// How much is done.
    pub level: Level,
    /// How long a full rehearsal holds.
    pub hold_ms: u64,
    /// Some of [`SKIPPABLE`].
    pub skip: Vec<String>,
}

/// What is known beyond the control state.
#[derive(Debug, Clone, Copy)]
pub struct Evidence<'a> {
    /// The nodes and copies.
    pub reports: &'a Reports,
    /// How long ago every node was asked.
    pub asked: Millis,
    /// The differences between the sites, or why they are unknown.
    pub drift: Result<&'a [Finding], &'a str>,
    /// How the servers' Postfix and gateways differ: in their settings, or because they are stopped or unwatched.
    pub machines: &'a [String],
    /// The consoles' results.
    pub probes: &'a Probes,
}

/// A rehearsal before its start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RehearsalPlan {
    /// Its report, with the checks.
    pub record: RehearsalRecord,
    /// Where each database is active now. Empty for a canary.
    pub homes: Vec<Destination>,
    /// The nodes of the canary's copies, those of the primary site first.
    pub canary_nodes: Vec<NodeId>,
    /// Over the wish and the places to return to.
    pub token: String,
}

/// Plans it. Nothing is done here.
pub fn plan(state: &ControlState, evidence: Evidence<'_>, wish: &Wish) -> RehearsalPlan {
    let reports = evidence.reports;
    let site = wish.site.as_str();
    let mut checks = alloc::vec![activation(state, evidence, site)];
    let mut homes = Vec::new();
    let mut canary_nodes = Vec::new();
    if wish.level == Level::Canary {
        canary_nodes = place_canary(state, reports, site);
        checks.push(canary(state, &canary_nodes, site));
    } else {
        homes = state.databases.iter().filter_map(|it| home(state, reports, it)).collect();
        checks.push(moves(state, reports, site));
    }
    if wish.level == Level::Full {
        checks.extend([way_back(state, &homes), nothing_runs(state)]);
    }
    checks.extend([drift(evidence.drift, evidence.machines), evidence.probes.check(state, site)]);
    for check in checks.iter_mut().filter(|it| it.forbids() && wish.skip.contains(&it.name)) {
        check.set_state(CheckState::Skipped);
    }
    let mail = homes.iter().filter(|home| home.database >= DatabaseId::FIRST_MAILBOX_DATABASE);
    let record = RehearsalRecord {
        site: site.into(),
        home_site: state.dag.primary_site.clone(),
        level: wish.level.into(),
        conclusion: Conclusion::Running.into(),
        started_ms: reports.at_ms,
        checks,
        databases: if wish.level == Level::Canary { 1 } else { mail.count() as u32 },
        hold_ms: wish.hold_ms,
        ..RehearsalRecord::default()
    };
    RehearsalPlan { token: token(state, wish, &homes), record, homes, canary_nodes }
}

/// Why a site cannot be rehearsed at all, if it cannot.
pub fn not_standby(state: &ControlState, site: &str) -> Option<String> {
    let why = if state.dag.primary_site == site {
        "is the primary site"
    } else if state.data_nodes(site).next().is_none() {
        "has no data nodes"
    } else {
        return None;
    };
    let others: Vec<&str> = standby_sites(state).collect();
    Some(match others.as_slice() {
        [] => format!("{site} {why}, and no other site could take over"),
        others => format!("{site} {why}; rehearse {} instead", others.join(" or ")),
    })
}

/// The checks of `dagctl site activate`, which must not have to declare a site lost.
fn activation(state: &ControlState, evidence: Evidence<'_>, site: &str) -> CheckRecord {
    let found = plan_activation(state, (evidence.reports, evidence.asked), site, &[]);
    // The moves have a check of their own.
    let failed = found.checks.iter().filter(|it| !it.passed && it.name != crate::site::CAN_MOVE);
    let words = |check: &Check| format!("{}: {}", check.name, check.value);
    let lost = found.lost.iter().map(|lost| format!("{lost} is unreachable"));
    let problems: Vec<String> = lost.chain(failed.map(words)).collect();
    let advice = format!("`dagctl site activate {site} --plan` shows the details");
    CheckRecord::of("activation", &problems, "the activation would be accepted", &advice)
}

fn home(state: &ControlState, reports: &Reports, database: &DatabaseRecord) -> Option<Destination> {
    let node = reports.active(database.id()).filter(|_| is_moved(database))?;
    let site = state.site_of(node).into();
    Some(Destination { database: database.id(), site, node: Some(node) })
}

fn moves(state: &ControlState, reports: &Reports, site: &str) -> CheckRecord {
    let problem = |database: &DatabaseRecord| {
        let active = reports.active(database.id());
        if active.is_some_and(|node| is_settled(state, database, node, site)) {
            return None;
        }
        move_problem(state, reports, database, Target::Site(site.into()), false)
    };
    let mut stuck = BTreeMap::<String, Vec<String>>::new();
    for database in state.databases.iter().filter(|it| is_moved(it)) {
        if let Some(why) = problem(database) {
            stuck.entry(why).or_default().push(database.name.clone());
        }
    }
    let problems: Vec<String> =
        stuck.iter().map(|(why, names)| format!("{}: {why}", listed(names))).collect();
    let advice = format!("`dagctl db move DB --to-site {site} --plan` shows the details");
    CheckRecord::of("moves", &problems, &format!("every database can move to {site}"), &advice)
}

/// A database must be allowed to return to where it is, with the voters that it has.
fn way_back(state: &ControlState, homes: &[Destination]) -> CheckRecord {
    let problem = |home: &Destination| {
        let database = state.database(home.database)?;
        let node = home.node?;
        let why = if state.node_policy(node).policy() != ActivationPolicy::Unrestricted {
            "which is drained or blocked"
        } else if state.copy_policy(home.database, node).activation_suspended {
            "where its activation is suspended"
        } else if !is_settled(state, database, node, &home.site) {
            "while most of its voters are in another site"
        } else {
            return None;
        };
        Some(format!("{} is active on {}, {why}", database.name, state.name_of(node)))
    };
    let problems: Vec<String> = homes.iter().filter_map(problem).collect();
    let advice = "lift the restriction, or move the database with `dagctl db move` first";
    CheckRecord::of("way-back", &problems, "every database can return", advice)
}

fn place_canary(state: &ControlState, reports: &Reports, site: &str) -> Vec<NodeId> {
    let is_usable = |node: &NodeId| {
        reports.reaches(*node)
            && state.node_policy(*node).policy() == ActivationPolicy::Unrestricted
            && state.node(*node).is_some_and(|it| !it.is_joining() && !it.is_leaving())
    };
    let sites = [state.dag.primary_site.as_str(), site];
    let of_site = |site| state.data_nodes(site).filter(is_usable).take(CANARY_COPIES);
    sites.into_iter().flat_map(of_site).collect()
}

fn canary(state: &ControlState, nodes: &[NodeId], site: &str) -> CheckRecord {
    let has_none = |site: &&str| nodes.iter().all(|node| state.site_of(*node) != *site);
    let sites = [state.dag.primary_site.as_str(), site].into_iter().filter(has_none);
    let mut problems: Vec<String> =
        sites.map(|site| format!("no node in {site} may serve a database")).collect();
    if state.database_named(CANARY).is_some() {
        problems.push(format!("a database named {CANARY} exists"));
    }
    let names: Vec<String> = nodes.iter().map(|node| state.name_of(*node)).collect();
    let good = format!("it gets copies on {}", names.join(", "));
    CheckRecord::of("canary", &problems, &good, "`dagctl status` shows the nodes and databases")
}

/// A full rehearsal needs the databases to stay where they are until it moves them.
fn nothing_runs(state: &ControlState) -> CheckRecord {
    let running = state.running().filter(|known| known.kind() != OperationKind::Hook);
    let problems: Vec<String> = running
        .map(|it| format!("operation {} ({:?}) is running", it.operation, it.kind()))
        .collect();
    let advice = "`dagctl ops list` shows the operations; retry when they have finished";
    CheckRecord::of("operation-running", &problems, "no other operation is running", advice)
}

/// Names every difference, so that one rehearsal finds all of them.
fn drift(findings: Result<&[Finding], &str>, machines: &[String]) -> CheckRecord {
    let advice =
        "`dagctl lint drift` and `dagctl status` show how to remove or accept the differences";
    let findings = match findings {
        Ok(findings) => findings,
        Err(why) => return CheckRecord::new(DRIFT, CheckState::Unknown, why, advice),
    };
    let words = |it: &Finding| format!("{} {}", it.code.name(), it.subject);
    let known = findings.iter().filter(|it| it.code.name() != "DRIFT_UNKNOWN");
    let known = known.map(|it| format!("{}: {}", words(it), it.found));
    let differences: Vec<String> = known.chain(machines.iter().cloned()).collect();
    if differences.is_empty() && !findings.is_empty() {
        let unknown: Vec<String> = findings.iter().map(words).collect();
        return CheckRecord::new(DRIFT, CheckState::Unknown, &listed(&unknown), advice);
    }
    match differences.is_empty() {
        true => CheckRecord::new(DRIFT, CheckState::Passed, "the sites do not differ", advice),
        false => CheckRecord::new(DRIFT, CheckState::Failed, &differences.join("; "), advice),
    }
}

fn token(state: &ControlState, wish: &Wish, homes: &[Destination]) -> String {
    let lineage = state.last_lineage();
    let mut skip = wish.skip.clone();
    skip.sort();
    skip.dedup();
    let asked = format!("{} {:?} {} {skip:?}", wish.site, wish.level, wish.hold_ms);
    // A token starts one rehearsal, so that a command from the shell's history does not start another.
    let last = state.rehearsals.iter().rfind(|it| it.level() == wish.level).map(|it| it.number);
    let places = homes.iter().flat_map(|it| [it.database.0, it.node.map_or(0, |node| node.0)]);
    let numbers: Vec<u8> = places.chain(last).flat_map(u64::to_be_bytes).collect();
    let world = part(&[&lineage.activation.0, state.dag.primary_site.as_bytes(), &numbers]);
    format!("r1-{:08x}{world:08x}", part(&[asked.as_bytes()]))
}
