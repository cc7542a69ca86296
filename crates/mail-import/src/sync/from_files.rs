//! The messages that imports of files brought, and that were moved or deleted before a run could pair them.
//!
//! A message that its folder lacks may have been moved, or the server may have it in two folders. That is known only
//! when every folder has taken its own messages, so such a folder is visited a second time.

use std::io;

use super::holdings::{Digest, Digests, Holdings};
use super::record::Record;
use super::spill::{Cursor, SpillMap, decode};
use super::{Stop, Sync};
use crate::import::brought::Brought;

/// What the record of the imports of files says.
#[derive(Default)]
pub struct FromFiles {
    /// By content: how many came and stand for no message of the server yet.
    counts: SpillMap<4, 1>,
    /// An essence, and a content that has it.
    forms: SpillMap<8, 0>,
    /// Some message came from files.
    pub has_any: bool,
    /// Every folder has taken its own messages.
    pub is_settled: bool,
    /// No run over IMAP came before this one. Otherwise a message that is gone may have had a pair, and so does not
    /// explain another one that is missing.
    pub is_first_run: bool,
    /// The contents that this run will remove from a folder. The server may have moved them, so they are stored again.
    pub leaving: SpillMap<4, 0>,
}

impl FromFiles {
    /// Reads the record for another round.
    pub fn read(self, sync: &Sync<'_>) -> io::Result<Self> {
        let Self { is_first_run, leaving, .. } = self;
        let mut all = Self { is_first_run, leaving, ..Self::default() };
        let Some(mailbox) = &sync.mailbox else { return Ok(all) };
        let brought = Brought::of(sync.records, sync.address, mailbox);
        for content in brought.read() {
            let content: Digest = decode(&content);
            let [count] = all.counts.get(content)?.unwrap_or([0]);
            all.counts.insert(content, [count + 1])?;
            all.has_any = true;
        }
        for (essence, content) in brought.essences() {
            all.forms.insert(decode(&[essence, content].concat()), [])?;
        }
        Ok(all)
    }

    /// Takes out the messages that have a pair, once every folder has been visited.
    pub async fn settle(&mut self, sync: &Sync<'_>, record: &mut Record) -> Result<(), Stop> {
        for folder in sync.client.folders(sync.address).await? {
            let mut holdings =
                Holdings::read(sync.client, sync.address, &folder.folder_id, record).await?;
            let mut cursor = Cursor::new(&[]);
            while let Some(([uid], _)) = holdings.taken.next(&mut cursor)? {
                if let Some(held) = holdings.get(uid)? {
                    self.take(held.digest)?;
                }
            }
        }
        self.is_settled = true;
        Ok(())
    }

    /// The contents with which a message came.
    pub fn find(&mut self, digests: Digests) -> io::Result<Vec<Digest>> {
        let (mut contents, mut cursor) = (Vec::new(), Cursor::new(&digests[2]));
        if self.leaving.get(digests[0])?.is_some() {
            return Ok(contents);
        }
        for digest in digests {
            contents.extend(self.counts.get(digest)?.map(|_| digest));
        }
        while let Some(([.., a, b, c, d], _)) = self.forms.next(&mut cursor)? {
            contents.push([a, b, c, d]);
        }
        Ok(contents)
    }

    /// Takes a message with this content, if one is left.
    pub fn take(&mut self, content: Digest) -> io::Result<bool> {
        match self.counts.get(content)? {
            Some([count]) if count > 0 => self.counts.insert(content, [count - 1]).map(|_| true),
            _ => Ok(false),
        }
    }
}
