//! What only an old copy has comes back, email by email.
//!
//! | in the old copy | here | what happens |
//! | --- | --- | --- |
//! | came | unknown | stored under a new UID, whatever the quota; in `Recovered` where its folder is gone |
//! | came | its UID was expunged or moved | that is done now |
//! | came | came too, or was deleted since | nothing |
//! | flagged, moved, expunged | untouched | the same is done here |
//! | flagged, moved, expunged | touched | nothing: a conflict |
//! | copied | touched, or expunged | the copy is made, and the conflict concerns only its source |
//! | moved, but not to Trash or Junk | expunged or discarded in another folder | it returns where it was moved to |
//! | came and was expunged | came too, and untouched | expunged here |
//! | came and was expunged | unknown | remembered, so that no retry and no lagging copy stores it |
//! | came, and waits to be redirected | unknown, or only restored from a backup | queued |
//! | came | discarded or rejected by a script | stored, like an unknown one |
//! | put on hold | expunged permanently | it returns as a recoverable item |
//!
//! The same email is known by its id in the common past, else by its delivery id or its request id, else by body and
//! first arrival.

pub(super) mod folders;
pub(super) mod properties;
mod twins;

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::MailboxId;
use prost::Message as _;

use super::folder::INBOX;
use super::keyword_table::{add_keywords, make_room};
use super::message::{self, NewMessage, Target};
use super::{
    deliver, email, expunge, flags, items, live_mailbox, next_modseq, outbox, parse_mailbox_id,
    transfer,
};
use crate::command::{
    CommonPast, Content, Expunge, FlagAction, LOST_MESSAGES_ARE_SPARED, MergeEmail, MergeExpunge,
    OldPlacement, OldRequest, PROPERTIES_MERGE, RESCUES_MOVE, ReadHistories, StoreFlags, Transfer,
    UidRange, id_bytes,
};
use crate::flags::DELETED;
use crate::keys::{self, Due, IdHash, table};
use crate::records::{
    ChangeRecord, DeliveryRecord, EmailRecord, FolderProfile, KeywordTable, MailboxRecord, Marker,
    MergedRecord, MessageRecord, OutboxRecord, Placement, RequestRecord,
};
use crate::response::{EmailMerged, Histories, Merged, StoredAt};
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;
use crate::{keywords, limits, lost_numbers, query, special_use};

/// As [`MergedRecord::through`]: the email was expunged permanently, so no old copy has a later change of it.
const FINAL: u64 = u64::MAX;
/// Bounds the work of one conflict. A deletion beyond this many changes of a folder is missed, and the message returns.
const CHANGES_SEARCHED: usize = 10_000;

type Result<T, V> = core::result::Result<T, Stop<<V as MailboxView>::Error>>;

pub(super) fn histories<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &ReadHistories,
) -> Result<Histories, V> {
    limits::MESSAGES_PER_COMMAND.check(command.mailbox_ids.len().max(command.emails.len()))?;
    let history = |id: &Bytes| {
        query::history(transaction.before(), parse_mailbox_id(id)?).map_err(Stop::Fault)
    };
    let mailboxes = command.mailbox_ids.iter().map(history).collect::<Result<_, V>>()?;
    let first = || parse_mailbox_id(command.mailbox_ids.first().map_or(&[], |id| id));
    let (mut missing_emails, mut rights) = (Vec::new(), None);
    for email in &command.emails {
        if transaction.get::<Marker>(&keys::email(first()?, *email))?.is_none() {
            missing_emails.push(*email);
        }
    }
    let folder = command.rights_on;
    if folder != 0 && transaction.get::<Marker>(&keys::folder(first()?, folder))?.is_some() {
        rights = Some(transaction.get(&keys::rights(first()?, folder))?.unwrap_or_default());
    }
    Ok(Histories { mailboxes, missing_emails, rights })
}

