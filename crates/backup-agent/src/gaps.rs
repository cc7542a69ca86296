//! The bodies that the repository lacks because they were damaged in the DAG. Their rows are saved without them.
//!
//! The list serves to report them and to try again. If its file is lost, new bases of the mailboxes that the latest
//! segment names find them again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use backup::MailboxRef;
use backup_rules::Slot;
use files::Access;
use mailbox::keys::BodyDigest;

use crate::mirror::{reference, slot};

#[derive(Default)]
pub struct Gaps {
    /// For each mailbox, the hashes with the restore point from which each is missing.
    bodies: BTreeMap<Slot, BTreeMap<BodyDigest, u64>>,
    file: Option<PathBuf>,
}

impl Gaps {
    /// Reads the list in the mirror's directory.
    pub fn open(directory: &Path) -> Self {
        let file = directory.join("gaps");
        let text = fs::read_to_string(&file).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "cannot read the list of message bodies that were not saved");
            }
            String::new()
        });
        let parse = |line: &str| {
            let mut words = line.split(' ');
            let (mailbox, hash) =
                (words.next()?.parse().ok()?, blake3::Hash::from_hex(words.next()?).ok()?);
            Some((slot(mailbox), hash.into(), words.next()?.parse().ok()?))
        };
        let mut gaps = Self { bodies: BTreeMap::new(), file: Some(file) };
        for (slot, hash, point) in text.lines().filter_map(parse) {
            gaps.bodies.entry(slot).or_default().insert(hash, point);
        }
        gaps
    }

    pub fn count(&self, of: impl Fn(Slot) -> bool) -> u64 {
        self.bodies
            .iter()
            .filter(|(slot, _)| of(**slot))
            .map(|(_, hashes)| hashes.len() as u64)
            .sum()
    }

    /// The mailboxes that have gaps.
    pub fn mailboxes(&self, of: impl Fn(Slot) -> bool) -> BTreeSet<MailboxRef> {
        self.bodies.keys().copied().filter(|slot| of(*slot)).map(reference).collect()
    }

    /// The gaps of a mailbox at a restore point.
    pub fn of(&self, slot: Slot, point: u64) -> BTreeSet<BodyDigest> {
        let known = self.bodies.get(&slot).into_iter().flatten();
        known.filter(|(_, since)| **since <= point).map(|(hash, _)| *hash).collect()
    }

    /// Adds the gaps of a segment, before that is uploaded.
    pub fn add(&mut self, point: u64, gaps: Vec<(Slot, BodyDigest)>) -> io::Result<()> {
        if gaps.is_empty() {
            return Ok(());
        }
        for (slot, hash) in gaps {
            self.bodies.entry(slot).or_default().insert(hash, point);
        }
        self.save()
    }

    /// Sets the gaps of a mailbox at a restore point. Those of later points stay.
    pub fn replace(
        &mut self,
        slot: Slot,
        point: u64,
        gaps: &BTreeSet<BodyDigest>,
    ) -> io::Result<()> {
        if self.of(slot, point) == *gaps {
            return Ok(());
        }
        let known = self.bodies.entry(slot).or_default();
        known.retain(|_, since| *since > point);
        gaps.iter().for_each(|hash| _ = known.entry(*hash).or_insert(point));
        self.bodies.retain(|_, hashes| !hashes.is_empty());
        self.save()
    }

    /// Forgets the mailboxes that the backup no longer has at this point. The file follows with the next change.
    pub fn retain(&mut self, point: u64, is_saved: impl Fn(Slot) -> bool) {
        self.bodies
            .retain(|slot, hashes| is_saved(*slot) || hashes.values().any(|since| *since > point));
    }

    fn save(&self) -> io::Result<()> {
        let mut text = String::new();
        for (slot, hashes) in &self.bodies {
            for (hash, point) in hashes {
                let (mailbox, hash) = (reference(*slot), blake3::Hash::from(*hash));
                writeln!(text, "{mailbox} {hash} {point}").expect("a text takes everything");
            }
        }
        self.file
            .iter()
            .try_for_each(|file| files::replace(file, text.as_bytes(), Access::mode(0o600)))
    }
}
