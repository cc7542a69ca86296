//! What the witness holds for whom, in `dagctl status` and `dagctl copies`.

use dag_api::admin::v1::WitnessLog;
use serde::Serialize;

use crate::names::Names;
use crate::output::{bytes, table};

/// Bytes of ids that wait for the next heartbeat to be released.
const IN_PASSING: u64 = 1024;

/// The line of the witness's log of one database.
#[derive(Debug, Serialize)]
pub struct WitnessLine {
    database: String,
    node: String,
    /// Healthy, Failed, or ServiceDown: its node is silent or has not opened it yet.
    status: &'static str,
    voter: bool,
    /// Sealed bytes that copies lack.
    held_bytes: u64,
    /// The nodes of those copies.
    held_for: Vec<String>,
    /// What its disk can still take.
    room_bytes: u64,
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

/// A table to follow another one; nothing where the witness has no log.
pub fn show(lines: &[WitnessLine]) -> String {
    if lines.is_empty() {
        return String::new();
    }
    let rows = lines.iter().map(|line| {
        let (held, room) = (bytes(line.held_bytes), bytes(line.room_bytes));
        let holds = match line.held_for.as_slice() {
            _ if line.status != "Healthy" => "?".to_owned(),
            [] if line.held_bytes < IN_PASSING => "nothing".to_owned(),
            [] => format!("{held}; room for {room} more"),
            nodes => format!("{held} for {}; room for {room} more", nodes.join(" ")),
        };
        let role = if line.voter { "voter" } else { "no vote" };
        [
            format!("{}\\{}", line.database, line.node),
            line.status.to_owned(),
            role.to_owned(),
            holds,
        ]
    });
    format!("\n\n{}", table(["WITNESS LOG", "STATUS", "ROLE", "HOLDS"], rows))
}
