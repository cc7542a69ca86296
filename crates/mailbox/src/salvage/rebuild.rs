//! Rebuilds one mailbox from those of its rows that are left.
//!
//! Emails, messages, folders and recoverable items are the evidence, and every other row is derived from them again.
//! A message is kept if its email is left, unless a row says that it was expunged. The result passes
//! [`crate::backup::Checker`].

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{MailboxId, Millis, probe};
use prost::Message;

use super::MailboxLoss;
use crate::apply::{INBOX, INBOX_NAME, ROOT, normalise_name};
use crate::backup::check_row;
use crate::keys::{self, table};
use crate::records::{
    ChangeRecord, EmailRecord, FolderName, FolderProfile, FolderRecord, GoneFolder, ItemRecord,
    KeywordTable, LostNumbers, MailboxRecord, Marker, MessageRecord, OutboxRecord, Placement,
    RightsTable, ThreadKey,
};
use crate::{flags, limits, special_use};

/// The length of a key's table and mailbox.
const PREFIX: usize = 17;

/// A folder and a UID.
type Place = (u32, u32);

struct Rebuild {
    id: MailboxId,
    /// Each step takes its tables out, and puts back what it keeps.
    rows: BTreeMap<Bytes, Bytes>,
    record: MailboxRecord,
    emails: BTreeMap<u64, EmailRecord>,
    messages: BTreeMap<Place, MessageRecord>,
    /// The highest UID that any row mentions for each folder.
    last_uids: BTreeMap<u32, u32>,
    loss: MailboxLoss,
}

/// Gives the new rows. `uid_validity` is the last one that was given out.
pub(super) fn rebuild(
    id: MailboxId,
    mut rows: BTreeMap<Bytes, Bytes>,
    now: Millis,
    uid_validity: &mut u32,
) -> (BTreeMap<Bytes, Bytes>, MailboxLoss) {
    rows.retain(|key, value| check_row(id, key, value).is_ok());
    let is_evidence =
        |table| [table::MAILBOX, table::FOLDER, table::MESSAGE, table::EMAIL].contains(table);
    if !rows.keys().any(|key| is_evidence(&key[0])) {
        return Default::default();
    }
    let (record, emails, messages, last_uids, loss) = Default::default();
    let mut it = Rebuild { id, rows, record, emails, messages, last_uids, loss };
    it.read_record(now);
    it.keep_messages();
    it.keep_outbox();
    it.keep_items(now);
    it.keep_folders(uid_validity);
    it.write_messages();
    it.write_emails();
    it.record.subscribed_names = it.peek::<Marker>(table::SUBSCRIBED_NAME).len() as u32;
    let record = it.record.clone();
    it.put(keys::mailbox(id), &record);
    (it.rows, it.loss)
}

fn folder_in(key: &[u8]) -> u32 {
    keys::last_u32(&key[..PREFIX + 4])
}

impl Rebuild {
    fn peek<R: Message + Default>(&self, table: u8) -> Vec<(Bytes, R)> {
        let rows = self.rows.range(keys::of_mailbox(table, self.id)..);
        let rows = rows.take_while(|(key, _)| key[0] == table);
        rows.filter_map(|(key, value)| Some((key.clone(), R::decode(&value[..]).ok()?))).collect()
    }

    fn take<R: Message + Default>(&mut self, table: u8) -> Vec<(Bytes, R)> {
        let records = self.peek(table);
        self.rows.retain(|key, _| key[0] != table);
        records
    }

    fn take_by_folder<R: Message + Default>(&mut self, table: u8) -> BTreeMap<u32, R> {
        self.take(table).into_iter().map(|(key, record)| (keys::last_u32(&key), record)).collect()
    }

    fn put(&mut self, key: Bytes, record: &impl Message) {
        self.rows.insert(key, record.encode_to_vec().into());
    }

    fn note_uid(&mut self, (folder, uid): Place) {
        let last = self.last_uids.entry(folder).or_default();
        *last = uid.max(*last);
    }

