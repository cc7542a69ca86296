//! The limits on recipients per hour.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use dag_api::mailbox::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::access::Caller;
use dag_node::store::machine::View;
use dag_types::{DagVersion, MailboxId};
use directory::accounts::sending::{self, SendingRecord, SetSending};
use directory::accounts::{is_hosted, page};
use directory::table::SENDING;
use directory::{MailboxRecord, Order, query};
use tokio::time::Instant;

use super::Fault;
use super::input::{self, User};
use super::usage::Budget;
use crate::{MailboxServer, Seen};

/// The subjects of the two defaults, and their values until an operator sets others. Postfix accepts 1,000 recipients
/// in one message.
const ACCOUNTS: (&str, u32) = ("accounts", 1_000);
const DOMAINS: (&str, u32) = ("domains", 20_000);
/// How long a deferral stays a finding.
const FINDING_MS: u64 = 15 * 60_000;

impl MailboxServer {
    pub(super) async fn change_limit(
        &self,
        request: api::SetSendingLimitRequest,
        caller: &Caller,
        end: Instant,
    ) -> Result<api::SetSendingLimitResponse, Problem> {
        let api::SetSendingLimitRequest { subject, recipients_per_hour: limit, dry_run } = request;
        let subject = if [ACCOUNTS.0, DOMAINS.0].contains(&&*subject) {
            subject
        } else if let Some(domain) = subject.strip_prefix('@') {
            format!("@{}", self.hosted(domain, end).await?)
        } else {
            let user = User::parse(&subject)?;
            let found = self.read_directory(end, move |view| user.find(view)).await?.value;
            let absent = Problem::new(Reason::CheckFailed, "there is no such mailbox");
            found.ok_or(absent.check("not-found"))?.0.id().to_string()
        };
        // The audit log names no domain.
        let object =
            subject.parse::<MailboxId>().map_or("limits".into(), |id| format!("mailbox {id}"));
        let record = SendingRecord { limit, ..self.sending_row(subject, end).await? };
        let audit = (caller, "set sending limit", object.as_str());
        let (changed, token) = self.set_sending(record, dry_run, audit, end).await?;
        Ok(api::SetSendingLimitResponse { changed, token })
    }

    pub(super) async fn limits(
        &self,
        _: api::ListSendingLimitsRequest,
        end: Instant,
    ) -> Result<api::ListSendingLimitsResponse, Problem> {
        let usage = self.usage.all(self.minute());
        let read = move |view: &View<'_>| {
            let exceeded = usage.iter().filter(|(_, (_, is_exceeded))| *is_exceeded);
            let mut subjects = BTreeSet::from_iter(exceeded.map(|(subject, _)| subject.clone()));
            subjects.extend([ACCOUNTS.0, DOMAINS.0].map(String::from));
            let mut next = Some(Bytes::new());
            while let Some(after) = next {
                let rows: Vec<SendingRecord>;
                (rows, next) = page(view, SENDING, &after, usize::MAX)?;
                subjects
                    .extend(rows.into_iter().filter(|it| it.limit.is_some()).map(|it| it.subject));
            }
            let mut limits = Vec::new();
            for subject in subjects {
                let (sent, exceeded) = usage.get(&subject).copied().unwrap_or_default();
                let shown = match subject.parse() {
                    Ok(id) => query::by_id(view, id)?.map(|mailbox| mailbox.address),
                    Err(_) => Some(subject.clone()),
                };
                let recipients_per_hour = limit_of(view, &subject)?;
                let inherited = sending::get(view, &subject)?.limit.is_none();
                limits.extend(shown.map(|subject| api::SendingLimit {
                    subject,
                    recipients_per_hour,
                    inherited,
                    sent,
                    exceeded,
                }));
            }
            Ok(limits)
        };
        let Seen { value: limits, token, .. } = self.read_directory(end, read).await?;
        Ok(api::ListSendingLimitsResponse { limits, token })
    }

    pub(super) async fn admit_recipients(
        &self,
        api::AdmitSendingRequest { sender, recipients, counts }: api::AdmitSendingRequest,
        end: Instant,
    ) -> Result<api::AdmitSendingResponse, Problem> {
        // No operator could raise a limit before that version.
        self.node.check_dag_version(DagVersion::SENDING, "a sending limit")?;
        let user = User::parse(&sender).ok();
        let read = move |view: &View<'_>| {
            let found = user.map(|it| it.find(view)).transpose()?.flatten();
            let [account, domain] = subjects(&sender, found.map(|(mailbox, _)| mailbox));
            Ok([
                Budget { limit: limit_of(view, &account)?, subject: account },
                Budget { limit: limit_of(view, &domain)?, subject: domain },
            ])
        };
        let Seen { value: budgets, token, .. } = self.read_directory(end, read).await?;
        let (exceeded, counts) = self.usage.admit(self.minute(), &budgets, recipients, &counts);
        let mut objection = String::new();
        if let Some(at) = exceeded {
            let until = self.node.running().0 + FINDING_MS;
            self.node.limits_sending_until.store(until, Ordering::Relaxed);
            let whose = ["account", "domain"][at];
            let limit = budgets[at].limit;
            let advice =
                if recipients > limit { "the message has more" } else { "try again later" };
            objection = format!("Your {whose} may send to {limit} recipients per hour; {advice}");
        }
        Ok(api::AdmitSendingResponse { objection, counts, token })
    }

    fn minute(&self) -> u64 {
        self.node.wall().0 / 60_000
    }

    /// The folded name of a hosted domain.
    pub(super) async fn hosted(&self, domain: &str, end: Instant) -> Result<String, Problem> {
        let domain = input::domain(domain)?;
        let read = move |view: &View<'_>| Ok(is_hosted(view, &domain)?.then_some(domain));
        self.read_directory(end, read).await?.value.ok_or_else(input::not_hosted)
    }

    pub(super) async fn sending_row(
        &self,
        subject: String,
        end: Instant,
    ) -> Result<SendingRecord, Problem> {
        Ok(self.read_directory(end, move |view| sending::get(view, &subject)).await?.value)
    }

    /// Stores a row of [`Self::sending_row`] that the caller has edited. Returns whether that changes it.
    pub(super) async fn set_sending(
        &self,
        record: SendingRecord,
        is_dry_run: bool,
        audit: (&Caller, &str, &str),
        end: Instant,
    ) -> Result<(bool, Option<api::CommitToken>), Problem> {
        self.node.check_dag_version(DagVersion::SENDING, "a sending limit or a DKIM key")?;
        let set = SetSending { record, stamp: self.node.account_stamp() };
        self.change_row(Order::SetSending(set), is_dry_run, audit, "setting", end).await
    }
}

/// Those of a sender's account and domain. A user of a password file may have no mailbox.
fn subjects(sender: &str, mailbox: Option<MailboxRecord>) -> [String; 2] {
    let (account, address) = match &mailbox {
        Some(mailbox) => (mailbox.id().to_string(), mailbox.address.as_str()),
        None => (format!("login {}", sender.to_lowercase()), sender),
    };
    [account, format!("@{}", input::domain_of(address))]
}

fn limit_of(view: &View<'_>, subject: &str) -> Result<u32, Fault> {
    let is_domain = subject.starts_with('@') || subject == DOMAINS.0;
    let (default, built_in) = if is_domain { DOMAINS } else { ACCOUNTS };
    match sending::get(view, subject)?.limit {
        Some(own) => Ok(own),
        None => Ok(sending::get(view, default)?.limit.unwrap_or(built_in)),
    }
}
