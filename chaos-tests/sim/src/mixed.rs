//! Nodes with two versions of the program. What the newer one writes is read by the older one as long as the
//! DAG's version was not raised, and what came with it is used once it was.
//!
//! Nodes of a run are of one version; that an older one could read a write is told by the version that it needs.

use std::time::Duration;

use dag_api::admin::v1 as api;
use dag_types::DatabaseId;
use mailbox::command::CreateMailbox;

use crate::calls::AdminClient;
use crate::run::setup;
use crate::scene::{Missing, calm, play};
use crate::server::{Reply, Request};
use crate::shape::FIRST_DATABASE;
use crate::stale::ask;
use crate::work::{address, mailbox_id};
use crate::world::World;

/// Mailboxes that no schedule makes.
const BEFORE: u64 = 10;
const AFTER: u64 = 11;
/// Mailbox commands that the first release reads.
const OLDER: u32 = 4;

/// What was found; empty where no older program would meet what it cannot read.
pub fn run(seed: u64) -> Vec<String> {
    play(&calm(seed), scene)
}

fn scene(world: &mut World) -> Result<(), Missing> {
    let database = DatabaseId(FIRST_DATABASE);
    if !setup(world) {
        return Err("the cluster does not come up");
    }
    let wrote = create(world, database, BEFORE)?;
    if wrote > OLDER {
        world
            .findings
            .push(format!("V1: version {wrote} is written, and older nodes cannot read it"));
        return Ok(());
    }
    let calls = world.calls.clone();
    world.spawn_client(async move {
        let raise = |mut leader: AdminClient| async move {
            leader.raise_dag_version(api::RaiseDagVersionRequest::default()).await
        };
        drop(calls.at_leader(Duration::from_secs(50), raise).await);
    });
    let raised = |world: &World| {
        let known = world.nodes.values().filter_map(|node| node.running()?.control());
        known.into_iter().all(|state| state.dag.version() > dag_types::DagVersion::FIRST)
    };
    if !world.until(100_000, raised) {
        return Err("the version is not raised");
    }
    let wrote = create(world, database, AFTER)?;
    if wrote <= OLDER {
        world
            .findings
            .push(format!("V2: the version is raised, and {wrote} is written all the same"));
    }
    Ok(())
}

/// Makes a mailbox at the active copy's node; gives the version that its command needs.
fn create(world: &mut World, database: DatabaseId, number: u64) -> Result<u32, Missing> {
    let leader = world.serving(database).ok_or("nobody serves")?;
    let mailbox = mailbox_id(database, number);
    let operation = CreateMailbox::new(mailbox, vec![address(mailbox)]).into();
    let request_id = format!("mixed {number}");
    match ask(
        world,
        leader,
        Request::Write { database, request_id, operation: Box::new(operation) },
    ) {
        Some(Reply::Written(_, version)) => Ok(version),
        _ => Err("a write is not answered"),
    }
}
