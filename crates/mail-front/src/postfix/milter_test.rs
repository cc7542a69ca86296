//! The milter against the packets that Postfix sends.

use std::sync::Mutex;

use super::logins::Client;
use super::milter;
use super::store::{Entry, Mailbox, NotStored, Queued, Store, Unavailable};
use super::wire::Wire;

#[derive(Default)]
struct Recorder {
    failure: Option<NotStored>,
    stored: Mutex<Vec<Queued>>,
}

impl Store for Recorder {
    async fn log_in(&self, _: &[u8], _: Client) -> Result<Option<String>, Unavailable> {
        Err(Unavailable)
    }

    async fn upholds_login(&self, _: &str, _: Client) -> Result<bool, Unavailable> {
        Err(Unavailable)
    }

    async fn may_name_any_author(&self, _: &str) -> Result<bool, Unavailable> {
        Ok(true)
    }

    async fn exceeded_limit(&self, _: &str, _: u32) -> Result<Option<String>, Unavailable> {
        Err(Unavailable)
    }

    async fn signature(&self, _: &str, _: bytes::Bytes) -> Result<Option<String>, Unavailable> {
        Err(Unavailable)
    }

    async fn resolve(&self, _: &str) -> Result<Entry, Unavailable> {
        Err(Unavailable)
    }

    async fn admit(&self, _: &Mailbox, _: u64) -> Result<bool, Unavailable> {
        Err(Unavailable)
    }

    async fn shadow(&self, message: Queued) -> Result<(), NotStored> {
        self.failure.map_or(Ok(()), Err)?;
        self.stored.lock().unwrap().push(message);
        Ok(())
    }

    fn is_spam(&self, _: &[u8]) -> bool {
        false
    }

    fn count(&self, _: &'static str, _: &'static str) {}
}

fn packets(all: &[&[u8]]) -> Vec<u8> {
    all.iter().flat_map(|it| [&(it.len() as u32).to_be_bytes()[..], it].concat()).collect()
}

fn session() -> Vec<u8> {
    packets(&[
        b"O\0\0\0\x06\0\0\x01\xff\0\x1f\xff\xff",
        b"DCj\0mx\0",
        b"M<aborted@y>\0",
        b"R<bob@x>\0",
        b"A",
        b"M<zoe@y>\0SIZE=9\0ret=HDRS\0",
        b"R<ann@x>\0NOTIFY=NEVER\0",
        b"Rroot@mx\0",
        b"DTi\x004Q\0j\0mx\0{auth_authen}\0zoe@y\0",
        b"T",
        b"LSubject\0  one\n\ttwo\0",
        b"LX-Holdfast-Shadow\0 4Q forged\0",
        b"BHel",
        b"Blo\r\n",
        b"E",
    ])
}

/// Returns the responses, each with its code.
fn converse(store: &Recorder, input: &[u8]) -> Vec<Vec<u8>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let mut output = Vec::new();
    drop(
        runtime.block_on(milter::serve(&mut Wire::new(tokio::io::join(input, &mut output)), store)),
    );
    let mut rest = &output[..];
    let next = || {
        let frame = milter::packet(rest).unwrap()?;
        let response = rest[frame.content].to_vec();
        rest = &rest[frame.end..];
        Some(response)
    };
    let responses = std::iter::from_fn(next).collect();
    assert!(rest.is_empty());
    responses
}

fn codes(responses: &[Vec<u8>]) -> String {
    responses.iter().map(|it| char::from(it[0])).collect()
}

#[test]
fn the_shadow_has_the_envelope_and_ends_with_the_bytes_that_postfix_queues() {
    let store = Recorder::default();
    let responses = converse(&store, &session());
    assert_eq!(codes(&responses), "Ohc");
    let message = store.stored.lock().unwrap().remove(0);
    let envelope = message.shadow.envelope.unwrap();
    assert_eq!((&*message.shadow.entry, &*envelope.sender), ("4Q", "zoe@y"));
    assert_eq!(envelope.parameters, ["ret=HDRS"]);
    let recipients = envelope.recipients.iter().map(|it| (&*it.address, it.parameters.len()));
    assert_eq!(Vec::from_iter(recipients), [("ann@x", 1), ("root@mx", 0)]);
    assert!(message.is_from_user);

    let field =
        String::from_utf8_lossy(&responses[1][1..]).replacen('\0', ":", 1).replace('\0', "");
    let rest = format!(
        "Subject:  one\r\n\ttwo\r\nX-Holdfast-Shadow: 4Q forged\r\n{field}\r\n\r\nHello\r\n"
    );
    assert!(message.content.starts_with(b"Received: by mx (Postfix)\r\n\tid 4Q; "));
    assert!(message.content.ends_with(rest.as_bytes()), "{:?}", message.content);
}

#[test]
fn a_message_that_is_not_stored_is_deferred_or_rejected() {
    for (failure, reply) in [(NotStored::Unavailable, b"y451"), (NotStored::TooLarge, b"y552")] {
        let responses =
            converse(&Recorder { failure: Some(failure), ..Recorder::default() }, &session());
        assert_eq!(codes(&responses), "Oy");
        assert!(responses[1].starts_with(reply));
    }
}

#[test]
fn a_connection_that_is_cut_at_any_byte_stores_and_accepts_nothing() {
    let store = Recorder::default();
    let session = session();
    for end in 0..session.len() {
        assert!(["", "O"].contains(&&*codes(&converse(&store, &session[..end]))), "{end}");
    }
    assert!(store.stored.lock().unwrap().is_empty());
}

#[test]
fn fuzz_no_bytes_get_a_message_accepted_without_its_shadow() {
    let words: &[&[u8]] =
        &[b"\0", b"\r\n", b"\0\0\0\x01E", b"\0\0\0\x01T", b"\0\0\0\x01A", b"\0\0\0\x02R\n"];
    let target =
        fuzzing::Target { name: "postfix_milter", samples: vec![session()], words, longest: 900 };
    fuzzing::run(target, |input| {
        let store = Recorder::default();
        let codes = codes(&converse(&store, input));
        let stored = store.stored.lock().unwrap();
        assert_eq!(codes.matches('c').count(), stored.len());
        for message in stored.iter() {
            let envelope = message.shadow.envelope.as_ref().unwrap();
            assert!(dag_api::limits::is_queue_entry(&message.shadow.entry));
            assert!(!envelope.recipients.is_empty() && !envelope.sender.contains(['\r', '\n']));
        }
        fuzzing::answer(&(codes, stored.iter().map(|it| it.content.len()).sum::<usize>()))
    });
}
