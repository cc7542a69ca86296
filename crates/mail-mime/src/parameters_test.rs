use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::structure;

fn parameters(field: &[u8]) -> Vec<String> {
    let tree = structure(&[b"Content-Type: text/plain", field, b"\r\n\r\n"].concat());
    tree.parameters.iter().map(|it| format!("{}={}", it.name, it.value)).collect()
}

#[test]
fn parameters_are_unfolded_joined_and_then_decoded() {
    let cases: [(&[u8], &[&str]); 24] = [
        (b"; charset=\r\n\t\"utf-8\"", &["charset=utf-8"]),
        (b";\r\n name\r\n =\r\n a.pdf", &["name=a.pdf"]),
        (b"; name=\"a\r\n\tb.pdf\"", &["name=a b.pdf"]),
        // RFC 2045 5.1
        (b"; charset=us-ascii (Plain; text)", &["charset=us-ascii"]),
        (b"; name=\"a\\\";b\"; x=y", &["name=a\";b", "x=y"]),
        // RFC 2231 3 and 4.1
        (b"; url*1=b; url*0=\"a\"; url*10=d; url*2=c", &["url=abcd"]),
        (b"; t*0*=us-ascii'en'a%20; t*1*=%2A; t*2=\"isn't%20\"", &["t=a *isn't%20"]),
        (b"; name*0*=ISO-8859-1''%DCber; name*1*=%20Geb%FChr", &["name=Über Gebühr"]),
        (b"; name*0*=utf-8''%C3; name*1*=%BC", &["name=ü"]),
        (b"; n*0*=iso-2022-jp''%1B$BF%7C%1B%28B; n*1*=%1B$BK%5C%1B%28B", &["n=日本"]),
        (b"; name*=UTF-8'ru'%D1%8F", &["name=я"]),
        (b"; name=a; x=y; name*=utf-8''%C3%A4", &["name=ä", "x=y"]),
        // What programs write besides.
        (b"; name=\"=?cp932?B?k/qWew==?=\"", &["name=日本"]),
        (b"; name=\"=?utf-8?Q?=C3?=\r\n =?utf-8?Q?=BC?=\"", &["name=ü"]),
        (b"; name*0=\"=?utf-8?Q?=C\"; name*1=\"3=BC?=\"", &["name=ü"]),
        (b"; name==?utf-8?Q?a?= =?utf-8?Q?b?=", &["name=ab"]),
        (b"; name*=iso-8859-1''Gr\xfcn", &["name=Grün"]),
        (b"; name=\"=?iso-8859-1?Q?Gr\xfcn?=\"", &["name=Grün"]),
        (b"; name=my file (1).pdf; x=y", &["name=my file (1).pdf", "x=y"]),
        (b" charset=utf-8\r\n format=flowed", &["charset=utf-8", "format=flowed"]),
        (b"; name=a; NAME=b", &["name=a"]),
        (b";; flag; =x; name=; x=\"open", &["x=open"]),
        (b"; boundary=----=_a", &["boundary=----=_a"]),
        (b"; boundary=\"=?utf-8?Q?a?=\"", &["boundary==?utf-8?Q?a?="]),
    ];
    for (field, expected) in cases {
        assert_eq!(parameters(field), expected, "{}", field.escape_ascii());
    }
}

