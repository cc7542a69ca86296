//! Brings mails from files into a mailbox: with their folders, flags, dates and order, each once.
//!
//! A mail is there when the mailbox has it, so a repetition adds what is missing and nothing else. The requests
//! of two imports of one source have the same ids, so they do not double anything either: `batch.rs`.

pub mod batch;
pub mod brought;
pub mod exclusions;
pub mod keywords;
pub mod known;
pub mod mailbox;
mod names;
pub mod report;
mod roles;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use dag_api::limits::MESSAGE_BYTES_MAX;
use dag_client::v1::{Folder, SpecialUse};
use dag_client::{Client, Error};
use futures::stream::{FuturesUnordered, StreamExt as _};
use mail_files::{FolderFacts, Item, Kind, Mail, MailFile, Survey};
use tokio::sync::mpsc;

use self::batch::{Batches, Goal, Sent, Wanted};
use self::brought::Brought;
use self::known::{Choice, Content, Known, content_of};
use self::mailbox::Target;
pub use self::report::Report;
use crate::connect::failure;
use crate::failure::{Failure, Result};
use crate::mail::progress::Progress;

/// Mails that are read ahead.
const READ_AHEAD: usize = 16;
/// Batches that are on their way at the same time, each to another folder.
const FLYING: usize = 4;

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
    /// Nothing is changed.
    pub plan: bool,
    /// The mailbox's id; none: it would be made.
    pub mailbox: Option<String>,
    /// Where it is noted what came.
    pub records: &'a Path,
}

/// What the reading thread hands over.
struct Read {
    holder: u32,
    item: Item,
    content: Content,
}

/// A mail that another folder of the mailbox has.
struct Elsewhere {
    content: Content,
    /// Where the source has it.
    folder: u32,
    /// Where it came from, if it is not told yet what became of this mail.
    origin: Option<String>,
}

/// An import on its way.
struct Work<'a> {
    import: &'a Import<'a>,
    target: Target<'a>,
    known: Known,
    brought: Brought,
    batches: Batches,
    report: Report,
    elsewhere: Vec<Elsewhere>,
    /// Why nothing more can be stored.
    full: Option<String>,
    /// Distinguishes requests that are meant to store again what they stored before.
    turn: String,
}

impl Import<'_> {
    /// Brings in what a survey found. What cannot be read or stored ends nothing.
    pub async fn run(&self, found: Survey, progress: &Progress) -> Result<Report> {
        let begun = Instant::now();
        let mut known = Known::default();
        let target = match self.mailbox {
            Some(_) => Target::read(self.client, self.address, &mut known, !self.again).await?,
            None => Target::empty(self.client, self.address),
        };
        let mailbox = self.mailbox.as_deref().unwrap_or_default();
        let brought = Brought::of(self.records, self.address, mailbox);
        if !self.again {
            known.came(brought.read());
        }
        if let Some(last) = last_holder(&found.files) {
            known.ends_with(last);
        }
        let mut work = Work {
            import: self,
            target,
            known,
            brought,
            batches: Batches::new(self.together),
            report: Report { passed_over: found.passed_over, ..Report::default() },
            elsewhere: Vec::new(),
            full: None,
            turn: if self.again { uuid::Uuid::new_v4().to_string() } else { String::new() },
        };
        work.know(&found.folders);
        found.left_out.into_iter().for_each(|it| work.report.fail(it.origin, it.why));
        work.bring(read(found.files, self.kind), progress).await?;
        work.copy().await?;
        if !self.plan {
            work.make_folders(found.folders).await?;
        }
        progress.end();
        work.report.renumbered = work.target.renumbered();
        work.report.end(begun.elapsed(), work.target.made());
        Ok(work.report)
    }

    fn failed(&self, error: &Error) -> Failure {
        let what = format!("The import into mailbox {} did not finish.", self.address);
        failure(what, error)
            .next("run the same command again: messages already stored are not duplicated")
    }
}

/// The part of the source that all others come before.
fn last_holder(files: &[MailFile]) -> Option<u32> {
    let last = files.last()?.holder;
    let behind = files.iter().rev().take_while(|file| file.holder == last).count();
    let all = files.iter().filter(|file| file.holder == last).count();
    (behind == all).then_some(last)
}

/// Reads files in a thread of its own.
fn read(files: Vec<MailFile>, kind: Kind) -> mpsc::Receiver<Read> {
    let (sender, receiver) = mpsc::channel(READ_AHEAD);
    std::thread::spawn(move || {
        for file in files {
            let holder = file.holder;
            file.read(kind, MESSAGE_BYTES_MAX, |item| {
                let content = match &item {
                    Item::Mail(mail) => content_of(&mail.content),
                    _ => Content::default(),
                };
                sender.blocking_send(Read { holder, item, content }).is_ok()
            });
            if sender.is_closed() {
                return;
            }
        }
    });
    receiver
}

