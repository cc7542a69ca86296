//! What a restore point has of each mailbox.
//!
//! A point that was taken during an earlier restore is not sufficient. Its directory may be incomplete, and for a
//! mailbox that was still waiting it has only the held messages. The rest comes from the point that the earlier restore
//! was reading, which its mark names.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Range;

use backup::{MailboxEntry, MailboxRef, Marks, Point, PointHeader, Repository, Restore, Scanned};
use dag_admin::check::CheckLine;
use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};
use dag_admin::words::quoted;
use dag_api::admin::v1::{DescribeDagResponse, DirectoryEntry, Survive};
use dag_types::{DagId, DagVersion, DatabaseId, MailboxId, Write};
use futures::stream::{self, StreamExt as _};
use jiff::Timestamp;
use mailbox::keys::{self, table};
use mailbox::map_view::MapView;
use mailbox::query;
use mailbox::records::MailboxRecord;
use prost::Message as _;

use super::accounts::SavedAccounts;
use super::holding;
use super::saved::exact;
use crate::repository::cannot_use;

/// Why a mailbox cannot be entered in the directory.
pub const DISPLACED: &str = "its addresses belong to other mailboxes";
/// Why a mailbox with [`Saved::lacks_origin`] stays closed.
pub const UNKNOWN_ORIGIN: &str = "this point was taken while it waited for a restore that the repository does not \
    record, and has only its held messages; give that restore's --marks, or choose an earlier point";
const ERASED: &str = "it was erased from the backup";
const UNLISTED: &str = "the directory did not list it, so it was probably purged; `dagctl mailbox restore` restores it";
/// The mailboxes whose small tables are read concurrently.
pub(crate) const READS: usize = 16;

/// A mailbox to restore.
#[derive(Debug, Clone, Default)]
pub struct Saved {
    /// Its id, which a restore keeps.
    pub id: MailboxId,
    /// The primary address comes first.
    pub addresses: Vec<String>,
    /// It had been deleted, but not purged.
    pub is_deleted: bool,
    /// It has been erased from the backup.
    pub is_erased: bool,
    /// The name of the database that it was in.
    pub database: String,
    /// `None` if its rows were never saved.
    pub state: Option<State>,
    /// Its holding mailboxes from earlier restores, oldest first.
    pub held: Vec<State>,
    /// It has no state because it was waiting for a restore, and no mark says where its rows are.
    pub lacks_origin: bool,
    unlisted_because: Option<&'static str>,
}

/// Where the repository has the rows of a mailbox.
#[derive(Debug, Clone, Copy)]
pub struct State {
    /// The number of the restore point.
    pub point: u64,
    /// The mailbox's entry in that point.
    pub entry: MailboxEntry,
    /// The rows have everything that was acknowledged before this time.
    pub complete_until: Option<Timestamp>,
}

impl State {
    fn of(point: &Point, mailbox: MailboxRef) -> Option<Self> {
        let entry = *point.mailboxes.get(&mailbox)?;
        Some(Self { point: point.number, entry, complete_until: point.complete_until(&entry) })
    }
}

impl Saved {
    /// Its address, or else its id.
    pub fn name(&self) -> String {
        self.addresses.first().cloned().unwrap_or_else(|| self.id.to_string())
    }

    /// Why a restore of its DAG or database leaves it out.
    pub fn exclusion(&self) -> Option<&'static str> {
        self.is_erased.then_some(ERASED).or(self.unlisted_because)
    }

    /// Its own rows, and then those of its holding mailboxes.
    pub fn states(&self) -> impl Iterator<Item = &State> {
        self.state.iter().chain(&self.held)
    }

    /// The bytes of its messages and recoverable items.
    pub fn size_bytes(&self) -> u64 {
        self.states().map(|state| state.entry.size_bytes).sum()
    }

    /// As requests describe it.
    pub fn entry(&self) -> DirectoryEntry {
        let (mailbox_id, addresses) = (self.id.0.to_vec().into(), self.addresses.clone());
        DirectoryEntry { mailbox_id, addresses, ..DirectoryEntry::default() }
    }
}

