//! What scripts decide, where the RFCs leave a choice or safety depends on it.

use super::*;

fn decide(text: &str, message: &str, envelope: &Envelope) -> Vec<String> {
    summary(&run(&with_extensions(text), message, envelope))
}

#[test]
fn a_script_with_a_byte_order_mark_or_any_line_ends_runs_alike() {
    let text = "require \"reject\";\n# A comment\nreject text:\nNo,\nthanks.\n.\n;";
    for text in [
        text.into(),
        text.replace('\n', "\r\n"),
        text.replace('\n', "\r"),
        format!("\u{feff}{text}"),
    ] {
        let plan = run(&text, MESSAGE, &envelope());
        assert_eq!((summary(&plan), plan.steps[0].line), (vec!["reject No, thanks.".into()], 3));
    }
}

#[test]
fn an_invalid_script_is_rejected_with_its_line() {
    for (text, expected) in [
        ("keep;\nfileinto \"a\";", "line 2: fileinto needs require \"fileinto\""),
        ("\n\nif true {\nkeep\n}", "line 5: "),
        ("require \"vnd.dovecot.pipe\";", "line 1: the extension \"vnd.dovecot.pipe\" is not"),
        ("\nredirect \"no address\";", "line 2: \"no address\" is not"),
        ("require \"regex\";\nif header :regex \"a\" \"(\" {}", "line 2: \"(\""),
    ] {
        let error = Script::compile(text).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{text}: {error}");
    }
}

#[test]
fn a_script_that_fails_keeps_the_message_and_does_nothing_else() {
    let text = r#"addheader "A" "b"; addflag "\\Deleted"; discard; redirect "c@example.net";
                  set "to" "no address"; redirect "${to}";"#;
    let plan = run(&with_extensions(text), MESSAGE, &envelope());
    assert_eq!((summary(&plan), plan.steps[0].line), (vec!["failed".into(), "keep".into()], 2));
    assert_eq!(plan.headers, Vec::<Vec<u8>>::new());
}

#[test]
fn each_script_gets_the_message_if_the_one_before_keeps_it() {
    for (before, user, expected) in [
        ("fileinto \"Junk\";", "discard;", &["Junk"][..]),
        ("addflag \"A\"; keep;", "fileinto \"B\";", &["B A"]),
        ("fileinto :copy \"A\";", "keep;", &["A", "after"]),
        ("fileinto :copy \"A\";", "include \"missing\";", &["A", "failed", "keep"]),
        ("stop;", "reject \"no\";", &["reject no"]),
    ] {
        let order =
            [(Owner::Operator, "before"), (Owner::User, "main"), (Owner::Operator, "after")];
        let texts = [before, user, "fileinto \"after\";"].map(with_extensions);
        let scripts =
            order.iter().map(|(owner, name)| (*owner, (*name).into())).zip(texts).collect();
        let mailbox = &mut Mailbox { scripts, ..Mailbox::default() };
        let plan =
            mail_sieve::filter(&order, MESSAGE.as_bytes(), &envelope(), mailbox, limits::WORK);
        assert_eq!(summary(&plan), expected, "{before} {user}");
    }
}

#[test]
fn spam_lists_and_automatic_mail_get_no_response() {
    let text = r#"vacation "Away"; notify "mailto:phone@example.net";"#;
    let sent = ["reply bob@example.net", "notify phone@example.net", "keep"];
    assert_eq!(decide(text, MESSAGE, &envelope()), sent);
    let silent = ["withheld", "withheld", "keep"];
    for field in ["List-Id: <a>", "Precedence: Bulk", "Auto-Submitted: auto-replied"] {
        let text = format!("deleteheader \"{}\"; {text}", field.split(':').next().unwrap());
        assert_eq!(decide(&text, &format!("{field}\r\n{MESSAGE}"), &envelope()), silent, "{field}");
    }
    assert_eq!(decide(text, MESSAGE, &Envelope { is_spam: true, ..envelope() }), silent);
    for sender in ["", "MAILER-DAEMON@example.net", "no-reply@example.net", "ann@example.org"] {
        let envelope = Envelope { sender: sender.into(), ..envelope() };
        assert_eq!(decide("vacation \"Away\";", MESSAGE, &envelope), ["withheld", "keep"]);
    }
}

#[test]
fn a_disabled_account_sends_nothing_and_keeps_the_message() {
    let text = r#"redirect "c@example.net"; vacation "Away"; notify "mailto:c@example.net";"#;
    let disabled = Envelope { is_disabled: true, ..envelope() };
    assert_eq!(decide(text, MESSAGE, &disabled), ["withheld", "withheld", "withheld", "keep"]);
}

