//! The kinds of index files, and their names.

use std::fmt;
use std::path::Path;

use super::summary_format;
use crate::settings::Indexing;

/// What an index file contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The words of its emails, for searches.
    Words,
    /// Their sort keys and usual header fields, for listings.
    Summaries,
}

impl Kind {
    pub(crate) const ALL: [Self; 2] = [Self::Words, Self::Summaries];

    pub(crate) fn is_enabled(self, settings: &Indexing) -> bool {
        self == Self::Summaries || settings.words
    }

    /// The version of the rule that derives the content from a message.
    pub(crate) fn rule(self) -> u32 {
        match self {
            Self::Words => mail_mime::search::RULE,
            Self::Summaries => summary_format::RULE,
        }
    }

    fn extension(self) -> &'static str {
        match self {
            Self::Words => "words",
            Self::Summaries => "summaries",
        }
    }
}

/// Everything that planning needs to know about a file, so that it opens none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileName {
    pub kind: Kind,
    /// See [`super::rows::MailboxFacts::incarnation`].
    pub incarnation: u64,
    /// The range of email ids, with both ends.
    pub first: u64,
    pub last: u64,
    pub emails: u64,
    pub bytes: u64,
}

impl FileName {
    /// Accepts only what `Display` writes.
    pub fn parse(name: &Path) -> Option<Self> {
        let text = name.to_str()?;
        let (stem, extension) = text.split_once('.')?;
        let kind = Kind::ALL.into_iter().find(|kind| kind.extension() == extension)?;
        let mut parts = stem.split('-');
        let mut next = |radix| u64::from_str_radix(parts.next()?, radix).ok();
        let (incarnation, first, last) = (next(16)?, next(10)?, next(10)?);
        let name = Self { kind, incarnation, first, last, emails: next(10)?, bytes: next(10)? };
        // The bounds keep sums of these numbers from overflowing.
        let is_possible = (1..=last).contains(&first) && (name.emails | name.bytes) < 1 << 40;
        (is_possible && name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, incarnation, first, last, emails, bytes } = self;
        write!(f, "{incarnation:016x}-{first}-{last}-{emails}-{bytes}.{}", kind.extension())
    }
}
