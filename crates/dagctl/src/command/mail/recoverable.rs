//! `dagctl mail recoverable` and `dagctl mail recover`: expunged messages within their retention period.

mod database;

use std::collections::{BTreeMap, HashSet};

use dag_admin::connect::{cannot, connect, rejected_plan};
use dag_admin::folders::{Folders, levels, path};
use dag_admin::pages::all_pages;
use dag_admin::plan::Plan;
use dag_admin::reader;
use dag_admin::rights::Rights;
use dag_admin::text;
use dag_admin::time::timestamp;
use dag_admin::words::messages;
use dag_client::Client;
use dag_client::v1::{
    Folder, ListRecoverableItemsRequest, Mailbox, PlanItemRestoreRequest, RecoverableItem,
    RestoreRecoverableItemsRequest, SpecialUse,
};
use jiff::Timestamp;
use serde::Serialize;

use crate::admin::Admin;
use crate::change::{plan_result, typed_command};
use crate::checks::CheckLine;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::mail::headline;
use crate::moment::moment;
use crate::output::{Form, bytes, table};

/// Receives the messages of the trash, and of folders that no longer exist.
const ORPHANS: &str = "Recovered";
/// The most that one call lists or restores.
const BATCH: usize = 1_000;

/// Which messages are listed.
#[derive(Debug, clap::Args)]
pub struct ListArgs {
    /// Address of the mailbox
    address: String,
    #[command(flatten)]
    selection: Selection,
}

/// Selects the expunged messages of a mailbox.
#[derive(Debug, clap::Args)]
struct Selection {
    /// Only messages expunged at or after this time: an age such as 90m or 2d, or a date such as
    /// "2026-12-24 09:30" (UTC unless it has an offset)
    #[arg(long, value_name = "TIME", value_parser = moment)]
    since: Option<Timestamp>,
    /// Only messages expunged before this time, in the same form
    #[arg(long, value_name = "TIME", value_parser = moment)]
    before: Option<Timestamp>,
    /// Only messages expunged from this folder
    #[arg(long)]
    folder: Option<String>,
}

/// Which messages are recovered, and where to.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = clap::ArgGroup::new("which")
    .args(["since", "before", "folder", "item", "all"]).required(true).multiple(true))]
pub struct RecoverArgs {
    /// Address of the mailbox
    #[arg(required_unless_present = "db")]
    address: Option<String>,
    /// Recover messages in every mailbox of this database, for example after a mass deletion
    #[arg(long, value_name = "DATABASE", conflicts_with_all = ["address", "folder", "item"])]
    db: Option<String>,
    #[command(flatten)]
    selection: Selection,
    /// Recover this item, as shown by `dagctl mail recoverable`, even if the mailbox has a copy of
    /// it. Can be repeated
    #[arg(long, value_name = "ITEM", value_delimiter = ',',
        conflicts_with_all = ["since", "before", "folder", "all"])]
    item: Vec<u64>,
    /// Recover everything that is still kept
    #[arg(long, conflicts_with_all = ["since", "before", "folder"])]
    all: bool,
    /// Destination folder, created if necessary. If it is shared, a private folder beside it is used
    /// [default: the original folder, or "Recovered" if that was deleted or is the trash]
    #[arg(long, value_name = "FOLDER")]
    to: Option<String>,
    /// Show what would be recovered without changing anything
    #[arg(long)]
    plan: bool,
}

/// An expunged message.
#[derive(Debug, Clone, Default, Serialize)]
struct ItemLine {
    item: u64,
    #[serde(serialize_with = "as_text")]
    expunged: Option<Timestamp>,
    /// Null while the mailbox is on hold.
    #[serde(serialize_with = "as_text")]
    kept_until: Option<Timestamp>,
    /// Null if the folder was deleted.
    folder: Option<String>,
    from: String,
    subject: String,
    size: u64,
    email_id: String,
    /// A copy of the message is still in a folder.
    in_mailbox: bool,
    /// Its folder is the trash, or below it.
    #[serde(skip)]
    in_trash: bool,
}

fn as_text<S: serde::Serializer>(
    time: &Option<Timestamp>,
    serializer: S,
) -> std::result::Result<S::Ok, S::Error> {
    time.map(|time| time.to_string()).serialize(serializer)
}