    /// The repair counts as one change, behind every mod-sequence that a row mentions.
    fn read_record(&mut self, now: Millis) {
        match self.take::<MailboxRecord>(table::MAILBOX).pop() {
            Some((_, record)) => self.record = record,
            None => {
                self.record.created_ms = now.0;
                self.record.settings.get_or_insert_default().litigation_hold =
                    !probe::is_mailbox(&self.id.0);
                self.loss.settings_lost = true;
            }
        }
        let mut seen = Vec::from([self.record.highest_modseq]);
        seen.extend(self.peek::<FolderRecord>(table::FOLDER).iter().map(|it| it.1.highest_modseq));
        seen.extend(self.peek::<FolderProfile>(table::FOLDER_PROFILE).iter().map(|it| it.1.modseq));
        seen.extend(self.peek::<MessageRecord>(table::MESSAGE).iter().map(|it| it.1.modseq));
        for table in [table::CHANGE, table::GONE_FOLDER] {
            seen.extend(
                self.peek::<Marker>(table).iter().map(|(key, _)| keys::parse_change(key).0),
            );
        }
        for (key, lost) in self.peek::<LostNumbers>(table::LOST_NUMBERS) {
            seen.push(keys::last_u64(&key));
            lost.uids.iter().for_each(|uids| self.note_uid((uids.folder, uids.last)));
        }
        self.record.highest_modseq = seen.into_iter().max().unwrap_or_default() + 1;
        self.record.repaired_modseq = self.record.highest_modseq;
    }

    fn keep_messages(&mut self) {
        let emails = self.take::<EmailRecord>(table::EMAIL).into_iter();
        self.emails = emails.map(|(key, email)| (keys::last_u64(&key), email)).collect();
        let place = |key: &[u8]| (folder_in(key), keys::last_u32(key));
        let messages = self.take::<MessageRecord>(table::MESSAGE).into_iter();
        self.messages = messages.map(|(key, message)| (place(&key), message)).collect();
        let mut known: BTreeSet<Place> = self.messages.keys().copied().collect();
        let mut expunged = BTreeSet::new();
        let named = self.messages.values().map(|it| it.email).chain(self.emails.keys().copied());
        let mut last_email = named.fold(self.record.last_email, u64::max);
        for (key, change) in self.take::<ChangeRecord>(table::CHANGE) {
            known.insert(place(&key));
            last_email = last_email.max(change.email);
            if change.vanished {
                expunged.insert(place(&key));
                self.put(key, &change);
            }
        }
        self.messages
            .retain(|at, it| !expunged.contains(at) && self.emails.contains_key(&it.email));
        let modseq = self.record.highest_modseq;
        for (id, email) in &mut self.emails {
            for Placement { folder, uid } in core::mem::take(&mut email.placements) {
                known.insert((folder, uid));
                if !expunged.contains(&(folder, uid)) && !self.messages.contains_key(&(folder, uid))
                {
                    let message = MessageRecord {
                        email: *id,
                        modseq,
                        created_modseq: modseq,
                        saved_ms: email.received_ms,
                        size: email.size,
                        ..MessageRecord::default()
                    };
                    self.messages.insert((folder, uid), message);
                    self.loss.reset_messages += 1;
                }
            }
        }
        let lost = (known.len() - expunged.len() - self.messages.len()) as u64;
        let uncounted = self.record.messages.saturating_sub(self.messages.len() as u64);
        self.loss.lost_messages += lost.max(uncounted);
        self.record.last_email = last_email;
        known.into_iter().for_each(|place| self.note_uid(place));
        for (&(folder, uid), message) in &self.messages {
            let email = self.emails.get_mut(&message.email).expect("only these were kept");
            email.placements.push(Placement { folder, uid });
        }
    }

    /// The email of a redirect whose row is lost is left to the next step.
    fn keep_outbox(&mut self) {
        self.emails.values_mut().for_each(|email| email.outgoing = 0);
        (self.record.outgoing, self.record.lessons) = (0, 0);
        for (key, row) in self.take::<OutboxRecord>(table::OUTBOX) {
            if row.holds_email() {
                let Some(email) = self.emails.get_mut(&row.email) else {
                    self.loss.lost_messages += 1;
                    continue;
                };
                email.outgoing += 1;
            }
            *if row.kind().is_lesson() {
                &mut self.record.lessons
            } else {
                &mut self.record.outgoing
            } += 1;
            self.put(key, &row);
        }
    }

