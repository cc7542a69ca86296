//! Pages of rows and digests, ordered by mailbox.
//!
//! The state is ordered by table first. Its tables are therefore scanned side by side and merged, which costs far less
//! than a seek for each table of each mailbox. A page token is the key of the next row, so the node keeps nothing
//! between two pages.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::RangeInclusive;

use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_node::store::machine::ReadFault;
use dag_types::{MailboxId, probe};
use directory::record::BACKED_UP;
use mailbox::backup::{RowSum, mailbox_of};
use mailbox::keys::{self, OF_MAILBOXES};
use storage::state::{Row, StateRead};

const ROWS_PER_SCAN: usize = 256;

/// The work of one page.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// The rows that are returned, and their bytes.
    rows: usize,
    bytes: usize,
    /// The digests that are returned, and the rows that are read for them.
    digests: usize,
    summed_rows: usize,
}

impl Limits {
    pub const PAGE: Self =
        Self { rows: 20_000, bytes: 2 << 20, digests: 5_000, summed_rows: 200_000 };
}

/// Ranges of mailboxes, in ascending order.
pub(super) struct Selection(VecDeque<RangeInclusive<MailboxId>>);

impl Selection {
    /// These mailboxes, or all if there is none.
    pub fn of(mut ids: Vec<[u8; 16]>) -> Self {
        if ids.is_empty() {
            return Self([MailboxId([0; 16])..=MailboxId([0xff; 16])].into());
        }
        ids.sort_unstable();
        ids.dedup();
        Self(ids.into_iter().map(|id| MailboxId(id)..=MailboxId(id)).collect())
    }
}

/// The order of all pages: by mailbox, and then by key.
pub(super) fn by_mailbox(left: &[u8], right: &[u8]) -> Ordering {
    (left.get(1..17), left).cmp(&(right.get(1..17), right))
}

fn first_key(table: u8, mailbox: MailboxId) -> Vec<u8> {
    [&[table], &mailbox.0[..]].concat()
}

/// The least key after all those of a mailbox in a table.
fn end_key(table: u8, mailbox: MailboxId) -> Vec<u8> {
    match u128::from_be_bytes(mailbox.0).checked_add(1) {
        Some(next) => first_key(table, MailboxId(next.to_be_bytes())),
        None => vec![table + 1],
    }
}

/// A range of keys that is read ahead.
struct Scan {
    from: Vec<u8>,
    to: Vec<u8>,
    rows: VecDeque<Row>,
}

impl Scan {
    fn new(from: Vec<u8>, to: Vec<u8>) -> Self {
        Self { from, to, rows: VecDeque::new() }
    }

    fn peek(&mut self, view: &dyn StateRead) -> Result<Option<&Row>, ReadFault> {
        if self.rows.is_empty() && self.from < self.to {
            let rows = view.scan_once(&self.from, &self.to, ROWS_PER_SCAN)?;
            self.from = match rows.last() {
                Some((key, _)) if rows.len() == ROWS_PER_SCAN => [key, &[0][..]].concat(),
                _ => self.to.clone(),
            };
            self.rows = rows.into();
        }
        Ok(self.rows.front())
    }

    /// The mailbox of its next row.
    fn mailbox(&mut self, view: &dyn StateRead) -> Result<Option<MailboxId>, ReadFault> {
        let Some((key, _)) = self.peek(view)? else { return Ok(None) };
        let damaged = || mailbox::Fault::DamagedRecord {
            key: key.iter().map(|byte| format!("{byte:02x}")).collect(),
            detail: "its key has no mailbox".into(),
        };
        Ok(Some(mailbox_of(key).ok_or_else(damaged)?))
    }
}

/// The rows of some mailboxes.
struct MergedRows<'v> {
    view: &'v dyn StateRead,
    selection: Selection,
    /// The first key to return. Empty to begin with the first one.
    start: Bytes,
    /// One for each table, over the current range of mailboxes.
    scans: Vec<Scan>,
    /// The mailbox and the scan of the last row.
    current: Option<(MailboxId, usize)>,
}

impl<'v> MergedRows<'v> {
    fn new(view: &'v dyn StateRead, mut selection: Selection, start: Bytes) -> Self {
        selection.0.retain(|range| Some(*range.end()) >= mailbox_of(&start));
        Self { view, selection, start, scans: Vec::new(), current: None }
    }

    /// A backup never sees the probe mailbox.
    fn next_row(&mut self) -> Result<Option<(MailboxId, Row)>, ReadFault> {
        loop {
            match self.next_stored_row()? {
                Some((mailbox, _)) if probe::is_mailbox(&mailbox.0) => {}
                row => return Ok(row),
            }
        }
    }

    fn next_stored_row(&mut self) -> Result<Option<(MailboxId, Row)>, ReadFault> {
        loop {
            if let Some((mailbox, at)) = self.current
                && self.scans[at].mailbox(self.view)? == Some(mailbox)
            {
                return Ok(self.scans[at].rows.pop_front().map(|row| (mailbox, row)));
            }
            self.current = None;
            for (at, scan) in self.scans.iter_mut().enumerate() {
                let head = scan.mailbox(self.view)?.map(|mailbox| (mailbox, at));
                self.current = self.current.into_iter().chain(head).min();
            }
            if self.current.is_none() {
                let Some(range) = self.selection.0.pop_front() else { return Ok(None) };
                self.scans = OF_MAILBOXES.iter().map(|table| self.scan(*table, &range)).collect();
            }
        }
    }

