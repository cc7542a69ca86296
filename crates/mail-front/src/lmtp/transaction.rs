//! One message from MAIL to its replies.

use std::time::Instant;

use dag_api::limits::RECIPIENTS_MAX;

use super::reply::{Class, Reply};
use crate::delivery::{self, Envelope, Error, Message, Recipient};
use crate::gateway::Gateway;
use crate::probe;

pub struct Transaction<'a> {
    gateway: &'a Gateway,
    envelope: Envelope,
    /// Present from the first byte of content.
    message: Option<Message>,
}

impl<'a> Transaction<'a> {
    pub fn new(gateway: &'a Gateway, envelope: Envelope) -> Self {
        Self { gateway, envelope, message: None }
    }

    pub fn has_recipients(&self) -> bool {
        !self.envelope.recipients.is_empty()
    }

    pub fn has_begun(&self) -> bool {
        self.message.is_some()
    }

    pub async fn add_recipient(&mut self, address: &str) -> Reply {
        if self.envelope.recipients.len() >= RECIPIENTS_MAX {
            // Not counted as a deferral: the mail server sends the rest in another transaction.
            return Reply::fixed(452, (5, 3), "too many recipients");
        }
        match Recipient::find(self.gateway, address).await {
            Ok(recipient) => {
                self.envelope.recipients.push(recipient);
                Reply::fixed(250, (1, 5), "OK")
            }
            Err(error) if probe::is_address(address) => error.into(),
            Err(error) => self.failure(error),
        }
    }

    /// Takes more of the message.
    pub async fn write(&mut self, bytes: &[u8]) {
        let mut message = self.take_message().await;
        message.write(bytes).await;
        self.message = Some(message);
    }

    /// Returns a reply for each recipient.
    pub async fn deliver(mut self) -> Vec<Reply> {
        let (began, message) = (Instant::now(), self.take_message().await);
        let results = delivery::deliver(self.gateway, &self.envelope, message).await;
        let recipients = &self.envelope.recipients;
        if !recipients.iter().all(Recipient::is_probe) {
            self.gateway.metrics.delivery_durations.since(began);
        }
        recipients.iter().zip(results).map(|(recipient, it)| self.reply(recipient, it)).collect()
    }

    async fn take_message(&mut self) -> Message {
        match self.message.take() {
            Some(message) => message,
            None => Message::begin(&self.envelope, &self.gateway.settings.hostname).await,
        }
    }

    fn reply(&self, recipient: &Recipient, result: delivery::Result<String>) -> Reply {
        let result = result.map(|id| Reply::new(250, (0, 0), format_args!("stored as {id}")));
        if recipient.is_probe() {
            return result.unwrap_or_else(Reply::from);
        }
        let reply = result.unwrap_or_else(|error| self.failure(error));
        self.gateway.metrics.recipients.count(match reply.class() {
            Class::Success => "stored",
            Class::Temporary => "deferred",
            Class::Permanent => "refused",
        });
        reply
    }

    fn failure(&self, error: Error) -> Reply {
        if let Error::Deferred(why) | Error::UnknownOutcome(why) = &error {
            let may_be_stored = matches!(error, Error::UnknownOutcome(_));
            tracing::warn!(error = %why, may_be_stored, "deferred a message");
        }
        let reply = Reply::from(error);
        if reply.class() == Class::Temporary {
            self.gateway.metrics.deferrals.inc();
        }
        reply
    }
}
