//! One message from MAIL to its answers: who gets it, in which folder, and behind which prefix.

use dag_api::limits::{MESSAGE_BYTES_MAX, RECIPIENTS_MAX};
use dag_client::v1::locate_folder_request::Folder as Wanted;
use dag_client::v1::{Filing, LocateFolderRequest};
use dag_client::{Delivery, Error, Place, Reason, Spool};
use futures::{StreamExt as _, stream};
use mail_mime::fields;

use crate::connection::printable;
use crate::delivery::id as delivery_id;
use crate::gateway::{Gateway, reason};

pub const TOO_LARGE: &str = "552 5.3.4 the message is larger than 64 MiB";
/// Of the sender in the trace; `Return-Path` has all of it.
const SENDER_BYTES_MAX: usize = 254;

pub struct Transaction<'a> {
    gateway: &'a Gateway,
    origin: String,
    sender: String,
    queue_id: Option<String>,
    recipients: Vec<Recipient>,
    /// The error is every recipient's reply.
    spool: Result<Spool, String>,
    prefix_bytes: usize,
    bytes: u64,
}

struct Recipient {
    as_given: String,
    /// The mailbox's address.
    address: String,
    /// What stood behind the delimiter.
    detail: Option<String>,
}

impl<'a> Transaction<'a> {
    pub fn new(
        gateway: &'a Gateway,
        origin: String,
        sender: String,
        queue_id: Option<String>,
    ) -> Self {
        Self {
            gateway,
            origin,
            sender,
            queue_id,
            recipients: Vec::new(),
            spool: Ok(Spool::default()),
            prefix_bytes: 0,
            bytes: 0,
        }
    }

    pub fn has_recipients(&self) -> bool {
        !self.recipients.is_empty()
    }

    pub fn has_begun(&self) -> bool {
        self.prefix_bytes > 0
    }

    /// Gives the reply.
    pub async fn add_recipient(&mut self, address: String) -> String {
        if self.recipients.len() >= RECIPIENTS_MAX {
            return "452 4.5.3 too many recipients".into();
        }
        match self.find(address).await {
            Ok(recipient) => self.recipients.push(recipient),
            Err(error) if reason(&error) == Some(Reason::InvalidRequest) => {
                return format!("550 5.1.3 {}", printable(error));
            }
            Err(error) => return refusal(&error),
        }
        "250 2.1.5 OK".into()
    }

    async fn find(&self, as_given: String) -> Result<Recipient, Error> {
        let (client, settings) = (&self.gateway.client, &self.gateway.settings.lmtp);
        let is_unknown = |found: &Result<Place, Error>| {
            matches!(
                found.as_ref().err().and_then(reason),
                Some(Reason::MailboxNotFound | Reason::InvalidRequest)
            )
        };
        let (local, domain) = as_given.rsplit_once('@').unwrap_or((&as_given, ""));
        let local = local.trim_matches('"');
        let (mut address, mut detail) = (format!("{local}@{domain}"), None);
        let mut found = client.locate_cached(&address).await;
        if is_unknown(&found)
            && let Some((user, folder)) = local.split_once(|it| settings.delimiters.contains(it))
        {
            (address, detail) = (format!("{user}@{domain}"), Some(folder.to_owned()));
            found = client.locate_cached(&address).await;
        }
        if is_unknown(&found)
            && settings
                .create_mailboxes_in
                .iter()
                .any(|it| it.to_lowercase() == domain.to_lowercase())
        {
            found = self.gateway.create_mailbox(&address).await;
        }
        found.map(|_| Recipient { as_given, address, detail })
    }

    /// Takes more of the message.
    pub async fn write(&mut self, bytes: &[u8]) {
        let prefix = if self.has_begun() { String::new() } else { self.prefix() };
        self.prefix_bytes += prefix.len();
        for part in [prefix.as_bytes(), bytes] {
            self.bytes += part.len() as u64;
            if self.bytes > MESSAGE_BYTES_MAX {
                self.spool = Err(TOO_LARGE.into());
            } else if let Ok(spool) = &mut self.spool
                && let Err(error) = spool.write(part).await
            {
                self.spool = Err(no_room(error));
            }
        }
    }

