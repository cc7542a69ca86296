//! The rights on one folder, as manifests and plans show them.

use std::collections::BTreeMap;
use std::fmt;

use dag_client::v1::{
    FolderRights, GetFolderRightsRequest, ListFoldersRequest, ListFoldersResponse, RightsOperation,
    SetFolderRightsRequest,
};
use dag_client::{Client, Error, MailboxName};
use dag_types::MailboxId;
pub use directory::shares::DOMAIN;
use directory::shares::GROUP;
use mailbox::records::{RightsEntry, RightsTable};
use mailbox::rights;
use serde::{Deserialize, Serialize};

/// The letters of RFC 4314 for each identifier. A folder without any is private.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rights(pub BTreeMap<String, String>);

impl Rights {
    /// Those of a stored row.
    pub fn of(table: RightsTable) -> Self {
        let entries = table.entries.into_iter();
        Self(entries.map(|entry| (entry.identifier, rights::letters(entry.rights))).collect())
    }

    /// Those of a live folder.
    pub async fn read(client: &Client, address: &str, folder_id: &str) -> Result<Self, Error> {
        let request = GetFolderRightsRequest { folder_id: folder_id.into(), ..Default::default() };
        let entries = client.folder_rights(address, request).await?.entries;
        Ok(Self(entries.into_iter().map(|entry| (entry.identifier, entry.rights)).collect()))
    }

    /// Whether nobody but the owner has any.
    pub fn is_private(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether they allow nobody more than `outer` does. Unknown letters are within nothing.
    pub fn is_within(&self, outer: &Self) -> bool {
        self.table()
            .zip(outer.table())
            .is_some_and(|(inner, outer)| rights::is_within(&inner, &outer))
    }

    /// Whichever of the two is within the other, or else none.
    pub fn narrower(&self, other: &Self) -> Self {
        match (self.is_within(other), other.is_within(self)) {
            (true, _) => self.clone(),
            (false, true) => other.clone(),
            (false, false) => Self::default(),
        }
    }

    /// The same with the grantees as `dagctl mailbox share` takes them. A user who cannot be found keeps the ID.
    pub async fn named(&self, client: &Client) -> Self {
        let mut named = Self::default();
        for (entry, letters) in &self.0 {
            let (sign, identifier) = entry.strip_prefix('-').map_or(("", &**entry), |it| ("-", it));
            let group = identifier.strip_prefix(GROUP).and_then(|it| it.split_once('/'));
            let name =
                match (identifier.strip_prefix(DOMAIN), group, identifier.parse::<MailboxId>()) {
                    (Some(domain), ..) => Some(format!("@{domain}")),
                    (_, Some((domain, name)), _) => Some(format!("${name}@{domain}")),
                    (.., Ok(id)) => {
                        client.mailbox(id).await.ok().and_then(|it| it.addresses.into_iter().next())
                    }
                    _ => None,
                };
            named.0.insert(
                format!("{sign}{}", name.as_deref().unwrap_or(identifier)),
                letters.clone(),
            );
        }
        named
    }

    /// The stored form, unless a letter is unknown.
    pub(crate) fn table(&self) -> Option<RightsTable> {
        let entry = |(identifier, letters): (&String, &String)| {
            Some(RightsEntry {
                identifier: identifier.clone(),
                rights: rights::parse(letters).ok()?,
            })
        };
        Some(RightsTable { entries: self.0.iter().map(entry).collect::<Option<_>>()? })
    }
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries: Vec<String> =
            self.0.iter().map(|(who, what)| format!("{who} {what}")).collect();
        f.write_str(&entries.join(", "))
    }
}

/// All folders with their paths and shares, sorted by path, and the mailbox's sharers.
pub async fn with_shares(client: &Client, name: MailboxName) -> Result<ListFoldersResponse, Error> {
    let mut all = ListFoldersResponse::default();
    loop {
        let (page_token, with_shares, with_sharers) = (all.next_page_token, true, true);
        let request =
            ListFoldersRequest { page_token, with_shares, with_sharers, ..<_>::default() };
        let mut page = client.list_folders(name.clone(), request).await?;
        page.folders.append(&mut all.folders);
        all = page;
        if all.next_page_token.is_empty() {
            all.folders.sort_by(|one, other| one.path.cmp(&other.path));
            return Ok(all);
        }
    }
}

/// The request that replaces the rights of a grantee, as people write one.
pub fn share(folder_id: &str, grantee: &str, letters: &str) -> SetFolderRightsRequest {
    let request = change(folder_id, RightsOperation::Replace, ("", letters));
    SetFolderRightsRequest { grantee: grantee.into(), ..request }
}

/// The request that changes the rights of one identifier.
pub fn change(
    folder_id: &str,
    operation: RightsOperation,
    (identifier, letters): (&str, &str),
) -> SetFolderRightsRequest {
    SetFolderRightsRequest {
        folder_id: folder_id.into(),
        entry: Some(FolderRights { identifier: identifier.into(), rights: letters.into() }),
        operation: operation.into(),
        ..SetFolderRightsRequest::default()
    }
}
