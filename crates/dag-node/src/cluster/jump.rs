//! A database serves only after its counters have jumped above those of abandoned branches of its history.
//!
//! [`ControlState::foreign_jumps`] bounds how far those branches came, and the database records how many of their
//! jumps it has passed. While it is behind, its active copy proposes the jump and asks all callers to retry. No
//! operation has to remember this, so it survives failovers and restarts, and covers databases that mount late.

use std::sync::Arc;
use std::time::Duration;

use active_manager::control::{ControlState, foreign_jumps};
use dag_api::{Problem, Reason};
use dag_types::DatabaseId;
use mailbox::command::JumpDatabase;
use mailbox::query;
use replication::Group;
use replication::peer::PeerRegistry as _;
use tokio::time::Instant;

use crate::cluster::ClusterNode;
use crate::request::status;
use crate::store::machine::View;

/// Between two looks. Mail waits this long at most for the jump to start.
const LOOK: Duration = Duration::from_millis(200);
/// How long one batch may take.
const STEP: Duration = Duration::from_secs(10);

/// Lets the databases that are mounted here jump, until the node is stopped.
pub async fn run(node: Arc<ClusterNode>) {
    while node.pause(LOOK).await {
        let (Ok(member), Some(state)) = (node.member(), node.control()) else { continue };
        let groups = state.databases.iter().filter_map(|record| {
            let jumps = node.foreign_jumps(&state, record.id());
            let group = (jumps > 0).then(|| member.registry.get(record.id())).flatten()?;
            Some((record.id(), group, jumps))
        });
        let jumping = groups.map(|(database, group, jumps)| jump(&node, database, group, jumps));
        let jumping: Vec<_> = jumping.collect();
        node.stopping.run_until_cancelled(futures::future::join_all(jumping)).await;
    }
}

async fn jump(node: &ClusterNode, database: DatabaseId, group: Group, foreign_jumps: u32) {
    let is_behind = || passed(database, &group).is_ok_and(|passed| passed < foreign_jumps);
    while group.serving().is_ok() && is_behind() {
        let jump = JumpDatabase { foreign_jumps, random: node.random() as u32 };
        let command = node.mailbox_command(database, "", jump.into()).await.encode_to_bytes();
        if let Err(error) = group.propose(command, Instant::now() + STEP).await {
            tracing::warn!(db = %database, %error, "failed to raise the UIDs and MODSEQs; retrying");
            return;
        }
        if !is_behind() {
            tracing::info!(db = %database, "raised the UIDs and MODSEQs above those of the other site");
        }
    }
}

fn passed(database: DatabaseId, group: &Group) -> Result<u32, Problem> {
    query::foreign_jumps_passed(&View(&*group.view())).map_err(|it| status::fault(&it, database))
}

impl ClusterNode {
    /// How many foreign jumps a database has to pass.
    fn foreign_jumps(&self, state: &ControlState, database: DatabaseId) -> u32 {
        if database < DatabaseId::FIRST_MAILBOX_DATABASE {
            return 0;
        }
        let recorded = state.foreign_jumps(database);
        match self.member() {
            Ok(member) if state.last_lineage() != self.lineage() => {
                recorded.max(foreign_jumps::rejected_links(&member.peers.chain()))
            }
            _ => recorded,
        }
    }

    /// Rejects a request while it could be answered with numbers below those that clients know.
    pub(crate) fn check_jumped(&self, database: DatabaseId, group: &Group) -> Result<(), Problem> {
        let needed = self.control().map_or(0, |state| self.foreign_jumps(&state, database));
        if needed == 0 || passed(database, group)? >= needed {
            return Ok(());
        }
        if group.serving().is_err() {
            return Err(status::not_active(database, self.hint(database)));
        }
        let text = "the database is raising its UIDs and MODSEQs after a site activation; try \
                    again in a moment";
        Err(Problem::new(Reason::Overloaded, text).database(database).retry_after(status::SOON))
    }
}
