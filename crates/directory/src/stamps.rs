//! When the addresses of a mailbox changed, and when it was deleted, undeleted or purged. From DAG version 4.
//!
//! No order writes these rows itself. [`note`] compares the mailboxes before and after each stamped command, so a new
//! way of changing one cannot forget its stamp. Only the [merge](crate::merge) brings its own stamps.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::{Change, Fault, read};
use dag_types::{Stamp, StateView};

use crate::alter::ADDRESSES_MAX;
use crate::record::MailboxRecord;
use crate::report;
use crate::table::{MAILBOXES, PURGED_ADDRESSES, STAMPS};

/// The stamps of a mailbox. After its purge, only the ID and the stamps of its addresses, its deletion and the purge
/// are left.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MailboxStamps {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// Its addresses, and those that it has lost most recently.
    #[prost(message, repeated, tag = "2")]
    pub addresses: Vec<AddressStamp>,
    /// The latest removal that `addresses` no longer has.
    #[prost(message, required, tag = "3")]
    pub forgotten_at: Stamp,
    /// When it got its primary address.
    #[prost(message, required, tag = "4")]
    pub primary_at: Stamp,
    /// When it was last deleted or undeleted.
    #[prost(message, required, tag = "5")]
    pub deletion_at: Stamp,
    /// When it was last purged. A restore keeps this, so that no old copy repeats that purge.
    #[prost(message, required, tag = "6")]
    pub purged_at: Stamp,
    /// Whether it is deleted because a lost site has purged it.
    #[prost(enumeration = "LostPurge", tag = "7")]
    pub lost_purge: i32,
    /// It is on litigation hold. See [`crate::holds`].
    #[prost(bool, tag = "8")]
    pub is_held: bool,
    /// A merge has changed it, and may have been interrupted before its database had followed.
    #[prost(bool, tag = "9")]
    pub was_merged: bool,
}

/// When a mailbox got or lost an address.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AddressStamp {
    /// The hash of the folded address.
    #[prost(bytes = "bytes", tag = "1")]
    pub hash: Bytes,
    /// When.
    #[prost(message, required, tag = "2")]
    pub at: Stamp,
    /// The mailbox has lost it.
    #[prost(bool, tag = "3")]
    pub is_removed: bool,
    /// How many merges have passed this addition on. It is 0 at the site that made it.
    #[prost(uint32, tag = "4")]
    pub merges: u32,
}

/// What has become of a purge that only a lost site had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum LostPurge {
    /// There is none, or the mailbox has been undeleted since.
    Absent = 0,
    /// The mailbox is deleted, and its database has to tell whether it may be purged.
    Pending = 1,
    /// The mailbox stays deleted, because it has a hold or mail that the lost site never saw.
    Spared = 2,
}

/// The last purge of a mailbox that had an address. A mailbox that another site has created for that address without
/// knowing of the purge is probably the same person's, and must not undo it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PurgedAddress {
    /// The hash of the folded address.
    #[prost(bytes = "bytes", tag = "1")]
    pub hash: Bytes,
    /// The purged mailbox.
    #[prost(bytes = "bytes", tag = "2")]
    pub mailbox: Bytes,
    /// When.
    #[prost(message, required, tag = "3")]
    pub at: Stamp,
}

impl MailboxStamps {
    /// Whether the mailbox has ever been purged.
    pub fn was_purged(&self) -> bool {
        self.purged_at != Stamp::default()
    }

    /// When an address last changed. `has` tells whether the mailbox has it now.
    pub(crate) fn address_at(&self, hash: &Bytes, has: bool) -> Stamp {
        let unknown = if has { Stamp::default() } else { self.forgotten_at };
        self.address(hash).map_or(unknown, |known| known.at)
    }

    pub(crate) fn address(&self, hash: &Bytes) -> Option<&AddressStamp> {
        self.addresses.iter().find(|known| known.hash == hash)
    }

    pub(crate) fn set_address(&mut self, stamp: AddressStamp) {
        self.addresses.retain(|known| known.hash != stamp.hash);
        self.addresses.push(stamp);
        let removals = self.addresses.iter().enumerate().filter(|(_, known)| known.is_removed);
        if removals.clone().count() > ADDRESSES_MAX
            && let Some((oldest, _)) = removals.min_by_key(|(_, known)| known.at)
        {
            self.forgotten_at = self.forgotten_at.max(self.addresses.remove(oldest).at);
        }
    }

