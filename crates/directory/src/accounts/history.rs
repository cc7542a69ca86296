//! The changes that mailboxes, accounts, domains and forwards have had here. From DAG version 4.
//!
//! A value of an old copy that gives way in a merge was either superseded here or never arrived. Its time cannot tell
//! which, because the lost site's clock may have been behind. It was superseded only if the history has its change.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dag_types::change::{Change, Fault, read};
use dag_types::{MailboxId, StateView};

use super::record::{AccountRecord, DomainRecord, Field, ForwardRecord, Stamp, forward, row};
use super::release::owner;
use crate::alter::ADDRESSES_MAX;
use crate::query;
use crate::stamps::{self, MailboxStamps};
use crate::table::{ACCOUNTS, DOMAINS, FORWARDS, HISTORIES, MAILBOXES, STAMPS};

/// A merge reports a value whose stamp has been dropped, although it was only superseded.
const STAMPS_MAX: usize = 64;
/// A mailbox has stamps for its addresses and for as many removed ones. All of them can be replaced twice.
const MAILBOX_STAMPS_MAX: usize = STAMPS_MAX + 4 * ADDRESSES_MAX;

/// The former stamps of one mailbox, account, domain or forward.
#[derive(Clone, PartialEq, prost::Message)]
pub struct History {
    /// The ID of each change, which is a hash of its value and its stamp. The most recently replaced one is last.
    #[prost(fixed64, repeated, tag = "1")]
    pub hashes: Vec<u64>,
}

impl History {
    pub(crate) fn of<V: StateView>(
        view: &V,
        table: u8,
        id: &[u8],
    ) -> Result<Self, Fault<V::Error>> {
        Ok(read(view, &key(table, id), "former stamps")?.unwrap_or_default())
    }

    /// The forwards that the addresses of a mailbox have, by the changes that set them.
    pub(super) fn live_forwards<V: StateView>(
        view: &V,
        mailbox: &[u8],
    ) -> Result<Self, Fault<V::Error>> {
        let hashes = forwards_of(view, mailbox)?.iter().map(ForwardRecord::change_id).collect();
        Ok(Self { hashes })
    }

    /// The forwards that a mailbox has had, and has at none of its addresses now.
    pub(crate) fn ended_forwards<V: StateView>(
        view: &V,
        mailbox: &[u8],
    ) -> Result<Self, Fault<V::Error>> {
        let mut ended = Self::of(view, MAILBOXES, mailbox)?;
        if !ended.hashes.is_empty() {
            let live = Self::live_forwards(view, mailbox)?;
            ended.hashes.retain(|it| !live.hashes.contains(it));
        }
        Ok(ended)
    }

    pub(crate) fn has(&self, field: Field<'_>, at: Stamp) -> bool {
        self.hashes.contains(&field.change_id(at))
    }

    pub(crate) fn has_forward(&self, forward: &ForwardRecord) -> bool {
        self.hashes.contains(&forward.change_id())
    }
}

/// The forwards of a mailbox's addresses.
pub(super) fn forwards_of<V: StateView>(
    view: &V,
    mailbox: &[u8],
) -> Result<Vec<ForwardRecord>, Fault<V::Error>> {
    let record = query::by_id(view, MailboxId::from_slice(mailbox).unwrap_or_default())?;
    let texts = record.iter().flat_map(|it| it.texts());
    texts.filter_map(|it| forward(view, &it.to_ascii_lowercase()).transpose()).collect()
}

/// Whether an old copy's value is from a change that a mailbox has never had here. A value without a stamp is not.
pub(crate) fn is_unseen<V: StateView>(
    view: &V,
    here: &MailboxStamps,
    field: Field<'_>,
    at: Stamp,
) -> Result<bool, Fault<V::Error>> {
    Ok(at != Stamp::default()
        && !changes_of(view, here)?.contains(&field.change_id(at))
        && !History::of(view, STAMPS, &here.mailbox)?.has(field, at))
}

/// The changes that are in effect for a mailbox.
fn changes_of<V: StateView>(view: &V, stamps: &MailboxStamps) -> Result<Vec<u64>, Fault<V::Error>> {
    let MailboxStamps {
        mailbox,
        addresses,
        primary_at,
        deletion_at,
        purged_at,
        forgotten_at: _,
        lost_purge: _,
        is_held: _,
        was_merged: _,
    } = stamps;
    let record = query::by_id(view, MailboxId::from_slice(mailbox).unwrap_or_default())?;
    let record = record.as_ref().filter(|it| it.confirmed);
    let fields = [
        (Field::Primary(record.map_or("", |it| &it.address)), *primary_at),
        (Field::Deleted(record.is_none_or(|it| !it.is_live())), *deletion_at),
        (Field::Purge, *purged_at),
    ];
    let addresses = addresses.iter().map(|it| match it.is_removed {
        true => (Field::AddressRemoval(&it.hash), it.at),
        false => (Field::Address(&it.hash), it.at),
    });
    let stamped = addresses.chain(fields).filter(|(_, at)| *at != Stamp::default());
    Ok(stamped.map(|(field, at)| field.change_id(at)).collect())
}

