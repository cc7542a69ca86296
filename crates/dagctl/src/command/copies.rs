//! `dagctl copies`: every copy of every database, with its two queues.

use dag_admin::view::copies::{CopyLine, line};
use dag_admin::view::witness_logs::line as witness_line;

use crate::admin::Admin;
use crate::command::witness_logs;
use crate::failure::Result;
use crate::names::{self, Names};
use crate::output::{Form, span, table};

/// Shows the copies of one database, on one node, or all.
pub async fn run(
    database: Option<String>,
    node: Option<String>,
    admin: &Admin,
    form: Form,
) -> Result {
    let status = admin.get_status().await?;
    let names = Names::of(&status);
    let node = node.map(|node| names.number(&node)).transpose()?;
    let database = match database {
        // The directory and the control group have copies, too.
        Some(name) if !status.copies.iter().any(|copy| copy.database_name == name) => {
            Some(names::database(&status, &name)?.name.clone())
        }
        named => named,
    };
    let wanted = |of: &str, on: u64| {
        database.as_ref().is_none_or(|name| name == of) && node.is_none_or(|node| node == on)
    };
    let copies = status.copies.iter().filter(|copy| wanted(&copy.database_name, copy.node_id));
    let lines: Vec<_> = copies.map(|copy| line(copy, &names)).collect();
    let logs = status.witness_logs.iter().filter(|log| wanted(&log.database_name, log.node_id));
    let logs = witness_logs::show(&logs.map(|log| witness_line(log, &names)).collect::<Vec<_>>());
    form.print(&lines, |lines| format!("{}{logs}\n\n{}", show(lines), folders(lines)))
}

/// Where copies lie, and when the scrub last read them in full.
fn folders(lines: &[CopyLine]) -> String {
    let rows = lines.iter().map(|line| {
        let copy = format!("{}\\{}", line.database, line.node);
        let verified = line.scrub.as_ref().map(|scrub| {
            scrub.sound_at_ms.and_then(dag_admin::time::time).unwrap_or_else(|| "not yet".into())
        });
        let [verified, folder] =
            [verified, line.folder.clone()].map(|it| it.unwrap_or_else(|| "?".to_owned()));
        [copy, verified, folder]
    });
    table(["COPY", "VERIFIED", "FOLDER"], rows)
}

/// Copies as a table.
pub fn show(lines: &[CopyLine]) -> String {
    let queue = |length: Option<u64>, age: Option<u64>| match (length, age) {
        (None, _) => "?".to_owned(),
        (Some(length), None | Some(0)) => length.to_string(),
        (Some(length), Some(age)) => format!("{length}, {}", span(age)),
    };
    let rows = lines.iter().map(|line| {
        [
            format!("{}\\{}", line.database, line.node),
            line.status.clone(),
            if line.voter { "voter" } else { "learner" }.to_owned(),
            line.activation_preference.to_string(),
            queue(line.copy_queue_length, line.copy_queue_ms),
            queue(line.replay_queue_length, line.replay_queue_ms),
            line.applied_index.to_string(),
            span(line.age_ms),
            line.message.clone(),
        ]
    });
    let heads = ["COPY", "STATUS", "ROLE", "PREF", "COPYQ", "REPLAYQ", "APPLIED", "AGE", "MESSAGE"];
    table(heads, rows)
}
