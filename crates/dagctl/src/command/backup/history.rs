//! `dagctl backup history`: when messages arrived in a mailbox and when they left it.

use backup::{Error, Problem, Repository, RowChange};
use backup_restore::repository::cannot_use;
use backup_restore::saved::replay::{Visit, replay};
use backup_restore::saved::selection::Whose;
use backup_restore::saved::timeline::{Sighting, Timeline};
use backup_restore::saved::{exact, warnings};
use jiff::Timestamp;
use mailbox::Fault;
use mailbox::keys::table;
use serde::Serialize;

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::mail::headline;
use crate::moment::moment;
use crate::output::{self, Form, bytes};
use crate::repository::{PointArgs, until_steady};

/// Which mailbox, and which part of its history.
#[derive(Debug, clap::Args)]
pub struct HistoryArgs {
    /// Address or ID of the mailbox
    address: String,
    /// Start at this time, or at the oldest restore point if that is later. Takes an age such as
    /// 2h, or a time such as 2027-02-08T14:00Z
    #[arg(long, value_name = "TIME", value_parser = moment, default_value = "7d")]
    since: Timestamp,
    /// List the removed messages, with the values that `dagctl mail restore` needs
    #[arg(long)]
    removed: bool,
    #[command(flatten)]
    end: PointArgs,
}

#[derive(Debug, Serialize)]
struct History {
    address: String,
    mailbox_id: String,
    /// The first point, and each one at which messages or the mailbox's state changed.
    points: Vec<PointLine>,
    /// Null without `--removed`.
    removed: Option<Vec<RemovedLine>>,
    /// The time of the last point that was examined.
    until: String,
    notes: Vec<String>,
    /// Why some points could not be read.
    problems: Vec<String>,
    /// The problems, and the damage that had no effect.
    #[serde(skip)]
    findings: Vec<String>,
}

#[derive(Debug, Serialize)]
struct PointLine {
    point: u64,
    time: String,
    /// The time of the restore point before it, which still has the removed messages.
    previous_time: Option<String>,
    messages: usize,
    added: usize,
    moved: usize,
    removed: usize,
    event: Option<Event>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum Event {
    Created,
    Deleted,
    Undeleted,
    Purged,
    /// A reform, a site activation or a restore returned the mailbox to an earlier state, and messages disappeared.
    Loss,
    /// The same, but every saved message is still there.
    Recovery,
}

#[derive(Debug, Serialize)]
struct RemovedLine {
    /// The value of `--at` that finds it.
    last_saved: Option<String>,
    folder: String,
    from: String,
    subject: String,
    size: u64,
    email_id: String,
    /// It disappeared in a recovery, not by a deletion.
    lost: bool,
}

/// Collects the lines of a history.
struct Chronicle<'a> {
    repository: &'a Repository,
    timeline: Timeline,
    /// Whether the mailbox was deleted at the previous visit; nothing if it did not exist.
    was_deleted: Option<bool>,
    points: Vec<PointLine>,
    removed: Option<Vec<RemovedLine>>,
}

/// Executes the command.
pub async fn run(args: &HistoryArgs, form: Form) -> Result {
    let whose = Whose::parse(&args.address)?;
    if whose.is_plural() {
        return Err(Failure::new(Exit::Usage, "A history is that of one mailbox.")
            .why("the plan of a restore shows what several mailboxes have lost")
            .next(format!("dagctl mail restore {whose} --from-backup --deleted-since 1d --plan")));
    }
    let history = until_steady(async |_| read(args, &whose).await, |it| &it.findings).await?;
    form.print(&history, History::page)?;
    let failure = Failure::new(Exit::Failed, "The history is incomplete.");
    failure.next("dagctl backup status").if_any(history.problems)
}

