//! The API's limits, in one place for servers, clients and tools. Beyond one of them a call is
//! refused with [`Reason::TooLarge`](crate::Reason::TooLarge) or
//! [`Reason::LimitExceeded`](crate::Reason::LimitExceeded), naming the value and the limit.

/// Bytes of a message.
pub const MESSAGE_BYTES_MAX: u64 = 64 << 20;
/// Bytes of a message that travels in one frame: by a unary call, or as the only chunk in a
/// session. Larger ones are sent in chunks.
pub const SINGLE_FRAME_BYTES_MAX: usize = 1 << 20;
/// Bytes of a message that is delivered regardless of the quota.
pub const BEYOND_QUOTA_BYTES_MAX: usize = 32 << 10;
/// Bytes of one chunk of several.
pub const CHUNK_BYTES_MAX: usize = 256 << 10;
/// Recipients of one delivery to one database.
pub const RECIPIENTS_MAX: usize = 1_000;
/// Sieve scripts of one mailbox.
pub const SCRIPTS_MAX: usize = 64;
/// Their bytes together.
pub const SCRIPTS_BYTES_MAX: u64 = 4 << 20;
/// Mailboxes whose shared folders one user sees.
pub const SHARERS_MAX: usize = 1_000;
/// For how long after its request a front end may serve what it has read ahead in a shared folder. A node waits as long
/// before it acknowledges a change that may withdraw the right to read.
pub const SHARED_READ_LEASE: std::time::Duration = std::time::Duration::from_millis(100);
/// Messages that one call may change.
pub const MESSAGES_PER_CALL_MAX: u64 = 1_000;
/// Entries of one page; more is taken for this.
pub const PAGE_MAX: u32 = 1_000;
/// Changes in one dry run.
pub const PLANNED_CHANGES_MAX: usize = 1_000;
/// Bytes of a request id.
pub const REQUEST_ID_BYTES_MAX: usize = 128;
/// Bytes of a delivery id.
pub const DELIVERY_ID_BYTES_MAX: usize = 512;
/// Bytes that one gRPC message may have on the wire: tonic's own default for what it receives.
pub const WIRE_BYTES_MAX: usize = 4 << 20;
/// Bytes of a response of the `BackupService` that a client must accept.
pub const BACKUP_RESPONSE_BYTES_MAX: usize = 64 << 20;
/// Mailboxes or bodies in one request to the `BackupService`.
pub const BACKUP_BATCH_MAX: usize = 10_000;
/// Bytes of a request to the `RestoreService`: the largest message, and some rows.
pub const RESTORE_REQUEST_BYTES_MAX: usize = 72 << 20;
/// Mailboxes in one `HoldMailboxes` call.
pub const HELD_PER_CALL_MAX: usize = 1_000;
/// The envelope of a shadow, encoded.
pub const ENVELOPE_BYTES_MAX: usize = 2 << 20;
/// A queue is not taken over after a shorter silence. Its gateway has stopped the mail server by then.
pub const TAKEOVER_MS_MIN: u64 = 30_000;

/// Whether this can be a mail server's ID of a queue entry, and so a part of a file name or a command.
pub fn is_queue_entry(id: &str) -> bool {
    (1..=64).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Whether a text may serve as a request id: visible ASCII.
pub fn is_request_id(id: &str) -> bool {
    is_caller_id(id, REQUEST_ID_BYTES_MAX)
}

/// Rejects a text that may not serve as a request id.
pub fn check_request_id(id: &str) -> Result<(), crate::BadMessage> {
    let wanted = "1 to 128 visible ASCII characters";
    if is_request_id(id) { Ok(()) } else { Err(crate::BadMessage { field: "request_id", wanted }) }
}

/// Whether a text may serve as a delivery id: visible ASCII.
pub fn is_delivery_id(id: &str) -> bool {
    is_caller_id(id, DELIVERY_ID_BYTES_MAX)
}

fn is_caller_id(id: &str, bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_of_a_caller_is_visible_ascii_of_bounded_length() {
        assert!(is_request_id(&"x".repeat(REQUEST_ID_BYTES_MAX)));
        assert!(is_delivery_id(&"x".repeat(DELIVERY_ID_BYTES_MAX)));
        assert!(!is_request_id(&"x".repeat(REQUEST_ID_BYTES_MAX + 1)));
        assert!(!is_delivery_id(&"x".repeat(DELIVERY_ID_BYTES_MAX + 1)));
        for id in ["", "a b", "\u{e4}", "a\n"] {
            assert!(!is_request_id(id) && !is_delivery_id(id), "{id:?}");
        }
    }
}
