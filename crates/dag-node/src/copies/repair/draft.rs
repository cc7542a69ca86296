//! A bad body while it is put together from this copy's rows and those of others. Only its hash can complete it.

use std::collections::BTreeMap;

use active_manager::damage::BodyVerdict;
use bytes::Bytes;
use dag_types::Mutant;
use mailbox::keys::BodyDigest;
use mailbox::query::{self, Body, BodyRow};
use storage::state::{DamageKind, Row, StateError, StateRead};

use crate::store::machine::{ReadFault, View};

/// What a copy has of a body.
pub(super) enum Examined {
    /// There is nothing to repair.
    Settled(BodyVerdict),
    /// Its chunks are still arriving, so no hash can be checked yet.
    Incomplete,
    Bad(Draft),
}

pub(super) struct Draft {
    pub(super) body: Body,
    /// Why the last of its bad rows cannot be read.
    pub(super) kind: DamageKind,
    pub(super) detail: String,
    rows: Vec<DraftRow>,
    /// The rows were complete once, and had another hash. Any of them may be the wrong one.
    is_doubted: bool,
}

struct DraftRow {
    row: BodyRow,
    own: Option<Bytes>,
    fetched: Option<Bytes>,
}

impl Draft {
    pub(super) fn examine(view: &dyn StateRead, digest: BodyDigest) -> Result<Examined, ReadFault> {
        let Some(body) = query::get_body(&View(view), digest)? else {
            return Ok(Examined::Settled(BodyVerdict::Removed));
        };
        if !body.record.is_whole() {
            return Ok(Examined::Incomplete);
        }
        let (kind, detail) = (DamageKind::Altered, "its bytes do not match its hash".to_owned());
        let mut draft = Self { body, kind, detail, rows: Vec::new(), is_doubted: false };
        for row in draft.body.rows() {
            let own = match view.get(&row.key) {
                Err(StateError::BadBody { kind, detail, .. }) => {
                    (draft.kind, draft.detail) = (kind, detail);
                    None
                }
                read => read?,
            };
            draft.rows.push(DraftRow { row, own, fetched: None });
        }
        Ok(if draft.verify() {
            Examined::Settled(BodyVerdict::Whole)
        } else {
            Examined::Bad(draft)
        })
    }

    pub(super) fn unreadable_rows(&self) -> impl Iterator<Item = &Bytes> {
        self.rows.iter().filter(|it| it.own.is_none()).map(|it| &it.row.key)
    }

    /// The rows to ask the next source for.
    pub(super) fn wanted_rows(&self) -> impl Iterator<Item = Bytes> {
        let wanted = self.rows.iter().filter(|it| self.is_doubted || it.value().is_none());
        wanted.map(|it| it.row.key.clone())
    }

    /// Takes what a source has sent. Returns the rows to store if the body now has its hash.
    pub(super) fn complete_with(&mut self, sent: &BTreeMap<Bytes, Bytes>) -> Option<Vec<Row>> {
        let mut is_changed = false;
        for it in &mut self.rows {
            if let Some(value) = sent.get(&it.row.key) {
                (it.fetched, is_changed) = (Some(value.clone()), true);
            }
        }
        let differing = |it: &DraftRow| {
            let value = it.fetched.clone().filter(|value| Some(value) != it.own.as_ref())?;
            Some((it.row.key.clone(), value))
        };
        (is_changed && self.verify()).then(|| self.rows.iter().filter_map(differing).collect())
    }

    fn verify(&mut self) -> bool {
        if self.rows.iter().any(|it| it.value().is_none()) {
            return false;
        }
        let mut hasher = blake3::Hasher::new();
        let is_whole = self.rows.iter().all(|it| it.plain().map(|it| hasher.update(&it)).is_some());
        let holds = is_whole && *hasher.finalize().as_bytes() == self.body.digest;
        self.is_doubted |= !holds;
        holds || Mutant::RepairNotVerified.planted()
    }
}

impl DraftRow {
    fn value(&self) -> Option<&Bytes> {
        self.fetched.as_ref().or(self.own.as_ref())
    }

    /// Its part of the message, if it has the length and the form that the body's record states.
    fn plain(&self) -> Option<Bytes> {
        let value = self.value().filter(|it| it.len() as u64 == self.row.stored_bytes())?;
        match self.row.compressed_bytes {
            Some(_) => compression::expand_all(value, self.row.bytes as usize).ok(),
            None => Some(value.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use mailbox::limits::BODY_CHUNK_BYTES;
    use mailbox::records::BodyRecord;

    use super::*;

    /// A body of two rows that this copy cannot read, and their right values.
    fn two_bad_rows() -> (Draft, [Row; 2]) {
        let message = Bytes::from(vec![7; BODY_CHUNK_BYTES.max as usize + 9]);
        let record = BodyRecord { size: message.len() as u64, chunks: 2, ..BodyRecord::default() };
        let body = Body { digest: blake3::hash(&message).into(), record };
        let right = [0, 1].map(|at| {
            let row = &body.rows()[at];
            (row.key.clone(), message.slice(..row.bytes as usize))
        });
        let rows = body.rows().into_iter().map(|row| DraftRow { row, own: None, fetched: None });
        let (kind, detail, rows) = (DamageKind::Altered, String::new(), rows.collect());
        (Draft { body, kind, detail, rows, is_doubted: false }, right)
    }

    #[test]
    fn rows_of_two_copies_make_one_body_and_each_is_asked_for_once() {
        let (mut draft, [first, second]) = two_bad_rows();
        assert_eq!(draft.complete_with(&[first.clone()].into()), None);
        assert_eq!(draft.wanted_rows().collect::<Vec<_>>(), std::slice::from_ref(&second.0));
        assert_eq!(draft.complete_with(&[second.clone()].into()), Some(vec![first, second]));
    }

    #[test]
    fn a_wrong_row_is_never_stored_and_the_next_source_can_replace_it() {
        let (mut draft, [first, second]) = two_bad_rows();
        let wrong = (second.0.clone(), Bytes::from(vec![8; 9]));
        assert_eq!(draft.complete_with(&[first.clone(), wrong].into()), None);
        assert_eq!(draft.wanted_rows().count(), 2);
        assert_eq!(draft.complete_with(&[second.clone()].into()), Some(vec![first, second]));
    }
}
