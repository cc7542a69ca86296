//! `dagctl mail export --from-data-dir`: one mailbox or all of them, from a stopped node.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use backup_restore::reader::MailboxReader;
use dag_admin::stopped_node::{StoppedNode, name_of};
use dag_api::Reason;
use dag_api::admin::v1::OfflineDatabase;
use dag_client::v1::Mailbox;
use serde::Serialize;

use super::{Count, ExportArgs, Exported, check_is_free};
use crate::command::local::own_folder;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::mail::places::mailbox_place;
use crate::output::{Form, table};
use crate::time::moment;

/// In place of an address, which always contains `@`.
const ALL: &str = "all";

/// What an export says about the node.
#[derive(Debug, Serialize)]
struct Origin {
    node_id: u64,
    node: Option<String>,
    mailboxes: Vec<MailboxLine>,
    databases: Vec<DatabaseLine>,
    /// Databases of which the node had no copy.
    databases_elsewhere: Vec<String>,
}

#[derive(Debug, Serialize)]
struct MailboxLine {
    mailbox_id: String,
    addresses: Vec<String>,
    place: PathBuf,
    messages: u64,
}

#[derive(Debug, Serialize)]
struct DatabaseLine {
    database: String,
    path: String,
    /// `NOTHING`, `AFTER` or `UNKNOWN`, as in the plan of a recovery.
    missing: &'static str,
    missing_after: Option<String>,
    unconfirmed_entries: u64,
}

/// Exports from the data directory `root`.
pub async fn run(args: &ExportArgs, root: &Path, form: Form) -> Result {
    let is_all = args.address == ALL;
    if is_all && args.folder.is_some() {
        return Err(Failure::new(Exit::Usage, "Cannot export one folder of all mailboxes.")
            .why("`all` exports every folder; omit --folder, or specify an address"));
    }
    check_is_free(&args.into)?;
    let beside = parent_outside(&args.into, root, &args.database_dir)?;
    let program = own_folder()?.join("holdfastd");
    let node = StoppedNode::open(&program, root, &args.database_dir, &beside)?;
    let mut all = Count::default();
    let mut lines = Vec::new();
    let mut lost = Vec::new();
    let chosen = choose(&node, &args.address)?;
    for mailbox in chosen.iter().copied() {
        let mut place = args.into.clone();
        if is_all {
            place.push(mailbox_place(mailbox));
            // Databases that ended at different moments may each have a mailbox with this address.
            if place.exists() {
                place = args.into.join(&mailbox.mailbox_id);
            }
        }
        let source = MailboxReader::Stopped { node: &node, mailbox };
        let (count, problems) =
            args.export(source, &node.folders(mailbox)?, &place, is_all).await?;
        lost.extend(problems.iter().map(|problem| format!("{}, {problem}", name_of(mailbox))));
        all += count;
        let (mailbox_id, addresses) = (mailbox.mailbox_id.clone(), mailbox.addresses.clone());
        lines.push(MailboxLine { mailbox_id, addresses, place, messages: count.messages });
    }
    let inventory = &node.inventory;
    let is_read = |known: &&OfflineDatabase| {
        is_all || chosen.iter().any(|mailbox| mailbox.database_id == known.database_id)
    };
    // A database that does not hold the requested mailbox takes nothing away from its export.
    let mut notes = inventory.notes.clone();
    let mut problems = [node.problems(), lost].concat();
    let databases: Vec<DatabaseLine> =
        inventory.databases.iter().filter(is_read).map(line).collect();
    if !is_all && inventory.databases.iter().filter(is_read).all(|it| it.intact) {
        notes.extend(problems.extract_if(.., |problem| inventory.problems.contains(problem)));
    }
    let source = Origin {
        node_id: inventory.node_id,
        node: Some(inventory.node_name.clone()).filter(|name| !name.is_empty()),
        mailboxes: lines,
        databases,
        databases_elsewhere: inventory.databases_elsewhere.clone(),
    };
    let names: Vec<&str> = chosen.iter().map(|mailbox| name_of(mailbox)).collect();
    let of_source = source.lines();
    let next = "dagctl mail export ... --from-data-dir DIR    (with another node's directory)";
    let exported = Exported { count: all, into: args.into.clone(), source, notes, problems };
    exported.conclude(&names, of_source, next, form)
}

