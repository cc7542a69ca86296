//! `dagctl mail export`: a folder or a whole mailbox into files, as it is now or as it was.

mod dovecot;
mod manifest;
pub mod offline;
pub mod saved;
mod staging;

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use backup_restore::saved::Saved;
use dag_admin::connect::{cannot, connect};
use dag_admin::folders::path;
use dag_admin::reader;
use dag_admin::snapshots::Reader;
use dag_admin::stopped_node::StoppedNode;
use dag_client::v1::{Folder, Mailbox};
use dag_client::{Client, Fetched};
use futures::TryStreamExt as _;
use mail_import::files::INDEX_ENDING;

use crate::admin::Admin;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::mail::export::{ExportForm, Target};
use crate::mail::places;
use crate::output::{Form, bytes};
use crate::repository::FromBackupArgs;

/// What goes where.
#[derive(Debug, clap::Args)]
pub struct ExportArgs {
    /// Address of the mailbox. With --from-data-dir or --from-backup, `all` exports every folder of
    /// every mailbox. With --from-backup, `@example.org` does so for one domain
    address: String,
    /// Directory to create, or file for a single mbox. It must not exist yet
    into: PathBuf,
    /// Folder to export [default: INBOX]
    #[arg(long, conflicts_with = "all_folders")]
    folder: Option<String>,
    /// Export every folder, each to its own path under INTO, with the addresses, settings, rights
    /// and recoverable items of the mailbox
    #[arg(long, required_if_eq("form", "dovecot"))]
    all_folders: bool,
    /// Export format
    #[arg(long, value_enum, default_value_t)]
    form: ExportForm,
    /// Export from this snapshot instead of the live mailbox. Takes a snapshot ID or a unique
    /// prefix of it
    #[arg(long, value_name = "ID", conflicts_with_all = ["from_backup", "at", "trust_until"])]
    from_snapshot: Option<String>,
    #[command(flatten)]
    pub backup: FromBackupArgs,
    /// Export from the data directory of a stopped node. This needs no running DAG and does not
    /// change the directory
    #[arg(long, value_name = "DIR",
        conflicts_with_all = ["from_snapshot", "from_backup", "at", "trust_until"])]
    pub from_data_dir: Option<PathBuf>,
    /// With --from-data-dir: the directory of a database that is no longer at the path that
    /// `db move-path` gave it, or of one particular copy. Can be repeated
    #[arg(long, value_name = "DIR", requires = "from_data_dir")]
    database_dir: Vec<PathBuf>,
}

