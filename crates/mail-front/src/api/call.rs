//! What the calls of the socket share, and what belongs to one of them.

use std::sync::Arc;
use std::time::Duration;

use dag_api::{REASON_HEADER, convert};
use dag_client::v1::{MailboxRef, ReadConsistency, ReadOptions};
use dag_client::{Client, Problem, Queue, Reason, Session};
use dag_types::MailboxId;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status};

use super::budget::Budget;
use super::status;
use crate::gateway::Gateway;

/// A call ends a tenth of its time before the caller's deadline, but no earlier than this.
const MARGIN_MAX: Duration = Duration::from_millis(500);

/// The queues are the socket's own, so that its callers hold up neither LMTP nor IMAP.
pub struct Api {
    pub gateway: Arc<Gateway>,
    pub budget: Budget,
    pub session: Session,
    pub deliveries: Queue,
    /// For appends and large deliveries, which wait long on a slow link.
    pub uploads: Queue,
    /// One call can start a thousand watches, and a failover restarts them all.
    pub watches: Queue,
    others: Queue,
}

#[derive(Clone)]
pub struct Call {
    pub api: Arc<Api>,
    /// It gives up before the call ends, so that the caller learns why.
    pub client: Client,
    end: Option<Instant>,
}

impl Api {
    pub fn new(gateway: Arc<Gateway>) -> Self {
        let reserved = gateway.metrics.api_reserved_bytes.clone();
        Self {
            budget: Budget::new(gateway.settings.patience_seconds, reserved),
            session: gateway.client.session(),
            deliveries: Queue::new(256, 128, 32),
            uploads: Queue::new(256, 128, 32),
            watches: Queue::new(32, 16, 4),
            others: Queue::new(128, 64, 16),
            gateway,
        }
    }
}

impl Call {
    pub fn new(api: Arc<Api>, metadata: &MetadataMap) -> Self {
        let mut client = api.gateway.client.with_queue(&api.others);
        if let Some(reason) = metadata.get_bin(REASON_HEADER).and_then(|it| it.to_bytes().ok()) {
            client = client.because(&String::from_utf8_lossy(&reason));
        }
        let mut end = None;
        if let Some(time) = metadata.get("grpc-timeout").and_then(|it| timeout(it.to_str().ok()?)) {
            let (now, margin) = (Instant::now(), MARGIN_MAX.min(time / 10));
            client = client.with_deadline(now + (time - 2 * margin));
            end = Some(now + (time - margin));
        }
        Self { api, client, end }
    }

    /// The call that a request belongs to, and its message.
    pub fn of<T>(request: Request<T>) -> (Self, T) {
        let (_, mut extensions, message) = request.into_parts();
        (extensions.remove().expect("every request has passed the admission"), message)
    }

    /// Returns the status that ends the call just before its deadline, or this long after the gateway began to stop.
    /// The caller's own library would report either with a code that counts as final.
    pub async fn interruption(&self, grace: Duration) -> Status {
        let stop = async {
            self.api.gateway.stopping.cancelled().await;
            sleep(grace).await;
        };
        let end = async {
            match self.end {
                Some(end) => sleep_until(end).await,
                None => std::future::pending().await,
            }
        };
        let text = tokio::select! {
            () = stop => "the gateway is stopping",
            () = end => "the call did not finish within its deadline",
        };
        status::unavailable(Problem::new(Reason::OutcomeUnknown, text))
    }

    pub fn count(&self, code: Code) {
        self.api.gateway.metrics.api_calls.count(match code {
            Code::Ok => "ok",
            Code::Unavailable => "unavailable",
            _ => "rejected",
        });
    }
}

/// The mailbox that a request names. Its database is ignored.
pub fn mailbox_of(reference: Option<&MailboxRef>) -> Result<MailboxId, Status> {
    mailbox_id(&reference.ok_or_else(|| status::invalid("mailbox", "present"))?.mailbox_id)
}

/// Makes an `AT_LEAST` read linearizable. That is at least as new, and needs no token, which a move would invalidate.
pub fn drop_token(options: &mut Option<ReadOptions>) {
    options.take_if(|it| it.consistency() == ReadConsistency::AtLeast);
}

pub fn mailbox_id(text: &str) -> Result<MailboxId, Status> {
    convert::mailbox_id(text).map_err(|bad| Problem::from(bad).into())
}

/// Reads `grpc-timeout`: at most eight digits, and a unit.
fn timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3_600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit * digits.parse::<u32>().ok().filter(|_| digits.len() <= 8)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_has_up_to_eight_digits_and_a_unit() {
        assert_eq!(timeout("1500m"), Some(Duration::from_millis(1_500)));
        assert_eq!(timeout("99999999H"), Some(Duration::from_secs(99_999_999 * 3_600)));
        for text in ["", "S", "5", "5s", "123456789n"] {
            assert_eq!(timeout(text), None, "{text}");
        }
    }
}
