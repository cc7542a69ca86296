//! Sends a node's events to the control leader, which records them in the audit log. The node also logs them itself.

use std::time::Duration;

use active_manager::control::Order;
use active_manager::control::audit::{NoteEvents, NotedEvent};
use active_manager::control::command::NoteSnapshot;
use dag_api::admin::v1 as api;
use dag_api::{BadMessage, Problem};
use dag_node::cluster::failovers::Failover;
use dag_node::cluster::notes::Notes;
use dag_node::cluster::reports::{INTERVAL, STALE};
use dag_node::copies::snapshots::SnapshotEvent;
use dag_node::node::Node;
use dag_types::Role;
use prost::Message as _;

use super::orders::timed;
use super::{Caller, Leader};

/// The pause after a first failure. It is short, because the node that reports a failover may be lost next.
const NOTE_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after many failures.
const NOTE_RETRY_MAX: Duration = Duration::from_secs(30);
/// The pause after a note, for each database. Every node reads the records of all databases after each note, and the
/// notes of a mass failover must not take the time that the failover needs.
const SPACING: Duration = Duration::from_micros(400);
/// How long the control leader may take.
const PATIENCE: Duration = Duration::from_secs(3);
/// Events of the outbox in one order.
const EVENTS_MAX: usize = 500;
/// How long events that nobody waits for are gathered, and the first pause after a failure.
const GATHER: Duration = Duration::from_millis(200);
/// The longest pause after failures.
const AGAIN_MAX: Duration = Duration::from_secs(5);

/// A kind of event.
pub(crate) trait Note: Clone + PartialEq + Send + Sync + 'static {
    /// Where notes of this kind wait.
    fn notes(node: &Node) -> &Notes<Self>;

    /// Sends the event to the node that leads the control group.
    fn send(&self, own: &Leader) -> impl Future<Output = Result<(), String>> + Send;
}

/// Sends all events of one kind, until the node is stopped.
pub(crate) async fn tell<T: Note>(leader: Leader) {
    let node = &leader.node;
    let notes = T::notes(node);
    let mut pause = NOTE_RETRY_INTERVAL;
    while !node.stopping.is_cancelled() {
        let Some(note) = notes.first() else {
            tokio::select! {
                () = notes.added() => {}
                () = node.stopping.cancelled() => {}
            }
            continue;
        };
        match note.send(&leader).await {
            Ok(()) => {
                notes.done(&note);
                pause = NOTE_RETRY_INTERVAL;
                node.pause(SPACING * node.control().map_or(0, |it| it.databases.len() as u32))
                    .await;
            }
            Err(why) => {
                tracing::debug!(why, "an event for the control log is waiting to be recorded");
                tokio::select! {
                    () = tokio::time::sleep(pause) => {}
                    () = node.stopping.cancelled() => {}
                }
                pause = (pause * 2).min(NOTE_RETRY_MAX);
            }
        }
    }
}

/// Fails if the note should be sent again. One that the control group has permanently rejected counts as sent, because
/// it would otherwise block the notes behind it.
fn told(result: Result<(), Problem>) -> Result<(), String> {
    match result {
        Err(problem) if problem.is_retryable() => Err(problem.message),
        Err(problem) => {
            tracing::warn!(why = problem.message, "an event for the control log was rejected");
            Ok(())
        }
        Ok(()) => Ok(()),
    }
}

/// As [`told`], for a response from another node.
fn answered<T>(result: Result<T, tonic::Status>) -> Result<(), String> {
    match result {
        Ok(_) => Ok(()),
        Err(status) => match Problem::from_status(&status) {
            Some(problem) => told(Err(problem)),
            None => Err(status.message().to_owned()),
        },
    }
}

impl Note for Failover {
    fn notes(node: &Node) -> &Notes<Self> {
        &node.failovers
    }

