//! The JSON in a base that lists its messages, for recovery without Holdfast. The reader never uses it.

use std::collections::BTreeMap;

use mailbox::flags;
use mailbox::keys::{BodyDigest, table};
use mailbox::records::{FolderProfile, FolderRecord, ItemRecord, KeywordTable, MessageRecord};
use prost::Message;
use serde_json::{Value, json};

use super::bodies::member_name;
use crate::MailboxRef;
use crate::text::timestamp;

const MESSAGES_PER_FILE: usize = 10_000;
/// The table and the mailbox's id.
const KEY_PREFIX: usize = 17;
const FLAGS: [(u32, &str); 5] = [
    (flags::SEEN, "\\Seen"),
    (flags::ANSWERED, "\\Answered"),
    (flags::FLAGGED, "\\Flagged"),
    (flags::DELETED, "\\Deleted"),
    (flags::DRAFT, "\\Draft"),
];

/// The field of an `EmailRecord` that the list shows.
#[derive(Message)]
struct EmailDate {
    #[prost(uint64, tag = "5")]
    internal_date_ms: u64,
}

#[derive(Debug, Default)]
struct Folder {
    profile: FolderProfile,
    uid_validity: u32,
    keywords: KeywordTable,
}

#[derive(Debug)]
struct Listed {
    email: u64,
    folder: u32,
    uid: u32,
    flags: u32,
    keywords: u128,
    is_recoverable: bool,
}

/// Collects what the list needs from the rows, at about 100 bytes per message.
#[derive(Debug, Default)]
pub(super) struct MessageList {
    addresses: Vec<String>,
    folders: BTreeMap<u32, Folder>,
    messages: Vec<Listed>,
    /// The body and the date of each email. A map would take twice the memory.
    emails: Vec<(u64, (BodyDigest, u64))>,
    /// The bodies of rows whose keys have an unknown form.
    other_bodies: Vec<BodyDigest>,
}

impl MessageList {
    /// Takes a row of the mailbox. One that cannot be decoded is left out of the list, but is still saved.
    pub fn add(&mut self, key: &[u8], value: &[u8], body: Option<BodyDigest>) {
        let rest = &key[KEY_PREFIX..];
        match (body, rest.try_into()) {
            (Some(body), Ok(email)) => {
                let date = EmailDate::decode(value).unwrap_or_default().internal_date_ms;
                self.emails.push((u64::from_be_bytes(email), (body, date)));
            }
            (Some(body), Err(_)) => self.other_bodies.push(body),
            (None, _) => drop(self.decode(key[0], rest, value)),
        }
    }

    fn decode(&mut self, table: u8, key: &[u8], value: &[u8]) -> Option<()> {
        let number = |at: usize| Some(u32::from_be_bytes(*key.get(at..)?.first_chunk()?));
        match table {
            table::ADDRESS => self.addresses.push(String::from_utf8_lossy(key).into_owned()),
            table::FOLDER => {
                self.folder(number(0)?).uid_validity =
                    FolderRecord::decode(value).ok()?.uid_validity;
            }
            table::FOLDER_PROFILE => {
                self.folder(number(0)?).profile = Message::decode(value).ok()?
            }
            table::KEYWORDS => self.folder(number(0)?).keywords = Message::decode(value).ok()?,
            table::MESSAGE => {
                let message = MessageRecord::decode(value).ok()?;
                self.messages.push(Listed {
                    email: message.email,
                    folder: number(0)?,
                    uid: number(4)?,
                    flags: message.flags,
                    keywords: message.keywords(),
                    is_recoverable: false,
                });
            }
            table::ITEM => {
                let ItemRecord { email, folder, uid, flags, .. } = Message::decode(value).ok()?;
                let item = Listed { email, folder, uid, flags, keywords: 0, is_recoverable: true };
                self.messages.push(item);
            }
            _ => {}
        }
        Some(())
    }

    fn folder(&mut self, id: u32) -> &mut Folder {
        self.folders.entry(id).or_default()
    }

    /// The body of every row that references one.
    pub fn bodies(&self) -> impl Iterator<Item = BodyDigest> {
        self.emails.iter().map(|(_, (body, _))| *body).chain(self.other_bodies.iter().copied())
    }

    /// The files of the list. There is at least one, and each is complete in itself.
    pub fn files(&mut self, mailbox: MailboxRef) -> impl Iterator<Item = Vec<u8>> {
        self.emails.sort_unstable_by_key(|(email, _)| *email);
        self.sorted_files(mailbox)
    }

    fn sorted_files(&self, mailbox: MailboxRef) -> impl Iterator<Item = Vec<u8>> {
        let paths: BTreeMap<u32, String> =
            self.folders.keys().filter_map(|id| Some((*id, self.path(*id)?))).collect();
        let folder = |(id, path): (&u32, &String)| json!({ "path": path, "uid_validity": self.folders[id].uid_validity });
        let folders: Vec<Value> = paths.iter().map(folder).collect();
        let none = self.messages.is_empty().then_some(&self.messages[..]);
        self.messages.chunks(MESSAGES_PER_FILE).chain(none).map(move |messages| {
            let messages: Vec<Value> =
                messages.iter().map(|it| self.describe(it, &paths)).collect();
            let file = json!({
                "mailbox": mailbox.to_string(),
                "addresses": self.addresses,
                "folders": folders,
                "messages": messages,
            });
            format!("{file:#}\n").into_bytes()
        })
    }

    fn describe(&self, message: &Listed, paths: &BTreeMap<u32, String>) -> Value {
        let system = FLAGS.iter().filter(|(bit, _)| message.flags & bit != 0).map(|it| it.1);
        let names = self.folders.get(&message.folder).map_or(&[][..], |it| &it.keywords.names);
        let keywords =
            (0..u128::BITS).zip(names).filter(|(bit, _)| message.keywords >> bit & 1 == 1);
        let flags: Vec<&str> = system.chain(keywords.map(|(_, name)| name.as_str())).collect();
        let at = self.emails.binary_search_by_key(&message.email, |(email, _)| *email);
        let email = at.ok().map(|at| &self.emails[at].1);
        let folder = paths.get(&message.folder);
        json!({
            "folder": folder,
            "uid": message.uid,
            "flags": flags,
            "deleted": message.is_recoverable || folder.is_none(),
            "date": email.map(|(_, date)| timestamp(*date).to_string()),
            "file": email.map(|(body, _)| member_name(body)),
        })
    }

    /// `None` for a folder that is deleted.
    fn path(&self, mut id: u32) -> Option<String> {
        let mut names = Vec::new();
        // The bound ends a cycle of parents.
        while id != 0 && names.len() <= self.folders.len() {
            let profile = &self.folders.get(&id).filter(|it| !it.profile.name.is_empty())?.profile;
            names.insert(0, profile.name.as_str());
            id = profile.parent;
        }
        Some(names.join("/"))
    }
}