fn key(table: u8, id: &[u8]) -> Vec<u8> {
    [&[HISTORIES, table], id].concat()
}

/// Records the stamps of whatever a command has replaced. A forward does not count as ended if the command
/// `merges_mailboxes`, because the lost site may have it at another address.
pub(crate) fn note<V: StateView>(
    change: &mut Change<'_, V>,
    merges_mailboxes: bool,
) -> Result<(), Fault<V::Error>> {
    let keys = [STAMPS, MAILBOXES].into_iter().flat_map(|table| change.written_keys(table));
    for id in keys.map(|key| key[1..].to_vec()).collect::<BTreeSet<_>>() {
        let before = changes_of(change.before(), &stamps::of(change.before(), &id)?)?;
        if !before.is_empty() {
            let kept = changes_of(&*change, &stamps::of(&*change, &id)?)?;
            add(change, (STAMPS, &id), before.into_iter().filter(|it| !kept.contains(it)))?;
        }
    }
    note_table(change, ACCOUNTS, |it: &AccountRecord| it.stamps().collect())?;
    note_table(change, DOMAINS, |it: &DomainRecord| {
        [(Field::Exists(it.is_present()), it.at)].into()
    })?;
    for key in change.written_keys(FORWARDS) {
        let before: Option<ForwardRecord> = row(change.before(), FORWARDS, &key[1..])?;
        let Some(before) = before else { continue };
        let replaced = [before.change_id()];
        add(change, (FORWARDS, &key[1..]), replaced)?;
        if !merges_mailboxes && let Some(owner) = owner(change.before(), &before.source)? {
            add(change, (MAILBOXES, &owner.mailbox), replaced)?;
        }
    }
    Ok(())
}

fn note_table<V: StateView, M: prost::Message + Default>(
    change: &mut Change<'_, V>,
    table: u8,
    stamps: impl Fn(&M) -> Vec<(Field<'_>, Stamp)>,
) -> Result<(), Fault<V::Error>> {
    for key in change.written_keys(table) {
        let id = &key[1..];
        let Some(before) = row(change.before(), table, id)? else { continue };
        let after = row(&*change, table, id)?.unwrap_or_default();
        let kept = stamps(&after);
        let replaced = stamps(&before).into_iter().filter(|it| !kept.contains(it));
        add(change, (table, id), replaced.map(|(field, at)| field.change_id(at)))?;
    }
    Ok(())
}

/// Adds what the lost site has superseded of a mailbox, because another of its copies may have lagged behind.
pub(crate) fn adopt<V: StateView>(
    change: &mut Change<'_, V>,
    mailbox: &[u8],
    old: &History,
) -> Result<(), Fault<V::Error>> {
    if old.hashes.is_empty() {
        return Ok(());
    }
    let known = History::of(&*change, STAMPS, mailbox)?.hashes;
    add(change, (STAMPS, mailbox), old.hashes.iter().copied().filter(|it| !known.contains(it)))
}

/// Records a stamp of a mailbox that a merge has taken and replaced in one command.
pub(crate) fn supersede<V: StateView>(
    change: &mut Change<'_, V>,
    mailbox: &[u8],
    field: Field<'_>,
    at: Stamp,
) -> Result<(), Fault<V::Error>> {
    add(change, (STAMPS, mailbox), [field.change_id(at)])
}

/// The same for a forward.
pub(super) fn supersede_forward<V: StateView>(
    change: &mut Change<'_, V>,
    forward: &ForwardRecord,
) -> Result<(), Fault<V::Error>> {
    add(change, (FORWARDS, &forward.id), [forward.change_id()])
}

/// Records a forward of a mailbox that a lost site has removed or replaced.
pub(super) fn end<V: StateView>(
    change: &mut Change<'_, V>,
    mailbox: &[u8],
    forward: &ForwardRecord,
) -> Result<(), Fault<V::Error>> {
    add(change, (MAILBOXES, mailbox), [forward.change_id()])
}

/// A forward that moves to another address takes its history along.
pub(super) fn carry<V: StateView>(
    change: &mut Change<'_, V>,
    from: &[u8],
    to: &[u8],
) -> Result<(), Fault<V::Error>> {
    let moved = History::of(&*change, FORWARDS, from)?;
    add(change, (FORWARDS, to), moved.hashes)
}

fn add<V: StateView>(
    change: &mut Change<'_, V>,
    (table, id): (u8, &[u8]),
    hashes: impl IntoIterator<Item = u64>,
) -> Result<(), Fault<V::Error>> {
    let old = History::of(&*change, table, id)?;
    let mut new = old.clone();
    for hash in hashes {
        new.hashes.retain(|known| *known != hash);
        new.hashes.push(hash);
    }
    let most = if table == STAMPS { MAILBOX_STAMPS_MAX } else { STAMPS_MAX };
    new.hashes.drain(..new.hashes.len().saturating_sub(most));
    if new != old {
        change.put(key(table, id), &new);
    }
    Ok(())
}