pub(super) fn email<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    old: &MergeEmail,
) -> Result<EmailMerged, V> {
    limits::PLACEMENTS_PER_EMAIL.check(old.placements.len())?;
    limits::FILTER_STEPS.check(old.outgoing.len())?;
    let mut merge = Merge::open(transaction, &old.mailbox_id)?;
    let is_new = old.origin_ms != 0 && old.email > old.common.last_email;
    let origin = is_new.then(|| merge.origin_key(old.origin_ms, old.common, old.email));
    if let Some(origin) = &origin
        && merge.transaction.get::<MergedRecord>(origin)?.is_some_and(|it| it.through == FINAL)
    {
        return Ok(EmailMerged { merged: Merged::Known.into(), stored: None });
    }
    // Two old copies may end in different entries that nobody confirmed, with equal ids.
    let body: &[u8] = if old.email <= old.common.last_email { &[] } else { &old.blake3 };
    let numbers = [old.common.modseq, old.email].map(u64::to_be_bytes).concat();
    let key = keys::merged(merge.mailbox, &[b"email", &numbers, body]);
    let known = match merge.transaction.get::<MergedRecord>(&key)? {
        Some(known) => Some(known),
        None => merge.find(old)?,
    };
    let (merged, record) = match known {
        Some(known)
            if old.is_held
                && merge.is_on_hold()?
                && !merge.has(&keys::email(merge.mailbox, known.id))? =>
        {
            merge.bring(old, Vec::new())?
        }
        Some(known) => merge.change(old, known)?,
        None => {
            let wanted = merge.wanted(old)?;
            merge.bring(old, wanted)?
        }
    };
    let stored = merge.stored;
    if merged != Merged::NeedsContent {
        for key in origin.iter().chain([&key]) {
            transaction.put_bytes(key, Some(record.encode_to_vec().into()));
        }
    }
    Ok(EmailMerged { merged: merged.into(), stored })
}

pub(super) fn expunged<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    old: &MergeExpunge,
) -> Result<EmailMerged, V> {
    let mut merge = Merge::open(transaction, &old.mailbox_id)?;
    let origin = merge.origin_key(old.origin_ms, old.common, old.email);
    let known = match merge.transaction.get::<MergedRecord>(&origin)? {
        Some(known) => Some(known),
        None => merge.find_expunged(old)?,
    };
    let nowhere = MergeEmail { changed: FINAL, common: old.common, ..MergeEmail::default() };
    let merged = match known {
        Some(known) => merge.change(&nowhere, known)?.0,
        None => Merged::Known,
    };
    if let (Some(delivery), Ok(id)) = (&old.delivery, old.id_hash.as_ref().try_into()) {
        merge.remember_delivery(id, delivery.clone())?;
    }
    let record = MergedRecord { through: FINAL, ..known.unwrap_or_default() };
    transaction.put_bytes(&origin, Some(record.encode_to_vec().into()));
    Ok(EmailMerged { merged: merged.into(), stored: None })
}

/// Where the old email's branch parted from this one. Commands from before version 11 name no branch.
fn branch_of(old: &MergeEmail) -> Option<CommonPast> {
    (old.origin_ms != 0).then_some(old.common)
}

/// When the old email was first received by any branch. Commands from before version 11 do not follow it that far.
fn first_received(old: &MergeEmail) -> Option<u64> {
    let first = if old.first_received_ms == 0 { old.received_ms } else { old.first_received_ms };
    (old.origin_ms != 0).then_some(first)
}

/// A mailbox that takes something from an old copy.
struct Merge<'t, 'v, V: MailboxView> {
    transaction: &'t mut Transaction<'v, V>,
    mailbox: MailboxId,
    /// Where this command has stored a message.
    stored: Option<StoredAt>,
}

impl<'t, 'v, V: MailboxView> Merge<'t, 'v, V> {
    fn open(transaction: &'t mut Transaction<'v, V>, mailbox_id: &[u8]) -> Result<Self, V> {
        let mailbox = parse_mailbox_id(mailbox_id)?;
        live_mailbox(transaction, mailbox)?;
        Ok(Self { transaction, mailbox, stored: None })
    }

    fn has(&mut self, key: &Bytes) -> Result<bool, V> {
        Ok(self.transaction.get::<Marker>(key)?.is_some())
    }

    /// The end of the lost branch's own log was applied after the jump, up to this mod-sequence. It is no change of this
    /// branch.
    fn replayed_through(&mut self, common: CommonPast) -> Result<u64, V> {
        let losses = lost_numbers::of_mailbox(self.transaction, self.mailbox)?;
        let parting = losses.iter().find(|(_, lost)| lost.after == common.modseq);
        Ok(parting.map_or(0, |(_, lost)| lost.replayed_through))
    }

