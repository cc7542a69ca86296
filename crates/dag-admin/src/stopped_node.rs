//! Reads mail from the data directory of a stopped node. `dagctl` does not contain the storage engine, so it runs the
//! `holdfastd` beside it as a child process and talks to it over pipes.

use std::cell::RefCell;
use std::io::{BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use bytes::Bytes;
use dag_api::admin::v1::offline_response::Item;
use dag_api::admin::v1::{OfflineInventory, OfflineRefusal, OfflineRequest, OfflineResponse};
use dag_api::{Reason, pipe};
use dag_client::Fetched;
use dag_client::v1::{Folder, Mailbox};

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::manifest::Manifest;

/// A data directory that is open for reading.
pub struct StoppedNode {
    /// What it contains.
    pub inventory: OfflineInventory,
    /// Its mailboxes, apart from deleted ones. One that was being moved may appear for both databases.
    pub mailboxes: Vec<Mailbox>,
    /// The deleted ones that still have their mail.
    pub deleted: Vec<Mailbox>,
    reader: RefCell<Reader>,
}

struct Reader {
    child: Child,
    output: Option<BufReader<ChildStdout>>,
    scratch: PathBuf,
    /// What was skipped so far.
    problems: Vec<String>,
}

impl StoppedNode {
    /// Opens it. Temporary files go into a new directory in `scratch_in`.
    pub fn open(
        program: &Path,
        root: &Path,
        databases: &[PathBuf],
        scratch_in: &Path,
    ) -> Result<Self> {
        let what = format!("Cannot read the data directory {}.", root.display());
        let scratch = scratch_in.join(format!(".holdfast-export-{}", uuid::Uuid::new_v4()));
        let mut command = Command::new(program);
        command.arg("--read-data-dir").arg(root).arg("--scratch").arg(&scratch);
        for folder in databases {
            command.arg("--database-dir").arg(folder);
        }
        // In a group of its own it outlives Ctrl-C long enough to remove the temporary files.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut child = command.spawn().map_err(|error| {
            Failure::new(Exit::Failed, &what)
                .why(format!("cannot run {}: {error}", program.display()))
                .why("this needs holdfastd in the same directory as dagctl")
        })?;
        let output = child.stdout.take().map(BufReader::new);
        let mut reader = Reader { child, output, scratch, problems: Vec::new() };
        let inventory = match reader.next()? {
            Item::Inventory(inventory) => inventory,
            Item::Refusal(refusal) => return Err(refused(what, refusal)),
            _ => return Err(broken("an unexpected response")),
        };
        reader.problems.clone_from(&inventory.problems);
        let (mut mailboxes, mut deleted) = (Vec::new(), Vec::new());
        reader.until_end("", |item| {
            match item {
                Item::Mailbox(mailbox) => mailboxes.push(mailbox),
                Item::DeletedMailbox(mailbox) => deleted.push(mailbox),
                _ => return Err(broken("expected a mailbox")),
            }
            Ok(())
        })?;
        Ok(Self { inventory, mailboxes, deleted, reader: RefCell::new(reader) })
    }

    /// The folders of a mailbox.
    pub fn folders(&self, mailbox: &Mailbox) -> Result<Vec<Folder>> {
        let mut folders = Vec::new();
        self.ask(mailbox, OfflineRequest::default(), "", |item| {
            let Item::Folder(folder) = item else { return Err(broken("expected a folder")) };
            folders.push(folder);
            Ok(())
        })?;
        Ok(folders)
    }

    /// Hands over the messages of a folder, ascending by UID.
    pub fn fetch_all(
        &self,
        mailbox: &Mailbox,
        folder: &Folder,
        mut take: impl FnMut(Fetched) -> Result,
    ) -> Result {
        let request = OfflineRequest { folder_id: folder.folder_id.clone(), ..Default::default() };
        self.ask(mailbox, request, &format!(", folder {}", folder.display_name), |item| {
            let Item::Message(sent) = item else { return Err(broken("expected a message")) };
            take(Fetched { message: sent.meta.unwrap_or_default(), content: sent.content })
        })
    }

    /// The manifest of a mailbox. If it cannot be read, that is among the problems.
    pub fn manifest(&self, mailbox: &Mailbox) -> Result<Option<Manifest>> {
        let (mut rows, mut is_whole) = (Vec::new(), false);
        let request = OfflineRequest { manifest: true, ..OfflineRequest::default() };
        self.ask(mailbox, request, ", its manifest", |item| {
            let Item::Manifest(page) = item else { return Err(broken("expected a manifest")) };
            is_whole = page.next_page_token.is_empty();
            rows.extend(page.rows.into_iter().map(|row| (row.key, row.value)));
            Ok(())
        })?;
        let manifest = is_whole.then(|| Manifest::of_rows(rows)).transpose();
        Ok(manifest.unwrap_or_else(|failure| {
            let problem = format!("{}, its manifest: {}", name_of(mailbox), failure.why.join("; "));
            self.reader.borrow_mut().problems.push(problem);
            None
        }))
    }

    /// The content of a recoverable item. If it cannot be read, that is among the problems.
    pub fn item(&self, mailbox: &Mailbox, item_id: u64) -> Result<Option<Bytes>> {
        let mut content = None;
        self.ask(mailbox, OfflineRequest { item_id, ..OfflineRequest::default() }, "", |item| {
            let Item::Message(sent) = item else { return Err(broken("expected a message")) };
            content = Some(sent.content);
            Ok(())
        })?;
        Ok(content)
    }

    /// Everything that could not be read so far.
    pub fn problems(&self) -> Vec<String> {
        self.reader.borrow().problems.clone()
    }

    fn ask(
        &self,
        mailbox: &Mailbox,
        request: OfflineRequest,
        part: &str,
        take: impl FnMut(Item) -> Result,
    ) -> Result {
        let request = OfflineRequest {
            database_id: mailbox.database_id,
            mailbox_id: mailbox.mailbox_id.clone(),
            ..request
        };
        let mut reader = self.reader.borrow_mut();
        let input = reader.child.stdin.as_mut().expect("it is open until the reader is dropped");
        pipe::write(input, &request).and_then(|()| input.flush()).map_err(broken)?;
        reader.until_end(&format!("{}{part}: ", name_of(mailbox)), take)
    }
}

