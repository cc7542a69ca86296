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
//! A parked mailbox keeps its place in the forwards that list it, because a merge parks a renamed one between two
//! commands. It gets no mail through them, and has no forward of its own.
//!
//! An address stands for its `+detail` forms too. A rewritten forward gets the lowest stamp above its last one, so that
//! it overrules no change that an operator has made at a lost site. `Departures::adopt` applies the rule to such a
//! change.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::{Change, Fault, read};
use dag_types::{MailboxId, StateView};

use super::record::{FORWARDS, ForwardRecord, Stamp, Target, key, name_id, page, row};
use crate::address::{self, Address};
use crate::record::MailboxRecord;
use crate::table::{ADDRESSES, RELEASES};
use crate::{query, stamps};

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
}

/// An address's departure from a mailbox.
struct Departure {
    mailbox: Bytes,
    /// The address that stands for the mailbox now, if it still exists.
    successor: Option<Target>,
    was_primary: bool,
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
    /// The free addresses of an old copy's mailboxes that are not listed here yet.
    awaited: BTreeSet<String>,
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

/// Applies the rule to every address that the command has taken from a mailbox.
pub(crate) fn apply<V: StateView>(change: &mut Change<'_, V>) -> Result<(), Fault<V::Error>> {
    let mut departures = Departures::default();
    for key in change.written_keys(ADDRESSES) {
        let address = String::from_utf8_lossy(&key[1..]);
        let Some(former) = owner(change.before(), &address)? else { continue };
        if owner(&*change, &address)?.is_none_or(|now| now.mailbox != former.mailbox) {
            let was_primary = former.address.eq_ignore_ascii_case(&address);
            departures.add(&*change, &address, former.mailbox, was_primary)?;
        }
    }
    if departures.all.is_empty() {
        return Ok(());
    }
    for (address, Departure { mailbox, .. }) in &departures.all {
        let earlier = released(&*change, address)?;
        let had_others = earlier.is_some_and(|it| it.had_others || it.mailbox != *mailbox);
        let record = ReleaseRecord { mailbox: mailbox.clone(), had_others };
        change.put(key(RELEASES, &name_id(address)), &record);
    }
    rewrite_forwards(change, &departures)
}

fn rewrite_forwards<V: StateView>(
    change: &mut Change<'_, V>,
    departures: &Departures,
) -> Result<(), Fault<V::Error>> {
    let mut rewritten = Vec::new();
    let mut moved = Vec::new();
    let mut next = Some(Bytes::new());
    while let Some(after) = next {
        let rows: Vec<ForwardRecord>;
        (rows, next) = page(&*change, FORWARDS, &after, usize::MAX)?;
        for old in rows.into_iter().filter(ForwardRecord::is_present) {
            let at = Stamp::default().after(old.at);
            let targets = departures.targets(&*change, &old)?;
            if departures.of(&*change, &old.source)?.is_some() {
                let renamed = departures.all.get(&old.source).filter(|it| it.was_primary);
                let successor = renamed.and_then(Departure::receiver);
                moved.extend(successor.map(|to| record(&to.folded, targets, at)));
                rewritten.push(record(&old.source, Vec::new(), at));
            } else if targets != old.targets {
                rewritten.push(record(&old.source, targets, at));
            }
        }
    }
    for forward in rewritten {
        change.put(key(FORWARDS, &forward.id), &forward);
    }
    for forward in moved.into_iter().filter(ForwardRecord::is_present) {
        let known: ForwardRecord = row(&*change, FORWARDS, &forward.id)?.unwrap_or_default();
        if !known.is_present() {
            let at = forward.at.after(known.at);
            change.put(key(FORWARDS, &forward.id), &ForwardRecord { at, ..forward });
        }
    }
    Ok(())
}

/// The owners of the addresses that these forwards of an old copy name.
pub fn owners<V: StateView>(
    old: &V,
    forwards: &[ForwardRecord],
) -> Result<Vec<Owner>, Fault<V::Error>> {
    let named = forwards.iter().flat_map(|forward| {
        forward.targets.iter().map(|target| &target.folded).chain([&forward.source])
    });
    let named = named.flat_map(|address| [Some(address.clone()), without_detail(address)]);
    let mut owners = Vec::new();
    for address in named.flatten().collect::<BTreeSet<_>>() {
        owners.extend(owner(old, &address)?.map(|it| Owner { address, mailbox: it.mailbox }));
    }
    Ok(owners)
}

impl Departures {
    /// The addresses that these owners do not have here. One that nobody has does not count while the merge may
    /// still list its owner.
    pub(super) fn since<V: StateView>(view: &V, owners: &[Owner]) -> Result<Self, Fault<V::Error>> {
        let mut departures = Self::default();
        for Owner { address, mailbox } in owners {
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
                departures.add(view, address, mailbox.clone(), false)?;
            } else if now.is_none() {
                departures.awaited.insert(address.clone());
            }
        }
        Ok(departures)
    }

    /// An old copy's forward as it applies here. It is `None` if its source has left its mailbox, or if it is not known
    /// yet whether that mailbox gets it. Adds the mailboxes that lose a forward, or a place in one, to `losers`.
    pub(super) fn adopt<V: StateView>(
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
        if let Some(departure) = self.of(view, &old.source)? {
            return note(&old.source, departure).map(|()| None);
        }
        let mut sources = [old.source.clone()].into_iter().chain(without_detail(&old.source));
        if sources.any(|it| self.awaited.contains(&it)) && owner(view, &old.source)?.is_none() {
            return Ok(None);
        }
        for target in &old.targets {
            if let Some(gone) = self.of(view, &target.folded)?.filter(|it| it.receiver().is_none())
            {
                note(&target.folded, gone)?;
            }
        }
        let targets = self.targets(view, old)?;
        Ok(Some(if targets == old.targets {
            old.clone()
        } else {
            // An earlier pass of the merge may have taken it unchanged.
            record(&old.source, targets, Stamp::default().after(old.at))
        }))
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
            .min_by_key(|text| address::is_parked(text))
            .map(|text| Target { address: text.into(), folded: text.to_ascii_lowercase() });
        self.all.insert(address.into(), Departure { mailbox, successor, was_primary });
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

/// A forward, or its marker if it would send no mail elsewhere.
fn record(source: &str, targets: Vec<Target>, at: Stamp) -> ForwardRecord {
    let marker = ForwardRecord { id: name_id(source), at, ..ForwardRecord::default() };
    if targets.iter().all(|target| target.folded == source) {
        return marker;
    }
    ForwardRecord { source: source.into(), targets, ..marker }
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
pub(super) fn owner<V: StateView>(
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
