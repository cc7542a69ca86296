//! `dagctl mail restore --deleted-since`: undoes a mass deletion in a mailbox or a domain.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use backup::{Point, Repository};
use backup_restore::repository::cannot_use;
use backup_restore::restore::{self, FolderPlan, Restore, Scope, Source, Wish};
use backup_restore::saved::replay::{Replayed, replay};
use backup_restore::saved::selection::{Chosen, Whose};
use backup_restore::saved::timeline::Census;
use backup_restore::saved::{exact, warnings};
use dag_admin::connect::{cannot, connect};
use dag_admin::words;
use dag_client::{Client, Reason};
use dag_types::{DatabaseId, MailboxId, Millis};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use serde::Serialize;

use super::{RestoreArgs, complete_unless, planned};
use crate::admin::Admin;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, bytes, table};

/// Mailboxes that are restored at the same time.
const AT_ONCE: usize = 4;

/// The result, or the plan.
#[derive(Debug, Serialize)]
struct Report {
    /// The time of the last restore point at or before `--deleted-since`.
    first_point_time: String,
    last_point_time: String,
    /// The sums of the mailboxes' fields.
    missing: u64,
    restored: u64,
    moved: u64,
    mailboxes: Vec<MailboxLine>,
    notes: Vec<String>,
}

#[derive(Debug, Default, Serialize)]
struct MailboxLine {
    address: String,
    mailbox_id: String,
    /// Messages that the backup has and the mailbox lacked.
    missing: u64,
    /// Their size.
    bytes: u64,
    /// How many of them were restored.
    restored: u64,
    /// Messages that were skipped because they are in another folder.
    moved: u64,
    /// The folders that lacked messages.
    folders: Vec<FolderPlan>,
    problems: Vec<String>,
}

/// What all mailboxes of one command share.
struct Undoing<'a> {
    repository: &'a Repository,
    start: &'a Point,
    until: u64,
    since: Timestamp,
    args: &'a RestoreArgs,
    client: &'a Client,
    /// Databases that did not respond in time. Their other mailboxes do not wait again.
    unavailable: RefCell<BTreeSet<DatabaseId>>,
}

/// Plans or restores each mailbox, and continues past those that fail.
pub async fn run(since: Timestamp, args: &RestoreArgs, admin: &Admin, form: Form) -> Result {
    let whose = Whose::parse(&args.address)?;
    let usage = |why| Failure::new(Exit::Usage, "Cannot restore the deleted messages.").why(why);
    if args.to.as_ref().is_some_and(|to| to.contains('@')) {
        return Err(usage("with --deleted-since, --to takes a folder and not an address"));
    }
    if since > args.backup.point.at.unwrap_or_else(Timestamp::now) {
        return Err(usage(
            "--deleted-since is later than --at, or in the future; times are in UTC",
        ));
    }
    let (repository, end) = args.backup.point.open().await?;
    let start = repository.point_at(Some(since)).await;
    let start = start.map_err(cannot_use(format!("read the backup as it was at {since:.0}")))?;
    let mut notes = whose.aliases_only(&end);
    let mut chosen = choose(&whose, &start, &end);
    chosen.extend(whose.transient(&repository, &start, &end).await?);
    if chosen.is_empty() {
        return Err(whose.not_found(&start));
    }
    for Chosen { id, address, .. } in chosen.extract_if(.., |it| repository.is_erased(it.id)) {
        notes.push(format!("{address} was skipped. {}", backup::Error::Erased(id)));
    }
    let (client, unavailable) = (&connect(admin).await?, RefCell::default());
    let (repository, until) = (&repository, end.number);
    let work = Undoing { repository, start: &start, until, since, args, client, unavailable };
    let one = async |chosen: Chosen| {
        let line = work.mailbox(chosen).await?;
        if line.restored > 0 && whose.is_plural() {
            form.say(format!("{}: {} restored", line.address, line.restored));
        }
        Ok::<_, Failure>(line)
    };
    let mut mailboxes: Vec<MailboxLine> =
        stream::iter(chosen).map(one).buffer_unordered(AT_ONCE).try_collect().await?;
    mailboxes.sort_by_cached_key(|line| line.address.to_lowercase());
    notes.extend(warnings(repository));
    let sum = |field: fn(&MailboxLine) -> u64| mailboxes.iter().map(field).sum();
    let report = Report {
        first_point_time: exact(start.time()),
        last_point_time: exact(end.time()),
        missing: sum(|line| line.missing),
        restored: sum(|line| line.restored),
        moved: sum(|line| line.moved),
        mailboxes,
        notes,
    };
    form.print(&report, |report| report.page(args.plan))?;
    let problems = report.mailboxes.iter().flat_map(|line| {
        line.problems.iter().map(|problem| format!("{}: {problem}", line.address))
    });
    let problems: Vec<String> = problems.collect();
    // The plan approves, because the real run restores the rest.
    if args.plan && report.missing > 0 {
        problems.iter().for_each(|problem| form.say(format!("Warning: {problem}")));
        let count = report.mailboxes.iter().filter(|line| line.missing > 0).count();
        return planned(true, &words::mailboxes(count as u64));
    }
    complete_unless(problems)
}

