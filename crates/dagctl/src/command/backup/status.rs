//! `dagctl backup status`: what the repository itself shows. The DAG can add a problem, but cannot remove one.

use std::time::Duration;

use active_manager::health::backup_age_limit_ms;
use backup::{
    Error, Kind, MailboxEntry, MarkKind, Point, PointInfo, Problem, Repository, Settings,
};
use backup_restore::repository::cannot_use;
use dag_api::admin::v1::BackupStatus;
use jiff::Timestamp;
use serde::Serialize;

use super::days;
use super::report::Reporter;
use crate::admin::Admin;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, bytes, span};
use crate::repository::{RepositoryArgs, until_steady};

/// How much shorter than at `backup init` the lock of a new object may look.
const LOCK_TOLERANCE: Duration = Duration::from_secs(3_600);
/// How many findings of a kind a person is shown.
const SHOWN: usize = 10;

/// Which repository is shown.
#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
}

#[derive(Debug, Default, Serialize)]
struct Status {
    location: String,
    repository_id: String,
    dag_id: Option<String>,
    /// The target passed the lock test, and still locks new objects.
    locked: bool,
    lock_seconds: u64,
    /// It gets no new points.
    retired: bool,
    /// It is retired and has no point within `keep`, so it is not expected to restore any mailbox.
    expired: bool,
    /// The first point of the last `keep`.
    oldest_point: Option<PointLine>,
    latest_point: Option<PointLine>,
    /// Everything that was acknowledged before this time is in the latest point.
    complete_until: Option<String>,
    age_ms: Option<u64>,
    mailboxes: Option<usize>,
    messages: Option<u64>,
    /// The address, or else the id, of each mailbox that cannot be restored at the latest point.
    unprotected_mailboxes: Vec<String>,
    /// When the last verification that read all objects started.
    last_verified: Option<String>,
    erased_mailboxes: usize,
    holds: Vec<HoldLine>,
    objects: u64,
    size_bytes: u64,
    /// The objects that `--trust-until` ignores.
    untrusted_objects: usize,
    healthy: bool,
    problems: Vec<String>,
    warnings: Vec<String>,
    /// Those of the problems that are missing or damaged objects.
    #[serde(skip)]
    losses: Vec<String>,
}

#[derive(Debug, Serialize)]
struct PointLine {
    number: u64,
    /// With milliseconds, so that `--at` selects exactly this point.
    time: String,
}

#[derive(Debug, Serialize)]
struct HoldLine {
    mailbox: String,
    until: String,
}

impl From<PointInfo> for PointLine {
    fn from(point: PointInfo) -> Self {
        Self { number: point.number, time: format!("{:.3}", point.time) }
    }
}

/// Shows the status. Exits with code 3 if it has a problem.
pub async fn run(args: &StatusArgs, admin: &Result<Admin>, form: Form) -> Result {
    let (settings, repository) = (args.repository.file.read()?, args.repository.open().await?);
    let read = async |is_repeated| {
        let status = async {
            if is_repeated {
                repository.reload().await?;
            }
            repository.recall_findings().await?;
            Status::read(&repository, &settings).await
        };
        status.await.map_err(cannot_use("read the status of the backup"))
    };
    let mut status = until_steady(read, |status| &status.losses).await?;
    // The reports are about the repository as it is now, and an intruder may have made them.
    let is_off = settings.retired || repository.trust_until().is_some();
    let reporter =
        Reporter { admin, settings: &args.repository.file, repository: &repository, is_off };
    status.add_reports(reporter.recall().await.as_deref());
    form.print(&status, Status::page)?;
    match status.healthy {
        true => Ok(()),
        false => Err(Failure::new(Exit::Unhealthy, "The backup has a problem.")
            .why("see docs/runbooks/backup-failing.md")),
    }
}

/// Lists and surveys the repository as the status does, and returns what is missing or known to be bad.
pub(super) async fn losses(
    repository: &Repository,
    settings: &Settings,
) -> Result<Vec<String>, Error> {
    repository.reload().await?;
    repository.recall_last_mark().await?;
    Ok(Status::read(repository, settings).await?.losses)
}

