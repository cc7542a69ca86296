//! Reads mail from the data directory of a stopped node. `dagctl` does not contain the storage engine, so it runs the
//! `holdfastd` beside it as a child process and talks to it over pipes.

use std::cell::RefCell;
use std::io::{BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use dag_api::admin::v1::offline_response::Item;
use dag_api::admin::v1::{OfflineInventory, OfflineRefusal, OfflineRequest, OfflineResponse};
use dag_api::{Reason, pipe};
use dag_client::Fetched;
use dag_client::v1::{Folder, Mailbox, MessageMeta};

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
    /// The copies and lists that could not be read, or only in part.
    problems: RefCell<Vec<String>>,
    reader: RefCell<Reader>,
}

struct Reader {
    child: Child,
    output: Option<BufReader<ChildStdout>>,
    scratch: PathBuf,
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
        let mut reader = Reader { child, output, scratch };
        let inventory = match reader.next()? {
            Item::Inventory(inventory) => inventory,
            Item::Refusal(refusal) => return Err(refused(what, refusal)),
            _ => return Err(broken("an unexpected response")),
        };
        let mut problems = inventory.problems.clone();
        let mut mailboxes = Vec::new();
        let mut deleted = Vec::new();
        for item in reader.until_end()? {
            match item {
                Item::Problem(problem) => problems.push(problem),
                Item::Mailbox(mailbox) => mailboxes.push(mailbox),
                Item::DeletedMailbox(mailbox) => deleted.push(mailbox),
                _ => return Err(broken("expected a mailbox")),
            }
        }
        Ok(Self {
            inventory,
            mailboxes,
            deleted,
            problems: RefCell::new(problems),
            reader: RefCell::new(reader),
        })
    }

    /// The folders of a mailbox.
    pub fn folders(&self, mailbox: &Mailbox) -> Result<Vec<Folder>> {
        let folder = |item| match item {
            Item::Folder(folder) => Ok(folder),
            _ => Err(broken("expected a folder")),
        };
        self.list(mailbox, OfflineRequest::default(), "")?.into_iter().map(folder).collect()
    }

    /// The messages of a folder, ascending by UID. They have only what the folder's own rows contain.
    pub fn messages(&self, mailbox: &Mailbox, folder: &Folder) -> Result<Vec<MessageMeta>> {
        let request = OfflineRequest { folder_id: folder.folder_id.clone(), ..Default::default() };
        let message = |item| match item {
            Item::Listed(message) => Ok(message),
            _ => Err(broken("expected a list of messages")),
        };
        let part = format!(", folder {}", folder.display_name);
        self.list(mailbox, request, &part)?.into_iter().map(message).collect()
    }

    /// A message with its content.
    pub fn fetch(&self, mailbox: &Mailbox, folder: &Folder, uid: u32) -> Result<Fetched> {
        let folder_id = folder.folder_id.clone();
        self.fetch_with(mailbox, OfflineRequest { folder_id, uid, ..OfflineRequest::default() })
    }

    /// A recoverable item with its content.
    pub fn item(&self, mailbox: &Mailbox, item_id: u64) -> Result<Fetched> {
        self.fetch_with(mailbox, OfflineRequest { item_id, ..OfflineRequest::default() })
    }

    /// The manifest of a mailbox.
    pub fn manifest(&self, mailbox: &Mailbox) -> Result<Manifest> {
        let mut rows = Vec::new();
        for item in self.ask(mailbox, OfflineRequest { manifest: true, ..Default::default() })? {
            match item {
                Item::Manifest(page) => {
                    rows.extend(page.rows.into_iter().map(|it| (it.key, it.value)))
                }
                Item::Problem(problem) => return Err(Failure::damaged(problem)),
                _ => return Err(broken("expected a manifest")),
            }
        }
        Manifest::of_rows(rows).map_err(|failure| Failure::damaged(failure.why.join("; ")))
    }

    /// The copies and lists that could not be read so far.
    pub fn problems(&self) -> Vec<String> {
        self.problems.borrow().clone()
    }

    fn fetch_with(&self, mailbox: &Mailbox, request: OfflineRequest) -> Result<Fetched> {
        match self.ask(mailbox, request)?.pop() {
            Some(Item::Message(sent)) => {
                Ok(Fetched { message: sent.meta.unwrap_or_default(), content: sent.content })
            }
            Some(Item::Problem(problem)) => Err(Failure::damaged(problem)),
            _ => Err(broken("expected a message")),
        }
    }

    /// The readable start of a list. Why it ends early is added to the problems.
    fn list(&self, mailbox: &Mailbox, request: OfflineRequest, part: &str) -> Result<Vec<Item>> {
        let mut items = self.ask(mailbox, request)?;
        if let Some(Item::Problem(why)) = items.pop_if(|item| matches!(item, Item::Problem(_))) {
            let name = name_of(mailbox);
            self.problems.borrow_mut().push(format!("{name}{part}: cannot read its list: {why}"));
        }
        Ok(items)
    }

    fn ask(&self, mailbox: &Mailbox, request: OfflineRequest) -> Result<Vec<Item>> {
        let request = OfflineRequest {
            database_id: mailbox.database_id,
            mailbox_id: mailbox.mailbox_id.clone(),
            ..request
        };
        let mut reader = self.reader.borrow_mut();
        let input = reader.child.stdin.as_mut().expect("it is open until the reader is dropped");
        pipe::write(input, &request).and_then(|()| input.flush()).map_err(broken)?;
        reader.until_end()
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

    fn until_end(&mut self) -> Result<Vec<Item>> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Item::End(_) => return Ok(items),
                item => items.push(item),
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
