//! The rows of accounts, domains and forwards.
//!
//! A removal leaves a marker with its stamp, so that a merge cannot bring the old value back. Domains and forwards are
//! stored under a hash of their name, which lets a marker stay without the name.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
pub use dag_types::Stamp;
use dag_types::StateView;
use dag_types::change::{Fault, decode, read};

pub use crate::table::{ACCOUNTS, DOMAINS, FORWARDS};

/// The account of a mailbox, or the marker of a removed one. Each field has its own stamp, so that a later change of
/// one does not undo the change of another.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AccountRecord {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// Grows with each change. It is 0 in a marker, which has only `mailbox` and `existence_at`.
    #[prost(uint64, tag = "2")]
    pub version: u64,
    /// When the account was created or removed.
    #[prost(message, required, tag = "3")]
    pub existence_at: Stamp,
    /// Empty if there is no password.
    #[prost(string, tag = "4")]
    pub password_hash: String,
    /// When `password_hash` was set.
    #[prost(message, required, tag = "5")]
    pub password_at: Stamp,
    /// The hash that a synchronisation last found in its source.
    #[prost(string, tag = "6")]
    pub source_hash: String,
    /// When `source_hash` was set.
    #[prost(message, required, tag = "7")]
    pub source_at: Stamp,
    /// Nobody can log in.
    #[prost(bool, tag = "8")]
    pub disabled: bool,
    /// When `disabled` was set.
    #[prost(message, required, tag = "9")]
    pub disabled_at: Stamp,
    /// Empty allows all.
    #[prost(string, repeated, tag = "10")]
    pub services: Vec<String>,
    /// When `services` was set.
    #[prost(message, required, tag = "11")]
    pub services_at: Stamp,
    /// Empty allows all.
    #[prost(string, repeated, tag = "12")]
    pub networks: Vec<String>,
    /// When `networks` was set.
    #[prost(message, required, tag = "13")]
    pub networks_at: Stamp,
    /// In the order of their names, with the markers of the last removed ones. See [`Self::app_passwords`].
    #[prost(message, repeated, tag = "14")]
    pub app_entries: Vec<AppPassword>,
    /// An app password that is older than this and has no entry counts as removed.
    #[prost(message, required, tag = "15")]
    pub apps_forgotten_at: Stamp,
    /// Counts how often the mailbox was deleted or undeleted, so it is odd after a deletion.
    #[prost(uint64, tag = "16")]
    pub deletions: u64,
    /// The groups that it belongs to, as `name@domain`. From DAG version 4. See [`Self::groups_at_home`].
    #[prost(string, repeated, tag = "17")]
    pub groups: Vec<String>,
    /// When `groups` was set, if it ever was.
    #[prost(message, optional, tag = "18")]
    pub groups_at: Option<Stamp>,
}

/// What follows the name of a group in the account of this address.
pub(super) fn group_suffix(address: &str) -> String {
    address[address.rfind('@').unwrap_or(0)..].to_lowercase()
}

impl AccountRecord {
    /// How many markers of removed app passwords an account keeps.
    const APP_MARKERS_MAX: usize = 32;

    /// Whether this is an account, and not a marker.
    pub fn is_present(&self) -> bool {
        self.version != 0
    }

    /// The app passwords that are valid.
    pub fn app_passwords(&self) -> impl Iterator<Item = &AppPassword> {
        self.app_entries.iter().filter(|entry| entry.is_present())
    }

    /// The stamp of the last change.
    pub fn changed_at(&self) -> Stamp {
        self.stamps().fold(self.existence_at, |last, (_, at)| last.max(at))
    }

    /// The names of its groups in the domain of its mailbox's address. Those of an earlier domain no longer count.
    pub fn groups_at_home(&self, address: &str) -> Vec<String> {
        let suffix = group_suffix(address);
        self.groups.iter().filter_map(|it| it.strip_suffix(&suffix)).map(String::from).collect()
    }

    /// Its existence and each value, with their stamps.
    pub(super) fn stamps(&self) -> impl Iterator<Item = (Field<'_>, Stamp)> {
        let fields = [
            (Field::Password(&self.password_hash), self.password_at),
            (Field::Source(&self.source_hash), self.source_at),
            (Field::Disabled(self.disabled), self.disabled_at),
            (Field::Services(&self.services), self.services_at),
            (Field::Networks(&self.networks), self.networks_at),
        ];
        let apps = self.app_entries.iter().map(|it| (Field::App(&it.name, &it.hash), it.at));
        let existence = (Field::Exists(self.is_present()), self.existence_at);
        let groups = self.groups_at.map(|at| (Field::Groups(&self.groups), at));
        fields.into_iter().chain(groups).chain(apps).chain([existence])
    }

