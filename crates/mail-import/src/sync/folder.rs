//! One folder of an account: compares its listing with the mailbox and the record, and gives each
//! listed message one outcome.

use std::collections::HashMap;

use dag_api::limits::{MESSAGE_BYTES_MAX, MESSAGES_PER_CALL_MAX};
use dag_client::v1::{self, FlagOperation, UidSet};

use super::body::{is_far_below, too_large};
use super::from_files::FromFiles;
use super::holdings::{Digest, Digests, Held, Holdings, essence_of};
use super::listing::{Entries, Entry};
use super::merge::{FlagsId, Marking, Pair, Parting};
use super::record::Record;
use super::spill::Cursor;
use super::{Event, Stop, Sync};
use crate::imap::{Folder, State};
use crate::import::essences::fetch;
use crate::import::keywords;
use crate::import::report::{Mode, Report};

/// The work on one listing of a folder.
pub struct Task<'t> {
    pub sync: &'t Sync<'t>,
    pub record: &'t mut Record,
    /// The folder of the server.
    pub folder: &'t Folder,
    /// Its state when it was listed.
    pub state: State,
    /// The folder of the mailbox. It has no id if it does not exist.
    pub here: v1::Folder,
    /// Its path in the mailbox.
    pub path: String,
    /// It has the UIDs of the server.
    pub keeps_uids: bool,
    /// The listed messages that have no outcome yet.
    pub entries: Entries,
    pub holdings: Holdings,
    pub books: &'t mut Report,
    /// Messages that are to get other flags, by their flags there and here.
    pub markings: HashMap<(FlagsId, FlagsId), Vec<(u32, Pair)>>,
    pub from_files: &'t mut FromFiles,
    /// The folder lacks a message that came from files.
    pub depends_on_others: &'t mut bool,
}

