//! The saved rows of a mailbox as the folders and messages that a node would report.

use dag_admin::rights::Rights;
use dag_api::convert::timestamp;
use dag_client::v1::{Envelope, Folder, MessageMeta};
use dag_types::{MailboxId, Millis};
use mailbox::keys::{self, BodyDigest, table};
use mailbox::map_view::MapView;
use mailbox::query::{self, MessageFilter};
use mailbox::{Fault, limits};
use prost::Message as _;

const PAGE: usize = 10_000;

/// The rows of one mailbox at one restore point.
#[derive(Clone, Copy)]
pub struct Rows<'a> {
    /// They may be none, if the mailbox does not exist.
    pub view: &'a MapView,
    /// Whose they are.
    pub id: MailboxId,
}

impl Rows<'_> {
    /// Its folders.
    pub fn folders(self) -> Result<Vec<Folder>, Fault> {
        let most = limits::FOLDERS_PER_MAILBOX.max as usize;
        let folders = query::list_folders(self.view, self.id, None, most)?.items;
        Ok(folders.into_iter().map(api_folder).collect())
    }

    /// The rights on a folder.
    pub fn rights(self, folder: u32) -> Result<Rights, Fault> {
        query::rights_table(self.view, self.id, folder).map(Rights::of)
    }

    /// The messages of a folder, ascending by UID.
    pub fn messages(self, folder: u32) -> Result<Vec<MessageMeta>, Fault> {
        let (mut all, mut after, filter) = (Vec::new(), None, MessageFilter::default());
        loop {
            let page = query::list_messages(self.view, self.id, folder, &filter, after, PAGE)?;
            for message in page.items {
                all.push(self.describe(message)?);
            }
            after = page.next;
            if after.is_none() {
                return Ok(all);
            }
        }
    }

    /// One message. A deleted folder keeps its rows until a sweep, so the caller checks that the folder exists.
    pub fn message(self, folder: u32, uid: u32) -> Result<Option<MessageMeta>, Fault> {
        let message = query::get_message(self.view, self.id, folder, uid)?;
        message.map(|message| self.describe(message)).transpose()
    }

    /// The recoverable item under this key: when it was expunged, its folder, and the message as it was there.
    pub fn item(self, key: &[u8]) -> Result<Option<(Millis, u32, MessageMeta)>, Fault> {
        let number = key.last_chunk().copied().map_or(0, u64::from_be_bytes);
        let Some((folder, message)) = query::get_item(self.view, self.id, number)? else {
            return Ok(None);
        };
        Ok(Some((message.saved, folder, self.describe(message)?)))
    }

    /// Whether the mailbox is deleted; nothing if it does not exist.
    pub fn is_deleted(self) -> Result<Option<bool>, Fault> {
        Ok(query::get_mailbox(self.view, self.id)?.map(|mailbox| mailbox.deleted.is_some()))
    }

    fn describe(self, message: query::Message) -> Result<MessageMeta, Fault> {
        let missing = || damaged(&keys::email(self.id, message.email_id), "it is missing");
        let email = query::get_email(self.view, self.id, message.email_id)?.ok_or_else(missing)?;
        let (origin, number) = email.origin.unwrap_or((self.id, email.id));
        Ok(MessageMeta {
            uid: message.uid,
            system_flags: message.system_flags,
            keywords: message.keywords.iter().map(|it| it.to_ascii_lowercase()).collect(),
            spelled_keywords: message.keywords,
            size: message.size,
            email_id: format!("{origin}-{number}"),
            internal_date: Some(timestamp(email.internal_date)),
            blake3: email.digest.to_vec().into(),
            delivery_id: mailbox::delivery_id::as_given(&email.delivery_id).to_owned(),
            envelope_from: email.sender,
            envelope: Envelope::decode(email.envelope).ok().map(headline),
            ..MessageMeta::default()
        })
    }
}

/// The hash of a message that [`Rows`] has described.
pub fn digest(message: &MessageMeta) -> BodyDigest {
    message.blake3[..].try_into().expect("it was made from a digest")
}

/// The number of a folder that [`Rows`] has described.
pub fn number(folder: &Folder) -> u32 {
    folder.folder_id[1..].parse().expect("it was made from a number")
}

/// The folder and the UID in the key of a message's row.
pub fn place_of(key: &[u8]) -> Option<(u32, u32)> {
    let (folder, uid) = key.strip_prefix(&[table::MESSAGE])?.get(16..)?.split_first_chunk()?;
    Some((u32::from_be_bytes(*folder), u32::from_be_bytes(uid.try_into().ok()?)))
}

/// The part of an envelope that lists show.
fn headline(Envelope { subject, from, .. }: Envelope) -> Envelope {
    Envelope { subject, from, ..Envelope::default() }
}

fn api_folder(folder: query::Folder) -> Folder {
    let id = |number: u32| if number == 0 { String::new() } else { format!("f{number}") };
    Folder {
        folder_id: id(folder.id),
        parent_id: id(folder.parent),
        display_name: folder.name,
        special_use: folder.special_use as i32,
        uid_validity: folder.uid_validity,
        uid_next: folder.uid_next,
        highest_modseq: folder.highest_modseq,
        subscribed: folder.subscribed,
        ..Folder::default()
    }
}

fn damaged(key: &[u8], detail: impl ToString) -> Fault {
    Fault::DamagedRecord { key: dag_admin::words::hex(key), detail: detail.to_string() }
}
