//! `dagctl mail export --from-backup`: a mailbox, a domain or everything, from the repository alone.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::path::PathBuf;

use backup::{MailboxRef, Point, Repository};
use backup_restore::reader::MailboxReader;
use backup_restore::repository::cannot_use;
use backup_restore::saved::selection::Whose;
use backup_restore::saved::{Saved, exact, is_of_mailbox, warnings};
use dag_client::v1::Mailbox;
use dag_types::MailboxId;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};

use super::staging::Staging;
use super::{Count, ExportArgs, Exported, check_is_free};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::mail::export::index_of;
use crate::mail::places::mailbox_place;
use crate::output::Form;

/// Mailboxes that are read at the same time.
const AT_ONCE: usize = 4;

/// What an export says about the restore point.
#[derive(Debug, Serialize)]
struct Origin<'a> {
    point: u64,
    point_time: String,
    /// The oldest of the mailboxes' times; null if one is unknown.
    complete_until: Option<String>,
    mailboxes: &'a [MailboxLine],
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct MailboxLine {
    mailbox_id: String,
    /// The main address comes first.
    addresses: Vec<String>,
    /// Null if it could not be read.
    place: Option<PathBuf>,
    #[serde(flatten)]
    count: Count,
    /// The export has every change that was acknowledged before this time.
    complete_until: Option<String>,
    problems: Vec<String>,
}

impl MailboxLine {
    fn name(&self) -> &str {
        self.addresses.first().unwrap_or(&self.mailbox_id)
    }
}

/// What all mailboxes of one export share.
struct Export<'a> {
    args: &'a ExportArgs,
    whose: &'a Whose,
    repository: &'a Repository,
    point: &'a Point,
    staging: &'a Staging<MailboxLine>,
    /// What an interrupted run has exported, by mailbox ID.
    finished: HashMap<&'a str, &'a MailboxLine>,
}

/// Executes the command.
pub async fn run(args: &ExportArgs, form: Form) -> Result {
    let whose = &Whose::parse(&args.address)?;
    if whose.is_plural() && args.folder.is_some() {
        return Err(Failure::new(Exit::Usage, "Cannot export one folder of several mailboxes.")
            .why(format!("`{whose}` exports every folder; omit --folder, or specify an address")));
    }
    let into: PathBuf = args.into.components().collect();
    check_is_free(&into)?;
    if !whose.is_plural() && !args.all_folders {
        check_is_free(&index_of(&into))?;
    }
    let (repository, mut point) = args.backup.point.open().await?;
    let (mut chosen, mut notes) = choose(whose, &repository, &point)?;
    // Without --at, a rerun finds a newer point than the one that the finished mailboxes are from.
    let fixed = args.backup.point.at.map(|_| point.number);
    let (form_of, source) = (args.form, (repository.location(), repository.trust_until()));
    let request = format!("{whose} {form_of:?} {source:?} {fixed:?}");
    let staging = Staging::<MailboxLine>::open(&into, &request, point.number)?;
    if !staging.finished.is_empty() {
        let resumed = repository.point(staging.point).await.and_then(backup::Point::understood);
        point = resumed.map_err(cannot_use("resume the interrupted export"))?;
        (chosen, notes) = choose(whose, &repository, &point)?;
        let count = staging.finished.len();
        notes.push(format!("An interrupted export was resumed after {count} mailboxes."));
    }
    let finished = staging.finished.iter().map(|line| (line.mailbox_id.as_str(), line)).collect();
    let export =
        Export { args, whose, repository: &repository, point: &point, staging: &staging, finished };
    let lines = stream::iter(chosen).map(|id| export.mailbox(id)).buffer_unordered(AT_ONCE);
    let mut mailboxes: Vec<MailboxLine> = match lines.try_collect().await {
        Ok(mailboxes) => mailboxes,
        Err(failure) if whose.is_plural() => {
            return Err(failure.next("run the same command again: it resumes the export"));
        }
        Err(failure) => return staging.discard().and(Err(failure)),
    };
    mailboxes.sort_by_cached_key(|line| line.name().to_lowercase());
    // A mailbox may have been erased since an interrupted run exported it.
    let kept: HashSet<&String> = mailboxes.iter().map(|line| &line.mailbox_id).collect();
    for line in staging.finished.iter().filter(|line| !kept.contains(&line.mailbox_id)) {
        export.clear(line)?;
    }
    staging.publish()?;
    notes.extend(warnings(&repository));
    let problems = mailboxes
        .iter()
        .flat_map(|line| line.problems.iter().map(|problem| format!("{}: {problem}", line.name())));
    let read = || mailboxes.iter().filter(|line| line.place.is_some());
    let mut count = Count::default();
    read().for_each(|line| count += line.count);
    let source = Origin {
        point: point.number,
        point_time: exact(point.time()),
        complete_until: read().map(|line| line.complete_until.clone()).min().flatten(),
        mailboxes: &mailboxes,
    };
    let until = source.complete_until.as_deref().unwrap_or("an unknown time");
    let of_source =
        format!("Read from restore point {}, which is complete until {until}.", point.number);
    let names: Vec<&str> = read().map(MailboxLine::name).collect();
    let exported = Exported { count, into, source, notes, problems: problems.collect() };
    exported.conclude(&names, vec![of_source], "dagctl backup status", form)
}

