//! `--verify`: looks for the content of each message of the server in the mailbox.

use super::Stop;
use super::folder::Task;
use super::holdings::{Digests, Held, Holdings};
use super::listing::Entry;
use super::merge::{Marking, Pair};
use super::spill::{Cursor, SpillMap};

/// The messages of the mailbox that belong to no message of the server, in any folder. A message
/// that its user has moved is among them. They are read when they are first needed.
#[derive(Default)]
pub struct MovedMessages {
    /// By content, folder and UID.
    contents: Option<SpillMap<6, 0>>,
}

/// What became of a message that has no pair, and that its folder lacks.
pub enum Fate {
    /// No import of files brought it.
    New,
    /// Another folder has it. Before the second visit, this is only assumed.
    Moved,
    /// It came from files and was deleted here.
    Deleted,
}

impl Task<'_> {
    /// Counts a message as identical, or names the difference.
    pub async fn verify(
        &mut self,
        entry: Entry,
        digests: Digests,
        moved: &mut MovedMessages,
    ) -> Result<(), Stop> {
        let pair = self.record.get(&self.folder.name, entry.uid)?;
        let paired = pair.map(|pair| self.holdings.get(pair.here)).transpose()?.flatten();
        let found = match (pair, paired) {
            (Some(pair), Some(held)) if self.is_form_of(held, digests).await? => Some((pair, held)),
            _ => self.take_form_of(digests, entry.uid).await?.map(|it| (it.pair(false), it)),
        };
        // The message found must not stand for one of another folder too. A verification writes no record.
        if let (None, Some((pair, _))) = (pair, found) {
            self.record.pair(&self.folder.name, entry.uid, pair)?;
        }
        let deleted = "it was imported and then deleted in Holdfast; --again imports it again";
        let difference = match (found, pair, paired) {
            (Some((pair, held)), ..) => self.compare_flags(entry, pair, held).map(str::to_owned),
            (None, _, Some(held)) => Some(format!(
                "its content differs from that of UID {} in the mailbox; to import it as well, \
                 run the import once with an empty --records directory",
                held.uid
            )),
            (None, None, None) => match self.fate(digests, moved).await? {
                Fate::New => Some("it is missing in the mailbox".to_owned()),
                Fate::Moved => None,
                Fate::Deleted => Some(deleted.to_owned()),
            },
            (None, Some(_), None) if self.was_moved(digests, moved).await? => None,
            (None, Some(_), None) => Some(deleted.to_owned()),
        };
        match difference {
            Some(why) => self.books.skip(self.origin(entry.uid), why),
            None => self.books.already_there += 1,
        }
        Ok(())
    }

    /// Flags that were changed in the mailbox are no difference. Keywords are only reported, since a
    /// folder may have no room for them.
    fn compare_flags(&mut self, entry: Entry, pair: Pair, held: Held) -> Option<&'static str> {
        let system = |id| self.record.flags.get(id).system;
        match pair.marking(entry.flags, held.flags) {
            Marking::Follow if system(entry.flags) != system(held.flags) => {
                return Some("its flags differ from those in the mailbox");
            }
            Marking::Follow if entry.flags != held.flags => {
                let why = "its keywords differ from those in the mailbox".to_owned();
                self.books.adapted.push((self.origin(entry.uid), why));
            }
            Marking::Keep => self.books.kept += 1,
            Marking::Follow | Marking::Unchanged => {}
        }
        None
    }

    /// Looks for a message among those that came from files. Each of those stands for only one.
    pub async fn fate(
        &mut self,
        digests: Digests,
        moved: &mut MovedMessages,
    ) -> Result<Fate, Stop> {
        let contents = self.from_files.find(digests)?;
        *self.depends_on_others |= !contents.is_empty();
        for content in &contents {
            if !self.from_files.is_settled {
                return Ok(Fate::Moved);
            }
            if self.was_moved([*content; 3], moved).await? {
                self.from_files.take(*content)?;
                return Ok(Fate::Moved);
            }
        }
        for content in contents {
            if self.from_files.is_first_run && self.from_files.take(content)? {
                return Ok(Fate::Deleted);
            }
        }
        Ok(Fate::New)
    }

    /// Takes a message with one of these contents from any folder.
    pub async fn was_moved(
        &mut self,
        digests: Digests,
        moved: &mut MovedMessages,
    ) -> Result<bool, Stop> {
        let contents = match &mut moved.contents {
            Some(contents) => contents,
            none => none.insert(self.read_moved().await?),
        };
        for digest in digests {
            if let Some((key, _)) = contents.next(&mut Cursor::new(&digest))? {
                return Ok(contents.remove(key)?);
            }
        }
        Ok(false)
    }

    async fn read_moved(&mut self) -> Result<SpillMap<6, 0>, Stop> {
        let (client, address) = (self.sync.client, self.sync.address);
        let mut contents = SpillMap::default();
        for (number, folder) in (0..).zip(client.folders(address).await?) {
            let mut holdings =
                Holdings::read(client, address, &folder.folder_id, self.record).await?;
            let (free, mut cursor) = (holdings.free()?, Cursor::new(&[]));
            while let Some(([a, b, c, d, uid], _)) = free.next(&mut cursor)? {
                contents.insert([a, b, c, d, number, uid], [])?;
            }
        }
        Ok(contents)
    }
}
