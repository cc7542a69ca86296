//! What the proposer finds out about a message: size, digests, and what a MIME parser sees.

use bytes::Bytes;
use dag_api::Problem;
use dag_api::mailbox::v1 as api;
use dag_node::request::calls::{self, Part};
use dag_node::store::bodies::compress_content;
use dag_node::store::parsed::Appendix;
pub(super) use dag_node::store::parsed::{
    bare_line_feeds, confirmed_structure, is_current, structure,
};
use dag_types::MailboxId;
use mailbox::command::{Content, Parsed};
use mailbox::query::Email;
use prost::Message as _;

use crate::pools::Pool;
use crate::upload::Upload;

/// Bytes of a message that are read where the call is; more would hold up the other calls.
const AT_ONCE: usize = 64 << 10;

/// Does work on so many bytes: in place if they are few, and otherwise on a thread, in the mailbox's turn.
pub(super) async fn compute<T: Send + 'static>(
    pool: &Pool,
    mailbox: MailboxId,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Problem> {
    if bytes <= AT_ONCE {
        return Ok(work());
    }
    let on_thread = async { pool.turn(mailbox).await.run(|_| work()).await };
    calls::spend(Part::Parse, Box::pin(on_thread)).await
}

/// A message as the entry carries it, compressed if `compresses` and it fits into one chunk.
pub(super) async fn content(
    pool: &Pool,
    mailbox: MailboxId,
    body: Upload,
    compresses: bool,
) -> Result<Content, Problem> {
    compute(pool, mailbox, body.content.len(), move || prepare(body, compresses)).await
}

/// The same for several messages. They always go to a thread, because even an empty one takes time.
pub(super) async fn contents(
    pool: &Pool,
    mailbox: MailboxId,
    bodies: Vec<Bytes>,
    compresses: bool,
) -> Result<Vec<Content>, Problem> {
    let work = move || bodies.into_iter().map(|it| prepare(it.into(), compresses)).collect();
    compute(pool, mailbox, usize::MAX, work).await
}

/// As [`content`], for the spool. Nobody reads the parts of a shadow, so only its header is parsed.
pub(super) async fn shadow(
    pool: &Pool,
    body: Upload,
    compresses: bool,
) -> Result<Content, Problem> {
    let bytes = body.content.len();
    let work = move || {
        let field = mail_mime::fields::first(&body.content, "Message-ID").unwrap_or_default();
        let parsed =
            Parsed { message_id: mail_mime::parse(field.0).message_id, ..Parsed::default() };
        describe(body, parsed, compresses)
    };
    compute(pool, MailboxId::NIL, bytes, work).await
}

fn prepare(body: Upload, compresses: bool) -> Content {
    let parsed = read(&body.content);
    describe(body, parsed, compresses)
}

fn describe(
    Upload { content: body, crc32, blake3 }: Upload,
    parsed: Parsed,
    compresses: bool,
) -> Content {
    let mut content = Content {
        size: body.len() as u64,
        blake3: Bytes::copy_from_slice(&blake3.unwrap_or_else(|| blake3::hash(&body).into())),
        crc32: crc32.unwrap_or_else(|| crc32fast::hash(&body)),
        parsed,
        staged: false,
        compressed: false,
        body,
    };
    if compresses {
        compress_content(&mut content);
    }
    content
}

fn read(body: &[u8]) -> Parsed {
    let parsed = mail_mime::parse(body);
    let appendix = Appendix {
        revision: mail_mime::REVISION,
        bare: Some(mail_mime::bare_line_feeds(body) as u64),
    };
    let structure = [parsed.body.encode_to_vec(), appendix.encode_to_vec()].concat();
    Parsed {
        message_id: parsed.message_id,
        envelope: parsed.envelope.encode_to_vec().into(),
        body_structure: structure.into(),
        preview: parsed.preview,
        thread_keys: parsed.thread_keys.concat().into(),
        header_tokens: parsed.header_tokens.concat().into(),
        thread_key: Bytes::new(),
    }
}

/// The envelope that was stored; none where the message came before envelopes did.
pub(super) fn envelope(email: &Email) -> Option<api::Envelope> {
    let stored = !email.envelope.is_empty();
    stored.then(|| api::Envelope::decode(email.envelope.clone()).unwrap_or_default())
}

/// Whether the stored envelope is from an earlier parser and may have its faults: text that came from another
/// charset, or an address that is not plain.
pub(super) fn is_envelope_doubtful(email: &Email) -> bool {
    let Some(it) = (!is_current(email)).then(|| envelope(email)).flatten() else { return false };
    let is_garbled = |text: &str| !text.is_ascii() || text.contains(['\u{1b}', '+']);
    let is_plain = |address: &str| {
        let has_both = address.find('@').is_some_and(|at| at > 0);
        has_both && !address.contains([' ', '"', '(', ':'])
    };
    let lists = [&it.from, &it.sender, &it.reply_to, &it.to, &it.cc, &it.bcc];
    is_garbled(&it.subject)
        || lists.into_iter().flatten().any(|it| is_garbled(&it.name) || !is_plain(&it.address))
}