/// The mailboxes that matched at either point, without those that were already deleted at the first.
fn choose(whose: &Whose, start: &Point, end: &Point) -> Vec<Chosen> {
    let is_live_at = |point: &Point, id| point.directory.get(&id).map(|record| record.is_live());
    let is_meant = |id| is_live_at(start, id) != Some(false) || is_live_at(end, id) == Some(true);
    let mut by_id = BTreeMap::new();
    for point in [start, end] {
        for record in whose.records(point).into_iter().filter(|record| is_meant(record.id())) {
            let chosen = by_id.entry(record.id()).or_insert_with(|| Chosen::of(record, point));
            chosen.address.clone_from(&record.address);
        }
    }
    by_id.into_values().collect()
}

impl Undoing<'_> {
    /// Fails only if the repository or the directory is unreachable, which would fail the other mailboxes too.
    async fn mailbox(&self, Chosen { id, address, saved_at }: Chosen) -> Result<MailboxLine> {
        let mut line = MailboxLine { address, mailbox_id: id.to_string(), ..Default::default() };
        let database = match self.client.locate(id).await {
            Ok(place) => place.database,
            Err(error)
                if error.problem().is_some_and(|it| it.reason == Reason::MailboxNotFound) =>
            {
                line.problems.push(advice_for_deleted(&line.address, saved_at));
                return Ok(line);
            }
            Err(error) => return Err(cannot(format!("find mailbox {}", line.address))(error)),
        };
        if self.unavailable.borrow().contains(&database) {
            line.problems.push("its database is unavailable; run the command again later".into());
            return Ok(line);
        }
        let mut census = Census::new(Millis(backup::millis(self.since)));
        let Replayed { saved, gaps } =
            replay(self.repository, id, self.start, self.until, |it| census.advance(&it)).await?;
        line.problems.extend(gaps.iter().map(|gap| format!("messages may be missing. {gap}")));
        let Some(saved) = saved else {
            line.problems.extend(gaps.is_empty().then(|| "the backup does not have it".to_owned()));
            return Ok(line);
        };
        if let Err(failure) = self.restore(id, Source::Backup(&saved), census, &mut line).await {
            if failure.gave_up {
                self.unavailable.borrow_mut().insert(database);
            }
            line.problems.push(format!("{} {}", failure.what, failure.why.join("; ")));
        }
        Ok(line)
    }

    async fn restore(
        &self,
        id: MailboxId,
        source: Source<'_>,
        census: Census,
        line: &mut MailboxLine,
    ) -> Result {
        // Its address may have been changed since the last point, or given to another mailbox.
        let live = self.client.mailbox(id).await.map_err(cannot("read the mailbox"))?.addresses;
        if !live.iter().any(|address| address.eq_ignore_ascii_case(&line.address)) {
            line.address = live.into_iter().next().unwrap_or_default();
        }
        let (client, address) = (self.client, line.address.clone());
        let (into, to) = (address.clone(), self.args.to.clone());
        let wish = Wish { address, into, to, ..Wish::default() };
        let plan = restore::plan(source, census.folders(), Scope::Mailbox, client, &wish).await?;
        line.missing = plan.folders.iter().map(|folder| folder.messages as u64).sum();
        (line.bytes, line.moved) = (plan.bytes(), plan.moved as u64);
        line.folders = plan.folders.iter().map(FolderPlan::summary).collect();
        if self.args.plan || !plan.changes() {
            return Ok(());
        }
        let stored = Cell::new(0);
        let told = |_| stored.set(stored.get() + 1);
        let done = Restore { source, client, address: &wish.into, told: &told }.run(&plan).await;
        line.restored = stored.get();
        line.problems.extend(done?.problems);
        Ok(())
    }
}

fn advice_for_deleted(address: &str, saved_at: Timestamp) -> String {
    format!(
        "the mailbox itself was deleted. Use `dagctl mailbox undelete {address}`, or after a purge \
         `dagctl mailbox restore {address} --from-backup --at {}`, and then run this command again",
        exact(saved_at)
    )
}

impl Report {
    fn page(&self, is_plan: bool) -> String {
        let row = |line: &MailboxLine, folder: &FolderPlan| {
            let (messages, size) = (folder.messages.to_string(), bytes(folder.bytes));
            [line.address.clone(), folder.destination(), messages, size]
        };
        let rows =
            self.mailboxes.iter().flat_map(|it| it.folders.iter().map(move |of| row(it, of)));
        let mut lines = Vec::new();
        if self.missing > 0 {
            lines.push(table(["MAILBOX", "FOLDER", "MISSING", "SIZE"], rows));
        }
        let Self { first_point_time: first, last_point_time: last, missing, restored, .. } = self;
        let compared = words::mailboxes(self.mailboxes.len() as u64);
        lines.push(format!("Compared {compared} with the restore points from {first} to {last}."));
        lines.push(match is_plan {
            true => format!("Missing messages: {missing}."),
            false => format!("Missing messages restored: {restored} of {missing}."),
        });
        if self.moved > 0 {
            lines.push(format!(
                "Messages left in another folder, which may be the trash: {}.",
                self.moved
            ));
        }
        lines.extend(self.notes.iter().map(|note| format!("Note: {note}")));
        lines.join("\n")
    }
}