    /// What a purge leaves.
    pub(crate) fn into_marker(self, purged_at: Stamp) -> Self {
        let Self { mailbox, addresses, deletion_at, .. } = self;
        Self { mailbox, addresses, deletion_at, purged_at, ..Self::default() }
    }

    pub(crate) fn save<V: StateView>(&self, change: &mut Change<'_, V>) {
        change.put([&[STAMPS], &self.mailbox[..]].concat(), self);
    }

    fn note_change(&mut self, before: Option<&MailboxRecord>, after: &MailboxRecord, now: Stamp) {
        let had: Vec<Bytes> = before.iter().flat_map(|it| it.texts()).map(hash).collect();
        let has: Vec<Bytes> = after.texts().map(hash).collect();
        // A restore may leave out addresses that the mailbox had until its purge.
        let left = self.addresses.iter().filter(|it| before.is_none() && !it.is_removed);
        let former: Vec<Bytes> = left.map(|it| &it.hash).chain(&had).cloned().collect();
        for (these, others, is_removed) in [(&former, &has, true), (&has, &had, false)] {
            for hash in these.iter().filter(|hash| !others.contains(hash)) {
                let at = now.after(self.address_at(hash, is_removed));
                self.set_address(AddressStamp { hash: hash.clone(), at, is_removed, merges: 0 });
            }
        }
        if had.first() != has.first() {
            self.primary_at = now.after(self.primary_at);
        }
        // A restore undoes the deletion that preceded the purge.
        if before.map_or(!self.was_purged(), MailboxRecord::is_live) != after.is_live() {
            self.deletion_at = now.after(self.deletion_at);
            self.set_lost_purge(LostPurge::Absent);
        }
    }
}

/// What stands for an address in a stamp.
pub(crate) fn hash(address: &str) -> Bytes {
    Bytes::copy_from_slice(&blake3::hash(address.to_ascii_lowercase().as_bytes()).as_bytes()[..16])
}

/// The stamps of a mailbox. They are all zero if it has not changed since the DAG reached version 4.
pub fn of<V: StateView>(view: &V, mailbox: &[u8]) -> Result<MailboxStamps, Fault<V::Error>> {
    let stored = read(view, &[&[STAMPS], mailbox].concat(), "the stamps of a mailbox")?;
    let blank = || MailboxStamps { mailbox: Bytes::copy_from_slice(mailbox), ..Default::default() };
    Ok(stored.unwrap_or_else(blank))
}

pub(crate) fn last_purge<V: StateView>(
    view: &V,
    hash: &[u8],
) -> Result<Option<PurgedAddress>, Fault<V::Error>> {
    read(view, &[&[PURGED_ADDRESSES], hash].concat(), "a purged address")
}

/// Stamps whatever a command has changed of confirmed mailboxes.
pub(crate) fn note<V: StateView>(
    change: &mut Change<'_, V>,
    now: Stamp,
) -> Result<(), Fault<V::Error>> {
    let confirmed = |record: Option<MailboxRecord>| record.filter(|record| record.confirmed);
    for key in change.written_keys(MAILBOXES) {
        let before = confirmed(read(change.before(), &key, "a mailbox")?);
        let after = confirmed(read(&*change, &key, "a mailbox")?);
        let old = of(&*change, &key[1..])?;
        let mut new = old.clone();
        match (before, after) {
            (before, Some(after)) => new.note_change(before.as_ref(), &after, now),
            (Some(purged), None) => new = note_purge(change, &purged, new, now)?,
            (None, None) => {}
        }
        if new != old {
            new.save(change);
        }
    }
    Ok(())
}

fn note_purge<V: StateView>(
    change: &mut Change<'_, V>,
    purged: &MailboxRecord,
    stamps: MailboxStamps,
    now: Stamp,
) -> Result<MailboxStamps, Fault<V::Error>> {
    while report::remove(change, &purged.mailbox)? > 0 {}
    // The lost site knew of its own purge when it used these addresses again.
    if stamps.lost_purge() != LostPurge::Absent {
        let purged_at = stamps.purged_at;
        return Ok(stamps.into_marker(purged_at));
    }
    for hash in purged.texts().map(hash) {
        let at = now.after(last_purge(&*change, &hash)?.unwrap_or_default().at);
        let key = [&[PURGED_ADDRESSES], &hash[..]].concat();
        change.put(key, &PurgedAddress { hash, mailbox: purged.mailbox.clone(), at });
    }
    let purged_at = now.after(stamps.purged_at);
    Ok(stamps.into_marker(purged_at))
}