async fn read(args: &HistoryArgs, whose: &Whose) -> Result<History> {
    let (repository, end) = args.end.open().await?;
    let oldest = repository.oldest().map_or(end.time(), |point| point.time);
    let marks = repository.marks().await.map_err(cannot_use("read the holds"))?;
    let mut start = repository.point_at(Some(args.since.max(oldest).min(end.time()))).await;
    // From an earlier start, the history says whether the points in between have expired or are lost.
    if let Err(Error::PointLost { earlier: earlier @ Some(_), .. }) = start {
        start = repository.point_at(earlier).await;
    }
    let start = start.map_err(cannot_use("read the start of the history"))?;
    let (then, now) = (whose.one(&start), whose.one(&end));
    let id = match (whose, now.or(then)) {
        (&Whose::Id(id), _) | (_, Some(id)) => id,
        _ => {
            let purged = whose.transient(&repository, &start, &end).await?.pop();
            purged.ok_or_else(|| whose.not_found(&start))?.id
        }
    };
    let (first_point, mut start, mut skipped) = (start.number, start, Vec::new());
    let (chronicle, gaps) = loop {
        let mut chronicle = Chronicle {
            repository: &repository,
            timeline: Timeline::default(),
            was_deleted: start.entry(id).is_ok().then_some(false),
            points: Vec::new(),
            removed: args.removed.then(Vec::new),
        };
        let gaps = replay(&repository, id, &start, end.number, |it| chronicle.add(&it)).await?.gaps;
        // Another mailbox's hold may keep a point at which this one has expired.
        let has_begun = chronicle.points.first().is_some_and(|it| it.point == start.number);
        if has_begun || start.entry(id).is_err() {
            break (chronicle, gaps);
        }
        match after_expiry(&repository, &gaps, start.number..end.number).await? {
            Some(later) => (start, skipped) = (later, gaps),
            None => break (chronicle, gaps),
        }
    };
    if chronicle.points.is_empty() {
        let what = format!("read mailbox {whose} from the backup");
        // The replay adds the causes that concern this mailbox last.
        return Err(match skipped.into_iter().chain(gaps).next_back() {
            Some(error @ Error::Expired { .. }) if !marks.holds.is_empty() => {
                cannot_use(what)(error).why("a hold keeps old points only for its own mailbox")
            }
            Some(error) => cannot_use(what)(error),
            None => whose.not_found(&start),
        });
    }
    // A hold keeps old points while later ones expire, which is as the operator intended.
    let is_damage = |gap: &&Error| gap.is_damage() && !matches!(gap, Error::Expired { .. });
    let (damage, expected): (Vec<_>, Vec<_>) = gaps.iter().partition(is_damage);
    let mut notes: Vec<String> = expected.iter().map(ToString::to_string).collect();
    notes.extend(then.filter(|then| *then != id).map(|then| {
        format!("Earlier, this address belonged to mailbox {then}, which has its own history.")
    }));
    let mut problems: Vec<String> = damage.iter().map(ToString::to_string).collect();
    // A loss among held points looks like expiry to the replay, or lies before its start.
    let is_covered = |last: u64| first_point <= last || args.since < oldest;
    if marks.holds.iter().any(|it| it.mailbox == id && is_covered(it.last)) {
        let is_own = |it: &Problem| match it {
            Problem::HeldBase { mailbox, .. } => *mailbox == id,
            Problem::Gap { .. } => damage.is_empty(),
            _ => false,
        };
        let lost = repository.problems(u64::MAX).into_iter().filter(is_own);
        problems.extend(lost.map(|it| it.to_string()));
    }
    let mut warnings = warnings(&repository);
    warnings.retain(|it| !problems.contains(it));
    let findings = [&problems[..], &warnings].concat();
    notes.extend(warnings);
    Ok(History {
        address: whose.to_string(),
        mailbox_id: id.to_string(),
        points: chronicle.points,
        removed: chronicle.removed,
        until: exact(end.time()),
        notes,
        problems,
        findings,
    })
}

/// The first readable point after the earliest expired ones within a range.
async fn after_expiry(
    repository: &Repository,
    gaps: &[Error],
    within: std::ops::Range<u64>,
) -> Result<Option<backup::Point>> {
    let ends = gaps.iter().filter_map(|gap| match gap {
        Error::Expired { last, .. } if within.contains(last) => Some(*last),
        _ => None,
    });
    let Some(last) = ends.min() else { return Ok(None) };
    for number in (last + 1..=within.end).filter(|it| repository.point_info(*it).is_some()) {
        match repository.point(number).await {
            Err(error) if error.is_damage() && repository.is_old(number) => {}
            read => return read.map(Some).map_err(cannot_use("read the start of the history")),
        }
    }
    Ok(None)
}

