//! The object `config`, which identifies a repository. It is the only one that is not encrypted.

use std::collections::BTreeMap;

use bytes::Bytes;
use dag_types::DagId;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::key::Purpose;
use crate::{Error, Key, text};

/// The version of the format that this program writes. It reads all versions up to this one.
pub const FORMAT: u64 = 1;

/// The length of a `config` that is read at most.
pub(crate) const CONFIG_BYTES: u64 = 64 << 10;

/// What a repository records about itself when it is created.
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
}

impl Config {
    /// The configuration of a new repository without a DAG and without a lock.
    pub fn new(created: Timestamp) -> Self {
        let id = uuid::Uuid::new_v4().simple().to_string();
        Self { id, dag: None, created, locked: false, lock_seconds: 0 }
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
