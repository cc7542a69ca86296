use super::command;

const SAMPLES: [&str; 14] = [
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