#[test]
fn a_redirect_is_sent_from_the_recipient_and_never_in_a_loop() {
    let text = r#"deleteheader "X-Sieve-Redirected-From"; redirect "c@example.net";"#;
    assert_eq!(decide(text, MESSAGE, &envelope()), ["redirect <ann@example.org> c@example.net"]);
    let bounce = Envelope { sender: String::new(), ..envelope() };
    assert_eq!(decide(text, MESSAGE, &bounce), ["redirect <> c@example.net", "keep"]);
    let mark = |address: &str| format!("{}: {address}\r\n", mail_sieve::REDIRECTED_FROM);
    for marks in [mark("ANN@example.org"), mark("d@example.net").repeat(limits::HOPS)] {
        assert_eq!(decide(text, &(marks + MESSAGE), &envelope()), ["withheld", "keep"]);
    }
}

#[test]
fn no_text_of_a_script_or_a_message_becomes_a_header_field() {
    let message = MESSAGE.replace("Lunch", "=?utf-8?Q?a=0D=0ABcc:_x@example.net?=");
    for text in [
        r#"vacation "Away";"#,
        r#"vacation :subject "a${hex:0d 0a}Bcc: x@example.net" "Away";"#,
        "vacation :mime \"Bcc: x@example.net\nContent-Type: text/plain\n\nAway\";",
        r#"vacation :from "boss@example.net" "Away";"#,
        r#"notify "mailto:c@example.net?subject=a%0D%0ABcc:%20x@example.net&From=boss@example.net";"#,
    ] {
        let plan = run(&with_extensions(text), &message, &envelope());
        let (Action::Reply { mail, .. } | Action::Notify(mail)) = &plan.steps[0].action else {
            panic!("{text}: {plan:?}");
        };
        let fields = Vec::from_iter(mail_mime::fields::all(&mail.content));
        assert!(!fields.iter().any(|it| it.is("Bcc")), "{text}");
        let authors = Vec::from_iter(fields.iter().filter(|it| it.is("From")).map(|it| it.text()));
        assert_eq!(authors, ["<ann@example.org>"], "{text}");
    }
}

#[test]
fn a_duplicate_is_known_by_the_mark_of_an_earlier_run() {
    let mut mailbox = Mailbox::default();
    mailbox.scripts.insert((Owner::User, "a".into()), with_extensions("if duplicate { discard; }"));
    for expected in ["keep", "discard"] {
        let (scripts, message) = ([(Owner::User, "a")], MESSAGE.as_bytes());
        let plan = mail_sieve::filter(&scripts, message, &envelope(), &mut mailbox, limits::WORK);
        assert_eq!(summary(&plan), [expected]);
        mailbox.marks.extend(plan.marks.iter().map(|it| it.id));
    }
}

#[test]
fn the_spam_score_comes_from_the_envelope() {
    let text =
        r#"if spamtest :percent :value "ge" :comparator "i;ascii-numeric" "50" { discard; }"#;
    for (spam_percent, expected) in [(None, "keep"), (Some(49), "keep"), (Some(50), "discard")] {
        assert_eq!(decide(text, MESSAGE, &Envelope { spam_percent, ..envelope() }), [expected]);
    }
}