/// Where it is read from.
enum Source<'a> {
    Mailbox { client: Box<Client>, problems: &'a Problems },
    Snapshot { reader: Box<Reader>, mailbox_id: String, problems: &'a Problems },
    Stopped { node: &'a StoppedNode, mailbox: &'a Mailbox },
    Backup { saved: &'a Saved<'a>, problems: &'a Problems },
}

/// The messages that were left out, each with its cause.
type Problems = RefCell<Vec<String>>;

/// What was written.
#[derive(Debug, Default, Clone, Copy)]
struct Count {
    messages: u64,
    bytes: u64,
    recoverable: u64,
}

/// Carries the command out.
pub async fn run(args: &ExportArgs, admin: &Admin, form: Form) -> Result {
    check_is_free(&args.into)?;
    let problems = Problems::default();
    let (source, folders) = open(args, admin, &problems).await?;
    let Count { messages, bytes: size, recoverable } =
        source.export_wanted(args, &folders, &args.into).await?;
    let problems = problems.take();
    let answer = serde_json::json!({
        "messages": messages, "bytes": size, "into": args.into, "problems": problems,
        "recoverable": recoverable,
    });
    form.print(&answer, |_| {
        let into = args.into.display();
        let line = format!("{messages} messages ({}) of {} in {into}", bytes(size), args.address);
        manifest::recoverable_note(recoverable)
            .into_iter()
            .fold(line, |line, note| line + "\n" + &note)
    })?;
    if problems.is_empty() {
        return Ok(());
    }
    let next = match args.from_snapshot {
        Some(_) => "dagctl snapshot list",
        None => "dagctl mail repair --plan",
    };
    Err(Failure {
        why: problems,
        ..Failure::new(Exit::Failed, "The export is incomplete.").next(next)
    })
}

fn check_is_free(into: &Path) -> Result {
    if !into.exists() {
        return Ok(());
    }
    Err(Failure::new(Exit::Failed, format!("Cannot export into {}.", into.display()))
        .why("it already exists and will not be overwritten"))
}

async fn open<'a>(
    args: &ExportArgs,
    admin: &Admin,
    problems: &'a Problems,
) -> Result<(Source<'a>, Vec<Folder>)> {
    if let Some(id) = &args.from_snapshot {
        let reader = Reader::open(admin, id).await?;
        let (mailbox, folders) = reader.folders(&args.address).await?;
        return Ok((
            Source::Snapshot { reader: Box::new(reader), mailbox_id: mailbox.mailbox_id, problems },
            folders,
        ));
    }
    let client = connect(admin).await?;
    let folders = client
        .folders(args.address.as_str())
        .await
        .map_err(cannot(format!("read mailbox {}", args.address)))?;
    Ok((Source::Mailbox { client: Box::new(client), problems }, folders))
}

impl Source<'_> {
    /// Whose folders it has.
    fn name(&self, address: &str) -> String {
        match self {
            Self::Mailbox { .. } => format!("Mailbox {address}"),
            Self::Snapshot { .. } => format!("Mailbox {address}, in the snapshot,"),
            Self::Stopped { .. } => format!("Mailbox {address}, in the data directory,"),
            Self::Backup { .. } => format!("Mailbox {address}, in the backup,"),
        }
    }

    /// Exports the folder that the arguments name, or all folders.
    async fn export_wanted(
        &self,
        args: &ExportArgs,
        folders: &[Folder],
        into: &Path,
    ) -> Result<Count> {
        if args.all_folders {
            return self.export_all(&args.address, folders, into, args.form).await;
        }
        let wanted = args.folder.as_deref().unwrap_or("INBOX");
        let folder = reader::named(folders, wanted, &self.name(&args.address))?;
        self.export(&args.address, folder, into, args.form).await
    }

    async fn export(
        &self,
        address: &str,
        folder: &Folder,
        into: &Path,
        kind: ExportForm,
    ) -> Result<Count> {
        let mut target = Target::make(into, kind)?;
        let mut count = Count::default();
        let mut take = |fetched: Fetched| {
            count.messages += 1;
            count.bytes += fetched.content.len() as u64;
            target.put(&fetched)
        };
        let left_out = |problems: &Problems, uid: u32, why: String| {
            problems.borrow_mut().push(format!("folder {}, UID {uid}: {why}", folder.display_name));
        };
        let mut take_unless_damaged = |problems, uid, fetched: Result<Fetched>| match fetched {
            Err(failure) if failure.is_damaged_message() => {
                left_out(problems, uid, failure.why.join("; "));
                Ok(())
            }
            fetched => take(fetched?),
        };
        match self {
            Self::Mailbox { client, problems } => {
                let messages = reader::list(client, address, folder).await?;
                let take = |uid, fetched| take_unless_damaged(problems, uid, fetched);
                reader::fetch_all(client, address, folder, &messages, take).await?;
            }
            Self::Snapshot { reader, mailbox_id, problems } => {
                let folder = &folder.folder_id;
                for message in reader.messages(mailbox_id, folder).await? {
                    let fetched = reader.fetch(mailbox_id, folder, message.uid).await;
                    take_unless_damaged(problems, message.uid, fetched)?;
                }
            }
            Self::Stopped { node, mailbox } => node.fetch_all(mailbox, folder, take)?,
            Self::Backup { saved, problems } => {
                let messages = saved.messages(folder)?;
                let (mut contents, mut messages) =
                    (saved.contents(&messages), messages.into_iter());
                while let Some((content, message)) = contents.try_next().await?.zip(messages.next())
                {
                    match content {
                        Ok(content) => take(Fetched { message, content })?,
                        Err(why) => left_out(problems, message.uid, why),
                    }
                }
            }
        }
        target.end()?;
        Ok(count)
    }

    async fn export_all(
        &self,
        address: &str,
        folders: &[Folder],
        top: &Path,
        kind: ExportForm,
    ) -> Result<Count> {
        if kind == ExportForm::Dovecot {
            return self.export_home(address, top).await;
        }
        let manifest = self.manifest(address).await?;
        fs::create_dir_all(top)?;
        let index = top.join(format!("folders{INDEX_ENDING}"));
        let mut index = BufWriter::new(File::create_new(index)?);
        let mut all = Count::default();
        for folder in folders {
            let mut place = places::place(folder, folders);
            if kind == ExportForm::Mbox {
                place.as_mut_os_string().push(".mbox");
            }
            let into = top.join(&place);
            if let Some(above) = into.parent() {
                fs::create_dir_all(above)?;
            }
            let count = self.export(address, folder, &into, kind).await?;
            let line = serde_json::json!({
                "path": path(folder, folders),
                "place": place,
                "folder_id": folder.folder_id,
                "special_use": folder.special_use().as_str_name(),
                "subscribed": folder.subscribed,
                "uid_validity": folder.uid_validity,
                "uid_next": folder.uid_next,
                "highest_modseq": folder.highest_modseq,
                "messages": count.messages,
                "bytes": count.bytes,
                "has_manifest": manifest.is_some(),
            });
            writeln!(index, "{line}")?;
            all.messages += count.messages;
            all.bytes += count.bytes;
        }
        index.flush()?;
        if let Some(manifest) = &manifest {
            all.recoverable = self.export_manifest(address, manifest, top).await?;
        }
        Ok(all)
    }
}
