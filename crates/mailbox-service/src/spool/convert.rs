//! The spool's values in the API and in the store. Whatever a server later puts into a command is checked here.

use bytes::Bytes;
use dag_api::mailbox::v1 as api;
use dag_api::{BadMessage, limits};
use mailbox::command::ShadowChange;
use mailbox::keys::SpoolId;
use mailbox::query::Shadow;
use mailbox::records::{QueueCounts, QueueRecord, ShadowEnvelope, ShadowRecipient};
use mailbox::spool;
use prost::Message as _;

pub fn id(bytes: &[u8]) -> Result<SpoolId, BadMessage> {
    bytes.try_into().map_err(|_| BadMessage { field: "id", wanted: "16 bytes" })
}

pub fn entry(entry: String) -> Result<String, BadMessage> {
    let wanted = "1 to 64 letters and digits";
    limits::is_queue_entry(&entry).then_some(entry).ok_or(BadMessage { field: "entry", wanted })
}

pub fn envelope(envelope: api::ShadowEnvelope) -> Result<ShadowEnvelope, BadMessage> {
    let of_recipients =
        envelope.recipients.iter().flat_map(|it| it.parameters.iter().chain([&it.address]));
    let has_line_end = of_recipients
        .chain(&envelope.parameters)
        .chain([&envelope.sender])
        .any(|text| text.contains(['\r', '\n']));
    if envelope.recipients.is_empty()
        || envelope.encoded_len() > limits::ENVELOPE_BYTES_MAX
        || !limits::is_delivery_id(&envelope.delivery_id)
        || has_line_end
    {
        let wanted = "at most 2 MiB, with a delivery ID and a recipient, and without line ends";
        return Err(BadMessage { field: "envelope", wanted });
    }
    let recipient = |api::ShadowRecipient { address, parameters, deferral }| ShadowRecipient {
        address,
        parameters,
        deferral,
    };
    Ok(ShadowEnvelope {
        delivery_id: envelope.delivery_id,
        sender: envelope.sender,
        parameters: envelope.parameters,
        recipients: envelope.recipients.into_iter().map(recipient).collect(),
        is_expanded: envelope.expanded,
        is_held: envelope.held,
    })
}

pub fn change(shadow: api::Shadow) -> Result<ShadowChange, BadMessage> {
    Ok(ShadowChange {
        shadow_id: shadow.shadow_id,
        entry: entry(shadow.entry)?,
        envelope: shadow.envelope.map(envelope).transpose()?,
    })
}

pub fn counts(api::QueueCounts { deferred, held, oldest_ms }: api::QueueCounts) -> QueueCounts {
    QueueCounts { deferred, held, oldest_ms }
}

pub fn api_shadow(Shadow { id, is_ceded, record }: Shadow) -> api::Shadow {
    let recipient = |ShadowRecipient { address, parameters, deferral }| api::ShadowRecipient {
        address,
        parameters,
        deferral,
    };
    let envelope = api::ShadowEnvelope {
        delivery_id: record.envelope.delivery_id,
        sender: record.envelope.sender,
        parameters: record.envelope.parameters,
        recipients: record.envelope.recipients.into_iter().map(recipient).collect(),
        expanded: record.envelope.is_expanded,
        held: record.envelope.is_held,
    };
    api::Shadow {
        shadow_id: Bytes::copy_from_slice(&id),
        entry: record.entry,
        envelope: (!is_ceded).then_some(envelope),
        size: record.size,
        blake3: record.blake3,
        stored_ms: record.stored_ms,
    }
}

/// None for the queue of a server that is gone, if nothing is left to say about it.
pub fn api_queue(queue: QueueRecord, now_ms: u64) -> Option<api::MailQueue> {
    let is_silent = spool::is_silent(&queue, now_ms);
    let QueueCounts { deferred, held, oldest_ms } = queue.counts;
    let periods = queue.unprotected.iter();
    let periods =
        periods.map(|it| api::UnprotectedPeriod { from_ms: it.from_ms, until_ms: it.until_ms });
    (!is_silent || queue.messages > 0 || !queue.unprotected.is_empty()).then(|| api::MailQueue {
        server: queue.server.clone(),
        messages: queue.messages,
        bytes: queue.bytes,
        counts: Some(api::QueueCounts { deferred, held, oldest_ms }),
        silent_since_ms: is_silent.then_some(queue.heard_ms),
        unprotected: periods.collect(),
    })
}
