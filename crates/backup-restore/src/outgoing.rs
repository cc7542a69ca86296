//! The rows that a restore sends for one mailbox, a window at a time.
//!
//! A restore changes only the mailbox's **outline**: its record, its folders and the other rows whose number does not
//! grow with its messages. All rows are checked as they stream past, the outline is prepared as if the mailbox were
//! empty, and the rest is sent as it was saved. The node checks the result again before it becomes a mailbox.

use std::path::PathBuf;
use std::{env, io, mem};

use bytes::Bytes;
use dag_types::{MailboxId, Write};
use external_sort::{Sorted, Sorter};
use mailbox::backup::{Checker, Damage, Preparation, Prepared, RowSum, prepare};
use mailbox::keys::{self, table};
use mailbox::map_view::MapView;
use mailbox::records::{FolderRecord, MailboxRecord, MailboxSettings};
use mailbox::view::Row;
use prost::Message as _;

/// The memory for the rows that a transfer sorts, and then sends, at a time.
pub const WINDOW_BYTES: usize = 16 << 20;
const OUTLINE: [u8; 10] = [
    table::MAILBOX,
    table::ADDRESS,
    table::FOLDER,
    table::FOLDER_PROFILE,
    table::FOLDER_NAME,
    table::DEAD_FOLDER,
    table::SPECIAL_USE,
    table::RIGHTS,
    table::SUBSCRIBED_NAME,
    table::LOST_NUMBERS,
];

/// A row of the backup. Rows are ordered by their keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct SavedRow {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// A sorter for the rows of one mailbox. It prefers `/var/tmp`, because `/tmp` is often in memory.
pub fn row_sorter() -> Sorter<SavedRow> {
    let on_disk = || Some(PathBuf::from("/var/tmp")).filter(|it| it.is_dir());
    let chosen = env::var_os("TMPDIR").map(PathBuf::from);
    Sorter::new(WINDOW_BYTES, chosen.or_else(on_disk).unwrap_or_else(env::temp_dir))
}

/// A mailbox that is ready to be sent.
pub struct Outgoing {
    /// Its own record.
    pub record: Bytes,
    /// The sum of the record and the rows. It leaves out remembered requests, because the database may add its own
    /// while the mailbox arrives.
    pub sum: RowSum,
    pub last_uid_validity: u32,
    /// As they were saved.
    pub settings: MailboxSettings,
    /// The record and the folders, by which its messages can be named.
    pub outline: MapView,
    /// The rows that go before `rest`.
    first: Vec<Row>,
    rest: Sorted<SavedRow>,
}

impl Outgoing {
    /// Checks and prepares the saved rows. The outer error is that of the temporary file.
    pub fn of(
        id: MailboxId,
        rows: Sorted<SavedRow>,
        how: &Preparation,
    ) -> io::Result<Result<Self, Damage>> {
        let (mut checker, mut outline, mut sum) = (Checker::new(id), Vec::new(), RowSum::default());
        for row in rows.clone() {
            let SavedRow { key, value } = row?;
            if let Err(damage) = checker.add(&key, &value) {
                return Ok(Err(damage));
            }
            if OUTLINE.contains(&key[0]) {
                // Copies, so that they do not keep their chunks in memory.
                outline.push((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value)));
            } else if key[0] != table::REQUEST {
                let (key, value) = mailbox::backup::restored((key, value));
                sum.add(&key, &value);
            }
        }
        let prepared = checker.finish().and_then(|_| prepare_outline(id, &outline, how));
        Ok(prepared.map(|prepared| Self::new(id, prepared, rows, sum)))
    }

    /// A mailbox whose rows are all prepared already.
    pub fn whole(id: MailboxId, prepared: Prepared) -> Self {
        Self::new(id, prepared, Sorted::default(), RowSum::default())
    }

    /// `sum` is that of the rows which are sent from `rest`.
    fn new(id: MailboxId, prepared: Prepared, rest: Sorted<SavedRow>, mut sum: RowSum) -> Self {
        let Prepared { record, rows: first, last_uid_validity, saved, .. } = prepared;
        let mut outline = MapView::default();
        for (key, value) in first.iter().cloned().chain([(keys::mailbox(id), record.clone())]) {
            if key[0] != table::REQUEST {
                sum.add(&key, &value);
            }
            outline.write(vec![Write::Put { key, value }]);
        }
        let settings = saved.record.settings();
        Self { record, sum, last_uid_validity, settings, outline, first, rest }
    }

    /// About `limit` bytes of the next rows, or none at the end. Every email comes before the rows of deliveries.
    pub fn window(&mut self, limit: usize) -> io::Result<Vec<Row>> {
        let (mut rows, mut bytes) = (mem::take(&mut self.first), 0);
        while bytes < limit
            && let Some(SavedRow { key, value }) = self.rest.next().transpose()?
        {
            if !OUTLINE.contains(&key[0]) {
                bytes += size_of::<Row>() + key.len() + value.len();
                rows.push(mailbox::backup::restored((key, value)));
            }
        }
        Ok(rows)
    }
}

