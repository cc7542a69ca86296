//! Creating databases, and waiting until they are mounted.

use std::time::{Duration, Instant};

use dag_api::admin::v1::{CreateDatabaseRequest, Database, Survive};

use crate::admin::{Admin, Client};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::view::databases::{DatabaseLine, line};

const CREATE: Duration = Duration::from_secs(10);

/// Waits until databases that were just made are mounted: then mail can go in.
pub async fn await_mounted(names: &[impl AsRef<str>], admin: &Admin) -> Result<Vec<DatabaseLine>> {
    let end = Instant::now() + admin.patience();
    loop {
        let status = admin.get_status().await?;
        let known = Names::of(&status);
        let is_wanted = |db: &&Database| names.iter().any(|name| name.as_ref() == db.name);
        let found = status.databases.iter().filter(is_wanted);
        let lines: Vec<_> = found.map(|database| line(database, &known)).collect();
        // Until the witness votes, the first copy does so alone; with a node away that lasts.
        let logs = status
            .witness_logs
            .iter()
            .filter(|log| lines.iter().any(|line| line.database_id == log.database_id));
        let votes = logs.clone().all(|log| log.voter)
            || status.nodes.iter().any(|node| !node.reachable && node.last_heard_ms > 3_000)
            || Instant::now() >= end;
        if votes && lines.len() == names.len() && lines.iter().all(|line| line.active.is_some()) {
            return Ok(lines);
        }
        if Instant::now() >= end {
            let what = "The databases were created, but not all of them are mounted yet.";
            return Err(Failure::new(Exit::Unknown, what).next("dagctl status --watch"));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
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
    let request = creation(name, copies, survive, admin);
    let what = format!("Cannot create database {name}.");
    let answer = admin.change(&what, CREATE, &request, Client::create_database).await?;
    answer.database.ok_or_else(|| {
        Failure::new(Exit::Failed, what).why("the node's response contains no database")
    })
}
