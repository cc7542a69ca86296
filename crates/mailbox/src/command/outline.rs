//! Looks into an encoded command without decoding all of it, which takes a dozen allocations for a delivery.

use alloc::vec::Vec;

use bytes::Bytes;
use prost::Message;

use super::Command;
use crate::keys;
use crate::records::Marker;
use crate::view::Row;

/// Some fields of a [`Command`].
#[derive(Message)]
struct Outline {
    #[prost(message, optional, tag = "13")]
    deliver: Option<DeliverOutline>,
    #[prost(message, optional, tag = "14")]
    append: Option<Marker>,
    #[prost(message, optional, tag = "54")]
    shadow: Option<ShadowOutline>,
}

#[derive(Message)]
struct DeliverOutline {
    #[prost(message, repeated, tag = "3")]
    recipients: Vec<Marker>,
    #[prost(message, required, tag = "15")]
    content: ContentOutline,
}

#[derive(Message)]
struct ShadowOutline {
    #[prost(message, required, tag = "4")]
    envelope: EnvelopeOutline,
}

#[derive(Message)]
struct EnvelopeOutline {
    #[prost(message, repeated, tag = "4")]
    recipients: Vec<Marker>,
}

#[derive(Message)]
struct ContentOutline {
    #[prost(bytes = "bytes", tag = "2")]
    blake3: Bytes,
    #[prost(bool, tag = "6")]
    compressed: bool,
    #[prost(bytes = "bytes", tag = "15")]
    body: Bytes,
}

/// Whether a command stores one or two messages, and so touches few rows.
pub fn is_brief(encoded: &Bytes) -> bool {
    Outline::decode(encoded.clone()).is_ok_and(|Outline { deliver, append, shadow }| {
        append.is_some()
            || shadow.is_some_and(|shadow| shadow.envelope.recipients.len() <= 2)
            || deliver.is_some_and(|deliver| deliver.recipients.len() <= 2)
    })
}

/// The rows that a command's bodies become, unless it is refused or they are stored already.
pub fn bodies(encoded: &Bytes) -> Vec<Row> {
    let row = |digest: &[u8], chunk, compressed, bytes: &Bytes| {
        Some((keys::body_in_form(digest.try_into().ok()?, chunk, compressed), bytes.clone()))
    };
    if let Ok(Outline { deliver: Some(DeliverOutline { content: it, .. }), .. }) =
        Outline::decode(encoded.clone())
    {
        return Vec::from_iter(row(&it.blake3, 0, it.compressed, &it.body));
    }
    let Ok(Command { operation: Some(operation), .. }) = Command::decode(encoded.clone()) else {
        return Vec::new();
    };
    let whole = operation.contents().map(|it| row(&it.blake3, 0, it.compressed, &it.body));
    let chunks = operation.chunks().iter();
    let chunks = chunks.map(|it| row(&it.blake3, it.chunk, it.compressed, &it.bytes));
    whole.chain(chunks).flatten().collect()
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use dag_types::Millis;

    use super::*;
    use crate::command::{Append, Content, Deliver, Expunge, Operation, Parsed, Recipient};

    #[test]
    fn a_body_is_found_under_its_key_as_a_slice_of_the_command() {
        let content = || Content::new("a mail".into(), 0, Parsed::default());
        let deliver = Deliver { content: content(), ..Deliver::default() };
        for operation in [deliver.into(), Append { content: content(), ..Append::default() }.into()]
        {
            let encoded = Command::new("r", Millis(1), operation).encode_to_bytes();
            let found = bodies(&encoded);
            assert_eq!(
                found,
                [(keys::body(blake3::hash(b"a mail").as_bytes(), 0), content().body)]
            );
            assert!(encoded.as_ptr_range().contains(&found[0].1.as_ptr()));
        }
    }

    #[test]
    fn only_appends_and_deliveries_to_few_are_brief() {
        let brief = |it: Operation| is_brief(&Command::new("r", Millis(1), it).encode_to_bytes());
        let to =
            |count| Deliver { recipients: vec![Recipient::default(); count], ..Deliver::default() };
        assert!(brief(Append::default().into()) && brief(to(2).into()));
        assert!(!brief(to(3).into()) && !brief(Expunge::default().into()));
    }
}
