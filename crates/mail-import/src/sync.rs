//! Brings an account of an IMAP server into a mailbox, and what changed there since with each further run.
//!
//! A run works in rounds. Each round asks for the state of every folder and visits those that differ
//! from their last visit. A round that finds no difference proves that the books describe the
//! account as it was at one moment, so no message has slipped from one folder into another unseen.
//! Only then, and only if nothing was skipped, is anything deleted here.

mod body;
mod folder;
mod from_files;
mod holdings;
mod listing;
mod merge;
mod record;
mod removal;
mod spill;
mod transfer;
mod verify;
mod visit;

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::time::Instant;

use dag_admin::connect::failure;
use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};
use dag_client::Client;
use dag_client::v1::SpecialUse;

use self::from_files::FromFiles;
use self::listing::Sightings;
use self::record::Record;
use self::verify::MovedMessages;
use crate::belongings::{Belongings, WHOLE_USER};
use crate::imap::{Account, Error, Folder, Ports, Role, State};
use crate::import::brought::record as record_of;
use crate::import::exclusions::Exclusions;
use crate::import::mailbox::Target;
use crate::import::report::{Ignored, Mode, Report};
use crate::import::subscriptions::{Subscriber, Subscriptions};

/// The most rounds in which folders are visited.
const ROUNDS_MAX: u32 = 4;

/// An account, and the mailbox that gets its mail.
pub struct Sync<'a> {
    /// Connected to the DAG.
    pub client: &'a Client,
    /// Whose mailbox.
    pub address: &'a str,
    /// Its id; none where it would be made.
    pub mailbox: Option<String>,
    /// The login and the server, which identify the record.
    pub source: String,
    /// Where it is noted what was brought.
    pub records: &'a Path,
    /// Mails of one request.
    pub together: usize,
    /// What was deleted in the mailbox comes back.
    pub again: bool,
    /// The kind of run.
    pub mode: Mode,
    /// The folders that are left out.
    pub exclusions: &'a Exclusions,
    /// The operator has confirmed so many deletions.
    pub allowed_deletions: u64,
    /// The server's sizes are only estimates.
    pub ignores_sizes: bool,
    /// With these, the report gets the user's belongings.
    pub whole_user: Option<Ports>,
    /// Counts the messages.
    pub progress: &'a dyn Fn(Event),
}

/// The progress of a run.
#[derive(Debug, Clone, Copy)]
pub enum Event {
    /// This many more messages are to be processed.
    Expected(u64),
    /// This many more messages have been processed.
    Processed(u64),
}

/// A failure of the DAG or of the record. Failures of the other server go into the report instead.
struct Stop(Failure);

impl From<std::io::Error> for Stop {
    fn from(error: std::io::Error) -> Self {
        let what = "Cannot update the record of imported messages.";
        Self(Failure::new(Exit::Failed, what).why(error))
    }
}

impl From<dag_client::Error> for Stop {
    fn from(error: dag_client::Error) -> Self {
        let failure = failure("The import did not finish.", &error);
        Self(failure.next("run the same command again: messages already stored are not duplicated"))
    }
}

/// What the server says about a folder.
#[derive(Debug, Clone)]
enum Condition {
    Present(State),
    /// A complete list lacks it, and the server denies it when asked by name.
    Absent,
    Unreadable(Error),
}

impl Condition {
    fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Present(one), Self::Present(other)) => one.has_messages_of(other),
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }
}

/// The result of the latest visit to a folder.
struct Visit {
    folder: Folder,
    condition: Condition,
    /// The number of its listing.
    number: u32,
    books: Report,
    /// The UIDs there of the messages to be deleted here.
    removals: Vec<u32>,
    /// How many messages stay here although the server no longer has them. The record has forgotten them.
    left_behind: u64,
    /// It lacks messages that came from files, whose outcomes depend on all other folders.
    depends_on_others: bool,
}

/// A run in progress.
struct Run<'a> {
    sync: &'a Sync<'a>,
    target: Target<'a>,
    record: Record,
    /// By the names of the folders there.
    visits: BTreeMap<String, Visit>,
    listings: u32,
    /// Present if the account has views.
    sightings: Option<Sightings>,
    moved: MovedMessages,
    from_files: FromFiles,
    /// Those of the latest list of folders.
    subscriptions: Subscriptions,
    /// What concerns no visited folder.
    report: Report,
}

