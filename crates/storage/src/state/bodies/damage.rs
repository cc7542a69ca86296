//! Collects the bodies that any reader of a state could not read, and replaces them with good bytes.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Mutex;

use bytes::Bytes;
use dag_types::Write;

use super::{BodyState, lock, rows};
use crate::state::StateError;

/// What exceeds this between two collections is noticed again by the next read.
const NOTICED_MAX: usize = 10_000;

/// Why a body cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DamageKind {
    /// Its bytes fail their checksums, or its file is too short or missing.
    Altered,
    /// The disk reported an error.
    ReadError,
    /// It is a [gap](dag_types::gap), which says nothing about this disk.
    Gap,
}

/// What the readers of a state have found since it was last asked.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Damage {
    /// The keys of the rows of bodies that could not be read.
    pub rows: BTreeSet<Bytes>,
    /// A body file is too short or missing. A scrub finds the bodies that were in it.
    pub has_cut_file: bool,
}

/// Shared by a state and all of its views.
#[derive(Default)]
pub(super) struct DamageLog(Mutex<Damage>);

impl DamageLog {
    pub(super) fn note_row(&self, key: &Bytes) {
        let rows = &mut lock(&self.0).rows;
        if rows.len() < NOTICED_MAX {
            rows.insert(Bytes::copy_from_slice(key));
        }
    }

    pub(super) fn note_cut_file(&self) {
        lock(&self.0).has_cut_file = true;
    }

    pub(super) fn take(&self) -> Damage {
        mem::take(&mut lock(&self.0))
    }
}

impl BodyState {
    /// The ledger's lock orders this with every deletion, so a deleted body never returns.
    pub(super) fn replace_body(&self, key: Bytes, value: Bytes) -> Result<bool, StateError> {
        let mut ledger = self.ledger()?;
        let exists = rows::is_body(&key)
            && (rows::pointer(&*self.rows, &key)?.is_some() || self.rows.get(&key)?.is_some());
        if exists {
            ledger.drop_offer(&key);
            ledger.write(&*self.rows, vec![Write::Put { key, value }])?;
        }
        Ok(exists)
    }
}
