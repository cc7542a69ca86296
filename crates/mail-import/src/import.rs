//! Brings mails from files into a mailbox: with their folders, flags, dates and order, each once.
//!
//! A mail is there when the mailbox has it, so a repetition adds what is missing and nothing else. The requests
//! of two imports of one source have the same ids, so they do not double anything either: `batch.rs`.

pub(crate) mod batch;
pub(crate) mod brought;
mod changes;
mod copies;
pub(crate) mod essences;
pub mod exclusions;
pub(crate) mod forms;
pub(crate) mod keywords;
pub(crate) mod known;
pub(crate) mod mailbox;
mod manifest;
pub(crate) mod names;
pub mod report;
mod roles;
pub(crate) mod subscriptions;
pub(crate) mod table;

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::time::Instant;

use dag_admin::connect::failure;
use dag_admin::failure::{Failure, Result};
use dag_admin::folders::levels;
use dag_api::limits::MESSAGE_BYTES_MAX;
use dag_client::v1::{Folder, ListRecoverableItemsRequest, SpecialUse};
use dag_client::{Client, Error};
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::mpsc;

use self::batch::{Batches, Goal, Sent, Wanted};
use self::brought::Brought;
pub use self::changes::Requested;
use self::copies::{Copies, Elsewhere};
use self::essences::Essences;
use self::known::{Choice, Content, Known, Settled, content_of};
use self::mailbox::{Target, content};
pub use self::report::Report;
use self::report::{Ignored, Mode};
use self::subscriptions::{Subscriber, Subscriptions};
use crate::belongings::{Belongings, WHOLE_USER};
use crate::files::{Extras, FolderFacts, Item, Kind, Ledger, Mail, Numbers, Sorter, Survey, Tally};

/// Mails that are read ahead.
const READ_AHEAD: usize = 16;
/// Batches that are on their way at the same time, each to another folder.
const FLYING: usize = 4;
/// Mails that are looked up in one pass over a folder, to be copied from there.
const LOOKED_UP_TOGETHER: usize = 20_000;
/// Ignored paths that a report names; more are only counted.
const NAMED_MAX: usize = 1_000;

/// How an import goes.
pub struct Import<'a> {
    /// Connected to the DAG.
    pub client: &'a Client,
    /// Whose mailbox.
    pub address: &'a str,
    /// What the files are taken for.
    pub kind: Kind,
    /// Mails of one request.
    pub together: usize,
    /// What was deleted in the mailbox comes back.
    pub again: bool,
    /// Only an import changes anything.
    pub mode: Mode,
    /// The mailbox's id; none: it would be made.
    pub mailbox: Option<String>,
    /// Where it is noted what came.
    pub records: &'a Path,
    /// The report gets the user's belongings.
    pub whole_user: bool,
    /// What is taken from the manifest of an export.
    pub requested: Requested,
}

/// The progress of an import.
#[derive(Debug, Clone, Copy)]
pub enum Event {
    /// This many more bytes of the source have been read.
    Read(u64),
    /// This many messages of the source are in the mailbox now.
    Present(u64),
    /// Every message has been processed.
    End,
}

/// What the reading thread hands over.
enum Read {
    Item(Item, Content),
    /// Everything has been read.
    End(Tally),
}

/// An import on its way.
struct Work<'a> {
    import: &'a Import<'a>,
    target: Target<'a>,
    known: Known,
    /// It is read when the first message needs it.
    essences: Option<Essences>,
    /// An earlier import brought messages from an mbox file that can have other forms.
    had_mbox: bool,
    brought: Brought,
    batches: Batches,
    report: Report,
    elsewhere: Sorter,
    /// Why nothing more can be stored.
    full: Option<String>,
    /// Distinguishes requests that are meant to store again what they stored before.
    turn: String,
    /// The source is an export of this very mailbox, so its numbers are not another server's.
    is_own_export: bool,
}

