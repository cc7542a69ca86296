//! The names of objects.
//!
//! A name ends with two MACs. The first covers the object's index, and the second the rest of the name. A listing
//! alone therefore shows which objects a holder of the key wrote, and nobody else can make a name that is read.

use std::fmt;
use std::str::FromStr;

use dag_types::MailboxId;
use jiff::Timestamp;
use jiff::tz::Offset;

use crate::key::Purpose;
use crate::text::{hex, millis, timestamp, unhex};
use crate::{Key, MailboxRef};

const INDEX_MAC_BYTES: usize = 16;
const MAC_BYTES: usize = 24;

/// No number in a name has more digits, so names sort by number and arithmetic on numbers cannot overflow.
pub(crate) const LAST_NUMBER: u64 = 999_999_999_999;

/// The part of a base, a rollup or a `dag/` object that is written last, and lists the others.
pub const HEAD: u32 = 0;

/// What an object is. `number` is that of a restore point, except in a mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// The changes since the previous point. `time_ms` is the point's time.
    Segment { number: u64, time_ms: u64 },
    /// Bodies or rows that were uploaded ahead of this segment or a later one.
    Bodies { number: u64 },
    /// A part of the merged changes of the segments `first..=last`.
    Rollup { last: u64, first: u64, part: u32 },
    /// A part of the full backup of one mailbox.
    Base { mailbox: MailboxRef, number: u64, part: u32 },
    /// A part of the directory, the list of mailboxes and the DAG's description.
    Dag { number: u64, part: u32 },
    /// The record of a restore, a hold or an erasure. Marks have their own sequence of numbers.
    Mark { number: u64, kind: MarkKind },
}

/// What a mark records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MarkKind {
    /// A restore started or finished.
    Restore,
    /// Objects are held.
    Hold,
    /// This mailbox is erased. The name alone has that effect, so it outlasts damage to the object.
    Erasure(MailboxId),
}

impl Kind {
    /// The restore point that the object belongs to: for a rollup the last, and for a mark none.
    pub fn point(&self) -> Option<u64> {
        match *self {
            Self::Segment { number, .. }
            | Self::Bodies { number }
            | Self::Rollup { last: number, .. }
            | Self::Base { number, .. }
            | Self::Dag { number, .. } => Some(number),
            Self::Mark { .. } => None,
        }
    }

    /// The kind of a part that goes ahead of an object of this kind.
    pub(crate) fn ahead(self, part: u32) -> Self {
        match self {
            Self::Segment { number, .. } => Self::Bodies { number },
            Self::Rollup { last, first, .. } => Self::Rollup { last, first, part },
            Self::Base { mailbox, number, .. } => Self::Base { mailbox, number, part },
            Self::Dag { number, .. } => Self::Dag { number, part },
            Self::Bodies { .. } | Self::Mark { .. } => self,
        }
    }

    /// Whether it goes ahead of another object. It then refers to none.
    pub(crate) fn is_ahead(&self) -> bool {
        match *self {
            Self::Bodies { .. } => true,
            Self::Rollup { part, .. } | Self::Base { part, .. } | Self::Dag { part, .. } => {
                part != HEAD
            }
            Self::Segment { .. } | Self::Mark { .. } => false,
        }
    }