    fn is_on_hold(&mut self) -> Result<bool, V> {
        Ok(live_mailbox(self.transaction, self.mailbox)?.settings().litigation_hold)
    }

    // --- Which email it is ----------------------------------------------------------------------

    /// The email that stands for the old one here, as it was before anybody touched it. No script has run for one that
    /// was appended here, so it takes over the old one's redirects.
    fn find(&mut self, old: &MergeEmail) -> Result<Option<MergedRecord>, V> {
        let known = |id, modseq| {
            Some(MergedRecord { id, modseq, placements: 1, ..MergedRecord::default() })
        };
        if old.email <= old.common.last_email {
            return Ok(known(old.email, old.common.modseq));
        }
        if let Some(seen) = self.transaction.get::<DeliveryRecord>(&self.delivery_key(old))?
            && (old.blake3.starts_with(&seen.digest)
                || crate::delivery_id::is_bound(&old.delivery_id))
            && self.accounts_for(&seen, old)?
        {
            return Ok(known(seen.email, seen.modseq));
        }
        if let Some(request) = &old.request
            && let Some(repeated) = self.find_repeated(request, old.common)?
        {
            return Ok(Some(repeated));
        }
        let Some((id, twin)) = self.twin(old)? else { return Ok(None) };
        if !old.outgoing.is_empty() {
            let mut mailbox = live_mailbox(self.transaction, self.mailbox)?;
            next_modseq(&mut mailbox)?;
            self.queue_redirects(old, id, &mut mailbox)?;
            self.transaction.update(&keys::mailbox(self.mailbox), &mailbox);
        }
        let first = self.messages(id)?.into_iter().find(|(_, it)| it.saved_ms == twin.received_ms);
        Ok(known(id, first.map_or(0, |(_, message)| message.created_modseq)))
    }

    /// A delivery that scripts have kept out of all folders here is no proof that the old email is stored. If they have
    /// redirected it, that accounts for one which the old copy has only redirected too.
    fn accounts_for(&mut self, seen: &DeliveryRecord, old: &MergeEmail) -> Result<bool, V> {
        Ok(!seen.is_unplaced
            || (seen.email != 0 && old.placements.is_empty())
            || !self.messages(seen.email)?.is_empty())
    }

    /// The same for an email whose content the old copy no longer has.
    fn find_expunged(&mut self, old: &MergeExpunge) -> Result<Option<MergedRecord>, V> {
        let known =
            |id, modseq| MergedRecord { id, modseq, placements: 1, ..MergedRecord::default() };
        let Ok(id) = IdHash::try_from(old.id_hash.as_ref()) else { return Ok(None) };
        if let Some(delivery) = &old.delivery {
            let key = keys::delivery(self.mailbox, &id);
            let Some(seen) = self.transaction.get::<DeliveryRecord>(&key)? else { return Ok(None) };
            let email =
                self.transaction.get::<EmailRecord>(&keys::email(self.mailbox, seen.email))?;
            let is_same = seen.digest == delivery.digest
                || email.is_some_and(|it| crate::delivery_id::is_bound(&it.delivery_id));
            return Ok(is_same.then(|| known(seen.email, seen.modseq)));
        }
        let request = OldRequest {
            id_hash: old.id_hash.clone(),
            digest: old.request_digest.clone(),
            position: old.position,
        };
        self.find_repeated(&request, old.common)
    }

    /// The email that the same request has appended here, whatever has become of it.
    fn find_repeated(
        &mut self,
        old: &OldRequest,
        common: CommonPast,
    ) -> Result<Option<MergedRecord>, V> {
        let Ok(id) = IdHash::try_from(old.id_hash.as_ref()) else { return Ok(None) };
        let request = self.transaction.get::<RequestRecord>(&keys::request(self.mailbox, &id))?;
        let request = request.filter(|request| request.digest == old.digest);
        let Some((first, _)) = request.and_then(|it| it.appended()) else { return Ok(None) };
        let id = first.email_id + u64::from(old.position);
        let known =
            MergedRecord { id, modseq: first.modseq, placements: 1, ..MergedRecord::default() };
        Ok(self.claim(id, Some(common))?.then_some(known))
    }

    /// Identifies an old email without its body. Two old copies can give one id to different emails only if at least
    /// one of them was never acknowledged, and then it was not the one that a client expunged.
    fn origin_key(&self, origin_ms: u64, common: CommonPast, email: u64) -> Bytes {
        let numbers = [origin_ms, common.modseq, email].map(u64::to_be_bytes).concat();
        keys::merged(self.mailbox, &[b"origin", &numbers])
    }

