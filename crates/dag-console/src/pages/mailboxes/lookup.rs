//! Asks the nodes for a term, and keeps track of what could not be read.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dag_admin::failure::{Failure, Result};
use dag_admin::trace::{CONCURRENT, Reading, Search, time};
use dag_api::Reason;
use dag_api::mailbox::v1::{Folder, Mailbox, MailboxRef, SearchMessageTraceRequest, TraceEvent};
use dag_types::DatabaseId;
use futures::{StreamExt as _, stream};

use super::story::{Story, stories};
use super::term::{Field, Term};

/// The most messages on a page.
pub const SHOWN: usize = 100;
/// The most mailboxes in which the messages that a search by id has found are followed.
const FOLLOWED: usize = 5;
/// The most events of one mailbox that are read for that.
const FOLLOWED_EVENTS: usize = 5_000;
/// After this time, a search shows what it has.
const EFFORT: Duration = Duration::from_secs(10);

/// What a search came to.
#[derive(Debug, Default)]
pub struct Findings {
    pub account: Account,
    /// The person may not search the trace.
    pub is_untraced: bool,
    /// The mailbox's address, if the term is that address with a `+tag`.
    pub untagged: Option<String>,
    /// The field in which the messages matched. None if they are those of the mailbox, or if there are none.
    pub field: Option<Field>,
    /// Newest first.
    pub stories: Vec<Story>,
    /// There are more messages than [`SHOWN`].
    pub has_more: bool,
    /// Later moves and deletions of some messages may be missing.
    pub has_unfollowed: bool,
    /// Some events before this second since 1970 were not searched.
    pub since: Option<i64>,
    /// The databases that were read from a copy that is not active, with its node.
    pub stale: BTreeSet<(DatabaseId, u64)>,
    /// The databases whose trace could not be read.
    pub unread: Vec<(DatabaseId, Failure)>,
}

/// Whether the term is the address of a mailbox.
#[derive(Debug, Default)]
pub enum Account {
    /// It is no address.
    #[default]
    NotAsked,
    /// The directory's active copy does not have it.
    Absent,
    /// No copy of the directory that responds has it, and none of them is known to be current.
    Unknown(Failure),
    Found(DatabaseId, Box<Result<Reading<(Mailbox, Vec<Folder>)>>>),
}

impl Findings {
    /// Whether a message that was not found is known not to be in the trace.
    pub fn is_complete(&self) -> bool {
        self.since.is_none() && self.stale.is_empty() && self.unread.is_empty()
    }

    /// The mailbox and its folders, if they could be read.
    pub fn mailbox(&self) -> Option<&(Mailbox, Vec<Folder>)> {
        let Account::Found(_, read) = &self.account else { return None };
        (**read).as_ref().ok().map(|it| &it.value)
    }

    /// Whether the messages show that the term is an address.
    pub fn is_about_address(&self) -> bool {
        matches!(self.field, Some(Field::Sender | Field::Recipient))
    }
}

struct Lookup<'a> {
    search: &'a Search<'a>,
    until: Instant,
    found: Findings,
}

/// Fails only if the nodes reject the person.
pub async fn find(search: &Search<'_>, term: &Term, may_trace: bool) -> Result<Findings> {
    let found = Findings { is_untraced: !may_trace, ..Findings::default() };
    let mut lookup = Lookup { search, until: Instant::now() + EFFORT, found };
    match lookup.locate(term).await? {
        Some(place) => lookup.mailbox(&place).await?,
        None => lookup.messages(term).await?,
    }
    Ok(lookup.found)
}