    async fn send(&self, own: &Leader) -> Result<(), String> {
        let node = &own.node;
        // A note that has waited behind others goes by the regular reports.
        if self.at.elapsed() < INTERVAL
            && node.reports.of(self.from).is_none_or(|it| it.at < self.at)
        {
            node.ask_all(STALE).await;
        }
        let request = api::NoteFailoverRequest {
            database_id: self.database.0,
            from_node: self.from.0,
            to_node: node.id().0,
            reason: self.reason(node),
            term: self.term,
        };
        let Some(leader) = node.control_leader()? else {
            return told(own.record_failover(&request).await);
        };
        let mut leader = node.admin_client(leader).map_err(|problem| problem.message)?;
        answered(leader.note_failover(timed(request, PATIENCE)).await)
    }
}

impl Note for SnapshotEvent {
    fn notes(node: &Node) -> &Notes<Self> {
        &node.snapshots.notes
    }

    async fn send(&self, own: &Leader) -> Result<(), String> {
        let node = &own.node;
        let order = order_of(self);
        let mut caller = self.by.clone();
        if caller.from.is_empty() {
            caller.from = format!("node {}", self.node);
        }
        let Some(leader) = node.control_leader()? else {
            return told(own.note_snapshot(order, &caller).await);
        };
        let request = api::NoteSnapshotRequest {
            database_id: order.database,
            node_id: order.node,
            snapshot_id: order.snapshot,
            note: order.what,
            role: caller.role.map_or("", Role::name).to_owned(),
            who: caller.who,
            from: caller.from,
            reason: caller.reason,
        };
        answered(node.snapshot_client(leader)?.note_snapshot(timed(request, PATIENCE)).await)
    }
}

fn order_of(note: &SnapshotEvent) -> NoteSnapshot {
    NoteSnapshot {
        database: note.database.0,
        node: note.node.0,
        snapshot: note.snapshot.to_string(),
        what: note.what.into(),
    }
}

/// Sends the audit outbox to the control leader, until the node is stopped.
pub(crate) async fn tell_events(leader: Leader) {
    let node = &leader.node;
    let mut pause = GATHER;
    loop {
        if node.outbox.first(1).is_empty() {
            tokio::select! {
                () = node.outbox.ready.notified() => {}
                () = node.stopping.cancelled() => return,
            }
        }
        tokio::select! {
            () = node.outbox.hurry.notified() => {}
            goes_on = node.pause(pause) => if !goes_on { return },
        }
        let events = node.outbox.first(EVENTS_MAX);
        let Some(last) = events.last().cloned() else { continue };
        match send_events(&leader, events).await {
            Ok(()) => {
                node.forget_told(&last).await;
                pause = GATHER;
            }
            Err(why) => {
                tracing::debug!(why, "events for the control log are waiting to be recorded");
                pause = (pause * 2).min(AGAIN_MAX);
            }
        }
    }
}

async fn send_events(own: &Leader, events: Vec<NotedEvent>) -> Result<(), String> {
    let node = &own.node;
    let order = NoteEvents { node: node.id().0, store: node.store_id().0.to_vec().into(), events };
    let Some(leader) = node.control_leader()? else {
        return own.note_events(order).await.map_err(|problem| problem.message);
    };
    let request = timed(api::NoteEventsRequest { order: order.encode_to_vec().into() }, PATIENCE);
    let mut leader = node.admin_client(leader).map_err(|problem| problem.message)?;
    leader.note_events(request).await.map(drop).map_err(|status| status.message().to_owned())
}

impl Leader {
    /// Writes the events of a node into the control log.
    pub async fn note_events(&self, order: NoteEvents) -> Result<(), Problem> {
        if !(1..=EVENTS_MAX).contains(&order.events.len()) {
            return Err(BadMessage { field: "order", wanted: "1 to 500 events" }.into());
        }
        self.order(Order::NoteEvents(order), &Caller::node(&self.node, "")).await.map(drop)
    }

    /// Writes a note into the control log.
    pub async fn note_snapshot(&self, note: NoteSnapshot, caller: &Caller) -> Result<(), Problem> {
        self.order(Order::NoteSnapshot(note), caller).await.map(drop)
    }
}