impl Import<'_> {
    /// Brings in what a survey found. What cannot be read or stored ends nothing.
    pub async fn run(&self, mut found: Survey, progress: &dyn Fn(Event)) -> Result<Report> {
        let begun = Instant::now();
        let unreadable = |error| self.unreadable(&error);
        let target = match self.mailbox {
            Some(_) => Target::open(self.client, self.address).await.map_err(unreadable)?,
            None => Target::empty(self.client, self.address),
        };
        let mailbox = self.mailbox.as_deref().unwrap_or_default();
        let manifest = found.extras.manifest.as_ref();
        let mut work = Work {
            is_own_export: manifest.is_some_and(|it| it.mailbox_id == mailbox),
            import: self,
            target,
            known: Known::default(),
            essences: None,
            had_mbox: false,
            brought: Brought::of(self.records, self.address, mailbox),
            batches: Batches::new(self.together),
            report: Report::default(),
            elsewhere: Sorter::default(),
            full: None,
            turn: if self.again { uuid::Uuid::new_v4().to_string() } else { String::new() },
        };
        let folders = std::mem::take(&mut found.folders);
        if found.extras.lists_subscriptions == Some(true) {
            work.target.subscriptions = Some(found.extras.subscriptions.clone());
        }
        let Extras { manifest, has_export, subscriptions, not_applied, source, belongings, .. } =
            std::mem::take(&mut found.extras);
        let excludes = &*found.scope.excludes_folder.clone();
        let (of_folders, names) =
            subscriptions.into_iter().partition(|path| folders.iter().any(|(it, _)| it == path));
        let subscriptions = Subscriptions {
            folders: of_folders,
            names,
            are_verified: manifest.is_some() || self.whole_user,
        };
        work.report.not_applied = not_applied;
        if self.whole_user {
            work.report.not_applied.retain(|(_, why)| !why.ends_with(WHOLE_USER));
            work.report.belongings = Some(Belongings { source: source.clone(), ..belongings });
        }
        work.know(&folders);
        let changes = match has_export {
            true => work.plan_manifest(manifest, excludes).await.map_err(unreadable)?,
            false => Vec::new(),
        };
        if self.mailbox.is_some() {
            work.read_mailbox().await?;
        }
        work.bring(read(found, self.kind), progress).await?;
        work.settle().await?;
        if self.mode == Mode::Import {
            work.make_folders(folders).await?;
        }
        progress(Event::End);
        let Self { client, address, records, mode, .. } = *self;
        let (mailbox, source) = (self.mailbox.as_deref(), source.as_str());
        let subscriber = Subscriber { client, address, mailbox, records, source, mode, excludes };
        subscriber
            .follow(&subscriptions, &mut work.report)
            .await
            .map_err(|error| self.failed(&error))?;
        work.apply(changes).await.map_err(|error| self.failed(&error))?;
        work.target.doubt_empty_source(self.mode, &mut work.report);
        work.target.finish(&mut work.report).await.map_err(|error| self.failed(&error))?;
        work.report.end(begun.elapsed(), work.target.made());
        Ok(work.report)
    }

    fn unreadable(&self, error: &Error) -> Failure {
        failure(format!("Cannot read mailbox {}.", self.address), error)
    }

    fn failed(&self, error: &Error) -> Failure {
        let what = format!("The import into mailbox {} did not finish.", self.address);
        failure(what, error)
            .next("run the same command again: messages already stored are not duplicated")
    }
}

/// The report of files that were settled without reading them.
pub fn report_of(ledger: Ledger) -> Report {
    let mut report = Report { files: ledger.tally, ..Report::default() };
    ledger.items.into_iter().for_each(|item| note(&mut report, item));
    report
}

/// Enters an item into the books. A message that can be imported still needs its outcome.
fn note(report: &mut Report, item: Item) {
    let (why, name) = match item {
        Item::Mail(..) => return report.in_source += 1,
        Item::Skipped(it) => {
            report.in_source += 1;
            return report.skip(it.origin, it.why);
        }
        Item::LeftOut(it) => return report.fail(it.origin, it.why),
        Item::Metadata(count) => return report.ignore(Ignored::Metadata, count),
        Item::Deleted(count) => return report.ignore(Ignored::DeletedAtSource, count),
        Item::Excluded(name) => (Ignored::Excluded, name),
        Item::Foreign(name) => (Ignored::OtherNamespace, name),
    };
    match report.ignored.get(&why).is_some_and(|items| items.names.len() >= NAMED_MAX) {
        true => report.ignore(why, 1),
        false => report.ignore_folder(why, name),
    }
}

/// Reads files in a thread of its own.
fn read(found: Survey, kind: Kind) -> mpsc::Receiver<Read> {
    let (sender, receiver) = mpsc::channel(READ_AHEAD);
    std::thread::spawn(move || {
        let tally = found.read(kind, MESSAGE_BYTES_MAX, |item| {
            let content = match &item {
                Item::Mail(mail, _) => content_of(&mail.content),
                _ => Content::default(),
            };
            sender.blocking_send(Read::Item(item, content)).is_ok()
        });
        let _ = sender.blocking_send(Read::End(tally));
    });
    receiver
}

