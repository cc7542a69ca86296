//! An address that leaves its mailbox takes nothing to its next owner. From DAG version 4.
//!
//! [`apply`] runs after every order, and finds these addresses in the order's writes to the index of addresses. It
//! therefore covers a purge, a removed alias, the takeover of an expired mailbox's address, a restore and a merge.
//!
//! | A forward | The mailbox is gone | The mailbox has other addresses |
//! | --- | --- | --- |
//! | lists the address | The target is removed. | It lists the primary address instead. |
//! | is that of the primary address | It is removed. | It moves to the new one, unless that has its own. |
//! | is that of an alias | It is removed. | It is removed. |
//!
//! A mailbox's send-as grants are treated as the forward of its primary address is.
//!
//! A parked mailbox keeps its own forward and its place in those that list it, because a merge parks a renamed one
//! between two commands. It gets no mail through them.
//!
//! An address stands for its `+detail` forms too. A rewritten forward keeps its stamp and counts the rewrite, so that it
//! overrules no change that an operator has made at a lost site, whatever the clock there said. `Departures::adopt`
//! applies the rule to such a change. The forward of a primary address, or its marker, takes the stamp of its last
//! change to the next one, so that the changes of two sites can be compared whichever of them has renamed the mailbox.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::{Change, Fault, read};
use dag_types::{MailboxId, StateView};

use super::history::{self, History};
use super::order::Merged;
use super::record::{FORWARDS, ForwardRecord, Stamp, Target, forward, key, name_id, page, row};
use super::routing::{grants_of, is_grants};
use crate::address::{self, Address};
use crate::apply::Verdict;
use crate::record::MailboxRecord;
use crate::response::{Altered, NoMailbox, Outcome, Rejection};
use crate::table::{ADDRESSES, MAILBOXES, RELEASES};
use crate::{query, report, stamps};

/// The mailboxes that an address has left.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ReleaseRecord {
    /// The last one. Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// There was another one before it.
    #[prost(bool, tag = "2")]
    pub had_others: bool,
}

/// The mailbox that had an address in an old copy of the directory.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Owner {
    /// Folded.
    #[prost(string, tag = "1")]
    pub address: String,
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "2")]
    pub mailbox: Bytes,
    /// It was the mailbox's primary address.
    #[prost(bool, tag = "3")]
    pub is_primary: bool,
    /// The forwards that the mailbox had at any of its addresses.
    #[prost(message, required, tag = "4")]
    pub forwards: History,
}

/// An operator has joined two mailboxes, so the forwards that list the first one list the second instead.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Join {
    /// Sixteen bytes. It keeps its addresses and its own forwards.
    #[prost(bytes = "bytes", tag = "1")]
    pub source: Bytes,
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "2")]
    pub target: Bytes,
}

/// Enters the former owners of addresses from a backup.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RestoreReleases {
    /// What is known here already stays.
    #[prost(message, repeated, tag = "1")]
    pub releases: Vec<SavedRelease>,
}

/// One row of a [`RestoreReleases`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct SavedRelease {
    /// The ID of the address.
    #[prost(bytes = "bytes", tag = "1")]
    pub id: Bytes,
    /// The mailboxes that it had left.
    #[prost(message, required, tag = "2")]
    pub record: ReleaseRecord,
}

/// An address's departure from a mailbox.
struct Departure {
    mailbox: Bytes,
    /// The address that stands for the mailbox now, if it still exists.
    successor: Option<Target>,
}

impl Departure {
    /// The successor, unless the mailbox is parked.
    fn receiver(&self) -> Option<&Target> {
        self.successor.as_ref().filter(|it| !address::is_parked(&it.address))
    }
}

/// Departures by their folded addresses.
#[derive(Default)]
pub(super) struct Departures {
    all: BTreeMap<String, Departure>,
    /// The primary addresses among them by the IDs of their forwards, because a marker has no source.
    primaries: BTreeMap<Bytes, String>,
    /// The free addresses of an old copy's mailboxes that are not listed here yet.
    awaited: BTreeSet<String>,
    /// An old copy's primary addresses that are aliases here, by the IDs of their forwards. Only these forwards move.
    demoted: BTreeMap<Bytes, Departures>,
    /// The IDs of an old copy's aliases that are primary addresses here.
    promoted: BTreeSet<Bytes>,
}

