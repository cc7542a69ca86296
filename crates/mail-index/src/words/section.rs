//! The sections of an email.

/// A part of an email's text that is searched separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Section {
    /// The text parts.
    Body,
    /// The Subject fields.
    Subject,
    /// The From fields.
    From,
    /// The To fields.
    To,
    /// The Cc fields.
    Cc,
    /// The text of the headers.
    Headers,
}

impl Section {
    /// All sections, in the order of their numbers.
    pub const ALL: [Self; 6] =
        [Self::Body, Self::Subject, Self::From, Self::To, Self::Cc, Self::Headers];

    /// Whether the terms are whole lines instead of words. These fields are short and repeat often, so their
    /// lines take little space, and they decide addresses and phrases too.
    pub(super) fn keeps_lines(self) -> bool {
        !matches!(self, Self::Body | Self::Headers)
    }
}