/// The result of a recovery, or of its plan.
#[derive(Debug, Default, Serialize)]
struct Recovery {
    address: String,
    /// How many of `items` were recovered.
    recovered: usize,
    /// Selected items that were left out, because the mailbox has or gets another copy.
    already_there: usize,
    items: Vec<ItemLine>,
    /// How many of `items` go into each folder.
    folders: BTreeMap<String, usize>,
    /// The shared folder that would have received some of them if it were private.
    instead_of: Option<String>,
}

/// Lists the selected messages, in the order in which they were expunged.
pub async fn list(ListArgs { address, selection }: &ListArgs, admin: &Admin, form: Form) -> Result {
    let client = connect(admin).await?;
    let (mailbox, lines) = select(&client, address, selection).await?;
    form.print(&lines, |lines| match mailbox.settings.clone().unwrap_or_default() {
        _ if !lines.is_empty() => show(lines),
        settings if settings.retention_ms == 0 && !settings.litigation_hold => format!(
            "{address} has no retention period, so it keeps no expunged messages. `dagctl \
             snapshot list` shows the snapshots that may have them."
        ),
        _ => format!("No recoverable message of {address} matches."),
    })
}

/// Returns the selected messages to their folders.
pub async fn recover(args: &RecoverArgs, admin: &Admin, form: Form) -> Result {
    let Some(address) = &args.address else {
        return database::recover(args.db.as_deref().unwrap_or_default(), args, admin, form).await;
    };
    let client = connect(admin).await?;
    let (mailbox, lines) = select(&client, address, &args.selection).await?;
    let selected = lines.len();
    let (items, already_there) = if args.item.is_empty() {
        let items = without_duplicates(lines);
        let already_there = selected - items.len();
        (items, already_there)
    } else {
        (numbered(lines, &args.item, address)?, 0)
    };
    if selected == 0 {
        let what = format!("No recoverable message of {address} matches.");
        let next = format!("dagctl mail recoverable {address}");
        return Err(Failure::new(Exit::Failed, what).next(next));
    }
    let mut recovery =
        Recovery { address: address.clone(), already_there, items, ..Recovery::default() };
    if recovery.items.is_empty() {
        return form.print(&recovery, summary);
    }
    let whose = format!("Mailbox {address}");
    let would = format!("get {} back", messages(recovery.items.len() as u64));
    let routes = Routes::of(&client, address, args.to.as_deref(), &mut recovery).await?;
    if args.plan {
        form.print(&recovery, |recovery| show(&recovery.items) + &destinations(recovery))?;
    }
    // A node judges one batch at a time, so the command and its plan first check the sum of all.
    let checks = quota_checks(&mailbox, &recovery.items);
    if checks.iter().any(CheckLine::fails) {
        return Err(plan_result(&checks, &whose, &would, &typed_command()));
    }
    if args.plan {
        let judged = dry_run(&client, address, routes).await;
        let plan = Plan::new(whose, would).checked(checks).judged(judged.map(|()| false))?;
        return plan.outcome(&typed_command());
    }
    let restored = restore(&client, routes, &mut recovery).await;
    form.print(&recovery, summary)?;
    restored
}

async fn select(
    client: &Client,
    address: &str,
    selection: &Selection,
) -> Result<(Mailbox, Vec<ItemLine>)> {
    let unreadable = || cannot(format!("read mailbox {address}"));
    let mailbox = client.mailbox(address).await.map_err(unreadable())?;
    let folders = client.folders(address).await.map_err(unreadable())?;
    let whose = format!("Mailbox {address}");
    let folder = selection.folder.as_ref().map(|name| reader::named(&folders, name, &whose));
    let folder = folder.transpose()?;
    let page = async |page_token| -> Result<_> {
        let request = ListRecoverableItemsRequest {
            page_size: BATCH as u32,
            page_token,
            ..Default::default()
        };
        let page = client.recoverable_items(address, request).await.map_err(unreadable())?;
        let items = page.items.into_iter();
        let items = items.filter(|item| folder.is_none_or(|it| it.folder_id == item.folder_id));
        let lines = items.map(|item| line(item, &folders)).filter(|line| {
            selection.since.is_none_or(|since| line.expunged >= Some(since))
                && selection.before.is_none_or(|before| line.expunged < Some(before))
        });
        Ok((lines.collect(), page.next_page_token))
    };
    Ok((mailbox, all_pages(page).await?))
}