    /// The same account with stamps that only their times order.
    pub(super) fn without_eras(mut self) -> Self {
        let fields = [
            &mut self.existence_at,
            &mut self.password_at,
            &mut self.source_at,
            &mut self.disabled_at,
            &mut self.services_at,
            &mut self.networks_at,
            &mut self.apps_forgotten_at,
        ];
        let apps = self.app_entries.iter_mut().map(|entry| &mut entry.at);
        fields.into_iter().chain(&mut self.groups_at).chain(apps).for_each(|stamp| stamp.era = 0);
        self
    }

    /// Orders the app passwords, and replaces the oldest markers with `apps_forgotten_at`.
    pub(super) fn tidy_app_entries(&mut self) {
        self.app_entries.sort_by(|left, right| left.name.cmp(&right.name));
        let markers = self.app_entries.iter().filter(|entry| !entry.is_present());
        let mut stamps: Vec<Stamp> = markers.map(|entry| entry.at).collect();
        stamps.sort_unstable();
        if let Some(&last_dropped) = stamps.iter().rev().nth(Self::APP_MARKERS_MAX) {
            self.apps_forgotten_at = self.apps_forgotten_at.max(last_dropped);
            self.app_entries.retain(|entry| entry.is_present() || entry.at > last_dropped);
        }
    }
}

