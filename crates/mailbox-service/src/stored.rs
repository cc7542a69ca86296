//! A mailbox database as it lies in a state that nobody changes: what is read out of a snapshot.
//! The same rows, read by the same code as those of a running copy.

use bytes::Bytes;
use dag_api::mailbox::v1 as api;
use dag_node::store::bodies::{damaged, read_body};
use dag_node::store::machine::{ReadFault, View};
use dag_types::{DatabaseId, MailboxId};
use mailbox::query::{self, MessageFilter, Page};

use super::Place;
use super::folder::api_folder;
use super::list::api_mailbox;
use super::meta::{api_message, describe};

/// Rows of a page of what is read to its end.
const PAGE: usize = 1_000;
/// Messages of a page that tells what their headers say.
const WITH_HEADERS: usize = 250;

/// A page of mailboxes with their addresses, without those that were deleted.
pub fn mailboxes(
    view: View<'_>,
    database: DatabaseId,
    after: Option<MailboxId>,
    size: usize,
) -> Result<Page<api::Mailbox, MailboxId>, ReadFault> {
    let page = query::list_mailboxes(&view, after, size)?;
    let mut items = Vec::with_capacity(page.items.len());
    for known in page.items.iter().filter(|known| known.deleted.is_none()) {
        items.extend(mailbox_with_id(view, database, known.id)?);
    }
    Ok(Page { items, next: page.next })
}

/// A mailbox with its addresses, even if it was deleted.
pub fn mailbox_with_id(
    view: View<'_>,
    database: DatabaseId,
    id: MailboxId,
) -> Result<Option<api::Mailbox>, ReadFault> {
    Ok(query::get_mailbox(&view, id)?.map(|mailbox| api_mailbox(database, mailbox)))
}

/// The mailbox with this address or this id.
pub fn mailbox(
    view: View<'_>,
    database: DatabaseId,
    name: &str,
) -> Result<Option<api::Mailbox>, ReadFault> {
    let wanted = name.to_ascii_lowercase();
    for mailbox in query::all_pages(|after| mailboxes(view, database, after, PAGE)) {
        let mailbox = mailbox?;
        if mailbox.mailbox_id == wanted || mailbox.addresses.contains(&wanted) {
            return Ok(Some(mailbox));
        }
    }
    Ok(None)
}

/// All folders of a mailbox.
pub fn folders(view: View<'_>, mailbox: MailboxId) -> Result<Vec<api::Folder>, ReadFault> {
    Ok(all_folders(view, mailbox)?.into_iter().map(api_folder).collect())
}

pub(super) fn all_folders(
    view: View<'_>,
    mailbox: MailboxId,
) -> Result<Vec<query::Folder>, ReadFault> {
    query::all_pages(|after| query::list_folders(&view, mailbox, after, PAGE)).collect()
}

/// A page of the rows of a mailbox's manifest.
pub fn manifest_page(
    view: View<'_>,
    mailbox: MailboxId,
    after: &[u8],
) -> Result<api::ManifestPage, ReadFault> {
    let Page { items, next } = query::manifest_rows(&view, mailbox, after)?;
    let rows = items.into_iter().map(|(key, value)| api::ManifestRow { key, value }).collect();
    Ok(api::ManifestPage { rows, next_page_token: next.unwrap_or_default() })
}

/// A page of a folder's messages; none where there is no such folder.
pub fn messages(
    view: View<'_>,
    database: DatabaseId,
    (mailbox, folder): (MailboxId, u32),
    after: Option<u32>,
    size: usize,
) -> Result<Option<Page<api::MessageMeta, u32>>, ReadFault> {
    if query::get_folder(&view, mailbox, folder)?.is_none() {
        return Ok(None);
    }
    let (place, wanted) = (Place { database, mailbox }, api::MessageView::Full);
    let filter = MessageFilter::default();
    let size = size.min(WITH_HEADERS);
    let page = query::list_messages(&view, mailbox, folder, &filter, after, size)?;
    let described = describe(view, place, page.items, wanted)?;
    // People choose by sender and subject; the structure of a body is of no use to them.
    let message = |message| api::MessageMeta { body: None, ..api_message(place, message, wanted) };
    let items = described.into_iter().map(message).collect();
    Ok(Some(Page { items, next: page.next }))
}

/// A page of a folder's messages, with only what its own rows contain. No damaged message record can fail it.
pub fn outline(
    view: View<'_>,
    database: DatabaseId,
    (mailbox, folder): (MailboxId, u32),
    after: Option<u32>,
) -> Result<Page<api::MessageMeta, u32>, ReadFault> {
    let filter = MessageFilter::default();
    let place = Place { database, mailbox };
    let page = query::list_messages(&view, mailbox, folder, &filter, after, PAGE)?;
    let message = |message| api_message(place, (message, None), api::MessageView::Basic);
    Ok(Page { items: page.items.into_iter().map(message).collect(), next: page.next })
}

/// A message with its content, which is what was stored or a fault.
pub fn message(
    view: View<'_>,
    database: DatabaseId,
    (mailbox, folder): (MailboxId, u32),
    uid: u32,
) -> Result<Option<(api::MessageMeta, Bytes)>, ReadFault> {
    let message = query::get_message(&view, mailbox, folder, uid)?;
    message.map(|message| with_content(view, Place { database, mailbox }, message)).transpose()
}

/// The same for a recoverable item.
pub fn item(
    view: View<'_>,
    database: DatabaseId,
    mailbox: MailboxId,
    item: u64,
) -> Result<Option<(api::MessageMeta, Bytes)>, ReadFault> {
    let item = query::get_item(&view, mailbox, item)?;
    item.map(|(_, message)| with_content(view, Place { database, mailbox }, message)).transpose()
}

fn with_content(
    view: View<'_>,
    place: Place,
    message: query::Message,
) -> Result<(api::MessageMeta, Bytes), ReadFault> {
    let Some(email) = query::get_email(&view, place.mailbox, message.email_id)? else {
        return Err(damaged("a message record is missing"));
    };
    let content = read_body(view, &query::body_rows(&view, &email)?, email.crc32)?;
    if *blake3::hash(&content).as_bytes() != email.digest {
        return Err(damaged("a message body does not match its digest"));
    }
    let meta = api_message(place, (message, Some(email)), api::MessageView::Basic);
    Ok((meta, content))
}