impl<'a> Work<'a> {
    /// Notes what the mailbox has and had, one page at a time.
    async fn read_mailbox(&mut self) -> Result {
        let Import { client, address, again, .. } = *self.import;
        let unreadable = |error| self.import.unreadable(&error);
        // What another import adds to the record from now on may be missing from the pages below.
        let mut brought = self.brought.read();
        let folders = client.folders(address).await.map_err(unreadable)?;
        for folder in &folders {
            let path: Vec<String> =
                levels(folder, &folders).into_iter().map(str::to_owned).collect();
            let (number, mut token) = (self.target.number(&path), String::new());
            loop {
                let page = client.list(address, &folder.folder_id, None, &token).await;
                let page = page.map_err(unreadable)?;
                let mut contents = page.messages.iter().filter_map(|it| content(&it.blake3));
                contents.try_for_each(|content| self.known.has(content, number))?;
                token = page.next_page_token;
                if token.is_empty() {
                    break;
                }
            }
        }
        if again {
            return Ok(());
        }
        let mut request = ListRecoverableItemsRequest::default();
        loop {
            let page =
                client.recoverable_items(address, request.clone()).await.map_err(unreadable)?;
            let mut contents = page.items.iter().filter_map(|item| content(&item.blake3));
            contents.try_for_each(|content| self.known.had(content))?;
            if page.next_page_token.is_empty() {
                brought.try_for_each(|content| self.known.came(content))?;
                for (essence, content) in self.brought.essences() {
                    self.known.came_as(essence, content)?;
                    self.had_mbox = true;
                }
                return Ok(());
            }
            request.page_token = page.next_page_token;
        }
    }

    async fn bring(&mut self, mut reads: mpsc::Receiver<Read>, progress: &dyn Fn(Event)) -> Result {
        let (mut flying, mut busy, mut more) = (FuturesUnordered::new(), Vec::new(), true);
        let mut last = Instant::now();
        loop {
            while flying.len() < FLYING
                && let Some(batch) = self.batches.next(&busy)
            {
                match self.folder_with(batch.folder, batch.numbers()).await {
                    Ok((folder, keeps_uids)) => {
                        busy.push(batch.folder);
                        flying.push(batch.send(self.goal(folder, keeps_uids)));
                    }
                    Err(error) if error.problem().is_none() => {
                        return Err(self.import.failed(&error));
                    }
                    Err(error) => {
                        let why = format!("folder {}: {error}", self.target.path(batch.folder));
                        batch.origins().for_each(|it| self.report.skip(it.to_owned(), why.clone()));
                    }
                }
            }
            if !more && flying.is_empty() {
                return Ok(());
            }
            tokio::select! {
                read = reads.recv(), if more && !self.batches.is_waiting() => match read {
                    Some(Read::Item(mut item, mut content)) => {
                        if let Item::Mail(mail, _) = &mut item
                            && self.seeks_essence(mail, &mut content)?
                        {
                            // Requests that are under way would expire during a long download.
                            while self.essences.is_none() && let Some(sent) = flying.next().await {
                                self.account(sent)?;
                                busy.clear();
                            }
                            self.match_essence(mail, &mut content).await?;
                        }
                        self.take(item, content, progress)?;
                    }
                    Some(Read::End(tally)) => {
                        more = false;
                        self.report.files = tally;
                        self.batches.close_all();
                    }
                    None => return Err(anyhow::anyhow!("reading the files stopped early").into()),
                },
                Some(sent) = flying.next() => {
                    self.report.gap(std::mem::replace(&mut last, Instant::now()).elapsed());
                    busy.retain(|folder| *folder != sent.folder);
                    self.account(sent)?;
                    progress(Event::Present(self.report.stored + self.report.already_there));
                }
            }
        }
    }

    async fn folder_with(
        &mut self,
        number: u32,
        numbers: Option<Numbers>,
    ) -> std::result::Result<(Folder, bool), Error> {
        let numbers = numbers.filter(|_| !self.is_own_export);
        self.target.folder_with(number, numbers).await
    }