    /// Makes a retry of a delivery that was expunged a duplicate, as it would be without the loss.
    fn remember_delivery(&mut self, id: IdHash, delivery: DeliveryRecord) -> Result<(), V> {
        let key = keys::delivery(self.mailbox, &id);
        if self.has(&key)? {
            return Ok(());
        }
        // The old copy's numbers identify nothing here.
        self.transaction.insert(key, &DeliveryRecord { email: 0, modseq: 0, ..delivery });
        let due_ms = self.transaction.now_ms().saturating_add(limits::DELIVERY_ID_KEPT_MS);
        self.transaction.expect(due_ms, &Due::Delivery(self.mailbox, id))
    }

    fn delivery_key(&self, old: &MergeEmail) -> Bytes {
        keys::delivery(self.mailbox, &keys::hash_id(&old.delivery_id))
    }

    /// The same append: from the end of the log that this generation began with, or repeated by a client that got no
    /// answer. A delivery that was restored from a backup is an append too.
    fn twin(&mut self, old: &MergeEmail) -> Result<Option<(u64, EmailRecord)>, V> {
        let Ok(digest) = old.blake3.as_ref().try_into() else { return Ok(None) };
        let may_be_appended =
            old.delivery_id.is_empty() || self.transaction.version >= PROPERTIES_MERGE;
        if !may_be_appended || !self.has(&keys::body_record(digest))? {
            return Ok(None);
        }
        for (id, email) in twins::candidates(self.transaction, self.mailbox, old)? {
            let beside = |it: &Placement| old.placements.iter().any(|old| old.folder == it.folder);
            let same = email.blake3 == old.blake3
                && email.delivery_id.is_empty()
                && (email.received_ms == old.received_ms
                    || email.placements.iter().any(beside)
                    || self.first_arrived_together(old, id, &email)?);
            if same && self.claim(id, branch_of(old))? {
                return Ok(Some((id, email)));
            }
        }
        Ok(None)
    }

    /// Whether two emails go back to one arrival, although merges have stored one or both of them again since.
    fn first_arrived_together(
        &mut self,
        old: &MergeEmail,
        id: u64,
        email: &EmailRecord,
    ) -> Result<bool, V> {
        let first =
            self.transaction.get::<MergedRecord>(&keys::first_received(self.mailbox, id))?;
        let here = first.map_or(email.received_ms, |first| first.id);
        Ok(first_received(old) == Some(here))
    }

    /// An email here stands for one old email of each branch at most: what was appended twice is two, but another
    /// branch may have merged the same email before it was lost too. A claim without a branch holds against all of
    /// them. False: it is taken.
    fn claim(&mut self, id: u64, branch: Option<CommonPast>) -> Result<bool, V> {
        let of_all = keys::merged(self.mailbox, &[b"claim", &id.to_be_bytes()]);
        let key = branch.map_or(of_all.clone(), |common| {
            let numbers = [id, common.modseq].map(u64::to_be_bytes).concat();
            keys::merged(self.mailbox, &[b"claim", &numbers])
        });
        let is_free = !self.has(&of_all)? && !self.has(&key)?;
        if is_free {
            self.transaction.insert(key, &MergedRecord { id, ..MergedRecord::default() });
        }
        Ok(is_free)
    }

    /// Where an email stands, in folders that are not deleted.
    fn messages(&mut self, id: u64) -> Result<Vec<(Placement, MessageRecord)>, V> {
        let email = self.transaction.get::<EmailRecord>(&keys::email(self.mailbox, id))?;
        let mut messages = Vec::new();
        for at in email.unwrap_or_default().placements {
            if self.has(&keys::folder(self.mailbox, at.folder))? {
                let key = keys::message(self.mailbox, at.folder, at.uid);
                messages.push((at, self.transaction.need(&key)?));
            }
        }
        Ok(messages)
    }

    // --- Changes --------------------------------------------------------------------------------

