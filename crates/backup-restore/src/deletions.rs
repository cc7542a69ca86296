//! Undoes a mass deletion in a mailbox or a domain.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use backup::{Point, Repository};
use dag_admin::admin::Admin;
use dag_admin::connect::{cannot, connect};
use dag_admin::failure::Result;
use dag_client::{Client, Reason};
use dag_types::{DatabaseId, MailboxId, Millis};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use serde::Serialize;

use crate::reader::MailboxReader;
use crate::repository::cannot_use;
use crate::restore::{self, FolderPlan, Restore, Scope, Wish};
use crate::saved::replay::{Replayed, replay};
use crate::saved::selection::{Chosen, Whose};
use crate::saved::timeline::Census;
use crate::saved::{exact, warnings};

/// Mailboxes that are restored at the same time.
const AT_ONCE: usize = 4;

/// Which deletions are undone.
pub struct Request<'a> {
    /// In which mailboxes.
    pub whose: &'a Whose,
    /// When the deletions started.
    pub since: Timestamp,
    /// The folder below which the messages are put, instead of their own.
    pub to: Option<&'a str>,
    /// If this is not set, nothing is changed.
    pub apply: bool,
}

/// The result, or the plan.
#[derive(Debug, Serialize)]
pub struct Report {
    /// The time of the last restore point at or before `--deleted-since`.
    pub first_point_time: String,
    /// The time of the last restore point that was read.
    pub last_point_time: String,
    /// The missing messages of all mailboxes.
    pub missing: u64,
    /// How many of them were restored.
    pub restored: u64,
    /// The messages of all mailboxes that are in another folder.
    pub moved: u64,
    /// By address.
    pub mailboxes: Vec<MailboxLine>,
    /// What was skipped, and what is wrong with the repository.
    pub notes: Vec<String>,
}

/// What became of one mailbox.
#[derive(Debug, Default, Serialize)]
pub struct MailboxLine {
    /// The address under which it is shown.
    pub address: String,
    /// Its id.
    pub mailbox_id: String,
    /// Messages that the backup has and the mailbox lacked.
    pub missing: u64,
    /// Their size.
    pub bytes: u64,
    /// How many of them were restored.
    pub restored: u64,
    /// Messages that were skipped because they are in another folder.
    pub moved: u64,
    /// The folders that lacked messages, or were missing.
    pub folders: Vec<FolderPlan>,
    /// Why messages may not have been restored.
    pub problems: Vec<String>,
}

/// What all mailboxes of one command share.
struct Undoing<'a> {
    repository: &'a Repository,
    start: &'a Point,
    until: u64,
    request: &'a Request<'a>,
    client: &'a Client,
    /// Databases that did not respond in time. Their other mailboxes do not wait again.
    unavailable: RefCell<BTreeSet<DatabaseId>>,
}

impl Request<'_> {
    /// Plans or restores each mailbox up to the point `end`, and continues past those that fail. `finished` is told of
    /// each.
    pub async fn run(
        &self,
        repository: &Repository,
        end: &Point,
        admin: &Admin,
        finished: impl Fn(&MailboxLine),
    ) -> Result<Report> {
        let Self { whose, since, .. } = *self;
        let start = repository.point_at(Some(since)).await.and_then(Point::understood);
        let start = start.map_err(|error| {
            let failure = cannot_use(format!("read the backup as it was at {since:.0}"))(error);
            failure.next("pass the time of a restore point to --deleted-since; `dagctl backup history` lists them")
        })?;
        let mut notes = whose.aliases_only(end);
        let mut chosen = choose(whose, &start, end);
        chosen.extend(whose.transient(repository, &start, end).await?);
        if chosen.is_empty() {
            return Err(whose.not_found(&start));
        }
        for Chosen { id, address, .. } in chosen.extract_if(.., |it| repository.is_erased(it.id)) {
            notes.push(format!("{address} was skipped. {}", backup::Error::Erased(id)));
        }
        let (client, unavailable) = (&connect(admin).await?, RefCell::default());
        let work = Undoing {
            repository,
            start: &start,
            until: end.number,
            request: self,
            client,
            unavailable,
        };
        let one = async |chosen: Chosen| work.mailbox(chosen).await.inspect(&finished);
        let mut mailboxes: Vec<MailboxLine> =
            stream::iter(chosen).map(one).buffer_unordered(AT_ONCE).try_collect().await?;
        mailboxes.sort_by_cached_key(|line| line.address.to_lowercase());
        notes.extend(warnings(repository));
        let sum = |field: fn(&MailboxLine) -> u64| mailboxes.iter().map(field).sum();
        Ok(Report {
            first_point_time: exact(start.time()),
            last_point_time: exact(end.time()),
            missing: sum(|line| line.missing),
            restored: sum(|line| line.restored),
            moved: sum(|line| line.moved),
            mailboxes,
            notes,
        })
    }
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
        let mut census = Census::new(Millis(backup::millis(self.request.since)));
        let Replayed { saved, gaps } =
            replay(self.repository, id, self.start, self.until, |it| census.advance(&it)).await?;
        line.problems.extend(gaps.iter().map(|gap| format!("messages may be missing. {gap}")));
        let Some(saved) = saved else {
            line.problems.extend(gaps.is_empty().then(|| "the backup does not have it".to_owned()));
            return Ok(line);
        };
        if let Err(failure) =
            self.restore(id, MailboxReader::Backup(&saved), census, &mut line).await
        {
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
        source: MailboxReader<'_>,
        census: Census,
        line: &mut MailboxLine,
    ) -> Result {
        // Its address may have been changed since the last point, or given to another mailbox.
        let live = self.client.mailbox(id).await.map_err(cannot("read the mailbox"))?.addresses;
        if !live.iter().any(|address| address.eq_ignore_ascii_case(&line.address)) {
            line.address = live.into_iter().next().unwrap_or_default();
        }
        let (client, address) = (self.client, line.address.clone());
        let (into, to) = (address.clone(), self.request.to.map(str::to_owned));
        let wish = Wish { address, into, to, ..Wish::default() };
        let plan = restore::plan(source, census.folders(), Scope::Mailbox, client, &wish).await?;
        line.missing = plan.folders.iter().map(|folder| folder.messages as u64).sum();
        (line.bytes, line.moved) = (plan.bytes(), plan.moved as u64);
        line.folders = plan.folders.iter().map(FolderPlan::summary).collect();
        if !self.request.apply || !plan.changes() {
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