/// Prepares an outline that has been checked together with its messages. The result's digest is not the mailbox's.
fn prepare_outline(id: MailboxId, saved: &[Row], how: &Preparation) -> Result<Prepared, Damage> {
    let emptied = saved.iter().map(|(key, value)| (key.clone(), with_totals(key, value, &[])));
    let mut prepared = prepare(id, emptied.collect(), how)?;
    let fill = |key: &Bytes, value: &mut Bytes| {
        if let Ok(at) = saved.binary_search_by_key(&key, |(key, _)| key) {
            *value = with_totals(key, value, &saved[at].1);
        }
    };
    fill(&keys::mailbox(id), &mut prepared.record);
    prepared.rows.iter_mut().for_each(|(key, value)| fill(key, value));
    Ok(prepared)
}

/// A row with the totals of messages, recoverable items and the outbox that `source` has. An empty source has none.
fn with_totals(key: &[u8], value: &Bytes, source: &[u8]) -> Bytes {
    const CHECKED: &str = "the rows have been checked";
    match key[0] {
        table::MAILBOX => {
            let MailboxRecord {
                messages, size_bytes, items, items_bytes, outgoing, lessons, ..
            } = MailboxRecord::decode(source).expect(CHECKED);
            let own = MailboxRecord::decode(value.clone()).expect(CHECKED);
            MailboxRecord { messages, size_bytes, items, items_bytes, outgoing, lessons, ..own }
                .encode_to_vec()
                .into()
        }
        table::FOLDER => {
            let FolderRecord { exists, unseen, deleted, size_bytes, .. } =
                FolderRecord::decode(source).expect(CHECKED);
            let own = FolderRecord::decode(value.clone()).expect(CHECKED);
            FolderRecord { exists, unseen, deleted, size_bytes, ..own }.encode_to_vec().into()
        }
        _ => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use dag_types::{LogId, Millis};
    use mailbox::backup::{jump_distance, page};
    use mailbox::command::{
        Append, Content, CreateFolder, CreateMailbox, Expunge, Parsed, UidRange, id_bytes,
    };
    use mailbox::{Command, Operation, Outcome, flags};

    use super::*;

    const ID: MailboxId = MailboxId([7; 16]);

    /// Two folders, 60 messages with different flags, and some recoverable items.
    fn saved_rows() -> Vec<Row> {
        let settings = Some(MailboxSettings { retention_ms: 1 << 30, ..Default::default() });
        let create = CreateMailbox { settings, ..CreateMailbox::new(ID, vec!["a@b.org".into()]) };
        let mut operations: Vec<Operation> =
            vec![create.into(), CreateFolder::new(ID, 0, "Work").into()];
        operations.extend((0..60).map(|number: u32| {
            let content = Content::new(format!("Subject: {number}").into(), 0, Parsed::default());
            let system_flags = [0, flags::SEEN, flags::DELETED][number as usize % 3];
            let (mailbox_id, folder) = (id_bytes(ID), 1 + number % 2);
            Append { mailbox_id, folder, content, system_flags, ..Append::default() }.into()
        }));
        let (mailbox_id, uids) = (id_bytes(ID), vec![UidRange::new(1, 10)]);
        operations.push(Expunge { mailbox_id, folder: 1, uids, ..Expunge::default() }.into());
        let mut view = MapView::default();
        for (index, operation) in (1..).zip(operations) {
            let command = Command::new(format!("request-{index}"), Millis(1 << 40), operation);
            let applied = mailbox::apply(&view, LogId { term: 1, index }, &command).unwrap();
            assert!(!matches!(applied.response.outcome, Some(Outcome::Rejected(_))), "{index}");
            view.write(applied.writes);
        }
        page(&view, ID, &[], usize::MAX).unwrap()
    }

    fn outgoing(rows: &[Row], how: &Preparation) -> Result<Outgoing, Damage> {
        let mut sorter = Sorter::new(2_000, env::temp_dir());
        for (key, value) in rows.iter().rev().cloned() {
            sorter.push(SavedRow { key, value }).unwrap();
        }
        Outgoing::of(ID, sorter.sorted().unwrap(), how).unwrap()
    }

    #[test]
    fn the_windows_have_what_the_preparation_of_all_rows_gives() {
        let (rows, distance) = (saved_rows(), jump_distance(0, 5));
        let how = Preparation { distance, is_held: true, ..Preparation::default() };
        let expected = prepare(ID, rows.clone(), &how).unwrap();
        let (mut found, mut sent) = (outgoing(&rows, &how).unwrap(), Vec::new());
        while let window = found.window(1_000).unwrap()
            && !window.is_empty()
        {
            assert!(window.len() < rows.len() / 4);
            sent.extend(window);
        }
        sent.sort_unstable();
        assert_eq!((&sent, &found.record), (&expected.rows, &expected.record));
        assert_eq!(found.last_uid_validity, expected.last_uid_validity);
        assert_eq!(found.sum, Outgoing::whole(ID, expected).sum);
    }

    #[test]
    fn a_missing_message_is_noticed_although_the_outline_is_whole() {
        let mut rows = saved_rows();
        rows.remove(rows.iter().position(|(key, _)| key[0] == table::MESSAGE).unwrap());
        assert!(outgoing(&rows, &Preparation::default()).is_err());
    }
}
