//! The manifest of a mailbox: everything that it has besides its messages.
//!
//! Exports write it, and imports, `mail restore` and drills read it. `rows.rs` makes it from stored rows, whatever
//! their source. `file.rs` reads it from an export, which anybody may have edited. `docs/reference/export-format.md`
//! describes the file.

mod file;
mod rows;

use std::collections::BTreeMap;

use bytes::Bytes;
use dag_client::v1::{
    ChangeScriptRequest, FetchMessageRequest, ManifestPage, ReadManifestRequest, ScriptChange,
};
use dag_client::{Client, MailboxName, Reason};
use serde::{Deserialize, Serialize};

use crate::connect::cannot;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::rights::Rights;

/// The name of the manifest in an export. Earlier importers reject a visible file that is not mail.
pub const MANIFEST_FILE: &str = ".mailbox.json";
/// The file with the content of the recoverable items, in a form that no importer takes for mail.
pub const RECOVERABLE_FILE: &str = ".recoverable.jsonl";
/// The format that this program writes, and the newest that it reads.
const FORMAT: u32 = 1;

/// What a mailbox has besides its messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The version of this format.
    pub format: u32,
    /// The mailbox that it describes.
    pub mailbox_id: String,
    /// In lower case, and sorted.
    pub addresses: Vec<String>,
    /// What its operator has decided.
    pub settings: Settings,
    /// All folders, sorted by path.
    pub folders: Vec<FolderEntry>,
    /// The subscribed names that are not folders, sorted.
    pub subscribed_names: Vec<String>,
    /// The expunged messages that it still keeps, oldest first.
    pub recoverable: Vec<ItemEntry>,
    /// The texts of its Sieve scripts, by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub scripts: BTreeMap<String, String>,
    /// The name of the one that filters its mail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active_script: Option<String>,
}

/// The request that adds a saved script, inactive and whether or not it is valid, unless its name is taken.
pub fn add_script(name: &str, text: &str) -> ChangeScriptRequest {
    let (change, name, text) = (ScriptChange::Add.into(), name.into(), text.into());
    ChangeScriptRequest { change, name, text, unchecked: true, ..Default::default() }
}

/// The settings of a mailbox, under the names that the API has for them. A quota or limit of 0 is none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The total size of its messages.
    pub quota_bytes: u64,
    /// The number of its messages.
    pub quota_messages: u64,
    /// The number of its folders.
    pub quota_folders: u32,
    /// The total size of its recoverable items.
    pub quota_recoverable_bytes: u64,
    /// The size of one message.
    pub append_limit_bytes: u64,
    /// How long it keeps expunged messages.
    pub retention_ms: u64,
    /// Whether it is on litigation hold.
    pub litigation_hold: bool,
    /// The identifier that has all rights on all folders, if any.
    pub owner: String,
}

/// A folder in a manifest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FolderEntry {
    /// Its levels, joined by `/`.
    pub path: String,
    /// Its ID in the mailbox that the manifest describes.
    pub folder_id: String,
    /// The name of a value of the API's `SpecialUse`.
    pub special_use: String,
    /// Whether the owner is subscribed to it.
    pub subscribed: bool,
    /// What others may do with it.
    pub rights: Rights,
}

/// A recoverable item in a manifest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ItemEntry {
    /// Its number in the mailbox.
    pub item: u64,
    /// The path of the folder that it left, unless that was deleted.
    pub folder: Option<String>,
    /// Its UID there.
    pub uid: u32,
    /// Its flags and keywords, by their names in IMAP.
    pub flags: Vec<String>,
    /// The bytes of its content.
    pub size: u64,
    /// When it was expunged, in milliseconds since 1970.
    pub expunged_ms: u64,
    /// The actor that expunged it, if the call had one.
    pub expunged_by: String,
}

impl Manifest {
    /// That of a live mailbox.
    pub async fn read(client: &Client, name: impl Into<MailboxName>) -> Result<Self> {
        let name = name.into();
        let page = async |page_token| {
            let request = ReadManifestRequest { page_token, ..ReadManifestRequest::default() };
            let read = client.read_manifest(name.clone(), request).await;
            Ok(read.map_err(cannot(format!("read mailbox {name}")))?.page)
        };
        Self::of_pages(page).await
    }

    /// Collects the pages that a node returns for each token.
    pub(crate) async fn of_pages(
        page: impl AsyncFn(Bytes) -> Result<Option<ManifestPage>>,
    ) -> Result<Self> {
        let (mut rows, mut token) = (Vec::new(), Bytes::new());
        while let Some(page) = page(token).await? {
            rows.extend(page.rows.into_iter().map(|row| (row.key, row.value)));
            token = page.next_page_token;
            if token.is_empty() {
                return Self::of_rows(rows);
            }
        }
        Err(Failure::new(Exit::Failed, "Cannot read the manifest.").why("the node sent no page"))
    }

    /// The rights on a folder. One that the manifest lacks is private.
    pub fn rights_on(&self, folder_id: &str) -> Rights {
        let folder = self.folders.iter().find(|folder| folder.folder_id == folder_id);
        folder.map(|folder| folder.rights.clone()).unwrap_or_default()
    }
}

/// The content of a recoverable item of a live mailbox, unless it has been recovered or purged.
pub async fn fetch_item(
    client: &Client,
    name: impl Into<MailboxName>,
    item_id: u64,
) -> Result<Option<Bytes>> {
    let (name, request) = (name.into(), FetchMessageRequest { item_id, ..Default::default() });
    let what = format!("fetch recoverable item {item_id} of mailbox {name}");
    match client.fetch_section(name, request).await {
        Ok(fetched) if blake3::hash(&fetched.content) == fetched.message.blake3[..] => {
            Ok(Some(fetched.content))
        }
        Ok(_) => Err(Failure::new(Exit::Failed, format!("Cannot {what}."))
            .why("the content does not match its digest")),
        Err(error) if error.problem().is_some_and(|it| it.reason == Reason::MessageNotFound) => {
            Ok(None)
        }
        Err(error) => Err(cannot(what)(error)),
    }
}
