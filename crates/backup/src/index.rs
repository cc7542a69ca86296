//! The index: the first member of every object, which the MAC in the object's name covers.

use serde::{Deserialize, Serialize};

use crate::{Findings, MailboxRef, Mark, ObjectName, PointHeader, text};

pub(crate) const INDEX_MEMBER: &str = "index.json.zst";

/// Readers ignore fields that they do not know.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Index {
    pub format: u64,
    /// The id in `config`.
    pub repository: String,
    /// The object's name without its MACs.
    pub name: String,
    /// The length of the archive after the index, and the BLAKE3 hash of these bytes.
    pub length: u64,
    pub blake3: String,
    /// In a segment or a rollup, the segment before it.
    #[serde(with = "text::optional", skip_serializing_if = "Option::is_none")]
    pub previous: Option<ObjectName>,
    /// In the head of a base, a rollup or a `dag/` object, the segment of its point.
    #[serde(with = "text::optional", skip_serializing_if = "Option::is_none")]
    pub segment: Option<ObjectName>,
    /// In a rollup, the stored length of each of its segments, or 0 if that is unknown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub segment_lengths: Vec<u64>,
    /// In a segment, the heads of the bases that arrived shortly before it; in a rollup, those of its segments. Nothing
    /// else refers to a base, so only this shows that one is lost.
    #[serde(with = "text::strings", skip_serializing_if = "Vec::is_empty")]
    pub bases: Vec<ObjectName>,
    /// In a segment.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub point: Option<PointHeader>,
    /// In a segment, what checks had found when it was written.
    #[serde(skip_serializing_if = "Findings::is_empty")]
    pub findings: Findings,
    /// In the head of a base with gaps, the first point whose header is sure to count them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gaps_counted_from: Option<u64>,
    /// The catalog replaces the previous one instead of changing it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub fresh: bool,
    /// The objects that hold members or bodies.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub objects: Vec<Carrier>,
    /// The rows, in the order in which they apply.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub blocks: Vec<Block>,
    /// The directory and the list of mailboxes, or their changes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub catalog: Vec<Member>,
    /// In a `dag/` object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<Member>,
    /// In a mark.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mark: Option<Mark>,
}

/// An object with members or bodies. `None` is the one that has this index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Carrier(#[serde(with = "text::optional")] pub Option<ObjectName>);

/// Where a member is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    /// A position in [`Index::objects`].
    pub object: u32,
    /// Where its content starts, counted from the end of that object's index member.
    pub offset: u64,
    /// Its length as it is stored, and after decompression.
    pub length: u32,
    pub size: u32,
    /// The hash of the stored bytes.
    pub blake3: String,
}

/// A member with rows, and the mailboxes that they belong to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    pub member: Member,
    /// Sorted.
    #[serde(with = "text::strings")]
    pub mailboxes: Vec<MailboxRef>,
}
