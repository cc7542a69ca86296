//! What a message that is sent again is known by. The store adds the digest of its content.

use std::ops::Range;

use bytes::Bytes;
use daemon::queue_files::{SHADOW_FIELD, is_from_pickup};
use dag_api::limits::is_queue_entry;
use mail_mime::fields;

const CHARACTERS_MAX: usize = 200;
/// Postfix rejects a message with more `Received` fields.
const QUEUE_IDS_MAX: usize = 50;

#[derive(Debug, PartialEq, Eq)]
pub struct DeliveryId {
    pub text: String,
    /// The id belongs to this one transfer. Any other id comes with the message, and comes again when somebody
    /// deliberately delivers the same message a second time.
    pub is_of_transfer: bool,
}

impl DeliveryId {
    /// The ID that the message first had in Postfix. A message that is queued again repeats it, whatever the transfer's.
    pub fn anchored(&self, anchor: &Anchor, message: &[u8]) -> Self {
        let mut earlier = queue_ids(message).into_iter().skip_while(|it| *it != self.text);
        let is_proven = anchor.id == self.text || earlier.any(|it| it == anchor.id);
        Self { text: anchor.id.clone(), is_of_transfer: self.is_of_transfer && is_proven }
    }

    /// The queue id that `client` announced, or else the id in the first `Received` field. Without such a field,
    /// equal bytes may well be two messages.
    pub fn new(queue_id: Option<&str>, client: Option<&str>, message: &[u8]) -> Self {
        if let Some(id) = queue_id {
            return Self { text: visible(id), is_of_transfer: true };
        }
        let Some(received) = fields::first(message, "Received") else {
            return Self { text: uuid::Uuid::new_v4().to_string(), is_of_transfer: true };
        };
        let text = without_comments(&String::from_utf8_lossy(&received.unfolded()));
        let Some(id) = clause(&text, "id") else {
            // One word for all would be as safe, but deliveries of one id wait for each other.
            let digest = blake3::hash(&message[..message.len().min(2_048)]);
            return Self { text: digest.to_hex()[..16].to_owned(), is_of_transfer: false };
        };
        let is_by_client = clause(&text, "by")
            .zip(client)
            .is_some_and(|(by, client)| by.eq_ignore_ascii_case(client));
        // A message gets its Return-Path when it is put into a mailbox, so this one was fetched from there.
        let mut above = fields::all(message).take_while(|field| !field.is("Received"));
        let was_delivered = above.any(|field| field.is("Return-Path"));
        Self { text: visible(id), is_of_transfer: is_by_client && !was_delivered }
    }
}

/// The field of a message in Postfix's queue that names its first queue ID. A requeue, a forward, a content filter and a
/// takeover add other fields, so the message is known by this field and its body.
pub struct Anchor {
    id: String,
    bytes: Range<usize>,
}

impl Anchor {
    /// The milter's field. A bounce has none, but Postfix makes its Message-ID of its queue ID.
    pub fn find(message: &[u8], is_bounce: bool) -> Option<Self> {
        let last = |name| {
            let positioned = fields::all(message).scan(0, |end, field| {
                let start = std::mem::replace(end, *end + field.0.len());
                Some((field, start..*end))
            });
            let (field, bytes) = positioned.filter(|it| it.0.is(name)).last()?;
            let id = field.text().trim_start_matches('<').split([' ', '@']).next()?.to_owned();
            Some(Self { id, bytes })
        };
        let is_long_queue_id = |it: &Self| it.id.len() >= 12 && it.id.contains('z');
        let of_bounce = || last("Message-ID").filter(is_long_queue_id);
        last(SHADOW_FIELD)
            .or_else(|| is_bounce.then(of_bounce)?)
            .filter(|it| is_queue_entry(&it.id))
    }

    /// Makes it the last field of the message that begins at `start`. Returns the content and the field's new offset.
    pub fn move_to_body(&self, content: Bytes, start: usize) -> (Bytes, usize) {
        let (before, field) = content[..start + self.bytes.end].split_at(start + self.bytes.start);
        let after = &content[start + self.bytes.end..];
        let (later_fields, body) = after.split_at(fields::all(after).map(|it| it.0.len()).sum());
        let offset = before.len() + later_fields.len();
        if later_fields.is_empty() && !body.is_empty() {
            return (content, offset);
        }
        // The milter cannot tell whether an empty line follows the header, so a shadow always has one.
        let body = if body.is_empty() { b"\r\n" } else { body };
        ([before, later_fields, field, body].concat().into(), offset)
    }
}

