//! Takes over what a lost site has done to mailboxes and their addresses. From DAG version 4.
//!
//! Only its ID identifies a mailbox. For each of its addresses, its primary address and its deletion, the change with
//! the greater [stamp](crate::stamps) is kept, so old copies can be merged repeatedly and in any order.
//!
//! | The old copy has | Here | Result |
//! | --- | --- | --- |
//! | added an address | Another mailbox or a forward has it, or a mailbox had it until a purge that the old copy did not know. | It is withheld. |
//! | removed an address | It is the last one. | The mailbox is [parked](crate::address::parked). |
//! | a mailbox | It was purged. | It stays purged, unless the old copy has restored it after that purge. |
//! | a new mailbox | Another with its primary address was purged meanwhile. | It returns as a deleted one. |
//! | purged a mailbox | It is listed. | It is deleted, and its database decides about the purge. |
//! | purged a mailbox | It was undeleted or restored later. | It stays, without the addresses that only the lost site has changed. |
//!
//! Whatever is not applied is added to the [report](crate::report), unless the [history] shows that it was superseded
//! by a site that knew it. Accounts are merged afterwards, by [`crate::accounts::merge`].

mod order;

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::{Change, Fault};
use dag_types::{DatabaseId, MailboxId, Stamp, StateView};
pub use order::{EntryReader, MergeMailboxes, MergedMailboxes, OldEntry, Step};

use crate::accounts::{Field, history};
use crate::address::{self, Address};
use crate::alter::{self, ADDRESSES_MAX};
use crate::apply::{Verdict, is_gone};
use crate::command::{ChangeAddresses, Retire};
use crate::query;
use crate::record::{MailboxKey, MailboxRecord, address_key, mailbox_key};
use crate::report::{self, ChangeKind, UnmergedChange};
use crate::response::Outcome;
use crate::stamps::{self, AddressStamp, LostPurge, MailboxStamps, hash};

type Result<T, V> = core::result::Result<T, Fault<<V as StateView>::Error>>;

pub(crate) fn merge<V: StateView>(
    change: &mut Change<'_, V>,
    now_ms: u64,
    order: &MergeMailboxes,
) -> Verdict<V::Error> {
    let mut merge = Merge { change, now_ms, order, result: MergedMailboxes::default() };
    for old in order.entries.iter().filter(|old| old.id() != MailboxId::NIL) {
        merge.entry(old)?;
    }
    Ok(Ok(Outcome::MergedMailboxes(merge.result)))
}

struct Merge<'c, 'v, V> {
    change: &'c mut Change<'v, V>,
    now_ms: u64,
    order: &'c MergeMailboxes,
    result: MergedMailboxes,
}

/// A listed mailbox while it is merged. Its record is written at once, and its stamps at the end.
struct Listed {
    record: MailboxRecord,
    stamps: MailboxStamps,
}

impl Listed {
    fn text_of(&self, wanted: &Bytes) -> Option<String> {
        self.record.texts().find(|text| hash(text) == wanted).map(str::to_string)
    }
}

impl<V: StateView> Merge<'_, '_, V> {
    fn entry(&mut self, old: &OldEntry) -> Result<(), V> {
        let (id, is_purged) = (old.id(), old.addresses.is_empty());
        history::adopt(self.change, &id.0, &old.history)?;
        let stamps = stamps::of(&*self.change, &id.0)?;
        let Some(record) = query::by_id(&*self.change, id)?.filter(|it| it.confirmed) else {
            return self.unlisted(old, stamps);
        };
        crate::accounts::release::end_forwards(self.change, &id.0, &old.ended_forwards)?;
        let mut here = Listed { record: record.clone(), stamps: stamps.clone() };
        match self.order.step() {
            Step::Release if is_purged => self.purge(&mut here, old)?,
            Step::Release => self.release(&mut here, old)?,
            Step::Claim if is_purged => {}
            Step::Claim => {
                self.claim(&mut here, old, false)?;
                self.deletion(&mut here, old)?;
            }
        }
        here.stamps.was_merged |= here.record != record;
        if here.stamps != stamps {
            here.stamps.save(self.change);
        }
        if here.stamps.was_merged && (is_purged || self.order.step() == Step::Claim) {
            self.result.changed.push(record.mailbox);
        }
        Ok(())
    }

    fn is_later(&self, one: Stamp, other: Stamp) -> bool {
        if self.order.ignores_eras { one.ms > other.ms } else { one > other }
    }

    fn is_unseen(&self, here: &MailboxStamps, field: Field<'_>, at: Stamp) -> Result<bool, V> {
        history::is_unseen(&*self.change, here, field, at)
    }

