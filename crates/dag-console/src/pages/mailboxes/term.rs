//! What was typed or pasted into the search field.

use dag_admin::trace::without_brackets;
use dag_api::mailbox::v1::SearchMessageTraceRequest;

/// The longest line of a message (RFC 5322 2.1.1).
const BYTES_MAX: usize = 998;
const TOO_LONG: &str = "This is too long for an address, a Message-ID or a queue ID.";
/// What stands before the value in a header or in a mail server's log, in lower case.
const LABELS: [&str; 9] =
    ["message-id:", "message-id=", "mailto:", "to:", "to=", "from:", "from=", "queued as ", "id="];

/// An address, a Message-ID or a queue ID. Its form does not always tell which.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Term(String);

/// A field of the trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Field {
    MessageId,
    QueueId,
    Sender,
    Recipient,
}

impl Term {
    /// Removes what is usually copied with the value: a label, a display name, brackets and punctuation.
    pub fn parse(typed: &str) -> Result<Self, &'static str> {
        if typed.len() > 2 * BYTES_MAX {
            return Err(TOO_LONG);
        }
        let is_padding = |it: char| it.is_whitespace() || "\u{200b}\u{200e}\u{feff}".contains(it);
        let mut text = typed.trim_matches(is_padding);
        let labelled = |label: &&str| {
            text.get(..label.len()).is_some_and(|head| head.eq_ignore_ascii_case(label))
        };
        if let Some(label) = LABELS.into_iter().find(labelled) {
            text = &text[label.len()..];
        }
        if text.split([',', ';']).filter(|part| part.contains('@')).count() > 1 {
            return Err("Search for one address at a time.");
        }
        let text = text.trim_end_matches([',', ';', ':', '.']);
        let commented = text.rsplit_once(" (").filter(|_| text.ends_with(')'));
        let text = commented.map_or(text, |(value, _)| value);
        let bracketed = text.rfind(" <").filter(|_| text.ends_with('>'));
        let text = without_brackets(&text[bracketed.unwrap_or(0)..]);
        match text.len() {
            0 => Err("Enter an address, a Message-ID or a queue ID."),
            1..=BYTES_MAX => Ok(Self(text)),
            _ => Err(TOO_LONG),
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn may_be_address(&self) -> bool {
        self.0.contains('@') && !self.0.starts_with('@')
    }

    /// The domain of an address, or the term itself if it may be a domain.
    pub fn domain(&self) -> Option<&str> {
        self.0.rsplit('@').next().filter(|it| !it.is_empty() && self.0.contains(['.', '@']))
    }

    /// The address without its `+tag`, to which a gateway delivers by default.
    pub fn without_tag(&self) -> Option<String> {
        let (local, domain) = self.0.rsplit_once('@')?;
        Some(format!("{}@{domain}", local.split_once('+')?.0))
    }

    /// Where to look for it if it is no mailbox's address, the likeliest first.
    pub fn fields(&self) -> &'static [Field] {
        match self.may_be_address() {
            true => &[Field::MessageId, Field::Sender, Field::Recipient],
            false => &[Field::QueueId, Field::MessageId],
        }
    }

    pub fn filter(&self, field: Field) -> SearchMessageTraceRequest {
        let mut filter = SearchMessageTraceRequest::default();
        let value = match field {
            Field::MessageId => &mut filter.message_id,
            Field::QueueId => &mut filter.delivery_id,
            Field::Sender => &mut filter.envelope_from,
            Field::Recipient => &mut filter.recipient,
        };
        value.clone_from(&self.0);
        filter
    }
}

impl Field {
    pub fn name(self) -> &'static str {
        match self {
            Self::MessageId => "Message-ID",
            Self::QueueId => "queue ID",
            Self::Sender => "sender",
            Self::Recipient => "recipient",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_found_in_what_people_paste() {
        for (typed, meant) in [
            ("\u{feff} ann@example.org\u{a0}\r\n", "ann@example.org"),
            ("\"Doe, Ann\" <ann@example.org>", "ann@example.org"),
            ("To: Ann <ann@example.org>", "ann@example.org"),
            ("mailto:ann@example.org", "ann@example.org"),
            ("ann@example.org (Ann).", "ann@example.org"),
            ("to=<ann@example.org>,", "ann@example.org"),
            ("Message-ID: <1.2@mx>", "1.2@mx"),
            ("4XkQ2b0Tz9z1y:", "4XkQ2b0Tz9z1y"),
            ("queued as 4XkQ", "4XkQ"),
            ("téo@example.org", "téo@example.org"),
            ("<a<b>c@mx>", "a<b>c@mx"),
        ] {
            assert_eq!(Term::parse(typed).unwrap().as_str(), meant);
        }
    }

    /// An empty filter would match every message.
    #[test]
    fn nothing_and_too_much_are_rejected() {
        for typed in ["", " \t", "<>", "to=<>,", "Ann <>", "a@b, c@d", &"x".repeat(999)] {
            assert!(Term::parse(typed).is_err(), "{typed}");
        }
    }
}
