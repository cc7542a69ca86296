//! `dagctl mail import`: files or an account of a server into one mailbox, or the mails of many users each into
//! their own.

mod outcome;
mod server;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dag_admin::plan::is_unsupported;
use dag_api::Reason;
use dag_client::Client;
use mail_files::{Kind, Survey};

use self::outcome::OfUser;
use self::server::ServerArgs;
use crate::admin::Admin;
use crate::command::mailbox::{check_is_database, create, database_id, plan};
use crate::connect::{connect, failure};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::mail::import::exclusions::Exclusions;
use crate::mail::import::report::Mode;
use crate::mail::import::{Import, Report};
use crate::mail::progress::Progress;
use crate::output::Form;

/// How an import goes.
#[derive(Debug, clap::Args)]
pub struct ImportArgs {
    /// Files or directories (mbox, Maildir, eml, emlx, MH, Thunderbird or Google Takeout,
    /// optionally compressed with gzip or bzip2), or imaps://SERVER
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
    /// Format of the source files
    #[arg(long, value_enum, default_value_t)]
    format: SourceForm,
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
    /// Directory that records what was imported, for later runs [default:
    /// ~/.local/state/holdfast/imports]
    #[arg(long, value_name = "DIR", env = "HOLDFAST_IMPORTS")]
    records: Option<PathBuf>,
    #[command(flatten)]
    server: ServerArgs,
}

/// What a path is to be taken for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
enum SourceForm {
    /// Detect the format from file names and content
    #[default]
    Auto,
    /// Many messages in one file
    Mbox,
    /// A directory that contains `cur` and `new`
    Maildir,
    /// One message per file
    Eml,
}

impl From<SourceForm> for Kind {
    fn from(form: SourceForm) -> Self {
        match form {
            SourceForm::Auto | SourceForm::Maildir => Self::Auto,
            SourceForm::Mbox => Self::Mbox,
            SourceForm::Eml => Self::Mail,
        }
    }
}

/// The least time that an import waits for a node to take over.
const PATIENCE: Duration = Duration::from_secs(120);

/// One mailbox and what goes there.
struct Goal {
    address: String,
    paths: Vec<PathBuf>,
}

/// Carries the command out.
pub async fn run(args: &ImportArgs, admin: &Admin, form: Form) -> Result {
    if let Some(source) = server::source(args)? {
        return server::run(args, &source, admin, form).await;
    }
    let goals = args.goals()?;
    let client = connect(&admin.at_least(PATIENCE)).await?;
    if let (Some(address), [goal]) = (&args.to, goals.as_slice()) {
        let report = one(args, goal, admin, &client, form).await?;
        return outcome::of_one(address, &report, args.mode(), form);
    }
    let mut all = Vec::new();
    for goal in goals {
        form.say(format!("{} ...", goal.address));
        match one(args, &goal, admin, &client, form).await {
            Err(failure) if failure.gave_up => return Err(failure),
            result => all.push(OfUser::new(goal.address, result)),
        }
    }
    outcome::of_many(&all, &Report::default(), args.mode(), form)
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

    /// What goes where. Nothing is changed before all of it makes sense.
    fn goals(&self) -> Result<Vec<Goal>> {
        for path in &self.paths {
            check(path, self.format)?;
        }
        match &self.to {
            Some(address) => Ok(vec![Goal { address: address.clone(), paths: self.paths.clone() }]),
            None => users(&self.paths),
        }
    }
}

/// A path that is not there, or not what it is said to be, is refused before anything is changed.
fn check(path: &Path, form: SourceForm) -> Result {
    let what = || format!("Cannot import {}.", path.display());
    let facts =
        fs::metadata(path).map_err(|error| Failure::new(Exit::Failed, what()).why(error))?;
    if form == SourceForm::Maildir && !path.join("cur").is_dir() {
        let why = "it is not a Maildir: it has no `cur` directory";
        return Err(Failure::new(Exit::Failed, what())
            .why(why)
            .next("run the same command without --format"));
    }
    if !facts.is_dir() && !facts.is_file() {
        return Err(Failure::new(Exit::Failed, what()).why("it is neither a file nor a directory"));
    }
    Ok(())
}

async fn one(
    args: &ImportArgs,
    goal: &Goal,
    admin: &Admin,
    client: &Client,
    form: Form,
) -> Result<Report> {
    let address = goal.address.as_str();
    let found = survey(&goal.paths).await?;
    let mailbox = mailbox(args, address, admin, client).await?;
    let size = found.files.iter().map(|file| file.size).sum();
    let progress = Progress::new(size, form.is_lively());
    let import = Import {
        client,
        address,
        kind: args.format.into(),
        together: args.in_flight,
        again: args.again,
        plan: args.mode() != Mode::Import,
        mailbox,
        records: &args.records(admin),
    };
    import.run(found, &progress).await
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

/// Looks through folders in a thread that may wait for disks.
async fn survey(paths: &[PathBuf]) -> Result<Survey> {
    let paths = paths.to_vec();
    let found = tokio::task::spawn_blocking(move || mail_files::survey(&paths)).await;
    Ok(found.map_err(anyhow::Error::from)?)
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
            Err(failure) if failure.reason != exists && !is_unsupported(&failure) => Err(failure),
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

/// The users of trees like `/var/vmail/example.org/ann`.
fn users(trees: &[PathBuf]) -> Result<Vec<Goal>> {
    let mut goals = Vec::new();
    for tree in trees {
        for (domain, path) in folders(tree)? {
            if !domain.contains('.') {
                continue;
            }
            for (user, home) in folders(&path)? {
                let address = if user.contains('@') { user } else { format!("{user}@{domain}") };
                goals.push(Goal { address, paths: vec![home] });
            }
        }
    }
    if goals.is_empty() {
        let what = "No users were found under these paths.";
        return Err(Failure::new(Exit::Failed, what)
            .why("--users expects PATH/DOMAIN/USER, such as /var/vmail/example.org/ann")
            .next("dagctl mail import PATH --to ADDRESS"));
    }
    Ok(goals)
}

/// The folders in a folder by their names; hidden ones are a program's own.
fn folders(of: &Path) -> Result<Vec<(String, PathBuf)>> {
    let what = || format!("Cannot read {}.", of.display());
    let failed = |error: std::io::Error| Failure::new(Exit::Failed, what()).why(error);
    let mut found = Vec::new();
    for entry in fs::read_dir(of).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() && !name.starts_with('.') {
            found.push((name, path));
        }
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_below_their_domains() {
        let root = tempfile::tempdir().expect("a folder");
        for path in ["example.org/ann/Maildir", "example.org/.trash", "example.org/ben", "logs/x"] {
            fs::create_dir_all(root.path().join(path)).expect("folders");
        }
        let found = users(&[root.path().to_path_buf()]).expect("users");
        let addresses: Vec<&str> = found.iter().map(|goal| goal.address.as_str()).collect();
        assert_eq!(addresses, ["ann@example.org", "ben@example.org"]);
        let none = users(&[root.path().join("example.org")]).err().expect("a refusal");
        assert!(none.why[0].contains("PATH/DOMAIN/USER"), "{none:?}");
    }
}
