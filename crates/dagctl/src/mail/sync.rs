//! Brings an account of an IMAP server into a mailbox, and what changed there since with each further run.
//!
//! First all folders are listed and compared (`merge.rs`), so that it is known what there is to do. Then the new
//! mails come in. What was deleted or moved there is deleted here at the very end, and only if all new mails came
//! in: a mail that was moved must be in its new place first.

mod folder;
mod merge;
mod record;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dag_client::Client;
use dag_client::v1::SpecialUse;
use mail_imap::{Error, Fingerprint, Folder, Listing, Login, Role, Server, Session};

use self::folder::Task;
use self::record::Record;
use crate::connect::failure;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::mail::import::Report;
use crate::mail::import::brought::record as record_of;
use crate::mail::import::mailbox::Target;
use crate::mail::progress::Progress;

/// How often a run goes on after the connection to the server was lost, unless it gets further each time.
const ATTEMPTS: u32 = 5;
const PAUSE: Duration = Duration::from_secs(2);

/// An account, and the mailbox that gets its mail.
pub struct Sync<'a> {
    /// Connected to the DAG.
    pub client: &'a Client,
    /// Whose mailbox.
    pub address: &'a str,
    /// Its id; none where it would be made.
    pub mailbox: Option<String>,
    /// Where the mail is.
    pub server: &'a Server,
    /// The one certificate to be trusted.
    pub known: Option<Fingerprint>,
    /// Who reads there.
    pub login: &'a Login,
    /// Where it is noted what was brought.
    pub records: &'a Path,
    /// Mails of one request.
    pub together: usize,
    /// What was deleted in the mailbox comes back.
    pub again: bool,
    /// Nothing is changed.
    pub plan: bool,
}

/// Why a run does not go on.
enum Stop {
    /// The other server, or the way there.
    Server(Error),
    /// The DAG, or the record.
    Here(Failure),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Server(error)
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Here(failure)
    }
}

impl From<std::io::Error> for Stop {
    fn from(error: std::io::Error) -> Self {
        let what = "Cannot update the record of imported messages.";
        Self::Here(Failure::new(Exit::Failed, what).why(error))
    }
}

impl From<dag_client::Error> for Stop {
    fn from(error: dag_client::Error) -> Self {
        let failure = failure("The import did not finish.", &error);
        Self::Here(
            failure.next("run the same command again: messages already stored are not duplicated"),
        )
    }
}

impl Sync<'_> {
    /// Makes the mailbox as the account is, as far as nobody changed it here.
    pub async fn run(&self, lively: bool) -> Result<Report> {
        let begun = Instant::now();
        let (mut report, mut left) = (Report::default(), ATTEMPTS);
        loop {
            let before = report.stored;
            match self.pass(&mut report, lively).await {
                Ok(folders_made) => {
                    report.end(begun.elapsed(), folders_made);
                    return Ok(report);
                }
                Err(Stop::Here(failure)) => return Err(failure),
                Err(Stop::Server(error)) => {
                    left = if report.stored > before { ATTEMPTS } else { left - 1 };
                    if !error.is_passing() || left == 0 {
                        return Err(self.cannot_read(&error));
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Logs in, and nothing else.
    pub async fn check(&self) -> Result {
        let session = Session::open(self.server, self.known, self.login).await;
        session.map_err(|error| self.cannot_read(&error))?.close().await;
        Ok(())
    }

    fn cannot_read(&self, error: &Error) -> Failure {
        let what = format!("Cannot read the mail of {}.", self.login.user);
        let failure = Failure::new(Exit::Failed, what).why(error);
        match error {
            Error::Certificate { shown: Some(shown), .. } => failure
                .why(
                    "if this is the server's own certificate, trust it by its fingerprint; to \
                     check it, run `openssl x509 -noout -fingerprint -sha256 -in FILE` on the \
                     server",
                )
                .next(format!("run the same command with --fingerprint {shown}")),
            Error::Login { .. } => {
                failure.next("run the same command with the correct password, or with --login NAME")
            }
            error if error.is_passing() => failure
                .next("run the same command again: messages already stored are not duplicated"),
            _ => failure,
        }
    }

    /// One file for each account and mailbox.
    fn record(&self) -> PathBuf {
        let account = format!("{} at {}", self.login.user, self.server);
        record_of(self.records, self.address, &account).with_extension("jsonl")
    }

    async fn pass(&self, report: &mut Report, lively: bool) -> Result<u64, Stop> {
        let mut session = Session::open(self.server, self.known, self.login).await?;
        let mut target = match self.mailbox {
            Some(_) => Target::open(self.client, self.address).await?,
            None => Target::empty(self.client, self.address),
        };
        let mailbox = self.mailbox.clone().unwrap_or_default();
        let source = format!("{} at {}", self.login.user, self.server);
        let mut record = match self.plan {
            true => Record::look(&self.record(), &mailbox)?,
            false => Record::open(&self.record(), &mailbox, &source)?,
        };

        let earlier = report.stored;
        *report = Report {
            stored: report.stored,
            bytes: report.bytes,
            folders: std::mem::take(&mut report.folders),
            changed: report.changed,
            removed: report.removed,
            longest_gap_ms: report.longest_gap_ms,
            ..Report::default()
        };
        let mut tasks = Vec::new();
        for (folder, listing) in listed(&mut session).await? {
            report.in_source += listing.mails.len() as u64;
            let number = target.number(&path(&folder, &record));
            if let Some(role) = folder.role {
                target.is_for(number, special_use(role));
            }
            if !folder.subscribed {
                target.hide(number);
            }
            tasks.push(self.compare(folder, listing, number, &mut target, &mut record).await?);
        }
        tasks.extend(self.vanished(&tasks, &mut session, &mut target, &mut record).await?);
        let progress = Progress::new(tasks.iter().map(Task::bytes).sum(), lively);
        for task in &mut tasks {
            self.bring(task, &mut session, &mut record, report, &progress).await?;
            self.mark(task, &mut record, report).await?;
        }
        progress.end();
        report.already_there = report.already_there.saturating_sub(earlier);
        for task in &tasks {
            self.remove(task, &mut record, report).await?;
        }
        session.close().await;
        report.renumbered = target.renumbered();
        Ok(target.made())
    }
}

/// The folder of the mailbox that a folder of the server has, or gets.
fn path(folder: &Folder, record: &Record) -> Vec<String> {
    match record.folder(&folder.name) {
        Some(known) => known.path.clone(),
        // A mail that is in no other folder was put away.
        None if folder.role == Some(Role::All) => vec!["Archive".to_owned()],
        None => folder.path.clone(),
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

/// Lists all folders. Of one that shows every mail of the account, what no other folder has.
async fn listed(session: &mut Session) -> Result<Vec<(Folder, Listing)>, Error> {
    let mut folders = session.folders().await?;
    folders.retain(|folder| folder.role != Some(Role::Flagged));
    folders.sort_by_key(|folder| folder.role == Some(Role::All));
    let shows_all = folders.iter().any(|folder| folder.role == Some(Role::All));
    let (mut seen, mut all) = (HashSet::new(), Vec::new());
    for folder in folders {
        let mut listing = session.open_folder(&folder, shows_all).await?;
        if folder.role == Some(Role::All) {
            listing.mails.retain(|_, mail| {
                mail.message_id.is_none() || !seen.contains(&(mail.message_id.clone(), mail.size))
            });
        } else if shows_all {
            seen.extend(listing.mails.values().map(|mail| (mail.message_id.clone(), mail.size)));
        }
        all.push((folder, listing));
    }
    Ok(all)
}
