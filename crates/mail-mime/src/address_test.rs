use super::*;

/// Each mailbox as `name|route|local|domain`.
fn read(value: &[u8]) -> String {
    let shown = |address| match address {
        Address::Mailbox(it) => {
            [it.name, it.route, it.local, it.domain].join(&b'|').escape_ascii().to_string()
        }
        Address::GroupStart(name) => format!("{}:", name.escape_ascii()),
        Address::GroupEnd => ";".into(),
    };
    parse(value).map(shown).collect::<Vec<_>>().join(" ")
}

#[test]
fn the_forms_of_rfc_5322_are_read() {
    for (value, expected) in [
        // 3.4
        ("ann@example.org", "||ann|example.org"),
        ("Ann B. Lee <ann@example.org>, b@c", "Ann B. Lee||ann|example.org ||b|c"),
        (r#""Lee; \"A\", B" <a@b>"#, r#"Lee; \"A\", B||a|b"#),
        ("a@b (Ann (at) home)", "Ann (at) home||a|b"),
        ("Ann (at home) Lee <a@b>", "Ann Lee||a|b"),
        ("\"Ann\r\n Lee\"\r\n\t<a@b>", "Ann Lee||a|b"),
        ("team: a@b, C <c@d>;, e@f", "team: ||a|b C||c|d ; ||e|f"),
        ("nobody:;, others: (none) ;", "nobody: ; others: ;"),
        // 3.4.1
        (r#""a.b"@example.org"#, "||a.b|example.org"),
        (r#"<"a@b c"@example.org>"#, "||a@b c|example.org"),
        ("a@[IPv6:2001:db8::1]", "||a|[IPv6:2001:db8::1]"),
        ("<joe (work)@ (x) example.org>", "||joe|example.org"),
        ("joe (work) @ example.org", "work||joe|example.org"),
        // 4.4
        ("<@relay:joe@example.org>", "|@relay|joe|example.org"),
        ("Joe <@a, @b:joe@c>", "Joe|@a,@b|joe|c"),
        (", a@b,, <c . d@e . f>,", "||a|b ||c.d|e.f"),
        ("", ""),
    ] {
        assert_eq!(read(value.as_bytes()), expected, "{value}");
    }
}

#[test]
fn what_programs_write_instead_loses_no_address() {
    for (value, expected) in [
        ("root", "||root|"),
        ("root (Cron Daemon)", "Cron Daemon||root|"),
        ("Mail System", "Mail System|||"),
        ("Daemon <>", "Daemon|||"),
        ("a@b <c@d>", "a@b||c|d"),
        ("a@b; c@d", "||a|b ||c|d"),
        ("A <a@b> C <c@d>", "A||a|b C||c|d"),
        ("<a@b, <c@d>", "||a|b ||c|d"),
        ("<<a@b>>", "||a|b"),
        ("team: a@b", "team: ||a|b ;"),
        ("=?utf-8?Q?Lee,_Ann?= <a@b>", "=?utf-8?Q?Lee,_Ann?=||a|b"),
    ] {
        assert_eq!(read(value.as_bytes()), expected, "{value}");
    }
    assert_eq!(read(b"J\xf6rg <j@b>"), r"J\xf6rg||j|b");
}

#[test]
fn an_address_is_quoted_only_where_it_has_to_be() {
    for (value, address) in [(r#""a.b"@c"#, "a.b@c"), (r#""a \"b"@c"#, r#""a \"b"@c"#), ("a", "a")]
    {
        let Some(Address::Mailbox(mailbox)) = parse(value.as_bytes()).next() else { panic!() };
        assert_eq!(mailbox.address(), address);
    }
}

mod fuzz {
    use super::*;

    #[test]
    fn any_bytes_are_a_list_with_closed_groups() {
        let samples = [r#"A "b\"" (c(d)) <@e,@f:g.h@[1:2]>, i: j@k;"#, "=?utf-8?Q?a,b?= <a@b> c@d"];
        let words: [&[u8]; 8] = [b"<", b">", b":", b";", b"\\", b"\"", b"(", b"=?a?b?"];
        let samples = samples.map(Vec::from).into();
        let target = fuzzing::Target { name: "address", samples, words: &words, longest: 200 };
        fuzzing::run(target, |value| {
            let (mut is_open, mut count) = (false, 0);
            for address in parse(value) {
                count += 1;
                assert!(count <= 2 * value.len());
                match address {
                    Address::Mailbox(mailbox) => drop((mailbox.address(), mailbox.display_name())),
                    Address::GroupStart(_) => assert!(!std::mem::replace(&mut is_open, true)),
                    Address::GroupEnd => assert!(std::mem::take(&mut is_open)),
                }
            }
            assert!(!is_open);
            count as u64
        });
    }
}
