//! `dagctl mail import`: files or an account of a server into one mailbox, or the mails of many users each into
//! their own.

mod files;
mod map;
mod outcome;
mod server;
mod whole;

use std::path::PathBuf;
use std::time::Duration;

use dag_admin::connect::failure;
use dag_api::Reason;
use dag_client::Client;
use mail_import::import::exclusions::Exclusions;
use mail_import::import::report::Mode;

use self::files::FileArgs;
use self::server::ServerArgs;
use crate::admin::Admin;
use crate::command::mailbox::{check_is_database, create, database_id, plan};
use crate::failure::Result;
use crate::output::Form;

/// How an import goes.
#[derive(Debug, clap::Args)]
pub struct ImportArgs {
    /// Files or directories (mbox, Maildir, eml, emlx, MH, Thunderbird or Google Takeout,
    /// optionally compressed), or imaps://SERVER
    #[arg(required = true)]
    paths: Vec<PathBuf>,
    /// Address of the destination mailbox
    #[arg(long, value_name = "ADDRESS", required_unless_present_any = ["users", "accounts"])]
    to: Option<String>,
    /// Treat each path as a tree of users, such as /var/vmail with DOMAIN/USER below it, and import
    /// each user into their own mailbox
    #[arg(long, conflicts_with = "to")]
    users: bool,
    /// Create the mailbox if it does not exist
    #[arg(long)]
    create: bool,
    /// Database for the mailboxes that --create creates [default: chosen automatically]
    #[arg(long, value_name = "DATABASE", requires = "create")]
    db: Option<String>,
    /// Number of messages to store in one batch
    #[arg(long, value_name = "COUNT", default_value_t = 256)]
    in_flight: usize,
    /// Also import messages that were deleted from the mailbox after an earlier import
    #[arg(long)]
    again: bool,
    /// Show what would be imported and skipped without changing anything
    #[arg(long)]
    plan: bool,
    /// Compare the source with the mailbox, message by message, without changing anything
    #[arg(long, conflicts_with_all = ["plan", "again"])]
    verify: bool,
    /// Leave out this folder and the folders below it; `*` matches any text (can be repeated)
    #[arg(long, value_name = "FOLDER")]
    exclude: Vec<String>,
    /// Allow separate Maildirs under one path, or users whose addresses are aliases of each other, to
    /// go into one mailbox
    #[arg(long)]
    merge: bool,
    /// Directory that records what was imported, for later runs [default:
    /// ~/.local/state/holdfast/imports]
    #[arg(long, value_name = "DIR", env = "HOLDFAST_IMPORTS")]
    records: Option<PathBuf>,
    #[command(flatten)]
    files: FileArgs,
    #[command(flatten)]
    server: ServerArgs,
    #[command(flatten)]
    whole: whole::WholeArgs,
}

/// The least time that an import waits for a node to take over.
const PATIENCE: Duration = Duration::from_secs(120);

/// Carries the command out.
pub async fn run(args: &ImportArgs, admin: &Admin, form: Form) -> Result {
    match server::source(args)? {
        Some(source) => server::run(args, &source, admin, form).await,
        None => files::run(args, admin, form).await,
    }
}

impl ImportArgs {
    fn mode(&self) -> Mode {
        match (self.verify, self.plan) {
            (true, _) => Mode::Verify,
            (false, true) => Mode::Plan,
            (false, false) => Mode::Import,
        }
    }

    fn exclusions(&self) -> Exclusions {
        Exclusions::new(&self.exclude)
    }

    /// Records of a local cluster go with it.
    fn records(&self, admin: &Admin) -> PathBuf {
        let state = || std::env::var_os("XDG_STATE_HOME").map(PathBuf::from);
        let home = || Some(std::env::home_dir()?.join(".local/state"));
        let shared = || Some(state().or_else(home)?.join("holdfast/imports"));
        let local = || Some(admin.local_folder()?.join("imports"));
        self.records.clone().or_else(local).or_else(shared).unwrap_or_else(|| "imports".into())
    }
}

/// The id of the mailbox, which is made if that is wanted; none where it would be.
async fn mailbox(
    args: &ImportArgs,
    address: &str,
    admin: &Admin,
    client: &Client,
) -> Result<Option<String>> {
    if args.create && !args.verify {
        if args.db.is_none() {
            check_is_database(admin).await?;
        }
        create_if_missing(args, address, admin, client).await?;
    }
    let error = match client.locate(address).await {
        Ok(place) => return Ok(Some(place.mailbox.to_string())),
        Err(error) => error,
    };
    let missing = error.problem().is_some_and(|it| it.reason == Reason::MailboxNotFound);
    if missing && args.create {
        return Ok(None);
    }
    let failure = failure(format!("Cannot import into mailbox {address}."), &error);
    let help = format!("dagctl mailbox create {address}    (or import with --create)");
    Err(if missing { failure.next(help) } else { failure })
}

async fn create_if_missing(
    args: &ImportArgs,
    address: &str,
    admin: &Admin,
    client: &Client,
) -> Result {
    let database = match &args.db {
        Some(name) => Some(database_id(name, admin).await?),
        None => None,
    };
    if args.plan {
        let exists = Some(Reason::MailboxExists.as_str());
        return match plan::dry_run(client, address, create::request(address, database)).await {
            Err(failure) if failure.reason != exists => Err(failure),
            _ => Ok(()),
        };
    }
    let id = uuid::Uuid::new_v4().to_string();
    match client.create_mailbox_in(address, database, id).await {
        Ok(_) => Ok(()),
        Err(error) if error.problem().is_some_and(|p| p.reason == Reason::MailboxExists) => Ok(()),
        Err(error) => Err(failure(format!("Cannot create mailbox {address}."), &error)),
    }
}
