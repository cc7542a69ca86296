//! `dagctl mail`: mails in, mails out.

mod accounts;
pub mod export;
mod import;
mod recoverable;
mod trace;

use std::path::Path;
use std::time::Duration;

use dag_client::Client;
use dag_client::v1::MessageMeta;
use serde::Serialize;

use crate::admin::Admin;
use crate::change::{plan_result, typed_command};
use crate::checks::CheckLine;
use crate::command::mail::export::ExportArgs;
use crate::command::mail::import::ImportArgs;
use crate::command::mail::trace::TraceArgs;
use crate::connect::{cannot, connect};
use crate::failure::Result;
use crate::mail::export::{flag_names, internal_date};
use crate::mail::progress::Progress;
use crate::mail::restore::{self, FolderPlan, Restore, Wish};
use crate::mail::{headline, reader};
use crate::output::{Form, bytes, print_message, table};
use crate::snapshots::Reader;

/// What can be done with mail.
#[derive(Debug, clap::Subcommand)]
pub enum MailCommand {
    /// Import mail from files or an IMAP server, with folders, flags and dates
    ///
    /// Running the same import again does not create duplicates.
    Import(Box<ImportArgs>),
    /// List the messages in a folder
    List {
        /// Address of the mailbox
        address: String,
        /// Folder to list [default: INBOX]
        #[arg(long)]
        folder: Option<String>,
    },
    /// Write one message, unmodified, to standard output
    Fetch {
        /// Address of the mailbox
        address: String,
        /// UID of the message, as shown by `dagctl mail list`
        uid: u32,
        /// Folder that contains the message [default: INBOX]
        #[arg(long)]
        folder: Option<String>,
    },
    /// Trace what happened to messages, by ID, sender or recipient
    ///
    /// A message must match all the filters that you specify.
    Trace(TraceArgs),
    /// Export one folder or all folders to files, with flags and dates
    Export(ExportArgs),
    /// List the expunged messages that can be recovered
    Recoverable(recoverable::Selection),
    /// Return expunged messages to their folders
    ///
    /// Recovered messages get new UIDs. Messages that are still in a folder are left out, so
    /// running the same command again does not create duplicates.
    Recover(recoverable::RecoverArgs),
    /// Restore messages from a snapshot
    ///
    /// Restored messages get new UIDs. Running the same restore again does not create duplicates.
    Restore(RestoreArgs),
}

/// What comes back, and where to.
#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// Address of the mailbox
    address: String,
    /// Snapshot ID, or a unique prefix of it
    #[arg(long, value_name = "ID")]
    from_snapshot: String,
    /// Restore only this folder [default: the whole mailbox]
    #[arg(long)]
    folder: Option<String>,
    /// Restore only this message, as shown by `dagctl snapshot messages`
    #[arg(long, value_name = "EMAILID")]
    message: Option<String>,
    /// Destination folder (the parent folder when restoring a whole mailbox), or the address of
    /// another mailbox [default: the original location]
    #[arg(long, value_name = "FOLDER|ADDRESS")]
    to: Option<String>,
    /// Also restore messages that are already in the destination folder
    #[arg(long)]
    again: bool,
    /// Show what would be restored without changing anything
    #[arg(long)]
    plan: bool,
}

/// The least time that a restore waits for a node to take over.
const RESTORE_PATIENCE: Duration = Duration::from_secs(120);

impl MailCommand {
    /// The arguments and the data directory of an export that contacts no node.
    pub fn offline_export(&self) -> Option<(&ExportArgs, &Path)> {
        let Self::Export(args) = self else { return None };
        Some((args, args.from_data_dir.as_deref()?))
    }
}

/// Carries a command out.
pub async fn run(command: MailCommand, admin: &Admin, form: Form) -> Result {
    match command {
        MailCommand::Import(args) => import::run(&args, admin, form).await,
        MailCommand::List { address, folder } => {
            let client = connect(admin).await?;
            let folder = reader::folder(&client, &address, folder.as_deref()).await?;
            let messages = reader::list_with_headers(&client, &address, &folder).await?;
            let lines: Vec<Line> = messages.iter().map(line).collect();
            form.print(&lines, |_| headline::show(&messages))
        }
        MailCommand::Fetch { address, uid, folder } => {
            let client = connect(admin).await?;
            fetch(&client, &address, uid, folder).await
        }
        MailCommand::Trace(args) => trace::run(&args, admin, form).await,
        MailCommand::Recoverable(selection) => recoverable::list(&selection, admin, form).await,
        MailCommand::Recover(args) => recoverable::recover(&args, admin, form).await,
        MailCommand::Restore(args) => restore(args, admin, form).await,
        MailCommand::Export(args) => export::run(&args, admin, form).await,
    }
}

