//! Files that nobody wrote.

use std::fs;

use fuzzing::{Target, all};

use crate::files::{Item, Kind, survey};

#[test]
fn whatever_a_file_is_it_is_read_within_its_bytes() {
    let line = "From a@b Tue Mar 12 09:14:02 2024\n";
    let samples = vec![
        format!("{line}Subject: a\nContent-Length: 9\n\nFrom me\n>\n\n{line}To: b\n\nc\n")
            .into_bytes(),
        b"12\nSubject: a\n\nb<key>flags</key><integer>1</integer>".to_vec(),
        b"\xff\xfeS\0:\0a\0\n\0".to_vec(),
        b"Subject: a\rFrom: b\r\rc\r".to_vec(),
    ];
    let words: [&[u8]; 6] =
        [line.as_bytes(), b"Content-Length: ", b"\n\n", b"\r\n", b"From ", b">From "];
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("mails");
    fuzzing::run(
        Target { name: "mail-files", samples, words: &words, longest: 4 << 10 },
        |input| {
            fs::write(&path, input).expect("a file");
            let (mut mails, mut bytes, mut left_out) = (0_u64, 0, 0);
            for kind in [Kind::Auto, Kind::Mbox, Kind::Mail] {
                let tally = survey(std::slice::from_ref(&path)).read(kind, 1 << 20, |item| {
                    match item {
                        Item::Mail(mail, _) => {
                            (mails, bytes) = (mails + 1, bytes + mail.content.len())
                        }
                        Item::LeftOut(_) | Item::Skipped(_) => left_out += 1,
                        _ => {}
                    }
                    true
                });
                assert_eq!((tally.found, tally.read + tally.ignored + tally.skipped), (1, 1));
            }
            // UTF-16 grows by half, lines by their ends; each kind reads it once.
            assert!(bytes <= 3 * 2 * input.len(), "{bytes} bytes out of {}", input.len());
            all(&[mails.min(9), left_out])
        },
    );
}
