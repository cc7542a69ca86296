//! Files as other programs write them, and as people save them.

use super::source::{ReadArgs, Secret, Source};

/// It contains commas, as every Argon2 hash does.
const HASH: &str = "{ARGON2ID}$argon2id$v=19$m=65536,t=3,p=1$6xBTrc+Bwon6Ebp9W6c0yw$7nchavHLl5IxUY4NmTN2bHckJf/1u7C60I9oiRaWlNI";
/// Each lists Ann, who is enabled, and Ben, who is disabled. `H` stands for the hash.
const FILES: [&str; 20] = [
    "ann@example.org:H:t\nben@example.org:H:f\n",
    "ann:H:1\nben:H:0\n",
    "sep=;\r\nann;H;VRAI\r\nben;H;FAUX\r\n",
    "\u{feff}sep=;\nUsers, March;;\n;;\nuser;password;active\nann;H;wahr\nben;H;Falsch\n",
    "Export: all users\n\nemail\tpassword\tactive\nann\tH\tИСТИНА\nben\tH\tЛОЖЬ\n",
    "user|password|active|\nann|H|1|\nben|H|0|\n",
    "ann@example.org:H\nben@example.org:H::::::nologin\n",
    "\u{feff}# users\r\n\r\n Ann@Example.ORG:H:1000:1000:Ann, A|B:/home/ann:: \r\nben:H::::::fail\r\n",
    "ann@example.org:H\rben@example.org:H::::::allow_nets=local\r",
    "username\tpassword\tactive\nann@example.org\tH\t1\nben@example.org\tH\t0\n",
    "ann@example.org\tH\t1\nben@example.org\tH\t0\n",
    "ann@example.org|H|t\nben@example.org|H|f\n",
    " email | password | active \n-------+----+---\n ann@example.org | H | t\n ben@example.org | H | f\n(2 rows)\n\n",
    "+---+---+\n| user | password | active |\n+---+---+\n| ann | H | 1 |\n| ben | H | 0 |\n+---+---+\n",
    "ann@example.org,\"H\",TRUE\nben@example.org,\"H\",FALSE\n,,\n",
    "\"Password\";\"E-Mail\";\"Disabled\"\n\"H\";\"ann@example.org\";\"no\"\nH;ben@example.org;yes\n",
    "username\tdomain\tpassword\tnologin\nann\texample.org\tH\tNULL\nben\texample.org\tH\tY\n",
    "email\tpassword\tactive\tnetworks\nann@example.org\tH\t1\t\nben@example.org\tH\t0\t\n",
    "user|password|active\nann|H|1\nuser|password|active\nben|H|0\n",
    "name|user|password|active\nAnn|ann|H|1\nBen|ben|H|0\n",
];

fn args() -> ReadArgs {
    let default_domain = Some("example.org".into());
    ReadArgs { default_domain, default_scheme: None, ignore: vec!["name".into()] }
}

fn parse(file: &str) -> Result<Source, String> {
    Source::parse(file.replace('H', HASH).as_bytes(), &args())
}

#[test]
fn every_format_gives_the_same_users() {
    for file in FILES {
        let source = parse(file).unwrap_or_else(|why| panic!("{file}: {why}"));
        assert_eq!((&source.problems[..], source.truncation), (&[][..], None), "{file}");
        let users: Vec<_> =
            source.entries.iter().map(|it| (&*it.address, it.is_disabled)).collect();
        assert_eq!(users, [("ann@example.org", false), ("ben@example.org", true)], "{file}");
        assert!(source.entries.iter().all(|it| it.secret == Secret::Hash(HASH.into())), "{file}");
    }
}

#[test]
fn utf_16_is_read_unless_it_is_cut_off() {
    let text = "\u{feff}j\u{f6}rg\t{PLAIN}x\t0\r\n";
    for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
        let bytes: Vec<u8> = text.encode_utf16().flat_map(bytes_of).collect();
        let source = Source::parse(&bytes, &args()).unwrap();
        let [entry] = &source.entries[..] else { panic!("{source:?}") };
        assert_eq!((&*entry.address, entry.is_disabled), ("j\u{f6}rg@example.org", true));
        assert_eq!(source.truncation, None);
        assert!(Source::parse(&bytes[..bytes.len() - 1], &args()).unwrap_err().contains("cut off"));
    }
}

#[test]
fn a_user_above_a_header_is_no_title() {
    let source = parse("ann|H|1\nuser|password|active\nben|H|1\n").unwrap();
    assert_eq!((source.entries.len(), source.problems.len()), (2, 1));
}

#[test]
fn restrictions_locks_and_the_default_scheme_are_read() {
    let args = ReadArgs { default_scheme: Some("plain".into()), ..args() };
    let file = b"user|password|services|networks\nann|a:b|SMTP,imap|::1, 192.0.2.7/24\nben|{CRYPT}!x||\ncat|!x||\n";
    let source = Source::parse(file, &args).unwrap();
    let [ann, ben] = &source.entries[..] else { panic!() };
    assert!(source.problems[0].text.contains("could be a lock"));
    assert_eq!(ann.secret, Secret::Clear(b"a:b".to_vec()));
    assert_eq!(ann.services, ["imap", "smtp"]);
    assert_eq!(ann.networks, ["192.0.2.0/24", "::1/128"]);
    assert_eq!((&ben.secret, ben.is_disabled), (&Secret::Locked, true));
}

