//! `dagctl mail restore`: messages from a snapshot or a backup, appended to a live mailbox.

mod deletions;

use std::time::Duration;

use backup_restore::reader::MailboxReader;
use backup_restore::repository::cannot_use;
use backup_restore::restore::{self, FolderPlan, Restore, Scope, Wish};
use backup_restore::saved::selection::Whose;
use backup_restore::saved::{Saved, exact, warnings};
use dag_admin::connect::connect;
use dag_admin::snapshots::Reader;
use dag_client::Client;
use dag_client::v1::Folder;
use jiff::Timestamp;
use serde_json::json;

use super::planned;
use crate::admin::Admin;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::moment::moment;
use crate::output::{Form, bytes, table, warn};
use crate::progress::{BYTES, Progress};
use crate::repository::FromBackupArgs;

/// The least time that a restore waits for a node to take over.
const PATIENCE: Duration = Duration::from_secs(120);

/// What comes back, and where to.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("source").args(["from_snapshot", "from_backup"]).required(true))]
pub struct RestoreArgs {
    /// Address of the mailbox. With --deleted-since, also a domain such as @example.org, or `all`
    address: String,
    /// Snapshot ID, or a unique prefix of it
    #[arg(long, value_name = "ID", conflicts_with_all = ["at", "trust_until"])]
    from_snapshot: Option<String>,
    #[command(flatten)]
    backup: FromBackupArgs,
    /// With --from-backup: restore every message that has disappeared since this time, and skip
    /// those that are in another folder now. Takes an age such as 2h, or a time such as
    /// 2027-02-08T14:00Z
    #[arg(long, value_name = "TIME", value_parser = moment,
        conflicts_with_all = ["from_snapshot", "folder", "message", "again"])]
    deleted_since: Option<Timestamp>,
    /// Restore only this folder [default: the whole mailbox]
    #[arg(long)]
    folder: Option<String>,
    /// Restore only this message, as shown by `dagctl snapshot messages` or `dagctl backup history
    /// --removed`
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

impl RestoreArgs {
    fn wish(&self) -> Wish {
        let (into, to) = match self.to.clone() {
            Some(address) if address.contains('@') => (address, None),
            folder => (self.address.clone(), folder),
        };
        let (folder, message) = (self.folder.clone(), self.message.clone());
        Wish { address: self.address.clone(), into, folder, message, to, again: self.again }
    }
}

/// Executes the command.
pub async fn run(args: &RestoreArgs, admin: &Admin, form: Form) -> Result {
    let admin = &admin.at_least(PATIENCE);
    match (&args.from_snapshot, args.deleted_since) {
        (Some(id), _) => from_snapshot(id, args, admin, form).await,
        (None, Some(since)) => deletions::run(since, args, admin, form).await,
        (None, None) => from_backup(args, admin, form).await,
    }
}

async fn from_snapshot(id: &str, args: &RestoreArgs, admin: &Admin, form: Form) -> Result {
    let reader = Reader::open(admin, id).await?;
    let client = connect(admin).await?;
    let live = restore::live_id(&client, &args.wish()).await?;
    let wanted = live.map_or(args.address.clone(), |id| id.to_string());
    let (mailbox_id, folders) = restore::then(&reader, &wanted, &args.address).await?;
    warn_of_former_owner(&args.address, live, &mailbox_id);
    let source = MailboxReader::Snapshot { reader: &reader, mailbox_id: &mailbox_id };
    let origin = json!({ "snapshot_id": reader.snapshot.snapshot_id });
    restore(source, &folders, origin, args, &client, form).await
}