impl Sync<'_> {
    /// Makes the mailbox as the account is, as far as nobody changed it here.
    pub async fn run(&self, account: &mut Account<'_>) -> Result<Report> {
        self.try_run(account).await.map_err(|Stop(failure)| failure)
    }

    async fn try_run(&self, account: &mut Account<'_>) -> Result<Report, Stop> {
        let begun = Instant::now();
        let path = record_of(self.records, self.address, &self.source).with_extension("jsonl");
        let mailbox = self.mailbox.as_deref().unwrap_or_default();
        let mut run = Run {
            sync: self,
            target: match self.mailbox {
                Some(_) => Target::open(self.client, self.address).await?,
                None => Target::empty(self.client, self.address),
            },
            record: match self.mode {
                Mode::Import => Record::open(&path, mailbox, &self.source)?,
                Mode::Plan | Mode::Verify => Record::look(&path, mailbox)?,
            },
            visits: BTreeMap::new(),
            listings: 0,
            sightings: None,
            moved: MovedMessages::default(),
            from_files: FromFiles::default(),
            subscriptions: Subscriptions::default(),
            report: Report::default(),
        };
        run.rounds(account).await?;
        if let Some(ports) = self.whole_user {
            let present =
                run.visits.values().filter(|it| matches!(it.condition, Condition::Present(_)));
            let folders = Vec::from_iter(present.map(|it| it.folder.clone()));
            let placed = |folder| {
                let number = run.number(&folder);
                (folder, run.target.levels(number).to_vec())
            };
            let found = account.belongings(folders.into_iter().map(placed).collect(), ports).await;
            run.report.belongings = Some(Belongings { source: self.source.clone(), ..found });
            run.subscriptions.are_verified = true;
        }
        let Run { mut target, mut record, visits, subscriptions, mut report, .. } = run;
        let mut removals = Vec::new();
        for (name, visit) in visits {
            report.add_folder(visit.books);
            removals.push((name, visit.removals));
        }
        self.remove(&removals, &mut record, &mut report).await?;
        record.flush()?;
        let Self { client, address, records, mode, .. } = *self;
        let (mailbox, source) = (self.mailbox.as_deref(), self.source.as_str());
        let excludes = &|path: &[String]| self.exclusions.contains(path);
        let subscriber = Subscriber { client, address, mailbox, records, source, mode, excludes };
        subscriber.follow(&subscriptions, &mut report).await?;
        target.doubt_empty_source(self.mode, &mut report);
        target.finish(&mut report).await?;
        report.end(begun.elapsed(), target.made());
        Ok(report)
    }
}

