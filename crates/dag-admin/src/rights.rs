//! The rights on one folder, as manifests and plans show them.

use std::collections::BTreeMap;
use std::fmt;

use dag_client::v1::{
    FolderRights, GetFolderRightsRequest, RightsOperation, SetFolderRightsRequest,
};
use dag_client::{Client, Error};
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