async fn from_backup(args: &RestoreArgs, admin: &Admin, form: Form) -> Result {
    let whose = Whose::parse(&args.address)?;
    if whose.is_plural() {
        return Err(Failure::new(Exit::Usage, "Cannot restore several mailboxes in this way.")
            .why("a domain or `all` needs the time at which the deletions started")
            .next(format!(
                "dagctl mail restore {whose} --from-backup --deleted-since TIME --plan"
            )));
    }
    let (repository, point) = args.backup.point.open().await?;
    let client = connect(admin).await?;
    // A renamed mailbox is found by its id, and one that was created again by the address that it had.
    let live = restore::live_id(&client, &args.wish()).await?;
    let id = live.filter(|id| point.entry(*id).is_ok()).or_else(|| whose.one(&point));
    let saved = Saved::open(&repository, &point, id.ok_or_else(|| whose.not_found(&point))?).await;
    let saved = saved.map_err(cannot_use(format!("read mailbox {whose} from the backup")))?;
    let time = exact(point.time());
    form.say(format!("Using restore point {}, of {time}.", point.number));
    warn_of_former_owner(&args.address, live, &saved.id().to_string());
    let origin = json!({ "point": point.number, "point_time": time });
    let (source, folders) = (MailboxReader::Backup(&saved), saved.folders()?);
    let done = restore(source, &folders, origin, args, &client, form).await;
    warnings(&repository).iter().for_each(|warning| warn(&format!("Warning: {warning}")));
    done
}

/// Warns if the mailbox that is read is not the one that has the address now.
fn warn_of_former_owner(address: &str, live: Option<dag_types::MailboxId>, source: &str) {
    if live.is_some_and(|live| live.to_string() != source) {
        warn(&format!("Warning: at that time, {address} belonged to another mailbox, {source}."));
    }
}

/// Plans or restores one mailbox. `origin` has the fields of the result that identify the source.
async fn restore(
    source: MailboxReader<'_>,
    folders: &[Folder],
    origin: serde_json::Value,
    args: &RestoreArgs,
    client: &Client,
    form: Form,
) -> Result {
    let wish = args.wish();
    let (into, originals) = (&wish.into, restore::select(source, folders, &wish).await?);
    let mut plan = restore::plan(source, originals, Scope::Folder, client, &wish).await?;
    plan.add_scripts(source, client, &wish).await?;
    let scripts = plan
        .scripts
        .keys()
        .map(|name| format!("the missing script \"{name}\" is restored, and is not active."));
    let is_empty = args.backup.from_backup && plan.folders.iter().all(|it| it.in_snapshot == 0);
    let earlier = is_empty.then(|| {
        "this restore point has no such messages. Choose one from before the loss with --at; \
         `dagctl backup history` lists them."
            .to_owned()
    });
    let notes: Vec<String> =
        plan.folders.iter().flat_map(FolderPlan::notes).chain(scripts).chain(earlier).collect();
    let noted: String = notes.iter().map(|note| format!("\nNote: {note}")).collect();
    if args.plan {
        let head = if args.backup.from_backup { "IN BACKUP" } else { "IN SNAPSHOT" };
        form.print(&plan.folders, |folders| show_plan(folders, head) + &noted)?;
        return planned(plan.changes(), &format!("Mailbox {into}"));
    }
    let progress = Progress::new(BYTES, plan.bytes(), form);
    let told = |bytes| progress.add(bytes);
    let done = Restore { source, client, address: into, told: &told }.run(&plan).await?;
    progress.end();
    let there: usize = plan.folders.iter().map(|folder| folder.there).sum();
    let there = done.already_there + there as u64;
    let mut answer = origin;
    answer["address"] = json!(into);
    answer["restored"] = json!(done.restored);
    answer["bytes"] = json!(done.bytes);
    answer["folders_made"] = json!(done.folders_made);
    answer["already_there"] = json!(there);
    answer["notes"] = json!(notes);
    form.print(&answer, |_| {
        let (restored, size, made) = (done.restored, bytes(done.bytes), done.folders_made);
        format!(
            "{into}: {restored} messages restored ({size}), {there} already present, {made} \
             folders created{noted}"
        )
    })?;
    complete_unless(done.problems)
}

fn complete_unless(problems: Vec<String>) -> Result {
    Failure::new(Exit::Failed, "Some messages cannot be restored.").if_any(problems)
}

fn show_plan(folders: &[FolderPlan], in_source: &str) -> String {
    let rows = folders.iter().map(|folder| {
        [
            folder.from.clone(),
            folder.destination(),
            folder.in_snapshot.to_string(),
            folder.there.to_string(),
            folder.messages.to_string(),
            bytes(folder.bytes),
        ]
    });
    table(["FROM", "TO", in_source, "THERE", "TO RESTORE", "SIZE"], rows)
}
