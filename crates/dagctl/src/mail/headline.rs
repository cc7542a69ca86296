//! By what people know a message in a list: who wrote it, and its subject.

use dag_client::v1::MessageMeta;
use serde::Serialize;

use crate::failure::Result;
use crate::mail::export::{flag_names, flag_names_with, internal_date};
use crate::output::{Form, bytes, table};

/// Letters of a column in a table.
const COLUMN: usize = 48;

/// The author's address; the sender's of the transport where the header names none.
pub fn from(message: &MessageMeta) -> String {
    let authors = message.envelope.iter().flat_map(|envelope| &envelope.from);
    let named = authors.map(|author| &author.address).find(|address| !address.is_empty());
    named.unwrap_or(&message.envelope_from).clone()
}

/// Its subject, decoded.
pub fn subject(message: &MessageMeta) -> String {
    message.envelope.as_ref().map(|envelope| envelope.subject.clone()).unwrap_or_default()
}

/// A message in JSON.
#[derive(Debug, Serialize)]
struct Line<'a> {
    uid: u32,
    size: u64,
    flags: Vec<String>,
    internal_date: Option<String>,
    modseq: u64,
    email_id: &'a str,
    delivery_id: &'a str,
    envelope_from: &'a str,
    from: String,
    subject: String,
}

fn line(message: &MessageMeta) -> Line<'_> {
    Line {
        uid: message.uid,
        size: message.size,
        flags: flag_names(message),
        internal_date: internal_date(message).map(|date| date.to_string()),
        modseq: message.modseq,
        email_id: &message.email_id,
        delivery_id: &message.delivery_id,
        envelope_from: &message.envelope_from,
        from: from(message),
        subject: subject(message),
    }
}

/// Lists the messages of a folder.
pub fn print(messages: &[MessageMeta], form: Form) -> Result {
    let lines: Vec<Line<'_>> = messages.iter().map(line).collect();
    form.print(&lines, |_| show(messages))
}

fn show(messages: &[MessageMeta]) -> String {
    let rows = messages.iter().map(|message| {
        [
            message.uid.to_string(),
            internal_date(message).map_or_else(|| "-".to_owned(), |date| date.to_string()),
            short(&from(message)),
            short(&subject(message)),
            bytes(message.size),
            flag_names_with(message, message.keywords_as_spelled()).join(" "),
            message.email_id.clone(),
        ]
    });
    table(["UID", "DATE", "FROM", "SUBJECT", "SIZE", "FLAGS", "EMAIL ID"], rows)
}

/// As much of a text as a column holds, on one line. What a mail brings never steers the terminal.
pub fn short(text: &str) -> String {
    let shown = |letter: char| if letter.is_control() { ' ' } else { letter };
    let mut letters = text.chars().map(shown);
    let mut short: String = letters.by_ref().take(COLUMN).collect();
    if letters.next().is_some() {
        short.pop();
        short.push('…');
    }
    short
}

#[cfg(test)]
mod tests {
    use dag_client::v1::{EmailAddress, Envelope};

    use super::*;

    #[test]
    fn a_message_is_known_by_its_author_and_subject() {
        let author = EmailAddress { address: "ann@example.org".into(), ..EmailAddress::default() };
        let envelope =
            Envelope { subject: "Lunch".into(), from: vec![author], ..Envelope::default() };
        let mut message = MessageMeta { envelope: Some(envelope), ..MessageMeta::default() };
        message.envelope_from = "bounces@example.org".into();
        assert_eq!(
            (from(&message).as_str(), subject(&message).as_str()),
            ("ann@example.org", "Lunch")
        );
        message.envelope = None;
        assert_eq!(
            (from(&message).as_str(), subject(&message).as_str()),
            ("bounces@example.org", "")
        );
    }

    #[test]
    fn a_column_is_one_line_and_sends_no_commands_to_the_terminal() {
        assert_eq!(short("a\r\nb\u{1b}[31m"), "a  b [31m");
        let long = short(&"ä".repeat(100));
        assert_eq!(long.chars().count(), COLUMN);
        assert!(long.ends_with('…'));
    }
}
