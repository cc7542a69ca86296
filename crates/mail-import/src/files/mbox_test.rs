use proptest::prelude::*;

use super::*;

const LIMIT: usize = 1 << 20;
const LINE: &str = "From ben@example.org Tue Mar 12 09:14:02 2024\n";

fn mails(entries: Mails<&[u8]>) -> Vec<Vec<u8>> {
    let mail = |entry| match entry {
        Ok(Entry::Mail(mail, _)) => mail,
        other => panic!("{other:?}"),
    };
    entries.map(mail).collect()
}

fn read(text: &[u8]) -> Vec<String> {
    let mails = mails(Mails::new(text, LIMIT)).into_iter();
    mails.map(|mail| String::from_utf8(mail).expect("text")).collect()
}

#[test]
fn what_is_written_reads_back_byte_for_byte() {
    let mails_in: [&[u8]; 6] = [
        b"Subject: a\n\nText\n",
        b"Subject: b\r\n\r\nFrom here on\r\n>From there\r\n\r\n\r\n",
        b"Subject: c\n\n\nFrom \n\nFrom x\n",
        b"\n",
        b"Subject: d\n\n",
        b"Content-Length: 3\n\nFrom a Tue Mar 12 09:14:02 2024\nSubject: e\n\n",
    ];
    let mut mbox = Vec::new();
    for mail in mails_in {
        write(&mut mbox, "a b", Timestamp::UNIX_EPOCH, mail).expect("written");
    }
    assert_eq!(mails(Mails::exact(&mbox, LIMIT)), mails_in);
}

#[test]
fn a_sentence_that_begins_with_from_ends_no_mail() {
    let letter = "Subject: x\n\nHe said\n\nFrom now on\n\n>From then\n\n";
    let mbox = [LINE, letter, LINE, "Subject: y\n\nz\n"].concat();
    assert_eq!(
        read(mbox.as_bytes()),
        [letter.strip_suffix('\n').expect("a line"), "Subject: y\n\nz\n"]
    );
}

#[test]
fn an_mbox_without_empty_lines_between_mails_is_read() {
    let mbox = [LINE, "Subject: x\n\na\n", LINE, "Subject: y\n\nb\n"].concat();
    assert_eq!(read(mbox.as_bytes()), ["Subject: x\n\na\n", "Subject: y\n\nb\n"]);
}

#[test]
fn a_separator_without_the_usual_date_joins_no_messages() {
    let mails = ["Subject: x\n\na\n", "X-Original-To: y\nTo: y\n\nb\n", "Date: z\n\nc\n"];
    for line in [
        "From \n",
        "From MAILER-DAEMON\n",
        "From ben@example.org 2024-03-12T09:14:02Z\n",
        "From - Di, 12 Mär 2024 09:14:02\r\n",
        &["\0\0\0", LINE].concat(),
    ] {
        let mbox = [LINE, mails[0], "\n", line, mails[1], "\n", line, mails[2]].concat();
        assert_eq!(read(mbox.as_bytes()), mails, "{line}");
    }
    for text in [
        "From ben@example.org:\nSubject: quoted\n",
        "From ben@example.org I got this\nSubject: quoted\n",
        "From Ben\nDate: today\n",
        "From ben@example.org\nNote: none\n",
    ] {
        let letter = format!("Subject: x\n\n{text}");
        assert_eq!(read([LINE, &letter].concat().as_bytes()), [letter]);
    }
}

#[test]
fn a_true_content_length_alone_ends_a_mail() {
    let inner = [LINE, "Subject: inside\n\n>From me\n"].concat();
    let mail = format!("Content-Length: {}\nSubject: x\n\n{inner}", inner.len());
    let next = "Content-Length: 2\n\nz\n";
    let mbox = [LINE, &mail, "\n", LINE, next].concat();
    assert_eq!(read(mbox.as_bytes()), [mail.as_str(), next]);
}

#[test]
fn a_wrong_content_length_hides_no_mail() {
    for length in [1, 30, 100, 400, 100_000] {
        let mail = format!("Content-Length: {length}\nSubject: x\n\nsome text\n");
        let others: Vec<String> = (0..5).map(|n| format!("Subject: {n}\n\n{n}\n")).collect();
        let mut mbox = [LINE, &mail, "\n"].concat();
        others.iter().for_each(|other| mbox.extend([LINE, other, "\n"]));
        let read = read(mbox.as_bytes());
        assert_eq!((read.len(), &read[0], &read[1..]), (6, &mail, &others[..]), "{length}");
    }
}

#[test]
fn text_before_the_first_mail_and_a_mail_without_end_are_told() {
    let long = "x".repeat(200);
    let mbox =
        ["\nthe end of a mail\n\n", LINE, "Subject: x\n\n", &long, "\n", LINE, "To: y\n\nz\n"]
            .concat();
    let entries: Vec<Entry> =
        Mails::new(mbox.as_bytes(), 100).map(|it| it.expect("read")).collect();
    assert_eq!(entries[0], Entry::Fragment(19));
    assert!(matches!(entries[1], Entry::TooLarge(bytes) if bytes > 200), "{entries:?}");
    assert!(
        matches!(&entries[2], Entry::Mail(mail, Some(_)) if mail == b"To: y\n\nz\n"),
        "{entries:?}"
    );
}

/// How a program writes an mbox.
#[derive(Debug, Clone, Copy)]
struct Habits {
    quotes: bool,
    lengths: bool,
    gap: bool,
    crlf: bool,
}

fn text_line() -> impl Strategy<Value = String> {
    prop_oneof![
        3 => "[a-z ]{0,20}",
        1 => Just("From here to there".to_owned()),
        1 => Just(">From the sender".to_owned()),
        1 => Just("From: ann@example.org".to_owned()),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(256) })]

    #[test]
    fn however_a_program_writes_an_mbox_its_mails_are_the_same(
        bodies in prop::collection::vec(prop::collection::vec(text_line(), 1..8), 1..6),
        habits in (any::<bool>(), any::<bool>(), any::<bool>(), any::<bool>())
            .prop_map(|(quotes, lengths, gap, crlf)| Habits { quotes, lengths, gap, crlf }),
    ) {
        let end = if habits.crlf { "\r\n" } else { "\n" };
        let (mut mbox, mut wanted) = (String::new(), Vec::new());
        for (number, mut lines) in bodies.into_iter().enumerate() {
            // Without a gap nobody can tell an empty last line from one that belongs to the mbox.
            lines.push("end".to_owned());
            // Where nothing is quoted and nothing shows it, a `>` of the sender's looks like a quote.
            if !habits.quotes {
                lines.insert(0, "From the beginning".to_owned());
            }
            let body: String = lines.iter().map(|line| format!("{line}{end}")).collect();
            let quoted: String = lines.iter().map(|line| {
                let quote = habits.quotes && line.trim_start_matches('>').starts_with("From ");
                format!("{}{line}{end}", if quote { ">" } else { "" })
            }).collect();
            let mut header = format!("Subject: {number}{end}");
            if habits.lengths {
                header += &format!("Content-Length: {}{end}", quoted.len());
            }
            wanted.push(format!("{header}{end}{body}"));
            mbox += &format!("{}{end}{header}{end}{quoted}", LINE.trim_end());
            if habits.gap {
                mbox += end;
            }
        }
        prop_assert_eq!(read(mbox.as_bytes()), wanted, "{:?}", habits);
    }
}
