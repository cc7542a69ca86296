//! Counts the mailboxes of each domain and database, a bounded page at a time.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use dag_types::change::Fault;
use dag_types::{DatabaseId, MailboxId, StateView};

use super::query::page_by_id;
use super::record::MailboxRecord;

/// Records that are held in memory at a time.
const RECORDS_PER_SCAN: usize = 500;

/// The counts of a range of mailboxes. Those of all pages add up to the whole.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DomainCounts {
    /// A mailbox counts once in each domain in which it has an address.
    pub domains: BTreeMap<(String, DatabaseId), u64>,
    /// Each mailbox counts once.
    pub mailboxes: BTreeMap<DatabaseId, u64>,
    /// The mailbox after which the next page starts; none on the last page.
    pub next: Option<MailboxId>,
}

impl DomainCounts {
    /// Counts the live mailboxes after `after`, until `limit` records were read or as many counts exist. `spell` gives
    /// the form that all spellings of a domain share.
    pub fn read<V: StateView>(
        view: &V,
        mut after: Option<MailboxId>,
        limit: usize,
        spell: impl Fn(&str) -> String,
    ) -> Result<Self, Fault<V::Error>> {
        let mut counts = Self::default();
        let mut read = 0;
        loop {
            let records = page_by_id(view, after, RECORDS_PER_SCAN)?;
            for record in &records {
                if read >= limit || counts.domains.len() >= limit {
                    return Ok(Self { next: after, ..counts });
                }
                if record.is_live() {
                    counts.add(record, &spell);
                }
                read += 1;
                after = Some(record.id());
            }
            if records.len() < RECORDS_PER_SCAN {
                return Ok(counts);
            }
        }
    }

    fn add(&mut self, record: &MailboxRecord, spell: impl Fn(&str) -> String) {
        *self.mailboxes.entry(record.database()).or_default() += 1;
        let domains = record.texts().filter_map(|text| Some(spell(text.rsplit_once('@')?.1)));
        for domain in domains.collect::<BTreeSet<_>>() {
            *self.domains.entry((domain, record.database())).or_default() += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec::Vec;
    use alloc::{format, vec};

    use dag_types::Write;
    use prost::Message as _;
    use recorded::State;

    use super::*;
    use crate::record::mailbox_key;

    fn record(number: u128, database: u64, addresses: &[&str]) -> MailboxRecord {
        MailboxRecord {
            mailbox: number.to_be_bytes().to_vec().into(),
            database,
            address: addresses[0].into(),
            other_addresses: addresses[1..].iter().map(ToString::to_string).collect(),
            confirmed: true,
            ..MailboxRecord::default()
        }
    }

    fn state(records: impl IntoIterator<Item = MailboxRecord>) -> State {
        let put = |it: MailboxRecord| Write::Put {
            key: mailbox_key(&it.mailbox).into(),
            value: it.encode_to_vec().into(),
        };
        let mut state = State::default();
        state.write(records.into_iter().map(put).collect());
        state
    }

    #[test]
    fn a_live_mailbox_counts_once_in_each_of_its_domains() {
        let state = state(vec![
            record(1, 16, &["ann@a.example", "sales@A.example", "ann@b.example"]),
            record(2, 17, &["bob@a.example"]),
            MailboxRecord { deleted_until_ms: 1, ..record(3, 16, &["gone@c.example"]) },
            MailboxRecord { confirmed: false, ..record(4, 16, &["new@c.example"]) },
        ]);
        let counts = DomainCounts::read(&state, None, 9, str::to_lowercase).unwrap();
        let rows = counts.domains.iter().map(|((domain, db), count)| (&**domain, db.0, *count));
        let expected = [("a.example", 16, 1), ("a.example", 17, 1), ("b.example", 16, 1)];
        assert_eq!(Vec::from_iter(rows), expected);
        assert_eq!(counts.mailboxes, [(DatabaseId(16), 1), (DatabaseId(17), 1)].into());
        assert_eq!(counts.next, None);
    }

    #[test]
    fn pages_are_bounded_and_add_up() {
        let state = state((1..=1_500).map(|number| {
            record(number, 16, &[&format!("u{number}@all.example"), &format!("u@{number}.example")])
        }));
        for limit in [1, 499, 500, 501, 1_500, 9_999] {
            let mut after = None;
            let mut total = 0;
            loop {
                let page = DomainCounts::read(&state, after, limit, str::to_lowercase).unwrap();
                assert!(page.domains.len() <= limit + 1);
                total += page.domains.values().sum::<u64>();
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
            assert_eq!(total, 3_000, "{limit}");
        }
    }
}