/// Whether an address has belonged to another mailbox than the one that has it now. A right that names the address may
/// then have been meant for somebody else.
pub fn has_former_owner<V: StateView>(
    view: &V,
    address: &Address,
) -> Result<bool, Fault<V::Error>> {
    let Some(former) = released(view, address.as_str())? else { return Ok(false) };
    let owner = owner(view, address.as_str())?;
    Ok(former.had_others || owner.is_none_or(|owner| owner.mailbox != former.mailbox))
}

/// Records that a lost site has given an address to another mailbox, for which its rights were meant.
pub(crate) fn contest<V: StateView>(
    change: &mut Change<'_, V>,
    address: &str,
) -> Result<(), Fault<V::Error>> {
    let folded = address.to_ascii_lowercase();
    let known = released(&*change, &folded)?.unwrap_or_default();
    change.put(key(RELEASES, &name_id(&folded)), &ReleaseRecord { had_others: true, ..known });
    Ok(())
}

pub(crate) fn restore<V: StateView>(
    change: &mut Change<'_, V>,
    order: &RestoreReleases,
) -> Verdict<V::Error> {
    for SavedRelease { id, record: saved } in &order.releases {
        let known: ReleaseRecord = row(&*change, RELEASES, id)?.unwrap_or_else(|| saved.clone());
        let had_others = known.had_others || saved.had_others || known.mailbox != saved.mailbox;
        change.put(key(RELEASES, id), &ReleaseRecord { had_others, ..known });
    }
    Ok(Ok(Outcome::Merged(Merged::default())))
}

/// Applies the rule to every address that the command has taken from a mailbox. A merge reports a forward that
/// gives way to that of an alias, because no operator has seen the two together. Its mailbox is then added to
/// the merge's `conflicts`.
pub(crate) fn apply<V: StateView>(
    change: &mut Change<'_, V>,
    conflicts: Option<&mut Vec<Bytes>>,
) -> Result<(), Fault<V::Error>> {
    let mut departures = Departures::default();
    for key in change.written_keys(ADDRESSES) {
        let address = String::from_utf8_lossy(&key[1..]);
        let Some(former) = owner(change.before(), &address)? else { continue };
        let was_primary = former.address.eq_ignore_ascii_case(&address);
        // A primary address that one order removes and adds has left too, and has returned as an alias.
        let has_left = |now: MailboxRecord| {
            now.mailbox != former.mailbox || (was_primary && now.has_alias(&address))
        };
        if owner(&*change, &address)?.is_none_or(has_left) {
            departures.add(&*change, &address, former.mailbox, was_primary)?;
        }
    }
    if departures.all.is_empty() {
        return Ok(());
    }
    for (address, Departure { mailbox, .. }) in departures.all.iter().filter(|it| !is_grants(it.0))
    {
        let earlier = released(&*change, address)?;
        let had_others = earlier.is_some_and(|it| it.had_others || it.mailbox != *mailbox);
        let record = ReleaseRecord { mailbox: mailbox.clone(), had_others };
        change.put(key(RELEASES, &name_id(address)), &record);
    }
    rewrite_forwards(change, &departures, conflicts)
}

/// Removes the forwards of a mailbox that a lost site has removed or replaced, at whichever address they are here.
pub(crate) fn end_forwards<V: StateView>(
    change: &mut Change<'_, V>,
    mailbox: &[u8],
    ended: &History,
) -> Result<(), Fault<V::Error>> {
    if !ended.hashes.is_empty() {
        for own in history::forwards_of(&*change, mailbox)? {
            if ended.has_forward(&own) {
                history::end(change, mailbox, &own)?;
                change.put(key(FORWARDS, &own.id), &derived(&own, &own.source, Vec::new(), 1));
            }
        }
    }
    Ok(())
}

pub(crate) fn join<V: StateView>(change: &mut Change<'_, V>, order: &Join) -> Verdict<V::Error> {
    let listed = |id| query::by_id(&*change, MailboxId::from_slice(id).unwrap_or_default());
    let (Some(source), Some(target)) = (listed(&order.source)?, listed(&order.target)?) else {
        return Ok(Err(Rejection::NoMailbox(NoMailbox {})));
    };
    let mut departures = Departures::default();
    for text in source.texts() {
        departures.add(&*change, &text.to_ascii_lowercase(), target.mailbox.clone(), false)?;
    }
    rewrite_all(change, |view, forward| match departures.of(view, &forward.source)? {
        Some(_) => Ok(forward.targets.clone()),
        None => departures.targets(view, forward),
    })?;
    Ok(Ok(Outcome::Altered(Altered::default())))
}