impl Chronicle<'_> {
    fn add(&mut self, visit: &Visit<'_>) -> Result<(), Fault> {
        let difference = self.timeline.advance(visit)?;
        let is_deleted = visit.rows.is_deleted()?;
        let has_jumped = visit.changes.is_some_and(|changes| changes.iter().any(is_jump));
        let event = match (std::mem::replace(&mut self.was_deleted, is_deleted), is_deleted) {
            (Some(_), None) => Some(Event::Purged),
            _ if has_jumped && difference.removed.is_empty() => Some(Event::Recovery),
            _ if has_jumped => Some(Event::Loss),
            (None | Some(false), Some(true)) => Some(Event::Deleted),
            (None, Some(false)) => Some(Event::Created),
            (Some(true), Some(false)) => Some(Event::Undeleted),
            _ => None,
        };
        // The messages of the first line did not arrive at that point, unless the mailbox did.
        let is_start = visit.changes.is_none() && event != Some(Event::Created);
        let added = if is_start { 0 } else { difference.added.len() };
        let (moved, removed) = (difference.moved.len(), difference.removed.len());
        if !is_start && event.is_none() && added + moved + removed == 0 {
            return Ok(());
        }
        let previous = self.repository.point_info(visit.previous).map(|it| exact(it.time));
        if let Some(lines) = &mut self.removed {
            lines.extend(difference.removed.into_iter().map(|Sighting { place, message }| {
                RemovedLine {
                    last_saved: previous.clone(),
                    folder: place.path.clone(),
                    from: headline::from(&message),
                    subject: headline::subject(&message),
                    size: message.size,
                    email_id: message.email_id,
                    lost: has_jumped,
                }
            }));
        }
        self.points.push(PointLine {
            point: visit.number,
            time: exact(visit.time),
            previous_time: previous,
            messages: self.timeline.messages(),
            added,
            moved,
            removed,
            event,
        });
        Ok(())
    }
}

/// Every recovery that may have lost changes makes the mailbox's counters jump, and adds such a row.
fn is_jump(change: &RowChange) -> bool {
    change.key.first() == Some(&table::LOST_NUMBERS) && change.before.is_none()
}

impl Event {
    fn words(self) -> &'static str {
        match self {
            Self::Created => "mailbox created",
            Self::Deleted => "mailbox deleted",
            Self::Undeleted => "mailbox undeleted",
            Self::Purged => "mailbox purged",
            Self::Loss => "messages LOST in a recovery or restore",
            Self::Recovery => "recovery or restore",
        }
    }
}

impl History {
    fn page(&self) -> String {
        let mut lines = vec![match &self.removed {
            None => self.points_table(),
            Some(removed) if removed.is_empty() => "No message was removed.".to_owned(),
            Some(removed) => removed_table(removed),
        }];
        lines.push(format!("Mailbox {}, examined until {}.", self.mailbox_id, self.until));
        let largest = self.points.iter().rev().max_by_key(|line| line.removed);
        if let Some(PointLine { previous_time: Some(time), removed: removed @ 1.., .. }) = largest {
            lines.push(format!(
                "The largest removal ({removed}) came after the restore point of {time}."
            ));
        }
        lines.extend(self.notes.iter().map(|note| format!("Note: {note}")));
        lines.join("\n")
    }

    fn points_table(&self) -> String {
        let rows = self.points.iter().map(|line| {
            [
                line.point.to_string(),
                line.time.clone(),
                line.messages.to_string(),
                line.added.to_string(),
                line.moved.to_string(),
                line.removed.to_string(),
                line.event.map(Event::words).unwrap_or_default().to_owned(),
            ]
        });
        output::table(["POINT", "TIME", "MESSAGES", "ADDED", "MOVED", "REMOVED", ""], rows)
    }
}

fn removed_table(removed: &[RemovedLine]) -> String {
    let rows = removed.iter().map(|line| {
        [
            line.last_saved.clone().unwrap_or("-".into()),
            line.folder.clone(),
            headline::short(&line.from),
            headline::short(&line.subject),
            bytes(line.size),
            line.email_id.clone(),
            if line.lost { "lost" } else { "" }.to_owned(),
        ]
    });
    output::table(["LAST SAVED", "FOLDER", "FROM", "SUBJECT", "SIZE", "EMAIL ID", ""], rows)
}
