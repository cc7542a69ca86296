//! The object `config`, which identifies a repository, the results of later lock tests, and the receipts for marks. None
//! is encrypted.

use std::collections::BTreeMap;
use std::time::Duration;

use backup_target::{CONFIG, Version};
use bytes::Bytes;
use dag_types::DagId;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::key::Purpose;
use crate::name::LAST_NUMBER;
use crate::{Error, Key, text};

/// The version of the format that this program writes. It reads all versions up to this one.
pub const FORMAT: u64 = 1;

/// The length of a `config` that is read at most.
pub(crate) const CONFIG_BYTES: u64 = 64 << 10;

/// What a repository records about itself when it is created, with the result of the latest lock test.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// The repository's random id: 32 hexadecimal digits.
    #[serde(rename = "repository")]
    pub id: String,
    /// The DAG that it is for. Without one, the first segment decides.
    #[serde(with = "text::optional")]
    pub dag: Option<DagId>,
    /// When it was created.
    #[serde(with = "text::string")]
    pub created: Timestamp,
    /// Whether the target passed the lock test.
    pub locked: bool,
    /// How long the target locked a new object at that time; 0 if it did not.
    pub lock_seconds: u64,
    /// In a copy, the hash of the list of times at which the original received its objects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original_times: Option<String>,
    /// When the locks end that objects got before the latest test. They may be longer than `lock_seconds`.
    #[serde(skip)]
    pub earlier_locks_end: Option<Timestamp>,
    /// The number of the latest test, or 0 for the one in `config`.
    #[serde(skip)]
    pub lock_test: u64,
    /// The highest number in a receipt for a mark, or 0.
    #[serde(skip)]
    pub last_receipt: u64,
}

impl Config {
    /// The configuration of a new repository without a DAG and without a lock.
    pub fn new(created: Timestamp) -> Self {
        let id = uuid::Uuid::new_v4().simple().to_string();
        Self {
            id,
            dag: None,
            created,
            locked: false,
            lock_seconds: 0,
            original_times: None,
            earlier_locks_end: None,
            lock_test: 0,
            last_receipt: 0,
        }
    }

    /// The name of the object that records a lock test. The name is the whole record. It starts like `config`, so the
    /// request that finds `config` lists it too.
    pub(crate) fn lock_result(&self, key: &Key, number: u64, seconds: u64) -> String {
        self.signed(key, &format!("{CONFIG}.lock-{number:06}-{seconds}"))
    }

    /// The name of the object that shows that a mark had this number. It is listed like the result of a lock test.
    pub(crate) fn receipt(&self, key: &Key, number: u64) -> String {
        self.signed(key, &format!("{CONFIG}.mark-{number:012}"))
    }

    /// The number in a name, if that is an authentic receipt.
    pub(crate) fn number_of_receipt(&self, key: &Key, name: &str) -> Option<u64> {
        let number = name.split('-').nth(1)?.parse().ok()?;
        (number <= LAST_NUMBER && name == self.receipt(key, number)).then_some(number)
    }

    /// Notes the newest receipt in a listing.
    pub(crate) fn with_receipts(self, key: &Key, listing: &[Version]) -> Self {
        let newest = listing.iter().rev().find_map(|it| self.number_of_receipt(key, &it.name));
        Self { last_receipt: newest.unwrap_or(0), ..self }
    }

    fn signed(&self, key: &Key, stem: &str) -> String {
        let mac = key.mac(Purpose::Config, format!("{stem} {}", self.id).as_bytes());
        format!("{stem}-{}", &mac.to_hex()[..32])
    }

    /// Applies the authentic results in a listing. The target may have received a copy of a locked repository, so
    /// nothing is locked unless it `can_lock`.
    pub(crate) fn retested(mut self, key: &Key, listing: &[Version], can_lock: bool) -> Self {
        if !can_lock {
            return Self { locked: false, lock_seconds: 0, ..self };
        }
        for Version { name, received, .. } in listing.iter().filter(|it| !it.is_delete_marker) {
            let mut fields = name.split('-').skip(1).map(|field| field.parse::<u64>().ok());
            let Some((number, seconds)) = fields.next().flatten().zip(fields.next().flatten())
            else {
                continue;
            };
            if number > self.lock_test && *name == self.lock_result(key, number, seconds) {
                let end = received.checked_add(Duration::from_secs(self.lock_seconds));
                let end = Some(end.unwrap_or(Timestamp::MAX));
                self.earlier_locks_end = self.earlier_locks_end.max(end);
                (self.lock_test, self.locked, self.lock_seconds) = (number, seconds > 0, seconds);
            }
        }
        self
    }

    pub(crate) fn encode(&self, key: &Key) -> Bytes {
        let value =
            serde_json::to_value(self).expect("a configuration has only strings and numbers");
        let mut fields: Fields = serde_json::from_value(value).expect("a struct is a map");
        fields.insert("format".into(), FORMAT.into());
        fields.insert("key".into(), key.public().into());
        fields.insert("mac".into(), mac(key, &fields).to_hex().as_str().into());
        format!("{:#}\n", Value::from_iter(fields)).into()
    }

    pub(crate) fn decode(bytes: &[u8], key: &Key, location: &str) -> Result<Self, Error> {
        let invalid = |detail: &str| Error::NoRepository {
            location: location.to_owned(),
            detail: format!("its object `config` {detail}"),
        };
        let foreign = || invalid("is corrupt or was written by another program");
        let mut fields: Fields = serde_json::from_slice(bytes).map_err(|_| foreign())?;
        let recorded = fields.remove("mac");
        let recorded = recorded.and_then(|it| blake3::Hash::from_hex(it.as_str()?).ok());
        let is_authentic = recorded == Some(mac(key, &fields));
        let format = fields.get("format").and_then(Value::as_u64).ok_or_else(foreign)?;
        if format > FORMAT {
            return Err(Error::NewerFormat(format));
        }
        // The text is shown in an error, so it must be harmless.
        let is_key = |it: &&str| it.len() < 100 && it.bytes().all(|it| it.is_ascii_alphanumeric());
        let expected =
            fields.get("key").and_then(Value::as_str).filter(is_key).ok_or_else(foreign)?;
        if expected != key.public() {
            let (location, expected) = (location.to_owned(), expected.to_owned());
            return Err(Error::WrongKey { location, given: key.public(), expected });
        }
        if !is_authentic {
            return Err(invalid("does not match its MAC"));
        }
        serde_json::from_value(Value::from_iter(fields)).map_err(|_| foreign())
    }
}

/// Sorted, so that the MAC does not depend on the layout of the file.
type Fields = BTreeMap<String, Value>;

fn mac(key: &Key, fields: &Fields) -> blake3::Hash {
    key.mac(Purpose::Config, &serde_json::to_vec(fields).expect("the keys are strings"))
}
