//! Creates the spool as soon as a server needs it, and gives it a second copy as soon as mail has one.

use active_manager::control::command::SeedCopy;
use active_manager::control::{CreateDatabase, Order};
use active_manager::seed::{AGAIN_MS, SeedKind, check_seed};
use dag_types::{DagVersion, DatabaseId};

use crate::Look;

const NAME: &str = "spool";

/// `next_seed_ms` is the earliest time for another seed, by this node's monotonic clock.
pub(super) fn look(look: &Look<'_>, next_seed_ms: &mut u64) {
    create(look);
    let now_ms = look.leader.node.boottime().0;
    if now_ms >= *next_seed_ms
        && let Some(order) = second_copy(look)
    {
        *next_seed_ms = now_ms + AGAIN_MS;
        let why = "queued mail must be on two servers, like the mailboxes";
        look.order("the spool".into(), Order::SeedCopy(order), why.into());
    }
}

/// A cluster that has grown from one server has a spool that its operator never created.
fn second_copy(look: &Look<'_>) -> Option<SeedCopy> {
    let state = look.state;
    let spool = state.spool().filter(|it| it.replicas.len() == 1)?;
    if state.seeds.iter().any(|it| it.database() == spool.id()) {
        return None;
    }
    let replicated =
        state.databases.iter().filter(|it| it.accepts_mailboxes() && it.replicas.len() > 1);
    let node = replicated.flat_map(|it| &it.replicas).map(|it| it.node()).find(|node| {
        check_seed(state, look.reports, spool, *node, SeedKind::Add, None)
            .iter()
            .all(|it| it.passed)
    })?;
    Some(SeedCopy {
        request_id: look.leader.node.new_id(),
        database: spool.database,
        node: node.0,
        adds: true,
        ..SeedCopy::default()
    })
}

/// Waits for the first mailbox database, because a cluster that is being created or restored chooses its layout then.
fn create(look: &Look<'_>) {
    let state = look.state;
    let is_due = state.dag.version() >= DagVersion::SPOOL
        && state.spool().is_none()
        && state.databases.iter().any(|it| it.is_mailbox_database())
        && look.leader.node.has_any_postfix();
    if !is_due {
        return;
    }
    let mut names = (1..).map(|n| if n == 1 { NAME.into() } else { format!("{NAME}{n}") });
    let order = CreateDatabase {
        request_id: look.leader.node.new_id(),
        name: names.find(|name| state.database_named(name).is_none()).unwrap_or_default(),
        survive: state.database(DatabaseId::DIRECTORY).map_or(0, |it| it.survive),
        spool: true,
        ..CreateDatabase::default()
    };
    let why = "a server has a Postfix, whose queue must survive that server";
    look.order("the spool".into(), Order::CreateDatabase(order), why.into());
}
