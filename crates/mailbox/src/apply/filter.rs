//! Carries out what a recipient's scripts have decided about a delivery.
//!
//! Everything that can refuse the recipient comes before the first write. After that, an action that is not possible
//! gives way: a message whose folder is missing goes into the INBOX, and a keyword without room is left out.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::MailboxId;

use super::folder::{self, INBOX, NewFolder, ROOT};
use super::keyword_table::{add_keywords, make_room};
use super::message::{self, NewMessage, Target};
use super::{deliver, email, exhausted, items, next_modseq, outbox};
use crate::command::{Content, Deliver, FilterPlan, FilterStep, NewMark, Recipient};
use crate::keys::{self, BodyDigest, Due, IdHash};
use crate::records::{
    DeliveryRecord, FilterAction, FilterNote, FolderName, FolderProfile, FolderRecord,
    MailboxRecord, MarkRecord, Marker, MessageRecord, OutboxRecord, OutgoingKind, Placement,
};
use crate::response::{Reason, Rejection, StoredAt};
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;
use crate::{delivery_id, flags, keywords, limits, special_use};

type Result<T, V> = core::result::Result<T, Stop<<V as MailboxView>::Error>>;

/// What a plan has done.
pub(super) struct Filtered {
    /// What a repetition of the delivery is told.
    pub(super) record: DeliveryRecord,
    pub(super) notes: Vec<FilterNote>,
    /// The versions that became emails. The caller refers to their bodies.
    pub(super) versions: Vec<u32>,
}

pub(super) fn carry_out<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &Deliver,
    (id, recipient, plan): (MailboxId, &Recipient, &FilterPlan),
    digest: &BodyDigest,
) -> Result<Filtered, V> {
    let inbox = Target::load(transaction, id, INBOX, 0)?;
    check(command, plan, &inbox)?;
    let (notes, emails) = (Vec::new(), BTreeMap::new());
    let mut run =
        Run { transaction, command, id, recipient, mailbox: inbox.mailbox, notes, emails };
    let mut folders = BTreeMap::new();
    for step in plan.steps.iter().filter(|it| it.note.action() == FilterAction::Store) {
        // RFC 5228 2.10.3: a folder gets one copy.
        folders.insert(run.folder(step)?, step);
    }
    next_modseq(&mut run.mailbox)?;
    for (folder, step) in &folders {
        run.store(*folder, step)?;
    }
    for step in &plan.steps {
        run.send(step)?;
    }
    for mark in &plan.marks {
        run.set_mark(mark)?;
    }
    let rejection = plan.steps.iter().find(|it| it.note.action() == FilterAction::Reject);
    if folders.is_empty() && rejection.is_none() && run.mailbox.settings().litigation_hold {
        let message = MessageRecord {
            email: run.email(0)?,
            size: command.content.size,
            ..Default::default()
        };
        items::keep(run.transaction, id, &mut run.mailbox, INBOX, 0, &message)?;
    }
    run.transaction.update(&keys::mailbox(id), &run.mailbox);
    let record = run.remember(digest, rejection.map(|it| it.note.text.clone()));
    Ok(Filtered { record, notes: run.notes, versions: run.emails.into_keys().collect() })
}

fn check(
    command: &Deliver,
    plan: &FilterPlan,
    inbox: &Target,
) -> core::result::Result<(), Rejection> {
    limits::FILTER_STEPS.check(plan.steps.len().max(plan.marks.len()))?;
    let invalid = || Rejection::new(Reason::FieldInvalid).about("plan");
    let (mailbox, mut sizes) = (&inbox.mailbox, Vec::new());
    for step in &plan.steps {
        let size = command.version(step.version).ok_or_else(invalid)?.size;
        limits::FILTER_TEXT_BYTES.check(step.note.text.len().max(step.note.script.len()))?;
        limits::ADDRESS_BYTES.check(step.sender.len())?;
        limits::OUTGOING_BYTES.check(step.content.len())?;
        limits::KEYWORDS_PER_FOLDER.check(step.keywords.len())?;
        flags::check(step.system_flags)?;
        if step.note.action() == FilterAction::Store {
            message::check_append_limit(mailbox, size)?;
            sizes.push(size);
        }
    }
    let has = |action| plan.steps.iter().any(|it| it.note.action() == action);
    let accepts = has(FilterAction::Store) || has(FilterAction::Redirect);
    let mut marks = plan.marks.iter().chain(plan.steps.iter().flat_map(|it| &it.mark));
    // A plan that decides nothing would drop the message without anybody having asked for that.
    if (has(FilterAction::Reject) && accepts)
        || !(accepts || has(FilterAction::Reject) || has(FilterAction::Discard))
        || marks.any(|it| it.id.len() != size_of::<IdHash>())
    {
        return Err(invalid());
    }
    if has(FilterAction::Redirect) && u64::from(mailbox.outgoing) >= limits::OUTGOING.max {
        return Err(Rejection::new(Reason::OutboxFull));
    }
    match sizes.len() as u64 {
        0 if !has(FilterAction::Reject) => items::check_room(mailbox, command.content.size)?,
        1.. if !command.ignores_quota => {
            message::check_quota(mailbox, sizes.iter().sum(), sizes.len() as u64)?
        }
        _ => {}
    }
    // Each step can create a folder for each level of its path.
    let most = (limits::FILTER_STEPS.max + 1) * (limits::FOLDER_DEPTH.max + 1);
    let highest = mailbox.highest_modseq.max(mailbox.last_email).max(mailbox.last_item);
    match (inbox.folder.uid_next, highest) {
        (u32::MAX, _) => Err(exhausted("uid", u32::MAX.into())),
        _ if highest > limits::MODSEQ_MAX - most => Err(exhausted("modseq", limits::MODSEQ_MAX)),
        _ => Ok(()),
    }
}

