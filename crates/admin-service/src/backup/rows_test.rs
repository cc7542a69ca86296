use std::collections::BTreeMap;

use mailbox::keys::table;

use super::*;

/// A state in memory.
pub(in crate::backup) type Rows = BTreeMap<Bytes, Bytes>;

const IDS: [[u8; 16]; 4] = [[0; 16], [1; 16], [7; 16], [0xff; 16]];

fn probe() -> MailboxId {
    probe::mailbox(dag_types::DatabaseId(16))
}

/// The second mailbox needs several scans of one table, and the third one has lost its record.
fn state() -> Rows {
    let mut rows = Rows::default();
    for (id, messages) in IDS.into_iter().map(MailboxId).zip([0, 600, 2, 3]) {
        let mut own = vec![keys::lost_numbers(id, 5), keys::delivery(id, &[0xff; 16])];
        own.extend((id.0 != IDS[2]).then(|| keys::mailbox(id)));
        own.extend((0..messages).map(|uid| keys::message(id, 1, uid)));
        rows.extend(own.into_iter().map(|key| (key.clone(), key.slice(17..))));
    }
    for other in [
        keys::mailbox(probe()),
        keys::database(),
        keys::body_record(&[1; 32]),
        keys::trace(1, 1, 0),
    ] {
        rows.insert(other, "not saved".into());
    }
    rows
}

fn limits(size: usize) -> Limits {
    Limits { rows: size, bytes: 1 << 20, digests: 2, summed_rows: size }
}

fn expected(state: &Rows, ids: &[[u8; 16]]) -> Vec<Row> {
    let of = |id: &[u8; 16]| {
        let id = Some(MailboxId(*id));
        state.clone().into_iter().filter(move |(key, _)| mailbox_of(key) == id)
    };
    IDS.iter().filter(|id| ids.is_empty() || ids.contains(id)).flat_map(of).collect()
}

fn all_pages<T>(mut page: impl FnMut(Bytes) -> (Vec<T>, Bytes)) -> Vec<T> {
    let (mut all, mut token) = (Vec::new(), Bytes::new());
    loop {
        let (items, next) = page(token);
        all.extend(items);
        if next.is_empty() {
            return all;
        }
        token = next;
    }
}

fn pairs(rows: Vec<api::BackupRow>) -> Vec<Row> {
    rows.into_iter().map(|row| (row.key, row.value.unwrap())).collect()
}

#[test]
fn pages_of_any_size_have_each_row_of_the_selected_mailboxes_once() {
    let state = state();
    for ids in [&IDS[..], &[IDS[3], [9; 16], IDS[1], IDS[3]], &[[9; 16]]] {
        for size in [1, 2, 7, 256, 10_000] {
            let found = all_pages(|start| {
                let page =
                    mailboxes(&state, Selection::of(ids.into()), start, limits(size)).unwrap();
                assert!(page.rows.len() <= size);
                (pairs(page.rows), page.next_page_token)
            });
            assert_eq!(found, expected(&state, ids), "pages of {size}");
        }
    }
}

#[test]
fn a_digest_does_not_depend_on_where_the_pages_end() {
    let state = state();
    for ids in [&[][..], &[IDS[2], [9; 16], IDS[1]]] {
        let digest = |id: &[u8; 16]| {
            let rows = expected(&state, &[*id]);
            api::BackupDigest {
                mailbox_id: id.to_vec().into(),
                rows: rows.len() as u64,
                digest: RowSum::of(rows).digest().to_vec().into(),
                record: state.get(&keys::mailbox(MailboxId(*id))).cloned(),
            }
        };
        let wanted = IDS.iter().filter(|id| ids.is_empty() || ids.contains(id));
        let wanted: Vec<_> = wanted.map(digest).collect();
        for size in [1, 3, 100, 10_000] {
            let found = all_pages(|token| {
                let resume = DigestResume::parse(&token).unwrap();
                let page =
                    digests(&state, Selection::of(ids.into()), resume, limits(size)).unwrap();
                (page.digests, page.next_page_token)
            });
            assert_eq!(found, wanted, "pages of {size}");
        }
    }
    assert!(DigestResume::parse(&"not a token".into()).is_none());
}

#[test]
fn the_directory_gives_only_the_tables_that_a_backup_saves() {
    let key = |table, id: u8| Bytes::from(first_key(table, MailboxId([id; 16])));
    let keys = (0x10..=0x17).flat_map(|table| [key(table, 1), key(table, 2)]);
    let state: Rows = keys.map(|key| (key, Bytes::new())).collect();
    for size in [1, 2, 3, 100] {
        let found = all_pages(|start| {
            let page = directory(&state, &start, limits(size)).unwrap();
            (page.rows.into_iter().map(|row| row.key).collect(), page.next_page_token)
        });
        let saved = [0x11, 0x13, 0x14, 0x15, 0x16].map(|table| [key(table, 1), key(table, 2)]);
        assert_eq!(found, saved.concat());
    }
}

#[test]
fn changes_tell_a_deleted_row_from_an_empty_one() {
    let (state, [first, second, ..]) = (state(), IDS.map(MailboxId));
    let mut keys = [
        keys::mailbox(second),
        keys::email(first, 9),
        keys::mailbox(first),
        keys::mailbox(probe()),
    ];
    keys.sort_by(|left, right| by_mailbox(left, right));
    let found = all_pages(|start| {
        let page = changes(&state, &keys, &start, limits(1)).unwrap();
        (page.rows.into_iter().map(|row| (row.key[0], row.value)).collect(), page.next_page_token)
    });
    let record = (table::MAILBOX, Some(Bytes::new()));
    assert_eq!(found, [record.clone(), (table::EMAIL, None), record]);
}

#[test]
fn a_key_without_a_mailbox_is_a_fault_and_not_the_end() {
    let mut state = state();
    state.insert(vec![table::EMAIL, 1, 2].into(), Bytes::new());
    assert!(digests(&state, Selection::of(vec![]), DigestResume::default(), limits(99)).is_err());
}
