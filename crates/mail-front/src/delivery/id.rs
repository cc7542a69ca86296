//! What a message that is sent again is known by. The store adds the digest of its content.

use std::ops::Range;

use daemon::queue_files::{SHADOW_FIELD, is_from_pickup};
use mail_mime::fields::{self, RawField};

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
    /// The ID of the transfer, or the one that the milter saw if Postfix has since queued the message again.
    pub fn new(queue_id: Option<&str>, client: Option<&str>, message: &[u8]) -> Self {
        let id = Self::of_transfer(queue_id, client, message);
        let earlier = queue_ids(message).into_iter().skip_while(|it| *it != id.text).skip(1);
        let mut earlier = earlier.map(|text| Self { text, is_of_transfer: id.is_of_transfer });
        earlier
            .find(|it| it.shadow_field(message).is_some())
            .unwrap_or_else(|| id.before_requeues(message))
    }

    /// The ID with which Postfix has created a message that the milter has not seen, such as a bounce.
    fn before_requeues(mut self, message: &[u8]) -> Self {
        if !self.is_of_transfer || self.shadow_field(message).is_some() {
            return self;
        }
        let hops = Vec::from_iter(hops(message));
        for [newer, older] in hops.array_windows() {
            if !newer.is_from_pickup {
                break;
            }
            if newer.id == self.text && older.is_local && older.host == newer.host {
                self.text.clone_from(&older.id);
            }
        }
        self
    }

    /// Where the `Received` fields are that requeues have added since the message had this ID.
    pub fn requeue_fields(&self, message: &[u8]) -> Option<Range<usize>> {
        let is_later = |it: &Hop| self.is_of_transfer && it.is_from_pickup && it.id != self.text;
        hops(message).take_while(is_later).map(|it| it.bytes).reduce(|all, it| all.start..it.end)
    }

    /// The queue id that `client` announced, or else the id in the first `Received` field. Without such a field,
    /// equal bytes may well be two messages.
    fn of_transfer(queue_id: Option<&str>, client: Option<&str>, message: &[u8]) -> Self {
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

    /// Where the milter's field of this very transfer is. A server that takes the message over repeats the ID and the
    /// bytes from there on, but writes other trace fields.
    pub fn shadow_field(&self, message: &[u8]) -> Option<Range<usize>> {
        let (field, bytes) = positioned(message).filter(|it| it.0.is(SHADOW_FIELD)).last()?;
        let is_own =
            field.unfolded().split(|byte| *byte == b' ').next() == Some(self.text.as_bytes());
        (self.is_of_transfer && is_own).then_some(bytes)
    }
}

/// A `Received` field.
struct Hop {
    bytes: Range<usize>,
    id: String,
    host: Option<String>,
    /// The message did not come from another host.
    is_local: bool,
    is_from_pickup: bool,
    /// `local` has forwarded the message.
    is_forward: bool,
}

/// The first `Received` fields of a header, as long as they have an ID and no other field is between them.
fn hops(message: &[u8]) -> impl Iterator<Item = Hop> {
    let mut header = positioned(message).skip_while(|it| !it.0.is("Received")).peekable();
    let hops = std::iter::from_fn(move || {
        let (field, bytes) = header.next_if(|it| it.0.is("Received"))?;
        let text = String::from_utf8_lossy(&field.unfolded()).into_owned();
        let clauses = without_comments(&text);
        Some(Hop {
            bytes,
            id: visible(clause(&clauses, "id")?),
            host: clause(&clauses, "by").map(str::to_owned),
            is_local: clauses.starts_with("by "),
            is_from_pickup: is_from_pickup(&text),
            is_forward: header.next_if(|it| it.0.is("Delivered-To")).is_some(),
        })
    });
    hops.take(QUEUE_IDS_MAX)
}

fn positioned(message: &[u8]) -> impl Iterator<Item = (RawField<'_>, Range<usize>)> {
    fields::all(message).scan(0, |end, field| {
        let start = std::mem::replace(end, *end + field.0.len());
        Some((field, start..*end))
    })
}