/// The first address of a mailbox, or else its ID.
pub fn name_of(mailbox: &Mailbox) -> &str {
    mailbox.addresses.first().unwrap_or(&mailbox.mailbox_id)
}

impl Reader {
    fn next(&mut self) -> Result<Item> {
        let output = self.output.as_mut().expect("it is open until the reader is dropped");
        let response: OfflineResponse = pipe::read(output).map_err(broken)?;
        response.item.ok_or_else(|| broken("an unknown response"))
    }

    fn until_end(&mut self, about: &str, mut take: impl FnMut(Item) -> Result) -> Result {
        loop {
            match self.next()? {
                Item::End(_) => return Ok(()),
                Item::Problem(problem) => self.problems.push(format!("{about}{problem}")),
                item => take(item)?,
            }
        }
    }
}

impl Drop for Reader {
    /// The child ends when both pipes are closed. If it crashed, its temporary files are still there.
    fn drop(&mut self) {
        self.output = None;
        drop(self.child.wait());
        drop(std::fs::remove_dir_all(&self.scratch));
    }
}

fn broken(why: impl ToString) -> Failure {
    Failure::new(Exit::Failed, "Cannot finish reading the data directory.")
        .why(format!("holdfastd stopped answering: {}", why.to_string()))
        .next("holdfastd --version    (it must be the same release as dagctl)")
}

fn refused(what: String, OfflineRefusal { check, message }: OfflineRefusal) -> Failure {
    let next = match check.as_str() {
        "node-stopped" => "systemctl stop holdfastd    (or export without --from-data-dir)",
        _ => "dagctl help mail export    (the directory is `root` in holdfast.toml)",
    };
    let failure = Failure::new(Exit::Refused, what).why(format!("{check}: {message}")).next(next);
    Failure { reason: Some(Reason::CheckFailed.as_str()), check: Some(check), ..failure }
}
