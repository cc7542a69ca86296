//! The header fields that front ends show (RFC 9051 7.5.2, ENVELOPE).

use dag_api::mailbox::v1::{EmailAddress, Envelope};
use mail_parser::HeaderName;
use prost::Message as _;

use crate::address::{self, Address};
use crate::header::Header;
use crate::{decode_text, limits};

/// Bytes of a text that are kept: a line's length (RFC 5322 2.1.1).
const TEXT_BYTES: usize = 998;
/// Bytes of a name or an address that are kept.
const ADDRESS_BYTES: usize = 320;
/// Addresses of one field that are kept.
const ADDRESSES: usize = 100;
/// Message ids of one field that are kept: the first and the last ones.
const IDS: usize = 20;

/// The envelope of a header, with more than is stored.
pub(crate) fn of_header(header: &Header<'_>) -> Envelope {
    let mut truncated = false;
    let mut list = |field: HeaderName<'static>| {
        let mut found = addresses(header.raw(field).as_bytes(), ADDRESSES + 1);
        truncated |= found.len() > ADDRESSES;
        found.truncate(ADDRESSES);
        found
    };
    Envelope {
        date: cut(header.raw(HeaderName::Date).trim(), TEXT_BYTES),
        subject: cut(&decode_text(header.raw(HeaderName::Subject).as_bytes()), TEXT_BYTES),
        from: list(HeaderName::From),
        sender: list(HeaderName::Sender),
        reply_to: list(HeaderName::ReplyTo),
        to: list(HeaderName::To),
        cc: list(HeaderName::Cc),
        bcc: list(HeaderName::Bcc),
        message_id: cut(header.text(HeaderName::MessageId), TEXT_BYTES),
        in_reply_to: ids(&header.list(HeaderName::InReplyTo)),
        references: ids(&header.list(HeaderName::References)),
        truncated,
    }
}

/// What is stored of it: the lists go first when it is too large.
pub(crate) fn bounded(mut envelope: Envelope) -> Envelope {
    let is_large = |envelope: &Envelope| envelope.encoded_len() > limits::ENVELOPE_BYTES;
    if !is_large(&envelope) {
        return envelope;
    }
    envelope.truncated = true;
    for list in [&mut envelope.bcc, &mut envelope.cc, &mut envelope.to, &mut envelope.reply_to] {
        list.truncate(10);
    }
    if is_large(&envelope) {
        for list in [&mut envelope.bcc, &mut envelope.cc, &mut envelope.to, &mut envelope.reply_to]
        {
            list.truncate(1);
        }
        envelope.from.truncate(1);
        envelope.sender.truncate(1);
        envelope.in_reply_to.truncate(1);
        envelope.references.truncate(1);
    }
    envelope
}

/// The text without what follows its first bytes, and without NUL, which some front ends cannot say.
pub(crate) fn cut(text: &str, bytes: usize) -> String {
    if text.is_empty() {
        return String::new();
    }
    let text = &text[..text.floor_char_boundary(bytes)];
    if memchr::memchr(0, text.as_bytes()).is_some() {
        text.replace('\0', "")
    } else {
        text.to_owned()
    }
}

fn ids(all: &[&str]) -> Vec<String> {
    let beginning = all.len().saturating_sub(IDS - 1).max(1);
    let kept = all.iter().enumerate().filter(|(at, _)| *at == 0 || *at >= beginning);
    kept.map(|(_, id)| cut(id, TEXT_BYTES)).collect()
}

/// A group without members is an entry without an address.
fn addresses(value: &[u8], most: usize) -> Vec<EmailAddress> {
    let (mut found, mut group, mut is_empty) = (Vec::new(), String::new(), false);
    for entry in address::parse(value) {
        match entry {
            Address::Mailbox(mailbox) => {
                is_empty = false;
                found.push(EmailAddress {
                    name: cut(&mailbox.display_name(), ADDRESS_BYTES),
                    address: cut(&mailbox.address(), ADDRESS_BYTES),
                    group: group.clone(),
                });
            }
            Address::GroupStart(name) => {
                (group, is_empty) = (cut(&decode_text(&name), ADDRESS_BYTES), true);
            }
            Address::GroupEnd => {
                let group = std::mem::take(&mut group);
                found.extend(is_empty.then(|| EmailAddress { group, ..EmailAddress::default() }));
            }
        }
        if found.len() == most {
            break;
        }
    }
    found
}