/// A restore point, ready to be restored.
#[derive(Debug)]
pub struct Source {
    /// The point's number.
    pub number: u64,
    /// The point's time, DAG and databases.
    pub header: PointHeader,
    /// Its mailboxes, including those that a restore of the DAG skips.
    pub mailboxes: BTreeMap<MailboxId, Saved>,
    /// Its accounts, domains and forwards.
    pub accounts: SavedAccounts,
    /// The names of the mailbox databases, without holding databases.
    pub databases: BTreeSet<String>,
    /// The settings and grants, or why they cannot be read.
    pub description: Result<DescribeDagResponse, String>,
    /// The problems that were found while it was read.
    pub warnings: Vec<String>,
}

impl Source {
    /// The number of the last point at or before a time, or of the latest.
    pub fn resolve(repository: &Repository, at: Option<Timestamp>) -> Result<u64> {
        Ok(repository.resolve(at).map_err(cannot_use("find the restore point"))?.number)
    }

    /// Reads the point that [`Self::resolve`] selects.
    pub async fn at(repository: &Repository, at: Option<Timestamp>) -> Result<Self> {
        let marks = repository.marks().await.map_err(cannot_use("read the restore marks"))?;
        Self::read(repository, &marks, Self::resolve(repository, at)?).await
    }

    /// Reads a point, and the earlier ones that it depends on. It reads the rows of unlisted mailboxes only.
    pub async fn read(repository: &Repository, marks: &Marks, number: u64) -> Result<Self> {
        let point = repository.point(number).await.and_then(Point::understood);
        let point = point.map_err(cannot_use("read the restore point"))?;
        let ordinary = point.header.databases.iter().filter(|database| !database.is_holding);
        let mut source = Self {
            number,
            header: point.header.clone(),
            mailboxes: BTreeMap::new(),
            accounts: SavedAccounts::of(&point)?,
            databases: ordinary.map(|database| database.name.clone()).collect(),
            description: describe(repository, &point).await?,
            warnings: Vec::new(),
        };
        let mut origins = Origins { repository, marks, point: &point, read: HashMap::new() };
        for record in point.directory.values().filter(|record| record.confirmed) {
            let mut mailbox = source.own(&point, record.id(), record.database());
            mailbox.addresses = record.texts().map(str::to_owned).collect();
            mailbox.is_deleted = !record.is_live();
            let holding = point.header.database(record.database()).filter(|it| it.is_holding);
            let mark = origins.mark_of(&mailbox, holding.map(|it| it.name.as_str()));
            mailbox.lacks_origin = holding.is_some() && mark.is_none() && mailbox.state.is_none();
            if let Some(mark) = mark
                && let Some(origin) = origins.source(mark).await?.mailboxes.get(&mailbox.id)
            {
                (mailbox.state, mailbox.lacks_origin) = (origin.state, origin.lacks_origin);
                mailbox.held.splice(..0, origin.held.iter().copied());
                if holding.is_some() {
                    mailbox.database.clone_from(&origin.database);
                }
            }
            source.mailboxes.insert(mailbox.id, mailbox);
        }
        match origins.unfinished() {
            Some(mark) => source.complete_with(origins.source(mark).await?),
            None => source.add_unlisted(repository, &point).await?,
        }
        for mailbox in source.mailboxes.values_mut() {
            mailbox.is_erased = repository.is_erased(mailbox.id);
            source.databases.insert(mailbox.database.clone());
        }
        Ok(source)
    }

    /// A mailbox as this point alone has it, without addresses.
    fn own(&self, point: &Point, id: MailboxId, database: DatabaseId) -> Saved {
        let name = point.header.database(database).filter(|it| !it.is_holding).map(|it| &it.name);
        Saved {
            id,
            database: name.or(self.databases.first()).map_or("DB1", String::as_str).to_owned(),
            state: State::of(point, MailboxRef::real(id)),
            held: State::of(point, MailboxRef::holding(id)).into_iter().collect(),
            ..Saved::default()
        }
    }