impl<'a> Work<'a> {
    async fn bring(&mut self, mut reads: mpsc::Receiver<Read>, progress: &Progress) -> Result {
        let (mut flying, mut busy, mut more) = (FuturesUnordered::new(), Vec::new(), true);
        let mut last = Instant::now();
        loop {
            while flying.len() < FLYING
                && let Some(batch) = self.batches.next(&busy)
            {
                match self.target.folder_with(batch.folder, batch.numbers()).await {
                    Ok((folder, keeps_uids)) => {
                        busy.push(batch.folder);
                        flying.push(batch.send(self.goal(folder, keeps_uids)));
                    }
                    Err(error) if error.problem().is_none() => {
                        return Err(self.import.failed(&error));
                    }
                    Err(error) => {
                        let why = format!("folder {}: {error}", self.target.path(batch.folder));
                        batch.origins().for_each(|it| self.report.fail(it.to_owned(), why.clone()));
                    }
                }
            }
            if !more && flying.is_empty() {
                return Ok(());
            }
            tokio::select! {
                read = reads.recv(), if more && !self.batches.is_waiting() => match read {
                    Some(read) => self.take(read, progress),
                    None => {
                        more = false;
                        self.batches.close_all();
                    }
                },
                Some(sent) = flying.next() => {
                    self.report.gap(std::mem::replace(&mut last, Instant::now()).elapsed());
                    busy.retain(|folder| *folder != sent.folder);
                    self.account(sent)?;
                    progress.tell(self.report.stored + self.report.already_there);
                }
            }
        }
    }

    fn goal(&self, folder: Folder, keeps_uids: bool) -> Goal<'a> {
        let Import { client, address, .. } = self.import;
        Goal { client, address, folder, keeps_uids, turn: self.turn.clone() }
    }

    fn take(&mut self, read: Read, progress: &Progress) {
        let Read { holder, item, content } = read;
        match item {
            Item::PassedOver => self.report.passed_over += 1,
            Item::LeftOut(left_out) => self.report.fail(left_out.origin, left_out.why),
            Item::Mail(mail) => {
                progress.add(mail.weight);
                self.report.in_source += 1;
                self.choose(*mail, content, holder);
            }
        }
    }

    /// Decides what becomes of a mail in each of its folders. It counts once.
    fn choose(&mut self, mail: Mail, content: Content, holder: u32) {
        let size = mail.content.len();
        let (mut stored, several) = (None, mail.folders.len() > 1);
        for (place, path) in mail.folders.iter().enumerate() {
            let (folder, counts) = (self.target.number(path), place == 0);
            match self.known.choose(content, folder, holder, several) {
                Choice::Store => {
                    stored = Some(folder);
                    continue;
                }
                Choice::Elsewhere => {
                    let origin = counts.then(|| mail.origin.clone());
                    self.elsewhere.push(Elsewhere { content, folder, origin });
                }
                Choice::There => self.report.already_there += u64::from(counts),
                Choice::Deleted => self.report.deleted += u64::from(counts),
            }
            self.batches.add(folder, size, None);
        }
        let Some(folder) = stored else { return };
        if let Some(why) = &self.full {
            self.report.fail(mail.origin, why.clone());
        } else if self.import.plan {
            self.report.store(&self.target.path(folder), size);
        } else {
            self.batches.add(folder, size, Some(Wanted::new(mail, content)));
        }
    }

    fn account(&mut self, sent: Sent) -> Result {
        let folder = self.target.path(sent.folder);
        // Without it, a mail that is deleted later comes back by a repetition: no reason to stop.
        let _ = self.brought.add(sent.stored.iter().map(|(content, _)| *content));
        sent.stored.into_iter().for_each(|(_, size)| self.report.store(&folder, size));
        self.report.already_there += sent.there;
        self.report.deleted += sent.gone;
        sent.failed.into_iter().for_each(|(origin, why)| self.report.fail(origin, why));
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
            let number = self.target.number(&path);
            match self.target.folder_with(number, facts.numbers).await {
                Ok(_) => {}
                Err(error) if error.problem().is_none() => return Err(self.import.failed(&error)),
                Err(error) => {
                    self.report.fail(format!("folder {}", path.join("/")), error.to_string())
                }
            }
        }
        Ok(())
    }

    /// Gives the mails that the source has in several folders their other places. What is elsewhere for another
    /// reason was moved there by somebody.
    async fn copy(&mut self) -> Result {
        let mut wanted: BTreeMap<(u32, u32), Vec<Elsewhere>> = BTreeMap::new();
        for mail in std::mem::take(&mut self.elsewhere) {
            match self.known.belongs(mail.content) {
                Some(place) if place != mail.folder => {
                    wanted.entry((place, mail.folder)).or_default().push(mail);
                }
                _ => self.report.already_there += u64::from(mail.origin.is_some()),
            }
        }
        for ((from, to), mails) in wanted {
            let path = self.target.path(to);
            let contents: Vec<Content> = mails.iter().map(|mail| mail.content).collect();
            let copied = match self.import.plan {
                true => Ok(contents.into_iter().map(|content| (content, true)).collect()),
                false => self.target.copy(from, to, &contents).await,
            };
            let copied = copied.map_err(|error| self.import.failed(&error))?;
            for (content, origin) in
                mails.into_iter().filter_map(|it| Some((it.content, it.origin?)))
            {
                match copied.get(&content) {
                    Some(true) => self.report.store(&path, 0),
                    Some(false) => self.report.already_there += 1,
                    None => self
                        .report
                        .fail(origin, "an identical message could not be stored".to_owned()),
                }
            }
        }
        Ok(())
    }
}
