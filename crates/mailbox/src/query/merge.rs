//! What an old copy has of a mailbox beyond the past that it shares with the copy that serves, as commands for that
//! one. The shell asks for the next command, has it carried out, and hands the answer back.

mod folders;
mod groups;
mod rights;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::MailboxId;

use self::folders::{Folders, NO_FOLDER};
use self::rights::Narrowing;
use super::{Body, need, read};
use crate::apply::INBOX;
use crate::command::{
    CommonPast, Content, MergeEmail, MergeExpunge, MergeFolder, MergeProperties, OldPlacement,
    OldRequest, OldValue, Operation, ReadHistories, SettingsChange, StageChunk, UpdateMailbox,
    id_bytes,
};
use crate::keys::{self, table};
use crate::properties::{OF_MAILBOX, Property};
use crate::records::{
    ChangeRecord, DeliveryRecord, EmailRecord, FolderProfile, FolderRecord, GoneFolder, ItemRecord,
    KeywordTable, LostNumbers, MailboxRecord, Marker, MergedRecord, MessageRecord, OutboxRecord,
    RequestRecord, TraceRecord,
};
use crate::response::{History, Loss, Merged, Outcome, Presence, Response, Unmerged, UnmergedKind};
use crate::transaction::decode;
use crate::view::{Fault, MailboxView};

const PAGE: usize = 1_000;
/// The room for the Message-IDs of the messages with conflicting changes.
const NAMES_BYTES: usize = 2_000;
/// Added to the ID of an email that the serving copy has lost, so that it counts as one that came after the common past.
pub(crate) const LOST_EMAIL: u64 = 1 << 63;

/// How a mailbox began, and which losses it went through.
pub fn history<V: MailboxView>(view: &V, id: MailboxId) -> Result<History, V::Error> {
    let mailbox = read::<MailboxRecord, V>(view, &keys::mailbox(id))?;
    let is_here = |it: &MailboxRecord| !it.is_arriving && !it.is_going;
    let Some(mailbox) = mailbox.filter(is_here) else { return Ok(History::default()) };
    let presence = match (mailbox.deleted_ms, mailbox.moving_to) {
        (None, _) => Presence::Live,
        (Some(_), 0) => Presence::Deleted,
        (Some(_), _) => return Ok(History::default()),
    };
    let inbox = read::<FolderRecord, V>(view, &keys::folder(id, INBOX))?.unwrap_or_default();
    let mut losses = Vec::new();
    let all = keys::of_mailbox(table::LOST_NUMBERS, id);
    for_each(view, all.clone(), &all, |key, lost: LostNumbers| {
        let before = CommonPast { modseq: lost.after, last_email: lost.last_email };
        losses.push(Loss { before, end: keys::last_u64(key), stamp_ms: lost.stamp_ms });
    })?;
    let (end, mut recent_email) = (keys::end_of(&keys::of_mailbox(table::EMAIL, id)), 0);
    for after in losses.iter().rev().map(|loss| loss.before.last_email).chain([0]) {
        if let Some((key, _)) = view.scan(&keys::after(&keys::email(id, after)), &end, 1)?.pop() {
            recent_email = keys::last_u64(&key);
            break;
        }
    }
    Ok(History {
        presence: presence.into(),
        created_ms: mailbox.created_ms,
        uid_validity: inbox.uid_validity,
        losses,
        last_email: mailbox.last_email,
        highest_modseq: mailbox.highest_modseq,
        is_on_hold: mailbox.settings().litigation_hold,
        recent_email,
        repaired_modseq: mailbox.repaired_modseq,
    })
}

/// Whether a mailbox was moving to another database, which then has the same rows or newer ones.
pub fn is_sealed<V: MailboxView>(view: &V, id: MailboxId) -> Result<bool, V::Error> {
    let mailbox = read::<MailboxRecord, V>(view, &keys::mailbox(id))?;
    Ok(mailbox.is_some_and(|mailbox| mailbox.moving_to != 0))
}

