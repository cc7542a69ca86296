use dag_client::v1::query::Condition;
use dag_client::v1::{FieldText, SectionRequest};

use super::*;
use crate::imap::command::{Flags, Item, Key, Literal, Search, Set, Step, Threading, Url};

/// The fields of the variant that a text has to be parsed as.
macro_rules! parsed {
    ($text:expr, $variant:pat => $fields:expr) => {
        match command($text.as_bytes()) {
            Ok($variant) => $fields,
            other => panic!("{}: {other:?}", $text),
        }
    };
}

fn search(text: &str) -> Search {
    parsed!(text, Command::Search(search) => search)
}

fn section(name: &str) -> SectionRequest {
    SectionRequest { section: name.into(), ..Default::default() }
}

/// RFC 9051 4.1, 4.3 and 9, `astring`.
#[test]
fn a_name_is_an_atom_a_quoted_string_or_a_literal() {
    for (text, name) in [
        ("delete a/b]", "a/b]"),
        (r#"DELETE "a \"b\" \\""#, r#"a "b" \"#),
        ("DELETE {4}\r\na\r\nb", "a\r\nb"),
        ("DELETE {2+}\r\nä", "ä"),
        ("DELETE \"\"", ""),
    ] {
        assert_eq!(parsed!(text, Command::Delete(name) => name), name);
    }
}

/// RFC 9051 9, `sequence-set`; RFC 5182 2.1.
#[test]
fn a_set_has_numbers_ranges_and_the_saved_result() {
    let set = parsed!("UID COPY 1,4:2,7:*,$,* a", Command::Copy(set, _) => set);
    let ranges = vec![(1, 1), (4, 2), (7, imap_state::LAST), (imap_state::LAST, imap_state::LAST)];
    assert_eq!(set, Set { by_uid: true, ranges, has_saved: true });
}

/// RFC 9051 6.4.5; RFC 3516 4.2.
#[test]
fn fetch_names_items_and_sections() {
    let fetch = parsed!("FETCH 1 all", Command::Fetch(fetch) => fetch);
    assert_eq!(fetch.items, [Item::Flags, Item::InternalDate, Item::Size, Item::Envelope]);
    let fields = |names: &[&str]| names.iter().map(|&it| it.into()).collect();
    for (item, label, marks_seen, request) in [
        ("body[]", "BODY[]", true, section("")),
        ("RFC822.HEADER", "RFC822.HEADER", false, section("HEADER")),
        ("BODY.PEEK[1.2.mime]", "BODY[1.2.MIME]", false, section("1.2.MIME")),
        (
            "BODY[TEXT]<3.4>",
            "BODY[TEXT]<3>",
            true,
            SectionRequest { offset: 3, length: Some(4), ..section("TEXT") },
        ),
        ("BINARY[2]", "BINARY[2]", true, SectionRequest { decoded: true, ..section("2") }),
        (
            r#"BODY.PEEK[2.HEADER.FIELDS.NOT ("To" "X-Rate%" a])]"#,
            r#"BODY[2.HEADER.FIELDS.NOT (To "X-Rate%" "a]")]"#,
            false,
            SectionRequest {
                fields: fields(&["To", "X-Rate%", "a]"]),
                except_fields: true,
                ..section("2.HEADER")
            },
        ),
    ] {
        let found =
            parsed!(format!("FETCH 1 {item}"), Command::Fetch(mut it) => it.sections.remove(0));
        assert_eq!((&*found.label, found.marks_seen, found.request), (label, marks_seen, request));
    }
}

/// RFC 9051 6.4.6; RFC 7162 3.1.3.
#[test]
fn store_has_an_operation_and_flags() {
    let text = "STORE 1 (UNCHANGEDSINCE 0) -flags.silent \\seen \\Recent Work";
    let store = parsed!(text, Command::Store(store) => store);
    assert_eq!((store.operation, store.is_silent), (FlagOperation::Remove, true));
    assert_eq!(store.unchanged_since, Some(0));
    assert_eq!(store.flags, Flags { system: 1, keywords: vec!["Work".into()] });
}

/// RFC 9051 6.4.4; RFC 5032 3.
#[test]
fn search_keys_become_conditions() {
    let (term, not) = (Key::Term, |key| Key::NoneOf(vec![key]));
    let from = FieldText { name: "FROM".into(), text: "a b".into() };
    let day = |days: i64| term(Condition::SentSince(days * 86_400));
    let flag = |bits| term(Condition::Flags(bits));
    for (text, key) in [
        ("from \"a b\"", term(Condition::Field(from))),
        ("UNSEEN", not(flag(1))),
        (
            "OR OR SEEN DRAFT (DELETED)",
            Key::AnyOf(vec![flag(1), flag(16), Key::AllOf(vec![flag(8)])]),
        ),
        ("SMALLER 10", not(term(Condition::LargerThan(9)))),
        ("SENTON 2-Jan-1970", Key::AllOf(vec![day(1), not(day(2))])),
        ("YOUNGER 60", Key::Younger(60)),
        ("OLDER 60", not(Key::Younger(59))),
    ] {
        assert_eq!(search(&format!("SEARCH {text}")).key, Key::AllOf(vec![key]), "{text}");
    }
}

/// RFC 5256 5; RFC 5267 3; RFC 5957 5.
#[test]
fn sort_and_thread_have_a_charset_and_keys() {
    let sort = search("UID SORT RETURN (min) (REVERSE DISPLAYFROM date) UTF-8 ALL");
    assert_eq!(sort.order, [("DISPLAYFROM", true), ("DATE", false)]);
    assert_eq!((sort.by_uid, sort.returns), (true, Some(vec!["MIN"])));
    let thread = search("THREAD orderedsubject US-ASCII ALL");
    assert_eq!(thread.threading, Some(Threading::OrderedSubject));
    assert_eq!(thread.charset.as_deref(), Some("US-ASCII"));
}

/// RFC 9051 6.3.9; RFC 7162 3.2.5.
#[test]
fn list_and_select_have_options() {
    let text = "LIST (SUBSCRIBED RECURSIVEMATCH) a/ (% \"b*\") RETURN (STATUS (UNSEEN))";
    let list = parsed!(text, Command::List(list) => list);
    assert!(list.only_subscribed && list.recursive && !list.only_special);
    assert_eq!(
        (list.reference + &list.patterns.join(" "), list.status),
        ("a/% b*".into(), vec!["UNSEEN"])
    );
    let select = parsed!("EXAMINE a (QRESYNC (7 9 1:3))", Command::Select(select) => select);
    let resync = select.resync.expect("QRESYNC");
    assert_eq!((select.read_only, resync.uid_validity, resync.modseq), (true, 7, 9));
    assert_eq!(resync.uids, [(1, 3)]);
}

/// RFC 9051 6.3.12; RFC 3502; RFC 4469 5.
#[test]
fn an_append_is_read_from_literal_to_literal() {
    let message = |system, date| Step::Message { flags: Flags { system, keywords: vec![] }, date };
    let literal = |size, waits| Literal { size, waits };
    let text = "APPEND a (\\Seen) \" 1-Jan-1970 01:00:09 +0100\" ~{12+}";
    let steps = parsed!(text, Command::Append(append) => append.line.steps);
    assert_eq!(steps, [message(1, Some(9)), Step::Text(literal(12, false))]);
    for (text, was_in_list, steps, is_in_list) in [
        ("", false, vec![], false),
        (" {3}", false, vec![message(0, None), Step::Text(literal(3, true))], false),
        (
            " CATENATE (URL \"u\" TEXT {0}",
            false,
            vec![message(0, None), Step::Url(b"u".into()), Step::Text(literal(0, true))],
            true,
        ),
        (" url {5+}", true, vec![Step::UrlLiteral(literal(5, false))], true),
        (") catenate (url u)", true, vec![message(0, None), Step::Url(b"u".into())], false),
    ] {
        let line = append_line(text.as_bytes(), was_in_list).expect(text);
        assert_eq!((line.steps, line.is_in_list), (steps, is_in_list), "{text}");
    }
    for (text, was_in_list) in [("", true), (")", false), ("rest", false), (" TEXT {1}", false)] {
        assert!(append_line(text.as_bytes(), was_in_list).is_err(), "{text}");
    }
}

/// RFC 4469 3; RFC 5092 6, 11.
#[test]
fn a_url_names_a_message_of_the_user() {
    let whole = |folder: Option<&str>| Url {
        folder: folder.map(Into::into),
        uid_validity: None,
        uid: 20,
        section: section(""),
    };
    let part = SectionRequest { offset: 4, length: Some(5), ..section("1.MIME") };
    for (text, expected) in [
        ("/a/gr%C3%BCn%20b/;uid=20", whole(Some("a/grün b"))),
        (";UID=20", whole(None)),
        (
            "/Drafts;UIDVALIDITY=385759045/;UID=20/;section=1.mime/;PARTIAL=4.5",
            Url { uid_validity: Some(385_759_045), section: part, ..whole(Some("Drafts")) },
        ),
    ] {
        assert_eq!(url(text.as_bytes()), Ok(expected), "{text}");
    }
    for text in [
        "",
        "/a",
        "/a/;UID=0",
        "/%4/;UID=1",
        "/a/;UID=1/;SECTION=x",
        "/a/;UID=1;URLAUTH=anonymous",
        "imap://bob@example.org/a/;UID=1",
        "//example.org/a/;UID=1",
    ] {
        assert!(url(text.as_bytes()).is_err(), "{text}");
    }
}

/// RFC 9051 2.2.1, 9.
#[test]
fn a_refusal_says_what_was_expected_where() {
    for (text, offset, expected) in [
        ("XYZ", 3, "a known command"),
        ("UID NOOP", 8, "a command that takes UIDs"),
        ("NOOP x", 4, "the end"),
        ("DELETE \"a", 9, "a closing quote"),
        ("FETCH 0 UID", 7, "a message number of 1 or higher"),
        ("FETCH 1 ()", 10, "something to fetch"),
        ("FETCH 1 BODY[MIME]", 17, "a section"),
        ("STORE 1 FLAGS (\\Odd)", 19, "a system flag"),
        ("SEARCH YOUNGER 0", 16, "1 second or more"),
        ("THREAD REFS UTF-8 ALL", 11, "ORDEREDSUBJECT REFERENCES"),
        ("COMPRESS LZ4", 12, "DEFLATE"),
        ("APPEND a", 8, "a message"),
        ("APPEND a {1} ", 12, "the end of the line"),
        ("APPEND a CATENATE ()", 19, "a word"),
    ] {
        let why = command(text.as_bytes()).expect_err(text);
        assert_eq!(why, format!("expected after {offset} bytes: {expected}"), "{text}");
    }
}
