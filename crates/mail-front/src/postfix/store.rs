//! What the protocols need to know, and how the gateway finds it out.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dag_client::Reason;
use dag_client::v1::{
    GetLoginsRequest, GetQuotaRequest, QuotaResource, ResolveAddressRequest,
    ResolveAddressResponse, Shadow,
};
use dag_types::MailboxId;
use mail_mime::fields;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::domains::{Domains, canonical};
use super::logins::{Client, Logins};
use super::shadows::{Permission, Shadows};
use crate::auth::{Attempt, Denied, Identity, Listing, Service};
use crate::gateway::{Gateway, reason};
use crate::login_result;

/// Its members may send with any `From` and `Sender`.
const ANY_AUTHOR_GROUP: &str = "holdfast-any-from";
/// Bounds the wait for a failover. Postfix itself waits 100 seconds for a lookup.
const LOOKUP_MAX: Duration = Duration::from_secs(20);
/// Postfix accepts the message if the quota is unknown, so this is not worth holding its process for.
const QUOTA_MAX: Duration = Duration::from_secs(3);
/// An alert waits this long for its shadow.
const ALERT_DELAY_MAX: Duration = Duration::from_secs(3);

/// The answer is not known at present. The cause has been logged.
#[derive(Debug)]
pub struct Unavailable;

/// What is known about an address or a domain.
#[derive(Debug, Default)]
pub struct Entry {
    pub is_hosted: bool,
    /// Its mail reaches a mailbox or an outside address.
    pub is_deliverable: bool,
    pub mailbox: Option<Mailbox>,
    /// Where the mail finally goes; empty unless a forward or a catch-all applies.
    pub forwards: Vec<String>,
    /// The users who may send from the address.
    pub owners: Vec<String>,
}

#[derive(Debug)]
pub struct Mailbox {
    pub id: MailboxId,
    pub address: String,
}

/// A message that Postfix is about to accept.
#[derive(Debug)]
pub struct Queued {
    pub shadow: Shadow,
    pub content: Bytes,
    /// Its sender has logged in.
    pub is_from_user: bool,
}

/// Why the spool does not have a message. The cause of an outage has been logged.
#[derive(Debug, Clone, Copy)]
pub enum NotStored {
    TooLarge,
    Unavailable,
}

pub trait Store: Sync {
    /// Checks a message of RFC 4616. Returns the user's address, or none for a wrong name or password.
    fn log_in(
        &self,
        message: &[u8],
        client: Client,
    ) -> impl Future<Output = Result<Option<String>, Unavailable>> + Send;

    /// Whether the client's login as this user would succeed again.
    fn upholds_login(
        &self,
        user: &str,
        client: Client,
    ) -> impl Future<Output = Result<bool, Unavailable>> + Send;

    /// Whether the user is exempt from the check of `From` and `Sender`.
    fn may_name_any_author(
        &self,
        user: &str,
    ) -> impl Future<Output = Result<bool, Unavailable>> + Send;

    /// Counts the recipients of a user's message, or returns why it must be deferred.
    fn exceeded_limit(
        &self,
        user: &str,
        recipients: u32,
    ) -> impl Future<Output = Result<Option<String>, Unavailable>> + Send;

    /// The header field that signs a message for the domain of this address, if that has a key.
    fn signature(
        &self,
        author: &str,
        message: Bytes,
    ) -> impl Future<Output = Result<Option<String>, Unavailable>> + Send;

    fn resolve(&self, key: &str) -> impl Future<Output = Result<Entry, Unavailable>> + Send;

    /// Whether a message of so many bytes is within the quota. If not, the user is notified.
    fn admit(
        &self,
        mailbox: &Mailbox,
        bytes: u64,
    ) -> impl Future<Output = Result<bool, Unavailable>> + Send;

    /// Succeeds if Postfix may accept the message.
    fn shadow(&self, message: Queued) -> impl Future<Output = Result<(), NotStored>> + Send;

    /// Whether a spam filter has marked the message.
    fn is_spam(&self, message: &[u8]) -> bool;

    fn count(&self, kind: &'static str, result: &'static str);
}

/// The store of a running gateway.
pub struct Backend {
    pub gateway: Arc<Gateway>,
    pub domains: Domains,
    pub logins: Logins,
    pub shadows: Arc<Shadows>,
    /// Notified when the lookup of a domain fails.
    pub failed_lookups: Notify,
}

impl Backend {
    /// Alerts about an outage must leave during it, so the operator's word replaces that of the directory and the spool.
    fn is_for_alerts(&self, key: &str) -> bool {
        let domain = canonical(key.rsplit('@').next().unwrap_or(key));
        self.gateway.settings.postfix.alert_domains.iter().any(|it| canonical(it) == domain)
            && !self.domains.was_hosted(&domain)
    }