/// How many emails of a mailbox were received after this time, recoverable ones included.
pub fn count_received<V: MailboxView>(
    view: &V,
    id: MailboxId,
    after_ms: u64,
) -> Result<u64, V::Error> {
    let (all, mut count) = (keys::of_mailbox(table::EMAIL, id), 0);
    for_each(view, all.clone(), &all, |_, email: EmailRecord| {
        count += u64::from(email.received_ms > after_ms)
    })?;
    Ok(count)
}

/// What came of merging a mailbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MergeCount {
    /// Messages that are back.
    pub messages: u64,
    /// Messages that were flagged, moved or expunged.
    pub changes: u64,
    /// Changes that were not taken over, and messages that are missing.
    pub conflicts: u64,
    /// Messages that could not be stored.
    pub missing: u64,
}

/// A mailbox of an old copy while it is merged: first its properties and folders, and then its emails.
#[derive(Debug, Default)]
pub struct OldMailbox {
    id: MailboxId,
    /// The mailbox that takes it: the same, unless an operator joins two.
    into: MailboxId,
    common: CommonPast,
    /// Whether the serving copy knows commands of version [`crate::command::PROPERTIES_MERGE`].
    has_properties: bool,
    /// Without those commands: the hold that has to be set first.
    hold: Option<UpdateMailbox>,
    folders: Folders,
    /// Without those commands: the rights that have to be narrowed after that.
    rights: Narrowing,
    /// Folders of the common past that it has deleted, and whether it has deleted any other.
    deleted_folders: (Vec<u32>, bool),
    /// It was put on hold after the common past, so the serving copy may have expunged what it has to keep.
    is_held: bool,
    /// See [`Self::adding_only`].
    adds_only: bool,
    /// The emails of the common past that the serving copy is asked for next.
    questioned: Vec<u64>,
    /// Those that it has lost with its rows. None: it has lost no rows, so a missing email was expunged.
    lost: Option<BTreeSet<u64>>,
    /// Emails that came or changed, with their last change.
    emails: BTreeMap<u64, u64>,
    /// The folders from which some of those were expunged.
    expunged_from: BTreeMap<u64, u32>,
    /// Emails that came and were expunged permanently.
    gone: BTreeSet<u64>,
    /// The commands for those, and the value that identifies this mailbox in them; see [`Self::with_expunges`].
    expunges: VecDeque<MergeExpunge>,
    origin_ms: u64,
    /// See [`Self::with_requests`].
    requests: BTreeMap<u64, OldRequest>,
    /// The body of the first email, and that email with its content.
    upload: VecDeque<Operation>,
    /// So far.
    pub count: MergeCount,
    /// What has not been applied so far. Messages have one entry for each kind.
    pub unmerged: Vec<Unmerged>,
}

impl OldMailbox {
    /// Finds what happened to a mailbox behind the common past.
    pub fn read<V: MailboxView>(
        view: &V,
        (id, into): (MailboxId, MailboxId),
        common: CommonPast,
    ) -> Result<Self, V::Error> {
        let ids = BTreeMap::from([(0, 0)]);
        let folders = Folders { ids, is_join: id != into, ..Folders::default() };
        let mut old = Self { id, into, common, folders, ..Self::default() };
        let mailbox = read::<MailboxRecord, V>(view, &keys::mailbox(id))?.unwrap_or_default();
        if mailbox.highest_modseq <= common.modseq {
            return Ok(old);
        }
        let is_set = mailbox.settings_modseq > common.modseq;
        if is_set && common.modseq > 0 {
            old.list([Unmerged::new(UnmergedKind::Settings, OF_MAILBOX)]);
        }
        if mailbox.settings().litigation_hold && (is_set || common.modseq == 0) {
            let change = SettingsChange { litigation_hold: Some(true), ..Default::default() };
            old.hold = Some(UpdateMailbox::new(into, change));
        }
        let all = keys::of_mailbox(table::EMAIL, id);
        for_each(
            view,
            keys::after(&keys::email(id, common.last_email)),
            &all,
            |key, Marker {}| {
                old.emails.insert(keys::last_u64(key), common.modseq + 1);
            },
        )?;
        let all = keys::of_mailbox(table::GONE_FOLDER, id);
        for_each(
            view,
            keys::gone_folder(id, common.modseq + 1, 0),
            &all,
            |key, gone: GoneFolder| match gone.created_modseq <= common.modseq {
                true => {
                    old.deleted_folders.0.push(keys::last_u32(key));
                    old.list([Unmerged::new(UnmergedKind::FolderDeletion, keys::last_u32(key))]);
                }
                false => old.deleted_folders.1 = true,
            },
        )?;
        for (folder, record, profile) in old.all_folders(view)? {
            old.read_folder(view, folder, &record, profile)?;
        }
        Ok(old)
    }