/// Whether the stored preview is from an earlier parser that may have missed the text or its charset.
pub(super) fn is_preview_doubtful(email: &Email) -> bool {
    let has_lost_parts = |tree: api::BodyPart| tree.r#type == "multipart" && tree.parts.is_empty();
    !is_current(email)
        && (email.preview.contains([char::REPLACEMENT_CHARACTER, '\u{1b}'])
            || email.preview.is_empty() && structure(email).is_some_and(has_lost_parts))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mailbox::limits;

    #[test]
    fn the_parsers_bounds_are_those_of_the_core() {
        assert!(mail_mime::limits::THREAD_KEYS as u64 <= limits::THREAD_KEYS_PER_MESSAGE.max);
        assert!(mail_mime::limits::WORDS as u64 <= limits::HEADER_TOKENS_PER_MESSAGE.max);
        assert_eq!(mail_sieve::limits::SCRIPT_BYTES as u64, limits::SCRIPT_BYTES.max);
        assert_eq!(mail_sieve::limits::MAIL_BYTES as u64, limits::OUTGOING_BYTES.max);
        assert_eq!(dag_api::limits::SCRIPTS_MAX as u64, limits::SCRIPTS.max);
        assert_eq!(dag_api::limits::SCRIPTS_BYTES_MAX, limits::SCRIPTS_BYTES.max);
        let rest = 8 << 10;
        let most = mail_mime::limits::ENVELOPE_BYTES + mail_mime::limits::STRUCTURE_BYTES + rest;
        assert!(most as u64 <= limits::PARSED_BYTES.max);
    }

    #[test]
    fn the_page_of_limits_has_every_limit_of_the_core() {
        let page = include_str!("../../../docs/reference/limits.md");
        for limit in limits::ALL {
            let row = format!("\n| `{}` | {} |", limit.name, limit.max);
            assert!(page.contains(&row), "docs/reference/limits.md has no row{row}");
        }
        for value in [
            dag_api::limits::SINGLE_FRAME_BYTES_MAX,
            dag_api::limits::CHUNK_BYTES_MAX,
            dag_node::store::watchers::WATCHED_MAX,
            mail_mime::limits::HEADER_BYTES,
            mail_mime::limits::ENVELOPE_BYTES,
            mail_mime::limits::STRUCTURE_BYTES,
        ] {
            assert!(
                page.contains(&format!("| {value} |")),
                "docs/reference/limits.md has no {value}"
            );
        }
    }

    /// A message with what a release without revisions stored of it.
    fn stored_earlier(tree: api::BodyPart, from: (&str, &str)) -> Email {
        let from =
            api::EmailAddress { name: from.0.into(), address: from.1.into(), group: String::new() };
        Email {
            id: 1,
            placements: Vec::new(),
            digest: [0; 32],
            crc32: 0,
            size: 0,
            internal_date: dag_types::Millis(0),
            received: dag_types::Millis(0),
            sender: String::new(),
            delivery_id: String::new(),
            message_id: String::new(),
            thread_key: Bytes::new(),
            envelope: api::Envelope { from: vec![from], ..Default::default() }
                .encode_to_vec()
                .into(),
            body_structure: tree.encode_to_vec().into(),
            preview: String::new(),
            thread_id: 1,
            origin: None,
        }
    }

    #[test]
    fn what_an_earlier_parser_may_have_misread_is_read_again() {
        let tree = |kind: &str, encoding: &str| api::BodyPart {
            r#type: kind.into(),
            encoding: encoding.into(),
            ..Default::default()
        };
        for (message, is_kept) in [
            ("Content-Type: text/plain\r\n\r\n", true),
            ("Content-Type: text/plain; charset=\r\n koi8-r\r\n\r\n", false),
            ("Content-Type: text/plain\r\nContent-Transfer-Encoding: base64 (note)\r\n\r\n", false),
        ] {
            let (subtype, end) = ("plain".into(), message.len() as u64);
            let stored = api::BodyPart {
                subtype,
                body_offset: end,
                end_offset: end,
                ..tree("text", "7bit")
            };
            let email = stored_earlier(stored, ("", "a@b"));
            let found = confirmed_structure(&email, &mut |_| Ok::<_, ()>(message));
            assert_eq!(found.unwrap().is_some(), is_kept, "{message}");
        }
        assert!(is_preview_doubtful(&stored_earlier(tree("multipart", "7bit"), ("", "a@b"))));
        for (from, is_doubtful) in
            [(("Ann", "a@b"), false), (("a.b", "@b"), true), (("JÃ¶rg", "a@b"), true)]
        {
            assert_eq!(
                is_envelope_doubtful(&stored_earlier(tree("text", "7bit"), from)),
                is_doubtful
            );
        }
        let now = read(b"Content-Type: multipart/mixed\r\n\r\n");
        let email = Email {
            body_structure: now.body_structure,
            ..stored_earlier(tree("", ""), ("", "root"))
        };
        assert!(confirmed_structure(&email, &mut |_| Err::<&str, _>(())).unwrap().is_some());
        assert!(!is_envelope_doubtful(&email) && !is_preview_doubtful(&email));
    }

    #[tokio::test]
    async fn small_and_large_messages_are_read_alike() {
        let small = b"Subject: a\r\n\r\nhello\r\n".to_vec();
        let mut large = small.clone();
        large.resize(AT_ONCE + 1, b'x');
        for body in [small, large] {
            let content =
                content(&Pool::of_test(), MailboxId::NIL, Bytes::from(body.clone()).into(), false)
                    .await
                    .unwrap();
            assert_eq!((content.size, &content.body[..]), (body.len() as u64, &body[..]));
            assert!(content.parsed.preview.starts_with("hello"));
            assert!(!content.parsed.header_tokens.is_empty());
        }
    }
}
