//! The stamps that accounts and forwards have had here. From DAG version 4.
//!
//! A value of an old copy that gives way in a merge was either superseded here or never arrived. Its time cannot tell
//! which, because the lost site's clock may have been behind. It was superseded only if its stamp is in the history.

use alloc::vec::Vec;

use dag_types::StateView;
use dag_types::change::{Change, Fault, read};

use super::record::{ACCOUNTS, AccountRecord, FORWARDS, Field, ForwardRecord, Stamp, row};
use crate::table::HISTORIES;

/// A merge reports a value whose stamp has been dropped, although it was only superseded.
const STAMPS_MAX: usize = 64;

/// The former stamps of one account or forward.
#[derive(Clone, PartialEq, prost::Message)]
pub struct History {
    /// A hash of each field and time. The most recently replaced one is last.
    #[prost(fixed64, repeated, tag = "1")]
    pub hashes: Vec<u64>,
}

impl History {
    pub(super) fn of<V: StateView>(
        view: &V,
        table: u8,
        id: &[u8],
    ) -> Result<Self, Fault<V::Error>> {
        Ok(read(view, &key(table, id), "former stamps")?.unwrap_or_default())
    }

    pub(super) fn has(&self, field: Field<'_>, at: Stamp) -> bool {
        self.hashes.contains(&hash(field, at))
    }
}

/// Two fields can have the same stamp. The era is left out, because the merge of a fork drops it.
fn hash(field: Field<'_>, at: Stamp) -> u64 {
    let (kind, name) = match field {
        Field::Row => (0, ""),
        Field::Password => (1, ""),
        Field::Source => (2, ""),
        Field::Disabled => (3, ""),
        Field::Services => (4, ""),
        Field::Networks => (5, ""),
        Field::App(name) => (6, name),
    };
    let hash = blake3::hash(&[&[kind], &at.ms.to_be_bytes()[..], name.as_bytes()].concat());
    u64::from_be_bytes(core::array::from_fn(|index| hash.as_bytes()[index]))
}

fn key(table: u8, id: &[u8]) -> Vec<u8> {
    [&[HISTORIES, table], id].concat()
}

/// Records the stamps of whatever a command has replaced.
pub(crate) fn note<V: StateView>(change: &mut Change<'_, V>) -> Result<(), Fault<V::Error>> {
    for key in change.written_keys(ACCOUNTS) {
        let id = &key[1..];
        let Some(before) = row::<_, AccountRecord>(change.before(), ACCOUNTS, id)? else {
            continue;
        };
        let after: AccountRecord = row(&*change, ACCOUNTS, id)?.unwrap_or_default();
        let replaced = before.stamps().filter(|it| after.stamps().all(|kept| kept != *it));
        add(change, (ACCOUNTS, id), replaced.map(|(field, at)| hash(field, at)))?;
    }
    for key in change.written_keys(FORWARDS) {
        let before: Option<ForwardRecord> = row(change.before(), FORWARDS, &key[1..])?;
        add(change, (FORWARDS, &key[1..]), before.map(|it| hash(Field::Row, it.origin())))?;
    }
    Ok(())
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
    new.hashes.drain(..new.hashes.len().saturating_sub(STAMPS_MAX));
    if new != old {
        change.put(key(table, id), &new);
    }
    Ok(())
}