/// The directory that will contain the export. It must lie outside of everything that is read.
fn parent_outside(into: &Path, root: &Path, databases: &[PathBuf]) -> Result<PathBuf> {
    let what = || Failure::new(Exit::Failed, format!("Cannot export into {}.", into.display()));
    let absolute = std::path::absolute(into)?;
    let parent = absolute.parent().unwrap_or(&absolute);
    let parent = fs::canonicalize(parent)
        .map_err(|error| what().why(format!("{}: {error}", parent.display())))?;
    let read = databases.iter().map(PathBuf::as_path).chain([root]);
    match read.filter_map(|it| fs::canonicalize(it).ok()).find(|it| parent.starts_with(it)) {
        Some(read) => {
            Err(what().why(format!("it is inside {}, which must not change", read.display())))
        }
        None => Ok(parent),
    }
}

/// The mailboxes to export, by database. A mailbox that was being moved is taken from where it changed last.
fn choose<'a>(node: &'a StoppedNode, address: &str) -> Result<Vec<&'a Mailbox>> {
    let wanted = address.to_ascii_lowercase();
    let is_wanted = |mailbox: &&Mailbox| {
        address == ALL || mailbox.mailbox_id == wanted || mailbox.addresses.contains(&wanted)
    };
    let mut by_id = BTreeMap::<&str, &Mailbox>::new();
    let deleted = node.deleted.iter().filter(|mailbox| mailbox.mailbox_id == wanted);
    for mailbox in node.mailboxes.iter().filter(is_wanted).chain(deleted) {
        let known = by_id.entry(&mailbox.mailbox_id).or_insert(mailbox);
        if mailbox.highest_modseq > known.highest_modseq {
            *known = mailbox;
        }
    }
    if address != ALL && by_id.len() > 1 {
        let ids: Vec<&str> = by_id.into_keys().collect();
        return Err(Failure::new(
            Exit::Usage,
            format!("Several mailboxes have the address {address}."),
        )
        .why(format!("specify one of these IDs instead: {}", ids.join(", "))));
    }
    if by_id.is_empty() {
        return Err(not_found(node, address));
    }
    let mut chosen: Vec<&Mailbox> = by_id.into_values().collect();
    chosen.sort_by_key(|mailbox| (mailbox.database_id, name_of(mailbox)));
    Ok(chosen)
}

fn not_found(node: &StoppedNode, address: &str) -> Failure {
    let what = match address {
        ALL => "The data directory has no readable mailbox.".into(),
        address => format!("The data directory has no readable mailbox {address}."),
    };
    let mut failure = Failure::new(Exit::Failed, what);
    failure.reason = Some(Reason::MailboxNotFound.as_str());
    failure.why = [node.problems(), node.inventory.notes.clone()].concat();
    if let elsewhere @ [_, ..] = &node.inventory.databases_elsewhere[..] {
        failure = failure.why(format!("this node has no copy of {}", elsewhere.join(", ")));
    }
    failure
}

fn line(known: &OfflineDatabase) -> DatabaseLine {
    let missing_after = moment(known.complete_until_ms).filter(|_| !known.only_copy);
    DatabaseLine {
        database: known.name.clone(),
        path: known.path.clone(),
        missing: match (known.only_copy, &missing_after) {
            (true, _) => "NOTHING",
            (false, Some(_)) => "AFTER",
            (false, None) => "UNKNOWN",
        },
        missing_after,
        unconfirmed_entries: known.unconfirmed_entries,
    }
}

impl Origin {
    fn lines(&self) -> Vec<String> {
        let name = self.node.as_deref().unwrap_or("unknown");
        let rows = self.databases.iter().map(|line| {
            let after = line.missing_after.as_deref().unwrap_or_default();
            let missing = format!("{} {after}", line.missing).trim().to_owned();
            [
                line.database.clone(),
                missing,
                line.unconfirmed_entries.to_string(),
                line.path.clone(),
            ]
        });
        let mut lines = vec![
            format!("Read from node {} ({name}):", self.node_id),
            table(["DATABASE", "MISSING", "UNCONFIRMED", "COPY"], rows),
        ];
        if self.databases.iter().any(|line| line.missing != "NOTHING") {
            lines.push(
                "Other nodes may have acknowledged changes that this copy is missing.".into(),
            );
        }
        if self.databases.iter().any(|line| line.unconfirmed_entries > 0) {
            let text = "Unconfirmed log entries are included. They may not have been acknowledged.";
            lines.push(text.into());
        }
        if !self.databases_elsewhere.is_empty() {
            lines
                .push(format!("This node has no copy of {}.", self.databases_elsewhere.join(", ")));
        }
        lines
    }
}
