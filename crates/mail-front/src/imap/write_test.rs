use super::*;

/// RFC 9051 4.3: a quoted string has no CR, LF or 8-bit byte, and no string has a NUL.
#[test]
fn a_string_is_quoted_or_else_a_literal() {
    for (text, written) in [
        (&b""[..], &b"\"\""[..]),
        (b"a b", b"\"a b\""),
        (b"NIL", b"\"NIL\""),
        (br#"a"b\c"#, br#""a\"b\\c""#),
        (b"a\r\nb", b"{4}\r\na\r\nb"),
        (b"J\xf6rg", b"{4}\r\nJ\xf6rg"),
        (b"a\0b", b"{3}\r\na\x80b"),
    ] {
        assert_eq!(Vec::new().string(text), written);
    }
    assert_eq!(Vec::new().nstring("").put(' ').nstring("a"), b"NIL \"a\"");
}

/// RFC 9051 2.3.2.
#[test]
fn keywords_keep_their_spelling_unless_it_was_lost() {
    let keywords = ["ProjectX", "$forwarded", "$mailflagbit2", "JUNK", "later"].map(String::from);
    assert_eq!(
        flags(0b10001, &keywords),
        "\\Seen \\Draft ProjectX $Forwarded $MailFlagBit2 JUNK later"
    );
    assert_eq!(flags(0, &[]), "");
}

/// RFC 5267 3.2: a range always ascends.
#[test]
fn a_sequence_keeps_its_order() {
    assert_eq!(sequence(&[7, 8, 9, 3, 2, 1, 4, 5, u32::MAX, 6]), "7:9,3,2,1,4:5,4294967295,6");
}

/// RFC 9051 9, `date-time`.
#[test]
fn a_date_has_fixed_widths() {
    let time = Timestamp { seconds: 760_686_745, nanos: 0 };
    assert_eq!(date(Some(time)).to_string(), "\"08-Feb-1994 05:52:25 +0000\"");
}
