//! Finds or creates the folders that take the messages of an old copy.
//!
//! From command version 12, a folder that the merge creates has the rights that it had in the old copy, and inherits
//! none. If a folder of its name exists and allows more, the messages go into a new folder beside that. An *orphan*,
//! which is a folder below one that this side has deleted, has no rights: they may have been withdrawn before that.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use dag_types::MailboxId;

use super::{Merge, Result};
use crate::apply::folder::{self, NewFolder, ROOT};
use crate::apply::{access, live_mailbox};
use crate::command::{MergeFolder, PROPERTIES_MERGE};
use crate::records::{FolderName, FolderProfile, MergedRecord, RightsTable};
use crate::response::{FolderMerged, Reason, Rejection};
use crate::transaction::Transaction;
use crate::view::MailboxView;
use crate::{keys, rights, special_use};

/// Takes messages whose folder is gone. In the INBOX old spam would be new.
const RECOVERED: &str = "Recovered";
/// The names that are tried for one folder.
const NAMES_TRIED: u32 = 100;

pub(in crate::apply) fn merge<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &MergeFolder,
) -> Result<FolderMerged, V> {
    let mut merge = Merge::open(transaction, &command.mailbox_id)?;
    special_use::check(command.special_use)?;
    let uid_validity = command.uid_validity.to_be_bytes();
    let by_name = keys::merged(merge.mailbox, &[b"folder", &uid_validity, command.name.as_bytes()]);
    // Two old copies can have one folder under different names.
    let by_id =
        keys::merged(merge.mailbox, &[b"folder id", &uid_validity, &command.id.to_be_bytes()]);
    let known_as = if command.rights.is_some() { &[by_name, by_id][..] } else { &[by_name][..] };
    for key in known_as {
        if let Some(known) = merge.transaction.get::<MergedRecord>(key)? {
            return Ok(FolderMerged { folder: known.id as u32, existed: known.existed });
        }
    }
    let parent =
        if command.parent == ROOT { ROOT } else { merge.live_or_recovered(command.parent)? };
    let is_taken = merge.has(&keys::special_use(merge.mailbox, command.special_use))?;
    let special_use = if is_taken { special_use::NONE } else { command.special_use };
    let new = NewFolder { parent, name: &command.name, special_use };
    let is_orphan =
        command.rights.is_some() && (parent != command.parent || merge.is_orphan(parent)?);
    let private = RightsTable::default();
    let own = if is_orphan { Some(&private) } else { command.rights.as_ref() };
    let merged = merge.folder_named(&new, command.subscribed, own)?;
    if is_orphan && !merge.is_orphan(merged.folder)? {
        merge
            .transaction
            .insert(orphan_key(merge.mailbox, merged.folder), &MergedRecord::default());
    }
    let existed = merged.existed && command.rights.is_some();
    let record = MergedRecord { id: merged.folder.into(), existed, ..MergedRecord::default() };
    known_as.iter().for_each(|key| transaction.insert(key.clone(), &record));
    Ok(merged)
}

/// The folder itself, or the one for messages whose folder is gone.
pub(in crate::apply) fn live_or_recovered<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    mailbox_id: &[u8],
    folder: u32,
) -> Result<u32, V> {
    Merge::open(transaction, mailbox_id)?.live_or_recovered(folder)
}

fn orphan_key(mailbox: MailboxId, folder: u32) -> Bytes {
    keys::merged(mailbox, &[b"orphan", &folder.to_be_bytes()])
}

impl<V: MailboxView> Merge<'_, '_, V> {
    pub(super) fn is_orphan(&mut self, folder: u32) -> Result<bool, V> {
        self.has(&orphan_key(self.mailbox, folder))
    }

    pub(super) fn live_or_recovered(&mut self, folder: u32) -> Result<u32, V> {
        if self.has(&keys::folder(self.mailbox, folder))? {
            return Ok(folder);
        }
        let new = NewFolder { parent: ROOT, name: RECOVERED, special_use: special_use::NONE };
        let private = (self.transaction.version >= PROPERTIES_MERGE).then(RightsTable::default);
        Ok(self.folder_named(&new, true, private.as_ref())?.folder)
    }

    fn folder_named(
        &mut self,
        new: &NewFolder<'_>,
        subscribed: bool,
        own: Option<&RightsTable>,
    ) -> Result<FolderMerged, V> {
        for attempt in 0..NAMES_TRIED {
            let name: String = folder::name_beside(new.name, attempt);
            let key = keys::folder_name(self.mailbox, new.parent, &name);
            let Some(FolderName { folder }) = self.transaction.get(&key)? else {
                let folder = self.create(&NewFolder { name: &name, ..*new }, subscribed, own)?;
                return Ok(FolderMerged { folder, existed: false });
            };
            let has =
                self.transaction.get(&keys::rights(self.mailbox, folder))?.unwrap_or_default();
            if own.is_none_or(|own| rights::is_within(&has, own)) {
                return Ok(FolderMerged { folder, existed: true });
            }
        }
        Err(Rejection::new(Reason::FolderExists).about(format!("{} and others", new.name)).into())
    }

    fn create(
        &mut self,
        new: &NewFolder<'_>,
        subscribed: bool,
        own: Option<&RightsTable>,
    ) -> Result<u32, V> {
        let mut mailbox = live_mailbox(self.transaction, self.mailbox)?;
        let quota = mailbox.settings.take();
        let made = folder::make_checked(self.transaction, self.mailbox, &mut mailbox, new)?;
        mailbox.settings = quota;
        self.transaction.update(&keys::mailbox(self.mailbox), &mailbox);
        let key = keys::folder_profile(self.mailbox, made.folder);
        let mut profile = self.transaction.need::<FolderProfile>(&key)?;
        profile.subscribed |= subscribed;
        self.transaction.update(&key, &profile);
        if let Some(own) = own {
            access::replace_table(self.transaction, self.mailbox, made.folder, own)?;
        }
        Ok(made.folder)
    }
}
