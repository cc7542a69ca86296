//! Which messages have certain bodies. Nothing leads from a body to its emails, so all email rows are examined.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::MailboxId;

use super::{Page, folder_path, get_email, get_mailbox, need, read};
use crate::backup::{self, State};
use crate::keys::{self, BodyDigest, table};
use crate::records::MailboxRecord;
use crate::view::{Fault, MailboxView};

/// An email with its mailbox, as people know them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BodyOwner {
    /// Its body.
    pub digest: BodyDigest,
    /// The length of that body.
    pub size: u64,
    /// The first address of its mailbox; empty if that has none.
    pub address: String,
    /// The path of each folder that it is in, with its UID there. Empty if it was expunged, or its mailbox deleted.
    pub places: Vec<(String, u32)>,
}

/// Examines up to `limit` emails of all mailboxes, and returns the mailbox and the id of each whose body is wanted.
pub fn emails_with_bodies<V: MailboxView>(
    view: &V,
    is_wanted: impl Fn(&BodyDigest) -> bool,
    after: Option<&[u8]>,
    limit: usize,
) -> Result<Page<(MailboxId, u64), Bytes>, V::Error> {
    let all = Bytes::from_static(&[table::EMAIL]);
    let from = after.map_or_else(|| all.clone(), keys::after).max(all.clone());
    let (rows, mut items) = (view.scan(&from, &keys::end_of(&all), limit)?, Vec::new());
    for (key, value) in &rows {
        let body =
            backup::body_of(key, value).map_err(|_| Fault::damaged(key, "it has no body"))?;
        if body.is_some_and(|body| is_wanted(&body.digest)) {
            items.push((need(key, backup::mailbox_of(key))?, keys::last_u64(key)));
        }
    }
    let next = rows.last().filter(|_| rows.len() == limit).map(|(key, _)| key.clone());
    Ok(Page { items, next })
}

/// Describes an email; none if it is gone, or if its mailbox is neither live nor can be undeleted here.
pub fn body_owner<V: MailboxView>(
    view: &V,
    (mailbox, email): (MailboxId, u64),
) -> Result<Option<BodyOwner>, V::Error> {
    let record = read::<MailboxRecord, V>(view, &keys::mailbox(mailbox))?;
    let state = record.as_ref().map(backup::state_of).filter(|it| it.is_complete());
    let Some((state, email)) = state.zip(get_email(view, mailbox, email)?) else { return Ok(None) };
    let mut places = Vec::new();
    for at in email.placements.iter().filter(|_| state == State::Live) {
        places.extend(folder_path(view, mailbox, at.folder)?.map(|path| (path, at.uid)));
    }
    let address = get_mailbox(view, mailbox)?.and_then(|it| it.addresses.into_iter().next());
    let (digest, size, address) = (email.digest, email.size, address.unwrap_or_default());
    Ok(Some(BodyOwner { digest, size, address, places }))
}
