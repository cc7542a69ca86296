//! Objects under `dag/`: everything about a restore point except the mailboxes' own data.

use std::mem;
use std::sync::Arc;

use mailbox::view::Row;

use super::{Packer, Sealed, Sealer, number_of};
use crate::wire::Catalog;
use crate::{Error, HEAD, Kind, MailboxEntry, ObjectName, archive};

/// The records that are kept in memory before they are compressed.
const RECORDS: usize = 10_000;

/// Writes the complete directory and list of mailboxes at one point, so that a reader needs no earlier segment for
/// them. Write one after the first segment, and after the first segment of another DAG: a point has no description
/// until then.
#[derive(Debug)]
pub struct DagWriter {
    packer: Packer,
    kind: Kind,
    catalog: Catalog,
}

impl DagWriter {
    pub(crate) fn new(sealer: Arc<Sealer>, segment: ObjectName) -> Result<Self, Error> {
        let kind = Kind::Dag { number: number_of(segment)?, part: HEAD };
        let mut packer = Packer::new(sealer, kind);
        packer.index.segment = Some(segment);
        packer.index.fresh = true;
        Ok(Self { packer, kind, catalog: Catalog::default() })
    }

    /// Adds the entry of a mailbox.
    pub fn add_mailbox(&mut self, entry: MailboxEntry) {
        self.catalog.entries.insert(entry.mailbox, Some(entry));
        self.flush_if_full();
    }

    /// Adds rows of the directory.
    pub fn add_directory_rows(&mut self, rows: impl IntoIterator<Item = Row>) {
        for (key, value) in rows {
            self.catalog.directory.insert(key, Some(value));
            self.flush_if_full();
        }
    }

    fn flush_if_full(&mut self) {
        if self.catalog.entries.len() + self.catalog.directory.len() >= RECORDS {
            self.packer.add_catalog(mem::take(&mut self.catalog));
        }
    }

    /// The parts that are full. They must be uploaded before the head.
    pub fn take_ready(&mut self) -> Vec<Sealed> {
        self.packer.take_ready()
    }

    /// The parts that have not been taken, and last the head. `description` is an encoded `DescribeDagResponse`, with
    /// the definition, the settings, the grants and the audit log.
    pub fn finish(mut self, description: &[u8]) -> Result<Vec<Sealed>, Error> {
        if description.len() as u64 > archive::MEMBER_BYTES / 2 {
            return Err(Error::Invalid("the DAG's description is larger than 128 MiB".into()));
        }
        self.packer.add_catalog(self.catalog);
        self.packer.index.description =
            Some(self.packer.add_file("description", "pb", description));
        Ok(self.packer.finish(self.kind))
    }
}
