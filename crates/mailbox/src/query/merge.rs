//! What an old copy has of a mailbox beyond the past that it shares with the copy that serves, as commands for that
//! one. The shell asks for the next command, has it carried out, and hands the answer back.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::MailboxId;

use super::{Body, need, read};
use crate::apply::INBOX;
use crate::command::{
    CommonPast, Content, MergeEmail, MergeExpunge, MergeFolder, OldPlacement, Operation, Parsed,
    StageChunk, id_bytes,
};
use crate::keys::{self, table};
use crate::records::{
    ChangeRecord, DeliveryRecord, EmailRecord, FolderProfile, FolderRecord, GoneFolder,
    KeywordTable, LostNumbers, MailboxRecord, Marker, MergedRecord, MessageRecord, RequestRecord,
};
use crate::response::{History, Loss, Merged, Outcome, Presence, Response};
use crate::transaction::decode;
use crate::view::{Fault, MailboxView};

const PAGE: usize = 1_000;
/// Stands for a folder that could not be made: what it holds goes where messages without a folder go.
const NO_FOLDER: u32 = u32::MAX;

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
    let (created_ms, uid_validity) = (mailbox.created_ms, inbox.uid_validity);
    Ok(History { presence: presence.into(), created_ms, uid_validity, losses })
}

/// Whether a mailbox was moving to another database, which then has the same rows or newer ones.
pub fn is_sealed<V: MailboxView>(view: &V, id: MailboxId) -> Result<bool, V::Error> {
    let mailbox = read::<MailboxRecord, V>(view, &keys::mailbox(id))?;
    Ok(mailbox.is_some_and(|mailbox| mailbox.moving_to != 0))
}

/// What came of merging a mailbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MergeCount {
    /// Messages that are back.
    pub messages: u64,
    /// Messages that were flagged, moved or expunged.
    pub changes: u64,
    /// Changes that were not taken over: of messages that both sides touched, and all of folders and settings.
    pub conflicts: u64,
}

/// A mailbox of an old copy while it is merged.
#[derive(Debug)]
pub struct OldMailbox {
    id: MailboxId,
    /// The mailbox that takes it: the same, unless its address was given out again.
    into: MailboxId,
    common: CommonPast,
    /// The ids that its folders have there, as far as they are known.
    folders: BTreeMap<u32, u32>,
    /// Those that only it has, with their UIDVALIDITY.
    new_folders: BTreeMap<u32, (FolderProfile, u32)>,
    /// Emails that came or changed, with their last change.
    emails: BTreeMap<u64, u64>,
    /// Emails that came and were expunged permanently.
    gone: BTreeSet<u64>,
    /// The commands for those, and the value that identifies this mailbox in them; see [`Self::with_expunges`].
    expunges: VecDeque<MergeExpunge>,
    origin_ms: u64,
    /// The body of the first email, and that email with its content.
    upload: VecDeque<Operation>,
    /// So far.
    pub count: MergeCount,
}

