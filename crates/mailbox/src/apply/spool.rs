//! The spool: shadows of the messages in mail servers' queues.
//!
//! ```text
//!  stored ──► changed ──► removed
//!     └──────────┴──► taken over: a new shadow in the survivor's queue, and a ceded entry in the old one
//! ```
//! A ceded entry stays until its server has deleted the message, and fences that server meanwhile. A takeover gives the
//! shadow a new ID, so nothing that a server remembers about a message applies when that message returns to it.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::{message, removal};
use crate::command::{QueueReport, ShadowChange, StoreShadow, UpdateQueue};
use crate::keys::{self, BodyDigest, SpoolId, table};
use crate::limits;
use crate::records::{
    QueueCounts, QueueRecord, ShadowRecipient, ShadowRecord, TraceKind, TracePlace, TraceRecord,
    UnprotectedPeriod,
};
use crate::response::{Reason, Rejection, Spooled};
use crate::spool;
use crate::transaction::{Stop, Transaction, fault};
use crate::view::{Fault, MailboxView};

type Result<T, V> = core::result::Result<T, Stop<<V as MailboxView>::Error>>;

/// A takeover's batch ends after this many recipients.
const BATCH_RECIPIENTS: usize = 10_000;
/// Beyond this number, the two oldest unprotected periods become one.
const PERIODS_MAX: usize = 16;

pub(super) fn store<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &StoreShadow,
) -> Result<Spooled, V> {
    let digest = message::check_content(&command.content, transaction.version)?;
    let id = parse_id(&command.shadow_id)?;
    let mut queue = Queue::load(transaction, &command.queue_id)?;
    if queue.find(transaction, &id)?.is_some() {
        return Ok(queue.save(transaction));
    }
    message::refer_to_body(transaction, &digest, &command.content, 1)?;
    let shadow = ShadowRecord {
        entry: command.entry.clone(),
        envelope: command.envelope.clone(),
        blake3: command.content.blake3.clone(),
        size: command.content.size,
        message_id: command.content.parsed.message_id.clone(),
        stored_ms: transaction.proposed_ms,
    };
    queue.add(transaction, &id, &shadow);
    queue.trace(TraceKind::Queued, &shadow, |_| Some(""));
    queue.trace_waiting(&ShadowRecord::default(), &shadow);
    Ok(queue.save(transaction))
}

pub(super) fn update<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &UpdateQueue,
) -> Result<Spooled, V> {
    limits::MESSAGES_PER_COMMAND.check(command.changed.len().max(command.removed.len()))?;
    let now_ms = transaction.proposed_ms;
    let mut queue = Queue::load(transaction, &command.queue_id)?;
    if command.is_heartbeat {
        if spool::is_silent(&queue.record, now_ms) {
            queue.record.heard_since_ms = now_ms;
        }
        queue.record.heard_ms = now_ms;
    }
    if let Some(report) = &command.report {
        note_report(&mut queue.record, report, now_ms);
    }
    for change in &command.changed {
        queue.change(transaction, change)?;
    }
    for id in &command.removed {
        queue.remove(transaction, &parse_id(id)?)?;
    }
    if !command.abandoned_queue_id.is_empty() && command.abandoned_queue_id != command.queue_id {
        let mut abandoned = Queue::load(transaction, &command.abandoned_queue_id)?;
        queue.take_over(transaction, &mut abandoned)?;
        abandoned.save(transaction);
    }
    Ok(queue.save(transaction))
}

/// The protection was lost at some time after the previous report, and regained at some time before this one.
fn note_report(queue: &mut QueueRecord, report: &QueueReport, now_ms: u64) {
    if !report.is_protected && !queue.is_unprotected {
        let from_ms = if queue.reported_ms == 0 { now_ms } else { queue.reported_ms };
        queue.unprotected.push(UnprotectedPeriod { from_ms, until_ms: now_ms });
    }
    if let Some(open) = queue.unprotected.last_mut().filter(|_| queue.is_unprotected) {
        open.until_ms = open.until_ms.max(now_ms);
    }
    if queue.unprotected.len() > PERIODS_MAX {
        let oldest = queue.unprotected.remove(0);
        queue.unprotected[0].from_ms = oldest.from_ms;
    }
    if !report.node_store.is_empty() {
        queue.node_store = report.node_store.clone();
    }
    queue.server.clone_from(&report.server);
    queue.counts = report.counts;
    queue.is_unprotected = !report.is_protected;
    queue.reported_ms = now_ms;
}

