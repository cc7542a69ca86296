//! Tokens, and the views that include them.
//!
//! A backup claims to have everything that was acknowledged before some time. A copy cannot know that by itself,
//! because it may be cut off. The active copy therefore confirms a position with a majority, and any copy that has
//! applied that position may then be read.

use std::sync::Arc;
use std::time::Duration;

use dag_api::admin::v1 as api;
use dag_api::{BadMessage, Problem, Reason};
use dag_node::node::Node;
use dag_node::request::status;
use dag_types::{DatabaseId, LogId};
use replication::{Cursor, Group, PinnedView};
use tokio::time::Instant;

/// How long a copy may take to reach a token, and how often that is checked.
const CATCH_UP: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(5);

/// A position that includes everything acknowledged before this call.
pub(super) async fn backup_token(
    node: &Node,
    database: DatabaseId,
    deadline: Instant,
) -> Result<api::BackupToken, Problem> {
    check_readable(node, database)?;
    let reading = node.read(database, deadline).await.map_err(|it| for_agents(node, it))?;
    let (_, confirmed) = reading.confirmed.as_ref().expect("a linearizable read is confirmed");
    Ok(api::BackupToken {
        dag_id: node.member()?.formation.dag().0.to_vec().into(),
        database_id: database.0,
        generation: reading.token.generation.0,
        entry: Some(confirmed.at.into()),
    })
}

/// Pins a view of this node's copy that includes the token.
pub(super) async fn open_view(
    node: &Node,
    token: &api::BackupToken,
    deadline: Instant,
) -> Result<api::OpenViewResponse, Problem> {
    let entry = token.entry.ok_or(BadMessage { field: "token", wanted: "one from GetToken" })?;
    let (database, entry) = (DatabaseId(token.database_id), LogId::from(entry));
    node.check_own_dag(&token.dag_id)?;
    check_readable(node, database)?;
    let group = node.group(database).map_err(|it| for_agents(node, it))?;
    let generation = group.spec().generation.0;
    if generation != token.generation {
        let why = format!("has generation {generation} instead of {}", token.generation);
        return Err(behind(node, database, &why));
    }
    check_trusted(node, &group)?;
    await_entry(node, &group, entry, deadline.min(Instant::now() + CATCH_UP)).await?;

    node.journal_changes();
    let (id, pinning) = (node.random() as u64, group.clone());
    let pinned = node.background(move || pinning.pin_view(id)).await;
    let Cursor { at, digest } = match pinned {
        Some(Ok(view)) => view.cursor(),
        Some(Err(fault)) => return Err(unusable(node, database, &fault.to_string())),
        None => return Err(status::shutting_down()),
    };
    let logged = node.store.copy(database).and_then(|copy| copy.log().id_at(entry.index));
    if !includes(at, logged, entry) {
        group.pinned_views().end(id);
        return Err(behind(node, database, &format!("does not have the entry {entry}")));
    }
    let cursor = api::BackupCursor { entry: Some(at.into()), digest: digest.to_vec().into() };
    let view = api::BackupView { database_id: database.0, id };
    Ok(api::OpenViewResponse { view: Some(view), cursor: Some(cursor) })
}

/// A view that was opened here and has not ended.
pub(super) fn pinned_view(node: &Node, view: api::BackupView) -> Result<Arc<PinnedView>, Problem> {
    let database = DatabaseId(view.database_id);
    let group = node.group(database).ok();
    group.and_then(|group| group.pinned_views().get(view.id)).ok_or_else(|| expired(database))
}

fn check_readable(node: &Node, database: DatabaseId) -> Result<(), Problem> {
    if database == DatabaseId::CONTROL {
        let wanted = "a mailbox database or the directory";
        return Err(BadMessage { field: "database_id", wanted }.into());
    }
    node.check_serving_version()
}

/// A passive copy is read only while nothing suggests that it differs from the active one.
fn check_trusted(node: &Node, group: &Group) -> Result<(), Problem> {
    let (database, state) = (group.spec().database, node.control_state()?);
    if let Some(reason) = group.status().failed {
        return Err(unusable(node, database, &reason));
    }
    if group.serving().is_ok() {
        return Ok(());
    }
    let record = state.database(database).and_then(|it| it.replica_on(node.id()));
    let is_admitted = record.is_some_and(|it| it.id() == group.replica() && it.unfit.is_empty())
        && state.joining(database).all(|seed| seed.node != node.id().0);
    if !is_admitted {
        return Err(behind(node, database, "has not been verified against the active copy"));
    }
    let active = node.active_node(database).and_then(|active| node.reports.of(active));
    let mut copies = active.iter().flat_map(|report| &report.copies);
    if copies.any(|it| it.database_id == database.0 && it.differing.contains(&group.replica().0)) {
        return Err(unusable(node, database, "its content differs from the other copies"));
    }
    Ok(())
}

async fn await_entry(
    node: &Node,
    group: &Group,
    entry: LogId,
    end: Instant,
) -> Result<(), Problem> {
    loop {
        let applied = group.status().applied.map_or(0, |at| at.index);
        if applied >= entry.index {
            return Ok(());
        }
        if Instant::now() + LOOK >= end || !node.pause(LOOK).await {
            let why = format!("has only applied entry {applied} of {}", entry.index);
            return Err(behind(node, group.spec().database, &why));
        }
    }
}

/// An agent reaches the nodes on the listener for operators, and has no mailbox to locate again.
fn for_agents(node: &Node, mut problem: Problem) -> Problem {
    let active = problem.facts.active_node;
    problem.facts.active_endpoint = active.and_then(|it| node.endpoint(it, DatabaseId::CONTROL));
    if problem.reason == Reason::MailboxMoved {
        problem.reason = Reason::DatabaseNotFound;
        problem.message = "this database was removed".into();
    }
    problem
}

fn behind(node: &Node, database: DatabaseId, why: &str) -> Problem {
    let name = &node.settings.name;
    let text = format!("the copy of database {database} on {name} {why}; read another copy");
    Problem::new(Reason::CopyBehind, text).database(database)
}

fn unusable(node: &Node, database: DatabaseId, why: &str) -> Problem {
    let name = &node.settings.name;
    let text = format!("the copy of database {database} on {name} cannot be read: {why}");
    Problem::new(Reason::CopyFailed, text).database(database)
}

/// Whether a state at `applied` includes an entry. `logged` is what its log has at that index, unless that was purged.
fn includes(applied: LogId, logged: Option<LogId>, entry: LogId) -> bool {
    applied.index >= entry.index
        && applied.term >= entry.term
        && logged.is_none_or(|it| it == entry)
}

pub(super) fn expired(database: DatabaseId) -> Problem {
    let text = "the view has ended: it was unused for a minute or an hour old, or its copy was \
                stopped, replaced or erased; open a new one";
    Problem::new(Reason::ViewExpired, text).database(database)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_with_another_history_does_not_include_a_token() {
        let at = |term, index| LogId { term, index };
        assert!(includes(at(2, 9), Some(at(2, 9)), at(2, 9)));
        assert!(includes(at(3, 12), None, at(2, 9)));
        assert!(!includes(at(3, 8), None, at(2, 9)));
        assert!(!includes(at(1, 12), None, at(2, 9)));
        assert!(!includes(at(3, 12), Some(at(3, 9)), at(2, 9)));
    }
}