    fn report(&mut self, change: UnmergedChange) -> Result<(), V> {
        self.result.conflicts.push(change.mailbox.clone());
        report::add(self.change, change)
    }

    fn report_address(&mut self, id: MailboxId, kind: ChangeKind, text: &str) -> Result<(), V> {
        self.report(UnmergedChange { text: text.into(), ..UnmergedChange::new(id, kind) })
    }

    fn unlisted(&mut self, old: &OldEntry, stamps: MailboxStamps) -> Result<(), V> {
        if old.addresses.is_empty() {
            if self.is_later(old.stamps.purged_at, stamps.purged_at) {
                stamps.into_marker(old.stamps.purged_at).save(self.change);
            }
            return Ok(());
        }
        let is_restored = old.stamps.purged_at == stamps.purged_at
            && old.stamps.lost_purge() == LostPurge::Absent;
        if self.order.step() == Step::Release {
            return Ok(());
        }
        if stamps.was_purged() && !is_restored {
            if !old.is_deleted
                && self.is_unseen(&stamps, Field::Deleted(false), old.stamps.deletion_at)?
            {
                self.report(UnmergedChange::new(old.id(), ChangeKind::Undeletion))?;
            }
        } else if !self.enter(old, stamps)? {
            self.result.unlisted.push(old.stamps.mailbox.clone());
        }
        Ok(())
    }

    /// Lists a mailbox under its own ID, if the order names a database for it. Returns whether it did.
    fn enter(&mut self, old: &OldEntry, stamps: MailboxStamps) -> Result<bool, V> {
        let (id, parked) = (old.id(), address::parked(old.id()));
        let load =
            |&database: &u64| Ok((query::count(&*self.change, DatabaseId(database))?, database));
        let loads: Vec<(u64, u64)> =
            self.order.databases.iter().map(load).collect::<Result<_, V>>()?;
        let Some((_, database)) = loads.into_iter().min() else { return Ok(false) };
        let reservation = query::by_id(&*self.change, id)?;
        if let Some(reservation) = &reservation {
            alter::forget_record(self.change, reservation)?;
        }
        if query::by_address(&*self.change, &parked)?.is_some() {
            return Ok(false);
        }
        let record = MailboxRecord {
            mailbox: stamps.mailbox.clone(),
            database,
            address: parked.as_str().into(),
            confirmed: true,
            // A request that is still creating it can then finish.
            request_id: reservation.map(|it| it.request_id).unwrap_or_default(),
            reserved_at_ms: self.now_ms,
            ..MailboxRecord::default()
        };
        alter::add_to_count(self.change, database, 1)?;
        self.change.put(address_key(&parked), &MailboxKey { mailbox: record.mailbox.clone() });
        self.change.put(mailbox_key(&id.0), &record);
        let mut here = Listed { record, stamps };
        self.release(&mut here, old)?;
        self.claim(&mut here, old, true)?;
        here.stamps.deletion_at = old.stamps.deletion_at;
        let is_superseded = !old.is_deleted && self.has_unknown_purge(old, &old.addresses[0])?;
        if old.is_deleted || is_superseded {
            here.stamps.was_merged = self.set_deleted(&mut here, true)?;
        }
        if is_superseded {
            history::supersede(self.change, &id.0, Field::Deleted(false), old.stamps.deletion_at)?;
            here.stamps.deletion_at =
                Stamp { era: 0, ms: self.now_ms }.after(old.stamps.deletion_at);
            self.report_address(id, ChangeKind::PurgedAddress, &old.addresses[0])?;
        }
        here.stamps.save(self.change);
        Ok(true)
    }

    fn purge(&mut self, here: &mut Listed, old: &OldEntry) -> Result<(), V> {
        if self.is_later(old.stamps.purged_at, here.stamps.purged_at) {
            if here.record.is_live()
                && self.is_later(here.stamps.deletion_at, old.stamps.deletion_at)
            {
                return self.overrule_purge(here, old);
            }
            if !self.set_deleted(here, true)? {
                return Ok(());
            }
            if self.is_later(old.stamps.deletion_at, here.stamps.deletion_at) {
                here.stamps.deletion_at = old.stamps.deletion_at;
            }
            here.stamps.purged_at = old.stamps.purged_at;
            here.stamps.set_lost_purge(LostPurge::Pending);
            self.release_before_purge(here, old)?;
        } else if here.record.is_live()
            && self.is_unseen(&here.stamps, Field::Purge, old.stamps.purged_at)?
        {
            self.overrule_purge(here, old)?;
        }
        match here.stamps.lost_purge() {
            LostPurge::Absent => {}
            LostPurge::Pending => self.result.purged.push(here.record.mailbox.clone()),
            LostPurge::Spared => self.report(UnmergedChange::new(old.id(), ChangeKind::Purge))?,
        }
        Ok(())
    }

