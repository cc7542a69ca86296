//! What hooks are told of: entries of the control log, gates that closed, health codes that came or went.
//!
//! The control leader begins one operation for each hook and event, with a request id made of both, so that
//! an event is begun once, under every leader.

use std::collections::BTreeMap;
use std::time::Duration;

use active_manager::control::state::audit_from;
use active_manager::control::{AuditRow, ControlState, Hook, OperationState};
use active_manager::health::CODES;
use active_manager::rehearsal::{self, CANARY};
use dag_types::NodeId;
use tokio::time::Instant;

use super::hook::{Happened, HookRun};
use super::hook_health::{Present, Stories};
use super::operation::Plan;
use super::{CONTROL, Caller, Look};
use crate::cluster::gate::show::complaint;
use crate::cluster::reports::STALE;
use crate::store::machine::View;

/// How often events are looked for.
const LOOK: Duration = Duration::from_millis(500);
/// How often it is looked what is wrong, which costs more.
const LOOK_AT_HEALTH: Duration = Duration::from_secs(5);
/// Events before a leader's term that it looks through: its predecessor may not have begun them.
const BEFORE_MS: u64 = 10 * 60 * 1000;
/// Audit rows of one look; what is more waits for the next.
const ROWS: usize = 10_000;

/// How far the events of the control log were looked through, in one term.
#[derive(Debug, Default)]
pub(super) struct Cursor {
    /// When it was looked last.
    looked: Option<Instant>,
    /// The number of the next row of the audit, which is not the index of its entry.
    next: u64,
    /// The gates that were seen closed, by their last opening.
    closed: BTreeMap<NodeId, (u64, u64)>,
    /// What was told of health, and when it is looked at next; none: no hook waits for it.
    health: Option<(Stories, Instant)>,
}

/// Begins the hooks of everything that happened since the last look.
pub(super) async fn look(look: &Look<'_>, cursor: &mut Cursor) {
    if cursor.looked.is_some_and(|at| at.elapsed() < LOOK) {
        return;
    }
    let first = cursor.looked.replace(Instant::now()).is_none();
    let Ok(group) = look.leader.node.group(CONTROL) else { return };
    let Ok(rows) = audit_from(&View(&*group.view()), cursor.next, ROWS) else { return };
    if let Some((last, _)) = rows.last() {
        cursor.next = last + 1;
    }
    let oldest = look.leader.node.wall().0.saturating_sub(BEFORE_MS);
    let entries = rows.iter().map(|(_, row)| row);
    let entries = entries.filter(|row| row.accepted && (!first || row.at_ms >= oldest));
    let mut happened: Vec<Happened> = entries.filter_map(|row| of_entry(row, look.state)).collect();
    happened.extend(closed_gates(look, cursor));
    for happened in happened {
        begin_all(look, &happened).await;
    }
    tell_of_health(look, cursor).await;
}

/// Begins every hook of an event. Gives whether all are on record now.
async fn begin_all(look: &Look<'_>, happened: &Happened) -> bool {
    let mut begun = true;
    for hook in look.state.settings.hooks.iter().filter(|hook| hook.event == happened.event) {
        begun &= begin(look, hook, happened).await;
    }
    begun
}

/// The events of a health code that appears and is gone, by whether it is an error.
fn health_event(is_error: bool, appeared: bool) -> &'static str {
    match (is_error, appeared) {
        (true, true) => "health-error",
        (true, false) => "health-error-gone",
        (false, true) => "health-warning",
        (false, false) => "health-warning-gone",
    }
}

/// Health is no decision, so no entry tells of it: this leader looks, and goes on from what the hooks
/// that are on record were told.
async fn tell_of_health(look: &Look<'_>, cursor: &mut Cursor) {
    let (node, state) = (&look.leader.node, look.state);
    let mut hooks = state.settings.hooks.iter();
    if !hooks.any(|hook| hook.event.starts_with("health-")) {
        cursor.health = None;
        return;
    }
    let (stories, next) = cursor.health.get_or_insert_with(|| (told(state), Instant::now()));
    if Instant::now() < *next {
        return;
    }
    *next = Instant::now() + LOOK_AT_HEALTH;
    let looking = node.clone();
    let Some(survey) = node.blocking(move || looking.survey()).await else { return };
    let mut present = Present::new();
    for (_, code, _) in CODES {
        let mut found = survey.warnings.iter().filter(|warning| warning.code == code);
        let Some(first) = found.next() else { continue };
        let words = match found.count() {
            0 => first.message.clone(),
            more => format!("{} (and {more} more)", first.message),
        };
        present.insert(code, words);
    }
    let now = node.running();
    for change in stories.look(now, &present) {
        // A console that has fallen silent has not said that its finding is gone.
        if !change.appeared && node.is_unconfirmed(change.code) {
            continue;
        }
        let is_error = CODES.iter().any(|(code, name, _)| *name == change.code && code.is_error());
        let happened = Happened {
            event: health_event(is_error, change.appeared).into(),
            index: 0,
            // The same at every try: the clock on the wall may be set meanwhile.
            time_ms: (node.started_at + change.since).0,
            who: format!("node {}", node.id()),
            object: change.code.into(),
            reason: change.words.clone(),
            rehearsal: false,
        };
        if begin_all(look, &happened).await {
            stories.tell(now, &change);
        }
    }
}