    /// Also merges settings, rights, folder names and subscriptions, and keeps what a hold protects. This needs
    /// commands of version [`crate::command::PROPERTIES_MERGE`], and comes after [`Self::with_expunges`]. A join takes
    /// over no setting but the hold.
    pub fn with_properties<V: MailboxView>(
        mut self,
        view: &V,
        ignores_eras: bool,
    ) -> Result<Self, V::Error> {
        let (id, common) = (self.id, self.common);
        let mailbox = read::<MailboxRecord, V>(view, &keys::mailbox(id))?.unwrap_or_default();
        (self.has_properties, self.hold, self.count.conflicts) = (true, None, 0);
        self.unmerged.clear();
        self.rights.folders.clear();
        if mailbox.highest_modseq <= common.modseq {
            return Ok(self);
        }
        let (mailbox_id, origin_ms) = (id_bytes(self.into), self.origin_ms);
        let blank =
            MergeProperties { mailbox_id, common, origin_ms, ignores_eras, ..Default::default() };
        for mut command in groups::of_mailbox(view, (id, &mailbox), &blank)? {
            let is_hold = |it: &OldValue| it.kind == Property::Hold as u32 && it.value.number != 0;
            self.is_held |= command.values.iter().any(is_hold);
            command.values.retain(|it| match self.folders.is_join {
                true => is_hold(it) || it.kind == Property::SubscribedName as u32,
                // A mailbox that was created without a hold has not lifted one.
                false => {
                    it.kind != Property::Hold as u32 || is_hold(it) || mailbox.settings_modseq > 0
                }
            });
            self.folders.changed.extend((!command.values.is_empty()).then_some(command));
        }
        for (folder, record, profile) in self.all_folders(view)? {
            if profile.modseq.max(record.created_modseq) <= common.modseq {
                continue;
            }
            let command =
                groups::of_folder(view, (id, folder), (&profile, record.created_modseq), &blank)?;
            match self.folders.new.get_mut(&folder) {
                Some((new, properties)) => {
                    new.rights = Some(read(view, &keys::rights(id, folder))?.unwrap_or_default());
                    (new.id, *properties) = (folder, Some(command));
                }
                None => self.folders.changed.push_back(command),
            }
        }
        for &folder in &self.deleted_folders.0 {
            self.folders.ids.insert(folder, folder);
            self.folders.changed.push_back(MergeProperties {
                folder,
                is_deleted: true,
                ..blank.clone()
            });
        }
        if mailbox.items > 0 {
            let all = keys::of_mailbox(table::ITEM, id);
            for_each(view, all.clone(), &all, |_, item: ItemRecord| {
                if self.is_held || self.emails.contains_key(&item.email) {
                    self.expunged_from.insert(item.email, item.folder);
                }
            })?;
        }
        if self.is_held {
            self.question_after(view, 0)?;
        }
        Ok(self)
    }