/// The mailboxes to export, and a note on each that is skipped.
fn choose(
    whose: &Whose,
    repository: &Repository,
    point: &Point,
) -> Result<(Vec<MailboxId>, Vec<String>)> {
    if !whose.is_plural() {
        return Ok((vec![whose.one(point).ok_or_else(|| whose.not_found(point))?], Vec::new()));
    }
    let (mut chosen, mut notes) = (Vec::new(), whose.aliases_only(point));
    for record in whose.records(point) {
        let (id, address) = (record.id(), &record.address);
        if repository.is_erased(id) {
            notes.push(format!("{address} was skipped. {}", backup::Error::Erased(id)));
        } else if record.is_live() {
            chosen.push(id);
        } else {
            notes.push(format!("{address} was skipped, because it is deleted. Its ID is {id}."));
        }
    }
    if *whose == Whose::All {
        let saved = point.mailboxes.keys().filter(|it| !it.is_holding).map(|it| it.id);
        let unlisted = saved.filter(|id| !point.directory.contains_key(id));
        notes.extend(unlisted.map(|id| format!("Mailbox {id} was skipped: it has no address.")));
    }
    if chosen.is_empty() {
        let mut failure = whose.not_found(point);
        failure.why.extend(notes);
        return Err(failure);
    }
    Ok((chosen, notes))
}

impl Export<'_> {
    async fn mailbox(&self, id: MailboxId) -> Result<MailboxLine> {
        let Self { args, point, staging, .. } = *self;
        let mailbox_id = id.to_string();
        if let Some(&line) = self.finished.get(mailbox_id.as_str()) {
            return Ok(line.clone());
        }
        let addresses = point.directory.get(&id).into_iter().flat_map(|record| record.texts());
        let addresses = addresses.map(str::to_owned).collect();
        let mut line = MailboxLine { mailbox_id, addresses, ..MailboxLine::default() };
        let held = point.entry(MailboxRef::holding(id)).map_or(0, |entry| entry.messages);
        line.problems.extend((held > 0).then(|| {
            format!(
                "{held} messages that arrived during a restore are not included; choose a \
                 restore point after its end"
            )
        }));
        let saved = match Saved::open(self.repository, point, id).await {
            Ok(saved) => saved,
            Err(error) if self.whose.is_plural() && is_of_mailbox(&error) => {
                line.problems.push(error.to_string());
                return Ok(line);
            }
            Err(error) => return Err(cannot_use(format!("export mailbox {}", line.name()))(error)),
        };
        let folders = saved.folders()?;
        let is_plural = self.whose.is_plural();
        let mut place = args.into.clone();
        let mut staged = staging.path();
        if is_plural {
            self.clear(&line)?;
            place.push(name_of(&line));
            staged.push(name_of(&line));
        }
        let source = MailboxReader::Backup(&saved);
        let (count, problems) = args.export(source, &folders, &staged, is_plural).await?;
        line.place = Some(place);
        line.count = count;
        line.complete_until =
            point.entry(id).ok().and_then(|it| point.complete_until(it)).map(exact);
        line.problems.extend(problems);
        if is_plural {
            staging.finish(&line)?;
        }
        Ok(line)
    }

    /// Removes what an interrupted run has written of a mailbox.
    fn clear(&self, line: &MailboxLine) -> Result {
        let place = self.staging.path().join(name_of(line));
        if place.exists() {
            fs::remove_dir_all(place)?;
        }
        Ok(())
    }
}

/// The directory of one of several mailboxes.
fn name_of(line: &MailboxLine) -> PathBuf {
    let addresses = line.addresses.iter().map(|address| address.to_ascii_lowercase()).collect();
    mailbox_place(&Mailbox { mailbox_id: line.mailbox_id.clone(), addresses, ..Mailbox::default() })
}
