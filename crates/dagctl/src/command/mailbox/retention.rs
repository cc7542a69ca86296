//! `dagctl mailbox apply-retention`: gives existing mailboxes the retention period of new ones.

use dag_admin::connect::{cannot, connect};
use dag_api::admin::v1::{GetSettingsRequest, MailboxEntry};
use dag_client::FieldMask;
use dag_client::v1::{MailboxSettings, UpdateMailboxRequest};
use futures::StreamExt as _;
use serde::Serialize;

use super::entries;
use crate::admin::{Admin, Client};
use crate::change::{plan_result, typed_command};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;

/// Mailboxes that are handled at the same time.
const CONCURRENCY: usize = 32;

/// What was done, or would be.
#[derive(Debug, Default, Serialize)]
struct Outcome {
    retention_s: u64,
    /// Mailboxes that had no retention period.
    changed: usize,
    /// Mailboxes that keep their own.
    unchanged: usize,
    /// Mailboxes that were not reached, because of an error.
    remaining: usize,
}

/// Sets the DAG's retention period on every mailbox that has none. It stops at the first error, and can be repeated.
pub async fn apply(plan: bool, admin: &Admin, form: Form) -> Result {
    let read = admin.ask("Cannot read the settings.", &GetSettingsRequest {}, Client::get_settings);
    let retention_ms = read.await?.settings.and_then(|it| it.retention_ms).unwrap_or_default();
    if retention_ms == 0 {
        let failure = Failure::new(Exit::Failed, "The DAG has no retention period to apply.");
        return Err(failure.next("dagctl dag set --retention 14d"));
    }
    let is_live =
        |it: &MailboxEntry| it.alias_of.is_empty() && !it.reserved_only && it.deleted_until_ms == 0;
    let mut mailboxes = entries("", admin).await?;
    mailboxes.retain(is_live);
    let client = connect(admin).await?;
    let (retention_s, remaining) = (retention_ms / 1000, mailboxes.len());
    let mut outcome = Outcome { retention_s, remaining, ..Outcome::default() };
    let mut results = futures::stream::iter(&mailboxes)
        .map(|mailbox| apply_to(&client, &mailbox.address, retention_ms, plan))
        .buffer_unordered(CONCURRENCY);
    let ended = loop {
        match results.next().await {
            Some(Ok(true)) => outcome.changed += 1,
            Some(Ok(false)) => outcome.unchanged += 1,
            Some(Err(failure)) => break Err(failure),
            None => break Ok(()),
        }
        outcome.remaining -= 1;
    };
    form.print(&outcome, |outcome| {
        let Outcome { changed, unchanged, remaining, .. } = outcome;
        let verb = if plan { "to change" } else { "changed" };
        format!("Mailboxes {verb}: {changed}; with a period of their own: {unchanged}; not reached: {remaining}")
    })?;
    if plan && ended.is_ok() && outcome.changed > 0 {
        return Err(plan_result(
            &[],
            "These mailboxes",
            "keep expunged messages",
            &typed_command(),
        ));
    }
    ended
}

/// Returns whether the mailbox had no retention period.
async fn apply_to(
    client: &dag_client::Client,
    address: &str,
    retention_ms: u64,
    plan: bool,
) -> Result<bool> {
    let mailbox = client.mailbox(address).await;
    let mailbox = mailbox.map_err(cannot(format!("read mailbox {address}")))?;
    let has_none = mailbox.settings.is_none_or(|settings| settings.retention_ms == 0);
    if has_none && !plan {
        let request = UpdateMailboxRequest {
            settings: Some(MailboxSettings { retention_ms, ..MailboxSettings::default() }),
            update_mask: Some(FieldMask { paths: vec!["retention_ms".into()] }),
            ..UpdateMailboxRequest::default()
        };
        let updated = client.update_mailbox(address, request).await;
        updated.map_err(cannot(format!("change mailbox {address}")))?;
    }
    Ok(has_none)
}
