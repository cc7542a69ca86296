//! Creates the spool as soon as a server needs it.

use active_manager::control::{CreateDatabase, Order};
use dag_types::{DagVersion, DatabaseId};

use crate::Look;

const NAME: &str = "spool";

/// Waits for the first mailbox database, because a cluster that is being created or restored chooses its layout then.
pub(super) fn look(look: &Look<'_>) {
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
