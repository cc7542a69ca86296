//! The state of a connection after its login.

use dag_client::Client;
use dag_client::v1::{Folder, FolderPosition, SyncFolderResponse};
use imap_state::{FolderView, LAST, Ranges};

use super::code::Code;
use super::command::Set;
use super::failure::{Failure, Result};
use super::keywords::Keywords;
use super::read_ahead::ReadAhead;
use crate::account::Account;
use crate::connection::Connection;
use crate::gateway::Gateway;
use crate::probe;

pub struct Session<'a> {
    pub gateway: &'a Gateway,
    pub connection: &'a mut Connection,
    /// In the mailbox of the selected folder. A command that names a folder locates its own.
    pub account: Account<'a>,
    pub selected: Option<Selected>,
    pub is_rev2: bool,
    pub has_condstore: bool,
    pub has_qresync: bool,
    pub is_compressed: bool,
    /// This command has changed messages, and may not end with NO any more.
    pub has_changed: bool,
    /// This command has seen that the folder has no news.
    pub is_current: bool,
    /// What the response to this command's last change has said about the selected folder.
    pub news: Option<Box<SyncFolderResponse>>,
    /// The messages that this command needed to read, and that are damaged.
    damaged: Ranges,
    /// The connection's count of arrivals when a barrier was last required.
    barrier_arrivals: Option<u64>,
}

#[derive(Default)]
pub struct Selected {
    pub folder: Folder,
    pub view: FolderView,
    pub read_only: bool,
    /// The mailbox's MODSEQ at the last update.
    pub modseq: u64,
    /// The client was told of everything up to here, expunges too.
    pub told_modseq: u64,
    /// The last update replaced the whole folder, as it does after a site failover.
    pub was_reloaded: bool,
    /// MODSEQs of own changes, of which the client knows.
    pub own_modseqs: Vec<u64>,
    /// The messages that this session has flagged as `\Deleted` since its last EXPUNGE.
    pub flagged_deleted: Ranges,
    pub keywords: Keywords,
    /// `$` (RFC 5182).
    pub saved: Ranges,
    pub read_ahead: ReadAhead,
}

impl<'a> Session<'a> {
    pub fn new(gateway: &'a Gateway, connection: &'a mut Connection, account: Account<'a>) -> Self {
        Self {
            gateway,
            connection,
            account,
            selected: None,
            is_rev2: false,
            has_condstore: false,
            has_qresync: false,
            is_compressed: false,
            has_changed: false,
            is_current: false,
            news: None,
            damaged: Ranges::default(),
            barrier_arrivals: None,
        }
    }

    /// Ensures that the command which has just been read sees everything that was acknowledged before it was sent.
    /// Pipelined commands share the barrier of an earlier one if they had arrived before that one started.
    pub fn start_command(&mut self) {
        (self.has_changed, self.is_current, self.damaged) = (false, false, Ranges::default());
        self.news = None;
        let arrivals = Some(self.connection.arrivals());
        if std::mem::replace(&mut self.barrier_arrivals, arrivals) != arrivals {
            self.account.require_barrier();
        }
    }

    /// The client for a change in this account's mailbox. The first change of a command asks for the news, which the
    /// caller keeps in [`Self::news`].
    pub fn changer(&mut self, account: &Account<'_>) -> Result<Client> {
        (self.news, self.is_current) = (None, false);
        let is_wanted = !self.has_changed && account.place.mailbox == self.account.place.mailbox;
        let client = account.writer()?;
        Ok(match self.selected.as_ref().filter(|_| is_wanted) {
            Some(Selected { folder, modseq, .. }) => client.with_news(FolderPosition {
                folder_id: folder.folder_id.clone(),
                uid_validity: folder.uid_validity,
                modseq: *modseq,
            }),
            None => client,
        })
    }

    /// Notes damaged messages of the selected folder, apart from those that the client does not know.
    pub fn note_damaged(&mut self, uids: impl IntoIterator<Item = u32>) {
        if let Some(Selected { view, .. }) = &self.selected {
            let known: Ranges = uids.into_iter().filter(|uid| view.uids().contains(*uid)).collect();
            if !known.is_empty() {
                self.damaged = self.damaged.union(&known);
            }
        }
    }

    /// Names the damaged messages that this command has met, if there are any.
    pub fn describe_damage(&self) -> Option<String> {
        const NAMED: usize = 10;
        let uids: Vec<String> = self.damaged.iter().map(|uid| uid.to_string()).collect();
        let listed = (!uids.is_empty()).then(|| units::show::listed(&uids, NAMED))?;
        Some(format!("damaged messages cannot be read: UID {listed}; contact your administrator"))
    }

    /// Adds the barriers since the last call to the metrics.
    pub fn count_barriers(&self) {
        let count = self.account.client.take_barrier_count();
        if !probe::is_place(self.account.place) {
            self.gateway.metrics.read_barriers.inc_by(count);
        }
    }

    /// Saves the call for news if a listing shows that the selected folder has not changed.
    pub fn note_listed(&mut self, account: &Account<'_>, folder: &Folder) {
        let state = |it: &Folder| (it.uid_validity, it.highest_modseq);
        self.is_current |= account.sharer().is_none()
            && self.is_selected(account, folder)
            && self.selected.as_ref().is_some_and(|it| state(&it.folder) == state(folder));
    }

    pub fn selected(&mut self) -> Result<&mut Selected> {
        self.selected.as_mut().ok_or_else(|| Failure::bad("no folder is selected"))
    }

    /// The selected folder, to be changed.
    pub fn writable(&mut self) -> Result<Folder> {
        let selected = self.selected()?;
        (!selected.read_only)
            .then(|| selected.folder.clone())
            .ok_or_else(|| Failure::no(Code::NoPerm, "the folder is open read-only"))
    }

    /// The UIDs of a set, in which each sequence number has to name a message (RFC 9051 9, `seq-number`).
    pub fn resolve(&mut self, set: &Set) -> Result<Ranges> {
        let selected = self.selected()?;
        // Programs send `1:*` to an empty folder.
        let is_beyond = |&(first, last): &(u32, u32)| {
            (first, last) != (1, LAST) && first.max(last) > selected.view.exists()
        };
        if !set.by_uid && set.ranges.iter().any(is_beyond) {
            return Err(Failure::bad("invalid message number"));
        }
        Ok(selected.named(set))
    }

    /// The first use of a MODSEQ turns them on (RFC 7162 3.1).
    pub fn use_condstore(&mut self) {
        if let (false, Some(selected)) =
            (std::mem::replace(&mut self.has_condstore, true), &self.selected)
        {
            self.connection
                .line(format_args!("* OK [HIGHESTMODSEQ {}] known", selected.told_modseq));
        }
    }
}

impl Selected {
    /// The UIDs of those messages of a set that there are.
    pub fn named(&self, set: &Set) -> Ranges {
        let named = if set.by_uid {
            self.view.by_uids(&set.ranges)
        } else {
            self.view.by_numbers(&set.ranges)
        };
        if set.has_saved { named.union(&self.saved.intersection(self.view.uids())) } else { named }
    }

    /// Messages as an answer names them.
    pub fn shown(&self, uids: Ranges, by_uid: bool) -> Ranges {
        if by_uid { uids } else { self.view.numbers(&uids) }
    }
}
