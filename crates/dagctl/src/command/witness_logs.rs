//! What the witness holds for whom, in `dagctl status` and `dagctl copies`.

use dag_admin::view::witness_logs::WitnessLine;

use crate::output::{bytes, table};

/// Bytes of ids that wait for the next heartbeat to be released.
const IN_PASSING: u64 = 1024;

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
