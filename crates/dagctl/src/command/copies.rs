//! `dagctl copies`: every copy of every database, with its two queues.

use dag_api::admin::v1::{CopyStatus, DatabaseCopy};
use serde::Serialize;

use crate::admin::Admin;
use crate::command::seed::SeedLine;
use crate::command::witness_logs;
use crate::failure::Result;
use crate::names::{self, Names};
use crate::output::{Form, span, table};

/// A copy's line.
#[derive(Debug, Serialize)]
pub struct CopyLine {
    pub database: String,
    pub node: String,
    /// One of Exchange's words: Mounted, Healthy, ...
    pub status: String,
    /// Whether it votes.
    pub voter: bool,
    /// 1 is preferred.
    pub activation_preference: u32,
    /// Entries that the active copy has and this one has not; null where nobody knows.
    pub copy_queue_length: Option<u64>,
    /// Entries that it has and has not applied; null where nobody knows.
    pub replay_queue_length: Option<u64>,
    /// How long ago, at least, the first entry came that it lacks; null where nobody knows.
    pub copy_queue_ms: Option<u64>,
    /// The same of the first entry that it has not applied.
    pub replay_queue_ms: Option<u64>,
    /// The last entry of its log.
    pub last_log_index: u64,
    /// The last entry in its state.
    pub applied_index: u64,
    /// Raft's term there.
    pub term: u64,
    /// Which incarnation of the group.
    pub generation: u32,
    /// Its Raft id.
    pub replica_id: u64,
    /// How old the line is.
    pub age_ms: u64,
    /// Why it is not Mounted or Healthy.
    pub message: String,
    /// The new copy that is built here; null: none.
    pub seed: Option<SeedLine>,
    /// How far its node has read it through; null: nobody knows.
    pub scrub: Option<ScrubLine>,
    /// Where it lies on its node; null: nobody knows.
    pub folder: Option<String>,
}

/// How far a copy was read through.
#[derive(Debug, Serialize)]
pub struct ScrubLine {
    /// A pass is under way.
    pub reading: bool,
    /// Bytes of the pass under way.
    pub read_bytes: u64,
    /// When the last pass ended that found nothing, since 1970; null: none since the node started.
    pub sound_at_ms: Option<u64>,
}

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
    let logs =
        witness_logs::show(&logs.map(|log| witness_logs::line(log, &names)).collect::<Vec<_>>());
    form.print(&lines, |lines| format!("{}{logs}\n\n{}", show(lines), folders(lines)))
}

/// A copy as people see it.
pub fn line(copy: &DatabaseCopy, names: &Names) -> CopyLine {
    let queue = |length: u64| copy.queues_known.then_some(length);
    CopyLine {
        database: copy.database_name.clone(),
        node: names.name(copy.node_id),
        status: status_name(copy.status()),
        voter: copy.voter,
        activation_preference: copy.activation_preference,
        copy_queue_length: queue(copy.copy_queue_length),
        replay_queue_length: queue(copy.replay_queue_length),
        copy_queue_ms: queue(copy.copy_queue_ms),
        replay_queue_ms: queue(copy.replay_queue_ms),
        last_log_index: copy.last_log_index,
        applied_index: copy.applied_index,
        term: copy.term,
        generation: copy.generation,
        replica_id: copy.replica_id,
        age_ms: copy.age_ms,
        message: copy.message.clone(),
        seed: copy.seed.as_ref().map(|seed| SeedLine::of(seed, names)),
        scrub: copy.scrub.as_ref().map(|scrub| ScrubLine {
            reading: scrub.reading,
            read_bytes: scrub.read_bytes,
            sound_at_ms: (scrub.sound_at_ms != 0).then_some(scrub.sound_at_ms),
        }),
        folder: Some(copy.folder.clone()).filter(|folder| !folder.is_empty()),
    }
}

/// Exchange's word for a copy's state, which the API has too.
pub fn status_name(status: CopyStatus) -> String {
    match status {
        CopyStatus::Unspecified => "Unknown".to_owned(),
        known => format!("{known:?}"),
    }
}

/// Where copies lie.
fn folders(lines: &[CopyLine]) -> String {
    let rows = lines.iter().map(|line| {
        let copy = format!("{}\\{}", line.database, line.node);
        [copy, line.folder.clone().unwrap_or_else(|| "?".to_owned())]
    });
    table(["COPY", "FOLDER"], rows)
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
