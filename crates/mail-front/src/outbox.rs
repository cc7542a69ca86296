//! Passes the mailboxes' outboxes on: mail to a mail server, and lessons to the spam filters.
//!
//! The gateway keeps a call open to each node, which responds when something is queued. What is not settled, for
//! example because this gateway dies, is offered again when its lease ends. A gateway renews the lease while it sends.

mod lease;
mod rspamd;
mod smtp;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use dag_api::mailbox::v1::outbox_service_client::OutboxServiceClient;
use dag_client::v1::{self as api, OutgoingKind};
use dag_client::{Client, Queue, Reason};
use dag_types::MailboxId;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Code;

use self::lease::Lease;
use crate::gateway::{Gateway, reason};
use crate::{dkim, members};

/// A node responds to a claim within ten seconds.
const CLAIM_TIME: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_secs(2);
/// After a node has said that it does not have the call, or does not allow it.
const LONG_PAUSE: Duration = Duration::from_secs(60);
/// Claims from one node that are worked on at a time. Each holds one message in memory.
const AT_ONCE: usize = 4;

/// What the other side has made of a message.
enum Verdict {
    Accepted,
    /// For good, with its reason.
    Refused(String),
    /// It exceeds a sending limit, and was not offered.
    Limited,
}

/// The sender of either mail or lessons.
struct Sender {
    gateway: Arc<Gateway>,
    client: Client,
    lessons: bool,
    /// The other side has failed. Nothing is claimed until it accepts connections, so other gateways get the work.
    has_failed: AtomicBool,
}

/// Runs until the process ends.
pub async fn pass_on(gateway: Arc<Gateway>) {
    let settings = &gateway.settings;
    let wanted =
        [(false, settings.outbox_smtp().is_some()), (true, !settings.outbox.rspamd.is_empty())];
    let sender = |(lessons, _)| {
        let client = gateway.client.with_queue(&Queue::new(16, 8, 4));
        Arc::new(Sender { gateway: gateway.clone(), client, lessons, has_failed: false.into() })
    };
    let (senders, mut followed) =
        (Vec::from_iter(wanted.into_iter().filter(|it| it.1).map(sender)), HashSet::new());
    while !senders.is_empty() {
        for node in gateway.nodes().into_iter().filter(|it| followed.insert(it.clone())) {
            senders
                .iter()
                .for_each(|sender| drop(tokio::spawn(sender.clone().follow(node.clone()))));
        }
        sleep(PAUSE).await;
    }
}

impl Sender {
    async fn follow(self: Arc<Self>, node: String) {
        let mut was_denied = false;
        while let Some(Err(error)) =
            self.gateway.stopping.run_until_cancelled(self.claim(&node)).await
        {
            let code = error.downcast_ref::<tonic::Status>().map(tonic::Status::code);
            if code == Some(Code::PermissionDenied) && !std::mem::replace(&mut was_denied, true) {
                tracing::warn!(
                    peer = node,
                    "cannot send redirects, replies or lessons without the role mail"
                );
            }
            tracing::debug!(
                peer = node,
                error = format!("{error:#}"),
                "cannot claim from the outbox"
            );
            let is_lasting = code == Some(Code::PermissionDenied);
            sleep(if is_lasting { LONG_PAUSE } else { PAUSE }).await;
        }
    }