    /// Also merges the expunges of emails that came after the common past. The serving copy can have such an email
    /// from a retry, from the end of its log, or from an old copy that lags behind this one. This needs commands of
    /// version [`crate::command::BRANCHES_CONVERGE`].
    pub fn with_expunges<V: MailboxView>(mut self, view: &V) -> Result<Self, V::Error> {
        let mailbox = read::<MailboxRecord, V>(view, &keys::mailbox(self.id))?.unwrap_or_default();
        self.origin_ms = mailbox.created_ms.max(1);
        // The change feed of a deleted folder is removed with it, so only the delivery tells of its messages.
        let lacks_changes = self.deleted_folders != (Vec::new(), false);
        if self.gone.is_empty() && !lacks_changes {
            return Ok(self);
        }
        let (mailbox_id, common, origin_ms) = (id_bytes(self.into), self.common, self.origin_ms);
        let blank = MergeExpunge { mailbox_id, common, origin_ms, ..MergeExpunge::default() };
        let command = |&email: &u64| (email, MergeExpunge { email, ..blank.clone() });
        let mut commands: BTreeMap<u64, MergeExpunge> = self.gone.iter().map(command).collect();
        let all = keys::of_mailbox(table::DELIVERY, self.id);
        for_each(view, all.clone(), &all, |key, delivery: DeliveryRecord| {
            let email = delivery.email;
            if delivery.is_unplaced && !commands.contains_key(&email) {
                return;
            }
            if lacks_changes && email > common.last_email && !self.emails.contains_key(&email) {
                commands.entry(email).or_insert_with(|| command(&email).1);
            }
            if let Some(command) = commands.get_mut(&email) {
                command.id_hash = Bytes::copy_from_slice(&key[all.len()..]);
                command.delivery = Some(delivery);
            }
        })?;
        let all = keys::of_mailbox(table::REQUEST, self.id);
        for_each(view, all.clone(), &all, |key, request: RequestRecord| {
            let outcome = Response::decode_from(request.response).ok().and_then(|it| it.outcome);
            if let Some(Outcome::Appended(at)) = outcome
                && let Some(command) = commands.get_mut(&at.email_id)
            {
                command.id_hash = Bytes::copy_from_slice(&key[all.len()..]);
                command.request_digest = request.digest;
            }
        })?;
        self.expunges = commands.into_values().collect();
        Ok(self)
    }

    /// Also identifies appended emails by their requests. This needs commands of version
    /// [`crate::command::REQUESTS_IDENTIFY`], and comes after [`Self::with_expunges`].
    pub fn with_requests<V: MailboxView>(mut self, view: &V) -> Result<Self, V::Error> {
        if self.emails.is_empty() && self.expunges.is_empty() {
            return Ok(self);
        }
        let all = keys::of_mailbox(table::REQUEST, self.id);
        for_each(view, all.clone(), &all, |key, request: RequestRecord| {
            let appended = request.appended().filter(|it| it.0.email_id > self.common.last_email);
            let Some((first, count)) = appended else { return };
            let id_hash = Bytes::copy_from_slice(&key[all.len()..]);
            let old = OldRequest { id_hash, digest: request.digest, position: 0 };
            let identities = (0..count).map(|position| OldRequest { position, ..old.clone() });
            self.requests.extend((first.email_id..).zip(identities));
        })?;
        for expunge in &mut self.expunges {
            if let Some(request) = self.requests.remove(&expunge.email) {
                expunge.id_hash = request.id_hash;
                expunge.request_digest = request.digest;
                expunge.position = request.position;
            }
        }
        Ok(self)
    }

    /// Also brings back the emails of the common past that the serving copy lacks, if a salvage has repaired its rows
    /// since. `now` is its history.
    pub fn with_lost_rows<V: MailboxView>(
        mut self,
        view: &V,
        now: &History,
    ) -> Result<Self, V::Error> {
        if now.repaired_modseq > self.common.modseq {
            self.lost = Some(BTreeSet::new());
            // The folders have not been read if nothing has changed in the old copy.
            for (folder, record, _) in self.all_folders(view)? {
                if record.created_modseq <= self.common.modseq {
                    self.folders.ids.insert(folder, folder);
                }
            }
            self.question_after(view, 0)?;
        }
        Ok(self)
    }

    /// For a join: changes no message that the target has, and skips the emails before the one with the id `first`.
    /// This comes last.
    pub fn adding_only(mut self, first: u64) -> Self {
        (self.adds_only, self.emails) = (true, self.emails.split_off(&first));
        self.expunges.clear();
        self
    }

