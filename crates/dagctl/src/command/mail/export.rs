//! `dagctl mail export`: a folder or a whole mailbox into files, as it is now or as it was.

mod dovecot;
mod manifest;
pub mod offline;
pub mod saved;
mod staging;

use std::cell::RefCell;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::ops::AddAssign;
use std::path::{Path, PathBuf};

use backup_restore::reader::{MailboxReader, unless_lost};
use dag_admin::connect::{cannot, connect};
use dag_admin::folders::path;
use dag_admin::manifest::RECOVERABLE_FILE;
use dag_admin::reader;
use dag_admin::snapshots::Reader;
use dag_client::v1::Folder;
use futures::StreamExt as _;
use mail_import::files::INDEX_ENDING;
use serde::{Deserialize, Serialize};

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

/// Writes one mailbox into files.
struct Exporter<'a> {
    source: MailboxReader<'a>,
    /// What the source has lost, each with its cause.
    problems: RefCell<Vec<String>>,
}

/// What was written.
#[derive(Debug, Default, Clone, Copy, Serialize, Deserialize)]
struct Count {
    messages: u64,
    bytes: u64,
    recoverable: u64,
}

impl AddAssign for Count {
    fn add_assign(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
        self.recoverable += other.recoverable;
    }
}

/// The result of any export. `S` has the further fields of its source.
#[derive(Debug, Serialize)]
struct Exported<S> {
    #[serde(flatten)]
    count: Count,
    into: PathBuf,
    #[serde(flatten)]
    source: S,
    notes: Vec<String>,
    /// What could not be read.
    problems: Vec<String>,
}

impl<S: Serialize> Exported<S> {
    /// Shows the result for the mailboxes with these names, followed by the lines that describe the source. `next` is
    /// the command that helps if the export is incomplete.
    fn conclude(self, names: &[&str], of_source: Vec<String>, next: &str, form: Form) -> Result {
        let whose = match names {
            [one] => (*one).to_owned(),
            all => format!("{} mailboxes", all.len()),
        };
        let Count { messages, bytes: size, recoverable } = self.count;
        let into = self.into.display();
        let mut lines = vec![format!("{messages} messages ({}) of {whose} in {into}", bytes(size))];
        lines.extend(of_source);
        if recoverable > 0 {
            lines.push(format!(
                "Also exported, in {RECOVERABLE_FILE}: {recoverable} recoverable items."
            ));
        }
        lines.extend(self.notes.iter().map(|it| format!("Note: {}.", it.trim_end_matches('.'))));
        form.print(&self, |_| lines.join("\n"))?;
        Failure::new(Exit::Failed, "The export is incomplete.").next(next).if_any(self.problems)
    }
}

/// Carries the command out.
pub async fn run(args: &ExportArgs, admin: &Admin, form: Form) -> Result {
    check_is_free(&args.into)?;
    let address = args.address.as_str();
    let ((count, problems), next) = match &args.from_snapshot {
        Some(id) => {
            let reader = &Reader::open(admin, id).await?;
            let (mailbox, folders) = reader.folders(address).await?;
            let source = MailboxReader::Snapshot { reader, mailbox_id: &mailbox.mailbox_id };
            (args.export(source, &folders, &args.into, false).await?, "dagctl snapshot list")
        }
        None => {
            let client = &connect(admin).await?;
            let folders = client.folders(address).await;
            let folders = folders.map_err(cannot(format!("read mailbox {address}")))?;
            let source = MailboxReader::Live { client, address };
            (args.export(source, &folders, &args.into, false).await?, "dagctl mail repair --plan")
        }
    };
    let into = args.into.clone();
    let exported = Exported { count, into, source: (), notes: Vec::new(), problems };
    exported.conclude(&[address], Vec::new(), next, form)
}

impl ExportArgs {
    /// Exports the wanted folders of one mailbox, which are all of them if it is one of several. Also returns what the
    /// source has lost.
    async fn export(
        &self,
        source: MailboxReader<'_>,
        folders: &[Folder],
        into: &Path,
        is_one_of_several: bool,
    ) -> Result<(Count, Vec<String>)> {
        let exporter = Exporter { source, problems: RefCell::default() };
        let count = if self.all_folders || is_one_of_several {
            exporter.export_all(folders, into, self.form).await?
        } else {
            let wanted = self.folder.as_deref().unwrap_or("INBOX");
            let folder = reader::named(folders, wanted, &source.title(&self.address))?;
            exporter.export(folder, into, self.form).await?
        };
        Ok((count, exporter.problems.into_inner()))
    }
}

fn check_is_free(into: &Path) -> Result {
    if !into.exists() {
        return Ok(());
    }
    Err(Failure::new(Exit::Failed, format!("Cannot export into {}.", into.display()))
        .why("it already exists and will not be overwritten"))
}

impl Exporter<'_> {
    /// Notes a part that the source has lost, so that the export continues without it.
    fn unless_lost<T>(&self, part: impl Display, read: Result<T>) -> Result<Option<T>> {
        let note = |why| self.problems.borrow_mut().push(format!("{part}: {why}"));
        Ok(unless_lost(read)?.map_err(note).ok())
    }

    async fn export(&self, folder: &Folder, into: &Path, kind: ExportForm) -> Result<Count> {
        let mut target = Target::make(into, kind)?;
        let mut count = Count::default();
        let messages = self.source.messages(folder).await?;
        let mut fetched = self.source.fetch(folder, &messages);
        let mut uids = messages.iter().map(|message| message.uid);
        while let Some((read, uid)) = fetched.next().await.zip(uids.next()) {
            let part = format_args!("folder {}, UID {uid}", folder.display_name);
            if let Some(message) = self.unless_lost(part, read)? {
                count.messages += 1;
                count.bytes += message.content.len() as u64;
                target.put(&message)?;
            }
        }
        target.end()?;
        Ok(count)
    }

    async fn export_all(&self, folders: &[Folder], top: &Path, kind: ExportForm) -> Result<Count> {
        if kind == ExportForm::Dovecot {
            return self.export_home(top).await;
        }
        let manifest = self.unless_lost("its manifest", self.source.manifest().await)?;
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
            let count = self.export(folder, &into, kind).await?;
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
            all += count;
        }
        index.flush()?;
        if let Some(manifest) = &manifest {
            all.recoverable = self.export_manifest(manifest, top).await?;
        }
        Ok(all)
    }
}