struct Run<'r, 'v, V: MailboxView> {
    transaction: &'r mut Transaction<'v, V>,
    command: &'r Deliver,
    id: MailboxId,
    recipient: &'r Recipient,
    mailbox: MailboxRecord,
    notes: Vec<FilterNote>,
    /// By version: its email, with its first place if it has one.
    emails: BTreeMap<u32, StoredAt>,
}

impl<V: MailboxView> Run<'_, '_, V> {
    fn content(&self, version: u32) -> &Content {
        self.command.version(version).expect("the plan was checked")
    }

    fn withhold(&mut self, step: &FilterStep, why: &str) {
        let action = FilterAction::Withheld.into();
        self.notes.push(FilterNote { action, text: why.into(), ..step.note.clone() });
    }

    fn folder(&mut self, step: &FilterStep) -> Result<u32, V> {
        let wanted = match step.folder {
            _ if !step.path.is_empty() => self.create(&step.path)?,
            0 => self.command.folder.max(INBOX),
            folder => folder,
        };
        let record = self.transaction.get::<FolderRecord>(&keys::folder(self.id, wanted))?;
        if record.is_some_and(|it| it.uid_next < u32::MAX) {
            self.notes.push(step.note.clone());
            return Ok(wanted);
        }
        let why = alloc::format!(
            "the INBOX has the message, because there is no folder {}",
            step.note.text
        );
        self.withhold(step, &why);
        Ok(INBOX)
    }

    /// Returns the root, which is no folder, if a level cannot be created. New folders are subscribed.
    fn create(&mut self, path: &[String]) -> Result<u32, V> {
        let mut parent = ROOT;
        for name in path {
            let key = keys::folder_name(self.id, parent, &folder::normalise_name(parent, name));
            if let Some(known) = self.transaction.get::<FolderName>(&key)? {
                parent = known.folder;
                continue;
            }
            let new = NewFolder { parent, name, special_use: special_use::NONE };
            parent = match folder::make_checked(self.transaction, self.id, &mut self.mailbox, &new)
            {
                Ok(created) => created.folder,
                Err(Stop::Rejected(_)) => return Ok(ROOT),
                Err(fault) => return Err(fault),
            };
            let key = keys::folder_profile(self.id, parent);
            let profile = self.transaction.need::<FolderProfile>(&key)?;
            self.transaction.update(&key, &FolderProfile { subscribed: true, ..profile });
        }
        Ok(parent)
    }

    /// The email of a version. Each has a delivery ID of its own, by which a merge knows it.
    fn email(&mut self, version: u32) -> Result<u64, V> {
        if let Some(known) = self.emails.get(&version) {
            return Ok(known.email_id);
        }
        let (command, content) = (self.command, self.content(version).clone());
        let new = NewMessage {
            content: &content,
            internal_date_ms: command.received_ms,
            flags: 0,
            keywords: 0,
            sender: &command.sender,
            delivery_id: &delivery_id::of_copy(&command.delivery_id, self.emails.len()),
            ignores_quota: true,
        };
        let email_id = email::next_id(&mut self.mailbox)?;
        message::insert_email(self.transaction, (self.id, email_id), None, &new)?;
        let modseq = self.mailbox.highest_modseq;
        self.emails.insert(version, StoredAt { email_id, modseq, ..StoredAt::default() });
        Ok(email_id)
    }