    /// The id of the first email that is not merged yet.
    pub fn next_email_id(&self) -> Option<u64> {
        self.emails.keys().next().copied()
    }

    fn list(&mut self, unmerged: impl IntoIterator<Item = Unmerged>) {
        for change in unmerged {
            self.count.conflicts += 1;
            self.unmerged.push(change);
        }
    }

    fn list_message(&mut self, kind: UnmergedKind, message_id: &str) {
        self.count.conflicts += 1;
        self.count.missing += u64::from(kind == UnmergedKind::MissingMessage);
        let known = match self.unmerged.iter_mut().rfind(|it| it.kind() == kind) {
            Some(known) => known,
            None => self.unmerged.push_mut(Unmerged::new(kind, OF_MAILBOX)),
        };
        known.number += 1;
        let has_room = known.text.len() + message_id.len() < NAMES_BYTES;
        if kind == UnmergedKind::MessageChange && has_room && !message_id.is_empty() {
            known.text.extend([if known.text.is_empty() { "" } else { " " }, message_id]);
        }
    }

    fn all_folders<V: MailboxView>(
        &self,
        view: &V,
    ) -> Result<Vec<(u32, FolderRecord, FolderProfile)>, V::Error> {
        let (all, mut folders) = (keys::of_mailbox(table::FOLDER, self.id), Vec::new());
        for_each(view, all.clone(), &all, |key, it| folders.push((keys::last_u32(key), it)))?;
        let with_profile = |(folder, record)| {
            let key = keys::folder_profile(self.id, folder);
            Ok((folder, record, need(&key, read(view, &key)?)?))
        };
        folders.into_iter().map(with_profile).collect()
    }

    /// Selects the next emails of the common past, after the one with this id.
    fn question_after<V: MailboxView>(&mut self, view: &V, email: u64) -> Result<(), V::Error> {
        let [from, to] =
            [email, self.common.last_email].map(|it| keys::after(&keys::email(self.id, it)));
        let rows = if from < to { view.scan(&from, &to, PAGE)? } else { Vec::new() };
        self.questioned = rows.iter().map(|(key, _)| keys::last_u64(key)).collect();
        Ok(())
    }

    fn read_folder<V: MailboxView>(
        &mut self,
        view: &V,
        folder: u32,
        record: &FolderRecord,
        profile: FolderProfile,
    ) -> Result<(), V::Error> {
        let common = self.common;
        if profile.modseq.max(record.created_modseq) > common.modseq {
            let rights = read(view, &keys::rights(self.id, folder))?;
            self.rights.folders.insert(folder, rights.unwrap_or_default());
        }
        if record.created_modseq > common.modseq {
            let FolderProfile { parent, name, special_use, subscribed, modseq: _ } = profile;
            let (mailbox_id, uid_validity) = (id_bytes(self.into), record.uid_validity);
            let new = MergeFolder {
                mailbox_id,
                uid_validity,
                parent,
                name,
                special_use,
                subscribed,
                rights: None,
                id: 0,
            };
            self.folders.new.insert(folder, (new, None));
        } else {
            self.folders.ids.insert(folder, folder);
            let is_changed = profile.modseq > common.modseq;
            self.list(is_changed.then(|| Unmerged::new(UnmergedKind::FolderChange, folder)));
        }
        let from = keys::change(self.id, folder, common.modseq + 1, 0);
        let all = keys::of_folder(table::CHANGE, self.id, folder);
        for_each(view, from, &all, |key, change: ChangeRecord| {
            if change.email <= common.last_email || self.emails.contains_key(&change.email) {
                let changed = self.emails.entry(change.email).or_default();
                *changed = keys::parse_change(key).0.max(*changed);
            } else {
                self.gone.insert(change.email);
            }
        })
    }