    /// An alert domain may be a large provider's, so the mail of users and of their scripts is never an alert.
    fn is_alert(&self, message: &Queued) -> bool {
        let mut recipients = message.shadow.envelope.iter().flat_map(|it| &it.recipients);
        let kind = fields::first(&message.content, "Auto-Submitted").map(|it| it.text());
        let is_from_script = |kind: String| kind.contains("-replied") || kind.contains("-notified");
        !message.is_from_user
            && !kind.is_some_and(is_from_script)
            && recipients.all(|it| self.is_for_alerts(&it.address))
            && fields::first(&message.content, mail_sieve::REDIRECTED_FROM).is_none()
    }

    async fn look_up_domain(
        &self,
        domain: &str,
        lookup: impl Future<Output = Result<Entry, Unavailable>>,
    ) -> Result<Entry, Unavailable> {
        let is_hosted = self.domains.is_hosted(domain, async { Ok(lookup.await?.is_hosted) }).await;
        let is_hosted = match (is_hosted, self.shadows.permission().await) {
            (Ok(is_hosted), Permission::All) | (Ok(is_hosted @ true), Permission::HostedOnly) => {
                is_hosted
            }
            _ => {
                self.failed_lookups.notify_one();
                return Err(Unavailable);
            }
        };
        Ok(Entry { is_hosted, ..Entry::default() })
    }
}

impl Store for Backend {
    async fn log_in(&self, message: &[u8], client: Client) -> Result<Option<String>, Unavailable> {
        let attempt = Attempt::new(Service::Smtp, client.address);
        let heard = Instant::now();
        let result = self.gateway.authenticator.plain(message, attempt).await;
        login_result::conclude(&self.gateway, attempt, heard, &result).await;
        match result {
            Ok(Identity { user, credential, .. }) => {
                if let Some(credential) = credential {
                    self.logins.add(client, &user, credential);
                }
                Ok(Some(user))
            }
            Err(Denied::Wrong(_) | Denied::UnknownMechanism) => Ok(None),
            Err(Denied::Unavailable(_) | Denied::Unproven(_)) => Err(Unavailable),
        }
    }

    async fn upholds_login(&self, user: &str, client: Client) -> Result<bool, Unavailable> {
        let Some(credential) = self.logins.credential(client, user) else { return Ok(true) };
        let attempt = Attempt::new(Service::Smtp, client.address);
        let review = Box::pin(self.gateway.authenticator.upholds(credential, attempt));
        let verdict = timeout(LOOKUP_MAX, review).await.map_err(unavailable)?;
        verdict.map_err(|why| unavailable(format_args!("{why:?}")))
    }

    async fn may_name_any_author(&self, user: &str) -> Result<bool, Unavailable> {
        let request = GetLoginsRequest { users: vec![user.into()], stale: false };
        let lookup = Box::pin(self.gateway.client.get_logins(request));
        match self.gateway.outages.look_up(lookup).await.map_err(|_| Unavailable)? {
            Ok(found) => {
                let mut accounts = found.logins.iter().flat_map(|login| &login.account);
                Ok(accounts.any(|it| it.groups.iter().any(|group| group == ANY_AUTHOR_GROUP)))
            }
            // A gateway with another source of users need not have the role to read accounts.
            Err(error) if reason(&error) == Some(Reason::RoleMissing) => Ok(false),
            Err(error) => Err(unavailable(error)),
        }
    }

    async fn exceeded_limit(
        &self,
        user: &str,
        recipients: u32,
    ) -> Result<Option<String>, Unavailable> {
        let asking = self.gateway.sending.objection(user, recipients);
        self.gateway.outages.look_up(asking).await.map_err(|_| Unavailable)?.map_err(unavailable)
    }

    async fn signature(&self, author: &str, message: Bytes) -> Result<Option<String>, Unavailable> {
        let signing = self.gateway.signers.sign(author, message);
        timeout(LOOKUP_MAX, signing).await.map_err(unavailable)?.map_err(unavailable)
    }

    async fn resolve(&self, key: &str) -> Result<Entry, Unavailable> {
        let lookup = async {
            timeout(LOOKUP_MAX, Box::pin(entry(&self.gateway, key))).await.map_err(unavailable)?
        };
        let found = match key.contains('@') {
            true => lookup.await,
            false => self.look_up_domain(key, lookup).await,
        };
        // A queue that was taken over has users' mail for the same domains, which would be sent twice.
        let is_exempt = found.is_err()
            && self.is_for_alerts(key)
            && self.shadows.permission().await != Permission::Nothing;
        if is_exempt { Ok(Entry::default()) } else { found }
    }

    async fn shadow(&self, message: Queued) -> Result<(), NotStored> {
        let is_alert = self.is_alert(&message);
        let storing = self.shadows.store(message.shadow, &message.content);
        if !is_alert {
            return storing.await;
        }
        if !matches!(timeout(ALERT_DELAY_MAX, storing).await, Ok(Ok(()))) {
            tracing::info!("accepted an alert without a shadow");
        }
        Ok(())
    }

    async fn admit(&self, mailbox: &Mailbox, bytes: u64) -> Result<bool, Unavailable> {
        let room = timeout(QUOTA_MAX, Box::pin(room(&self.gateway, mailbox.id))).await;
        let fits = room.map_err(unavailable)??.is_none_or(|room| bytes <= room);
        if !fits {
            self.gateway.quota_warnings.rejected(mailbox.id, &mailbox.address);
        }
        Ok(fits)
    }

