//! `dagctl copies`: every copy of every database, with its two queues.

use dag_admin::view::copies::{CopyLine, line};
use dag_admin::view::witness_logs::line as witness_line;

use crate::admin::Admin;
use crate::command::witness_logs;
use crate::failure::Result;
use crate::names::{self, Names};
use crate::output::{Form, bytes, span, table};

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

/// When copies were last verified and erased, their indexes, and where they are stored.
fn folders(lines: &[CopyLine]) -> String {
    let rows = lines.iter().map(|line| {
        let copy = format!("{}\\{}", line.database, line.node);
        let folder = line.folder.clone().unwrap_or_else(|| "?".to_owned());
        [copy, verified(line), erased(line), index(line), folder]
    });
    table(["COPY", "VERIFIED", "ERASED", "INDEX", "FOLDER"], rows)
}

fn last_time(millis: Option<u64>) -> String {
    millis.and_then(dag_admin::time::time).unwrap_or_else(|| "not yet".into())
}

/// When the scrub last read the copy in full.
fn verified(line: &CopyLine) -> String {
    line.scrub.as_ref().map_or_else(|| "?".to_owned(), |scrub| last_time(scrub.sound_at_ms))
}

/// Mail that was removed before this time is in none of the copy's files.
fn erased(line: &CopyLine) -> String {
    let Some(erasure) = &line.erasure else {
        // The control group holds no mail.
        return if line.database == "control" { "-" } else { "?" }.to_owned();
    };
    let notes = [
        (erasure.running, ", running"),
        (erasure.overdue, ", overdue"),
        (erasure.failure.is_some(), ", last attempt failed"),
    ];
    let notes = notes.into_iter().filter(|(applies, _)| *applies);
    notes.fold(last_time(erasure.erased_at_ms), |text, (_, note)| text + note)
}

/// The size and the backlog of the copy's index.
fn index(line: &CopyLine) -> String {
    match &line.index {
        Some(index) => {
            format!("{}, {}", bytes(index.bytes()), index.condition(|count| count.to_string()))
        }
        None if ["control", "directory"].contains(&line.database.as_str()) => "-".to_owned(),
        None => "?".to_owned(),
    }
}

const HEADS: [&str; 9] =
    ["COPY", "STATUS", "ROLE", "PREF", "COPYQ", "REPLAYQ", "APPLIED", "AGE", "MESSAGE"];

fn cells(line: &CopyLine) -> [String; 9] {
    let queue = |length: Option<u64>, age: Option<u64>| match (length, age) {
        (None, _) => "?".to_owned(),
        (Some(length), None | Some(0)) => length.to_string(),
        (Some(length), Some(age)) => format!("{length}, {}", span(age)),
    };
    [
        format!("{}\\{}", line.database, line.node),
        line.status.to_string(),
        if line.voter { "voter" } else { "learner" }.to_owned(),
        line.activation_preference.to_string(),
        queue(line.copy_queue_length, line.copy_queue_ms),
        queue(line.replay_queue_length, line.replay_queue_ms),
        line.applied_index.to_string(),
        span(line.age_ms),
        line.message.clone(),
    ]
}

/// Copies as a table.
pub fn show(lines: &[CopyLine]) -> String {
    table(HEADS, lines.iter().map(cells))
}

/// The same table with the time of each copy's last verification, and its index.
pub fn show_verified(lines: &[CopyLine]) -> String {
    fn before_message<T>(row: [T; 9], [first, second]: [T; 2]) -> [T; 11] {
        let [copy, status, role, rank, copy_queue, replay_queue, applied, age, message] = row;
        [copy, status, role, rank, copy_queue, replay_queue, applied, age, first, second, message]
    }
    let rows = lines.iter().map(|line| before_message(cells(line), [verified(line), index(line)]));
    table(before_message(HEADS, ["VERIFIED", "INDEX"]), rows)
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{DatabaseCopy, ErasureProgress, IndexStatus, ScrubProgress};

    use super::*;

    #[test]
    fn the_times_of_verification_and_erasure_are_shown_and_never_guessed() {
        let scrub = Some(ScrubProgress { sound_at_ms: 86_400_000, ..Default::default() });
        let erasure =
            Some(ErasureProgress { overdue: true, failure: "full".into(), ..Default::default() });
        let known = DatabaseCopy { scrub, erasure, ..DatabaseCopy::default() };
        let lines = [known, DatabaseCopy::default()].map(|copy| line(&copy, &Names::default()));
        assert_eq!(lines.each_ref().map(verified), ["1970-01-02T00:00:00Z", "?"]);
        assert_eq!(lines.each_ref().map(erased), ["not yet, overdue, last attempt failed", "?"]);
        assert!(show_verified(&lines).contains("0 ms  1970-01-02T00:00:00Z"));
    }

    #[test]
    fn an_unknown_index_differs_from_an_empty_one_and_from_none() {
        let known = IndexStatus {
            words_enabled: true,
            backlog_messages: Some(12),
            word_bytes: 1 << 20,
            summary_bytes: 1 << 19,
            ..IndexStatus::default()
        };
        let shown = |name: &str, status| {
            let database_name = name.to_owned();
            let copy = DatabaseCopy { database_name, index: status, ..DatabaseCopy::default() };
            index(&line(&copy, &Names::default()))
        };
        assert_eq!(shown("DB1", Some(known)), "1.5 MiB, 12 behind");
        assert_eq!([shown("DB1", None), shown("directory", None)], ["?", "-"]);
    }
}