    /// The command whose answer is needed now; none: all is merged.
    pub fn next<V: MailboxView>(&self, view: &V) -> Result<Option<Operation>, V::Error> {
        let first = self.hold.clone().map(Operation::from).or_else(|| self.folders.next());
        if let Some(first) = first.or_else(|| self.rights.next(self.into, &self.folders)) {
            return Ok(Some(first));
        }
        if !self.questioned.is_empty() {
            let (mailbox_ids, emails) = (alloc::vec![id_bytes(self.into)], self.questioned.clone());
            return Ok(Some(ReadHistories { mailbox_ids, emails, rights_on: 0 }.into()));
        }
        if let Some(expunge) = self.expunges.front() {
            return Ok(Some(expunge.clone().into()));
        }
        let mut next = match self.upload.front() {
            Some(part) => Some(part.clone()),
            None => self.next_email(view)?.map(Operation::from),
        };
        if let Some(Operation::MergeEmail(old)) = &mut next
            && self.lost.as_ref().is_some_and(|lost| lost.contains(&old.email))
        {
            old.email |= LOST_EMAIL;
            // Another damaged copy may have brought it back without its flags.
            let has_flags = |it: &OldPlacement| it.flags != 0 || !it.keywords.is_empty();
            (old.is_untouched, old.changed) =
                (!old.placements.iter().any(has_flags), old.changed.max(1));
            old.placements.iter_mut().for_each(|it| it.is_common = false);
        }
        Ok(next)
    }

    /// Takes the answer to [`Self::next`]. What is rejected is listed in [`Self::unmerged`].
    pub fn answered<V: MailboxView>(
        &mut self,
        view: &V,
        outcome: &Outcome,
    ) -> Result<(), V::Error> {
        if self.hold.take().is_some() {
            return Ok(());
        }
        let unmerged = self.folders.answered(outcome);
        if let Some(unmerged) =
            unmerged.or_else(|| self.rights.answered(self.into, &self.folders, outcome))
        {
            self.list(unmerged);
            return Ok(());
        }
        if let Some(&last) = self.questioned.last() {
            let missing = match outcome {
                Outcome::Histories(found) => &found.missing_emails,
                _ => &self.questioned,
            };
            if let (Some(lost), Outcome::Histories(_)) = (&mut self.lost, outcome) {
                lost.extend(missing);
            }
            missing.iter().for_each(|email| _ = self.emails.entry(*email).or_default());
            return self.question_after(view, last);
        }
        let is_expunge = self.expunges.pop_front().is_some();
        let uploaded = self.upload.pop_front();
        let follows_arrival =
            matches!(&uploaded, Some(Operation::MergeEmail(email)) if email.content.is_none());
        let is_new = self.emails.keys().next().is_some_and(|email| *email > self.common.last_email);
        let mut failure = UnmergedKind::MessageChange;
        let merged = match outcome {
            Outcome::Staged(_) => return Ok(()),
            Outcome::EmailMerged(email) => email.merged(),
            _ => {
                if !is_expunge && !follows_arrival && (is_new || uploaded.is_some()) {
                    failure = UnmergedKind::MissingMessage;
                }
                Merged::Conflict
            }
        };
        match merged {
            Merged::NeedsContent => return self.begin_upload(view, is_new && !follows_arrival),
            Merged::Known => {}
            Merged::Changed if follows_arrival => {}
            Merged::Stored => self.count.messages += 1,
            Merged::Changed => self.count.changes += 1,
            Merged::Conflict => {
                let id = self.emails.keys().next().filter(|_| !is_expunge);
                let email = id.map(|id| read::<EmailRecord, V>(view, &keys::email(self.id, *id)));
                let email = email.transpose()?.flatten().unwrap_or_default();
                self.list_message(failure, &email.message_id);
            }
        }
        if !is_expunge && (self.upload.is_empty() || merged == Merged::Conflict) {
            self.upload.clear();
            self.emails.pop_first();
        }
        Ok(())
    }