impl Status {
    async fn read(repository: &Repository, settings: &Settings) -> Result<Self, Error> {
        let (config, (objects, size_bytes)) = (repository.config(), repository.totals());
        let now = repository.target().now().await?;
        let kept_since = now.checked_sub(settings.keep).unwrap_or(Timestamp::MIN);
        let expired = repository.points().into_iter().rfind(|point| point.time <= kept_since);
        let oldest = [expired, repository.oldest(), repository.oldest_whole()];
        let oldest = oldest.into_iter().flatten().max_by_key(|it| it.number);
        let is_erasure = |kind| matches!(kind, Kind::Mark { kind: MarkKind::Erasure(_), .. });
        let mut status = Self {
            location: repository.location().to_owned(),
            repository_id: config.id.clone(),
            dag_id: config.dag.map(|id| id.to_string()),
            oldest_point: oldest.map(PointLine::from),
            latest_point: repository.latest().map(PointLine::from),
            erased_mailboxes: repository.objects(|name| is_erasure(name.kind)).len(),
            retired: settings.retired,
            expired: settings.retired && repository.latest().is_none_or(|it| it.time <= kept_since),
            objects,
            size_bytes,
            untrusted_objects: repository.untrusted_objects(),
            ..Self::default()
        };

        let latest =
            if status.expired { None } else { status.note(repository.point_at(None).await)? };
        let number = repository.latest().map_or(0, |point| point.number);
        let entries = latest.iter().flat_map(|point| point.mailboxes.values());
        let entries: Vec<MailboxEntry> =
            entries.filter(|it| !repository.is_erased(it.mailbox.id)).copied().collect();
        // With a damaged base, the retained points need older objects.
        repository.survey(number, &entries, None).await?;
        let mut needs = None;
        if let Some(oldest) = oldest.filter(|_| latest.is_some()) {
            needs = status.note(repository.needs(oldest.number..=u64::MAX, None).await)?;
        }
        let first_needed = needs.as_ref().map(|needs| needs.first_segment());
        repository.survey(number, &entries, first_needed).await?;
        status.last_verified = repository.sum_up_findings().verified.map(|it| format!("{it:.0}"));
        if let Some(latest) = &latest {
            status.read_point(repository, latest, settings, now);
            if status.note(repository.description(latest).await)? == Some(None) {
                let loss = "No object under dag/ has the DAG's definition, settings and grants. The \
                            agent saves them again at its start, and within `dag_interval`.";
                status.losses.push(loss.into());
                status.problems.push(loss.into());
            }
        }
        status.read_lock(repository, settings).await?;
        let marks = repository.marks().await?;
        repository.set_holds(&marks, now);
        let mut held = Vec::new();
        for hold in marks.holds.iter().filter(|hold| hold.until > now) {
            let mailbox = name(latest.as_ref(), hold.mailbox);
            held.extend(status.read_hold(repository, hold, &mailbox).await?);
            status.holds.push(HoldLine { mailbox, until: format!("{:.0}", hold.until) });
        }
        status.warnings.extend(marks.unfinished_restores().iter().map(|restore| {
            format!("The restore that started at {:.0} has not finished.", restore.time)
        }));

        // Expiry leaves gaps before the segments that are needed.
        if needs.is_some() || status.expired {
            held.extend(needs);
            repository.excuse_expired(&held);
        }
        let from = if status.expired { u64::MAX } else { first_needed.unwrap_or(0) };
        for problem in repository.problems(from) {
            let is_damage = problem.is_loss() || matches!(problem, Problem::Config(_));
            status.losses.extend(is_damage.then(|| problem.to_string()));
            match problem {
                Problem::Covered { .. } | Problem::Unsigned { .. } => &mut status.warnings,
                _ => &mut status.problems,
            }
            .push(problem.to_string());
        }
        status.healthy = status.problems.is_empty();
        Ok(status)
    }

    /// Returns what the hold needs, if that can be determined.
    async fn read_hold(
        &mut self,
        repository: &Repository,
        hold: &backup::Hold,
        mailbox: &str,
    ) -> Result<Option<backup::Needs>, Error> {
        let (needs, cause) = match repository.survey_hold(hold).await {
            Ok((needs, true)) => return Ok(Some(needs)),
            Ok((needs, false)) => (Some(needs), String::new()),
            Err(error @ Error::Target(_)) => return Err(error),
            Err(error) => (None, format!(" {error}")),
        };
        let loss = format!(
            "The hold of {mailbox} lacks objects.{cause} See docs/runbooks/backup-failing.md."
        );
        self.losses.push(loss.clone());
        self.problems.push(loss);
        Ok(needs)
    }