/// Many clients file or delete a message by copying it and expunging the original. So a message is recovered only if
/// no folder has it, and only to the first folder that it left, apart from the trash.
fn without_duplicates(mut lines: Vec<ItemLine>) -> Vec<ItemLine> {
    let mut seen = HashSet::new();
    lines.sort_by_key(|line| line.in_trash);
    lines.retain(|line| !line.in_mailbox && seen.insert(line.email_id.clone()));
    lines.sort_by_key(|line| line.item);
    lines
}

fn numbered(mut lines: Vec<ItemLine>, numbers: &[u64], address: &str) -> Result<Vec<ItemLine>> {
    lines.retain(|line| numbers.contains(&line.item));
    match numbers.iter().find(|number| lines.iter().all(|line| line.item != **number)) {
        None => Ok(lines),
        Some(number) => {
            let what = format!("Mailbox {address} has no recoverable item {number}.");
            Err(Failure::new(Exit::Failed, what)
                .why("it may have been recovered already, or its retention period has ended")
                .next(format!("dagctl mail recoverable {address}")))
        }
    }
}

fn quota_checks(mailbox: &Mailbox, items: &[ItemLine]) -> Vec<CheckLine> {
    let settings = mailbox.settings.clone().unwrap_or_default();
    let size = mailbox.used_bytes + items.iter().map(|item| item.size).sum::<u64>();
    let count = mailbox.messages + items.len() as u64;
    let check = |name: &str, needed: u64, quota: u64, shown: fn(u64) -> String| {
        let limit = format!("at most {}; `dagctl mailbox set-quota` raises it", shown(quota));
        (quota > 0).then(|| CheckLine::new(name, shown(needed), &limit, needed <= quota))
    };
    let storage = check("storage-quota", size, settings.quota_bytes, bytes);
    let messages = check("message-quota", count, settings.quota_messages, |it| it.to_string());
    storage.into_iter().chain(messages).collect()
}

/// Where the items go.
struct Routes<'a> {
    /// The items that return to their folders.
    returning: Vec<u64>,
    /// The others, which go to the folder that `levels` names from the top.
    displaced: Vec<u64>,
    levels: Vec<String>,
    folders: Folders<'a>,
}

impl<'a> Routes<'a> {
    /// Decides them, and notes them in `recovery`. An item does not record who could read it, so one that does not
    /// return to its folder goes into a private one.
    async fn of(
        client: &'a Client,
        address: &'a str,
        to: Option<&str>,
        recovery: &mut Recovery,
    ) -> Result<Self> {
        let unreadable = || cannot(format!("read mailbox {address}"));
        let mut folders = Folders::read(client, address).await.map_err(unreadable())?;
        let (mut returning, mut displaced) = (Vec::new(), Vec::new());
        for line in &recovery.items {
            match line.folder.as_ref().filter(|_| to.is_none() && !line.in_trash) {
                Some(folder) => {
                    returning.push(line.item);
                    *recovery.folders.entry(folder.clone()).or_default() += 1;
                }
                None => displaced.push(line.item),
            }
        }
        let wanted = to.unwrap_or(ORPHANS);
        let mut levels: Vec<String> = wanted.split('/').map(str::to_owned).collect();
        if !displaced.is_empty() {
            folders.guard_rights().await.map_err(unreadable())?;
            folders.subscribes = true;
            levels = folders.claim(&levels, &Rights::default(), &Rights::default());
            recovery.instead_of = (levels.join("/") != wanted).then(|| wanted.to_owned());
            *recovery.folders.entry(levels.join("/")).or_default() += displaced.len();
        }
        Ok(Self { returning, displaced, levels, folders })
    }
}

/// Has the node judge each request of [`restore`] without executing it.
async fn dry_run(client: &Client, address: &str, routes: Routes<'_>) -> Result {
    let Routes { returning, displaced, levels, folders } = routes;
    let existing = |depth| Some((depth, folders.find(&levels[..depth])?.folder_id.clone()));
    let (depth, folder_id) = (1..=levels.len()).rev().find_map(existing).unwrap_or_default();
    let new_folders = levels[depth..].to_vec();
    let elsewhere = PlanItemRestoreRequest { folder_id, new_folders, ..Default::default() };
    for (items, target) in [(displaced, elsewhere), (returning, Default::default())] {
        for batch in items.chunks(BATCH) {
            let request = PlanItemRestoreRequest { item_ids: batch.to_vec(), ..target.clone() };
            client.plan_restore(address, request).await.map_err(rejected_plan(address))?;
        }
    }
    Ok(())
}

