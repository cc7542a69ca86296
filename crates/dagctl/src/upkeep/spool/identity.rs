//! Names the shadow of a queue entry, by what stays the same when `postsuper -r` gives the entry a new queue ID.
//!
//! A forward by `local` and the output of a content filter inherit header fields and XFORWARD attributes from another
//! message. They get a shadow of their own.

use bytes::Bytes;
use daemon::queue_files::{SHADOW_FIELD, is_from_pickup, parse_id};
use mail_mime::fields;

use super::queue_file::Origin;
use super::setup::{CLIENT_NAME, HOLDING_CLIENT_NAME};

/// The ID that the entry's shadow has, or should get.
pub fn shadow_id(entry: &str, origin: &Origin, content: &[u8]) -> Bytes {
    submitted(origin)
        .or_else(|| stored_by_milter(entry, origin, content))
        .unwrap_or_else(|| derived(origin, content))
}

/// The upkeep service puts the ID into its EHLO.
fn submitted(origin: &Origin) -> Option<Bytes> {
    let (id, name) = origin.helo_name.split_once('.')?;
    let is_own =
        origin.client_name == "localhost" && [CLIENT_NAME, HOLDING_CLIENT_NAME].contains(&name);
    parse_id(id).filter(|_| is_own)
}

/// The milter's field counts only if this very message has had the queue ID in it.
fn stored_by_milter(entry: &str, origin: &Origin, content: &[u8]) -> Option<Bytes> {
    let field = fields::all(content).filter(|it| it.is(SHADOW_FIELD)).last()?.text();
    let (queue_id, id) = field.trim().split_once(' ')?;
    let is_own = match &origin.announced_id {
        Some(announced) => announced == queue_id && origin.announced_port == origin.client_port,
        None => was_picked_up_as(queue_id, content),
    };
    parse_id(id).filter(|_| is_own || queue_id == entry)
}

/// Whether a message that did not arrive by SMTP has only been requeued since it had this ID. Header checks may have
/// removed every `Received` field.
fn was_picked_up_as(queue_id: &str, content: &[u8]) -> bool {
    let clause = format!("id {queue_id};");
    let trace = || fields::all(content).filter(|it| it.is("Received") || it.is("Delivered-To"));
    let mut pickups = trace().map(|it| it.text()).take_while(|it| is_from_pickup(it));
    trace().next().is_none() || pickups.any(|it| it.contains(&clause))
}

/// The time has microseconds. The rest tells apart the messages that Postfix creates at the same time. A bounce first
/// passes header and body checks when it is requeued, so its `Received` field and its body can change.
fn derived(origin: &Origin, content: &[u8]) -> Bytes {
    let field = |name| fields::first(content, name).map(|it| it.text()).unwrap_or_default();
    let parts =
        [&origin.arrival_time, &origin.client_port, &field("Message-ID"), &field("Delivered-To")];
    let digest = blake3::hash(parts.map(String::as_str).join("\0").as_bytes());
    Bytes::copy_from_slice(&digest.as_bytes()[..16])
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILTER_ID: [u8; 16] = [0x11; 16];
    const FIELD: &str = "X-Holdfast-Shadow: 4Q 11111111111111111111111111111111\r\n";

    fn pickup(id: &str) -> String {
        format!("Received: by mx (Postfix, from userid 101)\r\n\tid {id}; date\r\n")
    }

    fn by_smtp(client_port: &str) -> Origin {
        Origin {
            announced_id: Some("4Q".into()),
            announced_port: "1025".into(),
            client_port: client_port.into(),
            ..Origin::default()
        }
    }

    /// The ID of a message, after checking that two requeues do not change it.
    fn stable_id(entry: &str, origin: &Origin, header: &str) -> Bytes {
        let content = format!("{header}\r\nText\r\n");
        let id = shadow_id(entry, origin, content.as_bytes());
        let requeued = pickup("9Q") + &pickup("8Q") + &content;
        assert_eq!(shadow_id("9Q", origin, requeued.as_bytes()), id, "{header}");
        id
    }

    #[test]
    fn a_message_that_the_milter_saw_has_the_id_of_its_last_field() {
        let forged = FIELD.replace('1', "2");
        assert_eq!(stable_id("4Q", &by_smtp("1025"), &(forged + FIELD)), MILTER_ID[..]);
        assert_eq!(stable_id("4Q", &Origin::default(), &(pickup("4Q") + FIELD)), MILTER_ID[..]);
        assert_eq!(shadow_id("9Q", &Origin::default(), FIELD.as_bytes()), MILTER_ID[..]);
    }

    #[test]
    fn a_message_that_postfix_made_from_another_has_an_id_of_its_own() {
        let hop = |id| format!("Received: by mx (Postfix)\r\n\tid {id}; date\r\n");
        let forward = |id| format!("{}Delivered-To: root{id}\r\n{}{FIELD}", hop(id), pickup("4Q"));
        let later = Origin { arrival_time: "1 2".into(), ..Origin::default() };
        let mut ids = vec![
            Bytes::from_static(&MILTER_ID),
            stable_id("5Q", &Origin::default(), &forward("5Q")),
            stable_id("6Q", &Origin::default(), &forward("6Q")),
            stable_id("6Q", &later, &forward("6Q")),
            stable_id("7Q", &by_smtp(""), &forward("7Q")),
            stable_id("5Q", &by_smtp("2001"), FIELD),
            stable_id("6Q", &by_smtp("2002"), FIELD),
            // Header checks have removed only the newest `Received` field.
            stable_id("7Q", &by_smtp("2003"), &(hop("4Q") + FIELD)),
            stable_id("7Q", &later, &format!("Delivered-To: a\r\n{}{FIELD}", pickup("4Q"))),
        ];
        ids.sort();
        ids.dedup();
        assert_eq!(ids.len(), 9);
    }

    #[test]
    fn only_a_local_client_names_a_shadow_in_its_ehlo() {
        let id = |client_name: &str| {
            let helo_name = format!("{}.{HOLDING_CLIENT_NAME}", "3".repeat(32));
            let origin = Origin { helo_name, client_name: client_name.into(), ..by_smtp("1025") };
            stable_id("5Q", &origin, FIELD)
        };
        assert_eq!(id("localhost"), [0x33; 16][..]);
        assert_eq!(id("mx.example.net"), MILTER_ID[..]);
    }
}
