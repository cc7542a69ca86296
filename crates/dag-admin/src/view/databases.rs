//! The mailbox databases.

use dag_api::admin::v1::Database;
use serde::Serialize;

use crate::names::Names;
use crate::words::state_name;

/// A database's line.
#[derive(Debug, Serialize)]
pub struct DatabaseLine {
    pub database_id: u64,
    pub name: String,
    /// The node where it is mounted; null: nowhere, or not known.
    pub active: Option<String>,
    /// Nodes with a copy, by preference.
    pub copies: Vec<String>,
    /// Those whose copy votes, and the witness where it does.
    pub voters: Vec<String>,
    /// Which incarnation of its group.
    pub generation: u32,
    /// The loss that it shall outlast: node or site; null: it is older than this choice.
    pub survive: Option<String>,
    /// It only receives mail for mailboxes that are being restored from a backup.
    pub holding: bool,
}

/// A database as people see it.
pub fn line(database: &Database, names: &Names) -> DatabaseLine {
    DatabaseLine {
        database_id: database.database_id,
        name: database.name.clone(),
        active: (database.active_node != 0).then(|| names.name(database.active_node)),
        copies: names.list(&database.copy_nodes),
        voters: names.list(&database.voters),
        generation: database.generation,
        holding: database.holding,
        survive: (database.survive != 0)
            .then(|| state_name(database.survive().as_str_name(), "SURVIVE_").to_lowercase()),
    }
}