/// A queue while a command changes it.
struct Queue {
    id: SpoolId,
    record: QueueRecord,
    events: Vec<TraceRecord>,
}

impl Queue {
    fn load<V: MailboxView>(transaction: &mut Transaction<'_, V>, id: &[u8]) -> Result<Self, V> {
        removal::refuse_closed(transaction)?;
        let id = parse_id(id)?;
        if let Some(record) = transaction.get(&keys::queue(&id))? {
            return Ok(Self { id, record, events: Vec::new() });
        }
        let all = Bytes::from_static(&[table::QUEUE]);
        let limit = limits::QUEUES.max as usize;
        limits::QUEUES
            .check(transaction.scan::<QueueRecord>(&all, &keys::end_of(&all), limit)?.len() + 1)?;
        let now_ms = transaction.proposed_ms;
        let record = QueueRecord { heard_ms: now_ms, heard_since_ms: now_ms, ..Default::default() };
        Ok(Self { id, record, events: Vec::new() })
    }

    fn save<V: MailboxView>(self, transaction: &mut Transaction<'_, V>) -> Spooled {
        transaction.put(&keys::queue(&self.id), &self.record);
        Spooled { is_fenced: self.record.ceded > 0, events: self.events }
    }

    /// The row of a shadow, and whether its entry is ceded.
    fn find<V: MailboxView>(
        &self,
        transaction: &mut Transaction<'_, V>,
        id: &SpoolId,
    ) -> Result<Option<(ShadowRecord, bool)>, V> {
        if let Some(shadow) = transaction.get(&keys::shadow(&self.id, false, id))? {
            return Ok(Some((shadow, false)));
        }
        if self.record.ceded == 0 {
            return Ok(None);
        }
        Ok(transaction.get(&keys::shadow(&self.id, true, id))?.map(|shadow| (shadow, true)))
    }

    fn add<V: MailboxView>(
        &mut self,
        transaction: &mut Transaction<'_, V>,
        id: &SpoolId,
        shadow: &ShadowRecord,
    ) {
        transaction.insert(keys::shadow(&self.id, false, id), shadow);
        self.record.messages += 1;
        self.record.bytes += shadow.size;
    }

    /// The caller releases the body, or gives it to another shadow.
    fn take_out<V: MailboxView>(
        &mut self,
        transaction: &mut Transaction<'_, V>,
        key: &Bytes,
        shadow: &ShadowRecord,
    ) {
        transaction.remove(key);
        self.record.messages = self.record.messages.saturating_sub(1);
        self.record.bytes = self.record.bytes.saturating_sub(shadow.size);
    }

    fn change<V: MailboxView>(
        &mut self,
        transaction: &mut Transaction<'_, V>,
        change: &ShadowChange,
    ) -> Result<(), V> {
        let id = parse_id(&change.shadow_id)?;
        let Some((old, is_ceded)) = self.find(transaction, &id)? else { return Ok(()) };
        let mut new = ShadowRecord { entry: change.entry.clone(), ..old.clone() };
        if let Some(envelope) = change.envelope.as_ref().filter(|_| !is_ceded) {
            new.envelope = envelope.clone();
            let waiting = deferrals(&new);
            // The first expansion also removes aliases, whose targets are still waiting.
            let has_left = |it: &ShadowRecipient| !waiting.contains_key(&*it.address);
            self.trace(TraceKind::Dequeued, &old, |it| {
                has_left(it).then_some(if old.envelope.is_expanded {
                    ""
                } else {
                    "served or forwarded"
                })
            });
            self.trace_waiting(&old, &new);
        }
        transaction.update(&keys::shadow(&self.id, is_ceded, &id), &new);
        Ok(())
    }