fn rewrite_forwards<V: StateView>(
    change: &mut Change<'_, V>,
    departures: &Departures,
    mut conflicts: Option<&mut Vec<Bytes>>,
) -> Result<(), Fault<V::Error>> {
    let mut moved = Vec::new();
    for (id, address) in &departures.primaries {
        if let Some(successor) = &departures.all[address].successor
            && let empty = forward(&*change, &successor.folded)?.map(|_| ForwardRecord::default())
            && let Some(own) = row(&*change, FORWARDS, id)?.or(empty)
        {
            let targets = departures.targets(&*change, &own)?;
            moved.push((id, derived(&own, &successor.folded, targets, 0)));
        }
    }
    rewrite_all(change, |view, forward| match departures.of(view, &forward.source)? {
        Some(_) => Ok(Vec::new()),
        None => departures.targets(view, forward),
    })?;
    for (from, own) in moved {
        let known: ForwardRecord = row(&*change, FORWARDS, &own.id)?.unwrap_or_default();
        let kept = match known.is_present() {
            // It replaces the mailbox's forward, which an old copy may still have.
            true => {
                if let Some(conflicts) = conflicts.as_mut().filter(|_| own.is_present()) {
                    conflicts.push(departures.all[&departures.primaries[from]].mailbox.clone());
                    report::add_forward(change, &own.source, &own, false)?;
                }
                let at = known.at.max(Stamp::default().after(own.at));
                let (set_at, set_by) = (Some(known.origin()), Some(known.change_id()));
                ForwardRecord { at, set_at, set_by, was_promoted: true, ..known }
            }
            // It returns to the marker that it left.
            false if known.change_id() == own.change_id() => {
                let rewrites = known.rewrites.max(own.rewrites).saturating_add(1);
                ForwardRecord { at: known.at, rewrites, ..own }
            }
            false => ForwardRecord { at: own.at.after(known.at), ..own },
        };
        history::carry(change, from, &kept.id)?;
        change.put(key(FORWARDS, &kept.id), &kept);
    }
    Ok(())
}