    /// Applies the removals that preceded a purge, because it may be spared and a lagging copy may still have those
    /// addresses. The primary one stays if no other would, because the purge has left only a hash of its successor.
    fn release_before_purge(&mut self, here: &mut Listed, old: &OldEntry) -> Result<(), V> {
        let mut old = old.clone();
        let is_removed = |text| old.stamps.address(&hash(text)).is_some_and(|it| it.is_removed);
        if here.record.texts().all(is_removed) {
            old.stamps.addresses.retain(|it| it.hash != hash(&here.record.address));
        }
        self.release(here, &old)
    }

    /// Keeps a mailbox that the lost site has purged. The purge has left only hashes of its addresses, so those that
    /// the lost site added cannot be applied. They count as removed, whether or not a lagging copy has brought them.
    fn overrule_purge(&mut self, here: &mut Listed, old: &OldEntry) -> Result<(), V> {
        let (id, mut old) = (old.id(), old.clone());
        let parked_hash = hash(address::parked(id).as_str());
        let additions = old.stamps.addresses.iter_mut();
        for added in additions.filter(|it| !it.is_removed && it.hash != parked_hash) {
            let (own, text) = (here.stamps.address(&added.hash), here.text_of(&added.hash));
            if own.is_some_and(|own| own.at == added.at && own.merges > added.merges)
                || self.is_later(added.at, here.stamps.address_at(&added.hash, text.is_some()))
            {
                (added.at, added.is_removed) = (Stamp::default().after(added.at), true);
                if let Some(text) = text {
                    self.report_address(id, ChangeKind::Address, &text)?;
                }
            }
        }
        let had_address = !address::is_parked(&here.record.address);
        self.release(here, &old)?;
        if had_address && here.record.texts().all(address::is_parked) {
            self.report(UnmergedChange::new(id, ChangeKind::NoAddress))?;
        }
        self.report(UnmergedChange::new(id, ChangeKind::Deletion))
    }

    fn release(&mut self, here: &mut Listed, old: &OldEntry) -> Result<(), V> {
        let (parked, primary) = (address::parked(old.id()), here.record.address.clone());
        let parked_hash = hash(parked.as_str());
        for removal in
            old.stamps.addresses.iter().filter(|it| it.is_removed && it.hash != parked_hash)
        {
            let text = here.text_of(&removal.hash);
            if !self.is_later(removal.at, here.stamps.address_at(&removal.hash, text.is_some())) {
                if let Some(text) = text
                    && self.is_unseen(
                        &here.stamps,
                        Field::AddressRemoval(&removal.hash),
                        removal.at,
                    )?
                {
                    self.report_address(old.id(), ChangeKind::AddressRemoval, &text)?;
                }
                continue;
            }
            match text {
                Some(text) if !self.remove(&mut here.record, &text)? => {
                    self.report_address(old.id(), ChangeKind::AddressRemoval, &text)?;
                }
                _ => here.stamps.set_address(removal.clone()),
            }
        }
        // Its own forward must not pass to an alias while it waits for its new primary address.
        let is_final =
            old.addresses.first().is_none_or(|it| here.record.address.eq_ignore_ascii_case(it));
        if here.record.address != primary && !is_final && self.owner(parked.as_str())?.is_none() {
            self.change_addresses(&mut here.record, Some(parked.as_str()), parked.as_str())?;
            self.make_primary(&mut here.record, parked.as_str())?;
        }
        Ok(())
    }

