//! Lines of a passwd file, and what each allows.

use std::net::IpAddr;

use super::rules::Rules;
use super::users::{Listing, Users};

const PEER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 7));
const ANN: &str = "ann@example.org";

fn rules() -> Rules {
    Rules::new(&toml::from_str("domain = 'example.org'").unwrap()).unwrap()
}

/// The mailbox that `ann` opens with the password `pw`.
fn mailbox_of_ann(users: &Users) -> Option<&str> {
    let entry = users.entry(&rules().key("ann"), PEER)?;
    entry.password.matches(b"pw").then_some(&entry.mailbox)
}

/// Each file is followed by a line for bob, which no mistake before it may affect.
fn parse(file: &[u8]) -> Users {
    let users = Users::parse(&[file, b"\nbob:{PLAIN}pw\n"].concat(), &rules()).unwrap();
    assert!(users.entry("bob@example.org", PEER).is_some(), "{}", file.escape_ascii());
    users
}

#[test]
fn lines_that_are_understood_admit_or_deny_without_a_problem() {
    for (file, mailbox) in [
        ("ann:{PLAIN}pw", Some(ANN)),
        ("Ann@Example.ORG:{PLAIN}pw", Some(ANN)),
        ("\u{feff}# users\r\n\r\n  ann:{PLAIN}pw \r", Some(ANN)),
        ("cat:{PLAIN}x\rann:{PLAIN}pw", Some(ANN)),
        ("ann:{PLAIN}pw:1000:1000:Änn Smith:/home/ann:/usr/sbin/nologin", Some(ANN)),
        ("ann:{PLAIN}pw:::::::", Some(ANN)),
        ("ann:{PLAIN}pw::::::userdb_quota_rule=*:storage=1G userdb_new nodelay", Some(ANN)),
        ("ann:{PLAIN}pw::::::user=Other@example.net", Some("other@example.net")),
        ("ann:{PLAIN}pw::::::user=other", Some("other@example.org")),
        ("ann:{PLAIN}pw::::::allow_nets=local,192.0.2.0/24,::1", Some(ANN)),
        ("ann:{PLAIN}pw::::::allow_nets=local", None),
        ("ann:{PLAIN}pw::::::allow_nets=198.51.100.0/24", None),
        ("ann:{PLAIN}pw::::::allow_nets=192.0.2.7 allow_nets=198.51.100.1", None),
        ("ann:{PLAIN}pw::::::allow_nets=192.0.2.7 nologin", None),
        ("ann:{PLAIN}pw:::::::nologin=y", None),
        ("ann:{PLAIN}pw::::::fail", None),
        ("ann:!{PLAIN}pw", None),
        ("ann:{SHA512-CRYPT}!$6$locked", None),
        ("ann:*", None),
        ("#ann:{PLAIN}pw", None),
    ] {
        let users = parse(file.as_bytes());
        assert_eq!(mailbox_of_ann(&users), mailbox, "{file}");
        assert!(users.problems.is_empty(), "{file}: {}", users.problems[0].text);
    }
}