/// The IDs that the message may have had in one Postfix, the newest first. A forward by `local` and a requeue each give
/// it a new ID and a `Received` field. XFORWARD keeps the first ID only for mail that came by SMTP.
fn queue_ids(message: &[u8]) -> Vec<String> {
    let mut header = fields::all(message).skip_while(|it| !it.is("Received")).peekable();
    let mut ids = Vec::new();
    while ids.len() < QUEUE_IDS_MAX
        && let Some(received) = header.next_if(|it| it.is("Received"))
    {
        let text = String::from_utf8_lossy(&received.unfolded()).into_owned();
        let Some(id) = clause(&without_comments(&text), "id").map(visible) else { break };
        ids.push(id);
        if header.next_if(|it| it.is("Delivered-To")).is_none() && !is_from_pickup(&text) {
            break;
        }
    }
    ids
}

fn visible(id: &str) -> String {
    id.chars().take(CHARACTERS_MAX).map(|it| if it.is_ascii_graphic() { it } else { '?' }).collect()
}

/// The word behind a keyword of RFC 5321 4.4.
fn clause<'a>(received: &'a str, keyword: &str) -> Option<&'a str> {
    let mut words = received.split([' ', '\t', ';']).filter(|word| !word.is_empty());
    if received.get(..5).is_some_and(|first| first.eq_ignore_ascii_case("from ")) {
        // The sender chooses the name behind it, which may be a keyword.
        words.nth(1);
    }
    words.by_ref().find(|word| word.eq_ignore_ascii_case(keyword)).and(words.next())
}

fn without_comments(text: &str) -> String {
    let mut depth = 0_usize;
    let blank_comments = |character| {
        depth += usize::from(character == '(');
        let kept = if depth == 0 { character } else { ' ' };
        depth = depth.saturating_sub(usize::from(character == ')'));
        kept
    };
    text.chars().map(blank_comments).collect()
}

#[cfg(test)]
mod tests {
    use super::{Anchor, DeliveryId};

    #[test]
    fn only_an_id_of_the_delivering_server_belongs_to_the_transfer() {
        let postfix = "Received: from a (a [192.0.2.1])\r\n\tby MX.example.org (Postfix) with ESMTP id 4Q\r\n\tfor <b>; date";
        let exim = "Received: from a by mx.example.org with local (Exim 4.96)\r\n\t(envelope-from <a>)\r\n\tid 1x-Y;\r\n\tdate";
        for (queue_id, header, text, is_of_transfer) in [
            (Some("A 1"), postfix, "A?1", true),
            (None, postfix, "4Q", true),
            (None, &format!("Delivered-To: b\r\n{postfix}"), "4Q", true),
            (None, exim, "1x-Y", true),
            (None, "Received: from id (by x id 7) by mx.example.org id 8; date", "8", true),
            (None, &format!("Return-Path: <a>\r\n{postfix}"), "4Q", false),
            (None, "Received: by old.example.net with LMTP id 9; date", "9", false),
            (None, "Received: from a (sent by mx.example.org ) id 9; date", "9", false),
        ] {
            let id = DeliveryId::new(queue_id, Some("mx.example.org"), header.as_bytes());
            assert_eq!(id, DeliveryId { text: text.into(), is_of_transfer }, "{header}");
        }
    }

    #[test]
    fn the_anchor_is_the_last_shadow_field_or_the_message_id_of_a_bounce() {
        let find = |message: &str, is_bounce| {
            let anchor = Anchor::find(message.as_bytes(), is_bounce)?;
            Some((anchor.id, anchor.bytes.start))
        };
        let own = "X-Holdfast-Shadow: 4Q 77\r\n";
        let other = "X-Holdfast-Shadow: 3Q 77\r\n";
        let bounce = "To: a\r\nMessage-Id: <4k5b5D5ppkzsdcG@mx>\r\n";
        let both = format!("{other}{own}{bounce}\r\n{other}");
        assert_eq!(find(&both, true), Some(("4Q".into(), other.len())));
        assert_eq!(find(&format!("{bounce}\r\n{own}"), true), Some(("4k5b5D5ppkzsdcG".into(), 7)));
        assert_eq!(find(bounce, false), None);
        assert_eq!(find("Message-Id: <1@mx>\r\n", true), None);
    }