    fn goal(&self, folder: Folder, keeps_uids: bool) -> Goal<'a> {
        let Import { client, address, .. } = self.import;
        Goal { client, address, folder, keeps_uids, turn: self.turn.clone() }
    }

    /// Gives a message the form in which the mailbox has it, or else the one to store. Returns whether it may still be
    /// a stored message with other flags in its header.
    fn seeks_essence(&mut self, mail: &mut Mail, content: &mut Content) -> io::Result<bool> {
        let has_any = self.known.knows_any();
        if has_any && self.known.knows(*content)? {
            // An import over IMAP may have given this folder a copy with the other line endings.
            let Some(path) = mail.folders.first() else { return Ok(false) };
            let folder = self.target.destination(path);
            if !self.known.is_in(*content, folder)? {
                let other = forms::with_other_endings(&mail.content);
                if self.known.is_in(content_of(&other), folder)? {
                    (*content, mail.content) = (content_of(&other), other);
                }
            }
            return Ok(false);
        }
        let known = match has_any {
            true => forms::find(mail, |form| self.known.knows(content_of(form)))?,
            false => None,
        };
        let Some(form) = known.or_else(|| forms::as_served(mail)) else {
            let may_differ = || self.had_mbox || forms::has_flags(&mail.content);
            return Ok(has_any && mail.is_from_mbox && may_differ());
        };
        (*content, mail.content) = (content_of(&form), form);
        Ok(false)
    }

    async fn match_essence(
        &mut self,
        mail: &mut Mail,
        content: &mut Content,
    ) -> anyhow::Result<()> {
        let Import { client, address, .. } = *self.import;
        let essences = match &mut self.essences {
            Some(essences) => essences,
            unread => unread.insert(Essences::read(client, address).await?),
        };
        let form = essences.find(client, address, &mail.content).await?;
        // Two messages of this run that differ in their flags stay two.
        if let Some(form) = form
            && self.known.knows(content_of(&form))?
        {
            (*content, mail.content) = (content_of(&form), form);
        }
        Ok(())
    }

    fn take(&mut self, item: Item, content: Content, progress: &dyn Fn(Event)) -> io::Result<()> {
        let Item::Mail(mail, holder) = item else {
            note(&mut self.report, item);
            return Ok(());
        };
        progress(Event::Read(mail.weight));
        self.report.in_source += 1;
        if mail.is_from_mbox && self.known.knows_any() && !self.known.knows(content)? {
            let essence = content_of(&forms::essence(&mail.content));
            for _ in &mail.folders {
                self.known.inherit_deletion(essence, content)?;
            }
        }
        self.choose(*mail, content, holder)
    }

    /// Decides what becomes of a mail in each of its folders. The first one gives it its outcome, and
    /// the others get copies.
    fn choose(&mut self, mail: Mail, content: Content, holder: u32) -> io::Result<()> {
        let (size, mut stored) = (mail.content.len(), None);
        for (place, path) in mail.folders.iter().enumerate() {
            let (to, counts) = (self.target.destination(path), place == 0);
            match self.known.choose(content, to, holder)? {
                Choice::Store(nth) if counts => {
                    stored = Some((to, nth));
                    continue;
                }
                Choice::Store(nth) | Choice::Elsewhere(nth) => {
                    let (origin, position) = (mail.origin.clone(), self.report.in_source);
                    let mail = Elsewhere { from: 0, to, nth, position, content, counts, origin };
                    mail.add_to(&mut self.elsewhere)?;
                }
                Choice::There => self.report.already_there += u64::from(counts),
                Choice::Deleted => self.report.deleted += u64::from(counts),
            }
            self.batches.add(to, size, None);
        }
        let Some((folder, nth)) = stored else { return Ok(()) };
        if mail.folders.len() > 1 {
            self.known.stores(content, folder)?;
        }
        match (self.import.mode, &self.full) {
            (_, Some(why)) => self.report.skip(mail.origin, why.clone()),
            (Mode::Verify, _) => self.report.skip(mail.origin, missing(&self.target.path(folder))),
            (Mode::Plan, _) => self.report.store(&self.target.path(folder), size),
            (Mode::Import, _) => {
                self.batches.add(folder, size, Some(Wanted::new(mail, content).nth(nth)))
            }
        }
        Ok(())
    }

    fn account(&mut self, sent: Sent) -> Result {
        let folder = self.target.path(sent.folder);
        // Without it, a mail that is deleted later comes back by a repetition: no reason to stop.
        let _ = self.brought.add(sent.stored.iter().map(|(content, _)| *content));
        let _ = self.brought.add_essences(&sent.essences);
        sent.stored.into_iter().for_each(|(_, size)| self.report.store(&folder, size));
        self.report.renumbered.extend(sent.is_renumbered.then_some(folder));
        self.report.already_there += sent.there;
        self.report.deleted += sent.gone;
        self.report.adapted.extend(sent.adapted);
        sent.failed.into_iter().for_each(|(origin, why)| self.report.skip(origin, why));
        self.full = self.full.take().or(sent.full);
        sent.stopped.map_or(Ok(()), |error| Err(self.import.failed(&error)))
    }

    /// Notes what folders are for, before they are made.
    fn know(&mut self, folders: &[(Vec<String>, FolderFacts)]) {
        for (path, facts) in folders {
            let number = self.target.number(path);
            if let Some(special_use) =
                facts.special_use.as_deref().and_then(SpecialUse::from_str_name)
            {
                self.target.is_for(number, special_use);
            }
            if facts.subscribed == Some(false) {
                self.target.hide(number);
            }
        }
    }

    /// Makes those without mail, too.
    async fn make_folders(&mut self, folders: Vec<(Vec<String>, FolderFacts)>) -> Result {
        for (path, facts) in folders {
            let number = self.target.destination(&path);
            // A folder beside a shared one is made only for messages.
            if self.target.is_beside(number) {
                continue;
            }
            match self.folder_with(number, facts.numbers).await {
                Ok(_) => {}
                Err(error) if error.problem().is_none() => return Err(self.import.failed(&error)),
                Err(error) => {
                    self.report.fail(format!("folder {}", path.join("/")), error.to_string())
                }
            }
        }
        Ok(())
    }

    /// Gives each mail that was elsewhere its outcome.
    async fn settle(&mut self) -> Result {
        let mut wanted = Sorter::default();
        for mail in Elsewhere::all_of(std::mem::take(&mut self.elsewhere))? {
            let mail = mail?;
            match self.known.settle(mail.content)? {
                Settled::Moved => self.report.already_there += u64::from(mail.counts),
                Settled::Deleted => self.report.deleted += u64::from(mail.counts),
                Settled::CopyFrom(from) => Elsewhere { from, ..mail }.add_to(&mut wanted)?,
            }
        }
        let mut some: Vec<Elsewhere> = Vec::new();
        for mail in Elsewhere::all_of(wanted)? {
            let mail = mail?;
            let is_other = some.first().is_some_and(|first| first.route() != mail.route());
            if is_other || some.len() == LOOKED_UP_TOGETHER {
                self.copy(std::mem::take(&mut some)).await?;
            }
            some.push(mail);
        }
        self.copy(some).await
    }

    /// Copies mails that have the same route.
    async fn copy(&mut self, mails: Vec<Elsewhere>) -> Result {
        let Some((from, to, nth)) = mails.first().map(Elsewhere::route) else { return Ok(()) };
        let (path, mut done) = (self.target.path(to), HashMap::new());
        let mut why = missing(&path);
        match self.import.mode {
            Mode::Verify => {}
            Mode::Plan => done.extend(mails.iter().map(|mail| (mail.content, true))),
            Mode::Import => {
                let Import { client, address, .. } = *self.import;
                let turn = if nth > 1 { format!("{} {nth}", self.turn) } else { self.turn.clone() };
                let copied = async {
                    let (from, to) =
                        (self.target.folder(from).await?, self.target.folder(to).await?);
                    Copies { client, address, from, to, turn }.make(&mails, &mut done).await
                };
                match copied.await {
                    Ok(()) => {}
                    Err(error) if error.problem().is_none() => {
                        return Err(self.import.failed(&error));
                    }
                    Err(error) => why = format!("folder {path}: {error}"),
                }
                let _ = self.brought.add(done.iter().filter(|it| *it.1).map(|it| *it.0));
            }
        }
        for Elsewhere { content, counts, origin, .. } in mails {
            match (done.get(&content), counts) {
                (Some(true), true) => self.report.store(&path, 0),
                (Some(false), true) => self.report.already_there += 1,
                (Some(_), false) => {}
                (None, true) => self.report.skip(origin, why.clone()),
                (None, false) => self.report.fail(origin, why.clone()),
            }
        }
        Ok(())
    }
}

fn missing(folder: &str) -> String {
    format!("folder {folder} of the mailbox does not have it")
}
