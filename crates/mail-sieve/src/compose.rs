//! Writes header fields and messages. No text from a script or a message can start a field of its own.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use mail_mime::address::{Address, Mailbox};
use mail_mime::compose::{LINE_BYTES_MAX, encoded_body, with_ascii_domain};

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

/// A field that a script adds. In a list of addresses, only the names are encoded (RFC 2047 5).
pub(crate) fn added_field(name: &str, value: &str) -> String {
    let lowercase = name.to_ascii_lowercase();
    let is_list = ["from", "sender", "to", "cc", "bcc"]
        .contains(&lowercase.rsplit('-').next().unwrap_or_default());
    let (mut list, mut start) = (Vec::new(), Vec::new());
    for address in
        mail_mime::address::parse(value.as_bytes()).filter(|_| is_list && !value.is_ascii())
    {
        let Address::Mailbox(mut found) = address else { continue };
        start.append(&mut found.name);
        // A decoded name has lost the quotes around its commas.
        if found.domain.is_empty() {
            start.extend(found.local.iter().chain(b", "));
        } else {
            list.push(mailbox(&Mailbox { name: core::mem::take(&mut start), ..found }));
        }
    }
    if list.is_empty() { text_field(name, value) } else { field(name, &list.join(", ")) }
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
    let name = one_line(&mailbox.display_name());
    let address = with_ascii_domain(&address::written(mailbox));
    let name = &name[..name.floor_char_boundary(200)];
    match name {
        "" => format!("<{address}>"),
        _ if name.is_ascii() => {
            format!("\"{}\" <{address}>", name.replace('\\', "\\\\").replace('"', "\\\""))
        }
        _ => format!("{} <{address}>", mail_mime::encode_text(name, 42, " ")),
    }
}

/// An address without a name.
pub(crate) fn bare(address: &str) -> String {
    format!("<{}>", with_ascii_domain(address))
}

/// Adds the fields that every automatic message has. `purpose` differs between those of one delivery. A body that
/// `is_final` has its encoding already.
pub(crate) fn message(
    envelope: &Envelope,
    purpose: &str,
    fields: &str,
    (body, is_final): (&str, bool),
) -> Result<Vec<u8>> {
    let own = envelope.own_address();
    let id = u128::from_be_bytes(plan::hash(&[&envelope.delivery_id, own, purpose]));
    let own = with_ascii_domain(own);
    let domain = own.rsplit('@').next().filter(|it| it.is_ascii()).unwrap_or("invalid");
    let mut message = format!(
        "Message-ID: <{id:032x}@{domain}>\r\nDate: {}\r\nPrecedence: bulk\r\n\
         X-Auto-Response-Suppress: All\r\nMIME-Version: 1.0\r\n{fields}",
        date::part("std11", envelope.now, 0),
    );
    let body: String = body.lines().map(|line| line.replace(['\r', '\0'], "") + "\r\n").collect();
    message += &if is_final { format!("\r\n{body}") } else { encoded_body(&body) };
    if message.lines().any(|line| line.len() > LINE_BYTES_MAX) {
        return Err("the message to send has a line of more than 998 bytes".into());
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
