//! Which databases hold the mailboxes of each domain.
//!
//! The file has a header, a CRC-32 of the rest, and pairs of 64-bit numbers: first the two times, then the hash of
//! a domain with a database, in ascending order. Hashes keep it small, and it cannot be read as a list of customers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use dag_admin::admin::Client;
use dag_admin::customer::Domain;
use dag_api::admin::v1::ListDomainsRequest;

use super::file;
use crate::console::Console;
use crate::watch::now_ms;

const HEADER: &[u8] = b"holdfast console domains 1\n";
const PAGE_WITHIN: Duration = Duration::from_secs(20);
/// For taking the next census.
const GRACE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Census {
    pub taken_ms: u64,
    /// After this time, two renewals have been missed.
    pub current_until_ms: u64,
    places: Vec<(u64, u64)>,
}

impl Census {
    pub const FILE: &str = "domains";

    /// Also returns the number of mailboxes by the ID of their database.
    pub(super) async fn take(
        console: &Console,
        refresh: Duration,
    ) -> anyhow::Result<(Self, BTreeMap<u64, u64>)> {
        let mut mailboxes = BTreeMap::new();
        let mut places = BTreeSet::new();
        let mut request = ListDomainsRequest::default();
        loop {
            let admin = console.admin(PAGE_WITHIN);
            let page =
                admin.ask("Cannot list the domains.", &request, Client::list_domains).await?;
            places.extend(page.domains.iter().map(|it| (hash(&it.domain), it.database_id)));
            for (database, count) in page.mailboxes {
                *mailboxes.entry(database).or_default() += count;
            }
            if page.next_page_token.is_empty() {
                return Ok((Self::new(places, now_ms(), refresh), mailboxes));
            }
            request.page_token = page.next_page_token;
        }
    }

    fn new(places: BTreeSet<(u64, u64)>, taken_ms: u64, refresh: Duration) -> Self {
        let current_until_ms = taken_ms + (3 * refresh + GRACE).as_secs() * 1_000;
        Self { taken_ms, current_until_ms, places: places.into_iter().collect() }
    }

    /// Empty if the domain has no mailbox.
    pub fn databases(&self, domain: &Domain) -> Vec<u64> {
        let wanted = hash(domain.ascii());
        let rest = &self.places[self.places.partition_point(|(it, _)| *it < wanted)..];
        rest.iter().take_while(|(it, _)| *it == wanted).map(|(_, database)| *database).collect()
    }

    pub(super) fn save(&self, directory: &Path) -> anyhow::Result<()> {
        file::replace(directory, Self::FILE, file::SHARED, &self.encode())
    }

    /// None if none has been saved yet.
    pub fn load(directory: &Path) -> anyhow::Result<Option<Self>> {
        let corrupt = || format!("{} is corrupt", directory.join(Self::FILE).display());
        let bytes = file::read(directory, Self::FILE)?;
        bytes.map(|bytes| Self::decode(&bytes).with_context(corrupt)).transpose()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let pairs = [(self.taken_ms, self.current_until_ms)].into_iter();
        let numbers = pairs.chain(self.places.iter().copied()).flat_map(<[u64; 2]>::from);
        let rest: Vec<u8> = numbers.flat_map(u64::to_le_bytes).collect();
        [HEADER, &crc32fast::hash(&rest).to_le_bytes(), &rest].concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (sum, rest) = bytes.strip_prefix(HEADER)?.split_first_chunk()?;
        if crc32fast::hash(rest) != u32::from_le_bytes(*sum) {
            return None;
        }
        let mut numbers = rest.as_chunks::<8>().0.iter().copied().map(u64::from_le_bytes);
        let mut pairs = std::iter::from_fn(|| numbers.next().zip(numbers.next()));
        let (taken_ms, current_until_ms) = pairs.next()?;
        Some(Self { taken_ms, current_until_ms, places: pairs.collect() })
    }

    #[cfg(test)]
    pub fn sample(places: &[(&str, u64)], taken_ms: u64) -> Self {
        let places = places.iter().map(|(domain, database)| (hash(domain), *database));
        Self::new(places.collect(), taken_ms, Duration::from_secs(300))
    }
}

fn hash(domain: &str) -> u64 {
    let mut bytes = [0; 8];
    blake3::Hasher::new().update(domain.as_bytes()).finalize_xof().fill(&mut bytes);
    u64::from_le_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_census_is_read_whole_or_not_at_all() {
        let census = Census::sample(&[("a.example", 17), ("b.example", 16), ("a.example", 16)], 5);
        let databases = |domain| census.databases(&Domain::parse(domain).unwrap());
        assert_eq!(databases("A.example"), [16, 17]);
        assert!(databases("c.example").is_empty());
        let bytes = census.encode();
        assert_eq!(Census::decode(&bytes), Some(census));
        assert!((0..bytes.len()).all(|length| Census::decode(&bytes[..length]).is_none()));
    }
}
