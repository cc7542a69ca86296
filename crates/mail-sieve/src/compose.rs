//! Writes header fields and messages. No text from a script or a message can start a field of its own.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use mail_mime::address::Mailbox;

use crate::{Envelope, Result, address, date, limits, plan};

/// The characters of a subject that is sent.
const SUBJECT_LETTERS: usize = 256;

/// Without line breaks and other control characters.
pub(crate) fn one_line(text: &str) -> String {
    let lines = text.split(['\r', '\n']).filter(|line| !line.is_empty());
    let joined = lines.fold(String::new(), |all, line| {
        match all.is_empty() || line.starts_with([' ', '\t']) {
            true => all + line,
            false => all + " " + line,
        }
    });
    joined.replace(|it: char| it.is_control() && it != '\t', " ")
}

/// A field with unstructured text, encoded and folded (RFC 2047, RFC 5322 2.2.3).
pub(crate) fn text_field(name: &str, value: &str) -> String {
    field(name, &mail_mime::encode_text(&one_line(value), 42, " "))
}

/// A subject that is too long ends with an ellipsis.
pub(crate) fn subject(text: &str) -> String {
    let mut starts = text.char_indices().skip(SUBJECT_LETTERS - 1);
    match (starts.next(), starts.next()) {
        (Some((end, _)), Some(_)) => text_field("Subject", &format!("{}\u{2026}", &text[..end])),
        _ => text_field("Subject", text),
    }
}

pub(crate) fn field(name: &str, value: &str) -> String {
    let (mut field, mut start) = (format!("{name}:"), 0);
    for (position, word) in one_line(value).split(' ').enumerate() {
        if position > 0 && !word.is_empty() && field.len() - start + word.len() >= 76 {
            field += "\r\n";
            start = field.len();
        }
        field.extend([" ", word]);
    }
    field + "\r\n"
}

/// An address with its display name.
pub(crate) fn mailbox(mailbox: &Mailbox) -> String {
    let (name, address) = (one_line(&mailbox.display_name()), address::written(mailbox));
    let name = &name[..name.floor_char_boundary(200)];
    match name {
        "" => format!("<{address}>"),
        _ if name.is_ascii() => {
            format!("\"{}\" <{address}>", name.replace('\\', "\\\\").replace('"', "\\\""))
        }
        _ => format!("{} <{address}>", mail_mime::encode_text(name, 42, " ")),
    }
}

pub(crate) const PLAIN_TEXT: &str =
    "Content-Type: text/plain; charset=utf-8\r\nContent-Transfer-Encoding: 8bit\r\n";

/// Adds the fields that every automatic message has. `purpose` differs between those of one delivery.
pub(crate) fn message(
    envelope: &Envelope,
    purpose: &str,
    fields: &str,
    body: &str,
) -> Result<Vec<u8>> {
    let own = envelope.own_address();
    let id = u128::from_be_bytes(plan::hash(&[&envelope.delivery_id, own, purpose]));
    let domain = own.rsplit('@').next().filter(|it| it.is_ascii()).unwrap_or("invalid");
    let mut message = format!(
        "Message-ID: <{id:032x}@{domain}>\r\nDate: {}\r\nPrecedence: bulk\r\n\
         X-Auto-Response-Suppress: All\r\nMIME-Version: 1.0\r\n{fields}\r\n",
        date::part("std11", envelope.now, 0),
    );
    for line in body.lines() {
        message.extend([&line.replace(['\r', '\0'], ""), "\r\n"]);
    }
    match message.len() > limits::MAIL_BYTES {
        true => Err("the message to send is larger than 128 KiB".into()),
        false => Ok(message.into_bytes()),
    }
}

impl Envelope {
    pub(crate) fn own_address(&self) -> &str {
        self.addresses.first().unwrap_or(&self.recipient)
    }

    pub(crate) fn is_own(&self, address: &str) -> bool {
        let mut all = self.addresses.iter().chain([&self.recipient]);
        all.any(|own| address::is_same(own, address))
    }
}