    fn change(
        &mut self,
        old: &MergeEmail,
        known: MergedRecord,
    ) -> Result<(Merged, MergedRecord), V> {
        if known.through >= old.changed || old.is_untouched {
            return Ok((Merged::Known, known));
        }
        let (here, wanted) = (self.messages(known.id)?, self.wanted(old)?);
        if self.is_equal(&here, &wanted)? {
            return Ok((Merged::Known, MergedRecord { through: old.changed, ..known }));
        }
        let stands = |old: &OldPlacement| {
            here.iter().any(|(at, _)| (at.folder, at.uid) == (old.folder, old.uid))
        };
        let untouched_through = self.replayed_through(old.common)?.max(known.modseq);
        let is_untouched = here.len() >= known.placements.max(1) as usize
            && here.iter().all(|(_, message)| message.modseq <= untouched_through)
            && wanted.iter().filter(|old| old.is_common).all(stands);
        match is_untouched {
            true => Ok((Merged::Changed, self.arrange(known.id, wanted, old.changed)?)),
            false => self.keep_filed(old, known, wanted),
        }
    }

    /// Ends a conflict. A copy is a message of its own, and a client may have deleted its source because it exists. For
    /// the same reason, a message that was moved returns if it has been discarded here at its former place, and
    /// leaves Trash or Junk.
    fn keep_filed(
        &mut self,
        old: &MergeEmail,
        known: MergedRecord,
        wanted: Vec<OldPlacement>,
    ) -> Result<(Merged, MergedRecord), V> {
        if self.transaction.version < LOST_MESSAGES_ARE_SPARED {
            return Ok((Merged::Conflict, known));
        }
        let (here, is_move) = (self.messages(known.id)?, old.placements.len() == 1);
        for (at, message) in here.iter().filter(|_| is_move) {
            if message.flags & DELETED == 0 && !self.is_for_discarded(at.folder)? {
                return Ok((Merged::Conflict, known));
            }
        }
        let mut copies = Vec::new();
        for at in wanted.into_iter().filter(|it| !it.is_common) {
            let is_discarded = is_move && self.is_for_discarded(at.folder)?;
            if !is_discarded && !self.has_changed_in(at.folder, known.id, old.common)? {
                copies.push(at);
            }
        }
        if copies.is_empty() {
            return Ok((Merged::Conflict, known));
        }
        if here.is_empty() {
            return self.bring(old, copies);
        }
        let is_rescued = |message: &MessageRecord| is_move && message.flags & DELETED == 0;
        let rescued = here.iter().find(|(_, message)| is_rescued(message)).map(|(at, _)| *at);
        let rescued = rescued.filter(|_| self.transaction.version >= RESCUES_MOVE);
        for mut copy in copies {
            copy.folder = self.live_or_recovered(copy.folder)?;
            if here.iter().all(|(at, _)| at.folder != copy.folder) {
                let uid = self.place(known.id, rescued, copy.folder)?;
                self.set_flags(uid, &copy)?;
            }
        }
        Ok((Merged::Conflict, MergedRecord { through: old.changed, ..known }))
    }

    /// Whether a folder is Trash or Junk, whose messages can expire.
    fn is_for_discarded(&mut self, folder: u32) -> Result<bool, V> {
        let key = keys::folder_profile(self.mailbox, folder);
        let profile = self.transaction.get::<FolderProfile>(&key)?.unwrap_or_default();
        Ok(matches!(profile.special_use, special_use::TRASH | special_use::JUNK))
    }

    /// Whether an email has entered or left a folder since the common past, or has changed in it. If so, the decision
    /// of this branch about that folder stands.
    fn has_changed_in(&mut self, folder: u32, email: u64, common: CommonPast) -> Result<bool, V> {
        let from = keys::change(self.mailbox, folder, common.modseq + 1, 0);
        let to = keys::end_of(&keys::of_folder(table::CHANGE, self.mailbox, folder));
        let changes = self.transaction.scan::<ChangeRecord>(&from, &to, CHANGES_SEARCHED)?;
        Ok(changes.iter().any(|(_, change)| change.email == email))
    }

