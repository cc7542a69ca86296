//! The messages that a folder of the mailbox holds, by UID and by content.

use std::io;

use super::Stop;
use super::merge::{Flags, FlagsId, Pair};
use super::record::Record;
use super::spill::{Cursor, SpillMap, decode};
use crate::import::forms::{essence, with_other_endings};
use crate::import::known::{Content, content_of};
use crate::import::mailbox::content;

/// A content hash as the numbers of a key.
pub type Digest = [u32; 4];

/// The key of this content.
fn digest(content: &Content) -> Digest {
    decode(content)
}

/// The keys that a message can have in the mailbox: as it is, with the other line endings, and by its essence.
pub type Digests = [Digest; 3];

/// Those of this message.
pub fn digests(message: &[u8]) -> Digests {
    let [as_it_is, other] = [message, &with_other_endings(message)].map(content_of);
    [digest(&as_it_is), digest(&other), essence_of(message)]
}

/// The key that all forms of this message share.
pub fn essence_of(message: &[u8]) -> Digest {
    digest(&content_of(&essence(message)))
}

/// A message of the mailbox.
#[derive(Debug, Clone, Copy)]
pub struct Held {
    /// Its UID here.
    pub uid: u32,
    /// Its flags now.
    pub flags: FlagsId,
    /// Its bytes.
    pub size: u32,
    /// Nobody has delivered or changed it.
    pub is_untouched: bool,
    /// Its content.
    pub digest: Digest,
}

impl Held {
    /// Its pair, if it turns out to be a message of the server. `was_wanted`: a run was about to
    /// store that message.
    pub fn pair(&self, was_wanted: bool) -> Pair {
        let flags = self.is_untouched.then_some(self.flags);
        Pair { here: self.uid, flags, brought: was_wanted && self.is_untouched, is_fresh: false }
    }
}

/// The messages of one folder. A message is free while it belongs to no message of the server.
#[derive(Default)]
pub struct Holdings {
    by_uid: SpillMap<1, 7>,
    /// The UIDs that belong to a message of the server.
    pub taken: SpillMap<1, 0>,
    /// The free messages by content and UID. It is built when it is first needed.
    free: Option<SpillMap<5, 0>>,
    /// There were some when it was built.
    had_free: bool,
    /// The UIDs of the messages that no delivery brought, until they are [taken out](Self::undelivered).
    undelivered: SpillMap<1, 0>,
}

impl Holdings {
    /// Reads a folder, one page at a time.
    pub async fn read(
        client: &dag_client::Client,
        address: &str,
        folder_id: &str,
        record: &mut Record,
    ) -> Result<Self, Stop> {
        let (mut holdings, mut token) = (Self::default(), String::new());
        loop {
            let page = client.list(address, folder_id, None, &token).await?;
            for message in page.messages {
                let flags = record.flags.id(Flags::new(message.system_flags, &message.keywords));
                let is_untouched =
                    message.delivery_id.is_empty() && message.modseq == message.created_modseq;
                let [a, b, c, d] = digest(&content(&message.blake3).unwrap_or_default());
                let value = [flags, message.size as u32, is_untouched.into(), a, b, c, d];
                holdings.by_uid.insert([message.uid], value)?;
                if message.delivery_id.is_empty() {
                    holdings.undelivered.insert([message.uid], [])?;
                }
            }
            token = page.next_page_token;
            if token.is_empty() {
                break;
            }
        }
        // Several folders of the server can share one folder here.
        let sharing = record.folders().iter().filter(|(_, folder)| folder.here == folder_id);
        for mut cursor in sharing.map(|(name, _)| record.cursor(name)).collect::<Vec<_>>() {
            while let Some((_, pair)) = record.next(&mut cursor)? {
                holdings.taken.insert([pair.here], [])?;
            }
        }
        Ok(holdings)
    }

    /// The message with this UID.
    pub fn get(&mut self, uid: u32) -> io::Result<Option<Held>> {
        let held = |[flags, size, is_untouched, digest @ ..]: [u32; 7]| Held {
            uid,
            flags,
            size,
            is_untouched: is_untouched == 1,
            digest,
        };
        Ok(self.by_uid.get([uid])?.map(held))
    }

    /// Whether a message of the server that has no pair could be here.
    pub fn has_free(&mut self) -> io::Result<bool> {
        self.free()?;
        Ok(self.had_free)
    }

    /// Takes a free message with one of these contents, preferably the one with this UID.
    pub fn take_by_content(&mut self, digests: Digests, uid: u32) -> io::Result<Option<Held>> {
        for digest in digests {
            if let Some(held) = self.take_one(digest, uid)? {
                return Ok(Some(held));
            }
        }
        Ok(None)
    }

    /// The UIDs of the free messages that an import of files may have stored in another form. A second call has none.
    pub fn undelivered(&mut self) -> io::Result<SpillMap<1, 0>> {
        let (mut all, mut cursor) = (std::mem::take(&mut self.undelivered), Cursor::new(&[]));
        let mut free = SpillMap::default();
        while let Some((uid, _)) = all.next(&mut cursor)? {
            if self.taken.get(uid)?.is_none() {
                free.insert(uid, [])?;
            }
        }
        Ok(free)
    }

    fn take_one(&mut self, digest: Digest, uid: u32) -> io::Result<Option<Held>> {
        if let Some(held) = self.get(uid)?.filter(|held| held.digest == digest)
            && self.taken.insert([uid], [])?
        {
            return Ok(Some(held));
        }
        loop {
            let free = self.free()?;
            let Some((key, _)) = free.next(&mut Cursor::new(&digest))? else { return Ok(None) };
            free.remove(key)?;
            if self.taken.insert([key[4]], [])? {
                return self.get(key[4]);
            }
        }
    }

    /// The contents of the free messages.
    pub fn free(&mut self) -> io::Result<&mut SpillMap<5, 0>> {
        if self.free.is_none() {
            let (mut free, mut cursor) = (SpillMap::default(), Cursor::new(&[]));
            while let Some(([uid], [.., a, b, c, d])) = self.by_uid.next(&mut cursor)? {
                if self.taken.get([uid])?.is_none() {
                    free.insert([a, b, c, d, uid], [])?;
                    self.had_free = true;
                }
            }
            self.free = Some(free);
        }
        Ok(self.free.get_or_insert_default())
    }
}