/// Counts in `recovery` what was restored, also if it fails. A repetition continues with the rest.
async fn restore(client: &Client, routes: Routes<'_>, recovery: &mut Recovery) -> Result {
    let address = recovery.address.as_str();
    let Routes { returning, displaced, levels, mut folders } = routes;
    let mut destination = String::new();
    if !displaced.is_empty() {
        let name = levels.join("/");
        let made = folders.make(&levels, SpecialUse::Unspecified);
        destination = made.await.map_err(cannot(format!("create folder {name}")))?.folder_id;
    }
    for (items, folder_id) in [(returning, String::new()), (displaced, destination)] {
        for batch in items.chunks(BATCH) {
            let request = RestoreRecoverableItemsRequest {
                item_ids: batch.to_vec(),
                folder_id: folder_id.clone(),
                ..Default::default()
            };
            let restored = client.restore_items(address, request).await;
            restored.map_err(cannot(format!("recover all selected messages of {address}")))?;
            recovery.recovered += batch.len();
        }
    }
    Ok(())
}

fn line(item: RecoverableItem, folders: &[Folder]) -> ItemLine {
    let folder = folders.iter().find(|folder| folder.folder_id == item.folder_id);
    let envelope = item.envelope.unwrap_or_default();
    let trash = folders.iter().find(|folder| folder.special_use() == SpecialUse::Trash);
    let is_within = |(folder, trash)| levels(folder, folders).starts_with(&levels(trash, folders));
    ItemLine {
        in_trash: folder.zip(trash).is_some_and(is_within),
        item: item.item_id,
        expunged: item.delete_time.and_then(timestamp),
        kept_until: item.purge_time.and_then(timestamp),
        folder: folder.map(|folder| path(folder, folders)),
        from: envelope.from.into_iter().next().map(|it| it.address).unwrap_or_default(),
        subject: envelope.subject,
        size: item.size,
        email_id: item.email_id,
        in_mailbox: item.in_mailbox,
    }
}

fn show(lines: &[ItemLine]) -> String {
    let rows = lines.iter().map(|line| {
        [
            line.item.to_string(),
            line.expunged.map_or("-".into(), |at| format!("{at:.0}")),
            line.kept_until.map_or("on hold".into(), |at| at.strftime("%F").to_string()),
            line.folder.clone().unwrap_or("(deleted folder)".into()),
            headline::short(&line.from),
            headline::short(&line.subject),
            bytes(line.size),
            if line.in_mailbox { "still in the mailbox" } else { "" }.into(),
        ]
    });
    table(["ITEM", "EXPUNGED", "KEPT UNTIL", "FOLDER", "FROM", "SUBJECT", "SIZE", ""], rows)
}

fn summary(recovery: &Recovery) -> String {
    let Recovery { address, recovered, already_there, items, .. } = recovery;
    let mut text = format!("{address}: {} recovered", messages(*recovered as u64));
    if *recovered < items.len() {
        text += &format!(", {} not recovered", items.len() - recovered);
    }
    if *already_there > 0 {
        text += &format!(", {already_there} left out because the mailbox has another copy");
    }
    text + &destinations(recovery)
}

/// One line for each folder that gets messages, each after a line break.
fn destinations(Recovery { folders, instead_of, .. }: &Recovery) -> String {
    let into =
        folders.iter().map(|(path, count)| format!("Into {path}: {}", messages(*count as u64)));
    let shared =
        instead_of.iter().map(|it| format!("{it} is shared, so a private folder is used instead."));
    into.chain(shared).map(|line| format!("\n{}", text::line(&line))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_recovered_once_and_only_if_no_folder_has_it() {
        let line = |(item, email, in_mailbox): (u64, &str, bool)| ItemLine {
            item,
            email_id: email.into(),
            in_mailbox,
            ..ItemLine::default()
        };
        let lines = [(1, "a", false), (2, "b", true), (3, "a", false), (4, "c", false)].map(line);
        let chosen: Vec<u64> = without_duplicates(lines.into()).iter().map(|it| it.item).collect();
        assert_eq!(chosen, [1, 4]);
        let trashed = ItemLine { in_trash: true, ..line((1, "a", false)) };
        assert_eq!(without_duplicates(vec![trashed, line((2, "a", false))])[0].item, 2);
    }
}
