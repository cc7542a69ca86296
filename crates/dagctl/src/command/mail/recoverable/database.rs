//! `dagctl mail recover --db`: the same recovery in every mailbox of a database.

use std::collections::BTreeMap;

use dag_admin::connect::connect;
use dag_admin::plan::Plan;
use dag_admin::words::messages;
use dag_client::Client;
use futures::{StreamExt as _, stream};
use serde::Serialize;

use super::{
    RecoverArgs, Recovery, Routes, dry_run, quota_checks, restore, select, without_duplicates,
};
use crate::admin::Admin;
use crate::change::typed_command;
use crate::command::mailbox::entries;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, table};

/// The mailboxes that are worked on concurrently.
const PARALLEL: usize = 8;

#[derive(Debug, Serialize)]
struct Report {
    database: String,
    recovered: usize,
    /// Mailboxes without a retention period, which keep no expunged messages.
    without_retention: usize,
    /// Those that have a matching message, or failed.
    mailboxes: Vec<MailboxLine>,
}

#[derive(Debug, Default, Serialize)]
struct MailboxLine {
    address: String,
    /// The messages to recover.
    selected: usize,
    recovered: usize,
    /// Matching messages that were left out, because the mailbox has or gets another copy.
    already_there: usize,
    /// How many of the selected messages go into each folder.
    folders: BTreeMap<String, usize>,
    failure: Option<String>,
    #[serde(skip)]
    lacks_retention: bool,
}

/// A mailbox that fails does not stop the others.
pub async fn recover(database: &str, args: &RecoverArgs, admin: &Admin, form: Form) -> Result {
    if database.trim().is_empty() {
        let failure = Failure::new(Exit::Usage, "The name after --db is empty.");
        return Err(failure.next("dagctl db list"));
    }
    let client = connect(admin).await?;
    let mut entries = entries(database.trim(), admin).await?;
    entries.retain(|it| it.alias_of.is_empty() && it.deleted_until_ms == 0 && !it.reserved_only);
    let work = stream::iter(entries).map(async |entry| {
        let mut line = MailboxLine { address: entry.address, ..MailboxLine::default() };
        let failure = recover_mailbox(&client, args, &mut line).await.err();
        line.failure = failure.map(|it| [vec![it.what], it.why].concat().join(" "));
        line
    });
    let mut mailboxes: Vec<MailboxLine> = work.buffered(PARALLEL).collect().await;
    let without_retention = mailboxes.iter().filter(|line| line.lacks_retention).count();
    mailboxes.retain(|line| line.selected + line.already_there > 0 || line.failure.is_some());
    if mailboxes.is_empty() {
        let what = format!("No recoverable message in {database} matches.");
        let why = "mailboxes keep expunged messages only for their retention period; a snapshot or \
                   the backup may have them";
        let next = format!("dagctl snapshot list {database}");
        return Err(Failure::new(Exit::Failed, what).why(why).next(next));
    }
    let selected: usize = mailboxes.iter().map(|line| line.selected).sum();
    let recovered = mailboxes.iter().map(|line| line.recovered).sum();
    let failed = mailboxes.iter().filter(|line| line.failure.is_some()).count();
    let report = Report { database: database.to_owned(), recovered, without_retention, mailboxes };
    form.print(&report, |report| show(report, args.plan))?;
    if failed > 0 {
        let what =
            format!("Cannot recover all messages in {failed} of the mailboxes of {database}.");
        let next = "correct the causes that are listed, and run the same command again";
        return Err(Failure::new(Exit::Failed, what).next(next));
    }
    if args.plan && selected > 0 {
        let would = format!("get {} back", messages(selected as u64));
        return Plan::new(format!("Database {database}"), would).outcome(&typed_command());
    }
    Ok(())
}

async fn recover_mailbox(client: &Client, args: &RecoverArgs, line: &mut MailboxLine) -> Result {
    let (mailbox, matching) = select(client, &line.address, &args.selection).await?;
    let settings = mailbox.settings.clone().unwrap_or_default();
    line.lacks_retention = settings.retention_ms == 0 && !settings.litigation_hold;
    let count = matching.len();
    let items = without_duplicates(matching);
    line.selected = items.len();
    line.already_there = count - items.len();
    if items.is_empty() {
        return Ok(());
    }
    if quota_checks(&mailbox, &items).iter().any(|check| check.fails()) {
        let what = "The messages exceed its quota, which `dagctl mailbox set-quota` raises.";
        return Err(Failure::new(Exit::Failed, what));
    }
    let address = line.address.clone();
    let mut recovery = Recovery { address, items, ..Recovery::default() };
    let routes = Routes::of(client, &line.address, args.to.as_deref(), &mut recovery).await?;
    line.folders = std::mem::take(&mut recovery.folders);
    if args.plan {
        return dry_run(client, &line.address, routes).await;
    }
    let restored = restore(client, routes, &mut recovery).await;
    line.recovered = recovery.recovered;
    restored
}

fn show(report: &Report, is_plan: bool) -> String {
    let rows = report.mailboxes.iter().map(|line| {
        [
            line.address.clone(),
            line.selected.to_string(),
            line.recovered.to_string(),
            line.already_there.to_string(),
            line.folders.keys().cloned().collect::<Vec<_>>().join(", "),
            line.failure.clone().unwrap_or_default(),
        ]
    });
    let mut text =
        table(["MAILBOX", "SELECTED", "RECOVERED", "ALREADY THERE", "INTO", "FAILURE"], rows);
    if !is_plan {
        text +=
            &format!("\n\n{}: {} recovered", report.database, messages(report.recovered as u64));
    }
    if report.without_retention > 0 {
        text += &format!(
            "\nMailboxes without a retention period: {}. Only a snapshot or the backup can have \
             their expunged messages.",
            report.without_retention
        );
    }
    text
}
