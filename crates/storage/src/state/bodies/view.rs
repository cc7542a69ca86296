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
use crate::state::{Row, StateError, StateRead, part_of};

const WHOLE: Range<usize> = 0..usize::MAX;

pub(super) struct BodyView {
    pub(super) rows: Arc<dyn StateRead>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: Arc<Path>,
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

impl BodyView {
    fn read(&self, key: &[u8], at: BodyPointer, range: Range<usize>) -> Result<Bytes, StateError> {
        BodyFolder { disk: &*self.disk, path: &self.path }.read(at, range).map_err(|fault| {
            let kind = match &fault {
                BodyFault::Damaged { .. } => DamageKind::Altered,
                BodyFault::Unreadable { .. } => DamageKind::ReadError,
                BodyFault::Disk(error) => return StateError::io("read", error),
            };
            self.damage.bad_body(key, kind, fault.to_string())
        })
    }

    fn unless_gap(&self, key: &[u8], value: Bytes) -> Result<Bytes, StateError> {
        if !gap::is_gap(key, &value) {
            return Ok(value);
        }
        Err(self.damage.bad_body(key, DamageKind::Gap, "this copy does not have it".into()))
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
            let body = match stored {
                StoredBody::Row(body) => self.unless_gap(&key, body)?,
                StoredBody::Pointer(pointer) => self.read(&key, pointer, WHOLE)?,
            };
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
        if let Some(pointer) = rows::pointer(&*self.rows, key)? {
            return self.read(key, pointer, range).map(Some);
        }
        let body = self.rows.get(key)?.map(|value| self.unless_gap(key, value)).transpose()?;
        Ok(body.map(|body| part_of(&body, range)))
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
}
