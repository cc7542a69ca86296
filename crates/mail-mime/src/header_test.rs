//! `mail-parser`'s own reader of headers as the oracle of ours.

use std::path::Path;
use std::sync::LazyLock;

use fuzzing::Target;
use mail_parser::{HeaderName, MessageParser};

use super::*;
use crate::tests::{LINES, NESTED};

static ORACLE: LazyLock<MessageParser> = LazyLock::new(|| {
    MessageParser::new()
        .with_mime_headers()
        .header_raw(HeaderName::ContentType)
        .header_raw(HeaderName::ContentDisposition)
        .header_raw(HeaderName::From)
        .header_raw(HeaderName::Sender)
        .header_raw(HeaderName::ReplyTo)
        .header_raw(HeaderName::To)
        .header_raw(HeaderName::Cc)
        .header_raw(HeaderName::Bcc)
        .header_raw(HeaderName::ContentTransferEncoding)
        .with_message_ids()
        .header_comma_separated(HeaderName::ContentLanguage)
        .header_raw(HeaderName::Subject)
        .header_raw(HeaderName::Date)
        .default_header_ignore()
});

/// Compares every kept field, and gives how many have a value.
fn compare(bytes: &[u8]) -> u64 {
    let (ours, theirs) = (Header::parse(bytes), ORACLE.parse_headers(bytes));
    let mut found = 0;
    for (name, field, _) in FIELDS {
        let expected =
            theirs.as_ref().and_then(|it| it.header(name)).unwrap_or(&HeaderValue::Empty);
        let last = ours.fields.iter().rfind(|it| it.0 == field);
        let last = last.map_or(&HeaderValue::Empty, |it| &it.1);
        assert_eq!(last, expected, "{name} of {}", bytes.escape_ascii());
        found += u64::from(!expected.is_empty());
    }
    found
}

#[test]
fn fuzz_any_header_is_read_as_the_oracle_reads_it() {
    let fields = FIELDS.map(|(name, ..)| format!("{name}: A b <c@d>; e=f\r\n"));
    let odd: [&[u8]; 8] = [b"\n", b"\r\n\t", b":", b" :", b"\x0c", b"=?utf-8?Q?a", b"?=", b"\""];
    let words: Vec<&[u8]> = fields.iter().map(String::as_bytes).chain(odd).collect();
    let samples = vec![NESTED.to_vec(), LINES.concat(), fields.concat().into_bytes()];
    fuzzing::run(Target { name: "header", samples, words: &words, longest: 2 << 10 }, compare);
}

#[test]
#[ignore = "needs mail-corpus"]
fn real_headers_are_read_as_the_oracle_reads_them() {
    fn compare_all(path: &Path) -> u64 {
        match std::fs::read_dir(path) {
            Ok(entries) => entries.map(|entry| compare_all(&entry.unwrap().path())).sum(),
            Err(_) => compare(&std::fs::read(path).unwrap()),
        }
    }
    assert!(compare_all(Path::new(&std::env::var_os("MAIL_CORPUS").unwrap())) > 0);
}