#[test]
fn a_mistake_in_an_argument_is_found_before_the_script_runs() {
    for (text, is_valid) in [
        (r#"addheader "A" "b${hex:00}";"#, false),
        (r#"notify :options "loud" "mailto:c@example.net";"#, false),
        (r#"notify :options "-loud=1" "mailto:c@example.net";"#, false),
        (r#"notify :options "x-loud=1" "mailto:c@example.net";"#, true),
        (r#"set "a" "1"; global "A";"#, false),
        (r#"global "a"; set "a" "1"; global "A";"#, true),
    ] {
        assert_eq!(Script::compile(&with_extensions(text)).is_ok(), is_valid, "{text}");
    }
}

#[test]
fn addresses_have_the_form_that_smtp_gives_them() {
    let plan = decide(r#"redirect "\"c[1]\"@example.net";"#, MESSAGE, &envelope());
    assert_eq!(plan, [r#"redirect <ann@example.org> "c[1]"@example.net"#]);
    for (sender, expected) in [
        ("@a.example,@b.example:bob@example.net", "discard"),
        ("@a.example,b.example:bob@example.net", "keep"),
        ("bob@example.net>", "keep"),
    ] {
        let text = r#"if envelope :localpart "from" "bob" { discard; }"#;
        let envelope = Envelope { sender: sender.into(), ..envelope() };
        assert_eq!(decide(text, MESSAGE, &envelope), [expected], "{sender}");
    }
}

#[test]
fn the_type_of_a_part_decides_what_the_test_body_reads() {
    let (page, inner) = ("<p>Soup</p>", "Subject: Menu\r\n\r\nSoup");
    for (kind, body, test, expected) in [
        ("application/xhtml+xml", page, r#":text :contains "Soup""#, "discard"),
        ("application/xhtml+xml", page, r#":text :contains "<p>""#, "keep"),
        ("application/xhtml+xml", page, r#":content "application" :contains "<p>""#, "discard"),
        ("text/a/b", page, r#":content "text/a/b" :contains "Soup""#, "keep"),
        ("message/rfc822", inner, ":content \"message\" :is \"Subject: Menu\n\"", "discard"),
    ] {
        let message = format!("Content-Type: {kind}\r\n\r\n{body}");
        let text = format!("if body {test} {{ discard; }}");
        assert_eq!(decide(&text, &message, &envelope()), [expected], "{kind} {test}");
    }
}

/// The field of this name in each message that the script sends.
fn sent_fields(text: &str, message: &str, name: &str) -> Vec<String> {
    let plan = run(&with_extensions(text), message, &envelope());
    let field = |action: Action| match action {
        Action::Reply { mail, .. } | Action::Notify(mail) => {
            mail_mime::fields::first(&mail.content, name).map(|it| it.text())
        }
        _ => None,
    };
    plan.steps.into_iter().filter_map(|step| field(step.action)).collect()
}

#[test]
fn a_notification_names_only_its_own_recipients_and_each_once() {
    let text = r#"notify "mailto:c@example.net,C@example.net";
                  notify "mailto:c@example.net?to=Zo%C3%AB%20%3Cz@example.net%3E";"#;
    assert_eq!(sent_fields(text, MESSAGE, "To"), ["<c@example.net>", "Zoë <z@example.net>"]);
}

#[test]
fn a_long_subject_is_sent_with_an_ellipsis() {
    let text = r#"vacation "Away"; notify "mailto:c@example.net";"#;
    let subjects = sent_fields(text, &MESSAGE.replace("Lunch", &"é".repeat(300)), "Subject");
    let ends = Vec::from_iter(subjects.iter().map(|it| (it.chars().count(), it.ends_with("é…"))));
    assert_eq!(ends, [(256, true); 2]);
}

#[test]
fn an_address_without_a_detail_is_counted() {
    let text = r#"if envelope :detail :count "eq" ["from", "to"] "2" { discard; }"#;
    assert_eq!(decide(text, MESSAGE, &envelope()), ["discard"]);
}

#[test]
fn spam_is_kept_instead_of_being_redirected() {
    let spam = Envelope { is_spam: true, ..envelope() };
    for (rest, expected) in [("", "keep"), ("discard;", "keep"), ("fileinto \"A\";", "A")] {
        let text = format!("redirect \"far@example.net\"; {rest}");
        assert_eq!(decide(&text, MESSAGE, &spam), ["withheld", expected], "{rest}");
    }
}

#[test]
fn a_reply_is_ascii_in_short_lines_whatever_its_text_and_domain() {
    let addresses = vec!["uwe@b\u{fc}cher.example".into()];
    let envelope = Envelope { addresses, ..envelope() };
    let message = MESSAGE.replace("ann@example.org", "uwe@xn--bcher-kva.example");
    let (long, foreign) = ("away ".repeat(300), "\u{43e}\u{442}\u{43f}\u{443}\u{441}\u{43a}");
    let mime = ":mime \"Content-Type: text/html\nContent-Transfer-Encoding: 8bit\n\n";
    for (start, text) in [("\"", &*long), ("\"", foreign), (mime, &long), (mime, foreign)] {
        let plan =
            run(&with_extensions(&format!("vacation {start}{text}\";")), &message, &envelope);
        let Action::Reply { mail, .. } = &plan.steps[0].action else { panic!("{plan:?}") };
        let content = str::from_utf8(&mail.content).unwrap();
        assert!(content.is_ascii() && content.lines().all(|it| it.len() <= 78), "{content}");
        assert!(content.contains("From: <uwe@xn--bcher-kva.example>"), "{content}");
        let body = content.split_once("\r\n\r\n").unwrap().1.as_bytes();
        assert_eq!(mail_mime::decode("base64", body).unwrap(), format!("{text}\r\n").as_bytes());
    }
}

#[test]
fn an_added_field_keeps_the_address_beside_a_name_that_is_encoded() {
    for name in ["Zo\u{eb} M\u{fc}ller", "M\u{fc}ller, Hans", "von M\u{fc}ller, Hans"] {
        let text = format!("addheader \"Reply-To\" \"{name} <z@sender.test>\";");
        let plan = run(&with_extensions(&text), MESSAGE, &envelope());
        let field = mail_mime::fields::first(&plan.headers[0], "Reply-To").unwrap();
        assert!(field.0.is_ascii());
        assert_eq!(Vec::from_iter(field.mailboxes()), [format!("{name} <z@sender.test>")]);
    }
}
