//! The way into other users' mailboxes.
//!
//! A call without an actor has all rights. Only this module knows where a sharer's mailbox is, and it gives that
//! place only to an [`Account`] whose client has the user's actor.

use std::sync::Arc;

use dag_client::Place;
use dag_client::v1::{self as api, Folder};
use dag_types::DatabaseId;

use super::{Account, Error, Refusal, Result};
use crate::folders::{self, Folders};

/// A mailbox that may have given rights to the user.
#[derive(Clone)]
pub struct Sharer {
    pub address: String,
    /// Its level in the names of folders.
    pub name: String,
    place: Place,
    /// Never empty.
    actor: Arc<[String]>,
}

/// The user's own folders, and where to look for shared ones.
pub struct Listing {
    pub folders: Folders,
    pub sharers: Vec<Sharer>,
    pub has_more_sharers: bool,
}

impl Account<'_> {
    /// The same session in the user's own mailbox.
    pub fn own(&self) -> Self {
        let client = self.client.acting_as([]);
        Self { client, place: self.home, sharer: None, ..self.clone() }
    }

    /// The same session in another mailbox, with the user's rights there.
    pub fn visit(&self, sharer: &Sharer) -> Self {
        let client = self.client.acting_as(sharer.actor.iter().cloned());
        Self { client, place: sharer.place, sharer: Some(sharer.clone()), ..self.clone() }
    }

    /// Lists the user's own folders. The reading room has no sharers, because its rights could be outdated.
    pub async fn with_sharers(
        &self,
        request: api::ListFoldersRequest,
        by_local_part: bool,
    ) -> Result<Listing> {
        let (own, read) = (self.own(), self.read.clone());
        let request = api::ListFoldersRequest { with_sharers: read.is_none(), read, ..request };
        let listed = folders::list_with_first_page(&own.client, own.place, request).await;
        let (folders, first) = listed.map_err(Error::of_read)?;
        let actor: Arc<[String]> = first.actor.into();
        let domain = own.address.rsplit('@').next().unwrap_or_default();
        let sharer = |api::Sharer { mailbox_id, database_id, address }| {
            let place =
                Place { mailbox: mailbox_id.parse().ok()?, database: DatabaseId(database_id) };
            let is_usable = !actor.is_empty() && !address.contains('/');
            let short = address.rsplit_once('@').filter(|(_, it)| it.eq_ignore_ascii_case(domain));
            let name = short.filter(|_| by_local_part).map_or(&*address, |it| it.0).to_owned();
            is_usable.then(|| Sharer { address, name, place, actor: actor.clone() })
        };
        let sharers = first.sharers.into_iter().filter_map(sharer).collect();
        Ok(Listing { folders, sharers, has_more_sharers: first.more_sharers })
    }

    /// Whether the user had this right (RFC 4314 2.1) when the folder was read.
    pub fn may(&self, folder: &Folder, right: char) -> bool {
        self.sharer.is_none() || folder.actor_rights.contains(right)
    }

    /// Fails unless the user has all of these rights.
    pub fn demand(&self, folder: &Folder, rights: &str) -> Result<()> {
        rights.chars().all(|right| self.may(folder, right)).then_some(()).ok_or_else(denied)
    }
}

pub fn denied() -> Error {
    Error::refused(Refusal::Denied, "you lack the right to do this in this folder")
}