impl Run<'_> {
    async fn rounds(&mut self, account: &mut Account<'_>) -> Result<(), Stop> {
        self.from_files.is_first_run = self.record.folders().is_empty();
        for round in 0..=ROUNDS_MAX {
            let (changed, error) = self.changed_folders(account).await?;
            if changed.is_empty() || round == ROUNDS_MAX {
                if let Some(error) = error {
                    self.report.fail("the list of folders".to_owned(), error.to_string());
                }
                for (folder, _) in changed {
                    let why = "it kept changing on the server during the run".to_owned();
                    self.report.fail(format!("folder {}", folder.path.join("/")), why);
                }
                break;
            }
            for (_, condition) in &changed {
                if let Condition::Present(state) = condition {
                    (self.sync.progress)(Event::Expected(state.exists.into()));
                }
            }
            self.moved = MovedMessages::default();
            self.from_files = std::mem::take(&mut self.from_files).read(self.sync)?;
            for (folder, condition) in changed {
                self.visit(account, folder, condition).await?;
            }
            self.revisit(account).await?;
        }
        Ok(())
    }

    /// Visits the folders again that had to wait for all others.
    async fn revisit(&mut self, account: &mut Account<'_>) -> Result<(), Stop> {
        let waiting = self.visits.values().filter(|visit| visit.depends_on_others);
        let waiting: Vec<_> = waiting.map(|it| (it.folder.clone(), it.condition.clone())).collect();
        if waiting.is_empty() {
            return Ok(());
        }
        self.moved = MovedMessages::default();
        self.from_files.settle(self.sync, &mut self.record).await?;
        for (folder, condition) in waiting {
            if let Condition::Present(state) = &condition {
                (self.sync.progress)(Event::Expected(state.exists.into()));
            }
            let name = folder.name.clone();
            self.visit(account, folder, condition.clone()).await?;
            // The next round must notice a change between the two visits, since views depend on it.
            self.visits.entry(name).and_modify(|visit| visit.condition = condition);
        }
        Ok(())
    }

    /// The folders that need a visit, views last, and the reason if the list may lack some.
    async fn changed_folders(
        &mut self,
        account: &mut Account<'_>,
    ) -> Result<(Vec<(Folder, Condition)>, Option<Error>), Stop> {
        let list = account.folders().await;
        let listed: HashSet<String> =
            list.personal.iter().chain(&list.other).map(|folder| folder.name.clone()).collect();
        for folder in list.other {
            self.report.ignore_folder(Ignored::OtherNamespace, folder.path.join("/"));
        }
        let mut folders = list.personal;
        folders.extend(self.unlisted(&listed, list.error.is_none())?);
        folders.retain(|folder| self.admit(folder));
        self.subscriptions = Subscriptions::default();
        if let Some(names) = list.subscribed_names {
            self.subscriptions.names.extend(names);
            for folder in folders.iter().filter(|it| it.subscribed && listed.contains(&it.name)) {
                let number = self.number(folder);
                self.subscriptions.folders.insert(self.target.levels(number).to_vec());
            }
        }
        let features = [
            (list.has_rights, "folder rights"),
            (list.has_quotas, "quotas"),
            (true, "Sieve scripts"),
        ];
        let skipped = features.into_iter().filter(|it| it.0 && self.sync.whole_user.is_none());
        let why = format!("any that the user has are not imported; {WHOLE_USER}");
        self.report.not_applied = skipped.map(|(_, what)| (what.to_owned(), why.clone())).collect();
        folders.sort_by_key(|folder| (folder.is_view(), folder.role == Some(Role::Flagged)));
        if folders.iter().any(Folder::is_view) {
            self.sightings.get_or_insert_default();
        }
        let states = account.survey(&folders).await;
        let mut changed = Vec::new();
        for (folder, state) in folders.into_iter().zip(states) {
            let may_be_gone = list.error.is_none() && !listed.contains(&folder.name);
            let condition = match state {
                Ok(state) => Condition::Present(state),
                Err(error) if may_be_gone && error.may_mean_absence() => Condition::Absent,
                Err(error) => Condition::Unreadable(error),
            };
            let last = self.visits.get(&folder.name);
            // What a view adds depends on all other folders.
            let is_outdated = folder.is_view() && !changed.is_empty();
            if is_outdated || !last.is_some_and(|visit| visit.condition.is_like(&condition)) {
                changed.push((folder, condition));
            }
        }
        Ok((changed, list.error))
    }

    /// The folders that the list lacks, although this run or an earlier one has seen them.
    fn unlisted(
        &mut self,
        listed: &HashSet<String>,
        is_complete: bool,
    ) -> Result<Vec<Folder>, Stop> {
        let visited = self.visits.values().filter(|visit| !listed.contains(&visit.folder.name));
        let mut folders: Vec<Folder> = visited.map(|visit| visit.folder.clone()).collect();
        let is_new = |name: &String| !listed.contains(name) && !self.visits.contains_key(name);
        let recorded = self.record.folders().iter().filter(|(name, _)| is_complete && is_new(name));
        let recorded: Vec<Folder> =
            recorded.map(|(name, known)| Folder::remembered(name, known.path.clone())).collect();
        for folder in recorded {
            if self.record.next(&mut self.record.cursor(&folder.name))?.is_some() {
                folders.push(folder);
            }
        }
        Ok(folders)
    }

    /// Tells the target about a folder. Returns false if the folder is excluded.
    fn admit(&mut self, folder: &Folder) -> bool {
        let names = [folder.path.as_slice(), std::slice::from_ref(&folder.name)];
        if names.iter().any(|path| self.sync.exclusions.contains(path)) {
            self.report.ignore_folder(Ignored::Excluded, folder.path.join("/"));
            return false;
        }
        let number = self.number(folder);
        if let Some(role) = folder.role {
            self.target.is_for(number, special_use(role));
        }
        if !folder.subscribed {
            self.target.hide(number);
        }
        true
    }

    /// The folder of the mailbox that a folder of the server has, or gets.
    fn number(&mut self, folder: &Folder) -> u32 {
        match self.record.folders().get(&folder.name) {
            // Its user may have renamed it here. Renaming the INBOX only empties it.
            Some(known) => match self.target.number_by_id(&known.here) {
                Some(number) if known.path != [crate::files::INBOX] => number,
                _ => self.target.number(&known.path),
            },
            // A mail that is in no other folder was put away.
            None if folder.role == Some(Role::All) => self.target.number(&["Archive".to_owned()]),
            None => self.target.number(&folder.path),
        }
    }
}

fn special_use(role: Role) -> SpecialUse {
    match role {
        Role::Sent => SpecialUse::Sent,
        Role::Drafts => SpecialUse::Drafts,
        Role::Trash => SpecialUse::Trash,
        Role::Junk => SpecialUse::Junk,
        Role::Archive | Role::All => SpecialUse::Archive,
        Role::Flagged => SpecialUse::Unspecified,
    }
}