    /// `is_new` tells that the mailbox has just been entered, and so has made no change that could be the later one.
    fn claim(&mut self, here: &mut Listed, old: &OldEntry, is_new: bool) -> Result<(), V> {
        let (id, reported) = (old.id(), self.result.conflicts.len());
        for text in old.addresses.iter().filter(|text| !address::is_parked(text)) {
            let hash = hash(text);
            let has = here.text_of(&hash).is_some();
            let (at, own) =
                (old.stamps.address_at(&hash, true), here.stamps.address_at(&hash, has));
            if is_new || self.is_later(at, own) {
                if has || self.add(here, old, text)? {
                    let merges =
                        old.stamps.address(&hash).map_or(0, |it| it.merges.saturating_add(1));
                    here.stamps.set_address(AddressStamp { hash, at, is_removed: false, merges });
                }
            } else if !has
                // Without stamps, either site may have made the change.
                && (own == Stamp::default()
                    || self.is_unseen(&here.stamps, Field::Address(&hash), at)?)
            {
                self.withhold(id, text)?;
            }
        }
        if address::is_parked(&here.record.address) && !here.record.other_addresses.is_empty() {
            self.change_addresses(&mut here.record, None, address::parked(id).as_str())?;
        }
        let texts: Vec<String> = here.record.texts().map(str::to_string).collect();
        for text in texts.iter().filter(|text| !address::is_parked(text)) {
            let is_there = old.addresses.iter().any(|it| it.eq_ignore_ascii_case(text));
            if !is_there && here.stamps.address_at(&hash(text), true) == Stamp::default() {
                self.report_address(id, ChangeKind::AddressRemoval, text)?;
            }
        }
        if texts.iter().all(|text| address::is_parked(text))
            && self.result.conflicts.len() == reported
            && here.record.is_live()
            && !old.addresses.iter().all(|text| address::is_parked(text))
        {
            self.report(UnmergedChange::new(id, ChangeKind::NoAddress))?;
        }
        let (primary, at) = (&old.addresses[0], old.stamps.primary_at);
        if self.is_later(at, here.stamps.primary_at) {
            let former = here.record.address.clone();
            if self.make_primary(&mut here.record, primary)? {
                here.stamps.primary_at = at;
            }
            // It leaves and returns, so that the mailbox's own forward moves.
            if here.record.address != former {
                self.change_addresses(&mut here.record, Some(&former), &former)?;
            }
        } else if here.record.has_alias(primary)
            && self.is_unseen(&here.stamps, Field::Primary(primary), at)?
        {
            self.report_address(id, ChangeKind::PrimaryAddress, primary)?;
        }
        Ok(())
    }

    /// Returns false if the mailbox does not have the address.
    fn make_primary(&mut self, record: &mut MailboxRecord, text: &str) -> Result<bool, V> {
        let Some(at) = record.texts().position(|it| it.eq_ignore_ascii_case(text)) else {
            return Ok(false);
        };
        if let Some(other) = at.checked_sub(1).map(|at| &mut record.other_addresses[at]) {
            core::mem::swap(&mut record.address, other);
            crate::accounts::feed::note(self.change, &record.mailbox)?;
            self.change.put(mailbox_key(&record.mailbox), record);
        }
        Ok(true)
    }

    fn deletion(&mut self, here: &mut Listed, old: &OldEntry) -> Result<(), V> {
        let is_restored = old.stamps.was_purged()
            && old.stamps.lost_purge() == LostPurge::Absent
            && !self.is_later(here.stamps.purged_at, old.stamps.purged_at);
        if is_restored {
            here.stamps.purged_at = old.stamps.purged_at;
        }
        let is_later = self.is_later(old.stamps.deletion_at, here.stamps.deletion_at);
        let differs = old.is_deleted == here.record.is_live();
        let is_unstamped = !is_later && here.stamps.deletion_at == Stamp::default();
        let gives_way = match is_later {
            true => is_gone(&here.record, self.now_ms),
            false => {
                let field = Field::Deleted(old.is_deleted);
                differs && self.is_unseen(&here.stamps, field, old.stamps.deletion_at)?
            }
        };
        if differs && (is_unstamped || gives_way) {
            let kind = if old.is_deleted { ChangeKind::Deletion } else { ChangeKind::Undeletion };
            return self.report(UnmergedChange::new(old.id(), kind));
        }
        if is_later && self.set_deleted(here, old.is_deleted)? {
            here.stamps.deletion_at = old.stamps.deletion_at;
            if !old.is_deleted {
                here.stamps.set_lost_purge(LostPurge::Absent);
            }
        }
        Ok(())
    }

    /// Returns false if the mailbox moves. A deletion starts its period now, because the old one may be over.
    fn set_deleted(&mut self, here: &mut Listed, is_deleted: bool) -> Result<bool, V> {
        if is_deleted != here.record.is_live() {
            return Ok(true);
        }
        let until_ms = self.now_ms.saturating_add(self.order.kept_ms).max(1);
        let kept_until_ms = if is_deleted { until_ms } else { 0 };
        let retire =
            Retire { mailbox: here.record.mailbox.clone(), kept_until_ms, ..Retire::default() };
        let is_done = alter::retire(self.change, &retire)?.is_ok();
        match is_done {
            true => here.record.deleted_until_ms = kept_until_ms,
            false => self.result.moving.push(retire.mailbox),
        }
        Ok(is_done)
    }

