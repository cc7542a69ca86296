//! Divides the rows and bodies of a mailbox into requests.
//!
//! An email row needs its body, and a delivery row needs its email row. So each body travels with the first email
//! row that references it, in requests that may run concurrently. All other rows follow in the order of their keys.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::mem;

use bytes::Bytes;
use dag_api::admin::v1::RestoredRow;
use mailbox::backup::{Damage, body_of};
use mailbox::keys::BodyDigest;
use mailbox::view::Row;

/// The size that a request does not exceed, unless a single body does.
pub const BATCH_BYTES: usize = 2 << 20;

/// The rows of a mailbox, divided by whether they introduce a body.
#[derive(Debug, Default)]
pub struct Division {
    /// The first email row of each body that is not empty.
    pub emails: HashMap<BodyDigest, Row>,
    /// All other rows.
    pub others: Vec<Row>,
}

impl Division {
    /// Divides rows that are in the order of their keys.
    pub fn of(rows: Vec<Row>) -> Result<Self, Damage> {
        let mut division = Self::default();
        for row in rows {
            let body = body_of(&row.0, &row.1)?.filter(|body| body.size > 0);
            match body.map(|body| division.emails.entry(body.digest)) {
                Some(Entry::Vacant(entry)) => {
                    entry.insert(row);
                }
                _ => division.others.push(row),
            }
        }
        Ok(division)
    }
}

/// The content of one request.
#[derive(Debug, Default)]
pub struct Batch {
    pub bodies: Vec<Bytes>,
    pub rows: Vec<RestoredRow>,
    /// The hashes of the bodies that the backup lacks.
    pub lost_bodies: Vec<Bytes>,
    /// The length of all bodies, keys and values.
    pub bytes: usize,
}

impl Batch {
    /// Adds a row with the body that it introduces. If they do not fit, they start a new batch, and the full one is
    /// returned.
    pub fn add(&mut self, (key, value): Row, body: Option<Bytes>) -> Option<Self> {
        let bytes = key.len() + value.len() + body.as_ref().map_or(0, Bytes::len);
        let is_full = self.bytes > 0 && self.bytes + bytes > BATCH_BYTES;
        let full = is_full.then(|| mem::take(self));
        self.bytes += bytes;
        self.bodies.extend(body);
        self.rows.push(RestoredRow { key, value });
        full
    }
}

#[cfg(test)]
mod tests {
    use dag_types::MailboxId;
    use mailbox::keys;
    use mailbox::records::EmailRecord;
    use prost::Message as _;

    use super::*;

    const ID: MailboxId = MailboxId([7; 16]);

    fn email(number: u64, body: u8, size: u64) -> Row {
        let record = EmailRecord { blake3: vec![body; 32].into(), size, ..EmailRecord::default() };
        (keys::email(ID, number), record.encode_to_vec().into())
    }

    #[test]
    fn a_shared_body_is_sent_once_and_an_empty_one_never() {
        let folder = (keys::folder(ID, 1), Bytes::new());
        let rows = [folder, email(1, 9, 5), email(2, 3, 5), email(3, 9, 5), email(4, 1, 0)];
        let division = Division::of(rows.to_vec()).expect("valid rows");
        let first = [([9; 32], rows[1].clone()), ([3; 32], rows[2].clone())];
        assert_eq!(division.emails, HashMap::from(first));
        assert_eq!(division.others, [0, 3, 4].map(|at| rows[at].clone()));
        assert!(Division::of(vec![(keys::email(ID, 1), Bytes::from_static(b"\xff"))]).is_err());
    }

    #[test]
    fn only_a_single_body_makes_a_batch_larger_than_the_limit() {
        let (mut open, mut lengths) = (Batch::default(), Vec::new());
        for size in [3 * BATCH_BYTES, 10, BATCH_BYTES / 2, BATCH_BYTES / 2, 3 * BATCH_BYTES, 10] {
            let full = open.add(email(1, 1, 1), Some(vec![0; size].into()));
            if let Some(full) = full {
                assert!(full.bytes <= BATCH_BYTES || full.bodies.len() == 1);
                assert_eq!(full.bodies.len(), full.rows.len());
                lengths.push(full.rows.len());
            }
        }
        assert_eq!((lengths, open.rows.len()), (vec![1, 2, 1, 1], 1));
    }
}
