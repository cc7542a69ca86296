//! Makes a manifest from the stored rows of a mailbox. A new table, property or field does not compile until it has
//! its place here.
#![deny(clippy::wildcard_enum_match_arm)]

use std::collections::{BTreeMap, BTreeSet};

use dag_client::v1::SpecialUse;
use dag_types::MailboxId;
use mailbox::keys::{self, Table};
use mailbox::map_view::MapView;
use mailbox::properties::Property;
use mailbox::records::{
    FolderProfile, ItemRecord, MailboxRecord, MailboxSettings, ScriptRecord, SubscribedName,
};
use mailbox::view::Row;
use mailbox::{flags, limits, query};
use prost::Message;

use super::{FORMAT, FolderEntry, ItemEntry, Manifest, Settings};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::rights::Rights;
use crate::words::hex;

const INBOX: u32 = 1;
const FLAGS: [(u32, &str); 5] = [
    (flags::ANSWERED, "\\Answered"),
    (flags::FLAGGED, "\\Flagged"),
    (flags::DELETED, "\\Deleted"),
    (flags::SEEN, "\\Seen"),
    (flags::DRAFT, "\\Draft"),
];

impl Manifest {
    /// That of a mailbox whose rows are in memory.
    pub fn of_view(view: &MapView, id: MailboxId) -> Result<Self> {
        let (mut rows, mut after) = (Vec::new(), Some(bytes::Bytes::new()));
        while let Some(key) = after {
            let page = query::manifest_rows(view, id, &key).map_err(unreadable)?;
            rows.extend(page.items);
            after = page.next;
        }
        Self::of_rows(rows)
    }

    /// Takes all pages of [`query::manifest_rows`]. A live mailbox may have changed between two of them.
    pub fn of_rows(rows: impl IntoIterator<Item = Row>) -> Result<Self> {
        let mut parts = Parts::default();
        for (key, value) in rows {
            if parts.add(&key, &value).is_none() {
                let table = hex(key.get(..1).unwrap_or_default());
                let why = format!("a row of table {table} is damaged, or needs a newer dagctl");
                return Err(unreadable(why));
            }
        }
        if parts.manifest.mailbox_id.is_empty() {
            return Err(unreadable("the mailbox has no record"));
        }
        Ok(parts.finish())
    }
}

fn unreadable(why: impl ToString) -> Failure {
    Failure::new(Exit::Failed, "Cannot read the settings and folders of the mailbox.")
        .why(why.to_string())
}

/// The rows so far.
#[derive(Default)]
struct Parts {
    manifest: Manifest,
    folders: BTreeSet<u32>,
    profiles: BTreeMap<u32, FolderProfile>,
    rights: BTreeMap<u32, Rights>,
    items: Vec<(u64, ItemRecord)>,
}

impl Parts {
    /// Returns `None` for a row that it does not understand.
    fn add(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let (id, rest) = key.get(1..)?.split_first_chunk()?;
        let folder = || rest.try_into().ok().map(u32::from_be_bytes);
        match keys::table_of(key)? {
            Table::Mailbox => {
                self.manifest.mailbox_id = MailboxId(*id).to_string();
                self.manifest.settings = settings(MailboxRecord::decode(value).ok()?.settings());
            }
            Table::Address => self.manifest.addresses.push(str::from_utf8(rest).ok()?.to_owned()),
            Table::Folder => drop(self.folders.insert(folder()?)),
            Table::FolderProfile => {
                drop(self.profiles.insert(folder()?, Message::decode(value).ok()?))
            }
            Table::Rights => {
                self.rights.insert(folder()?, Rights::of(Message::decode(value).ok()?));
            }
            Table::SubscribedName => {
                let SubscribedName { path } = Message::decode(value).ok()?;
                self.manifest.subscribed_names.push(path);
            }
            Table::Script => {
                let ScriptRecord { name, text } = Message::decode(value).ok()?;
                match keys::active_script(MailboxId(*id)) == key {
                    true => self.manifest.active_script = Some(name),
                    false => drop(self.manifest.scripts.insert(name, text)),
                }
            }
            Table::Item => {
                let number = u64::from_be_bytes(rest.try_into().ok()?);
                self.items.push((number, Message::decode(value).ok()?));
            }
            Table::Property => match keys::parse_property(key)?.0 {
                // These rows have only a stamp. The values are in the tables above.
                Property::Coverage
                | Property::QuotaBytes
                | Property::QuotaMessages
                | Property::QuotaFolders
                | Property::QuotaItemsBytes
                | Property::Retention
                | Property::Hold
                | Property::Owner
                | Property::AppendLimit
                | Property::FolderName
                | Property::FolderUse
                | Property::Subscription
                | Property::Right
                | Property::Script
                | Property::ActiveScript
                | Property::SubscribedName => {}
            },
            // A table that is declared with `Export::Manifest` does not belong here.
            Table::Database
            | Table::FolderName
            | Table::Keywords
            | Table::Message
            | Table::Email
            | Table::Change
            | Table::BodyRecord
            | Table::GoneFolder
            | Table::DeadFolder
            | Table::SpecialUse
            | Table::ThreadKey
            | Table::Thread
            | Table::LostNumbers
            | Table::Merged
            | Table::Body
            | Table::Request
            | Table::Delivery
            | Table::Due
            | Table::Outbox
            | Table::Queue
            | Table::Shadow
            | Table::Mark
            | Table::Trace => return None,
        }
        Some(())
    }