/// A message's line.
#[derive(Debug, Serialize)]
struct Line {
    uid: u32,
    size: u64,
    flags: Vec<String>,
    internal_date: Option<String>,
    modseq: u64,
    email_id: String,
    delivery_id: String,
    from: String,
    subject: String,
}

fn line(message: &MessageMeta) -> Line {
    Line {
        uid: message.uid,
        size: message.size,
        flags: flag_names(message),
        internal_date: internal_date(message).map(|date| date.to_string()),
        modseq: message.modseq,
        email_id: message.email_id.clone(),
        delivery_id: message.delivery_id.clone(),
        from: headline::from(message),
        subject: headline::subject(message),
    }
}

async fn fetch(client: &Client, address: &str, uid: u32, folder: Option<String>) -> Result {
    let folder = reader::folder(client, address, folder.as_deref()).await?;
    let fetched = client.fetch(address, &folder.folder_id, uid).await;
    let fetched = fetched.map_err(cannot(format!("fetch message {uid} of mailbox {address}")))?;
    print_message(&fetched.content)
}

async fn restore(args: RestoreArgs, admin: &Admin, form: Form) -> Result {
    let admin = &admin.at_least(RESTORE_PATIENCE);
    let reader = Reader::open(admin, &args.from_snapshot).await?;
    let client = connect(admin).await?;
    let is_address = args.to.as_ref().is_some_and(|to| to.contains('@'));
    let (into, to) = match args.to {
        Some(address) if is_address => (address, None),
        folder => (args.address.clone(), folder),
    };
    let wish = Wish {
        address: args.address,
        into: into.clone(),
        folder: args.folder,
        message: args.message,
        to,
        again: args.again,
    };
    let plan = restore::plan(&reader, &client, &wish).await?;
    if args.plan {
        form.print(&plan.folders, |folders| show_plan(folders))?;
        let checks = [quota_not_checked()];
        let would =
            plan_result(&checks, &format!("Mailbox {into}"), "be changed", &typed_command());
        return if plan.changes() { Err(would) } else { Ok(()) };
    }
    let total = plan.folders.iter().map(|folder| folder.bytes).sum();
    let progress = Progress::new(total, form.is_lively());
    let told = |bytes| progress.add(bytes);
    let work = Restore { reader: &reader, client: &client, address: &into, told: &told };
    let done = work.run(&plan).await?;
    progress.end();
    let there: usize = plan.folders.iter().map(|folder| folder.there).sum();
    let answer = serde_json::json!({
        "address": into,
        "snapshot_id": reader.snapshot.snapshot_id,
        "restored": done.restored,
        "bytes": done.bytes,
        "folders_made": done.folders_made,
        "already_there": done.already_there + there as u64,
    });
    form.print(&answer, |_| {
        format!(
            "{}: {} messages restored ({}), {} already present, {} folders created",
            into,
            done.restored,
            bytes(done.bytes),
            done.already_there + there as u64,
            done.folders_made
        )
    })
}

/// The store judges each message as it arrives, so a plan that stores none cannot.
fn quota_not_checked() -> CheckLine {
    let why = "the store applies them as each message arrives";
    CheckLine::not_checked("quota", why, "the mailbox's quotas and limits")
}

fn show_plan(folders: &[FolderPlan]) -> String {
    let rows = folders.iter().map(|folder| {
        [
            folder.from.clone(),
            if folder.made { format!("{} (new)", folder.to) } else { folder.to.clone() },
            folder.in_snapshot.to_string(),
            folder.there.to_string(),
            folder.messages.to_string(),
            bytes(folder.bytes),
        ]
    });
    table(["FROM", "TO", "IN SNAPSHOT", "THERE", "TO RESTORE", "SIZE"], rows)
}
