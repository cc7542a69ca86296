//! `dagctl mail`: mails in, mails out.

pub mod export;
mod import;
mod limits;
mod recoverable;
mod repair;
mod restore;
mod trace;

use dag_admin::connect::{cannot, connect};
use dag_admin::reader;
use dag_client::Client;

use crate::admin::Admin;
use crate::change::{plan_result, typed_command};
use crate::checks::CheckLine;
use crate::command::mail::export::ExportArgs;
use crate::command::mail::import::ImportArgs;
use crate::command::mail::trace::TraceArgs;
use crate::failure::Result;
use crate::mail::headline;
use crate::output::{Form, print_message};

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
    Recoverable(recoverable::ListArgs),
    /// Return expunged messages to their folders
    ///
    /// Recovered messages get new UIDs. Messages that are still in a folder are left out, so
    /// running the same command again does not create duplicates.
    Recover(recoverable::RecoverArgs),
    /// Restore messages from a snapshot or a backup
    ///
    /// Restored messages get new UIDs. Running the same restore again does not create duplicates.
    Restore(restore::RestoreArgs),
    /// List damaged messages, and get their content back from other copies or the backup
    ///
    /// A repaired message keeps its UID and its flags. The command exits with code 1 while a message
    /// stays damaged.
    Repair(repair::RepairArgs),
    /// Set how many recipients an account or a domain may send to per hour
    Limit(limits::LimitArgs),
    /// List the sending limits, and who has exceeded one in the last hour
    Limits,
}

/// Carries a command out.
pub async fn run(command: MailCommand, admin: &Admin, form: Form) -> Result {
    match command {
        MailCommand::Import(args) => import::run(&args, admin, form).await,
        MailCommand::List { address, folder } => {
            let client = connect(admin).await?;
            let folder = reader::folder(&client, &address, folder.as_deref()).await?;
            let messages = reader::list_with_headers(&client, &address, &folder).await?;
            headline::print(&messages, form)
        }
        MailCommand::Fetch { address, uid, folder } => {
            let client = connect(admin).await?;
            fetch(&client, &address, uid, folder).await
        }
        MailCommand::Trace(args) => trace::run(&args, admin, form).await,
        MailCommand::Recoverable(args) => recoverable::list(&args, admin, form).await,
        MailCommand::Recover(args) => recoverable::recover(&args, admin, form).await,
        MailCommand::Restore(args) => restore::run(&args, admin, form).await,
        MailCommand::Repair(args) => repair::run(&args, admin, form).await,
        MailCommand::Limit(args) => limits::set(args, admin, form).await,
        MailCommand::Limits => limits::list(admin, form).await,
        MailCommand::Export(args) => export::run(&args, admin, form).await,
    }
}

async fn fetch(client: &Client, address: &str, uid: u32, folder: Option<String>) -> Result {
    let folder = reader::folder(client, address, folder.as_deref()).await?;
    let fetched = client.fetch(address, &folder.folder_id, uid).await;
    let fetched = fetched.map_err(cannot(format!("fetch message {uid} of mailbox {address}")))?;
    print_message(&fetched.content)
}

/// The exit code of a plan. The store judges each message as it arrives, so a plan that stores none cannot.
fn planned(has_changes: bool, subject: &str) -> Result {
    if !has_changes {
        return Ok(());
    }
    let why = "the store applies them as each message arrives";
    let quota = CheckLine::not_checked("quota", why, "the mailbox's quotas and limits");
    Err(plan_result(&[quota], subject, "be changed", &typed_command()))
}
