//! What one machine has reported about itself. Nodes store and exchange these messages, so their tags are fixed.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use prost::Message as _;

use crate::access::is_unprintable;

/// The items of one inventory.
pub const ITEMS_MAX: usize = 20_000;
const TEXT_CHARS_MAX: usize = 300;
const DIGEST_BYTES_MAX: usize = 32;
/// An inventory is old when its machine has missed this many reports.
const MISSED_MAX: u64 = 10;
/// The nodes' clocks may differ by this much.
const SKEW_MS: u64 = 60_000;

/// What an item is about. The numbers are those of `InventoryTopic` in the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
pub enum Topic {
    Unspecified = 0,
    Program = 1,
    Setting = 2,
    System = 3,
    Package = 4,
    ListedPackage = 5,
    Certificate = 6,
    Hook = 7,
    Users = 8,
    Capacity = 9,
}

/// Whether an item has a value. The numbers are those of `InventoryReading` in the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub enum Reading {
    Unspecified = 0,
    Known = 1,
    Automatic = 2,
    Unreadable = 3,
    External = 4,
    Unusable = 5,
}

/// One property of a machine.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Item {
    /// What it is about.
    #[prost(enumeration = "Topic", tag = "1")]
    pub topic: i32,
    /// Empty if the item says why the whole topic is missing.
    #[prost(string, tag = "2")]
    pub key: String,
    /// Whether it has a value.
    #[prost(enumeration = "Reading", tag = "3")]
    pub reading: i32,
    /// The value, or why there is none.
    #[prost(string, tag = "4")]
    pub value: String,
    /// Compared too, and never shown.
    #[prost(bytes = "bytes", tag = "5")]
    pub digest: Bytes,
}

/// The last report of a node or a gateway. Times are milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Inventory {
    /// The node's number; 0 for a gateway.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The gateway's name.
    #[prost(string, tag = "2")]
    pub gateway: String,
    /// Only gateways of the same group are compared.
    #[prost(string, tag = "3")]
    pub group: String,
    /// When the node gathered it, or when a node received it from the gateway.
    #[prost(uint64, tag = "4")]
    pub taken_ms: u64,
    /// The time between two reports.
    #[prost(uint64, tag = "5")]
    pub interval_ms: u64,
    /// The hash of the items.
    #[prost(bytes = "bytes", tag = "6")]
    pub revision: Bytes,
    /// In the order of their topics and keys.
    #[prost(message, repeated, tag = "7")]
    pub items: Vec<Item>,
    /// The start of the gateway that sent it.
    #[prost(fixed64, tag = "8")]
    pub instance: u64,
    /// The start that reported under this name before that one.
    #[prost(fixed64, tag = "9")]
    pub previous_instance: u64,
    /// When two gateways last took turns under this name; 0: never.
    #[prost(uint64, tag = "10")]
    pub shared_ms: u64,
    /// The newest DAG version that the gateway supports; 0 if it reports none.
    #[prost(uint32, tag = "20")]
    pub newest_dag_version: u32,
}

impl Item {
    /// Whether it can be compared.
    pub fn has_value(&self) -> bool {
        matches!(self.reading(), Reading::Known | Reading::Automatic)
    }

    /// Makes the text printable and short. What is cut off still counts, through the digest.
    fn clean(&mut self) {
        let is_long = |text: &str| text.chars().nth(TEXT_CHARS_MAX).is_some();
        if is_long(&self.value) || self.digest.len() > DIGEST_BYTES_MAX {
            self.digest = hash([&self.encode_to_vec()[..]]);
        }
        for text in [&mut self.key, &mut self.value] {
            let printable = |letter| if is_unprintable(letter) { '?' } else { letter };
            let end = if is_long(text) { "..." } else { "" };
            let start: String = text.chars().take(TEXT_CHARS_MAX).map(printable).collect();
            *text = format!("{start}{end}");
        }
    }
}

impl Inventory {
    /// An inventory with these items, whose machine is still to be filled in.
    pub fn of(mut items: Vec<Item>) -> Self {
        items.iter_mut().for_each(Item::clean);
        items.sort_by(|one, other| (one.topic, &one.key).cmp(&(other.topic, &other.key)));
        items.dedup_by(|one, other| (one.topic, &one.key) == (other.topic, &other.key));
        let inventory = Self { items, ..Self::default() };
        Self { revision: hash([&inventory.encode_to_vec()[..]]), ..inventory }
    }

    /// The same without its items.
    pub(super) fn heading(&self) -> Self {
        Self {
            gateway: self.gateway.clone(),
            group: self.group.clone(),
            revision: self.revision.clone(),
            items: Vec::new(),
            ..*self
        }
    }

    /// Identifies the machine.
    pub(super) fn machine(&self) -> (u64, &str) {
        (self.node, &self.gateway)
    }

    /// The item with a key.
    pub fn item(&self, topic: Topic, key: &str) -> Option<&Item> {
        let wanted = (topic as i32, key);
        let at = self.items.binary_search_by(|it| (it.topic, it.key.as_str()).cmp(&wanted));
        at.ok().map(|at| &self.items[at])
    }

    /// The items of a topic.
    pub fn items_of(&self, topic: Topic) -> impl Iterator<Item = &Item> {
        self.items.iter().filter(move |item| item.topic == topic as i32)
    }

    /// Whether it was dated by a clock that was wrong.
    pub(super) fn is_postdated(&self, now_ms: u64) -> bool {
        self.taken_ms > now_ms.saturating_add(SKEW_MS)
    }

    /// Whether the machine may have changed unnoticed.
    pub fn is_old(&self, now_ms: u64) -> bool {
        self.is_postdated(now_ms) || !self.is_recent(self.taken_ms, now_ms)
    }

    /// Whether two running gateways report under its name.
    pub fn is_shared(&self, now_ms: u64) -> bool {
        self.shared_ms > 0 && self.is_recent(self.shared_ms, now_ms)
    }

    fn is_recent(&self, time_ms: u64, now_ms: u64) -> bool {
        now_ms.saturating_sub(time_ms) <= self.interval_ms.saturating_mul(MISSED_MAX)
    }
}

/// The hash of a sequence of byte strings.
pub(super) fn hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Bytes {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
    }
    Bytes::copy_from_slice(hasher.finalize().as_bytes())
}
