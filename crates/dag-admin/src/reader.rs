//! Reads a whole folder back, many messages at once.

use dag_client::v1::{Folder, ListMessagesRequest, MessageMeta, MessageView};
use dag_client::{Client, Fetched};
use futures::stream::{self, Stream, StreamExt as _};

use crate::connect::cannot;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::folders::{is_same, path};
use crate::names::suggestion;
use crate::pages::all_pages;

/// Messages that are fetched at the same time.
const FETCHES: usize = 32;

/// Finds a folder by its path, levels joined by `/`; the INBOX when none is given.
pub async fn folder(client: &Client, address: &str, name: Option<&str>) -> Result<Folder> {
    let read = cannot(format!("read mailbox {address}"));
    let Some(name) = name else {
        return client.inbox(address).await.map_err(read);
    };
    let folders = client.folders(address).await.map_err(read)?;
    named(&folders, name, &format!("Mailbox {address}")).cloned()
}

/// The folder of this path among all of a mailbox; the INBOX in any case.
pub fn named<'f>(folders: &'f [Folder], name: &str, whose: &str) -> Result<&'f Folder> {
    let paths: Vec<String> = folders.iter().map(|folder| path(folder, folders)).collect();
    let same = |path: &String| {
        is_same(path, name)
            || (name.eq_ignore_ascii_case("INBOX") && path.eq_ignore_ascii_case(name))
    };
    paths.iter().position(same).map(|at| &folders[at]).ok_or_else(|| {
        let known: Vec<&str> = paths.iter().map(String::as_str).collect();
        Failure::new(Exit::Failed, format!("{whose} has no folder `{name}`."))
            .why(suggestion(name, &known, "folders"))
    })
}

/// What is in a folder, ascending by UID.
pub async fn list(client: &Client, address: &str, folder: &Folder) -> Result<Vec<MessageMeta>> {
    let listed = client.list_all(address, &folder.folder_id).await;
    listed.map_err(cannot(format!("list mailbox {address}")))
}

/// The same with what their headers say.
pub async fn list_with_headers(
    client: &Client,
    address: &str,
    folder: &Folder,
) -> Result<Vec<MessageMeta>> {
    let page = async |page_token| {
        let request = ListMessagesRequest {
            folder_id: folder.folder_id.clone(),
            view: MessageView::Full.into(),
            page_token,
            ..ListMessagesRequest::default()
        };
        client.list_messages(address, request).await.map(|it| (it.messages, it.next_page_token))
    };
    all_pages(page).await.map_err(cannot(format!("list mailbox {address}")))
}

/// Each of these messages with its content, in the same order.
pub fn fetch_all(
    client: &Client,
    address: &str,
    folder: &Folder,
    messages: &[MessageMeta],
) -> impl Stream<Item = Result<Fetched>> {
    let fetch = move |uid| async move {
        let fetched = client.fetch(address, &folder.folder_id, uid).await;
        fetched.map_err(cannot(format!("fetch message {uid} of mailbox {address}")))
    };
    stream::iter(messages).map(move |message| fetch(message.uid)).buffered(FETCHES)
}