    #[test]
    fn a_message_is_known_by_its_anchor_and_its_body() {
        let field = "X-Holdfast-Shadow: 4Q 77\r\n";
        for added in ["", "Date: 1\r\n", "Date: 2\r\nX-Scanned: by\r\n\tn2\r\n"] {
            for (body, stored) in [("", "\r\n"), ("\r\n", "\r\n"), ("\r\nA: b\r\n", "\r\nA: b\r\n")]
            {
                let message = format!("To: a\r\n{field}{added}{body}");
                let anchor = Anchor::find(message.as_bytes(), false).unwrap();
                let (content, offset) = anchor.move_to_body(format!("A:\n{message}").into(), 3);
                assert_eq!(content[..offset], *format!("A:\nTo: a\r\n{added}").as_bytes());
                assert_eq!(content[offset..], *format!("{field}{stored}").as_bytes());
            }
        }
    }

    /// Whether the ID in the milter's field belongs to the transfer.
    fn is_proven(queue_id: Option<&str>, received: &str, seen: &str) -> bool {
        let header = format!("{received}X-Holdfast-Shadow: {seen} 77\r\n").into_bytes();
        let anchor = Anchor::find(&header, false).unwrap();
        let id = DeliveryId::new(queue_id, Some("mx"), &header).anchored(&anchor, &header);
        assert_eq!(id.text, seen);
        id.is_of_transfer
    }

    #[test]
    fn a_forward_by_an_alias_keeps_the_id_that_the_milter_saw() {
        let received = |between| {
            format!(
                "Received: by mx id 5Q; date\r\n{between}Received: by mx (uid 0) id 4Q; date\r\n"
            )
        };
        let forward = received("Delivered-To: root@mx\r\n");
        assert!(is_proven(None, &forward, "4Q") && is_proven(Some("5Q"), &forward, "4Q"));
        assert!(!is_proven(None, &received(""), "4Q") && !is_proven(Some("6Q"), &forward, "4Q"));
    }

    #[test]
    fn a_requeue_keeps_the_id_that_the_milter_saw() {
        let pickup =
            |id| format!("Received: by mx (Postfix, from userid 0)\r\n\tid {id}; date\r\n");
        let received = ["6Q", "5Q", "4Q"].map(pickup).concat() + "Received: by old; date\r\n";
        let proven = ["6Q", "5Q", "4Q", "3Q"].map(|seen| is_proven(None, &received, seen));
        assert_eq!(proven, [true, true, true, false]);
        assert!(is_proven(Some("5Q"), &received, "4Q"));
    }

    mod fuzz {
        use super::{Anchor, DeliveryId};

        #[test]
        fn any_header_gives_an_id_that_the_store_accepts() {
            let sample = "Return-Path: <a>\r\nReceived: from a (b (c))\r\n\tby mx id 4Q; date\r\nX-Holdfast-Shadow: 4Q 7\r\n\r\n";
            let target = fuzzing::Target {
                name: "delivery-id",
                samples: vec![sample.into()],
                words: &[b"(", b")", b" id ", b" by ", b";", b"\r\n ", "ä".as_bytes()],
                longest: 700,
            };
            fuzzing::run(target, |header| {
                let mut id = DeliveryId::new(None, Some("mx"), header);
                if let Some(anchor) = Anchor::find(header, true) {
                    id = id.anchored(&anchor, header);
                    let (content, offset) = anchor.move_to_body(header.to_vec().into(), 0);
                    assert!(offset < content.len() && content.len() >= header.len());
                }
                assert!(dag_api::limits::is_delivery_id(&id.text), "{id:?}");
                fuzzing::answer(&(id.text.len(), id.is_of_transfer))
            });
        }
    }

    #[test]
    fn without_a_queue_id_mails_still_have_ids_of_their_own() {
        let id = |message: &str| DeliveryId::new(None, None, message.as_bytes());
        let [one, again, other] =
            ["a", "a", "b"].map(|text| id(&format!("Received: by mx\r\n\r\n{text}")));
        assert!(one == again && one != other && !one.is_of_transfer);
        assert_ne!(id("Subject: a"), id("Subject: a"));
    }
}