    /// Adds what drills and verifications have reported, which the repository has only once the agent has recorded it.
    fn add_reports(&mut self, reports: Option<&[BackupStatus]>) {
        let Some(reports) = reports else {
            let warning = "The DAG cannot be asked, so the results of recent drills and \
                           verifications may be missing.";
            return self.warnings.push(warning.into());
        };
        if reports.iter().any(|it| it.awaits_repair) {
            let problem =
                "A drill or a verification has found damage that the agent has not repaired yet.";
            self.problems.push(problem.into());
        }
        if reports.iter().filter_map(|it| it.drill.as_ref()).any(|drill| !drill.passed) {
            self.problems.push("The last drill failed. Repeat it after the repair.".into());
        }
        self.healthy = self.problems.is_empty();
    }

    /// Turns an error in the repository's content into a problem. An error of the target ends the command.
    fn note<T>(&mut self, read: Result<T, Error>) -> Result<Option<T>, Error> {
        match read {
            Ok(value) => return Ok(Some(value)),
            Err(error @ Error::Target(_)) => return Err(error),
            Err(error) => self.problems.push(error.to_string()),
        }
        Ok(None)
    }

    fn read_point(
        &mut self,
        repository: &Repository,
        point: &Point,
        settings: &Settings,
        now: Timestamp,
    ) {
        let entries = || point.mailboxes.values();
        let protection = repository.protection(point.number);
        let saved =
            entries().filter(|it| !repository.is_erased(it.mailbox.id) && !protection.covers(it));
        let lacks_objects = saved.clone().any(|it| !protection.has_objects(it));
        let unsaved =
            point.directory.values().filter(|it| it.is_live() && point.entry(it.id()).is_err());
        let unsaved = unsaved.filter(|it| !repository.is_erased(it.id()));
        let unprotected = saved.map(|it| it.mailbox.id).chain(unsaved.map(|it| it.id()));
        self.unprotected_mailboxes = unprotected.map(|id| name(Some(point), id)).collect();
        self.dag_id = Some(point.header.dag.to_string());
        self.mailboxes = Some(entries().filter(|it| !it.mailbox.is_holding).count());
        self.messages = Some(entries().map(|it| it.messages).sum());
        if !self.unprotected_mailboxes.is_empty() {
            let names = shortened(&self.unprotected_mailboxes).join(", ");
            let problem = format!(
                "These mailboxes cannot be restored in full until the agent has written a base: {names}."
            );
            self.losses.extend(lacks_objects.then(|| problem.clone()));
            self.problems.push(problem);
        }
        let live = point.directory.values().filter(|it| it.is_live());
        for id in live.map(|it| it.id()).filter(|id| repository.is_erased(*id)) {
            let name = name(Some(point), id);
            let problem = format!(
                "{name} is live, but it was erased from this backup and cannot be restored. Purge \
                 it again, or keep its mail in a new mailbox with `dagctl mailbox join`."
            );
            self.losses.push(problem.clone());
            self.problems.push(problem);
            self.unprotected_mailboxes.push(name);
        }
        if point.header.missing_bodies > 0 {
            self.problems.push(format!(
                "The backup lacks the content of {}, which the DAG has lost. See \
                 docs/runbooks/message-damaged.md.",
                dag_admin::words::messages(point.header.missing_bodies)
            ));
        }

        let complete = point.all_complete_until();
        let age = complete.map(|it| Duration::try_from(now.duration_since(it)).unwrap_or_default());
        self.complete_until = complete.map(|time| format!("{time:.0}"));
        self.age_ms = age.map(|age| age.as_millis() as u64);
        let limit =
            Duration::from_millis(backup_age_limit_ms(settings.interval.as_millis() as u64));
        // With --trust-until, an old point is what was asked for.
        let is_current = repository.trust_until().is_none() && !settings.retired;
        if is_current && point.time().checked_sub(limit).is_ok_and(|time| time > now) {
            self.problems.push(format!(
                "The latest restore point is dated {:.0}, in the future, so the backup's age is \
                 unknown. Check the clocks of this machine and the agent's, and that it is running.",
                point.time()
            ));
        }
        if is_current && age.is_some_and(|age| age > limit) {
            let behind = units::show::span_in_hours(self.age_ms.unwrap_or_default());
            self.problems.push(format!(
                "The backup is {behind} behind. Check holdfast-backup, and this machine's clock."
            ));
        }
        for database in &point.header.databases {
            match database.complete_until {
                None => self.problems.push(format!("{} has never been saved.", database.name)),
                Some(time) if point.time().duration_since(time).unsigned_abs() > limit => {
                    self.problems.push(format!("{} was last saved at {time:.0}.", database.name));
                }
                Some(_) => {}
            }
        }
    }