/// The IDs that the message may have had in one Postfix, the newest first. A forward by `local` and a requeue each give
/// it a new ID and a `Received` field. XFORWARD keeps the first ID only for mail that came by SMTP.
fn queue_ids(message: &[u8]) -> Vec<String> {
    let mut ids = Vec::new();
    for hop in hops(message) {
        ids.push(hop.id);
        if !hop.is_forward && !hop.is_from_pickup {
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
    use super::DeliveryId;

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
    fn only_the_last_shadow_field_counts_and_only_with_the_queue_id() {
        let own = "X-Holdfast-Shadow: 4Q 77\r\n";
        let other = "X-Holdfast-Shadow: 4QQ 77\r\n";
        let find = |message: String| {
            DeliveryId::new(Some("4Q"), None, b"")
                .shadow_field(message.as_bytes())
                .map(|it| it.start)
        };
        assert_eq!(find(format!("{other}{own}To: a\r\n\r\n{other}")), Some(other.len()));
        assert_eq!(find(format!("{own}{other}\r\n")), None);
        assert_eq!(find(format!("To: a\r\n\r\n{own}")), None);
    }

    #[test]
    fn a_forward_by_an_alias_keeps_the_id_that_the_milter_saw() {
        let id = |queue_id, between: &str| {
            let header = format!(
                "Received: by mx id 5Q; date\r\n{between}Received: by mx (uid 0) id 4Q; date\r\nX-Holdfast-Shadow: 4Q 77\r\n"
            );
            DeliveryId::new(queue_id, Some("mx"), header.as_bytes()).text
        };
        let forward = "Delivered-To: root@mx\r\n";
        assert_eq!([id(None, forward), id(Some("5Q"), forward)], ["4Q", "4Q"]);
        assert_eq!([id(None, ""), id(Some("6Q"), forward)], ["5Q", "6Q"]);
    }

    #[test]
    fn a_requeue_keeps_the_id_that_the_milter_saw() {
        let pickup =
            |id| format!("Received: by mx (Postfix, from userid 0)\r\n\tid {id}; date\r\n");
        let received = ["6Q", "5Q", "4Q"].map(pickup).concat() + "Received: by old; date\r\n";
        for (seen, expected) in [("6Q", "6Q"), ("5Q", "5Q"), ("4Q", "4Q"), ("3Q", "4Q")] {
            let header = format!("{received}X-Holdfast-Shadow: {seen} 77\r\n");
            assert_eq!(DeliveryId::new(None, Some("mx"), header.as_bytes()).text, expected);
        }
        let taken_over = format!("{received}X-Holdfast-Shadow: 4Q 77\r\n");
        assert_eq!(DeliveryId::new(Some("5Q"), Some("mx"), taken_over.as_bytes()).text, "4Q");
    }

    #[test]
    fn a_requeued_bounce_has_the_id_and_the_bytes_that_it_had_before() {
        let pickup =
            |id| format!("Received: by mx (Postfix, from userid 101)\r\n\tid {id}; date\r\n");
        let requeues = pickup("6Q") + &pickup("5Q");
        let find = |queue_id, first: &str| {
            let header = format!("To: a\r\n{requeues}Received: {first} id 4Q; date\r\n");
            let id = DeliveryId::new(queue_id, Some("mx"), header.as_bytes());
            let removed = id.requeue_fields(header.as_bytes()).map(|it| header[it].to_owned());
            (id.text, removed)
        };
        for queue_id in [None, Some("6Q"), Some("5Q"), Some("4Q")] {
            assert_eq!(find(queue_id, "by mx (Postfix)"), ("4Q".into(), Some(requeues.clone())));
        }
        // The command `sendmail` has queued these as 5Q.
        for first in ["by other", "from a by mx"] {
            assert_eq!(find(None, first), ("5Q".into(), Some(pickup("6Q"))));
        }
    }

    mod fuzz {
        use super::DeliveryId;

        #[test]
        fn any_header_gives_an_id_that_the_store_accepts() {
            let sample =
                "Return-Path: <a>\r\nReceived: from a (b (c))\r\n\tby mx id 4Q; date\r\n\r\n";
            let target = fuzzing::Target {
                name: "delivery-id",
                samples: vec![sample.into()],
                words: &[b"(", b")", b" id ", b" by ", b";", b"\r\n ", "ä".as_bytes()],
                longest: 700,
            };
            fuzzing::run(target, |header| {
                let id = DeliveryId::new(None, Some("mx"), header);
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
