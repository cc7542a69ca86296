//! `dagctl mailbox list --usage`: the size and the quota of each mailbox, with totals by domain.

use std::collections::BTreeMap;

use dag_admin::addresses::domain_key;
use dag_admin::connect::{cannot, connect};
use dag_api::admin::v1::MailboxEntry;
use dag_client::v1::{GetQuotaRequest, QuotaResource};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use serde::Serialize;

use super::named;
use crate::admin::Admin;
use crate::failure::{Failure, Result};
use crate::output::{Form, bytes, table};

/// The mailboxes that are read at once.
const PARALLEL: usize = 32;

#[derive(Serialize)]
struct Usage {
    mailboxes: Vec<MailboxUsage>,
    domains: Vec<DomainUsage>,
}

#[derive(Serialize)]
struct MailboxUsage {
    address: String,
    domain: String,
    mailbox_id: String,
    messages: u64,
    size_bytes: u64,
    /// 0 means no limit.
    quota_bytes: u64,
}

#[derive(Default, Serialize)]
struct DomainUsage {
    domain: String,
    mailboxes: u64,
    messages: u64,
    size_bytes: u64,
    /// The sum of the quotas that are set.
    quota_bytes: u64,
    without_quota: u64,
}

/// Fails if any mailbox cannot be read, because a partial total would look like a complete one.
pub async fn show(entries: Vec<MailboxEntry>, admin: &Admin, form: Form) -> Result {
    let client = &connect(admin).await?;
    let read = async |entry: MailboxEntry| {
        let response = client.quota(named(&entry.mailbox_id), GetQuotaRequest::default()).await;
        let quotas = response.map_err(cannot(format!("read mailbox {}", entry.address)))?.quotas;
        let of = |resource| {
            let quota = quotas.iter().find(|it| it.resource() == resource);
            quota.map_or((0, 0), |it| (it.used, it.limit))
        };
        let (size_bytes, quota_bytes) = of(QuotaResource::Storage);
        Ok::<_, Failure>(MailboxUsage {
            domain: domain_key(&entry.address),
            address: entry.address,
            mailbox_id: entry.mailbox_id,
            messages: of(QuotaResource::Message).0,
            size_bytes,
            quota_bytes,
        })
    };
    let is_live =
        |it: &MailboxEntry| it.alias_of.is_empty() && it.deleted_until_ms == 0 && !it.reserved_only;
    let reads = stream::iter(entries.into_iter().filter(is_live)).map(read);
    let mut mailboxes: Vec<_> = reads.buffered(PARALLEL).try_collect().await?;
    mailboxes
        .sort_by(|one, other| (&one.domain, &one.address).cmp(&(&other.domain, &other.address)));
    let mut domains = BTreeMap::<&str, DomainUsage>::new();
    for mailbox in &mailboxes {
        let total = domains.entry(&mailbox.domain).or_default();
        total.domain.clone_from(&mailbox.domain);
        total.mailboxes += 1;
        total.messages += mailbox.messages;
        total.size_bytes += mailbox.size_bytes;
        total.quota_bytes = total.quota_bytes.saturating_add(mailbox.quota_bytes);
        total.without_quota += u64::from(mailbox.quota_bytes == 0);
    }
    let domains = domains.into_values().collect();
    form.print(&Usage { mailboxes, domains }, Usage::page)
}

impl Usage {
    fn page(&self) -> String {
        let limit = |count| if count == 0 { "-".to_owned() } else { bytes(count) };
        let mailboxes = self.mailboxes.iter().map(|it| {
            [
                it.address.clone(),
                it.messages.to_string(),
                bytes(it.size_bytes),
                limit(it.quota_bytes),
            ]
        });
        let domains = self.domains.iter().map(|it| {
            let (count, unlimited) = (it.mailboxes.to_string(), it.without_quota.to_string());
            [it.domain.clone(), count, bytes(it.size_bytes), limit(it.quota_bytes), unlimited]
        });
        format!(
            "{}\n\n{}",
            table(["ADDRESS", "MESSAGES", "SIZE", "QUOTA"], mailboxes).trim_end(),
            table(["DOMAIN", "MAILBOXES", "SIZE", "QUOTA", "WITHOUT QUOTA"], domains)
        )
    }
}