    /// Adds what an unfinished restore of the DAG had not brought yet.
    fn complete_with(&mut self, origin: &Self) {
        for mailbox in origin.mailboxes.values() {
            self.mailboxes.entry(mailbox.id).or_insert_with(|| mailbox.clone());
        }
        self.accounts.complete_with(&origin.accounts);
        self.databases.extend(origin.databases.iter().cloned());
        self.description = origin.description.clone();
        self.warnings.extend(origin.warnings.iter().cloned());
    }

    /// Adds the mailboxes that a database had and the directory did not list. Their rows have their addresses.
    async fn add_unlisted(&mut self, repository: &Repository, point: &Point) -> Result {
        let entries = point.mailboxes.values().filter(|entry| {
            let MailboxRef { id, is_holding } = entry.mailbox;
            !is_holding && !self.mailboxes.contains_key(&id) && !repository.is_erased(id)
        });
        let entries: Vec<MailboxEntry> = entries.copied().collect();
        let listed = self.mailboxes.values().flat_map(|mailbox| &mailbox.addresses);
        let mut taken: HashSet<String> = listed.map(|it| it.to_ascii_lowercase()).collect();
        let read = |entry| async move {
            let tables = [table::MAILBOX, table::ADDRESS];
            (entry, rows_of(repository, point.number, &entry, &tables).await)
        };
        let mut results = stream::iter(entries).map(read).buffered(READS);
        while let Some((entry, saved)) = results.next().await {
            let id = entry.mailbox.id;
            let found = match saved {
                Ok(view) => query::get_mailbox(&view, id).map_err(|it| it.to_string()),
                Err(error @ backup::Error::Target(_)) => {
                    return Err(cannot_use("read the restore point")(error));
                }
                Err(error) => Err(error.to_string()),
            };
            let found = match found.and_then(|it| it.ok_or_else(|| "It has no record.".to_owned()))
            {
                Ok(found) => found,
                Err(why) => {
                    let what = "which the directory did not list, is not restored";
                    self.warnings.push(format!("the mailbox {id}, {what}: {why}"));
                    continue;
                }
            };
            let is_current =
                point.complete_until(&entry) >= Some(point.header.directory_complete_until);
            let unlisted_because = if found.deleted.is_some() || !is_current {
                Some(UNLISTED)
            } else if found.addresses.iter().all(|address| taken.contains(address)) {
                Some(DISPLACED)
            } else {
                taken.extend(found.addresses.iter().cloned());
                None
            };
            let (addresses, is_deleted) = (found.addresses, found.deleted.is_some());
            let own = self.own(point, id, entry.database);
            self.mailboxes.insert(id, Saved { addresses, is_deleted, unlisted_because, ..own });
        }
        Ok(())
    }

    /// The mailboxes that a restore of the DAG includes.
    pub fn restorable(&self) -> impl Iterator<Item = &Saved> {
        self.mailboxes.values().filter(|mailbox| mailbox.exclusion().is_none())
    }

    /// The mailbox with this id or address. A live one comes before a deleted one.
    pub fn find(&self, name: &str) -> Result<&Saved> {
        let name = name.trim();
        let has_address = |it: &&Saved| it.addresses.iter().any(|it| it.eq_ignore_ascii_case(name));
        let by_address = || {
            let found = self.mailboxes.values().filter(has_address);
            found.min_by_key(|mailbox| (mailbox.exclusion().is_some(), mailbox.is_deleted))
        };
        let by_id = name.parse::<MailboxId>().ok().and_then(|id| self.mailboxes.get(&id));
        match by_id.or_else(by_address) {
            Some(mailbox) if mailbox.is_erased => {
                Err(cannot_use(format!("restore {name}"))(backup::Error::Erased(mailbox.id)))
            }
            Some(mailbox) => Ok(mailbox),
            None => {
                let time = exact(self.header.time);
                let what = format!("The restore point of {time} has no mailbox {name}.");
                let failure = Failure::new(Exit::Failed, what)
                    .why("check the address, or use --at to choose a time at which it existed")
                    .next(format!("dagctl backup history {}", quoted(name)));
                Err(Failure { reason: Some("MAILBOX_NOT_SAVED"), ..failure })
            }
        }
    }