impl OldMailbox {
    /// Finds what happened to a mailbox behind the common past.
    pub fn read<V: MailboxView>(
        view: &V,
        (id, into): (MailboxId, MailboxId),
        common: CommonPast,
    ) -> Result<Self, V::Error> {
        let mut old = Self {
            id,
            into,
            common,
            folders: BTreeMap::from([(0, 0)]),
            new_folders: BTreeMap::new(),
            emails: BTreeMap::new(),
            gone: BTreeSet::new(),
            expunges: VecDeque::new(),
            origin_ms: 0,
            upload: VecDeque::new(),
            count: MergeCount::default(),
        };
        let mailbox = read::<MailboxRecord, V>(view, &keys::mailbox(id))?.unwrap_or_default();
        let is_set = common.modseq > 0 && mailbox.settings_modseq > common.modseq;
        old.count.conflicts += u64::from(is_set);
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
            |_, gone: GoneFolder| {
                old.count.conflicts += u64::from(gone.created_modseq <= common.modseq);
            },
        )?;
        let (all, mut folders) = (keys::of_mailbox(table::FOLDER, id), Vec::new());
        for_each(view, all.clone(), &all, |key, it| folders.push((keys::last_u32(key), it)))?;
        for (folder, record) in folders {
            old.read_folder(view, folder, &record)?;
        }
        Ok(old)
    }

    /// Also merges the expunges of emails that came after the common past. The serving copy can have such an email
    /// from a retry, from the end of its log, or from an old copy that lags behind this one. This needs commands of
    /// version [`crate::command::BRANCHES_CONVERGE`].
    pub fn with_expunges<V: MailboxView>(mut self, view: &V) -> Result<Self, V::Error> {
        let mailbox = read::<MailboxRecord, V>(view, &keys::mailbox(self.id))?.unwrap_or_default();
        self.origin_ms = mailbox.created_ms.max(1);
        if self.gone.is_empty() {
            return Ok(self);
        }
        let (mailbox_id, common, origin_ms) = (id_bytes(self.into), self.common, self.origin_ms);
        let blank = MergeExpunge { mailbox_id, common, origin_ms, ..MergeExpunge::default() };
        let command = |&email: &u64| (email, MergeExpunge { email, ..blank.clone() });
        let mut commands: BTreeMap<u64, MergeExpunge> = self.gone.iter().map(command).collect();
        let all = keys::of_mailbox(table::DELIVERY, self.id);
        for_each(view, all.clone(), &all, |key, delivery: DeliveryRecord| {
            if let Some(command) = commands.get_mut(&delivery.email) {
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

    fn read_folder<V: MailboxView>(
        &mut self,
        view: &V,
        folder: u32,
        record: &FolderRecord,
    ) -> Result<(), V::Error> {
        let (key, common) = (keys::folder_profile(self.id, folder), self.common);
        let profile: FolderProfile = need(&key, read(view, &key)?)?;
        if record.created_modseq > common.modseq {
            self.new_folders.insert(folder, (profile, record.uid_validity));
        } else {
            self.folders.insert(folder, folder);
            self.count.conflicts += u64::from(profile.modseq > common.modseq);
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

    /// The first folder whose parent is known there.
    fn next_folder(&self) -> Option<(u32, MergeFolder)> {
        self.new_folders.iter().find_map(|(folder, (profile, uid_validity))| {
            let command = MergeFolder {
                mailbox_id: id_bytes(self.into),
                uid_validity: *uid_validity,
                parent: *self.folders.get(&profile.parent)?,
                name: profile.name.clone(),
                special_use: profile.special_use,
                subscribed: profile.subscribed,
            };
            Some((*folder, command))
        })
    }

    /// The command whose answer is needed now; none: all is merged.
    pub fn next<V: MailboxView>(&self, view: &V) -> Result<Option<Operation>, V::Error> {
        if let Some((_, folder)) = self.next_folder() {
            return Ok(Some(folder.into()));
        }
        if let Some(expunge) = self.expunges.front() {
            return Ok(Some(expunge.clone().into()));
        }
        match self.upload.front() {
            Some(part) => Ok(Some(part.clone())),
            None => Ok(self.next_email(view)?.map(Operation::from)),
        }
    }

    /// Takes the answer to [`Self::next`]. A refusal counts as a conflict.
    pub fn answered<V: MailboxView>(
        &mut self,
        view: &V,
        outcome: &Outcome,
    ) -> Result<(), V::Error> {
        if let Some((old, _)) = self.next_folder() {
            let here =
                if let Outcome::FolderMerged(made) = outcome { made.folder } else { NO_FOLDER };
            self.new_folders.remove(&old);
            self.folders.insert(old, here);
            return Ok(());
        }
        let is_expunge = self.expunges.pop_front().is_some();
        let follows_arrival = matches!(
            self.upload.pop_front(),
            Some(Operation::MergeEmail(email)) if email.content.is_none()
        );
        let merged = match outcome {
            Outcome::Staged(_) => return Ok(()),
            Outcome::EmailMerged(email) => email.merged(),
            _ => Merged::Conflict,
        };
        match merged {
            Merged::NeedsContent => return self.begin_upload(view),
            Merged::Known => {}
            Merged::Changed if follows_arrival => {}
            Merged::Stored => self.count.messages += 1,
            Merged::Changed => self.count.changes += 1,
            Merged::Conflict => self.count.conflicts += 1,
        }
        if !is_expunge && (self.upload.is_empty() || merged == Merged::Conflict) {
            self.upload.clear();
            self.emails.pop_first();
        }
        Ok(())
    }

    fn next_email<V: MailboxView>(&self, view: &V) -> Result<Option<MergeEmail>, V::Error> {
        let Some((&id, &changed)) = self.emails.first_key_value() else { return Ok(None) };
        let email = read::<EmailRecord, V>(view, &keys::email(self.id, id))?.unwrap_or_default();
        let (mut placements, mut is_untouched) = (Vec::new(), false);
        for at in &email.placements {
            let Some(&folder) = self.folders.get(&at.folder) else { continue };
            let key = keys::message(self.id, at.folder, at.uid);
            let message: MessageRecord = need(&key, read(view, &key)?)?;
            let table = read::<KeywordTable, V>(view, &keys::keywords(self.id, at.folder))?;
            is_untouched = id > self.common.last_email
                && email.placements.len() == 1
                && (message.modseq, message.saved_ms)
                    == (message.created_modseq, email.received_ms);
            placements.push(OldPlacement {
                folder,
                uid: at.uid,
                is_common: message.created_modseq <= self.common.modseq,
                flags: message.flags,
                keywords: table.unwrap_or_default().names_of(message.keywords()),
            });
        }
        let first = read::<MergedRecord, V>(view, &keys::first_received(self.id, id))?;
        Ok(Some(MergeEmail {
            mailbox_id: id_bytes(self.into),
            common: self.common,
            email: id,
            changed,
            placements,
            is_untouched,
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

    fn begin_upload<V: MailboxView>(&mut self, view: &V) -> Result<(), V::Error> {
        let Some(command) = self.next_email(view)? else { return Ok(()) };
        let (chunks, content) = content(view, &keys::email(self.id, command.email))?;
        self.upload = chunks.into_iter().map(Operation::from).collect();
        let content = Some(content);
        match self.arrival(view, &command)? {
            Some(arrival) => {
                self.upload.push_back(MergeEmail { content, ..arrival }.into());
                self.upload.push_back(MergeEmail { is_untouched: false, ..command }.into());
            }
            None => self.upload.push_back(MergeEmail { content, ..command }.into()),
        }
        Ok(())
    }

    /// The email as it was delivered, if it has been moved since. It is merged in that state first, because its
    /// delivery is remembered with the folder in which it is stored, and a retry is a repetition only for that folder.
    fn arrival<V: MailboxView>(
        &self,
        view: &V,
        email: &MergeEmail,
    ) -> Result<Option<MergeEmail>, V::Error> {
        let key = keys::delivery(self.id, &keys::hash_id(&email.delivery_id));
        let delivery = read::<DeliveryRecord, V>(view, &key)?
            .filter(|it| it.email == email.email && it.modseq < email.changed);
        Ok(delivery.and_then(|delivery| {
            let folder = *self.folders.get(&delivery.folder).filter(|it| **it != NO_FOLDER)?;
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
    let parsed = Parsed {
        message_id: email.message_id,
        thread_key: email.thread_key,
        envelope: email.envelope,
        body_structure: email.body_structure,
        preview: email.preview,
        thread_keys: email.thread_keys,
        header_tokens: email.header_tokens,
    };
    let (size, blake3, crc32) = (email.size, email.blake3, email.crc32);
    let mut content = Content { size, blake3, crc32, parsed, ..Content::default() };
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