    async fn claim(self: &Arc<Self>, node: &str) -> anyhow::Result<std::convert::Infallible> {
        let tls = self.gateway.settings.read_nodes_tls()?;
        let channel = timeout(CLAIM_TIME, members::connect(node, tls.as_ref())).await??;
        let (mut service, turns) =
            (OutboxServiceClient::new(channel), Arc::new(Semaphore::new(AT_ONCE)));
        loop {
            let turn = turns.clone().acquire_owned().await?;
            if self.has_failed.load(Ordering::Relaxed) {
                self.reach().await?;
                self.has_failed.store(false, Ordering::Relaxed);
            }
            let (began, request) =
                (Instant::now(), api::ClaimOutgoingRequest { lessons: self.lessons });
            let claimed = timeout(CLAIM_TIME, service.claim_outgoing(request)).await??.into_inner();
            let Some(mailbox) = claimed.mailbox else {
                // A node that is stopping responds at once.
                sleep_until(began + PAUSE).await;
                continue;
            };
            let id = mailbox.mailbox_id.parse::<MailboxId>().ok().context("invalid mailbox")?;
            let sender = self.clone();
            tokio::spawn(async move {
                let lease = Lease::new(mailbox, &claimed.outgoing);
                tokio::select! {
                    () = sender.send_all(id, claimed.outgoing, &lease) => {}
                    never = lease.renew(&sender.gateway.client) => match never {},
                }
                drop(turn);
            });
        }
    }

    async fn reach(&self) -> anyhow::Result<()> {
        let settings = &self.gateway.settings;
        match settings.outbox_smtp().filter(|_| !self.lessons) {
            Some(server) => smtp::reach(server, &settings.hostname).await,
            None => rspamd::reach(&settings.outbox).await,
        }
    }

    async fn send_all(&self, mailbox: MailboxId, all: Vec<api::Outgoing>, lease: &Lease) {
        let count = |result| self.gateway.metrics.outgoing.count(result);
        for outgoing in all {
            if !lease.advance_to(&outgoing) {
                return;
            }
            let failure = match self.send(mailbox, &outgoing).await {
                Ok(Verdict::Accepted) => String::new(),
                Ok(Verdict::Refused(why)) => why,
                Ok(Verdict::Limited) => return count("deferred"),
                Err(error) => {
                    let (kind, error) = (format!("{:?}", outgoing.kind()), format!("{error:#}"));
                    tracing::warn!(mailbox_id = %mailbox, kind, error, "cannot send from the outbox; it is tried again later");
                    count("deferred");
                    self.has_failed.store(true, Ordering::Relaxed);
                    continue;
                }
            };
            count(if !failure.is_empty() {
                "refused"
            } else if self.lessons {
                "learned"
            } else {
                "sent"
            });
            let request = api::SettleOutgoingRequest {
                ticket: outgoing.ticket,
                failure,
                ..Default::default()
            };
            if let Err(error) = self.client.settle_outgoing(mailbox, request).await {
                tracing::warn!(mailbox_id = %mailbox, %error, "cannot settle what was sent, so it may be sent again");
            }
        }
    }

    async fn send(&self, mailbox: MailboxId, outgoing: &api::Outgoing) -> anyhow::Result<Verdict> {
        let Gateway { settings, sending, signers, .. } = &*self.gateway;
        if !self.lessons && sending.objection(&mailbox.to_string(), 1).await?.is_some() {
            return Ok(Verdict::Limited);
        }
        let mut content = outgoing.content.clone();
        // A redirect has no content here, and is never signed. A script can name only authors that its user may use.
        if let Some(author) = dkim::author(&content)
            && let Some(signature) = signers.sign(&author, content.clone()).await?
        {
            content = [signature.as_bytes(), &content].concat().into();
        }
        if !outgoing.email_id.is_empty() {
            let request = api::FetchMessageRequest {
                email_id: outgoing.email_id.clone(),
                ..Default::default()
            };
            content = match self.client.fetch_section(mailbox, request).await {
                Err(error) if reason(&error) == Some(Reason::MessageNotFound) => {
                    return Ok(Verdict::Refused("the message no longer exists".into()));
                }
                fetched => fetched?.content,
            };
        }
        match (outgoing.kind(), settings.outbox_smtp()) {
            (OutgoingKind::Spam, _) => rspamd::teach(&settings.outbox, "/learnspam", content).await,
            (OutgoingKind::Ham, _) => rspamd::teach(&settings.outbox, "/learnham", content).await,
            (OutgoingKind::Unspecified, _) | (_, None) => {
                anyhow::bail!("this gateway cannot send that kind")
            }
            (_, Some(server)) => smtp::send((server, &settings.hostname), outgoing, &content).await,
        }
    }
}
