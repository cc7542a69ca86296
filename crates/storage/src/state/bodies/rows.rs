//! The engine's rows for bodies in files: pointers, and the list of files.

use std::collections::BTreeMap;

use bytes::Bytes;
use dag_format::body::{BodyPointer, POINTER_BYTES};
use dag_types::Write;

use crate::state::{Row, StateError, StateRead};

pub(super) const BODIES: u8 = 0x80;
pub(super) const POINTERS: u8 = 0xbe;
pub(super) const FILES: u8 = 0xbf;

pub(super) fn is_body(key: &[u8]) -> bool {
    key.first() == Some(&BODIES)
}

/// Whether the engine's rows of a range are just those that users see.
pub(super) fn is_plain(from: &[u8], to: &[u8]) -> bool {
    to <= &[BODIES][..] || from >= &[FILES + 1][..]
}

/// The key of a body's pointer; of the end of the one table, the end of the other.
pub(super) fn pointer_key(body_key: &[u8]) -> Bytes {
    let mut key = body_key.to_vec();
    key[0] += POINTERS - BODIES;
    key.into()
}

/// The pointer of a body, if it has one.
pub(super) fn pointer(
    rows: &dyn StateRead,
    body_key: &[u8],
) -> Result<Option<BodyPointer>, StateError> {
    let key = pointer_key(body_key);
    rows.get(&key)?.map(|value| decode(&key, &value)).transpose()
}

/// The body's key and the pointer in a row of the pointers' table.
pub(super) fn parse_pointer((key, value): &Row) -> Result<(Bytes, BodyPointer), StateError> {
    Ok(([&[BODIES], &key[1..]].concat().into(), decode(key, value)?))
}

fn decode(key: &[u8], value: &[u8]) -> Result<BodyPointer, StateError> {
    BodyPointer::decode(value).map_err(|fault| StateError::corrupt(key, fault))
}

pub(super) fn pointer_write(body_key: &[u8], pointer: &BodyPointer) -> Write {
    let mut value = Vec::with_capacity(POINTER_BYTES);
    pointer.encode(&mut value);
    Write::Put { key: pointer_key(body_key), value: value.into() }
}

pub(super) fn file_key(number: u64) -> Bytes {
    [&[FILES][..], &number.to_be_bytes()].concat().into()
}

pub(super) fn file_write(number: u64, needed_bytes: u64) -> Write {
    Write::Put { key: file_key(number), value: Bytes::copy_from_slice(&needed_bytes.to_be_bytes()) }
}

/// The files of a state, with the bytes that each must have.
pub(super) fn files(rows: &dyn StateRead) -> Result<BTreeMap<u64, u64>, StateError> {
    let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_be_bytes);
    let file = |(key, value): Row| {
        let file = number(&key[1..]).zip(number(&value));
        file.ok_or_else(|| StateError::corrupt(&key, "it names no body file"))
    };
    rows.scan(&[FILES], &[FILES + 1], usize::MAX)?.into_iter().map(file).collect()
}