    fn bring(
        &mut self,
        old: &MergeEmail,
        wanted: Vec<OldPlacement>,
    ) -> Result<(Merged, MergedRecord), V> {
        let nothing = MergedRecord { through: old.changed, ..MergedRecord::default() };
        let settings = live_mailbox(self.transaction, self.mailbox)?.settings();
        if wanted.is_empty() && old.outgoing.is_empty() && !items::keeps(&settings, false)? {
            if old.origin_ms != 0 && !old.delivery_id.is_empty() {
                let digest = old.blake3.slice(..old.blake3.len().min(16));
                let (folder, uid) =
                    old.placements.first().map_or((INBOX, 0), |it| (it.folder, it.uid));
                let delivery = DeliveryRecord {
                    digest,
                    folder,
                    uid,
                    wanted_folder: old.wanted_folder,
                    ..Default::default()
                };
                self.remember_delivery(keys::hash_id(&old.delivery_id), delivery)?;
            }
            return Ok((Merged::Known, nothing));
        }
        let Some(content) = &old.content else { return Ok((Merged::NeedsContent, nothing)) };
        // What was expunged passes through a folder on its way to the recoverable items.
        let passed = old.expunged_from.max(INBOX);
        let folder = self.live_or_recovered(wanted.first().map_or(passed, |first| first.folder))?;
        let id = self.store(old, content, folder)?;
        let merged = if wanted.is_empty() && old.outgoing.is_empty() {
            Merged::Changed
        } else {
            Merged::Stored
        };
        Ok((merged, self.arrange(id, wanted, old.changed)?))
    }

    fn store(&mut self, old: &MergeEmail, content: &Content, folder: u32) -> Result<u64, V> {
        let digest = message::check_content(content, self.transaction.version)?;
        let key = self.delivery_key(old);
        let seen = self.transaction.get::<DeliveryRecord>(&key)?;
        let has_id = !old.delivery_id.is_empty()
            && seen.as_ref().is_none_or(|it| it.is_unplaced && it.email == 0);
        let new = NewMessage {
            content,
            internal_date_ms: old.internal_date_ms,
            flags: 0,
            keywords: 0,
            sender: &old.sender,
            delivery_id: if has_id { &old.delivery_id } else { "" },
            ignores_quota: false,
        };
        let mut target = Target::load(self.transaction, self.mailbox, folder, 0)?;
        let (modseq, quota) = (target.next_modseq()?, target.mailbox.settings.take());
        let at = message::store(self.transaction, &mut target, &new, modseq)?;
        target.mailbox.settings = quota;
        self.queue_redirects(old, at.email_id, &mut target.mailbox)?;
        target.save(self.transaction);
        message::refer_to_body(self.transaction, &digest, content, 1)?;
        match has_id {
            true => {
                let (record, wanted_folder) =
                    (deliver::delivery_record(&at, &digest), old.wanted_folder);
                self.transaction.put(&key, &DeliveryRecord { wanted_folder, ..record });
            }
            false => self.claim(at.email_id, branch_of(old)).map(drop)?,
        }
        if let Some(id) = first_received(old).filter(|_| old.delivery_id.is_empty()) {
            let key = keys::first_received(self.mailbox, at.email_id);
            self.transaction.insert(key, &MergedRecord { id, ..MergedRecord::default() });
        }
        Ok(self.stored.insert(at).email_id)
    }

    /// The caller writes the mailbox's record.
    fn queue_redirects(
        &mut self,
        old: &MergeEmail,
        email: u64,
        mailbox: &mut MailboxRecord,
    ) -> Result<(), V> {
        for row in old.outgoing.iter().filter(|it| it.holds_email()) {
            let row = OutboxRecord { email, ..row.clone() };
            outbox::queue(self.transaction, (self.mailbox, &mut *mailbox), row)?;
        }
        Ok(())
    }

    /// The old copy's placements, after what clients did here to their lost UIDs.
    fn wanted(&mut self, old: &MergeEmail) -> Result<Vec<OldPlacement>, V> {
        let losses = lost_numbers::of_mailbox(self.transaction, self.mailbox)?;
        let removals = losses.iter().flat_map(|(_, lost)| &lost.removed);
        let now = |old: &OldPlacement| {
            let removed = removals.clone().find(|uids| uids.contains(old.folder, old.uid));
            let folder = removed.map_or(old.folder, |removed| removed.to_folder);
            (folder != 0).then(|| OldPlacement { folder, ..old.clone() })
        };
        Ok(old.placements.iter().filter_map(now).collect())
    }