#[test]
fn an_unusable_line_is_named_and_no_later_line_replaces_it() {
    let lines: [(&[u8], &str); 18] = [
        (b"ann:{PLAIN}pw::::::allow_real_nets=198.51.100.0/24", "`allow_real_nets`"),
        (b"ann:{PLAIN}pw::::::noauthenticate", "`noauthenticate`"),
        (b"ann:{PLAIN}pw::::::proxy=y host=192.0.2.1", "`proxy`"),
        (b"ann:{PLAIN}pw::::::nopassword", "`nopassword`"),
        (b"ann:{PLAIN}pw::::::delay_until=4000000000", "`delay_until`"),
        (b"ann:{PLAIN}pw::::::NoLogin", "`NoLogin`"),
        (b"ann:{PLAIN}pw::::::allow_nets=office", "invalid network `office`"),
        (b"ann:{PLAIN}pw::::::allow_nets=", "invalid network"),
        (b"ann:{PLAIN}pw::::::user=%n@example.net", "`user=`"),
        (b"ann:{PLAIN}pw::::::user=a user=b", "`user=`"),
        (b"ann:{PLAIN}pw:::::nologin", "six colons"),
        (b"ann:{PLAIN}pw:allow_nets=198.51.100.1", "six colons"),
        (b"ann:{PLAIN}pw:::J\xf6rg", "not valid UTF-8"),
        (b"ann:{PLAIN}pw:::\0", "control character"),
        (b"ann :{PLAIN}pw", "contains a space"),
        (b"ann {PLAIN}pw", "no colon"),
        (b"ann:", "the password is empty"),
        (b"ann:$6$salt$truncated", "$6$ hash is incomplete"),
    ];
    for (line, explanation) in lines {
        let users = parse(&[b"# J\xf6rg's users\r\n", line, b"\nann:{PLAIN}pw"].concat());
        let line = line.escape_ascii();
        assert_eq!(mailbox_of_ann(&users), None, "{line}");
        assert_eq!(users.listing(ANN), Listing::Unknown, "{line}");
        let [unusable, duplicate] = &users.problems[..] else { panic!("{line}") };
        assert_eq!((unusable.line, duplicate.line), (2, 3), "{line}");
        assert!(unusable.text.contains(explanation), "{line}: {}", unusable.text);
    }
}

#[test]
fn a_second_line_of_a_user_is_reported_with_both_numbers() {
    for (first, mailbox) in
        [("ann:{PLAIN}pw", Some(ANN)), ("ann:!", None), ("ann:{PLAIN}old", None)]
    {
        let users = parse(format!("{first}\n\nANN@example.org:{{PLAIN}}pw").as_bytes());
        assert_eq!(mailbox_of_ann(&users), mailbox);
        assert_eq!((users.problems.len(), users.problems[0].line), (1, 3));
        assert!(users.problems[0].text.contains("line 1"));
    }
}

#[test]
fn ignored_fields_are_reported() {
    let users = parse(b"\nann:{PLAIN}pw::::::userdb_quota_rule=*:storage=1G");
    assert_eq!(Vec::from_iter(users.ignored_fields), [("userdb_quota_rule".to_owned(), 2)]);
}

#[test]
fn the_mailboxes_that_lines_open_are_listed() {
    let users =
        parse("ann:{PLAIN}pw::::::user=other\ncat:!\ndee@bücher.example:{PLAIN}pw".as_bytes());
    for (address, listing) in [
        ("Bob@example.org", Listing::Listed),
        ("cat@example.org", Listing::Listed),
        ("other@example.org", Listing::Listed),
        ("dee@xn--bcher-kva.example", Listing::Listed),
        (ANN, Listing::Absent),
        ("bob@example.net", Listing::Absent),
    ] {
        assert_eq!(users.listing(&rules().key(address)), listing, "{address}");
    }
}

#[test]
fn a_file_in_utf16_is_rejected_as_a_whole() {
    for file in [&b"\xff\xfea\0:\0"[..], b"a\0n\0n\0:\0"] {
        assert!(Users::parse(file, &rules()).is_err());
    }
}

mod fuzz {
    use super::*;

    #[test]
    fn no_line_affects_the_user_before_it() {
        let hashes = ["{PLAIN}pw", "$1$$ufV4aL5a3IqHNL8A2yK180", "{SSHA.HEX}00", "!"];
        let lines =
            hashes.iter().map(|hash| format!("ann:{hash}::::::allow_nets=::1,local user=x"));
        let target = fuzzing::Target {
            name: "passwd",
            samples: lines.map(Vec::from).collect(),
            words: &[
                b":",
                b"$",
                b"{",
                b"}",
                b".HEX",
                b"rounds=",
                b"\r",
                b" nologin",
                "ä".as_bytes(),
            ],
            longest: 300,
        };
        let rules = rules();
        fuzzing::run(target, |line| {
            let users = Users::parse(&[b"bob:{PLAIN}pw\n", line].concat(), &rules).unwrap();
            assert!(users.entry("bob@example.org", PEER).unwrap().password.matches(b"pw"));
            fuzzing::answer(&users.problems.first().map(|it| it.text.len()))
        });
    }
}
