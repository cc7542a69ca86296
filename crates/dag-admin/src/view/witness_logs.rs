//! What the witness holds for whom.

use dag_api::admin::v1::WitnessLog;
use serde::Serialize;

use crate::names::Names;

/// The line of the witness's log of one database.
#[derive(Debug, Serialize)]
pub struct WitnessLine {
    pub database: String,
    pub node: String,
    /// Healthy, Failed, or ServiceDown: its node is silent or has not opened it yet.
    pub status: &'static str,
    pub voter: bool,
    /// Sealed bytes that copies lack.
    pub held_bytes: u64,
    /// The nodes of those copies.
    pub held_for: Vec<String>,
    /// What its disk can still take.
    pub room_bytes: u64,
}

/// A log as people see it.
pub fn line(log: &WitnessLog, names: &Names) -> WitnessLine {
    WitnessLine {
        database: log.database_name.clone(),
        node: names.name(log.node_id),
        status: match (log.running, log.failure.is_empty()) {
            (true, _) => "Healthy",
            (false, true) => "ServiceDown",
            (false, false) => "Failed",
        },
        voter: log.voter,
        held_bytes: log.held_bytes,
        held_for: names.list(&log.held_for),
        room_bytes: log.room_bytes,
    }
}