    /// Fails unless the point has all of these mailboxes.
    pub fn expect_all(&self, names: &[String]) -> Result {
        names.iter().try_for_each(|name| self.find(name).map(drop))
    }

    /// A mailbox with its saved rows, if there are any, and with what a running DAG's directory says about it.
    pub fn as_listed(&self, id: MailboxId, entry: &DirectoryEntry) -> Saved {
        let saved = self.mailboxes.get(&id).cloned().unwrap_or_default();
        Saved {
            id,
            addresses: entry.addresses.clone(),
            is_deleted: entry.deleted_until_ms != 0,
            ..saved
        }
    }

    /// The DAG that the point is from.
    pub fn dag(&self) -> DagId {
        self.header.dag
    }

    /// The failure that a database was set to survive.
    pub fn survive(&self, database: &str) -> Survive {
        let mut saved = self.description.iter().flat_map(|description| &description.databases);
        saved.find(|it| it.name == database).map_or(Survive::Unspecified, |it| it.survive())
    }

    /// Whether a DAG of this version can take the saved rows.
    pub fn version_check(&self, version: u32) -> CheckLine {
        let needed = self.header.dag_version.max(DagVersion::SERVING.0);
        let limit = format!("version {needed} or later");
        CheckLine {
            advice: "install a newer release on every node, then run `dagctl dag version --raise`"
                .to_owned(),
            ..CheckLine::new("dag-version", format!("version {version}"), &limit, version >= needed)
        }
    }
}

/// The rows that a mailbox has in some small tables. The others are verified, but not kept.
pub(crate) async fn rows_of(
    repository: &Repository,
    point: u64,
    entry: &MailboxEntry,
    tables: &[u8],
) -> Result<MapView, backup::Error> {
    let mut view = MapView::default();
    let collect = |scanned| match scanned {
        Scanned::Rows(mut rows) => {
            rows.retain(|(key, _)| tables.contains(&key[0]));
            view.write(rows.into_iter().map(|(key, value)| Write::Put { key, value }).collect());
        }
        Scanned::Restart => view = MapView::default(),
    };
    repository.scan_mailbox(point, entry, collect).await?;
    Ok(view)
}

/// The last point after the point `after` that has a mailbox, and its entry there. That is `latest` unless it was purged.
pub(crate) async fn last_entry(
    repository: &Repository,
    mailbox: MailboxId,
    after: u64,
    latest: &Point,
) -> Result<Option<(u64, MailboxEntry)>, backup::Error> {
    let entry_in =
        |point: &Point| Some((point.number, *point.mailboxes.get(&MailboxRef::real(mailbox))?));
    if let Some(found) = entry_in(latest) {
        return Ok(Some(found));
    }
    last_found(repository, after + 1..latest.number, |point| entry_in(&point)).await
}

/// What `find` returns for the last of these points in which it finds anything. The search is binary, so it must find
/// something in all earlier ones too.
pub(crate) async fn last_found<T>(
    repository: &Repository,
    numbers: Range<u64>,
    find: impl Fn(Point) -> Option<T>,
) -> Result<Option<T>, backup::Error> {
    let mut points = repository.points();
    points.retain(|it| numbers.contains(&it.number));
    let mut rest = &points[..];
    let mut last = None;
    while let (before, [middle, later @ ..]) = rest.split_at(rest.len() / 2) {
        let found = find(repository.point(middle.number).await?);
        rest = if found.is_some() { later } else { before };
        last = found.or(last);
    }
    Ok(last)
}