    fn next_email<V: MailboxView>(&self, view: &V) -> Result<Option<MergeEmail>, V::Error> {
        let Some((&id, &changed)) = self.emails.first_key_value() else { return Ok(None) };
        let email = read::<EmailRecord, V>(view, &keys::email(self.id, id))?;
        // A hold cannot bring back what was expunged permanently before it was set.
        let (is_held, email) = (self.is_held && email.is_some(), email.unwrap_or_default());
        let (mut placements, mut is_untouched) = (Vec::new(), false);
        for at in &email.placements {
            let is_live = !self.deleted_folders.0.contains(&at.folder);
            let Some(&folder) = self.folders.ids.get(&at.folder).filter(|_| is_live) else {
                continue;
            };
            let key = keys::message(self.id, at.folder, at.uid);
            let message: MessageRecord = need(&key, read(view, &key)?)?;
            let table = read::<KeywordTable, V>(view, &keys::keywords(self.id, at.folder))?;
            is_untouched = id > self.common.last_email
                && email.placements.len() == 1
                && (message.modseq, message.saved_ms)
                    == (message.created_modseq, email.received_ms);
            placements.push(OldPlacement {
                folder,
                // What clients did to the lost UIDs of the target says nothing about another mailbox.
                uid: if self.adds_only { 0 } else { at.uid },
                is_common: message.created_modseq <= self.common.modseq,
                flags: message.flags,
                keywords: table.unwrap_or_default().names_of(message.keywords()),
            });
        }
        let first = read::<MergedRecord, V>(view, &keys::first_received(self.id, id))?;
        let was_in = email.placements.first().map(|at| &at.folder).or(self.expunged_from.get(&id));
        let was_in =
            was_in.filter(|_| self.has_properties && (self.is_held || placements.is_empty()));
        let key = keys::delivery(self.id, &keys::hash_id(&email.delivery_id));
        let delivery =
            read::<DeliveryRecord, V>(view, &key)?.filter(|it| it.email == id).unwrap_or_default();
        // Nobody has expunged what a script has kept out of all folders.
        is_untouched |= delivery.is_unplaced && placements.is_empty();
        let mut outgoing = Vec::new();
        if email.outgoing > 0 {
            let all = keys::of_mailbox(table::OUTBOX, self.id);
            for_each(view, all.clone(), &all, |_, row: OutboxRecord| {
                outgoing.extend((row.holds_email() && row.email == id).then_some(row));
            })?;
        }
        Ok(Some(MergeEmail {
            wanted_folder: self.folders.ids.get(&delivery.wanted_folder).copied().unwrap_or(INBOX),
            outgoing,
            request: self.requests.get(&id).cloned(),
            is_held,
            expunged_from: was_in.map_or(0, |it| *self.folders.ids.get(it).unwrap_or(&NO_FOLDER)),
            recipient: String::new(),
            mailbox_id: id_bytes(self.into),
            common: self.common,
            email: id,
            changed,
            placements,
            is_untouched: is_untouched || self.adds_only,
            blake3: email.blake3,
            delivery_id: email.delivery_id,
            sender: email.sender,
            internal_date_ms: email.internal_date_ms,
            received_ms: email.received_ms,
            origin_ms: self.origin_ms,
            first_received_ms: first.filter(|_| self.origin_ms != 0).map_or(0, |first| first.id),
            content: None,
        }))
    }

    /// `may_arrive` is false if the serving copy has had the email, and so would ignore its [`Self::arrival`].
    fn begin_upload<V: MailboxView>(&mut self, view: &V, may_arrive: bool) -> Result<(), V::Error> {
        let Some(mut command) = self.next_email(view)? else { return Ok(()) };
        if self.has_properties && !command.delivery_id.is_empty() {
            command.recipient = self.recipient(view, &command)?;
        }
        let (chunks, content) = content(view, &keys::email(self.id, command.email))?;
        self.upload = chunks.into_iter().map(Operation::from).collect();
        let content = Some(content);
        match self.arrival(view, &command)?.filter(|_| may_arrive && !self.adds_only) {
            Some(arrival) => {
                self.upload.push_back(MergeEmail { content, ..arrival }.into());
                self.upload.push_back(MergeEmail { is_untouched: false, ..command }.into());
            }
            None => self.upload.push_back(MergeEmail { content, ..command }.into()),
        }
        Ok(())
    }