/// What hooks were told of health last, as far as that is on record.
fn told(state: &ControlState) -> Stories {
    let mut stories = Stories::default();
    for operation in &state.operations {
        let Some(Plan::Hook(HookRun { happened, .. })) = Plan::of(operation) else { continue };
        let code = CODES.iter().find(|(_, name, _)| *name == happened.object);
        if let Some((_, name, _)) = code.filter(|_| happened.event.starts_with("health-")) {
            stories.know(name, !happened.event.ends_with("-gone"));
        }
    }
    stories
}

/// Gates that were open and are closed, by the word of their nodes.
fn closed_gates(look: &Look<'_>, cursor: &mut Cursor) -> Vec<Happened> {
    let (state, mut found) = (look.state, Vec::new());
    for gate in look.leader.node.known_gates() {
        let id = NodeId(gate.node_id);
        let Some(opening) = state.openings.iter().find(|known| known.node == gate.node_id) else {
            continue;
        };
        let opening = (opening.grant_term, opening.grant_number);
        let fresh = gate.age_ms < STALE.as_millis() as u64;
        let Some(reason) = complaint(&gate, &state.name_of(id)).filter(|_| fresh) else { continue };
        if cursor.closed.insert(id, opening) == Some(opening) {
            continue;
        }
        found.push(Happened {
            event: "gate-closed".into(),
            index: 0,
            time_ms: look.leader.node.wall().0,
            who: format!("node {id}"),
            object: format!("node {id} opening {}.{}", opening.0, opening.1),
            reason,
            rehearsal: false,
        });
    }
    found
}

fn of_entry(row: &AuditRow, state: &ControlState) -> Option<Happened> {
    let mut object = row.object.clone();
    let mut rehearsal = false;
    let event = match row.action.as_str() {
        "end operation" => {
            let (event, plan) = ended(&row.object, state)?;
            object = plan.words();
            rehearsal = plan.is_part_of_rehearsal(state);
            event
        }
        "create database" => {
            rehearsal = object == CANARY && rehearsal::was_running_at(state, row.at_ms);
            "database-created"
        }
        "open gate" => "gate-opened",
        "drain" => "node-drained",
        "undrain" => "node-undrained",
        "settle node" => "node-joined",
        "remove node" => "node-removed",
        "set settings" => "settings-changed",
        _ => return None,
    };
    Some(Happened {
        event: event.into(),
        index: row.index,
        time_ms: row.at_ms,
        who: row.who.clone(),
        object,
        reason: row.reason.clone(),
        rehearsal,
    })
}

/// The event of an operation that reached its end, and its plan; none where no hook may wait for it.
fn ended(operation: &str, state: &ControlState) -> Option<(&'static str, Plan)> {
    let number: u64 = operation.strip_prefix("operation ")?.parse().ok()?;
    let known = state.operations.iter().find(|known| known.operation == number)?;
    let plan = Plan::of(known).filter(|_| known.state() == OperationState::Done)?;
    let event = match plan {
        Plan::Move(_) => "database-moved",
        Plan::Activate(_) => "site-activated",
        Plan::StartSite(_) => "site-returned",
        _ => return None,
    };
    Some((event, plan))
}

/// Whether it is on record now.
async fn begin(look: &Look<'_>, hook: &Hook, happened: &Happened) -> bool {
    let Happened { event, index, object, time_ms, .. } = happened;
    // The same code comes back; all else has a number of its own.
    let once = if event.starts_with("health-") { time_ms } else { index };
    let key = format!("{} {event} {once} {object}", hook.program);
    let request = format!("hook-{}", &blake3::hash(key.as_bytes()).to_hex()[..32]);
    let plan = Plan::Hook(HookRun {
        program: hook.program.clone(),
        timeout_ms: hook.timeout_ms,
        happened: happened.clone(),
    });
    let caller = Caller::node(&look.leader.node, event.clone());
    let begun = look.leader.start(&request, plan, look.term, caller).await;
    if let Err(error) = &begun {
        tracing::warn!(%error, event, program = hook.program, "failed to start a hook");
    }
    begun.is_ok()
}
