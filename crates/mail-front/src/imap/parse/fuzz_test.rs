use super::{append_line, command, url};

const SAMPLES: [&str; 18] = [
    "login {3}\r\nann \"p\\\"w\"",
    "AUTHENTICATE PLAIN AGEAYg==",
    "ID (\"name\" \"x\" \"os\" NIL)",
    "ENABLE QRESYNC X-OTHER IMAP4rev2",
    "SELECT a/b (QRESYNC (1 2 1:9 (1,2 3,4)))",
    "CREATE &AOQ- (USE (\\Sent))",
    "LIST (SUBSCRIBED RECURSIVEMATCH) \"\" (% \"a*\") RETURN (CHILDREN STATUS (SIZE))",
    "APPEND a (\\Seen $x) \" 7-Feb-1994 21:52:25 -0800\" ~{12+}",
    "UID FETCH 1,3:* (FLAGS BODY.PEEK[1.2.HEADER.FIELDS.NOT (To \"Cc\")]<0.9> BINARY.SIZE[1] PREVIEW (LAZY)) (CHANGEDSINCE 0 VANISHED)",
    "FETCH $ FULL",
    "STORE 1 (UNCHANGEDSINCE 4) -FLAGS.SILENT \\Draft x",
    "SEARCH RETURN (MIN SAVE) CHARSET utf-8 OR OR 1:2 UID 4 (NOT HEADER a \"\" ON 1-Feb-1994) MODSEQ \"/flags/x\" all 5 SMALLER 0",
    "UID SORT (REVERSE DATE SUBJECT) US-ASCII UNSEEN SENTBEFORE \"31-dec-9999\"",
    "UID MOVE 4294967295:1 inbox",
    "UID THREAD REFERENCES UTF-8 OLDER 1 YOUNGER 4294967295",
    "SORT RETURN (MIN ALL) (DISPLAYFROM REVERSE DISPLAYTO) UTF-8 ALL",
    "APPEND a CATENATE (URL /a/;UID=1 URL \"b\") (x) CATENATE (TEXT {1}",
    "COMPRESS DEFLATE",
];

#[test]
fn any_bytes_are_a_command_or_refused() {
    for sample in SAMPLES {
        command(sample.as_bytes()).expect(sample);
    }
    for deep in ["(", "NOT ", "OR ALL NOT "] {
        assert!(command(format!("SEARCH {}", deep.repeat(10_000)).as_bytes()).is_err());
    }
    assert!(command(format!("SEARCH {}ALL", "OR SEEN ".repeat(1_000)).as_bytes()).is_ok());
    let words: Vec<&[u8]> = SAMPLES
        .iter()
        .flat_map(|it| it.split_inclusive([' ', '(', '[']))
        .map(str::as_bytes)
        .collect();
    let target = fuzzing::Target {
        name: "imap",
        samples: SAMPLES.map(Vec::from).into(),
        words: &words,
        longest: 300,
    };
    fuzzing::run(target, |bytes| {
        fuzzing::answer(&command(bytes).map(|it| (std::mem::discriminant(&it), bytes.len())))
    });
}

#[test]
fn any_bytes_continue_an_append_or_are_refused() {
    let samples = [" URL a) (x) \" 7-Feb-1994 21:52:25 -0800\" ~{1+}", " CATENATE (URL {3}", ")"];
    let words: [&[u8]; 5] = [b" TEXT ", b" URL ", b"{1}", b")", b" CATENATE ("];
    let samples = samples.map(Vec::from).into();
    let target = fuzzing::Target { name: "imap-append", samples, words: &words, longest: 100 };
    fuzzing::run(target, |bytes| {
        let lines = [false, true].map(|is_in_list| append_line(bytes, is_in_list).ok());
        for line in lines.iter().flatten() {
            // Only the last step can be a literal, and only a literal leaves a list open.
            assert!(line.steps.iter().rev().skip(1).all(|step| step.literal().is_none()));
            assert!(!line.is_in_list || line.steps.last().is_some_and(|it| it.literal().is_some()));
        }
        fuzzing::answer(&lines.map(|line| line.map(|it| it.steps.len())))
    });
}

#[test]
fn any_bytes_are_a_url_or_refused() {
    let sample = "/a%2Fb/%C3%A4;UIDVALIDITY=1/;UID=2/;SECTION=1.HEADER.FIELDS%20(To)/;PARTIAL=4.5";
    let words: [&[u8]; 5] = [b"%", b"/;UID=", b"/;SECTION=", b"]", b"4294967296"];
    let samples = vec![sample.into()];
    let target = fuzzing::Target { name: "imap-url", samples, words: &words, longest: 120 };
    fuzzing::run(target, |bytes| fuzzing::answer(&url(bytes).map(|it| assert!(it.uid > 0))));
}
