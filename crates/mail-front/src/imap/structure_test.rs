use super::*;

fn envelope_of(header: &[u8]) -> String {
    String::from_utf8_lossy(envelope(&mut Vec::new(), header)).into_owned()
}

fn body_of(message: &str, extended: bool) -> String {
    let tree = mail_mime::structure(message.replace('\n', "\r\n").as_bytes());
    String::from_utf8_lossy(body(&mut Vec::new(), &tree, extended)).into_owned()
}

/// RFC 9051 7.5.2: an absent field is NIL, an empty subject is not, and Sender and Reply-To default to From.
#[test]
fn an_envelope_has_ten_fields() {
    for (header, expected) in [
        ("", "(NIL NIL NIL NIL NIL NIL NIL NIL NIL NIL)"),
        ("Subject:\r\n", r#"(NIL "" NIL NIL NIL NIL NIL NIL NIL NIL)"#),
        (
            "Date: 1 May\r\n 2020\r\nsubject: =?x?q?a?=\r\nIn-Reply-To: your <a@b>\r\nMessage-ID: <c@d>\r\n",
            r#"("1 May 2020" "=?x?q?a?=" NIL NIL NIL NIL NIL NIL "your <a@b>" "<c@d>")"#,
        ),
        (
            "From: a@b\r\nSender:\r\nReply-To: c@d\r\nBcc: e@f\r\n",
            r#"(NIL NIL ((NIL NIL "a" "b")) ((NIL NIL "a" "b")) ((NIL NIL "c" "d")) NIL NIL ((NIL NIL "e" "f")) NIL NIL)"#,
        ),
    ] {
        assert_eq!(envelope_of(header.as_bytes()), expected);
    }
}

/// RFC 9051 7.5.2 and 9, `address`: name, route, mailbox and host, without the quoting of RFC 5322.
#[test]
fn an_address_has_four_fields() {
    for (value, expected) in [
        (r#""Lee, A" <a@b>, c@d"#, r#"("Lee, A" NIL "a" "b")(NIL NIL "c" "d")"#),
        (r#""a.b"@example.org"#, r#"(NIL NIL "a.b" "example.org")"#),
        ("root", r#"(NIL NIL "root" "")"#),
        ("<@relay:joe@example.org>", r#"(NIL "@relay" "joe" "example.org")"#),
        ("g: a@b;", r#"(NIL NIL "g" NIL)(NIL NIL "a" "b")(NIL NIL NIL NIL)"#),
        ("=?cp932?B?k/o=?= <a@b>", r#"("=?cp932?B?k/o=?=" NIL "a" "b")"#),
    ] {
        let expected = format!("(NIL NIL NIL NIL NIL ({expected}) NIL NIL NIL NIL)");
        assert_eq!(envelope_of(format!("To: {value}\r\n").as_bytes()), expected);
    }
    let mut raw = Vec::new();
    envelope(&mut raw, b"To: J\xf6rg <j@b>\r\n");
    assert!(raw.starts_with(b"(NIL NIL NIL NIL NIL (({4}\r\nJ\xf6rg NIL \"j\""));
}

/// RFC 9051 7.5.2 and 9, `body`; RFC 2045 5.2 for the defaults; RFC 2231 4 for the file name.
#[test]
fn a_structure_has_the_fields_of_its_type() {
    const PLAIN: &str = r#"("text" "plain" ("charset" "us-ascii") NIL NIL "7bit" 3 1)"#;
    let attachment = "Content-Type: Image/PNG; name=\"ä.png\"\nContent-ID: <i@d>\n\
        Content-Transfer-Encoding: BASE64 (note)\nContent-Disposition: inline; size=2\n\
        Content-Language: de, en\nContent-Location: x\n\naGk=";
    for (message, extended, expected) in [
        ("\na\n", false, PLAIN.to_owned()),
        ("\na\n", true, PLAIN.replace(" 1)", " 1 NIL NIL NIL NIL)")),
        (
            attachment,
            true,
            r#"("image" "png" ("name*" "utf-8''%C3%A4.png") "<i@d>" NIL "base64" 4 NIL ("inline" ("size" "2")) ("de" "en") "x")"#.into(),
        ),
        (
            "Content-Type: multipart/mixed; boundary=b\n\n--b\n\na\n\n--b\n\nb\n\n--b--",
            false,
            format!(r#"({PLAIN}{PLAIN} "mixed")"#),
        ),
        (
            "Content-Type: message/rfc822\n\nSubject: ä\nTo: g: \"A, B\" <a@b>;, c@d\n\na\n",
            false,
            format!(
                r#"("message" "rfc822" NIL NIL NIL "7bit" 45 (NIL "=?utf-8?B?w6Q=?=" NIL NIL NIL ((NIL NIL "g" NIL)("A, B" NIL "a" "b")(NIL NIL NIL NIL)(NIL NIL "c" "d")) NIL NIL NIL NIL) {PLAIN} 4)"#
            ),
        ),
    ] {
        assert_eq!(body_of(message, extended), expected);
    }
}
