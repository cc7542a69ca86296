//! The messages that a folder of the server lists.

use std::collections::HashSet;
use std::io;

use super::merge::{FlagSets, Flags, FlagsId};
use super::spill::{Cursor, SpillMap, decode};
use crate::files::Marks;
use crate::imap::{Account, Detail, Folder, Listed, Listing, State};
use crate::import::batch::system_flags;

/// The flags of a message on the server.
pub fn flags_there(marks: &Marks) -> Flags {
    Flags::new(system_flags(marks), &marks.keywords)
}

/// A listed message.
#[derive(Debug, Clone, Copy)]
pub struct Entry {
    /// Its UID there.
    pub uid: u32,
    /// Its flags there.
    pub flags: FlagsId,
    /// Its size, if the server told it.
    pub size: Option<u32>,
    /// This folder is a view, and another folder has the message.
    pub is_elsewhere: bool,
}

/// Recognises the messages that a view, such as Gmail's All Mail, has in common with other folders.
#[derive(Default)]
pub struct Sightings {
    /// A hash of Message-ID and size, and the number of the listing that had it.
    seen: SpillMap<4, 0>,
    /// The latest listing of each folder, apart from the one that is being listed.
    pub current: HashSet<u32>,
}

impl Sightings {
    /// Notes a message, or returns true if it is in a view and another folder has it.
    fn is_elsewhere(&mut self, listed: &Listed, is_view: bool, listing: u32) -> io::Result<bool> {
        let (Some(id), Some(size)) = (&listed.message_id, listed.size) else { return Ok(false) };
        let [a, b, c] = decode::<3>(blake3::hash(format!("{size} {id}").as_bytes()).as_bytes());
        let mut cursor = Cursor::new(&[a, b, c]);
        while is_view && let Some(([.., other], _)) = self.seen.next(&mut cursor)? {
            if self.current.contains(&other) {
                return Ok(true);
            }
        }
        self.seen.insert([a, b, c, listing], []).map(|_| false)
    }
}

/// The messages of one listing.
#[derive(Default)]
pub struct Entries {
    map: SpillMap<1, 3>,
    /// How many of them another folder has.
    pub elsewhere: u32,
    /// The highest UID.
    pub last_uid: u32,
}

impl Entries {
    /// Lists a folder that was just found in this state. `views` has the number of this listing if
    /// the account has views.
    pub async fn read(
        account: &mut Account<'_>,
        folder: &Folder,
        state: State,
        flags: &mut FlagSets,
        mut views: Option<(&mut Sightings, u32)>,
    ) -> io::Result<(Self, Listing)> {
        let mut entries = Self::default();
        if state.exists == 0 {
            return Ok((entries, Listing { state, count: 0, error: None }));
        }
        let detail = if views.is_some() { Detail::MessageId } else { Detail::Size };
        let mut add = |listed: Listed| -> io::Result<bool> {
            if entries.get(listed.uid)?.is_some() {
                return Ok(false);
            }
            let is_elsewhere = match &mut views {
                Some((seen, number)) => seen.is_elsewhere(&listed, folder.is_view(), *number)?,
                None => false,
            };
            entries.elsewhere += u32::from(is_elsewhere);
            entries.last_uid = entries.last_uid.max(listed.uid);
            let size = listed.size.map_or(0, |size| size.saturating_add(1));
            let flags = flags.id(flags_there(&listed.marks));
            entries.map.insert([listed.uid], [flags, size, is_elsewhere.into()])
        };
        let mut failed = None;
        let found = |listed| add(listed).map_err(|error| failed = Some(error)).unwrap_or(false);
        let listing = account.list(folder, detail, found).await;
        let listing =
            listing.unwrap_or_else(|error| Listing { state, count: 0, error: Some(error) });
        failed.map_or(Ok((entries, listing)), Err)
    }

    /// The message with this UID.
    pub fn get(&mut self, uid: u32) -> io::Result<Option<Entry>> {
        Ok(self.map.get([uid])?.map(|value| entry(([uid], value))))
    }

    /// The next message, by ascending UIDs.
    pub fn next(&mut self, cursor: &mut Cursor<1>) -> io::Result<Option<Entry>> {
        Ok(self.map.next(cursor)?.map(entry))
    }

    /// Takes out a message that needs no more work.
    pub fn settle(&mut self, uid: u32) -> io::Result<()> {
        self.map.remove([uid]).map(drop)
    }
}

fn entry(([uid], [flags, size, is_elsewhere]): ([u32; 1], [u32; 3])) -> Entry {
    Entry { uid, flags, size: size.checked_sub(1), is_elsewhere: is_elsewhere == 1 }
}
