//! Quota warnings: a message in the INBOX when a delivery leaves a mailbox nearly full, or does not fit.
//!
//! The delivery id of a warning follows from its cause and the current period. A mailbox stores each id once, so
//! gateways need not know of each other, and a restart repeats nothing.

mod notice;
mod settings;

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard};

use dag_client::v1::{DeliverCode, Filing};
use dag_client::{Client, Delivery, Error, Stored};
use dag_types::MailboxId;
use jiff::Timestamp;
use tokio::sync::Semaphore;

use self::notice::Notice;
pub use self::settings::Settings;

/// One message to a list can make a thousand warnings due, and they must not crowd out mail.
const SENT_AT_ONCE: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Cause {
    /// The highest threshold that the mailbox has reached.
    Threshold(u32),
    /// A message did not fit.
    Rejection,
}

/// Sends warnings in the background, if they are configured.
pub struct QuotaWarnings(Option<Arc<Sender>>);

struct Sender {
    settings: Settings,
    client: Client,
    sent: Mutex<Sent>,
    turns: Semaphore,
}

/// What this gateway need not send again. It only saves requests.
#[derive(Default)]
struct Sent {
    period: i64,
    warnings: HashSet<(MailboxId, Cause)>,
}

impl QuotaWarnings {
    pub fn new(settings: Option<Settings>, client: Client) -> Self {
        let turns = Semaphore::new(SENT_AT_ONCE);
        let sender =
            |settings| Arc::new(Sender { settings, client, sent: Mutex::default(), turns });
        Self(settings.map(sender))
    }

    /// Warns if a delivery has left the mailbox at or above a threshold.
    pub fn stored(&self, address: &str, stored: &Stored) {
        let percent = stored.result.quota_used_percent;
        if let Some(sender) = &self.0
            && let Some(threshold) = sender.settings.threshold(percent)
        {
            sender.warn(stored.mailbox, address, Cause::Threshold(threshold), percent);
        }
    }

    /// Tells a recipient that a message was rejected because it exceeded the quota.
    pub fn rejected(&self, mailbox: MailboxId, address: &str) {
        if let Some(sender) = &self.0 {
            sender.warn(mailbox, address, Cause::Rejection, 100);
        }
    }
}

impl Sender {
    fn warn(self: &Arc<Self>, mailbox: MailboxId, address: &str, cause: Cause, percent: u32) {
        let now = Timestamp::now();
        let length = self.settings.period.0.as_secs() as i64;
        let period = now.as_second() - now.as_second() % length;
        if !self.claim(period, (mailbox, cause)) {
            return;
        }
        let id = match cause {
            Cause::Threshold(threshold) => format!("quota-warning.{threshold}.{period}"),
            Cause::Rejection => format!("quota-warning.rejected.{period}"),
        };
        let notice = Notice { id: &id, mailbox, address, cause, percent, now };
        let content = notice.compose(&self.settings);
        let delivery = Delivery::new(id, [address], content);
        let sender = self.clone();
        tokio::spawn(async move {
            match sender.send(delivery).await {
                Ok(DeliverCode::Stored) => {
                    tracing::info!(mailbox_id = %mailbox, ?cause, "delivered a quota warning");
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(mailbox_id = %mailbox, ?cause, %error, "cannot deliver a quota warning");
                    if error.is_retryable() {
                        // The mailbox's next delivery tries again.
                        sender.sent().warnings.remove(&(mailbox, cause));
                    }
                }
            }
        });
    }

    /// Returns whether the warning is still to be sent in this period.
    fn claim(&self, period: i64, warning: (MailboxId, Cause)) -> bool {
        let mut sent = self.sent();
        if sent.period != period {
            *sent = Sent { period, warnings: HashSet::new() };
        }
        sent.warnings.insert(warning)
    }

    fn sent(&self) -> MutexGuard<'_, Sent> {
        self.sent.lock().expect("no panic while held")
    }

    async fn send(&self, delivery: Delivery) -> Result<DeliverCode, Error> {
        let _turn = self.turns.acquire().await;
        // Date, figure and text may differ between gateways, so the id alone identifies the warning.
        let prefix_bytes = Some(delivery.content.len() as u32);
        let filing = Filing { prefix_bytes, ignores_quota: true, ..Filing::default() };
        let mut report = Box::pin(self.client.deliver_filed(delivery, filing)).await?;
        report.recipients.remove(0).result.map(|stored| stored.result.code())
    }
}
