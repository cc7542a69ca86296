//! Which sites may serve: the transitions of the list of started sites.
//!
//! ```text
//!   started ── ActivateSite of another one, while it is silent ──► given up ── StartSite ──► started
//! ```
//! Giving a site up appends a link to the lineage. No gate is opened there from that entry on, and its nodes
//! count for nothing: neither in the control group, nor for a leader that has to hear every site before it
//! grants anything. Who comes back with the older lineage closes its gate before it hears anything else.
//!
//! Starting a site needs no link: nobody served without it who has to stop for that.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::change::{Change, Fault};
use dag_types::{ActivationId, DagVersion, DatabaseId, LogId, NodeId, Series, StateView};

use super::activation::decided;
use super::operation::{self as operations, check_term};
use super::seed::{none_joins, place_voters};
use super::{Ruling, Verdict, put_database, read_state, reject_if};
use crate::control::command::{ActivateSite, Command, ConfirmLink, SettleVoters, StartSite};
use crate::control::merge;
use crate::control::operation::{Operation, OperationKind};
use crate::control::record::{
    COUNTERS, Counters, DAG, DagRecord, DatabaseRecord, LINEAGE, LineageLink, LinkKind,
    ReplicaRecord, SITES, SiteRecord, number_key, text_key,
};
use crate::control::response::FailedCheck;
use crate::control::state::ControlState;

/// A site serves from now on; those that are lost are given up.
pub(super) fn activate<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    command: &Command,
    order: &ActivateSite,
) -> Ruling<V> {
    let state = state_for(change, at, &order.site, order.term)?;
    reject_if(cannot_activate(&state, order))?;
    let gives_up = order.lost.iter().any(|site| state.is_started(site));
    if !gives_up && state.dag.primary_site == order.site {
        return Ok(Verdict::was_so());
    }
    let id = ActivationId::from_slice(&order.activation);
    let known = |id: ActivationId| state.lineage.iter().any(|link| link.lineage().activation == id);
    if gives_up && id.is_none_or(known) {
        let subject = format!("site {}", order.site);
        let value = "used, or not sixteen bytes";
        let check = FailedCheck::new("activation-id", subject, value, "a new id of sixteen bytes");
        return Err(check.into());
    }
    if gives_up {
        let link = LineageLink {
            epoch: state.last_lineage().epoch + 1,
            activation: order.activation.clone(),
            kind: LinkKind::ActivateFenced.into(),
            awaited: state.awaited().to_vec(),
            ..LineageLink::default()
        };
        append_link(change, &state, command, order, link)?;
    }
    change.put(DAG, &DagRecord { primary_site: order.site.clone(), ..state.dag });
    Ok(Verdict::changed())
}

/// Gives the lost sites up, begins the link's series of numbers, and the operation that lets databases go on.
pub(super) fn append_link<V: StateView>(
    change: &mut Change<'_, V>,
    state: &ControlState,
    command: &Command,
    order: &ActivateSite,
    mut link: LineageLink,
) -> Result<(), Fault<V::Error>> {
    for site in &state.sites {
        let started = site.name == order.site || (site.started && !order.lost.contains(&site.name));
        link.started_sites.extend(started.then(|| site.name.clone()));
        put_site(change, SiteRecord { started, ..site.clone() });
    }
    link.parent = state.lineage.last().map(|last| last.activation.clone()).unwrap_or_default();
    (link.at_ms, link.who) = (command.at_ms, command.who.clone());
    change.put(number_key(LINEAGE, link.epoch), &link);

    let first = Series::of(link.lineage()).map_or(0, Series::first_number);
    let mut counters = change.pending_or_before::<Counters>(COUNTERS, "the counters")?;
    counters.next_database = counters.next_database.max(first);
    counters.next_replica = counters.next_replica.max(first);
    counters.operations = first.max(counters.operations + 1);
    change.put(COUNTERS, &counters);

    crate::control::rehearsal::supersede(change, state, command);
    end_moves(change, state, command, &order.site);
    let operation = Operation {
        operation: counters.operations,
        kind: OperationKind::ActivateSite.into(),
        object: crate::site::SITES.into(),
        begun: Some(decided(command)),
        plan: order.plan.clone(),
        ..Operation::default()
    };
    operations::put(change, &operation);
    merge::begin(change, state, counters.next_replica);
    Ok(())
}

/// What was planned with the lost nodes ends: else databases would follow them when they return.
fn end_moves<V: StateView>(
    change: &mut Change<'_, V>,
    state: &ControlState,
    command: &Command,
    site: &str,
) {
    use OperationKind::{
        ActivateSite, DrainNode, MoveDatabase, MoveSite, Rebalance, ReformDatabase, StartSite,
    };
    let kinds =
        [ActivateSite, DrainNode, MoveDatabase, MoveSite, Rebalance, ReformDatabase, StartSite];
    for operation in state.running().filter(|known| kinds.contains(&known.kind())) {
        let outcome = format!("site {site} was activated meanwhile");
        operations::abort(change, command, operation.clone(), outcome);
    }
}