impl Task<'_> {
    pub fn origin(&self, uid: u32) -> String {
        format!("{} UID {uid}", self.path)
    }

    /// The UIDs there of the messages to be deleted here. The listing must be complete.
    pub fn removals(&mut self) -> Result<Vec<u32>, Stop> {
        let name = &self.folder.name;
        let (mut cursor, mut removals) = (self.record.cursor(name), Vec::new());
        while let Some((uid, pair)) = self.record.next(&mut cursor)? {
            if self.entries.get(uid)?.is_some_and(|entry| !entry.is_elsewhere) {
                continue;
            }
            let held = self.holdings.get(pair.here)?;
            match pair.parting(held.map(|held| held.flags)) {
                Parting::Remove => {
                    removals.push(uid);
                    if let Some(held) = held.filter(|_| self.from_files.has_any) {
                        self.from_files.leaving.insert(held.digest, [])?;
                    }
                }
                parting => {
                    self.books.kept += u64::from(parting == Parting::Keep);
                    self.record.forget(name, uid)?;
                }
            }
        }
        Ok(removals)
    }

    /// Settles every message whose content is not needed. Returns the number of the others.
    pub async fn compare(&mut self) -> Result<u64, Stop> {
        let (mut cursor, mut needed) = (Cursor::new(&[]), 0);
        while let Some(entry) = self.entries.next(&mut cursor)? {
            if entry.is_elsewhere || self.settle(entry).await? {
                self.entries.settle(entry.uid)?;
                (self.sync.progress)(Event::Processed(1));
            } else {
                needed += 1;
            }
        }
        Ok(needed)
    }

    async fn settle(&mut self, entry: Entry) -> Result<bool, Stop> {
        let size = entry.size.unwrap_or(0);
        if self.sync.mode != Mode::Verify && self.is_known(entry).await? {
            return Ok(true);
        }
        if u64::from(size) > MESSAGE_BYTES_MAX {
            self.books.skip(self.origin(entry.uid), too_large());
        } else if self.sync.mode == Mode::Plan && !self.may_be_here(entry)? {
            self.books.store(&self.path, size as usize);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Whether only its content can tell if the mailbox has a message.
    pub fn may_be_here(&mut self, entry: Entry) -> Result<bool, Stop> {
        let has_pair = self.record.get(&self.folder.name, entry.uid)?.is_some();
        Ok(has_pair || self.from_files.has_any || self.holdings.has_free()?)
    }

    /// Counts a message if the record says that the mailbox has it, or had it. An equal UID and size
    /// prove nothing, since two accounts can have the same UIDVALIDITY.
    async fn is_known(&mut self, entry: Entry) -> Result<bool, Stop> {
        let Some(pair) = self.record.get(&self.folder.name, entry.uid)? else { return Ok(false) };
        let Some(held) = self.holdings.get(pair.here)? else {
            self.books.deleted += u64::from(!self.sync.again);
            return Ok(!self.sync.again);
        };
        // Earlier versions stored truncated messages.
        let stated = entry.size.filter(|_| !self.sync.ignores_sizes && !pair.is_fresh).unwrap_or(0);
        if is_far_below(held.size as usize, stated as usize) {
            return Ok(false);
        }
        self.count_as_present(entry, pair, held).await.map(|()| true)
    }

    /// Whether a message of the folder is a form of the message with these digests.
    pub async fn is_form_of(&self, held: Held, digests: Digests) -> Result<bool, Stop> {
        Ok(digests.contains(&held.digest) || self.essence(held.uid).await? == Some(digests[2]))
    }

    /// Takes a free message that is a form of this one. If the digests show none, the free messages are read once.
    pub async fn take_form_of(&mut self, digests: Digests, uid: u32) -> Result<Option<Held>, Stop> {
        if let Some(held) = self.holdings.take_by_content(digests, uid)? {
            return Ok(Some(held));
        }
        let (mut unread, mut cursor) = (self.holdings.undelivered()?, Cursor::new(&[]));
        while let Some(([here], _)) = unread.next(&mut cursor)? {
            if let Some([a, b, c, d]) = self.essence(here).await? {
                self.holdings.free()?.insert([a, b, c, d, here], [])?;
            }
        }
        Ok(self.holdings.take_by_content(digests, uid)?)
    }

    /// Of a message of the folder; none if it is damaged or has just been removed.
    async fn essence(&self, uid: u32) -> Result<Option<Digest>, Stop> {
        let content = fetch(self.sync.client, self.sync.address, &self.here.folder_id, uid).await?;
        Ok(content.as_deref().map(essence_of))
    }

    /// Records that a free message of the mailbox is this message of the server.
    pub async fn adopt(&mut self, entry: Entry, held: Held) -> Result<(), Stop> {
        let name = &self.folder.name;
        let pair = held.pair(self.record.folders()[name].wanted.contains(&entry.uid));
        self.record.pair(name, entry.uid, pair)?;
        self.count_as_present(entry, pair, held).await
    }

    /// Counts a message that both sides have, and lets its flags follow the server.
    pub async fn count_as_present(
        &mut self,
        entry: Entry,
        pair: Pair,
        held: Held,
    ) -> Result<(), Stop> {
        match pair.is_fresh {
            true => self.books.store(&self.path, held.size as usize),
            false => self.books.already_there += 1,
        }
        match pair.marking(entry.flags, held.flags) {
            Marking::Unchanged => {}
            Marking::Keep => self.books.kept += 1,
            Marking::Follow => {
                let group = self.markings.entry((entry.flags, held.flags)).or_default();
                group.push((entry.uid, pair));
                if group.len() as u64 == MESSAGES_PER_CALL_MAX {
                    self.mark().await?;
                }
            }
        }
        Ok(())
    }

    /// Gives messages the flags that they have there now.
    pub async fn mark(&mut self) -> Result<(), Stop> {
        for ((there, here), messages) in std::mem::take(&mut self.markings) {
            if self.sync.mode != Mode::Import {
                self.books.changed += messages.len() as u64;
                continue;
            }
            let uids: UidSet = messages.iter().map(|(_, pair)| pair.here).collect();
            let dropped = self.replace_flags(&uids, there, here).await?;
            let flags = self.record.flags.get(there).clone().without(&dropped);
            let flags = Some(self.record.flags.id(flags));
            for (uid, pair) in messages {
                self.books.changed += u64::from(pair.flags != flags);
                self.record.pair(&self.folder.name, uid, Pair { flags, ..pair })?;
                if !dropped.is_empty() {
                    self.books.adapted.push((self.origin(uid), keywords::describe(&dropped)));
                }
            }
            self.record.flush()?;
        }
        Ok(())
    }

    /// Returns the keywords that the folder rejects.
    async fn replace_flags(
        &self,
        uids: &UidSet,
        there: FlagsId,
        here: FlagsId,
    ) -> Result<Vec<String>, dag_client::Error> {
        let Sync { client, address, .. } = *self.sync;
        let (there, here) = (self.record.flags.get(there), self.record.flags.get(here));
        let folder = &self.here.folder_id;
        let replace = |with: &[String]| {
            keywords::change(folder, uids, FlagOperation::Replace, there.system, with)
        };
        match client.store_flags(address, replace(&there.keywords)).await {
            Err(error) if keywords::may_be_the_cause(&error) => {}
            result => return result.map(|_| Vec::new()),
        }
        let (old, new): (Vec<String>, Vec<String>) =
            there.keywords.iter().cloned().partition(|keyword| here.keywords.contains(keyword));
        client.store_flags(address, replace(&old)).await?;
        keywords::add_each(client, address, folder, uids, &new).await
    }
}