/// Whether a saved state of a mailbox is on litigation hold.
pub async fn is_on_hold(
    repository: &Repository,
    point: u64,
    entry: &MailboxEntry,
) -> Result<bool, backup::Error> {
    let view = rows_of(repository, point, entry, &[table::MAILBOX]).await?;
    Ok(has_hold(&view, entry.mailbox.id))
}

/// A record that cannot be decoded counts as a hold.
pub(crate) fn has_hold(view: &MapView, mailbox: MailboxId) -> bool {
    let record = view.rows().get(&keys::mailbox(mailbox)).cloned().unwrap_or_default();
    MailboxRecord::decode(record).ok().is_none_or(|it| it.settings().litigation_hold)
}

async fn describe(
    repository: &Repository,
    point: &Point,
) -> Result<Result<DescribeDagResponse, String>> {
    Ok(match repository.description(point).await {
        Ok(Some(encoded)) => DescribeDagResponse::decode(encoded).map_err(|it| it.to_string()),
        Ok(None) => Err("the agent had not saved them yet".to_owned()),
        Err(error) if error.is_damage() => Err(error.to_string()),
        Err(error) => return Err(cannot_use("read the DAG's settings")(error)),
    })
}

/// The restores that were filling a point's DAG, and the points that they were reading.
struct Origins<'a> {
    repository: &'a Repository,
    marks: &'a Marks,
    point: &'a Point,
    read: HashMap<u64, Source>,
}

impl<'a> Origins<'a> {
    /// The start of the restore with this holding database. The clocks of `dagctl` and the agent may differ, so the
    /// time only chooses among several.
    fn start(&self, holding: &str) -> Option<&'a Restore> {
        let mut starts = self.marks.restores.iter().filter(|mark| {
            !mark.is_finished
                && mark.dag == self.point.header.dag
                && mark.point < self.point.number
                && holding::name(&mark.scope).is_some_and(|name| name.eq_ignore_ascii_case(holding))
        });
        starts.clone().rfind(|mark| mark.time <= self.point.time()).or_else(|| starts.next())
    }

    fn start_of_dag(&self) -> Option<&'a Restore> {
        self.start(holding::OF_DAG)
    }

    /// The restore of the whole DAG, if it had not finished when the directory was read.
    fn unfinished(&self) -> Option<&'a Restore> {
        let (start, header) = (self.start_of_dag()?, &self.point.header);
        let has_ended = self.marks.restores.iter().any(|end| {
            end.is_finished
                && (end.dag, end.jump) == (start.dag, start.jump)
                && end.time <= header.directory_complete_until
        });
        let holds = header.databases.iter().any(|it| it.is_holding && it.name == holding::OF_DAG);
        (holds || !has_ended).then_some(start)
    }

    /// The restore whose point has the rows of a mailbox, if this point does not have them. What it has instead may be
    /// the last state in the previous DAG, which the operator had chosen not to restore.
    fn mark_of(&self, mailbox: &Saved, holding: Option<&str>) -> Option<&'a Restore> {
        if let Some(holding) = holding {
            return self.start(holding);
        }
        let start = if mailbox.held.is_empty() { self.unfinished() } else { self.start_of_dag() }?;
        let is_older = |state: State| {
            state.complete_until.is_none()
                || state.entry.complete_until.is_some_and(|it| it < start.time)
        };
        mailbox.state.is_none_or(is_older).then_some(start)
    }

    async fn source(&mut self, mark: &Restore) -> Result<&Source> {
        Ok(match self.read.entry(mark.point) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(vacant) => {
                let read = Box::pin(Source::read(self.repository, self.marks, mark.point)).await;
                vacant.insert(read.map_err(|failure| {
                    failure.why(format!(
                        "the requested point was taken during a restore from point {}, and needs \
                         that point too",
                        mark.point
                    ))
                })?)
            }
        })
    }
}
