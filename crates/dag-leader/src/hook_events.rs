//! What hooks are told of: entries of the control log, gates that closed, health codes that came or went.
//!
//! The control leader begins one operation for each hook and event, with a request id made of both, so that
//! an event is begun once, under every leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use active_manager::control::state::audit_from;
use active_manager::control::{AuditRow, ControlState, Hook, OperationState};
use active_manager::health::CODES;
use active_manager::rehearsal::{self, CANARY};
use dag_api::Problem;
use dag_node::cluster::gate::show::complaint;
use dag_node::cluster::reports::STALE;
use dag_node::store::machine::View;
use dag_types::NodeId;
use replication::Group;
use tokio::time::Instant;

use super::hook::{Happened, HookRun};
use super::hook_health::{Present, Stories};
use super::hook_history::{Rows, registration, standing_codes};
use super::{CONTROL, Caller, Look, Plan};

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
    /// The control state after the rows that were read last.
    state: Option<Arc<ControlState>>,
    /// Rows from before this time are passed over, until the first look is complete.
    oldest_ms: Option<u64>,
    /// The gates that were seen closed, by their last opening.
    closed: BTreeMap<NodeId, (u64, u64)>,
    /// The last opening of each gate, and when it was first seen here.
    opened: BTreeMap<NodeId, ((u64, u64), Instant)>,
    /// What was told of health, and when it is looked at next; none: no hook waits for it.
    health: Option<(Stories, Instant)>,
}

/// Begins the hooks of everything that happened since the last look.
///
/// The cursor passes an event only when its hooks are recorded, or have been rejected for good.
pub(super) async fn look(look: &Look<'_>, cursor: &mut Cursor) {
    if cursor.looked.is_some_and(|at| at.elapsed() < LOOK) {
        return;
    }
    let Ok(group) = look.leader.node.group(CONTROL) else { return };
    // Until it has applied an entry of its own term, a leader may not know of all hooks.
    if group.status().applied.is_none_or(|applied| applied.term != look.term) {
        return;
    }
    cursor.looked = Some(Instant::now());
    let Some(rows) = read_news(&group, cursor) else { return };
    let Some(state) = cursor.state.clone() else { return };
    let look = &Look { state: &state, ..*look };
    let now = look.leader.node.wall().0;
    let oldest = cursor.oldest_ms.get_or_insert(now.saturating_sub(BEFORE_MS));
    for (position, (number, row)) in rows.iter().enumerate() {
        if row.accepted
            && row.at_ms >= *oldest
            && let Some(happened) = of_entry(row, &state)
            && must_repeat(&begin_all(look, &happened, &rows[position..]).await)
        {
            return;
        }
        cursor.next = number + 1;
    }
    // The clock may be set back later.
    *oldest = 0;
    tell_of_closed_gates(look, cursor).await;
    tell_of_health(look, cursor).await;
}

/// Reads the next rows of the audit, and a state that includes them. The published state can be older.
fn read_news(group: &Group, cursor: &mut Cursor) -> Option<Vec<(u64, AuditRow)>> {
    let view = group.view();
    let rows = audit_from(&View(&*view), cursor.next, ROWS).ok()?;
    if !rows.is_empty() {
        cursor.state = ControlState::read(&View(&*view)).ok()?.map(Arc::new);
    }
    Some(rows)
}

/// Begins the hooks of an event, and returns the errors of those that are not recorded.
///
/// A hook that one of the `later` rows registers is left out.
async fn begin_all(look: &Look<'_>, happened: &Happened, later: &Rows) -> Vec<Problem> {
    let mut errors = Vec::new();
    let is_due = |hook: &&Hook| hook.event == happened.event && registration(later, hook) == 0;
    for hook in look.state.settings.hooks.iter().filter(is_due) {
        errors.extend(begin(look, hook, happened).await.err());
    }
    errors
}

fn must_repeat(errors: &[Problem]) -> bool {
    errors.iter().any(Problem::is_retryable)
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
    if cursor.health.is_none() {
        cursor.health = told(look).map(|stories| (stories, Instant::now()));
    }
    let Some((stories, next)) = &mut cursor.health else { return };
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
        if begin_all(look, &happened, &[]).await.is_empty() {
            stories.tell(now, &change);
        }
    }
}

/// What hooks were told of health last, as far as that is on record.
fn told(look: &Look<'_>) -> Option<Stories> {
    let view = look.leader.node.group(CONTROL).ok()?.view();
    let rows = audit_from(&View(&*view), 0, ROWS).ok()?;
    let mut stories = Stories::default();
    for code in standing_codes(&rows, &look.state.settings.hooks) {
        stories.know(code, true);
    }
    Some(stories)
}

/// Gates that were open and are closed, by the word of their nodes.
async fn tell_of_closed_gates(look: &Look<'_>, cursor: &mut Cursor) {
    let state = look.state;
    for gate in look.leader.node.known_gates() {
        let id = NodeId(gate.node_id);
        let Some(opening) = state.openings.iter().find(|known| known.node == gate.node_id) else {
            continue;
        };
        let opening = (opening.grant_term, opening.grant_number);
        let seen = cursor.opened.entry(id).or_insert((opening, Instant::now()));
        if seen.0 != opening {
            *seen = (opening, Instant::now());
        }
        // An opening is recorded before its node hears of it, so an early report is about the time before it.
        let age = Duration::from_millis(gate.age_ms);
        let is_early = opening.0 == look.term && seen.1.elapsed() < age + STALE;
        let fresh = age < STALE && !is_early;
        let Some(reason) = complaint(&gate, &state.name_of(id)).filter(|_| fresh) else { continue };
        if cursor.closed.get(&id) == Some(&opening) {
            continue;
        }
        let happened = Happened {
            event: "gate-closed".into(),
            index: 0,
            time_ms: look.leader.node.wall().0,
            who: format!("node {id}"),
            object: format!("node {id} opening {}.{}", opening.0, opening.1),
            reason,
            rehearsal: false,
        };
        if !must_repeat(&begin_all(look, &happened, &[]).await) {
            cursor.closed.insert(id, opening);
        }
    }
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
        Plan::Activate(ref it) if !it.keeps_sites() => "site-activated",
        Plan::StartSite(_) => "site-returned",
        _ => return None,
    };
    Some((event, plan))
}

/// Records the run of a hook, and starts it.
async fn begin(look: &Look<'_>, hook: &Hook, happened: &Happened) -> Result<(), Problem> {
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
    begun.map(drop)
}