    /// An email that nothing refers to any more becomes a recoverable item.
    fn keep_items(&mut self, now: Millis) {
        let items = self.take::<ItemRecord>(table::ITEM).into_iter();
        let mut items: BTreeMap<u64, _> =
            items.map(|(key, it)| (keys::last_u64(&key), it)).collect();
        let expected = self.record.items.max(items.len() as u64);
        self.record.last_item = items.keys().copied().fold(self.record.last_item, u64::max);
        items.values().for_each(|item| self.note_uid((item.folder, item.uid)));
        items.retain(|_, item| self.emails.contains_key(&item.email));
        self.emails.values_mut().for_each(|email| email.items = 0);
        for item in items.values() {
            self.emails.get_mut(&item.email).expect("only these were kept").items += 1;
        }
        for (id, email) in &mut self.emails {
            if email.placements.is_empty() && email.items == 0 && email.outgoing == 0 {
                (email.items, self.record.last_item) = (1, self.record.last_item + 1);
                let (email, size, deleted_ms) = (*id, email.size, now.0);
                let item =
                    ItemRecord { email, folder: INBOX, size, deleted_ms, ..Default::default() };
                items.insert(self.record.last_item, item);
            }
        }
        self.record.items = items.len() as u64;
        self.record.items_bytes = items.values().map(|item| item.size).sum();
        self.loss.lost_messages += expected.saturating_sub(self.record.items);
        // A sweep finds the right time.
        let expires = !items.is_empty() && !self.record.settings().litigation_hold;
        self.record.items_due_ms = expires.then(|| self.record.items_due_ms.unwrap_or(now.0));
        items.iter().for_each(|(id, item)| self.put(keys::item(self.id, *id), item));
    }

    fn keep_folders(&mut self, uid_validity: &mut u32) {
        let mut records = self.take_by_folder::<FolderRecord>(table::FOLDER);
        let mut dead = self.take_by_folder::<FolderRecord>(table::DEAD_FOLDER);
        let mut profiles = self.take_by_folder::<FolderProfile>(table::FOLDER_PROFILE);
        for (key, FolderName { folder }) in self.take(table::FOLDER_NAME) {
            let name = String::from_utf8_lossy(&key[PREFIX + 4..]).into_owned();
            let named = FolderProfile { parent: folder_in(&key), name, ..Default::default() };
            profiles.entry(folder).or_insert(named);
        }
        let gone = self.peek::<GoneFolder>(table::GONE_FOLDER);
        let gone = gone.iter().map(|(key, _)| keys::last_u32(key));
        let deleted: BTreeSet<u32> = gone.chain(dead.keys().copied()).collect();
        let with_mail: BTreeSet<u32> = self.messages.keys().map(|(folder, _)| *folder).collect();
        let named = records.keys().chain(profiles.keys()).chain(&with_mail).chain([&INBOX]);
        let live: BTreeSet<u32> = named.copied().filter(|it| !deleted.contains(it)).collect();
        let highest = live.iter().chain(&deleted).chain(self.last_uids.keys()).copied();
        self.record.last_folder = highest.fold(self.record.last_folder, u32::max);
        for folder in with_mail.intersection(&deleted) {
            dead.entry(*folder).or_insert(FolderRecord { uid_next: 1, ..Default::default() });
        }
        dead.iter().for_each(|(folder, it)| self.put(keys::dead_folder(self.id, *folder), it));
        profiles.retain(|folder, _| live.contains(folder));
        let mut reset = self.write_profiles(&live, profiles);
        let modseq = self.record.highest_modseq;
        (self.record.messages, self.record.size_bytes) = (0, 0);
        for &folder in &live {
            let record = records.remove(&folder).unwrap_or_else(|| {
                reset.insert(folder);
                *uid_validity = uid_validity.saturating_add(1);
                let uid_validity = *uid_validity;
                FolderRecord { uid_validity, created_modseq: modseq, ..Default::default() }
            });
            self.write_folder(folder, record);
        }
        for (folder, rights) in self.take_by_folder::<RightsTable>(table::RIGHTS) {
            if live.contains(&folder) {
                self.put(keys::rights(self.id, folder), &rights);
            }
        }
        for (folder, keywords) in self.take_by_folder::<KeywordTable>(table::KEYWORDS) {
            if live.contains(&folder) || dead.contains_key(&folder) {
                self.put(keys::keywords(self.id, folder), &keywords);
            }
        }
        self.record.inbox_move = self.record.inbox_move.filter(|it| live.contains(&it.folder));
        (self.record.folders, self.record.folders_floor) = (live.len() as u32, modseq + 1);
        self.loss.reset_folders = reset.len() as u64;
    }