impl Lookup<'_> {
    async fn locate(&mut self, term: &Term) -> Result<Option<MailboxRef>> {
        if !term.may_be_address() {
            return Ok(None);
        }
        self.found.account = match self.search.locate(term.as_str()).await {
            Ok(place) => return Ok(Some(self.note(DatabaseId::DIRECTORY, place))),
            Err(failure) if failure.is_about_caller() => return Err(failure),
            Err(failure) if failure.is(Reason::InvalidRequest) => Account::NotAsked,
            Err(failure) if failure.is(Reason::MailboxNotFound) => Account::Absent,
            Err(failure) => Account::Unknown(failure),
        };
        if let Some(address) = term.without_tag()
            && let Ok(place) = self.search.locate(&address).await
        {
            self.found.untagged = Some(address);
            return Ok(Some(self.note(DatabaseId::DIRECTORY, place)));
        }
        Ok(None)
    }

    async fn mailbox(&mut self, place: &MailboxRef) -> Result {
        let database = DatabaseId(place.database_id);
        let mailbox = match self.search.mailbox(place).await {
            Err(failure) if failure.is_about_caller() => return Err(failure),
            mailbox => mailbox,
        };
        let stale_on = mailbox.as_ref().ok().and_then(|it| it.stale_on);
        self.found.stale.extend(stale_on.map(|node| (database, node)));
        self.found.account = Account::Found(database, Box::new(mailbox));
        let events = self.events(vec![database], &of_mailbox(&place.mailbox_id)).await?;
        let all = events.iter().flat_map(|(_, events)| stories(events));
        self.found.stories = self.newest(all.map(|it| (database, it)).collect()).1;
        Ok(())
    }

    async fn messages(&mut self, term: &Term) -> Result {
        for &field in term.fields() {
            let mut databases = self.search.databases();
            databases.retain(|id| self.found.unread.iter().all(|(unread, _)| unread != id));
            let mut all = Vec::new();
            for (database, events) in self.events(databases, &term.filter(field)).await? {
                all.extend(stories(&events).into_iter().map(|story| (database, story)));
            }
            if !all.is_empty() {
                let (databases, mut stories) = self.newest(all);
                self.found.has_unfollowed = !self.follow(&databases, &mut stories).await;
                (self.found.field, self.found.stories) = (Some(field), stories);
                break;
            }
        }
        Ok(())
    }

    /// Adds the moves and deletions, which only a search by mailbox finds. Returns whether all were found.
    async fn follow(&self, databases: &[DatabaseId], found: &mut [Story]) -> bool {
        let stored = databases.iter().zip(&*found).filter(|(_, it)| !it.first.email_id.is_empty());
        let mailboxes: BTreeSet<(DatabaseId, String)> =
            stored.map(|(database, it)| (*database, it.first.mailbox_id.clone())).collect();
        let mut is_whole = mailboxes.len() <= FOLLOWED;
        for (database, mailbox) in mailboxes.into_iter().take(FOLLOWED) {
            let filter = of_mailbox(&mailbox);
            let read = self.search.latest(database, &filter, FOLLOWED_EVENTS, self.until).await;
            let all = read.map(|it| stories(&it.value.events)).unwrap_or_default();
            for story in found.iter_mut().filter(|it| it.first.mailbox_id == mailbox) {
                let place =
                    |event: &TraceEvent| (event.log_index, event.log_part, event.recipient.clone());
                match all.iter().find(|it| place(&it.first) == place(&story.first)) {
                    Some(whole) => story.clone_from(whole),
                    None => is_whole = false,
                }
            }
        }
        is_whole
    }

    async fn events(
        &mut self,
        databases: Vec<DatabaseId>,
        filter: &SearchMessageTraceRequest,
    ) -> Result<Vec<(DatabaseId, Vec<TraceEvent>)>> {
        if self.found.is_untraced {
            return Ok(Vec::new());
        }
        let (search, until) = (self.search, self.until);
        let read = |database| async move {
            (database, search.latest(database, filter, 2 * SHOWN, until).await)
        };
        let mut readings = stream::iter(databases).map(read).buffered(CONCURRENT);
        let mut all = Vec::new();
        while let Some((database, reading)) = readings.next().await {
            match reading {
                Ok(reading) => {
                    let mut latest = self.note(database, reading);
                    self.found.since = self.found.since.max(latest.since);
                    // Memory stays bounded when a sender has written to every database.
                    if filter.mailbox_id.is_empty() {
                        latest.events.drain(..latest.events.len().saturating_sub(2 * SHOWN));
                    }
                    all.push((database, latest.events));
                }
                Err(failure) if failure.is_about_caller() => return Err(failure),
                Err(failure) => self.found.unread.push((database, failure)),
            }
        }
        Ok(all)
    }

    /// Keeps as many as are shown, newest first.
    fn newest(&mut self, mut all: Vec<(DatabaseId, Story)>) -> (Vec<DatabaseId>, Vec<Story>) {
        all.sort_by_key(|(_, story)| time(&story.first));
        self.found.has_more = all.len() > SHOWN;
        all.into_iter().rev().take(SHOWN).unzip()
    }

    fn note<T>(&mut self, database: DatabaseId, reading: Reading<T>) -> T {
        self.found.stale.extend(reading.stale_on.map(|node| (database, node)));
        reading.value
    }
}

fn of_mailbox(id: &str) -> SearchMessageTraceRequest {
    SearchMessageTraceRequest { mailbox_id: id.to_owned(), ..SearchMessageTraceRequest::default() }
}
