use super::*;

fn sections(message: &[u8]) -> [String; 6] {
    let (mut texts, mut last) = (<[String; 6]>::default(), Section::Body);
    let _ = visit_sections(message, &mut |section, piece| {
        let before = &texts[last as usize];
        assert!(section == last || before.is_empty() || before.ends_with('\n'));
        texts[section as usize].push_str(piece);
        last = section;
        ControlFlow::Continue(())
    });
    texts
}

fn field(message: &[u8], name: &str) -> Vec<String> {
    let mut values = Vec::new();
    let _ = visit_field(message, name, &mut |value| {
        values.push(value.to_owned());
        ControlFlow::Continue(())
    });
    values
}

/// Searches in pieces, and checks that the whole section gives the same result.
fn body_has(message: &[u8], term: &str) -> bool {
    let term = fold(term);
    let finder = Finder::new(&term);
    let mut search = PieceSearch::new(&finder);
    let is_found = visit_body(message, &mut |piece| search.add(piece)).is_break();
    assert_eq!(sections(message)[Section::Body as usize].contains(&term), is_found, "{term}");
    is_found
}

fn message(subtype: &str, body: &str) -> Vec<u8> {
    format!("Content-Type: text/{subtype}; charset=utf-8\r\n\r\n{body}").into_bytes()
}

/// Checks what the index relies on: [`Section::of_field`] is true of this message.
pub(crate) fn assert_sections_cover_fields(message: &[u8]) {
    let texts = sections(message);
    for name in ["Subject", "From", "To", "Cc", "Bcc", "Content-Type", ""] {
        let values = field(message, name);
        match Section::of_field(name.as_bytes()).expect("not a signature") {
            Section::Headers => {}
            own => assert_eq!(texts[own as usize], values.concat()),
        }
        assert!(values.iter().all(|value| texts[Section::Headers as usize].contains(value)));
    }
}

const CASES: [(&str, &str, &str, bool); 5] = [
    ("plain", "Mu\u{308}ller", "Müller", true),
    ("html", "Gr&uuml;&szlig;e", "grüße", true),
    ("html", "In<b>voice</b>", "invoice", true),
    ("plain", "annual\r\n  report", "annual report", true),
    ("html", "<p style=\"color:red\">text</p>", "color", false),
];

#[test]
fn a_search_matches_the_text_that_a_reader_sees() {
    for (subtype, body, term, is_found) in CASES {
        assert_eq!(body_has(&message(subtype, body), term), is_found, "{body}");
    }
    assert!(body_has(&message("plain", "<p style=\"color:red\">"), "color"));
}

#[test]
fn text_is_found_in_every_listed_charset() {
    let cases: [(&str, &[u8], &str); 12] = [
        ("iso-2022-jp", b"10\x1b$B;~!A\x1b(B12", "10時〜12"),
        ("iso-2022-jp", b"\x1b$B!B!]!=\x1b(I1\x1b(B", "‖−—ア"),
        ("iso-2022-jp-2", b"\x1b$BF|\x1b$(CGQ\x1b$AVP\x1b$(D0!\x1b(B\x1b.F\x1bNa", "日한中丂α"),
        ("iso-2022-jp-3", b"\x1b$(OF|K\\\x1b(B", "日本"),
        ("eucjp", b"\xc6\xfc", "日"),
        ("koi8r", b"\xcd\xc9\xd2", "мир"),
        ("UHC", b"\x8c\x63", "똠"),
        ("MS949", b"\xc7\xd1", "한"),
        ("x-windows-949", b"\xc7\xd1", "한"),
        ("unicode-1-1-utf-7", b"+ZeVnLA-", "日本"),
        ("cp874", b"\xa1", "ก"),
        ("ISO-8859-1", b"Fr\xf6sche", "Frösche"),
    ];
    for (charset, bytes, term) in cases {
        let header = format!("Content-Type: text/plain; charset={charset}\r\n\r\n");
        assert!(body_has(&[header.as_bytes(), bytes].concat(), term), "{charset}");
        assert_eq!(fold(&crate::term_decoder(charset).unwrap()(bytes)), fold(term), "{charset}");
    }
    assert!(["x-none", "utf-16", "iso-2022-cn"].iter().all(|it| crate::term_decoder(it).is_none()));
}

#[test]
fn a_raw_byte_in_an_encoded_word_is_decoded_once() {
    let message = b"Subject: =?iso-8859-1?Q?Fr\xf6sche?= K\xf6nig\r\n\r\n";
    assert_eq!(field(message, "Subject"), [fold("Frösche König") + "\n"]);
    assert_eq!(crate::envelope(message).subject, "Frösche König");
}