/// A value that has a stamp of its own.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Field<'a> {
    /// Whether a domain or an account is present.
    Exists(bool),
    Password(&'a str),
    Source(&'a str),
    Disabled(bool),
    Services(&'a [String]),
    Networks(&'a [String]),
    Groups(&'a [String]),
    /// The name and the hash of an app password.
    App(&'a str, &'a str),
    /// The ID and the targets of a forward.
    Forward(&'a [u8], &'a [Target]),
    /// The hash of an address that a mailbox has got.
    Address(&'a [u8]),
    /// The hash of an address that a mailbox has lost.
    AddressRemoval(&'a [u8]),
    Primary(&'a str),
    Deleted(bool),
    Purge,
}

impl Field<'_> {
    /// Identifies the change that set this value. Its stamp alone does not: all items of a batch have the same one, and
    /// so do the changes of two sites whose clocks are both behind the stamp that they replace.
    pub(crate) fn change_id(self, at: Stamp) -> u64 {
        let primary;
        let (kind, parts): (u8, Vec<&[u8]>) = match self {
            Self::Exists(is_present) => (u8::from(is_present), Vec::new()),
            Self::Disabled(is_disabled) => (2 + u8::from(is_disabled), Vec::new()),
            Self::Deleted(is_deleted) => (4 + u8::from(is_deleted), Vec::new()),
            Self::Password(hash) => (6, [hash.as_bytes()].into()),
            Self::Source(hash) => (7, [hash.as_bytes()].into()),
            Self::Services(items) => (8, items.iter().map(String::as_bytes).collect()),
            Self::Networks(items) => (9, items.iter().map(String::as_bytes).collect()),
            Self::App(name, hash) => (10, [name.as_bytes(), hash.as_bytes()].into()),
            Self::Forward(id, targets) => {
                (11, targets.iter().map(|it| it.address.as_bytes()).chain([id]).collect())
            }
            Self::Address(hash) => (12, [hash].into()),
            Self::AddressRemoval(hash) => (13, [hash].into()),
            Self::Primary(text) => {
                primary = text.to_ascii_lowercase();
                (14, [primary.as_bytes()].into())
            }
            Self::Purge => (15, Vec::new()),
            Self::Groups(items) => (16, items.iter().map(String::as_bytes).collect()),
        };
        let mut hasher = blake3::Hasher::new();
        hasher.update(&[kind]).update(&at.era.to_be_bytes()).update(&at.ms.to_be_bytes());
        for part in parts {
            hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
        }
        let hash = hasher.finalize();
        u64::from_be_bytes(core::array::from_fn(|index| hash.as_bytes()[index]))
    }
}

/// An app password, or the marker of a removed one.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct AppPassword {
    /// Unique within the account.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Empty in a marker.
    #[prost(string, tag = "2")]
    pub hash: String,
    /// When it was added or removed.
    #[prost(message, required, tag = "3")]
    pub at: Stamp,
}

impl AppPassword {
    pub(super) fn is_present(&self) -> bool {
        !self.hash.is_empty()
    }
}

/// A hosted domain, or the marker of a removed one.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DomainRecord {
    /// The hash of the name.
    #[prost(bytes = "bytes", tag = "1")]
    pub id: Bytes,
    /// In lower case and in Unicode form. Empty in a marker.
    #[prost(string, tag = "2")]
    pub name: String,
    /// When it was added or removed, or an operator added it after a sync.
    #[prost(message, required, tag = "3")]
    pub at: Stamp,
    /// Only a sync has added it. From DAG version 4.
    #[prost(bool, tag = "4")]
    pub is_synced: bool,
}

impl DomainRecord {
    /// Whether this is a domain, and not a marker.
    pub fn is_present(&self) -> bool {
        !self.name.is_empty()
    }
}

/// A forward, or the marker of a removed one.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ForwardRecord {
    /// The hash of the source.
    #[prost(bytes = "bytes", tag = "1")]
    pub id: Bytes,
    /// An address or `@domain`, folded like [`Target::folded`]. Empty in a marker.
    #[prost(string, tag = "2")]
    pub source: String,
    /// Empty in a marker.
    #[prost(message, repeated, tag = "3")]
    pub targets: Vec<Target>,
    /// When it was set or removed. One that has moved is also later than the row that it replaced.
    #[prost(message, required, tag = "4")]
    pub at: Stamp,
    /// If it was moved or rewritten because an address has left its mailbox, when it was set or removed before that.
    /// From DAG version 4.
    #[prost(message, optional, tag = "5")]
    pub set_at: Option<Stamp>,
    /// Counts the rewrites since an operator's last change. It orders two rows that have the same stamps. From DAG
    /// version 4.
    #[prost(uint64, tag = "6")]
    pub rewrites: u64,
    /// It was set for an alias, which has become the primary address since. From DAG version 4.
    #[prost(bool, tag = "7")]
    pub was_promoted: bool,
    /// With `set_at`, the ID of the change that had that stamp. From DAG version 4.
    #[prost(fixed64, optional, tag = "8")]
    pub set_by: Option<u64>,
}

impl ForwardRecord {
    /// The stamp of the last change that an operator made. It orders two rows that have the same `at`.
    pub fn origin(&self) -> Stamp {
        self.set_at.unwrap_or(self.at)
    }

    /// The ID of that change, which stays the same wherever the forward moves.
    pub(crate) fn change_id(&self) -> u64 {
        self.set_by.unwrap_or_else(|| Field::Forward(&self.id, &self.targets).change_id(self.at))
    }

    /// Whether this is a forward, and not a marker.
    pub fn is_present(&self) -> bool {
        !self.targets.is_empty()
    }
}

/// An address that mail is sent to.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Target {
    /// As it was written, because another server may distinguish what this one folds.
    #[prost(string, tag = "1")]
    pub address: String,
    /// In lower case and in Unicode form. The proposer folds it, because Unicode's tables change between releases.
    #[prost(string, tag = "2")]
    pub folded: String,
}

pub(super) fn key(table: u8, id: &[u8]) -> Vec<u8> {
    [&[table], id].concat()
}

pub(crate) fn name_id(name: &str) -> Bytes {
    Bytes::copy_from_slice(&blake3::hash(name.as_bytes()).as_bytes()[..16])
}

/// A row, which may be a marker.
pub(super) fn row<V: StateView, M: prost::Message + Default>(
    view: &V,
    table: u8,
    id: &[u8],
) -> Result<Option<M>, Fault<V::Error>> {
    read(view, &key(table, id), WHAT)
}

const WHAT: &str = "an account, domain or forward";

/// The account of a mailbox.
pub fn account<V: StateView>(
    view: &V,
    mailbox: &[u8],
) -> Result<Option<AccountRecord>, Fault<V::Error>> {
    Ok(row(view, ACCOUNTS, mailbox)?.filter(AccountRecord::is_present))
}

/// Whether a folded domain is hosted.
pub fn is_hosted<V: StateView>(view: &V, domain: &str) -> Result<bool, Fault<V::Error>> {
    Ok(row(view, DOMAINS, &name_id(domain))?.filter(DomainRecord::is_present).is_some())
}

/// The forward of a folded address or of `@domain`.
pub fn forward<V: StateView>(
    view: &V,
    source: &str,
) -> Result<Option<ForwardRecord>, Fault<V::Error>> {
    Ok(row(view, FORWARDS, &name_id(source))?.filter(ForwardRecord::is_present))
}

/// The rows of a table after the id `after`, markers included, and the id after which the next page starts. A page ends
/// after `limit` rows or one MiB.
pub fn page<V: StateView, M: prost::Message + Default>(
    view: &V,
    table: u8,
    after: &[u8],
    limit: usize,
) -> Result<(Vec<M>, Option<Bytes>), Fault<V::Error>> {
    const PAGE_BYTES: usize = 1 << 20;
    const ROWS_PER_SCAN: usize = 128;
    let mut records = Vec::new();
    let mut bytes = 0;
    let mut last = Bytes::from(key(table, after));
    loop {
        let from = [&last[..], &[0]].concat();
        let rows = view.scan(&from, &[table + 1], ROWS_PER_SCAN).map_err(Fault::Store)?;
        let is_last_scan = rows.len() < ROWS_PER_SCAN;
        for (key, value) in rows {
            if records.len() >= limit.max(1) || bytes >= PAGE_BYTES {
                return Ok((records, Some(last.slice(1..))));
            }
            bytes += value.len();
            records.push(decode(WHAT, value)?);
            last = key;
        }
        if is_last_scan {
            return Ok((records, None));
        }
    }
}