    fn remove<V: MailboxView>(
        &mut self,
        transaction: &mut Transaction<'_, V>,
        id: &SpoolId,
    ) -> Result<(), V> {
        let Some((shadow, is_ceded)) = self.find(transaction, id)? else { return Ok(()) };
        let key = keys::shadow(&self.id, is_ceded, id);
        if is_ceded {
            transaction.remove(&key);
            self.record.ceded -= 1;
            return Ok(());
        }
        let digest = BodyDigest::try_from(&shadow.blake3[..]);
        let digest = digest.map_err(|_| fault(Fault::damaged(&key, "its body has no digest")))?;
        message::release_body(transaction, &digest)?;
        self.take_out(transaction, &key, &shadow);
        self.trace(TraceKind::Dequeued, &shadow, |_| Some(""));
        Ok(())
    }

    /// Moves one batch of shadows here.
    fn take_over<V: MailboxView>(
        &mut self,
        transaction: &mut Transaction<'_, V>,
        abandoned: &mut Self,
    ) -> Result<(), V> {
        let from = keys::shadows(&abandoned.id, false);
        let limit = limits::MESSAGES_PER_COMMAND.max as usize;
        let shadows = transaction.scan::<ShadowRecord>(&from, &keys::end_of(&from), limit)?;
        let origin = format!("from {}", abandoned.record.server);
        let mut recipients = 0;
        for (key, mut shadow) in shadows {
            if recipients >= BATCH_RECIPIENTS {
                break;
            }
            recipients += shadow.envelope.recipients.len();
            abandoned.take_out(transaction, &key, &shadow);
            let ceded =
                ShadowRecord { entry: core::mem::take(&mut shadow.entry), ..Default::default() };
            transaction
                .insert(keys::shadow(&abandoned.id, true, &parse_id(&key[from.len()..])?), &ceded);
            abandoned.record.ceded += 1;
            shadow.envelope.recipients.iter_mut().for_each(|it| it.deferral.clear());
            self.add(transaction, &keys::first_half(blake3::hash(&key).as_bytes()), &shadow);
            self.trace(TraceKind::TakenOver, &shadow, |_| Some(&origin));
        }
        if recipients == 0 || abandoned.record.messages == 0 {
            let record = &mut abandoned.record;
            record.node_store.clear();
            record.counts = QueueCounts::default();
            record.messages = 0;
            record.bytes = 0;
        }
        Ok(())
    }

    /// Traces a hold, its end, and the first deferral of each recipient.
    fn trace_waiting(&mut self, old: &ShadowRecord, new: &ShadowRecord) {
        let known = deferrals(old);
        self.trace(TraceKind::Deferred, new, |it| {
            let is_first = known.get(&*it.address).is_none_or(|deferral| deferral.is_empty());
            (is_first && !it.deferral.is_empty()).then_some(&*it.deferral)
        });
        if new.envelope.is_held && !old.envelope.is_held {
            self.trace(TraceKind::Held, new, |_| Some(""));
        } else if old.envelope.is_held && !new.envelope.is_held {
            self.trace(TraceKind::Queued, new, |_| Some("released"));
        }
    }

    /// Adds an event for the recipients for whom `remark` returns something.
    fn trace<'s>(
        &mut self,
        kind: TraceKind,
        shadow: &'s ShadowRecord,
        remark: impl Fn(&'s ShadowRecipient) -> Option<&'s str>,
    ) {
        let place = |recipient: &'s ShadowRecipient| {
            let detail: String = match remark(recipient)? {
                "" => self.record.server.clone(),
                remark => format!("{}: {remark}", self.record.server),
            };
            Some(TracePlace { address: recipient.address.clone(), detail, ..Default::default() })
        };
        let places: Vec<TracePlace> = shadow.envelope.recipients.iter().filter_map(place).collect();
        if places.is_empty() {
            return;
        }
        self.events.push(TraceRecord {
            kind: kind.into(),
            message_id: shadow.message_id.clone(),
            delivery_id: shadow.envelope.delivery_id.clone(),
            sender: shadow.envelope.sender.clone(),
            size: shadow.size,
            places,
        });
    }
}

fn deferrals(shadow: &ShadowRecord) -> BTreeMap<&str, &str> {
    shadow.envelope.recipients.iter().map(|it| (&*it.address, &*it.deferral)).collect()
}

fn parse_id(bytes: &[u8]) -> core::result::Result<SpoolId, Rejection> {
    bytes.try_into().map_err(|_| Rejection::new(Reason::FieldInvalid).about("id"))
}
