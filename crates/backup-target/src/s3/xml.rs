//! The XML documents of S3. A document of another kind is an error, never an empty result.

use jiff::Timestamp;
use quick_xml::events::Event;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::error::Cause;
use crate::{ErrorKind, Retention, Version, VersionId};

/// Where a listing continues. Empty fields are not sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Next {
    pub key: String,
    pub version: String,
    pub token: String,
}

/// A page of a listing, with the keys as names.
#[derive(Debug)]
pub(super) struct Page {
    pub versions: Vec<Version>,
    pub next: Option<Next>,
}

/// What a server reports with a rejection.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Complaint {
    pub code: String,
    pub message: String,
    pub region: String,
}

#[derive(Deserialize)]
struct Listing {
    #[serde(rename = "$value", default)]
    items: Vec<Item>,
}

/// Versions and delete markers alternate, and their order matters.
#[derive(Deserialize)]
enum Item {
    IsTruncated(bool),
    EncodingType(String),
    NextKeyMarker(String),
    NextVersionIdMarker(String),
    NextContinuationToken(String),
    Version(Entry),
    Contents(Entry),
    DeleteMarker(Entry),
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    key: String,
    #[serde(default)]
    version_id: String,
    last_modified: String,
    #[serde(default)]
    size: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Lock {
    #[serde(default)]
    mode: String,
    #[serde(default)]
    retain_until_date: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct LockConfiguration {
    rule: Option<Rule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Rule {
    default_retention: DefaultRetention,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct DefaultRetention {
    mode: String,
    /// Wasabi sends empty elements for a default that was removed.
    days: String,
    years: String,
}

fn bad(why: impl std::fmt::Display) -> Cause {
    let why = super::rejection::printable(&why.to_string());
    Cause::new(ErrorKind::BadResponse, format!("the response is not valid S3: {why}"))
}

/// Parses a document whose root element has one of these names.
fn parse<T: DeserializeOwned>(body: &[u8], roots: &[&str]) -> Result<T, Cause> {
    let text = std::str::from_utf8(body).map_err(bad)?;
    let mut reader = quick_xml::Reader::from_str(text);
    loop {
        match reader.read_event().map_err(bad)? {
            Event::Start(root) | Event::Empty(root)
                if roots.iter().any(|name| root.local_name().as_ref() == *name) =>
            {
                return quick_xml::de::from_str(text).map_err(bad);
            }
            Event::Start(_) | Event::Empty(_) | Event::Eof => {
                return Err(bad(format!("{} was expected", roots[0])));
            }
            _ => {}
        }
    }
}

/// A document to send.
pub(super) fn document(root: &str, content: &str) -> String {
    format!("<{root} xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{content}</{root}>")
}

pub(super) fn complaint(body: &[u8]) -> Complaint {
    parse(body, &["Error"]).unwrap_or_default()
}

pub(super) fn retention(body: &[u8]) -> Result<Option<Retention>, Cause> {
    let lock: Lock = parse(body, &["Retention", "ObjectLockRetention"])?;
    if lock.mode.is_empty() {
        return Ok(None);
    }
    let is_compliance = lock.mode.trim().eq_ignore_ascii_case("COMPLIANCE");
    Ok(Some(Retention { until: time(&lock.retain_until_date)?, is_compliance }))
}

/// For how many days a bucket locks new objects in compliance mode.
pub(super) fn compliance_days(body: &[u8]) -> Result<u64, Cause> {
    let LockConfiguration { rule } = parse(body, &["ObjectLockConfiguration"])?;
    let lock = rule.map(|it| it.default_retention).unwrap_or_default();
    let number = |text: &str| match text.trim() {
        "" => Ok(0),
        text => text.parse::<u64>().map_err(bad),
    };
    let days = number(&lock.days)?.max(number(&lock.years)?.saturating_mul(365));
    Ok(if lock.mode.trim().eq_ignore_ascii_case("COMPLIANCE") { days } else { 0 })
}

/// Parses the response of ListObjectVersions or ListObjectsV2.
pub(super) fn page(body: &[u8]) -> Result<Page, Cause> {
    let Listing { items } = parse(body, &["ListVersionsResult", "ListBucketResult"])?;
    let is_encoded = items.iter().any(|it| matches!(it, Item::EncodingType(kind) if kind == "url"));
    let decode = |key: String| if is_encoded { percent_decoded(&key) } else { key };
    let (mut versions, mut next, mut is_truncated) = (Vec::new(), Next::default(), None);
    for item in items {
        let is_delete_marker = matches!(item, Item::DeleteMarker(_));
        match item {
            Item::IsTruncated(value) => is_truncated = Some(value),
            Item::NextKeyMarker(key) => next.key = decode(key),
            Item::NextVersionIdMarker(version) => next.version = version,
            Item::NextContinuationToken(token) => next.token = token,
            Item::Version(entry) | Item::Contents(entry) | Item::DeleteMarker(entry) => {
                versions.push(Version {
                    name: decode(entry.key),
                    id: VersionId(entry.version_id),
                    size: entry.size,
                    received: time(&entry.last_modified)?,
                    is_delete_marker,
                });
            }
            Item::EncodingType(_) | Item::Other => {}
        }
    }
    match is_truncated {
        Some(true) if next.key.is_empty() && next.token.is_empty() => {
            Err(bad("the listing is truncated and has no marker"))
        }
        Some(is_truncated) => Ok(Page { versions, next: is_truncated.then_some(next) }),
        None => Err(bad("the listing does not state whether it is complete")),
    }
}

fn time(text: &str) -> Result<Timestamp, Cause> {
    text.trim().parse().map_err(bad)
}

/// Decodes a key as S3 encodes it, which is as in a form: `+` is a space.
fn percent_decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
}
