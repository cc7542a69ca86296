//! One read-only view of a mailbox, wherever it is stored. Exports and restores of messages read through it.
//!
//! Content that the source has lost is reported as a failure for which [`Failure::is_damaged_message`] is true, and
//! the rest of the mailbox stays readable. Any other failure concerns the whole source.

use bytes::Bytes;
use dag_admin::failure::{Failure, Result};
use dag_admin::manifest::{Manifest, fetch_item};
use dag_admin::stopped_node::StoppedNode;
use dag_admin::{reader as live, snapshots};
use dag_client::v1::{Folder, Mailbox, MessageMeta};
use dag_client::{Client, Fetched};
use futures::stream::{self, LocalBoxStream, StreamExt as _};

use crate::saved::Saved;

/// The messages that are fetched concurrently from a snapshot.
const SNAPSHOT_FETCHES: usize = 8;

/// A mailbox that can be read.
#[derive(Clone, Copy)]
pub enum MailboxReader<'a> {
    /// In a running DAG.
    Live { client: &'a Client, address: &'a str },
    /// In a snapshot.
    Snapshot { reader: &'a snapshots::Reader, mailbox_id: &'a str },
    /// In the data directory of a stopped node.
    Stopped { node: &'a StoppedNode, mailbox: &'a Mailbox },
    /// At a restore point of a backup.
    Backup(&'a Saved<'a>),
}

impl<'a> MailboxReader<'a> {
    /// The mailbox's ID. A live mailbox is known only by its address.
    pub fn id(self) -> Option<String> {
        match self {
            Self::Live { .. } => None,
            Self::Snapshot { mailbox_id, .. } => Some(mailbox_id.to_owned()),
            Self::Stopped { mailbox, .. } => Some(mailbox.mailbox_id.clone()),
            Self::Backup(saved) => Some(saved.id().to_string()),
        }
    }

    /// The mailbox as the subject of an error message.
    pub fn title(self, address: &str) -> String {
        let place = match self {
            Self::Live { .. } => "",
            Self::Snapshot { .. } => ", in the snapshot,",
            Self::Stopped { .. } => ", in the data directory,",
            Self::Backup(_) => ", in the backup,",
        };
        format!("Mailbox {address}{place}")
    }

    /// Everything that the mailbox has besides its messages.
    pub async fn manifest(self) -> Result<Manifest> {
        match self {
            Self::Live { client, address } => Manifest::read(client, address).await,
            Self::Snapshot { reader, mailbox_id } => reader.manifest(mailbox_id).await,
            Self::Stopped { node, mailbox } => node.manifest(mailbox),
            Self::Backup(saved) => saved.manifest(),
        }
    }

    /// The messages of a folder, ascending by UID.
    pub async fn messages(self, folder: &Folder) -> Result<Vec<MessageMeta>> {
        match self {
            Self::Live { client, address } => live::list(client, address, folder).await,
            Self::Snapshot { reader, mailbox_id } => {
                reader.messages(mailbox_id, &folder.folder_id).await
            }
            Self::Stopped { node, mailbox } => node.messages(mailbox, folder),
            Self::Backup(saved) => saved.messages(folder),
        }
    }

    /// Each of these messages with its content, in the same order.
    pub fn fetch(
        self,
        folder: &'a Folder,
        messages: &'a [MessageMeta],
    ) -> LocalBoxStream<'a, Result<Fetched>> {
        let uids = stream::iter(messages).map(|message| message.uid);
        match self {
            Self::Live { client, address } => {
                live::fetch_all(client, address, folder, messages).boxed_local()
            }
            Self::Snapshot { reader, mailbox_id } => {
                let fetch = move |uid| reader.fetch(mailbox_id, &folder.folder_id, uid);
                uids.map(fetch).buffered(SNAPSHOT_FETCHES).boxed_local()
            }
            Self::Stopped { node, mailbox } => {
                uids.map(move |uid| node.fetch(mailbox, folder, uid)).boxed_local()
            }
            Self::Backup(saved) => {
                let fetched = |(content, message): (Result<Bytes>, &MessageMeta)| {
                    Ok(Fetched { message: message.clone(), content: content? })
                };
                saved.contents(messages).zip(stream::iter(messages)).map(fetched).boxed_local()
            }
        }
    }

    /// The content of a recoverable item. It is `None` if the item has left a live mailbox since it was listed.
    pub async fn item(self, number: u64) -> Result<Option<Bytes>> {
        Ok(Some(match self {
            Self::Live { client, address } => return fetch_item(client, address, number).await,
            Self::Snapshot { reader, mailbox_id } => {
                reader.fetch_item(mailbox_id, number).await?.content
            }
            Self::Stopped { node, mailbox } => node.item(mailbox, number)?.content,
            Self::Backup(saved) => saved.item(number).await?,
        }))
    }
}

/// Separates lost content, of which it returns the cause, from a failure of the whole source.
pub fn unless_lost<T>(read: Result<T>) -> Result<Result<T, String>, Failure> {
    match read {
        Err(failure) if failure.is_damaged_message() => Ok(Err(failure.why.join("; "))),
        read => read.map(Ok),
    }
}