#[test]
fn the_first_of_two_types_counts() {
    let header = "Content-Type: multipart/mixed; boundary=b\r\nContent-Type: text/plain\r\n";
    let tree = structure(format!("{header}\r\n--b\r\n\r\na\r\n--b--\r\n").as_bytes());
    assert_eq!((&*tree.r#type, tree.parts.len()), ("multipart", 1));
}

#[test]
fn a_parameter_in_ten_thousand_pieces_is_joined_and_cut() {
    let pieces: String = (0..10_000).rev().map(|it| format!(";\r\n n*{it}={}", it % 10)).collect();
    assert_eq!(parameters(pieces.as_bytes()), [format!("n={}", &"0123456789".repeat(100)[..998])]);
}

/// File names with their bytes in some charsets.
const NAMES: [(&str, &str, &[u8]); 5] = [
    ("us-ascii", "a \"b\"; (c)\\=%41'.txt", b"a \"b\"; (c)\\=%41'.txt"),
    ("UTF-8", "Grüße 日本𝄞.pdf", "Grüße 日本𝄞.pdf".as_bytes()),
    ("windows-1251", "счёт 1.doc", b"\xf1\xf7\xb8\xf2 1.doc"),
    ("Shift_JIS", "日本 表.xls", b"\x93\xfa\x96\x7b \x95\x5c.xls"),
    ("iso-2022-jp", "日本.txt", b"\x1b$BF|K\\\x1b(B.txt"),
];
/// What may stand between two tokens (RFC 822 3.1.4).
const GAPS: [&str; 7] = ["", "", " ", "\r\n ", "\r\n\t", "(a; b=\"c)", " (a\r\n (\\)b)) "];

/// Draws the ways in which a field is written.
struct Writer(std::vec::IntoIter<usize>);

impl Writer {
    fn below(&mut self, limit: usize) -> usize {
        self.0.next().unwrap_or(0) % limit
    }

    fn spaced(&mut self, tokens: &[&str]) -> String {
        tokens.iter().map(|token| format!("{}{token}", GAPS[self.below(GAPS.len())])).collect()
    }

    fn plain(&mut self, bytes: &[u8]) -> String {
        let text = str::from_utf8(bytes).unwrap();
        if bytes.iter().all(u8::is_ascii_alphanumeric) && self.below(2) == 0 {
            return text.into();
        }
        let escaped = text.replace('\\', "\\\\").replace('"', "\\\"");
        format!("\"{}\"", escaped.replace(' ', [" ", "\r\n "][self.below(2)]))
    }

    /// The pieces of one parameter.
    fn parameter(&mut self, name: &str, charset: &str, mut bytes: &[u8]) -> Vec<String> {
        let is_ascii = charset == "us-ascii";
        let is_whole = self.below(3) == 0;
        let mut pieces = Vec::new();
        while !bytes.is_empty() {
            let length = if is_whole { bytes.len() } else { 1 + self.below(bytes.len().min(6)) };
            let piece = bytes.split_off(..length).unwrap();
            let is_printable = piece.iter().all(|byte| (b' '..=b'~').contains(byte));
            let may_be_plain = is_printable && (is_ascii || !pieces.is_empty());
            let number = if is_whole { String::new() } else { format!("*{}", pieces.len()) };
            let name = if self.below(4) == 0 { name.to_uppercase() } else { name.into() };
            let (star, value) = if may_be_plain && self.below(2) == 0 {
                ("", self.plain(piece))
            } else {
                let start = format!("{charset}'{}'", ["", "de-AT"][self.below(2)]);
                let escaped: String = piece.iter().map(|byte| format!("%{byte:02X}")).collect();
                ("*", if pieces.is_empty() { start + &escaped } else { escaped })
            };
            pieces.push(self.spaced(&[";", &format!("{name}{number}{star}"), "=", &value]));
        }
        pieces
    }

    fn field(&mut self, name: &str, tokens: &[&str], mut pieces: Vec<String>) -> String {
        let mut field = format!("{name}:{}", self.spaced(tokens));
        while !pieces.is_empty() {
            field += &pieces.remove(self.below(pieces.len()));
        }
        field + GAPS[self.below(GAPS.len())] + "\r\n"
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(2231), ..ProptestConfig::with_cases(2_000) })]

    #[test]
    fn every_legal_way_to_write_parameters_gives_the_same_structure(
        (charset, name, bytes) in prop::sample::select(&NAMES[..]),
        boundary in "[a-z0-9=?'() ]{0,12}x",
        choices in prop::collection::vec(0..840_usize, 0..600),
    ) {
        let mut writer = Writer(choices.into_iter());
        let pieces = writer.parameter("boundary", "us-ascii", boundary.as_bytes());
        let outer = writer.field("Content-Type", &["Multipart", "/", "mixed"], pieces);
        let mut pieces = writer.parameter("charset", "us-ascii", b"koi8-r");
        pieces.extend(writer.parameter("name", charset, bytes));
        let kind = writer.field("Content-Type", &["text", "/", "PLAIN"], pieces);
        let pieces = writer.parameter("filename", charset, bytes);
        let disposition = writer.field("Content-Disposition", &["attachment"], pieces);
        let message =
            format!("{outer}\r\n--{boundary}\r\n{kind}{disposition}\r\nbody\r\n--{boundary}--\r\n");

        let tree = structure(message.as_bytes());
        let sorted = |all: &[dag_api::mailbox::v1::BodyParameter]| {
            let mut all = Vec::from_iter(all.iter().map(|it| format!("{}={}", it.name, it.value)));
            all.sort();
            all
        };
        prop_assert_eq!(sorted(&tree.parameters), [format!("boundary={boundary}")], "{}", message);
        prop_assert_eq!((&*tree.subtype, tree.parts.len()), ("mixed", 1), "{}", message);
        let part = &tree.parts[0];
        prop_assert_eq!([&part.r#type, &part.subtype, &part.disposition], ["text", "plain", "attachment"]);
        prop_assert_eq!(sorted(&part.parameters), ["charset=koi8-r".into(), format!("name={name}")], "{}", message);
        prop_assert_eq!(sorted(&part.disposition_parameters), [format!("filename={name}")], "{}", message);
        prop_assert_eq!(&message[part.body_offset as usize..part.end_offset as usize], "body");
    }
}

#[test]
fn a_stored_tree_is_confirmed_only_if_every_part_reads_the_same() {
    let message = crate::tests::NESTED;
    let confirms = |tree| {
        let mut read =
            |it: std::ops::Range<u64>| message.get(it.start as usize..it.end as usize).ok_or(());
        crate::confirms(&tree, &mut read)
    };
    let [tree, mut without_parts, mut without_name] = [(); 3].map(|()| structure(message));
    without_parts.parts.clear();
    without_name.parts.last_mut().unwrap().parameters.push(Default::default());
    assert_eq!([tree, without_parts, without_name].map(confirms), [Ok(true), Ok(false), Ok(false)]);
}