    fn has_unknown_purge(&self, old: &OldEntry, text: &str) -> Result<bool, V> {
        let known = old.known_purges.iter().find(|known| known.hash == hash(text));
        Ok(stamps::last_purge(&*self.change, &hash(text))?.is_some_and(|last| {
            known.is_none_or(|known| last.mailbox != known.mailbox && last.at.ms > known.at.ms)
        }))
    }

    fn owner(&self, text: &str) -> Result<Option<MailboxRecord>, V> {
        Address::parse(text).map_or(Ok(None), |address| query::by_address(&*self.change, &address))
    }

    /// Whether this site forwards an address that has no mailbox. The forward would capture a mailbox that gets it.
    fn is_forwarded(&self, text: &str) -> Result<bool, V> {
        let (before, Ok(address)) = (self.change.before(), Address::parse(text)) else {
            return Ok(false);
        };
        Ok(crate::accounts::forward(before, address.as_str())?.is_some()
            && query::by_address(before, &address)?.is_none())
    }

    fn withhold(&mut self, id: MailboxId, text: &str) -> Result<(), V> {
        let other = self.owner(text)?.map(|owner| owner.mailbox).unwrap_or_default();
        let number = u64::from(other.is_empty() && self.is_forwarded(text)?);
        if !other.is_empty() {
            crate::accounts::release::contest(self.change, text)?;
        }
        let change = UnmergedChange::new(id, ChangeKind::Address);
        self.report(UnmergedChange { text: text.into(), other, number, ..change })
    }

    /// Gives a mailbox an address, or reports that it cannot have it. Returns whether it has it.
    fn add(&mut self, here: &mut Listed, old: &OldEntry, text: &str) -> Result<bool, V> {
        let parked = address::parked(old.id());
        let is_possible = Address::parse(text).is_ok()
            && here.record.texts().count() < ADDRESSES_MAX
            && !self.has_unknown_purge(old, text)?
            && !self.is_forwarded(text)?
            && self.vacate(text)?;
        match is_possible {
            true => self.change_addresses(&mut here.record, Some(text), parked.as_str())?,
            false => self.withhold(old.id(), text)?,
        }
        Ok(is_possible)
    }

    /// Takes an address from a mailbox that a lost site has purged, or that has expired. Returns whether it is free.
    fn vacate(&mut self, text: &str) -> Result<bool, V> {
        let Some(mut owner) = self.owner(text)? else { return Ok(true) };
        let mut stamps = stamps::of(&*self.change, &owner.mailbox)?;
        let is_left = stamps.lost_purge() != LostPurge::Absent || is_gone(&owner, self.now_ms);
        if !owner.confirmed || !is_left || !self.remove(&mut owner, text)? {
            return Ok(false);
        }
        let at = Stamp { era: 0, ms: self.now_ms }.after(stamps.address_at(&hash(text), true));
        stamps.set_address(AddressStamp { hash: hash(text), at, is_removed: true, merges: 0 });
        MailboxStamps { was_merged: true, ..stamps }.save(self.change);
        if owner.texts().all(address::is_parked) {
            report::add(self.change, UnmergedChange::new(owner.id(), ChangeKind::NoAddress))?;
        }
        self.result.changed.push(owner.mailbox);
        Ok(true)
    }

    /// Takes an address from a mailbox, which is parked if it has no other. Returns false if that is impossible.
    fn remove(&mut self, record: &mut MailboxRecord, text: &str) -> Result<bool, V> {
        let parked = address::parked(record.id());
        let add = record.other_addresses.is_empty().then_some(parked.as_str());
        if add.is_some() && self.owner(parked.as_str())?.is_some() {
            return Ok(false);
        }
        self.change_addresses(record, add, text).map(|()| true)
    }

    /// The caller has made every check, because a rejected change would leave some of its writes behind.
    fn change_addresses(
        &mut self,
        record: &mut MailboxRecord,
        add: Option<&str>,
        remove: &str,
    ) -> Result<(), V> {
        let add = add.into_iter().map(str::to_string).collect();
        let order = ChangeAddresses {
            mailbox: record.mailbox.clone(),
            add,
            remove: [remove.into()].into(),
        };
        if alter::change_addresses(self.change, &order)?.is_ok()
            && let Some(changed) = query::by_id(&*self.change, record.id())?
        {
            *record = changed;
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "merge_test.rs"]
pub(crate) mod tests;
