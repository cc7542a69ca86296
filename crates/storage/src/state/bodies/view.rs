//! Reads a state at one moment, with bodies in the place of their pointers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dag_format::body::BodyPointer;
use dag_types::gap;

use super::damage::{DamageKind, DamageLog};
use super::rows::{self, BODIES, FILES, POINTERS};
use crate::body_file::{BodyFault, BodyFolder};
use crate::disk::Disk;
use crate::state::{Row, StateError, StateRead, StateStore, part_of};

const WHOLE: Range<usize> = 0..usize::MAX;

pub(super) struct BodyView {
    pub(super) rows: Arc<dyn StateRead>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: Arc<Path>,
    /// The engine's present rows; none for a checkpoint.
    pub(super) live: Option<Arc<dyn StateStore>>,
    pub(super) damage: Arc<DamageLog>,
    /// Keeps the files that its rows name.
    pub(super) _reader: Arc<()>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scan {
    Forward,
    Once,
    Backward,
}

enum StoredBody {
    Row(Bytes),
    Pointer(BodyPointer),
}

impl StoredBody {
    fn of(rows: &dyn StateRead, key: &[u8]) -> Result<Option<Self>, StateError> {
        Ok(match rows::pointer(rows, key)? {
            Some(pointer) => Some(Self::Pointer(pointer)),
            None => rows.get(key)?.map(Self::Row),
        })
    }
}

impl BodyView {
    /// Reads a body that may have been repaired since this view was taken. Its key names its content, so the state's
    /// present bytes are right for every view.
    fn read(
        &self,
        key: &[u8],
        stored: StoredBody,
        range: Range<usize>,
    ) -> Result<Bytes, StateError> {
        let first = self.read_stored(key, stored, range.clone());
        let (Err(StateError::BadBody { .. }), Some(live)) = (&first, &self.live) else {
            return first;
        };
        let Some(stored) = StoredBody::of(&*live.snapshot(), key)? else { return first };
        self.read_stored(key, stored, range).inspect_err(|error| {
            if let StateError::BadBody { key, .. } = error {
                self.damage.note_row(key);
            }
        })
    }

    fn read_stored(
        &self,
        key: &[u8],
        stored: StoredBody,
        range: Range<usize>,
    ) -> Result<Bytes, StateError> {
        let bad =
            |kind, detail| StateError::BadBody { key: Bytes::copy_from_slice(key), kind, detail };
        let folder = BodyFolder { disk: &*self.disk, path: &self.path };
        match stored {
            StoredBody::Row(value) if gap::is_gap(key, &value) => {
                Err(bad(DamageKind::Gap, "this copy does not have it".into()))
            }
            StoredBody::Row(value) => Ok(part_of(&value, range)),
            StoredBody::Pointer(pointer) => {
                folder.read(pointer, range).map_err(|fault| match &fault {
                    BodyFault::Damaged { .. } => bad(DamageKind::Altered, fault.to_string()),
                    BodyFault::Unreadable { .. } => bad(DamageKind::ReadError, fault.to_string()),
                    BodyFault::Disk(error) => StateError::io("read", error),
                })
            }
        }
    }

    fn scan_engine(
        &self,
        scan: Scan,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<Row>, StateError> {
        match scan {
            Scan::Forward => self.rows.scan(from, to, limit),
            Scan::Once => self.rows.scan_once(from, to, limit),
            Scan::Backward => self.rows.scan_back(from, to, limit),
        }
    }

    fn scan_visible(
        &self,
        scan: Scan,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<Row>, StateError> {
        let mut parts: [(&[u8], &[u8]); 4] = [
            (from, &[BODIES]),
            (&[BODIES], &[BODIES + 1]),
            (&[BODIES + 1], &[POINTERS]),
            (&[FILES + 1], to),
        ];
        if scan == Scan::Backward {
            parts.reverse();
        }
        let mut found = Vec::new();
        for (start, end) in parts {
            let (from, to, left) = (from.max(start), to.min(end), limit - found.len());
            if from < to && left > 0 {
                found.extend(match rows::is_body(from) {
                    true => self.scan_bodies(scan, from, to, left)?,
                    false => self.scan_engine(scan, from, to, left)?,
                });
            }
        }
        Ok(found)
    }

    fn scan_bodies(
        &self,
        scan: Scan,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<Row>, StateError> {
        let pointers =
            self.scan_engine(scan, &rows::pointer_key(from), &rows::pointer_key(to), limit)?;
        let pointers: Vec<_> =
            pointers.iter().map(rows::parse_pointer).collect::<Result<_, _>>()?;
        // Rows beyond the last of enough pointers would be read in vain.
        let inline = match pointers.get(limit - 1) {
            None => self.scan_engine(scan, from, to, limit)?,
            Some((last, _)) if scan == Scan::Backward => self.scan_engine(scan, last, to, limit)?,
            Some((last, _)) => self.scan_engine(scan, from, last, limit)?,
        };
        let mut stored = BTreeMap::new();
        stored.extend(inline.into_iter().map(|(key, body)| (key, StoredBody::Row(body))));
        stored.extend(pointers.into_iter().map(|(key, at)| (key, StoredBody::Pointer(at))));
        let row = |(key, stored): (Bytes, StoredBody)| {
            let body = self.read(&key, stored, WHOLE)?;
            Ok((key, body))
        };
        match scan {
            Scan::Backward => stored.into_iter().rev().take(limit).map(row).collect(),
            Scan::Forward | Scan::Once => stored.into_iter().take(limit).map(row).collect(),
        }
    }
}

impl StateRead for BodyView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        if rows::is_body(key) { self.get_range(key, WHOLE) } else { self.rows.get(key) }
    }

    fn get_range(&self, key: &[u8], range: Range<usize>) -> Result<Option<Bytes>, StateError> {
        if !rows::is_body(key) {
            return self.rows.get_range(key, range);
        }
        StoredBody::of(&*self.rows, key)?.map(|stored| self.read(key, stored, range)).transpose()
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.scan_visible(Scan::Forward, from, to, limit)
    }

    fn scan_once(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.scan_visible(Scan::Once, from, to, limit)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.scan_visible(Scan::Backward, from, to, limit)
    }

    fn note_bad_body(&self, key: &Bytes) {
        self.damage.note_row(key);
    }
}
