//! Mail as a backup repository has it. Nothing here needs a DAG.

pub mod replay;
pub(crate) mod rows;
pub mod selection;
pub mod timeline;

use backup::{Point, Repository, SavedMailbox};
use bytes::Bytes;
use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};
use dag_admin::manifest::Manifest;
use dag_client::v1::{Folder, MessageMeta};
use dag_types::MailboxId;
use futures::{Stream, StreamExt as _};
use mailbox::{Fault, keys};

use crate::repository::cannot_use;
use rows::Rows;

/// One mailbox of a repository.
pub struct Saved<'a> {
    repository: &'a Repository,
    mailbox: SavedMailbox,
}

impl<'a> Saved<'a> {
    /// Reads and verifies its rows at a restore point.
    pub async fn open(
        repository: &'a Repository,
        point: &Point,
        id: MailboxId,
    ) -> Result<Self, backup::Error> {
        Ok(Self { repository, mailbox: repository.mailbox(point, id).await? })
    }

    /// Its id, which a restore keeps.
    pub fn id(&self) -> MailboxId {
        self.mailbox.entry.mailbox.id
    }

    fn rows(&self) -> Rows<'_> {
        Rows { view: &self.mailbox.view, id: self.id() }
    }

    /// Its folders.
    pub fn folders(&self) -> Result<Vec<Folder>> {
        self.rows().folders().map_err(inconsistent(self.id()))
    }

    /// Its manifest.
    pub fn manifest(&self) -> Result<Manifest> {
        Manifest::of_view(&self.mailbox.view, self.id())
    }

    /// The verified content of a recoverable item.
    pub async fn item(&self, number: u64) -> Result<Bytes> {
        let item =
            self.rows().item(&keys::item(self.id(), number)).map_err(inconsistent(self.id()))?;
        let messages: Vec<MessageMeta> = item.into_iter().map(|(.., message)| message).collect();
        let content = std::pin::pin!(self.contents(&messages)).next().await;
        content.unwrap_or_else(|| Err(Failure::damaged("the backup does not have it")))
    }

    /// The messages of one of its folders, ascending by UID.
    pub fn messages(&self, folder: &Folder) -> Result<Vec<MessageMeta>> {
        self.rows().messages(rows::number(folder)).map_err(inconsistent(self.id()))
    }

    /// The verified content of each message in turn. One that the repository has lost is [`Failure::damaged`].
    pub fn contents(&self, messages: &[MessageMeta]) -> impl Stream<Item = Result<Bytes>> + use<> {
        let bodies =
            self.repository.bodies(&self.mailbox.bodies, messages.iter().map(rows::digest));
        bodies.map(|body| match body.content {
            Ok(content) => Ok(content),
            Err(error) if error.is_damage() => Err(Failure::damaged(error)),
            Err(error) => Err(cannot_use("read messages from the backup")(error)),
        })
    }
}

/// Whether an error concerns only the mailbox that was being read, so that a command can continue with the others.
pub fn is_of_mailbox(error: &backup::Error) -> bool {
    use backup::Error::{Erased, UnknownMailbox, Unprotected};
    error.is_damage() || matches!(error, Erased(_) | UnknownMailbox { .. } | Unprotected { .. })
}

/// What the reader has found wrong with the repository, including damage that it has worked around.
pub fn warnings(repository: &Repository) -> Vec<String> {
    let problems = repository.problems(0).into_iter().filter(|it| !repository.has_expired(it));
    problems.map(|problem| problem.to_string()).collect()
}

/// A time with all the digits that `--at` needs to select its restore point. Rounding it would promise too much, or
/// select an earlier point.
pub fn exact(time: jiff::Timestamp) -> String {
    format!("{time:.3}")
}

/// For rows that match their digest and still contradict each other.
fn inconsistent(id: MailboxId) -> impl FnOnce(Fault) -> Failure {
    move |fault| {
        let why = match fault {
            Fault::DamagedRecord { key, detail } => format!("row {key} is invalid: {detail}"),
            fault => fault.to_string(),
        };
        Failure::new(Exit::Failed, format!("Cannot read mailbox {id} from the backup."))
            .why(why)
            .why("choose another restore point with --at")
    }
}
