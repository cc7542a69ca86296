//! `holdfastd --read-data-dir`: hands the mail in a stopped node's data directory to `dagctl mail export`, which
//! cannot open a state itself. It listens nowhere: requests arrive on standard input, and it ends when that is closed.
//! `proto/holdfast/admin/v1/offline.proto` describes the exchange.

mod copies;

use std::fs;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bytes::Bytes;
use dag_api::admin::v1::offline_response::Item;
use dag_api::admin::v1::{OfflineMessage, OfflineRefusal, OfflineRequest, OfflineResponse};
use dag_api::mailbox::v1::MessageMeta;
use dag_api::pipe;
use dag_node::request::text::need_folder_id;
use dag_node::store::machine::{ReadFault, View};
use dag_types::{DatabaseId, MailboxId};
use mailbox::query;
use mailbox::response::Presence;
use mailbox_service::stored;
use storage::stopped::StoppedFault;

use self::copies::Copies;

/// Rows that are read at a time.
const PAGE: usize = 1_000;

/// The arguments that `dagctl` passes.
#[derive(Debug, clap::Args)]
pub struct OfflineArgs {
    /// Read this data directory for `dagctl mail export`, and do not run a node
    #[arg(long, hide = true, value_name = "DIR", requires = "scratch")]
    pub read_data_dir: Option<PathBuf>,
    /// A directory to create for temporary files; it is removed at the end
    #[arg(long, hide = true, value_name = "DIR", requires = "read_data_dir")]
    scratch: Option<PathBuf>,
    /// Directories of databases or copies that take precedence over those that are found
    #[arg(long, hide = true, value_name = "DIR", requires = "read_data_dir")]
    database_dir: Vec<PathBuf>,
}

/// Why an answer ends early.
#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error(transparent)]
    Pipe(#[from] io::Error),
    #[error(transparent)]
    Read(#[from] ReadFault),
    #[error(transparent)]
    Request(#[from] dag_api::BadMessage),
    #[error("it is listed but missing")]
    Missing,
}

/// Answers until `dagctl` closes the pipe.
pub fn run(args: &OfflineArgs) -> ExitCode {
    let (Some(root), Some(scratch)) = (&args.read_data_dir, &args.scratch) else {
        unreachable!("the command line requires both");
    };
    let made = fs::DirBuilder::new().mode(0o700).create(scratch);
    let served = made.and_then(|()| {
        let served = serve(root, &args.database_dir, scratch);
        fs::remove_dir_all(scratch).and(served)
    });
    match served {
        Err(error) if !matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe) => {
            eprintln!("holdfastd: {}: {error}", scratch.display());
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

fn serve(root: &Path, named: &[PathBuf], scratch: &Path) -> io::Result<()> {
    let (mut input, mut output) = (io::stdin().lock(), BufWriter::new(io::stdout().lock()));
    let (mut copies, inventory) = match Copies::open(root, named, scratch) {
        Ok(opened) => opened,
        Err(fault) => {
            let is_in_use = matches!(fault, StoppedFault::InUse(_));
            let check = if is_in_use { "node-stopped" } else { "data-directory" }.into();
            send(&mut output, Item::Refusal(OfflineRefusal { check, message: fault.to_string() }))?;
            return output.flush();
        }
    };
    let databases = inventory.databases.clone();
    send(&mut output, Item::Inventory(inventory))?;
    for known in databases {
        let listed = send_mailboxes(&mut copies, DatabaseId(known.database_id), &mut output);
        report(listed, &format!("cannot read the mailboxes of {}: ", known.name), &mut output)?;
    }
    loop {
        send(&mut output, Item::End(true))?;
        output.flush()?;
        let request: OfflineRequest = pipe::read(&mut input)?;
        let answered = answer(&mut copies, &request, &mut output);
        report(answered, "", &mut output)?;
    }
}

fn send(output: &mut impl Write, item: Item) -> io::Result<()> {
    pipe::write(output, &OfflineResponse { item: Some(item) })
}

/// What cannot be read is reported, and the export goes on with the rest.
fn report(result: Result<(), Fault>, prefix: &str, output: &mut impl Write) -> io::Result<()> {
    match result {
        Ok(()) => Ok(()),
        Err(Fault::Pipe(error)) => Err(error),
        Err(fault) => send(output, Item::Problem(format!("{prefix}{fault}"))),
    }
}

fn send_mailboxes(
    copies: &mut Copies,
    database: DatabaseId,
    output: &mut impl Write,
) -> Result<(), Fault> {
    let state = copies.state(database).map_err(ReadFault::from)?;
    let view = View(&*state);
    for mailbox in query::all_pages(|after| query::list_mailboxes(&view, after, PAGE)) {
        let id = mailbox?.id;
        let Some(mailbox) = stored::mailbox_with_id(view, database, id)? else { continue };
        match query::history(&view, id)?.presence() {
            Presence::Live => send(output, Item::Mailbox(mailbox))?,
            Presence::Deleted => send(output, Item::DeletedMailbox(mailbox))?,
            // A mailbox that was being moved here has only some of its rows.
            Presence::Absent => {}
        }
    }
    Ok(())
}

fn answer(
    copies: &mut Copies,
    request: &OfflineRequest,
    output: &mut impl Write,
) -> Result<(), Fault> {
    let database = DatabaseId(request.database_id);
    let mailbox = dag_api::convert::mailbox_id(&request.mailbox_id)?;
    let state = copies.state(database).map_err(ReadFault::from)?;
    let view = View(&*state);
    if request.manifest {
        return send_manifest(view, mailbox, output);
    }
    if request.item_id != 0 {
        return send_message(stored::item(view, database, mailbox, request.item_id)?, output);
    }
    if request.folder_id.is_empty() {
        let mut folders = stored::folders(view, mailbox)?.into_iter();
        return Ok(folders.try_for_each(|folder| send(output, Item::Folder(folder)))?);
    }
    let folder = (mailbox, need_folder_id(&request.folder_id)?);
    match request.uid {
        0 => send_list(view, database, folder, output),
        uid => send_message(stored::message(view, database, folder, uid)?, output),
    }
}

fn send_message(found: Option<(MessageMeta, Bytes)>, output: &mut impl Write) -> Result<(), Fault> {
    let (meta, content) = found.ok_or(Fault::Missing)?;
    Ok(send(output, Item::Message(OfflineMessage { meta: Some(meta), content }))?)
}

fn send_manifest(view: View<'_>, mailbox: MailboxId, output: &mut impl Write) -> Result<(), Fault> {
    let mut after = Bytes::new();
    loop {
        let page = stored::manifest_page(view, mailbox, &after)?;
        after = page.next_page_token.clone();
        send(output, Item::Manifest(page))?;
        if after.is_empty() {
            return Ok(());
        }
    }
}

fn send_list(
    view: View<'_>,
    database: DatabaseId,
    folder: (MailboxId, u32),
    output: &mut impl Write,
) -> Result<(), Fault> {
    for message in query::all_pages(|after| stored::outline(view, database, folder, after)) {
        send(output, Item::Listed(message?))?;
    }
    Ok(())
}