    /// Reads the lock of the newest segment, because the bucket's default retention may have been changed.
    async fn read_lock(
        &mut self,
        repository: &Repository,
        settings: &Settings,
    ) -> Result<(), Error> {
        (self.locked, self.lock_seconds) =
            (repository.config().locked, repository.config().lock_seconds);
        let newest = repository.latest().and_then(|point| repository.object(point.segment));
        let Some(newest) = newest.filter(|_| self.locked) else { return Ok(()) };
        let lock = repository.target().retention(&newest.name.to_string(), &newest.version).await?;
        let lock = lock.filter(|lock| lock.is_compliance);
        let seconds = lock.map_or(0, |lock| lock.until.duration_since(newest.received).as_secs());
        // A hold may have extended this segment's lock.
        let usual = self.lock_seconds.max(settings.lock_period().as_secs());
        self.lock_seconds = u64::try_from(seconds).unwrap_or(0).min(usual);
        self.locked = self.lock_seconds > 0;
        let (found, needed) = (Duration::from_secs(self.lock_seconds), settings.lock_period());
        if found + LOCK_TOLERANCE < needed {
            let found = if self.locked {
                format!("locked for {}", days(found))
            } else {
                "not locked".into()
            };
            self.problems.push(format!(
                "The newest segment is {found}. Set the bucket's default retention to {} in \
                 compliance mode, and find out who changed it or `keep` and `cycle`. If the \
                 repository was copied here, run `dagctl backup test-lock`.",
                days(needed)
            ));
        }
        Ok(())
    }

    fn page(&self) -> String {
        let mut lines = vec![format!(
            "Backup {}: {}",
            self.location,
            match (self.healthy, self.expired) {
                (false, _) => "NOT HEALTHY",
                (true, true) => "RETIRED",
                (true, false) => "HEALTHY",
            }
        )];
        let mut row =
            |label: &str, value: String| lines.push(format!("{:<16}{value}", format!("{label}:")));
        row(
            "Lock",
            match self.locked {
                true => format!("locked for {}", days(Duration::from_secs(self.lock_seconds))),
                false => "not locked".to_owned(),
            },
        );
        if self.retired {
            let state = if self.expired {
                "all restore points have expired"
            } else {
                "it gets no new restore points"
            };
            row("Retired", state.to_owned());
        }
        if let (Some(time), Some(age)) = (&self.complete_until, self.age_ms) {
            row("Complete until", format!("{time} ({} ago)", span(age)));
        }
        if let (Some(oldest), Some(latest)) = (&self.oldest_point, &self.latest_point)
            && !self.expired
        {
            row("Restore points", format!("{} to {}", oldest.time, latest.time));
        }
        if let (Some(mailboxes), Some(messages)) = (self.mailboxes, self.messages) {
            let unprotected = self.unprotected_mailboxes.len();
            row("Mailboxes", format!("{mailboxes} ({unprotected} unprotected)"));
            row("Messages", messages.to_string());
        }
        row("Stored", format!("{} in {} objects", bytes(self.size_bytes), self.objects));
        let never = || "never (see `dagctl backup verify`)".to_owned();
        row("Read in full", self.last_verified.clone().unwrap_or_else(never));
        for hold in &self.holds {
            row("Hold", format!("{} until {}", hold.mailbox, hold.until));
        }
        if self.erased_mailboxes > 0 {
            row("Erasures", self.erased_mailboxes.to_string());
        }
        if self.untrusted_objects > 0 {
            row(
                "Ignored",
                format!("{} objects that arrived after --trust-until", self.untrusted_objects),
            );
        }
        lines.extend(shortened(&self.problems).iter().map(|it| format!("Problem: {it}")));
        lines.extend(shortened(&self.warnings).iter().map(|it| format!("Warning: {it}")));
        lines.join("\n")
    }
}

fn name(point: Option<&Point>, id: dag_types::MailboxId) -> String {
    let record = point.and_then(|point| point.directory.get(&id));
    record.map_or_else(|| id.to_string(), |record| record.address.clone())
}

pub(super) fn shortened(all: &[String]) -> Vec<String> {
    let more = (all.len() > SHOWN).then(|| format!("and {} more (see -o json)", all.len() - SHOWN));
    all.iter().take(SHOWN).cloned().chain(more).collect()
}

#[cfg(test)]
#[path = "status_test.rs"]
mod tests;
