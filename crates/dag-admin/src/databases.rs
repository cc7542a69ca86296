//! Creating databases, and waiting until they are mounted.

use std::time::{Duration, Instant};

use active_manager::founding::FIRST_CONTACT_MS;
use dag_api::admin::v1::{CreateDatabaseRequest, Database, GetStatusResponse, NodeStatus, Survive};

use crate::admin::{Admin, Client};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::{Names, is_reachable};

const CREATE: Duration = Duration::from_secs(10);

/// Waits until new databases are mounted and have the voters that they can get. Returns the status that shows it.
pub async fn await_mounted(names: &[impl AsRef<str>], admin: &Admin) -> Result<GetStatusResponse> {
    let end = Instant::now() + admin.patience();
    loop {
        let status = admin.get_status().await?;
        let is_wanted = |db: &&Database| names.iter().any(|name| name.as_ref() == db.name);
        let found: Vec<_> = status.databases.iter().filter(is_wanted).collect();
        let unmounted = found.iter().find(|it| it.active_node == 0);
        let is_late = Instant::now() >= end;
        if found.len() == names.len()
            && unmounted.is_none()
            && (is_late || !found.iter().any(|it| awaits_voters(&status, it)))
        {
            return Ok(status);
        }
        if is_late {
            let what = "The databases were created, but not all of them are mounted yet.";
            let failure = Failure::new(Exit::Unknown, what).next("dagctl status --watch");
            return Err(match unmounted.and_then(|it| creation_warning(&status, &it.copy_nodes)) {
                Some(why) => failure.why(why),
                None => failure,
            });
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Whether a node has been silent for longer than the nodes of a new DAG take to hear of each other.
pub fn is_away(status: &GetStatusResponse, node: u64) -> bool {
    let is_silent = |it: &NodeStatus| !it.reachable && it.last_heard_ms > FIRST_CONTACT_MS;
    status.nodes.iter().any(|it| it.id() == node && is_silent(it))
}

/// Until the witness votes, the first copy does so alone. That only ends while a second server is running.
fn awaits_voters(status: &GetStatusResponse, database: &Database) -> bool {
    let mut logs = status.witness_logs.iter().filter(|it| it.database_id == database.database_id);
    database.copy_nodes.iter().filter(|node| !is_away(status, **node)).count() > 1
        && logs.any(|log| {
            let will_vote = !is_away(status, log.node_id) && database.voters.contains(&log.node_id);
            if will_vote { !log.voter } else { votes_alone(status, database) }
        })
}

/// Whether a new database that should vote with the witness is not yet known to have a second voter.
pub fn votes_alone(status: &GetStatusResponse, database: &Database) -> bool {
    let mut copies = status.copies.iter().filter(|it| it.database_id == database.database_id);
    let mut logs = status.witness_logs.iter().filter(|it| it.database_id == database.database_id);
    logs.any(|log| !log.voter)
        && !copies.any(|it| it.node_id == database.active_node && it.group_voters.len() > 1)
}

/// What the unreachable ones among `hosts` mean for a new database. Only its first copy can form the Raft group, and
/// a witness can pass mail on only to a copy that already has the database's key.
pub fn creation_warning(status: &GetStatusResponse, hosts: &[u64]) -> Option<String> {
    let away: Vec<u64> = hosts.iter().copied().filter(|id| !is_reachable(status, *id)).collect();
    let name = Names::of(status).name(*away.first()?);
    if away.first() == hosts.first() {
        return Some(format!(
            "a new database is not mounted until its first node, {name}, has returned; let `--copies` begin with \
             a running node of the primary site"
        ));
    }
    (hosts.len() == 2 && status.nodes.iter().any(|it| it.witness))
        .then(|| format!("it defers mail until {name} has returned and caught up"))
}

/// The request that creates a database.
pub fn creation(
    name: &str,
    copies: &[u64],
    survive: Option<Survive>,
    admin: &Admin,
) -> CreateDatabaseRequest {
    CreateDatabaseRequest {
        holding: false,
        skip: Vec::new(),
        name: name.to_owned(),
        copy_nodes: copies.to_vec(),
        survive: survive.map_or(0, Into::into),
        request_id: uuid::Uuid::new_v4().to_string(),
        reason: admin.way().reason.clone(),
    }
}

/// Makes one database; the default placement when no nodes are named.
pub async fn create_one(
    name: &str,
    copies: &[u64],
    survive: Option<Survive>,
    admin: &Admin,
) -> Result<Database> {
    create(creation(name, copies, survive, admin), admin).await
}

/// The same for a request of the caller's own.
pub async fn create(request: CreateDatabaseRequest, admin: &Admin) -> Result<Database> {
    let what = format!("Cannot create database {}.", request.name);
    let answer = admin.change(&what, CREATE, &request, Client::create_database).await?;
    answer.database.ok_or_else(|| {
        Failure::new(Exit::Failed, what).why("the node's response contains no database")
    })
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{DatabaseCopy, WitnessLog};

    use super::*;

    #[test]
    fn a_copy_votes_alone_until_it_reports_other_voters() {
        for (group_voters, is_alone) in [(vec![], true), (vec![7], true), (vec![7, 8, 9], false)] {
            let status = GetStatusResponse {
                copies: vec![DatabaseCopy { node_id: 1, group_voters, ..Default::default() }],
                witness_logs: vec![WitnessLog::default()],
                ..Default::default()
            };
            let database = Database { active_node: 1, ..Default::default() };
            assert_eq!(votes_alone(&status, &database), is_alone);
        }
    }
}