/// Gives every forward the targets that a function returns for it.
fn rewrite_all<V: StateView>(
    change: &mut Change<'_, V>,
    targets_of: impl Fn(&Change<'_, V>, &ForwardRecord) -> Result<Vec<Target>, Fault<V::Error>>,
) -> Result<(), Fault<V::Error>> {
    let mut rewritten = Vec::new();
    let mut next = Some(Bytes::new());
    while let Some(after) = next {
        let rows: Vec<ForwardRecord>;
        (rows, next) = page(&*change, FORWARDS, &after, usize::MAX)?;
        for old in rows.into_iter().filter(ForwardRecord::is_present) {
            let targets = targets_of(change, &old)?;
            if targets != old.targets {
                rewritten.push(derived(&old, &old.source, targets, 1));
            }
        }
    }
    for forward in rewritten {
        change.put(key(FORWARDS, &forward.id), &forward);
    }
    Ok(())
}

/// Finds the owners of the addresses that the forwards of an old copy name.
pub struct OwnerReader {
    /// The addresses whose forwards were removed, by the IDs of their markers.
    removed: BTreeMap<Bytes, String>,
}

impl OwnerReader {
    /// Reads all mailboxes of the old copy.
    pub fn new<V: StateView>(old: &V) -> Result<Self, Fault<V::Error>> {
        let mut removed = BTreeMap::new();
        let mut next = Some(Bytes::new());
        while let Some(after) = next {
            let rows: Vec<MailboxRecord>;
            (rows, next) = page(old, MAILBOXES, &after, usize::MAX)?;
            for address in rows.iter().flat_map(MailboxRecord::texts).map(str::to_ascii_lowercase) {
                for source in [grants_of(&address), address] {
                    let own: Option<ForwardRecord> = row(old, FORWARDS, &name_id(&source))?;
                    removed.extend(own.filter(|it| !it.is_present()).map(|it| (it.id, source)));
                }
            }
        }
        Ok(Self { removed })
    }

    /// The owners for the forwards of one order.
    pub fn owners<V: StateView>(
        &self,
        old: &V,
        forwards: &[ForwardRecord],
    ) -> Result<Vec<Owner>, Fault<V::Error>> {
        let named = forwards.iter().flat_map(|forward| {
            let source = self.removed.get(&forward.id).unwrap_or(&forward.source);
            forward.targets.iter().map(|target| &target.folded).chain([source])
        });
        let named = named.flat_map(|address| [Some(address.clone()), without_detail(address)]);
        let mut owners = Vec::new();
        for address in named.flatten().collect::<BTreeSet<_>>() {
            if let Some(record) = owner(old, &address)? {
                let is_primary = record.address.eq_ignore_ascii_case(&address);
                let forwards = History::live_forwards(old, &record.mailbox)?;
                owners.push(Owner { address, mailbox: record.mailbox, is_primary, forwards });
            }
        }
        Ok(owners)
    }
}

impl Departures {
    /// The addresses that these owners do not have here. One that nobody has does not count while the merge may
    /// still list its owner.
    pub(super) fn since<V: StateView>(view: &V, owners: &[Owner]) -> Result<Self, Fault<V::Error>> {
        let mut departures = Self::default();
        for Owner { address, mailbox, is_primary, .. } in owners {
            let id = MailboxId::from_slice(mailbox).unwrap_or_default();
            let now = owner(view, address)?;
            let has_left = match &now {
                Some(now) => now.mailbox != *mailbox,
                None => {
                    is_decided(view, address, mailbox)?
                        || query::by_id(view, id)?.is_some_and(|it| it.confirmed)
                }
            };
            if has_left {
                departures.add(view, address, mailbox.clone(), *is_primary)?;
            } else if now.is_none() {
                departures.awaited.insert(address.clone());
            } else if now.is_some_and(|it| !it.has_alias(address)) {
                departures.promoted.extend((!is_primary).then(|| name_id(address)));
            } else if *is_primary {
                for source in [address, &grants_of(address)] {
                    let own = departures.demoted.entry(name_id(source)).or_default();
                    own.add(view, address, mailbox.clone(), true)?;
                }
            }
        }
        Ok(departures)
    }

    /// An old copy's forward as it applies here. It is `None` if the rule removes it, or if it is not known yet whether
    /// its mailbox gets its source. Adds the mailboxes that lose a forward, or a place in one, to `losers`.
    pub(super) fn adopt<V: StateView>(
        &self,
        view: &V,
        old: &ForwardRecord,
        losers: &mut Vec<Bytes>,
    ) -> Result<Option<ForwardRecord>, Fault<V::Error>> {
        // The mailbox's own forward has only left this address there, and is compared where it is now.
        if !old.is_present() && old.set_at.is_some() && self.promoted.contains(&old.id) {
            return Ok(None);
        }
        let adopted = self.follow(view, old, losers)?;
        let (Some(own), Some(demoted)) = (&adopted, self.demoted.get(&old.id)) else {
            return Ok(adopted);
        };
        // The forward of an alias does not become that of the mailbox.
        match forward(view, &old.source)?.is_some_and(|it| it.change_id() == old.change_id()) {
            true => Ok(adopted),
            false => demoted.follow(view, own, losers),
        }
    }

    fn follow<V: StateView>(
        &self,
        view: &V,
        old: &ForwardRecord,
        losers: &mut Vec<Bytes>,
    ) -> Result<Option<ForwardRecord>, Fault<V::Error>> {
        let mut note = |address: &str, departure: &Departure| {
            if !is_decided(view, address, &departure.mailbox)?
                && !losers.contains(&departure.mailbox)
            {
                losers.push(departure.mailbox.clone());
            }
            Ok::<_, Fault<V::Error>>(())
        };
        let source = self.primaries.get(&old.id).unwrap_or(&old.source);
        let mut renamed = None;
        if let Some(departure) = self.of(view, source)? {
            renamed = departure.successor.as_ref().filter(|_| self.primaries.contains_key(&old.id));
            if renamed.is_none() {
                if old.is_present() {
                    note(source, departure)?;
                }
                return Ok(None);
            }
        }
        let mut sources = [old.source.clone()].into_iter().chain(without_detail(&old.source));
        if sources.any(|it| self.awaited.contains(&it)) && owner(view, &old.source)?.is_none() {
            return Ok(None);
        }
        let mut rewrites = 0;
        for target in old.targets.iter().filter(|it| it.folded != *source) {
            let Some(departure) = self.of(view, &target.folded)? else { continue };
            // An earlier pass of the merge may have taken it unchanged, and a later one may still list the mailbox.
            if departure.successor.is_some()
                || is_decided(view, &target.folded, &departure.mailbox)?
            {
                rewrites = 1;
            }
            if departure.receiver().is_none() {
                note(&target.folded, departure)?;
            }
        }
        let targets = self.targets(view, old)?;
        if renamed.is_none() && targets == old.targets {
            return Ok(Some(old.clone()));
        }
        Ok(Some(derived(old, renamed.map_or(source, |it| &it.folded), targets, rewrites)))
    }

    fn add<V: StateView>(
        &mut self,
        view: &V,
        address: &str,
        mailbox: Bytes,
        was_primary: bool,
    ) -> Result<(), Fault<V::Error>> {
        let listed = query::by_id(view, MailboxId::from_slice(&mailbox).unwrap_or_default())?;
        let addresses = listed.iter().flat_map(MailboxRecord::texts);
        let successor = addresses
            .filter(|text| !text.starts_with("*@"))
            .min_by_key(|text| !was_primary && address::is_parked(text))
            .map(|text| Target { address: text.into(), folded: text.to_ascii_lowercase() });
        if was_primary {
            let successor = successor.as_ref().map(|it| Target {
                address: grants_of(&it.address),
                folded: grants_of(&it.folded),
            });
            self.all.insert(grants_of(address), Departure { mailbox: mailbox.clone(), successor });
            self.primaries
                .extend([address.into(), grants_of(address)].map(|it| (name_id(&it), it)));
        }
        self.all.insert(address.into(), Departure { mailbox, successor });
        Ok(())
    }

    /// The departure that concerns an address, with or without a detail.
    fn of<V: StateView>(
        &self,
        view: &V,
        folded: &str,
    ) -> Result<Option<&Departure>, Fault<V::Error>> {
        if let Some(departure) = self.all.get(folded) {
            return Ok(Some(departure));
        }
        match without_detail(folded).and_then(|base| self.all.get(&base)) {
            Some(departure) if owner(view, folded)?.is_none() => Ok(Some(departure)),
            _ => Ok(None),
        }
    }

    fn targets<V: StateView>(
        &self,
        view: &V,
        forward: &ForwardRecord,
    ) -> Result<Vec<Target>, Fault<V::Error>> {
        let mut known = BTreeSet::new();
        let mut targets = Vec::new();
        for target in &forward.targets {
            let kept =
                self.of(view, &target.folded)?.map_or(Some(target), |it| it.successor.as_ref());
            targets.extend(kept.filter(|it| known.insert(&it.folded)).cloned());
        }
        Ok(targets)
    }
}

/// What becomes of a forward: another one, or a marker if that would send no mail elsewhere.
fn derived(
    old: &ForwardRecord,
    source: &str,
    targets: Vec<Target>,
    rewrites: u64,
) -> ForwardRecord {
    let (id, set_at, set_by) = (name_id(source), Some(old.origin()), Some(old.change_id()));
    // A promoted forward stays later than the one that it has displaced.
    let at = if id == old.id || old.was_promoted { old.at } else { old.origin() };
    let rewrites = old.rewrites.saturating_add(rewrites);
    let marker = ForwardRecord { id, at, set_at, set_by, rewrites, ..ForwardRecord::default() };
    if targets.iter().all(|target| target.folded == source) {
        return marker;
    }
    ForwardRecord { source: source.into(), targets, was_promoted: old.was_promoted, ..marker }
}

/// Whether an operator has taken an address from a mailbox here, or has purged that mailbox.
fn is_decided<V: StateView>(
    view: &V,
    address: &str,
    mailbox: &Bytes,
) -> Result<bool, Fault<V::Error>> {
    Ok(released(view, address)?.is_some_and(|it| it.mailbox == *mailbox)
        || stamps::of(view, mailbox)?.was_purged())
}

/// The address without its `+detail`, if it has one.
pub fn without_detail(address: &str) -> Option<String> {
    let (local, domain) = address.rsplit_once('@')?;
    let (base, _) = local.split_once('+')?;
    Some(format!("{base}@{domain}"))
}

/// The mailbox of an address. A deleted one counts, and a reservation does not.
pub(crate) fn owner<V: StateView>(
    view: &V,
    folded: &str,
) -> Result<Option<MailboxRecord>, Fault<V::Error>> {
    let Ok(address) = Address::parse(folded) else { return Ok(None) };
    Ok(query::by_address(view, &address)?.filter(|record| record.confirmed))
}

fn released<V: StateView>(
    view: &V,
    folded: &str,
) -> Result<Option<ReleaseRecord>, Fault<V::Error>> {
    read(view, &key(RELEASES, &name_id(folded)), "a former owner")
}