    fn parse(stem: &str) -> Option<Self> {
        let number = |text: &str| text.parse().ok().filter(|number| *number <= LAST_NUMBER);
        let (folders, file) = stem.rsplit_once('/')?;
        let (family, folder) = folders.split_once('/').unwrap_or((folders, ""));
        let fields: Vec<&str> = file.split('-').collect();
        let mark = |text, kind| Some(Self::Mark { number: number(text)?, kind });
        Some(match (family, fields.as_slice()) {
            ("segments", [at, time]) => {
                let time: Timestamp =
                    format!("{}T{time}Z", folder.replace('-', "")).parse().ok()?;
                Self::Segment { number: number(at)?, time_ms: millis(time) }
            }
            ("bodies", [at]) => Self::Bodies { number: number(at)? },
            ("rollups", [first, last, part]) if first <= last => Self::Rollup {
                first: number(first)?,
                last: number(last)?,
                part: part.parse().ok()?,
            },
            ("bases", [at, part]) => Self::Base {
                mailbox: folder.parse().ok()?,
                number: number(at)?,
                part: part.parse().ok()?,
            },
            ("dag", [at, part]) => Self::Dag { number: number(at)?, part: part.parse().ok()? },
            ("marks", [at, "restore"]) => mark(at, MarkKind::Restore)?,
            ("marks", [at, "hold"]) => mark(at, MarkKind::Hold)?,
            ("marks", [at, "erasure", id]) => mark(at, MarkKind::Erasure(id.parse().ok()?))?,
            _ => return None,
        })
    }
}

/// The name without its MACs.
impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Segment { number, time_ms } => {
                let time = Offset::UTC.to_datetime(timestamp(time_ms));
                let (hour, minute, second) = (time.hour(), time.minute(), time.second());
                write!(f, "segments/{}/{number:012}-", time.date())?;
                write!(f, "{hour:02}{minute:02}{second:02}.{:03}", time.millisecond())
            }
            Self::Bodies { number } => write!(f, "bodies/{number:012}"),
            Self::Rollup { first, last, part } => {
                write!(f, "rollups/{first:012}-{last:012}-{part:04}")
            }
            Self::Base { mailbox, number, part } => {
                write!(f, "bases/{mailbox}/{number:012}-{part:04}")
            }
            Self::Dag { number, part } => write!(f, "dag/{number:012}-{part:04}"),
            Self::Mark { number, kind } => match kind {
                MarkKind::Restore => write!(f, "marks/{number:012}-restore"),
                MarkKind::Hold => write!(f, "marks/{number:012}-hold"),
                MarkKind::Erasure(id) => write!(f, "marks/{number:012}-erasure-{id}"),
            },
        }
    }
}

/// The name of an object. It displays as its path in the repository, and parses from that.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectName {
    /// What the object is.
    pub kind: Kind,
    mac: [u8; MAC_BYTES],
}

impl ObjectName {
    /// The name of the object whose first member has these bytes.
    pub(crate) fn sign(key: &Key, kind: Kind, index: &[u8]) -> Self {
        let mut name = Self::first(kind);
        let of_index = key.mac(Purpose::Index, index);
        name.mac[..INDEX_MAC_BYTES].copy_from_slice(&of_index.as_bytes()[..INDEX_MAC_BYTES]);
        name.with_own_mac(key)
    }

    fn with_own_mac(mut self, key: &Key) -> Self {
        let start = format!("{}-{}", self.kind, hex(&self.mac[..INDEX_MAC_BYTES]));
        let mac = key.mac(Purpose::Name, start.as_bytes());
        self.mac[INDEX_MAC_BYTES..].copy_from_slice(&mac.as_bytes()[..MAC_BYTES - INDEX_MAC_BYTES]);
        self
    }

    /// Whether a holder of the key made this name.
    pub(crate) fn is_signed(&self, key: &Key) -> bool {
        self.with_own_mac(key) == *self
    }

    /// The lowest name of this kind.
    pub(crate) fn first(kind: Kind) -> Self {
        Self { kind, mac: [0; MAC_BYTES] }
    }

    /// The highest name of this kind.
    pub(crate) fn last(kind: Kind) -> Self {
        Self { kind, mac: [u8::MAX; MAC_BYTES] }
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.kind, hex(&self.mac))
    }
}

impl fmt::Debug for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for ObjectName {
    type Err = &'static str;

    /// Accepts only the spelling that the name displays, so that one object has one name.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |(stem, mac)| {
            let kind = Kind::parse(stem).filter(|kind| kind.to_string() == stem)?;
            Some(Self { kind, mac: unhex(mac)? })
        };
        text.rsplit_once('-').and_then(parse).ok_or("not the name of an object")
    }
}
