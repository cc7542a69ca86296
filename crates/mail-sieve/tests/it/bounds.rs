//! Scripts and messages that would take unbounded time or memory.

use super::*;

#[test]
fn a_script_beyond_a_limit_is_rejected() {
    let patterns = "if header :regex \"a\" \"(a{90}){90}\" {}".repeat(200);
    for text in [
        "if true {".repeat(100_000),
        format!("if {}true {{}}", "not ".repeat(100_000)),
        format!("if {}", "anyof(".repeat(100_000)),
        "keep;".repeat(limits::COMMANDS + 1),
        "#".repeat(limits::SCRIPT_BYTES + 1),
        "if header :regex \"a\" \"((a{200}){200}){200}\" {}".into(),
        format!("if header :regex \"a\" \"{}\" {{}}", "(".repeat(100_000)),
        patterns,
    ] {
        assert!(Script::compile(&with_extensions(&text)).is_err(), "{text:.50}");
    }
}

#[test]
fn expensive_work_ends_with_the_budget_and_keeps_the_message() {
    let body = format!("{MESSAGE}{}", "a".repeat(64 << 20));
    let fields = "A: a\r\n".repeat(2 << 20) + MESSAGE;
    let grow = "set \"a\" \"${a}${a}x\";".repeat(20);
    for (text, message) in [
        ("if body :raw :regex \"(a|aa)*(a?){50}b\" {}".into(), &*body),
        (format!("if body :raw :matches \"*{}b*\" {{}}", "a?".repeat(500)), &body),
        ("if body :raw :contains \"ab\" {}".repeat(1_000), &body),
        ("if header :contains \"A\" \"b\" {}".into(), &fields),
        (format!("{grow} set \"b\" \"{}\";", "${a}".repeat(200_000)), MESSAGE),
        (format!("{grow} {}", "if string :regex \"${a}\" \"${a}\" {}".repeat(9_000)), MESSAGE),
    ] {
        let plan = run(&with_extensions(&format!("discard; {text}")), message, &envelope());
        assert_eq!(summary(&plan), ["failed", "keep"], "{text:.50}");
    }
}

#[test]
fn includes_end_whether_they_form_a_loop_a_chain_or_a_tree() {
    for (step, times) in [(0, 1), (1, 1), (1, 9)] {
        let mut mailbox = Mailbox::default();
        for number in 0..if times == 1 { 50 } else { 9 } {
            let text = format!("include :optional \"{}\";", number + step).repeat(times);
            mailbox.scripts.insert((Owner::User, number.to_string()), with_extensions(&text));
        }
        let (scripts, message) = ([(Owner::User, "0")], MESSAGE.as_bytes());
        let plan = mail_sieve::filter(&scripts, message, &envelope(), &mut mailbox, limits::WORK);
        assert_eq!(summary(&plan), ["failed", "keep"]);
    }
}

#[test]
fn one_message_causes_few_actions() {
    for (command, allowed) in [
        ("redirect \"N@example.net\";", limits::RECIPIENTS),
        ("notify \"mailto:N@example.net\";", limits::RECIPIENTS),
        ("fileinto :create \"N\";", limits::ACTIONS),
        ("addheader \"A\" \"N\"; fileinto \"N\";", limits::VERSIONS),
    ] {
        for count in [allowed, allowed + 1] {
            let text: String = (0..count).map(|it| command.replace('N', &it.to_string())).collect();
            let first = summary(&run(&with_extensions(&text), MESSAGE, &envelope())).remove(0);
            assert_eq!(first == "failed", count > allowed, "{count} times {command}");
        }
    }
}