    /// The address in the old copy's trace, or else the first one of the mailbox.
    fn recipient<V: MailboxView>(&self, view: &V, email: &MergeEmail) -> Result<String, V::Error> {
        let [from, to] =
            [0, 1].map(|later| keys::trace(email.received_ms.saturating_add(later), 0, 0));
        for (key, value) in view.scan(&from, &to, PAGE)? {
            let mut places = decode::<TraceRecord>(&key, &value)?.places.into_iter();
            if let Some(place) =
                places.find(|it| it.mailbox_id == self.id.0[..] && it.email == email.email)
            {
                return Ok(place.address);
            }
        }
        let all = keys::of_mailbox(table::ADDRESS, self.id);
        let first = view.scan(&all, &keys::end_of(&all), 1)?.pop();
        Ok(first
            .map_or_else(String::new, |(key, _)| String::from_utf8_lossy(&key[all.len()..]).into()))
    }

    /// The email as it was delivered, if it has been moved since. It is merged in that state first, because its
    /// delivery is remembered with the folder in which it is stored, and a retry is a repetition only for that folder.
    fn arrival<V: MailboxView>(
        &self,
        view: &V,
        email: &MergeEmail,
    ) -> Result<Option<MergeEmail>, V::Error> {
        let key = keys::delivery(self.id, &keys::hash_id(&email.delivery_id));
        let delivery = read::<DeliveryRecord, V>(view, &key)?.filter(|it| {
            it.email == email.email && it.modseq < email.changed && it.wanted_folder == 0
        });
        Ok(delivery.and_then(|delivery| {
            let folder = *self.folders.ids.get(&delivery.folder).filter(|it| **it != NO_FOLDER)?;
            // Without its UID, nothing that a client has done to a lost UID keeps it from being stored.
            (email.placements.first()?.folder != folder).then(|| MergeEmail {
                changed: delivery.modseq,
                placements: alloc::vec![OldPlacement { folder, ..OldPlacement::default() }],
                is_untouched: true,
                ..email.clone()
            })
        }))
    }
}

/// A message in its stored form, and the chunks that must be staged before it.
fn content<V: MailboxView>(view: &V, key: &Bytes) -> Result<(Vec<StageChunk>, Content), V::Error> {
    let email: EmailRecord = need(key, read(view, key)?)?;
    let body = Body::of(view, need(key, email.blake3.as_ref().try_into().ok())?)?;
    let chunks = (0..body.chunks()).map(|chunk| body.read_chunk(view, chunk));
    let mut chunks = chunks.collect::<Result<Vec<_>, _>>()?;
    // Compressed rows cannot be expanded here. The checksums of the store have covered them.
    if !chunks.iter().any(|chunk| chunk.compressed || chunk.is_gap()) {
        let mut hasher = blake3::Hasher::new();
        for chunk in &chunks {
            hasher.update(&chunk.bytes);
        }
        if *hasher.finalize().as_bytes() != body.digest {
            return Err(Fault::damaged(key, "its body has another digest").into());
        }
    }
    let mut content = Content::from(email);
    if chunks.len() > 1 || chunks.iter().any(StageChunk::is_gap) {
        content.staged = true;
        return Ok((chunks, content));
    }
    if let Some(only) = chunks.pop() {
        (content.body, content.compressed) = (only.bytes, only.compressed);
    }
    Ok((content.stage(), content))
}

/// The rows that begin with `prefix`, from a key on.
fn for_each<R: prost::Message + Default, V: MailboxView>(
    view: &V,
    mut from: Bytes,
    prefix: &[u8],
    mut each: impl FnMut(&[u8], R),
) -> Result<(), V::Error> {
    loop {
        let rows = view.scan(&from, &keys::end_of(prefix), PAGE)?;
        for (key, value) in &rows {
            each(key, decode(key, value)?);
        }
        match rows.last().filter(|_| rows.len() == PAGE) {
            Some((last, _)) => from = keys::after(last),
            None => return Ok(()),
        }
    }
}