/// Gates may open in the lineage of a takeover.
pub(super) fn confirm_link<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    order: &ConfirmLink,
) -> Ruling<V> {
    let mut state = state_for(change, at, "the lineage", order.term)?;
    let Some(link) = state.lineage.pop().filter(|link| !link.awaited.is_empty()) else {
        return Ok(Verdict::was_so());
    };
    change.put(number_key(LINEAGE, link.epoch), &LineageLink { awaited: Vec::new(), ..link });
    Ok(Verdict::changed())
}

fn cannot_activate(state: &ControlState, order: &ActivateSite) -> Option<FailedCheck> {
    let failed = |check: &str, value: String, limit: &str| {
        Some(FailedCheck::new(check, format!("site {}", order.site), value, limit))
    };
    if state.dag.version() < DagVersion::SITES_CHANGE {
        let value = format!("version {}", state.dag.version());
        return failed("dag-version", value, &format!("version {}", DagVersion::SITES_CHANGE));
    }
    let names: Vec<&str> = state.sites.iter().map(|site| site.name.as_str()).collect();
    let unknown = |name: &&String| !names.contains(&name.as_str());
    if let Some(name) = [&order.site].into_iter().chain(&order.lost).find(unknown) {
        return failed("site-known", name.clone(), &format!("one of {}", names.join(", ")));
    }
    if order.lost.contains(&order.site) {
        return failed("other-site", "it is to serve and lost at once".into(), "another site");
    }
    if !state.is_started(&order.site) {
        return failed("site-started", "it was given up, and is not whole yet".into(), "started");
    }
    if let Some(database) = order.paired.iter().find(|it| !state.is_paired(DatabaseId(**it))) {
        let value = format!("database {database} may have run alone since the plan was created");
        return failed("sites-paired", value, "no change that only one site has");
    }
    None
}

/// A site that was given up is whole again.
pub(super) fn start<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    order: &StartSite,
) -> Ruling<V> {
    let state = state_for(change, at, &order.site, order.term)?;
    match state.sites.iter().find(|site| site.name == order.site) {
        None => {
            let subject = format!("site {}", order.site);
            let check = FailedCheck::new("site-known", subject, "none", "a site of this DAG");
            Err(check.into())
        }
        Some(site) if site.started => Ok(Verdict::was_so()),
        Some(site) => {
            put_site(change, SiteRecord { started: true, ..site.clone() });
            Ok(Verdict::changed())
        }
    }
}

/// A database votes as the sites want it that are started now.
pub(super) fn settle_voters<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    order: &SettleVoters,
) -> Ruling<V> {
    let subject = format!("database {}", order.database);
    let state = state_for(change, at, &subject, order.term)?;
    let id = DatabaseId(order.database);
    let Some(database) = state.database(id).filter(|_| id != DatabaseId::CONTROL) else {
        let check = FailedCheck::new("database-exists", subject, "none", "a database of this DAG");
        return Err(check.into());
    };
    none_joins(&state, database)?;
    let after = settled(&state, database);
    if after == *database {
        return Ok(Verdict::was_so());
    }
    put_database(change, &after);
    Ok(Verdict::changed())
}

/// The database after [`SettleVoters`].
pub(crate) fn settled(state: &ControlState, database: &DatabaseRecord) -> DatabaseRecord {
    let mut after = database.clone();
    place_voters(state, &mut after);
    after
}

/// The nodes whose copies vote.
pub fn voters(database: &DatabaseRecord) -> Vec<NodeId> {
    database.replicas.iter().filter(|copy| copy.voter).map(ReplicaRecord::node).collect()
}

/// Whether a database needs [`SettleVoters`], because a site was given up or has come back.
pub fn needs_settling(state: &ControlState, database: &DatabaseRecord) -> bool {
    let after = settled(state, database);
    let (now, wanted) = (voters(database), voters(&after));
    if now == wanted {
        // A lone voter stays alone, but its database can move to the other site only once it has an active site.
        return database.active_site.is_empty() && !after.active_site.is_empty();
    }
    wanted.len() > now.len() || now.iter().any(|node| !state.is_started(state.site_of(*node)))
}

fn put_site<V: StateView>(change: &mut Change<'_, V>, site: SiteRecord) {
    change.put(text_key(SITES, &site.name), &site);
}

/// What an order of the control leader of this term is applied to.
fn state_for<V: StateView>(
    change: &Change<'_, V>,
    at: LogId,
    subject: &str,
    term: u64,
) -> Ruling<V, ControlState> {
    check_term(subject, at, term)?;
    read_state(change)
}

#[cfg(test)]
#[path = "site_test.rs"]
mod tests;