#[test]
fn an_invalid_line_is_explained_without_its_password_and_keeps_its_address() {
    for (first, line, explanation) in [
        ("ben:H", "ann:secret", "{PLAIN}"),
        ("ben:H", "ann:$6$secret$cut", "incomplete"),
        ("ben:H", "ann {PLAIN}secret", "no colon"),
        ("ben:H", "ann:{PLAIN}secret::::::proxy=y", "`proxy`"),
        ("ben:H", "ann:{PLAIN}secret::::::user=other", "add-address"),
        ("ben:H", "ann:{PLAIN}secret::::::allow_nets=::1 allow_nets=::2", "twice"),
        ("ben:H", "ann:{PLAIN}secret:Ann:f", "truth value"),
        ("ben|H|1", "ann|{PLAIN}secret|more|1", "4 columns"),
        ("ben|H|1", "ann|{PLAIN}secret", "2 columns"),
        ("ben|H|1", "ann|{PLAIN}secret|", "must be 1, 0"),
        ("ben|H|1", "ann|{PLAIN}secret|2", "must be 1, 0"),
        ("ben|H", "ann|*14E65567ABDB5135D0CFD9A70B3032C179A49EE7", "MySQL"),
        ("ben\tH", "ann\tNULL", "empty"),
        ("ben\tH", "ann\t{PLAIN}secret\\\\", "backslash"),
        ("ben,\"H\"", "ann,\"{PLAIN}secret", "quotation mark"),
    ] {
        let source = parse(&format!("{first}\n{line}\n")).unwrap();
        let [problem] = &source.problems[..] else { panic!("{line}: {:?}", source.problems) };
        assert!(
            problem.text.contains(explanation) && !problem.text.contains("secret"),
            "{problem:?}"
        );
        assert_eq!((problem.line, problem.key.as_deref()), (2, Some("ann@example.org")), "{line}");
        assert_eq!(source.entries.len(), 1, "{line}");
    }
}

#[test]
fn a_later_line_never_replaces_a_users_first() {
    let source =
        parse("ann:broken\nANN:H\nben@bücher.example:H\nben@xn--bcher-kva.example:H\n").unwrap();
    assert_eq!(Vec::from_iter(source.entries.iter().map(|it| it.line)), [3]);
    assert_eq!(Vec::from_iter(source.problems.iter().map(|it| it.line)), [1, 2, 4]);
}

#[test]
fn decomposed_accents_name_the_same_user() {
    let source = parse("j\u{f6}rg:H\nJO\u{308}RG:H\n").unwrap();
    assert!(source.problems[0].text.contains("already appears in line 1"));
}

#[test]
fn a_file_that_is_cut_inside_a_line_is_recognised() {
    let file = "ann:{PLAIN}first\nben:{PLAIN}second::::::nologin\n";
    for cut in (1..file.len()).filter(|cut| !file[..*cut].ends_with('\n')) {
        assert!(parse(&file[..cut]).unwrap().truncation.is_some(), "{cut}");
    }
    assert!(parse("ann|H\n(2 rows)\n").unwrap().truncation.is_some());
}

#[test]
fn a_file_that_cannot_be_understood_is_rejected_as_a_whole() {
    for (file, explanation) in [
        ("user|password|expires\nann|H|0\n", "`expires` is not supported"),
        ("user|email|password\nann|ann|H\n", "`email` repeats"),
        ("ann|H|1|Ann\n", "without a header"),
        ("SQLite format 3\0", "SQLite database"),
        ("a\0n\0n\0:\0", "UTF-8"),
        ("ann:H\n\0\0\0\0", "NUL"),
    ] {
        assert!(parse(file).unwrap_err().contains(explanation), "{file}");
    }
}

mod fuzz {
    use std::collections::HashSet;

    use directory::address::Address;

    use super::*;

    #[test]
    fn every_user_that_is_read_is_valid_and_appears_once() {
        let target = fuzzing::Target {
            name: "user-sync",
            samples: FILES.iter().map(|it| it.replace('H', "{PLAIN}a").into_bytes()).collect(),
            words: &[b":", b"|", b"\t", b"\"", b",", b"\r", b"\n", b"@", b"(1 row)", b"\xc3\xa4"],
            longest: 600,
        };
        let args = args();
        fuzzing::run(target, |bytes| {
            let Ok(source) = Source::parse(bytes, &args) else { return 0 };
            let mut seen = HashSet::new();
            for entry in &source.entries {
                assert!(Address::parse(&entry.address).is_ok() && seen.insert(&entry.address));
                assert_ne!(entry.secret, Secret::Clear(Vec::new()));
            }
            assert!(source.problems.iter().all(|it| !it.text.contains(char::is_control)));
            fuzzing::answer(&(seen.len(), source.problems.first().map(|it| it.text.len())))
        });
    }
}
