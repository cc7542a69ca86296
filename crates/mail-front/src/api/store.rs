//! Deliveries and appends of whole messages.

use bytes::Bytes;
use dag_api::limits::RECIPIENTS_MAX;
use dag_client::v1::{
    AppendHeader, Appended, DeliverCode, DeliverHeader, DeliverResult, Delivered, Recipient,
};
use dag_client::{Error, Problem, Reason, Stored};
use dag_types::{DatabaseId, MailboxId, probe};
use prost::Message as _;
use tonic::{Code, Status};

use super::call::{Call, mailbox_of};
use super::status;
use crate::outages::SMALL_BYTES;

/// A header and a chunk must fit into one frame, or a node would end the session that all deliveries share.
pub const HEADER_BYTES_MAX: usize = 1 << 20;

pub async fn deliver(
    call: &Call,
    header: DeliverHeader,
    content: Bytes,
) -> Result<Delivered, Status> {
    check_message(header.encoded_len(), header.size, &header.blake3, &content)?;
    let recipients = header.recipients.clone();
    status::check_limit("recipients", recipients.len(), RECIPIENTS_MAX)?;
    if recipients.is_empty() {
        return Err(status::invalid("recipients", "at least one"));
    }
    let reserved = probe::mailbox(DatabaseId::DIRECTORY);
    if recipients.iter().any(|it| it.mailbox_id.parse().is_ok_and(|id: MailboxId| id == reserved)) {
        return Err(status::invalid("recipients.mailbox_id", "that of a mailbox"));
    }
    if recipients.len() > 1 && header.filing.as_ref().is_some_and(|it| !it.folder_id.is_empty()) {
        return Err(status::invalid("filing.folder_id", "for one recipient"));
    }
    // On the common stream, a large message would hold up the small ones and get too little time on a slow link.
    let (queue, session) = match content.len() <= SMALL_BYTES {
        true => (&call.api.deliveries, Some(&call.api.session)),
        false => (&call.api.uploads, None),
    };
    let report = call.client.with_queue(queue).forward_delivery(header, content, session).await;
    let results = report.map_err(status::of_error)?.recipients.into_iter().map(|it| it.result);
    delivered(recipients.into_iter().zip(results).collect())
}

pub async fn append(call: &Call, header: AppendHeader, content: Bytes) -> Result<Appended, Status> {
    check_message(header.encoded_len(), header.size, &header.blake3, &content)?;
    let mailbox = mailbox_of(header.mailbox.as_ref())?;
    let client = call.client.with_queue(&call.api.uploads);
    client.forward_append(mailbox, header, content).await.map_err(status::of_error)
}

/// The size and the digest are optional.
fn check_message(
    header_bytes: usize,
    size: u64,
    blake3: &[u8],
    content: &[u8],
) -> Result<(), Status> {
    status::check_limit("header bytes", header_bytes, HEADER_BYTES_MAX)?;
    let field = if size != 0 && size != content.len() as u64 {
        "size"
    } else if !blake3.is_empty() && blake3 != blake3::hash(content).as_bytes() {
        "blake3"
    } else {
        return Ok(());
    };
    let text = format!("the content does not match the header's `{field}`; correct or omit it");
    Err(Problem::new(Reason::DigestMismatch, text).check(field).into())
}

/// A response has only final results. One temporary failure fails the call, whose repetition is harmless for the
/// other recipients. So does a rejection that all recipients share, which a caller cannot mistake for a success.
fn delivered(outcomes: Vec<(Recipient, Result<Stored, Error>)>) -> Result<Delivered, Status> {
    let mut delivered = Delivered::default();
    let mut rejections = Vec::new();
    for (Recipient { mailbox_id, address }, outcome) in outcomes {
        delivered.results.push(match outcome {
            Ok(Stored { result, token, .. }) => {
                delivered.token.get_or_insert(token);
                DeliverResult { address, ..result }
            }
            Err(Error::Failed(problem)) if is_rejection(problem.reason) => {
                let code = match problem.reason {
                    Reason::MailboxNotFound | Reason::MailboxDeleted => DeliverCode::NoMailbox,
                    Reason::OverQuota => DeliverCode::OverQuota,
                    _ => DeliverCode::Refused,
                };
                let failure = (code == DeliverCode::Refused).then(|| problem.to_failure());
                rejections.push(problem);
                DeliverResult {
                    mailbox_id,
                    address,
                    code: code.into(),
                    failure,
                    ..Default::default()
                }
            }
            Err(error) => return Err(status::unavailable(error)),
        });
    }
    if let Some(first) = rejections.first().filter(|_| delivered.token.is_none())
        && rejections.iter().all(|it| it.reason == first.reason)
    {
        return Err(first.to_status());
    }
    delivered.replayed = delivered.results.iter().all(|it| it.code() == DeliverCode::Duplicate);
    Ok(delivered)
}

/// Mail bounces only for a fault of the request or of its recipient.
fn is_rejection(reason: Reason) -> bool {
    reason.code() == Code::InvalidArgument
        || matches!(
            reason,
            Reason::MailboxNotFound
                | Reason::MailboxDeleted
                | Reason::OverQuota
                | Reason::CounterExhausted
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For recipients that are stored, or fail for these reasons.
    fn codes(reasons: &[Option<Reason>]) -> Result<Vec<DeliverCode>, Code> {
        let result = DeliverResult { code: DeliverCode::Stored.into(), ..Default::default() };
        let stored = Stored { mailbox: MailboxId::NIL, result, token: Default::default() };
        let outcome = |reason: &Option<Reason>| match reason {
            Some(reason) => (Recipient::default(), Err(Problem::new(*reason, "").into())),
            None => (Recipient::default(), Ok(stored.clone())),
        };
        let delivered = delivered(reasons.iter().map(outcome).collect()).map_err(|it| it.code())?;
        Ok(delivered.results.iter().map(DeliverResult::code).collect())
    }

    #[test]
    fn a_response_has_only_final_results() {
        let (unknown, full) = (Some(Reason::MailboxNotFound), Some(Reason::OverQuota));
        assert_eq!(codes(&[None, unknown]), Ok(vec![DeliverCode::Stored, DeliverCode::NoMailbox]));
        assert_eq!(
            codes(&[full, unknown]),
            Ok(vec![DeliverCode::OverQuota, DeliverCode::NoMailbox])
        );
        assert_eq!(codes(&[unknown, unknown]), Err(Code::NotFound));
        for &reason in Reason::ALL {
            let is_temporary = status::is_temporary(&Problem::new(reason, "").into());
            if is_temporary || reason == Reason::DatabaseNotFound {
                assert_eq!(
                    codes(&[None, unknown, Some(reason)]),
                    Err(Code::Unavailable),
                    "{reason}"
                );
            }
        }
    }
}