    fn finish(self) -> Manifest {
        let mut folders: Vec<_> = self.folders.iter().filter_map(|id| self.folder(*id)).collect();
        folders.sort_by(|one, next| one.path.cmp(&next.path));
        let recoverable =
            self.items.iter().map(|(number, item)| self.item(*number, item)).collect();
        let mut manifest = Manifest { format: FORMAT, folders, recoverable, ..self.manifest };
        manifest.subscribed_names.sort();
        manifest
    }

    fn path(&self, folder: u32) -> Option<String> {
        let (mut levels, mut next) = (Vec::new(), *self.folders.get(&folder)?);
        while next != 0 {
            // A move between two pages could lead in a circle.
            limits::FOLDER_DEPTH.check(levels.len() + 1).ok()?;
            let profile = self.profiles.get(&next)?;
            levels.insert(0, profile.name.as_str());
            next = profile.parent;
        }
        Some(levels.join("/"))
    }

    fn folder(&self, id: u32) -> Option<FolderEntry> {
        let FolderProfile { parent: _, name: _, special_use, subscribed, modseq: _ } =
            self.profiles.get(&id)?;
        let special_use = match id {
            INBOX => SpecialUse::Inbox,
            _ => SpecialUse::try_from(*special_use as i32).unwrap_or_default(),
        };
        Some(FolderEntry {
            path: self.path(id)?,
            folder_id: format!("f{id}"),
            special_use: special_use.as_str_name().to_owned(),
            subscribed: *subscribed,
            rights: self.rights.get(&id).cloned().unwrap_or_default(),
        })
    }

    fn item(&self, item: u64, record: &ItemRecord) -> ItemEntry {
        let ItemRecord { email: _, folder, uid, flags, keywords, size, deleted_ms, deleted_by } =
            record;
        let set = FLAGS.iter().filter(|(bit, _)| flags & bit != 0);
        ItemEntry {
            item,
            folder: self.path(*folder),
            uid: *uid,
            flags: set
                .map(|(_, name)| (*name).to_owned())
                .chain(keywords.iter().cloned())
                .collect(),
            size: *size,
            expunged_ms: *deleted_ms,
            expunged_by: deleted_by.clone(),
        }
    }
}

fn settings(stored: MailboxSettings) -> Settings {
    let MailboxSettings {
        quota_bytes,
        quota_messages,
        quota_folders,
        quota_items_bytes: quota_recoverable_bytes,
        retention_ms,
        litigation_hold,
        owner,
        append_limit: append_limit_bytes,
    } = stored;
    Settings {
        quota_bytes,
        quota_messages,
        quota_folders,
        quota_recoverable_bytes,
        append_limit_bytes,
        retention_ms,
        litigation_hold,
        owner,
    }
}

#[cfg(test)]
mod tests {
    use dag_types::kinds::{Export, Key};
    use dag_types::{LogId, Millis};
    use mailbox::command::{CreateFolder, CreateMailbox};
    use mailbox::{Command, Operation};

    use super::*;

    #[test]
    fn exactly_the_declared_tables_are_in_the_manifest() {
        for table in Table::ALL {
            let declared = table.declaration();
            let rest = match declared.key {
                Key::Mailbox(bytes) => bytes,
                Key::MailboxAndText(bytes) => bytes + 1,
                Key::Shared => 0,
            };
            let key = [vec![declared.byte], vec![0; 16 + rest]].concat();
            let is_taken = Parts::default().add(&key, &[]).is_some();
            assert_eq!(is_taken, declared.export == Export::Manifest, "{table:?}");
        }
        assert!(Manifest::of_rows([(vec![0x7f; 17].into(), Vec::new().into())]).is_err());
        assert!(Manifest::of_rows([]).is_err());
    }

    #[test]
    fn a_mailbox_of_several_pages_is_whole_and_reads_back_from_its_file() {
        let (id, mut view, mut index) = (MailboxId([7; 16]), MapView::default(), 0);
        let mut run = |operation: Operation| {
            index += 1;
            let command = Command::new(format!("r{index}"), Millis(1), operation);
            let applied = mailbox::apply(&view, LogId { term: 1, index }, &command).unwrap();
            view.write(applied.writes);
        };
        run(CreateMailbox::new(id, vec!["ann@example.org".into()]).into());
        (0..1_200).for_each(|number| run(CreateFolder::new(id, INBOX, format!("{number}")).into()));
        let manifest = Manifest::of_view(&view, id).unwrap();
        assert_eq!((manifest.folders.len(), &*manifest.folders[1].path), (1_201, "INBOX/0"));
        assert_eq!(manifest.addresses, ["ann@example.org"]);
        assert_eq!(Manifest::parse(&serde_json::to_string(&manifest).unwrap()), Ok(manifest));
    }
}