#[test]
fn mail_as_programs_send_it_is_found_by_what_people_type() {
    let cases: [(&str, &[u8], &str); 8] = [
        ("charset=us-ascii", "Grüße".as_bytes(), "grüße"),
        ("charset=latin-1", b"Gr\xfc\xdfe", "grüße"),
        ("format=fixed", b"Gr\xfc\xdfe \r\naus K\xc3\xb6ln", "grüße aus köln"),
        ("charset=utf-8", b"Gr\xc3\xbc\xc3\x9fe \xff", "grüße"),
        ("charset=utf-8; format=flowed; DelSp=Yes", "東京 \r\n都庁".as_bytes(), "東京都庁"),
        ("format=flowed; delsp=yes", b"annual  \r\nre \nport\r\nnow", "annual report now"),
        ("charset=utf-8", "Łódź, Ørsted, Đường".as_bytes(), "lodz, orsted, duong"),
        ("charset=utf-8", "it’s".as_bytes(), "it's"),
    ];
    for (parameters, body, term) in cases {
        let header = format!("Content-Type: text/plain; {parameters}\r\n\r\n");
        assert!(body_has(&[header.as_bytes(), body].concat(), term), "{parameters}: {term}");
    }
    let attached =
        b"Content-Disposition: attachment;\r\n filename*=utf-8''M%C3%A4rz%201.pdf\r\n\r\n";
    assert!(sections(attached)[Section::Headers as usize].contains("MARZ 1.PDF\n"));
}

#[test]
fn the_rule_holds_wherever_a_piece_ends() {
    for (subtype, body, term, is_found) in CASES {
        for overlap in 0..=body.len() {
            let body = "x".repeat(PIECE_BYTES - overlap) + body;
            assert_eq!(body_has(&message(subtype, &body), term), is_found, "{term} {overlap}");
        }
    }
    let gap = " \r\n".repeat(PIECE_BYTES);
    assert!(body_has(&message("plain", &format!("annual{gap}report")), "annual report"));
    let hidden = message("html", &format!("In<style>{gap}color{gap}</style>voice"));
    assert!(body_has(&hidden, "invoice") && !body_has(&hidden, "color"));
}

#[test]
fn each_text_is_in_its_section() {
    let message = b"From: \"Doe, J.\" <j@a.test>\nSubject: =?utf-8?Q?Caf=C3=A9?=\n  au lait\n\
        DKIM-Signature: b=seal\nContent-Type: multipart/mixed; boundary=b\n\n\
        --b\n\none\n--b\nContent-Type: image/png\n\npixels\n\
        --b\nContent-Type: message/rfc822\n\nSubject: inner\n\ntwo\n--b--\n";
    let [body, subject, from, to, cc, headers] = sections(message);
    assert_eq!(body, "ONE\nSUBJECT: INNER\nTWO\n");
    assert_eq!(subject, "CAFE AU LAIT\n");
    assert_eq!(from, "\"DOE, J.\" <J@A.TEST>\nDOE, J. <J@A.TEST>\n");
    assert_eq!(to + &cc, "");
    assert!(headers.contains("SUBJECT: CAFE AU LAIT\n") && headers.contains("IMAGE/PNG"));
    assert!(!headers.contains("SEAL"));
    assert_eq!(field(message, "dkim-signature"), ["B=SEAL\n"]);
    assert_eq!(sections(&crate::to_crlf(message)), sections(message));
    assert_sections_cover_fields(message);
}

#[test]
fn the_start_of_a_message_gives_the_same_fields_as_all_of_it() {
    let header = b"Subject: \xe4\xe0\r\n\r\n".as_slice();
    let message = [header, b"charset=windows-1251\r\n", &[b'x'; 2 * LOOK_AHEAD_BYTES]].concat();
    let length = header.len() + LOOK_AHEAD_BYTES;
    assert!(is_enough_for_fields(&message[..length]));
    assert!(!is_enough_for_fields(&message[..length - 1]));
    assert_eq!(field(&message[..length], "Subject"), ["ДА\n"]);
    assert_eq!(sections(&message)[Section::Subject as usize], "ДА\n");
}

#[test]
fn no_piece_grows_with_the_message() {
    let size = 16 * SEARCHED_FIELD_BYTES;
    for message in [
        format!("Subject: {}\r\n\r\n", "ü".repeat(size / 2)).into_bytes(),
        "X: y\r\n".repeat(size / 6).into_bytes(),
        message("plain", &"word".repeat(size / 4)),
        message("html", &"日本<b>".repeat(size / 9)),
    ] {
        let mut longest = 0;
        let _ = visit_sections(&message, &mut |_, piece| {
            assert!(!piece.contains(['Ã', char::REPLACEMENT_CHARACTER]));
            longest = longest.max(piece.len());
            ControlFlow::Continue(())
        });
        assert!((1..=SEARCHED_FIELD_BYTES).contains(&longest), "{longest}");
    }
}
