//! A mailbox's folders by their paths.

use std::collections::{BTreeMap, HashMap};

use dag_client::v1::{
    CreateFolderRequest, Folder, ListFoldersRequest, ListFoldersResponse, ReadOptions, SpecialUse,
    UpdateFolderRequest,
};
use dag_client::{Client, Error, FieldMask, Place, Reason};
use unicode_normalization::UnicodeNormalization as _;

use crate::gateway::reason;

pub const INBOX: &str = "INBOX";
/// What mail programs expect to find.
pub const USUAL: [(SpecialUse, &str); 4] = [
    (SpecialUse::Drafts, "Drafts"),
    (SpecialUse::Sent, "Sent"),
    (SpecialUse::Junk, "Junk"),
    (SpecialUse::Trash, "Trash"),
];

/// Levels are joined by `/`.
pub type Folders = BTreeMap<String, Folder>;

pub async fn list(
    client: &Client,
    place: Place,
    read: Option<ReadOptions>,
) -> Result<Folders, Error> {
    list_along(client, place, read, "").await
}

/// At least the folder at this path and its ancestors, as far as they exist. An empty path lists all folders.
pub async fn list_along(
    client: &Client,
    place: Place,
    read: Option<ReadOptions>,
    path: &str,
) -> Result<Folders, Error> {
    list_as(client, place, ListFoldersRequest { read, path: path.into(), ..Default::default() })
        .await
}

/// All pages of a listing.
pub async fn list_as(
    client: &Client,
    place: Place,
    request: ListFoldersRequest,
) -> Result<Folders, Error> {
    Ok(list_with_first_page(client, place, request).await?.0)
}

/// Also returns what the first page has besides its folders.
pub async fn list_with_first_page(
    client: &Client,
    place: Place,
    request: ListFoldersRequest,
) -> Result<(Folders, ListFoldersResponse), Error> {
    let mut request = ListFoldersRequest { page_size: 1_000, ..request };
    let (mut by_id, mut first) = (HashMap::new(), None);
    loop {
        let mut page = client.list_folders(place.mailbox, request.clone()).await?;
        by_id.extend(page.folders.drain(..).map(|folder| (folder.folder_id.clone(), folder)));
        (request.page_token, request.with_sharers) = (page.next_page_token.clone(), false);
        first.get_or_insert(page);
        if request.page_token.is_empty() {
            break;
        }
    }
    let path = |folder: &Folder| {
        if !folder.path.is_empty() {
            return Some(folder.path.clone());
        }
        // Pages are read at different moments, so parents may seem to form a ring.
        let upwards = std::iter::successors(Some(folder), |it| by_id.get(&it.parent_id)).take(64);
        upwards.map(|it| it.display_name.clone()).reduce(|path, parent| format!("{parent}/{path}"))
    };
    let folders = by_id.values().filter_map(|folder| Some((path(folder)?, folder.clone())));
    Ok((folders.collect(), first.unwrap_or_default()))
}

/// A name in the Unicode form that new folders are stored in (RFC 9051 5.1).
pub fn composed(name: &str) -> String {
    name.nfc().collect()
}

/// The folder with this path in any Unicode form, and the path that it is stored under.
pub fn find<'f>(folders: &'f Folders, path: &str) -> Option<(&'f String, &'f Folder)> {
    let is_equivalent = |(stored, _): &(&String, &Folder)| stored.nfc().eq(path.nfc());
    folders.get_key_value(path).or_else(|| folders.iter().find(is_equivalent))
}

/// Whether the oldest folders, among which the usual ones normally are, have all of their uses.
pub async fn has_usual(client: &Client, place: Place) -> Result<bool, Error> {
    let request = ListFoldersRequest { page_size: 50, ..Default::default() };
    let oldest = client.list_folders(place.mailbox, request).await?.folders;
    Ok(USUAL.iter().all(|(usual, _)| oldest.iter().any(|folder| folder.special_use() == *usual)))
}

/// The id of the folder of a special use. One of the usual name takes the use, or is made.
pub async fn ensure(
    client: &Client,
    place: Place,
    folders: &Folders,
    (special_use, name): (SpecialUse, &str),
) -> Result<String, Error> {
    let named = folders.get(name);
    let taken = folders
        .values()
        .find(|it| it.special_use() == special_use)
        .or(named.filter(|it| it.special_use != 0));
    if let Some(folder) = taken {
        return Ok(folder.folder_id.clone());
    }
    let create = CreateFolderRequest { display_name: name.to_owned(), ..Default::default() };
    let folder = match named {
        Some(folder) => Some(folder.clone()),
        None => match client.make_folder(place.mailbox, create).await {
            Err(error) if reason(&error) == Some(Reason::FolderExists) => {
                list(client, place, None).await?.remove(name)
            }
            made => made?.folder,
        },
    };
    let folder =
        Folder { special_use: special_use.into(), subscribed: true, ..folder.unwrap_or_default() };
    client.update_folder(place.mailbox, update(&folder, &["special_use", "subscribed"])).await?;
    Ok(folder.folder_id)
}

/// The request that gives a folder these of its fields.
pub fn update(folder: &Folder, fields: &[&str]) -> UpdateFolderRequest {
    let paths = fields.iter().map(|&field| field.to_owned()).collect();
    UpdateFolderRequest {
        folder: Some(folder.clone()),
        update_mask: Some(FieldMask { paths }),
        ..Default::default()
    }
}