    fn store(&mut self, folder: u32, step: &FilterStep) -> Result<(), V> {
        let (email, size) = (self.email(step.version)?, self.content(step.version).size);
        let names = step.keywords.iter().filter(|it| keywords::normalise(it).is_ok());
        let (names, mut keywords) = (Vec::from_iter(names.cloned()), 0);
        make_room(self.transaction, self.id, folder, &names)?;
        for name in names {
            match add_keywords(self.transaction, self.id, folder, [name].into()) {
                Ok(bit) => keywords |= bit,
                Err(Stop::Rejected(_)) => {}
                Err(fault) => return Err(fault),
            }
        }
        self.transaction.update(&keys::mailbox(self.id), &self.mailbox);
        let mut target = Target::load(self.transaction, self.id, folder, 0)?;
        let flags = step.system_flags | self.command.system_flags;
        let (message, modseq) = (
            MessageRecord { email, size, flags, ..Default::default() },
            self.mailbox.highest_modseq,
        );
        let uid = message::place(self.transaction, &mut target, message, keywords, modseq)?;
        target.save(self.transaction);
        email::enter(self.transaction, self.id, email, Placement { folder, uid })?;
        if let Some(first) = self.emails.get_mut(&step.version).filter(|it| it.uid == 0) {
            (first.folder, first.uid_validity, first.uid) =
                (folder, target.folder.uid_validity, uid);
        }
        self.mailbox = target.mailbox;
        Ok(())
    }

    /// Any step but one that stores.
    fn send(&mut self, step: &FilterStep) -> Result<(), V> {
        let (kind, email) = match step.note.action() {
            FilterAction::Store => return Ok(()),
            FilterAction::Redirect => (OutgoingKind::Redirect, self.email(step.version)?),
            FilterAction::Reply => (OutgoingKind::Reply, 0),
            FilterAction::Notify => (OutgoingKind::Notification, 0),
            _ => {
                self.notes.push(step.note.clone());
                return Ok(());
            }
        };
        if email == 0 && u64::from(self.mailbox.outgoing) >= limits::OUTGOING.max {
            self.withhold(step, "nothing is sent, because the outbox is full");
            return Ok(());
        }
        if let Some(mark) = &step.mark {
            let known = self.transaction.get::<MarkRecord>(&self.mark_key(mark).0)?;
            if known.is_some_and(|it| it.until_ms > self.transaction.now_ms()) {
                self.withhold(step, "nothing is sent, because this sender has had a reply");
                return Ok(());
            }
            self.set_mark(mark)?;
        }
        let row = OutboxRecord {
            kind: kind.into(),
            sender: step.sender.clone(),
            recipient: step.note.text.clone(),
            origin: self.recipient.address.clone(),
            email,
            content: Bytes::copy_from_slice(&step.content),
            message_id: self.command.content.parsed.message_id.clone(),
            delivery_id: self.command.delivery_id.clone(),
            ..OutboxRecord::default()
        };
        self.notes.push(step.note.clone());
        outbox::queue(self.transaction, (self.id, &mut self.mailbox), row)
    }

    fn mark_key(&self, mark: &NewMark) -> (Bytes, IdHash) {
        let hash = mark.id[..].try_into().expect("the plan was checked");
        (keys::mark(self.id, &hash), hash)
    }

    /// A mark that exists has its row in the due table, which a sweep moves on.
    fn set_mark(&mut self, mark: &NewMark) -> Result<(), V> {
        let (key, hash) = self.mark_key(mark);
        let until_ms =
            self.transaction.now_ms().saturating_add(mark.lasts_ms.min(limits::MARK_KEPT_MS));
        if self.transaction.get::<MarkRecord>(&key)?.is_none() {
            self.transaction.expect(until_ms, &Due::Mark(self.id, hash))?;
        }
        self.transaction.put(&key, &MarkRecord { until_ms });
        Ok(())
    }

    /// Writes a row for each delivery ID, and returns the delivery's own.
    fn remember(&mut self, digest: &BodyDigest, rejection: Option<String>) -> DeliveryRecord {
        let mut emails = Vec::from_iter(self.emails.values().cloned());
        emails.sort_by_key(|it| it.email_id);
        if emails.is_empty() {
            // Otherwise the time starts when the email is removed.
            let due_ms = self.transaction.now_ms().saturating_add(limits::DELIVERY_ID_KEPT_MS);
            let what = Due::Delivery(self.id, keys::hash_id(&self.command.delivery_id));
            self.transaction.insert(keys::due(due_ms, &what), &Marker {});
            emails.push(StoredAt::default());
        }
        let record = |at: &StoredAt| DeliveryRecord {
            wanted_folder: self.command.folder.max(INBOX),
            is_unplaced: at.uid == 0,
            rejection: rejection.clone(),
            ..deliver::delivery_record(at, digest)
        };
        for (copy, at) in emails.iter().enumerate() {
            let hash = keys::hash_id(&delivery_id::of_copy(&self.command.delivery_id, copy));
            self.transaction.insert(keys::delivery(self.id, &hash), &record(at));
        }
        record(&emails[0])
    }
}