    fn is_spam(&self, message: &[u8]) -> bool {
        crate::delivery::is_spam(&self.gateway, message)
    }

    fn count(&self, kind: &'static str, result: &'static str) {
        self.gateway.metrics.postfix.count_request(kind, result);
    }
}

async fn entry(gateway: &Gateway, key: &str) -> Result<Entry, Unavailable> {
    let settings = &gateway.settings;
    let base = without_detail(key, &settings.lmtp.delimiters);
    let names: Vec<&str> = std::iter::once(key).chain(base.as_deref()).collect();
    let mut found = ask_directory(gateway, key).await?;
    if found.mailbox.is_none()
        && settings.imap.create_mailboxes
        && create_for_listed_user(gateway, &names).await?
    {
        found = ask_directory(gateway, key).await?;
    }
    // LMTP also accepts a detail that no stored address could have, such as a folder's name with a space.
    if let Some(base) = base.filter(|_| found.mailbox.is_none() && !found.forwarded) {
        found = ask_directory(gateway, &base).await?;
    }
    let domain = canonical(key.rsplit('@').next().unwrap_or(key));
    let is_domain = |it: &String| canonical(it) == domain;
    let creates_mailboxes = settings.lmtp.create_mailboxes_in.iter().any(is_domain);
    let is_configured = settings.postfix.domains.iter().chain(&settings.auth.domain).any(is_domain);
    let is_deliverable = !found.targets.is_empty() || creates_mailboxes;
    // The nodes defer only in the domains that the directory has.
    if found.defers_unknown && is_configured && !is_deliverable && key.contains('@') {
        return Err(unavailable("the address is unknown, and the directory may be incomplete"));
    }
    let id = found.mailbox.map(|it| it.mailbox_id.parse()).transpose().map_err(unavailable)?;
    let mailbox = id.map(|id| Mailbox { id, address: found.mailbox_address });
    Ok(Entry {
        is_hosted: found.domain_hosted || is_configured || creates_mailboxes,
        is_deliverable,
        mailbox,
        forwards: if found.forwarded { found.targets } else { Vec::new() },
        owners: found.owners,
    })
}

async fn ask_directory(
    gateway: &Gateway,
    key: &str,
) -> Result<ResolveAddressResponse, Unavailable> {
    let delimiters = gateway.settings.lmtp.delimiters.clone();
    let request = ResolveAddressRequest { address: key.into(), delimiters };
    let lookup = Box::pin(gateway.client.resolve_address(request));
    // The start and the end of an outage are logged where they are noticed.
    gateway.outages.look_up(lookup).await.map_err(|_| Unavailable)?.map_err(unavailable)
}

fn without_detail(address: &str, delimiters: &str) -> Option<String> {
    let (local, domain) = address.rsplit_once('@')?;
    let (user, _) = local.trim_matches('"').split_once(|it| delimiters.contains(it))?;
    Some(format!("{user}@{domain}"))
}

/// A user of the passwd file gets a mailbox as with a first message, so that no catch-all takes their mail.
async fn create_for_listed_user(gateway: &Gateway, names: &[&str]) -> Result<bool, Unavailable> {
    for address in names.iter().filter(|it| it.contains('@')).map(|it| it.to_lowercase()) {
        match gateway.authenticator.listing(&address) {
            Listing::Absent => {}
            Listing::Unknown => {
                return Err(unavailable("the password file or the user's line is unusable"));
            }
            Listing::Listed => {
                let created = gateway.outages.create(Box::pin(gateway.create_mailbox(&address)));
                return match created.await.map_err(|_| Unavailable)? {
                    Ok(_) => Ok(true),
                    Err(error) if reason(&error) == Some(Reason::MailboxDeleted) => Ok(false),
                    Err(error) => Err(unavailable(error)),
                };
            }
        }
    }
    Ok(false)
}

/// How many more bytes a mailbox can take; none without a limit.
async fn room(gateway: &Gateway, mailbox: MailboxId) -> Result<Option<u64>, Unavailable> {
    let place = gateway.outages.look_up(Box::pin(gateway.client.locate_cached(mailbox))).await;
    let place = place.map_err(|_| Unavailable)?.map_err(unavailable)?;
    let read = Box::pin(gateway.client.quota(mailbox, GetQuotaRequest::default()));
    let found = gateway.outages.read(place, read).await.map_err(|_| Unavailable)?;
    let quotas = found.map_err(unavailable)?.quotas;
    let rooms = quotas.iter().filter(|it| it.limit > 0).filter_map(|it| match it.resource() {
        QuotaResource::Storage => Some(it.limit.saturating_sub(it.used)),
        QuotaResource::Message if it.used >= it.limit => Some(0),
        _ => None,
    });
    Ok(rooms.min())
}

fn unavailable(error: impl Display) -> Unavailable {
    tracing::warn!(%error, "cannot answer a lookup of Postfix");
    Unavailable
}