    fn scan(&self, table: u8, range: &RangeInclusive<MailboxId>) -> Scan {
        let from = match mailbox_of(&self.start).filter(|mailbox| range.contains(mailbox)) {
            None => first_key(table, *range.start()),
            Some(mailbox) => match table.cmp(&self.start[0]) {
                Ordering::Less => end_key(table, mailbox),
                Ordering::Equal => self.start.to_vec(),
                Ordering::Greater => first_key(table, mailbox),
            },
        };
        Scan::new(from, end_key(table, *range.end()))
    }
}

/// Rows that are collected for a response.
#[derive(Default)]
struct Page {
    rows: Vec<api::BackupRow>,
    bytes: usize,
}

impl Page {
    fn is_full(&self, limits: Limits) -> bool {
        self.rows.len() >= limits.rows || self.bytes >= limits.bytes
    }

    fn push(&mut self, key: Bytes, value: Option<Bytes>) {
        self.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
        self.rows.push(api::BackupRow { key, value });
    }

    fn before(self, next_page_token: Bytes) -> api::ReadRowsResponse {
        api::ReadRowsResponse { rows: self.rows, next_page_token }
    }
}

/// The rows of mailboxes, from the key `start` on.
pub(super) fn mailboxes(
    view: &dyn StateRead,
    selection: Selection,
    start: Bytes,
    limits: Limits,
) -> Result<api::ReadRowsResponse, ReadFault> {
    let (mut rows, mut page) = (MergedRows::new(view, selection, start), Page::default());
    while let Some((_, (key, value))) = rows.next_row()? {
        if page.is_full(limits) {
            return Ok(page.before(key));
        }
        page.push(key, Some(value));
    }
    Ok(page.before(Bytes::new()))
}

/// The rows of the directory, from the key `start` on.
pub(super) fn directory(
    view: &dyn StateRead,
    start: &[u8],
    limits: Limits,
) -> Result<api::ReadRowsResponse, ReadFault> {
    let mut page = Page::default();
    for table in BACKED_UP {
        let mut scan = Scan::new(start.max(&[table]).to_vec(), vec![table + 1]);
        while let Some((key, value)) = scan.peek(view)?.cloned() {
            if page.is_full(limits) {
                return Ok(page.before(key));
            }
            page.push(key, Some(value));
            scan.rows.pop_front();
        }
    }
    Ok(page.before(Bytes::new()))
}

/// The present rows of changed keys, from the key `start` on. The keys are ordered [`by_mailbox`].
pub(super) fn changes(
    view: &dyn StateRead,
    keys: &[Bytes],
    start: &[u8],
    limits: Limits,
) -> Result<api::ReadChangesResponse, ReadFault> {
    let (mut page, mut next_page_token) = (Page::default(), Bytes::new());
    for key in &keys[keys.partition_point(|key| by_mailbox(key, start).is_lt())..] {
        if key.get(1..17).is_some_and(probe::is_mailbox) {
            continue;
        }
        if page.is_full(limits) {
            next_page_token = key.clone();
            break;
        }
        page.push(key.clone(), view.get(key)?);
    }
    Ok(api::ReadChangesResponse { accepted: true, rows: page.rows, next_page_token })
}

/// Where a page of digests begins. It carries the sum so far, so that a large mailbox can take several pages.
#[derive(Default)]
pub(super) struct DigestResume {
    sum: RowSum,
    rows: u64,
    start: Bytes,
}

impl DigestResume {
    /// None if this is no token of [`digests`].
    pub fn parse(token: &Bytes) -> Option<Self> {
        if token.is_empty() {
            return Some(Self::default());
        }
        let (sum, rest) = token.split_first_chunk()?;
        let (rows, start) = rest.split_first_chunk()?;
        mailbox_of(start)?;
        let (sum, rows) = (RowSum::from_digest(*sum), u64::from_be_bytes(*rows));
        Some(Self { sum, rows, start: token.slice_ref(start) })
    }

    fn token(&self) -> Bytes {
        [&self.sum.digest()[..], &self.rows.to_be_bytes(), &self.start].concat().into()
    }
}

/// The digests of mailboxes. A page may have none, if it lies within one mailbox.
pub(super) fn digests(
    view: &dyn StateRead,
    selection: Selection,
    DigestResume { mut sum, mut rows, start }: DigestResume,
    limits: Limits,
) -> Result<api::ListDigestsResponse, ReadFault> {
    let (mut digests, mut current) = (Vec::new(), mailbox_of(&start));
    let (mut merged, mut summed) = (MergedRows::new(view, selection, start), 0);
    loop {
        let next = merged.next_row()?;
        let mailbox = next.as_ref().map(|(mailbox, _)| *mailbox);
        if let Some(finished) = current.filter(|_| mailbox != current && rows > 0) {
            digests.push(api::BackupDigest {
                mailbox_id: finished.0.to_vec().into(),
                digest: sum.digest().to_vec().into(),
                rows,
                record: view.get(&keys::mailbox(finished))?,
            });
            (sum, rows) = Default::default();
        }
        let Some((_, (key, value))) = next else {
            return Ok(api::ListDigestsResponse { digests, next_page_token: Bytes::new() });
        };
        if summed >= limits.summed_rows || digests.len() >= limits.digests {
            let next_page_token = DigestResume { sum, rows, start: key }.token();
            return Ok(api::ListDigestsResponse { digests, next_page_token });
        }
        sum.add(&key, &value);
        (current, rows, summed) = (mailbox, rows.saturating_add(1), summed + 1);
    }
}

#[cfg(test)]
#[path = "rows_test.rs"]
pub(super) mod tests;
