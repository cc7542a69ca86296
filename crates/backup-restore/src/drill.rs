//! Restores mailboxes into an empty DAG, and compares every message with the backup.

use std::time::Instant;

use backup::Repository;
use dag_admin::admin::Admin;
use dag_admin::connect::connect;
use dag_admin::databases::{await_mounted, create_one};
use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};
use mailbox::backup::jump_distance;
use serde::Serialize;

use crate::comparison::compare;
use crate::job::{Event, Job, Options, Task};
use crate::report::{Note, Report};
use crate::saved::exact;
use crate::service::Service;
use crate::source::{Saved, Source};

/// The result of a drill.
#[derive(Debug, Default, Serialize)]
pub struct Drilled {
    /// No mailbox has failed.
    pub passed: bool,
    /// The number of the restore point.
    pub point: u64,
    /// Its time.
    pub point_time: String,
    /// The mailboxes that are equal to their backups.
    pub mailboxes: u64,
    /// Their messages.
    pub messages: u64,
    /// Their total size.
    pub size_bytes: u64,
    /// How long their restore took.
    pub restore_ms: u64,
    /// The mailboxes that were not restored, or that differ.
    pub failed: Vec<Note>,
    /// Whether `dagctl status` shows this drill.
    pub reported: bool,
}

/// The mailboxes with these addresses, or else a random sample of the live ones.
pub fn choose<'a>(
    source: &'a Source,
    addresses: &[String],
    sample: usize,
) -> Result<Vec<&'a Saved>> {
    let is_fit = |mailbox: &&Saved| !mailbox.is_deleted && mailbox.state.is_some();
    let mut chosen: Vec<&Saved> = source.restorable().filter(is_fit).collect();
    if !addresses.is_empty() {
        chosen = addresses.iter().map(|it| source.find(it)).collect::<Result<_>>()?;
        chosen.sort_by_key(|mailbox| mailbox.id);
        chosen.dedup_by_key(|mailbox| mailbox.id);
    } else if chosen.len() > sample {
        chosen.sort_by_cached_key(|_| uuid::Uuid::new_v4());
        chosen.truncate(sample);
    }
    let why = match chosen.iter().find(|mailbox| !is_fit(mailbox)) {
        Some(mailbox) => format!("{} was deleted or not saved yet at this point", mailbox.name()),
        None if chosen.is_empty() => "the restore point has no live mailbox".to_owned(),
        None => return Ok(chosen),
    };
    Err(Failure::new(Exit::Failed, "There is nothing to drill.")
        .why(why)
        .next("dagctl backup status"))
}

/// Runs the drill in the DAG of `admin`, which must have no mailbox.
pub async fn run(
    repository: &Repository,
    source: &Source,
    mailboxes: &[&Saved],
    admin: &Admin,
    progress: &dyn Fn(Event<'_>),
) -> Result<Drilled> {
    let to = create_one("drill", &[], None, admin).await?.database_id;
    await_mounted(&["drill"], admin).await?;
    let service = &Service::new(admin, &admin.get_status().await?)?;
    let (jump, options) = (jump_distance(0, 0), Options::default());
    let task = |mailbox| Task { mailbox, to, holding: None, lost: 0 };
    let tasks: Vec<Task> = mailboxes.iter().copied().map(task).collect();
    let (mut report, started) = (Report::default(), Instant::now());
    Job { service, repository, source, jump, options }.run(&tasks, &mut report, progress).await?;
    let (point, point_time) = (source.number, exact(source.header.time));
    let restore_ms = started.elapsed().as_millis() as u64;
    let mut drilled = Drilled { point, point_time, restore_ms, ..Drilled::default() };
    progress(Event::Comparing);
    let without_content = |note: &Note| Note {
        why: format!("the backup lacks the content of {}", note.why),
        ..note.clone()
    };
    report.failed.extend(report.damaged_messages.iter().map(without_content));
    let client = connect(admin).await?;
    for mailbox in mailboxes {
        if report.has_failed(mailbox) {
            continue;
        }
        match compare(mailbox, repository, &client).await {
            Ok(compared) => {
                drilled.mailboxes += 1;
                drilled.messages += compared.messages;
                drilled.size_bytes += compared.size_bytes;
            }
            Err(why) => report.failed.push(Note::new(mailbox, why)),
        }
    }
    Ok(Drilled { passed: report.failed.is_empty(), failed: report.failed, ..drilled })
}