    /// No row says which messages were lost, so the floor makes every client read the folder anew.
    fn write_folder(&mut self, folder: u32, stored: FolderRecord) {
        let last_uid = self.last_uids.get(&folder).copied().unwrap_or_default();
        let messages = || self.messages.range((folder, 0)..=(folder, u32::MAX)).map(|it| it.1);
        let with_flag = |flag| messages().filter(|it| it.flags & flag != 0).count() as u32;
        let exists = messages().count() as u32;
        let record = FolderRecord {
            uid_next: stored.uid_next.max(last_uid.saturating_add(1)),
            highest_modseq: self.record.highest_modseq,
            vanished_floor: self.record.highest_modseq + 1,
            exists,
            unseen: exists - with_flag(flags::SEEN),
            deleted: with_flag(flags::DELETED),
            size_bytes: messages().map(|message| message.size).sum(),
            ..stored
        };
        self.record.messages += u64::from(exists);
        self.record.size_bytes += record.size_bytes;
        self.put(keys::folder(self.id, folder), &record);
    }

    /// Gives every folder a name of its own below a parent that exists. Returns those that it had to change.
    fn write_profiles(
        &mut self,
        live: &BTreeSet<u32>,
        mut profiles: BTreeMap<u32, FolderProfile>,
    ) -> BTreeSet<u32> {
        let mut reset = BTreeSet::new();
        self.take::<FolderName>(table::SPECIAL_USE);
        profiles.entry(INBOX).or_default().name = INBOX_NAME.into();
        for &folder in live {
            let profile = profiles.entry(folder).or_default();
            if profile.parent != ROOT && !live.contains(&profile.parent) {
                profile.parent = ROOT;
                reset.insert(folder);
            }
        }
        for &folder in live {
            let above = core::iter::successors(Some(folder), |it| Some(profiles.get(it)?.parent));
            // Outdated rows can form a loop.
            let is_rooted = above.take(limits::FOLDER_DEPTH.max as usize + 1).any(|it| it == ROOT);
            let profile = profiles.get_mut(&folder).expect("every live folder has one by now");
            if !is_rooted {
                profile.parent = ROOT;
                reset.insert(folder);
            }
            profile.name = normalise_name(profile.parent, &profile.name);
            let name_key = |it: &FolderProfile| keys::folder_name(self.id, it.parent, &it.name);
            let mut spare = (u64::from(folder)..).map(|number| format!("Recovered-{number}"));
            while profile.name.is_empty() || self.rows.contains_key(&name_key(profile)) {
                profile.name = spare.next().expect("numbers do not end");
                reset.insert(folder);
            }
            let name_key = name_key(profile);
            self.put(name_key, &FolderName { folder });
            let use_key = keys::special_use(self.id, profile.special_use);
            if self.rows.contains_key(&use_key) {
                profile.special_use = special_use::NONE;
            } else if profile.special_use != special_use::NONE {
                self.put(use_key, &FolderName { folder });
            }
            self.put(keys::folder_profile(self.id, folder), profile);
        }
        reset
    }

    /// A keyword whose name is lost is removed.
    fn write_messages(&mut self) {
        let mut named = BTreeMap::new();
        for (key, KeywordTable { names }) in self.peek(table::KEYWORDS) {
            let bits = names.iter().enumerate().filter(|(_, name)| !name.is_empty());
            named.insert(keys::last_u32(&key), bits.fold(0_u128, |all, (bit, _)| all | 1 << bit));
        }
        for ((folder, uid), mut message) in core::mem::take(&mut self.messages) {
            let keywords = message.keywords() & named.get(&folder).copied().unwrap_or_default();
            self.loss.reset_messages += u64::from(keywords != message.keywords());
            message.set_keywords(keywords);
            let MessageRecord { email, created_modseq, modseq, .. } = message;
            let change = ChangeRecord { email, created_modseq, vanished: false };
            self.put(keys::change(self.id, folder, modseq, uid), &change);
            self.put(keys::message(self.id, folder, uid), &message);
        }
    }

    fn write_emails(&mut self) {
        self.take::<Marker>(table::THREAD);
        let stored: BTreeMap<Bytes, ThreadKey> = self.take(table::THREAD_KEY).into_iter().collect();
        let mut threads = BTreeMap::new();
        for (id, email) in core::mem::take(&mut self.emails) {
            for thread_key in email.thread_keys.as_chunks::<16>().0 {
                let key = keys::thread_key(self.id, thread_key);
                let thread = stored.get(&key).map_or(email.thread, |known| known.thread);
                threads.entry(key).or_insert(ThreadKey { thread, references: 0 }).references += 1;
            }
            if !email.thread_keys.is_empty() && email.thread != id {
                self.put(keys::thread(self.id, email.thread, id), &Marker {});
            }
            self.put(keys::email(self.id, id), &email);
        }
        threads.into_iter().for_each(|(key, known)| self.put(key, &known));
    }
}