    /// Several recipients share one body, and none is to learn of the others: only a single one is named.
    fn prefix(&self) -> String {
        let to = match &self.recipients[..] {
            [only] => format!("Delivered-To: {}\r\n", only.as_given),
            _ => String::new(),
        };
        let (host, now) = (
            &self.gateway.settings.hostname,
            jiff::Timestamp::now().strftime("%a, %d %b %Y %H:%M:%S +0000"),
        );
        format!(
            "Return-Path: <{}>\r\n{to}Received: from {}\r\n\tby {host} with LMTP; {now}\r\n",
            self.sender, self.origin
        )
    }

    /// Gives a reply for each recipient.
    pub async fn deliver(mut self) -> Vec<String> {
        self.write(&[]).await;
        let spool = std::mem::replace(&mut self.spool, Ok(Spool::default()));
        let content = match async { spool?.finish().await.map_err(no_room) }.await {
            Ok(content) => content,
            Err(reply) => return vec![reply; self.recipients.len()],
        };
        let message =
            content.slice(self.prefix_bytes..content.len().min(mail_mime::limits::HEADER_BYTES));
        let is_spam = fields::all(&message).any(|field| {
            self.gateway.settings.lmtp.spam_fields.iter().any(|name| field.is(name))
                && field.unfolded().to_ascii_lowercase().starts_with(b"yes")
        });
        let delivery = Delivery {
            delivery_id: delivery_id::of(self.queue_id.as_deref(), &message),
            envelope_from: self.sender[..self.sender.floor_char_boundary(SENDER_BYTES_MAX)]
                .to_owned(),
            content,
            ..Delivery::default()
        };
        let shares = self
            .recipients
            .chunk_by(|one, next| !is_spam && one.detail.is_none() && next.detail.is_none());
        let sends: Vec<_> =
            shares.map(|share| self.send(share, delivery.clone(), is_spam)).collect();
        stream::iter(sends).buffered(16).concat().await
    }

    /// To one recipient, or to the inboxes of several.
    async fn send(
        &self,
        share: &[Recipient],
        mut delivery: Delivery,
        is_spam: bool,
    ) -> Vec<String> {
        delivery.recipients = share.iter().map(|it| it.address.clone()).collect();
        let stored = format!("250 2.0.0 stored as {}", delivery.delivery_id);
        let report = async {
            let filing = Filing {
                folder_id: self.folder(&share[0], is_spam).await?,
                system_flags: 0,
                prefix_bytes: Some(self.prefix_bytes as u32),
            };
            match delivery.content.len() <= dag_api::limits::SINGLE_FRAME_BYTES_MAX {
                true => self.gateway.deliveries.deliver_filed(delivery, filing).await,
                // On the common stream it would hold up the small ones.
                false => self.gateway.client.deliver_filed(delivery, filing).await,
            }
        };
        match report.await {
            Ok(report) => report
                .recipients
                .iter()
                .map(|it| it.result.as_ref().map_or_else(refusal, |_| stored.clone()))
                .collect(),
            Err(error) => vec![refusal(&error); share.len()],
        }
    }

    /// Empty for the INBOX. No sender makes a folder by naming it.
    async fn folder(&self, recipient: &Recipient, is_spam: bool) -> Result<String, Error> {
        let folder = match (is_spam, &recipient.detail) {
            (true, _) => Wanted::Junk(true),
            (false, Some(path)) => Wanted::Path(path.clone()),
            (false, None) => return Ok(String::new()),
        };
        // A folder's id means something else in the mailbox that the address may have gone to.
        let client = &self.gateway.client;
        let place = client.locate(&recipient.address).await?;
        let request = LocateFolderRequest { mailbox: None, folder: Some(folder) };
        match client.locate_folder(place.mailbox, request).await {
            // A mailbox that has no room for Junk still takes the mail.
            Err(error) if is_spam && !error.is_retryable() => Ok(String::new()),
            found => found.map(|found| found.folder_id),
        }
    }
}

/// Only what is surely the mail's or the recipient's fault bounces.
fn refusal(error: &Error) -> String {
    match reason(error) {
        Some(Reason::MailboxNotFound | Reason::MailboxDeleted) => {
            "550 5.1.1 there is no such mailbox".into()
        }
        Some(Reason::OverQuota) => "552 5.2.2 the mailbox is full".into(),
        Some(Reason::TooLarge) => format!("552 5.2.3 {}", printable(error)),
        _ => {
            tracing::warn!(%error, "deferred a message");
            format!("451 4.3.0 {}", printable(error))
        }
    }
}

fn no_room(error: std::io::Error) -> String {
    tracing::error!(%error, "cannot spool a large message in TMPDIR");
    "452 4.3.1 the gateway has insufficient storage for the message".into()
}
