//! The plan for the goal that every database serves. It is that of a site activation which moves nothing, and which
//! takes each database from the first usable source of [`crate::sources::ranked`].

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{DatabaseId, Millis};

use crate::check::Check;
use crate::control::{ControlState, DatabaseRecord};
use crate::reform::{Reform, has_majority, survivor_gate, survivors};
use crate::report::Reports;
use crate::site::{self, Activation, CAN_MOVE, Fate, Planned};
use crate::sources::{self, Loss, Source};

/// The plans of the salvages that have been read, for the databases of [`to_be_read`].
pub type Salvages = BTreeMap<DatabaseId, Reform>;

/// Leaves the silent sites as they are if the primary site can recover without giving them up, and loses no more.
pub fn spare_sites(state: &ControlState, reports: &Reports, site: &str, plan: &mut Activation) {
    let gains_proof = plan.databases.iter().any(|it| it.is_paired);
    if site == state.dag.primary_site && super::has_open_gate(reports) && !gains_proof {
        plan.lost.clear();
    }
}

/// The databases whose failed copies have to be read before their source can be chosen.
pub fn to_be_read<'s>(state: &'s ControlState, reports: &Reports) -> Vec<&'s DatabaseRecord> {
    let prefers_salvage = |database: &&DatabaseRecord| {
        let mut ranked = sources::ranked(state, reports, database).into_iter();
        ranked.find(|it| it.command.is_some()).is_some_and(|it| it.source == Source::Salvage)
    };
    let is_down = |it: &&DatabaseRecord| {
        it.id() != DatabaseId::CONTROL && site::serving(reports, it).is_none()
    };
    state.databases.iter().filter(is_down).filter(prefers_salvage).collect()
}

/// Whether the reports have what was found in a database's failed copies, without which its sources have no order.
pub fn is_measured(state: &ControlState, reports: &Reports, database: &DatabaseRecord) -> bool {
    sources::ranked(state, reports, database).iter().all(|it| it.loss != Loss::Unmeasured)
}

/// For a control group that has its majority. `asked` is how long ago every node was asked.
pub fn with_control(
    state: &ControlState,
    (reports, asked): (&Reports, Millis),
    activation: Activation,
    salvages: &Salvages,
) -> Activation {
    let mut plan = choose_sources(state, reports, activation, salvages);
    plan.is_so = plan.databases.iter().all(|it| matches!(it.fate, Fate::Serves(_)));
    if plan.is_so {
        plan.lost.clear();
    }
    let unneeded: &[&str] = match plan.lost.is_empty() {
        true => &["sites-settled", "site-started", "site-answers", "surely-lost", CAN_MOVE],
        false => &["sites-settled"],
    };
    plan.checks.retain(|check| !unneeded.contains(&check.name));
    // Here the silence of any node matters, not only that of another site.
    plan.checks.push(site::settled(state, (reports, asked), ""));
    // Gates open anew when a site is given up.
    if plan.lost.is_empty() {
        let sources = plan.databases.iter().filter_map(|it| it.fate.source_node());
        let mut gates = sources.map(|node| survivor_gate(state, reports, node));
        plan.checks.extend(gates.find(|check| !check.passed));
        plan.checks.extend(has_source(&plan.databases));
    }
    plan
}

/// Fails if the plan would recover nothing.
fn has_source(databases: &[Planned]) -> Option<Check> {
    let mut down = databases.iter().filter(|it| !matches!(it.fate, Fate::Serves(_)));
    let name = &down.clone().next().filter(|_| down.all(|it| it.fate == Fate::Waits))?.name;
    let value = format!("the nodes know no source from which {name} can continue");
    Some(Check::new("source-known", false, value, "a copy, a snapshot or a backup").advice(
        "start the nodes that have a copy; otherwise follow docs/runbooks/database-lost.md, which \
         also uses a backup that has not reported the database",
    ))
}

/// For a control group that is formed anew. Failed copies are read only afterwards, by the next plan.
pub fn without_control(state: &ControlState, reports: &Reports, plan: Activation) -> Activation {
    choose_sources(state, reports, plan, &Salvages::new())
}

/// Fails while both sides of a fork between sites could be meant.
pub fn side_is_named(state: &ControlState, reports: &Reports) -> Check {
    let mut servers = state.nodes.iter().filter(|node| !node.witness);
    let is_open = reports.is_forked() && servers.any(|node| node.site != state.dag.primary_site);
    let value: String = if is_open { "two sites accept mail" } else { "no fork" }.into();
    Check::new("site-named", !is_open, value, "the site that continues")
        .advice("add `--site SITE`; the mail of the other site is merged")
}

fn choose_sources(
    state: &ControlState,
    reports: &Reports,
    mut plan: Activation,
    salvages: &Salvages,
) -> Activation {
    let choose = |planned: Planned| {
        let database = state.database(planned.database)?;
        let salvage = salvages.get(&planned.database);
        let fate = best_fate(state, reports, database, planned.fate, salvage)?;
        let salvage = salvage.filter(|_| matches!(fate, Fate::Salvaged(_))).cloned();
        Some(Planned { salvage, ..Planned::new(state, reports, database, fate) })
    };
    plan.databases = plan.databases.into_iter().filter_map(choose).collect();
    plan.token = site::token(state, &format!("recover {}", plan.token), &[], &plan.databases);
    plan
}

/// `from_copies` is the fate that the copies alone give. There is none for a database that is only left to remove.
fn best_fate(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    from_copies: Fate,
    salvage: Option<&Reform>,
) -> Option<Fate> {
    if state.is_fenced(database.id()) {
        let is_being_restored = state.databases.iter().any(|it| it.holding);
        return is_being_restored.then_some(Fate::FromBackup(None));
    }
    if let Fate::Serves(node) | Fate::Moves(node) = from_copies {
        return Some(Fate::Serves(node));
    }
    let has_copy = from_copies != Fate::Waits;
    if has_majority(reports, database, &survivors(reports, database)) {
        return Some(from_copies);
    }
    let ranked = sources::ranked(state, reports, database).into_iter();
    let best = ranked.filter(|it| it.command.is_some()).find_map(|it| {
        let time = if let Loss::After(time) = it.loss { Some(time) } else { None };
        match it.source {
            Source::Nodes => None,
            Source::Copy => Some(from_copies.clone()),
            Source::Backup => Some(Fate::FromBackup(time)),
            Source::Snapshot => Some(
                it.snapshot
                    .zip(time)
                    .map_or(Fate::Waits, |(it, time)| Fate::FromSnapshot(it, time)),
            ),
            Source::Salvage => match salvage {
                Some(read) => read.best.as_ref().map(|best| Fate::Salvaged(best.node)),
                // A copy loses nothing for good, because the failed ones are merged into it.
                None => (!has_copy).then_some(Fate::Waits),
            },
        }
    });
    Some(best.unwrap_or(from_copies))
}