    fn is_equal(
        &mut self,
        here: &[(Placement, MessageRecord)],
        wanted: &[OldPlacement],
    ) -> Result<bool, V> {
        let mut wanted: Vec<&OldPlacement> = wanted.iter().collect();
        for (at, message) in here {
            let key = keys::keywords(self.mailbox, at.folder);
            let table = self.transaction.get::<KeywordTable>(&key)?.unwrap_or_default();
            let names = table.names_of(message.keywords());
            let same = wanted.iter().position(|old| {
                (old.folder, old.flags, old.keywords.len())
                    == (at.folder, message.flags, names.len())
                    && names
                        .iter()
                        .all(|name| old.keywords.iter().any(|it| it.eq_ignore_ascii_case(name)))
            });
            let Some(same) = same else { return Ok(false) };
            wanted.swap_remove(same);
        }
        Ok(wanted.is_empty())
    }

    /// Moves, copies, flags and expunges until an email stands as `wanted`. It stands somewhere now.
    fn arrange(
        &mut self,
        id: u64,
        mut wanted: Vec<OldPlacement>,
        through: u64,
    ) -> Result<MergedRecord, V> {
        let mut spare: Vec<Placement> = self.messages(id)?.into_iter().map(|(at, _)| at).collect();
        let mut uids = Vec::new();
        for old in &mut wanted {
            old.folder = self.live_or_recovered(old.folder)?;
            let same = spare.iter().position(|at| (at.folder, at.uid) == (old.folder, old.uid));
            let same = same.or_else(|| spare.iter().position(|at| at.folder == old.folder));
            uids.push(same.map(|at| spare.remove(at).uid));
        }
        for (old, uid) in wanted.iter().zip(uids) {
            let uid = match uid {
                Some(uid) => uid,
                None => self.place(id, spare.pop(), old.folder)?,
            };
            self.set_flags(uid, old)?;
        }
        for Placement { folder, uid } in spare {
            let (mailbox_id, uids) = self.address(uid);
            expunge::expunge(
                self.transaction,
                &Expunge { mailbox_id, folder, uids, ..Expunge::default() },
            )?;
        }
        let modseq = live_mailbox(self.transaction, self.mailbox)?.highest_modseq;
        Ok(MergedRecord { id, through, modseq, placements: wanted.len() as u32, existed: false })
    }

    fn address(&self, uid: u32) -> (Bytes, Vec<UidRange>) {
        (id_bytes(self.mailbox), alloc::vec![UidRange::new(uid, uid)])
    }

    /// Gives an email a UID in a folder, by a move where it has a placement to spare.
    fn place(&mut self, id: u64, from: Option<Placement>, to_folder: u32) -> Result<u32, V> {
        let mut target = Target::load(self.transaction, self.mailbox, to_folder, 0)?;
        if let Some(Placement { folder, uid }) = from {
            let (mailbox_id, uids) = self.address(uid);
            let moved = Transfer { mailbox_id, folder, uids, to_folder, ..Transfer::default() };
            return transfer::relocate(self.transaction, &moved).map(|_| target.folder.uid_next);
        }
        let size = self.transaction.need::<EmailRecord>(&keys::email(self.mailbox, id))?.size;
        let record = MessageRecord { email: id, size, ..MessageRecord::default() };
        let modseq = target.next_modseq()?;
        let uid = message::place(self.transaction, &mut target, record, 0, modseq)?;
        target.save(self.transaction);
        email::enter(self.transaction, self.mailbox, id, Placement { folder: to_folder, uid })?;
        Ok(uid)
    }

    /// A keyword for which the folder has no room stays behind, and the message does not.
    fn set_flags(&mut self, uid: u32, old: &OldPlacement) -> Result<(), V> {
        let mut keywords: Vec<String> = Vec::new();
        let names = keywords::as_stored(&old.keywords, self.transaction.version)?;
        make_room(self.transaction, self.mailbox, old.folder, &names)?;
        for name in names {
            match add_keywords(
                self.transaction,
                self.mailbox,
                old.folder,
                alloc::vec![name.clone()],
            ) {
                Ok(_) => keywords.push(name),
                Err(Stop::Rejected(_)) => {}
                Err(fault) => return Err(fault),
            }
        }
        let (mailbox_id, uids) = self.address(uid);
        let replace = StoreFlags {
            mailbox_id,
            folder: old.folder,
            uids,
            action: FlagAction::Replace.into(),
            system_flags: old.flags,
            keywords,
            ..StoreFlags::default()
        };
        flags::store(self.transaction, &replace).map(drop)
    }
}
