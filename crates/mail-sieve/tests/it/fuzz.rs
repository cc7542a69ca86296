//! Scripts and messages that nobody wrote.

use fuzzing::Target;

use super::*;

const SAMPLES: [&str; 5] = [
    r#"if anyof(address :detail :matches ["To","Cc"] "*a?", not size :over 1K) { fileinto :copy :flags "\\Seen" "${1}"; }
       elsif envelope :domain :value "gt" "from" "a" { stop; } else { redirect "a@example.net"; }"#,
    r#"set :upperfirst :quotewildcard "a" "${unicode:fc}${hex:41}"; if string :regex "${a}" "^(.)[[:alpha:]]*" { reject "${1}"; }"#,
    "if body :content \"text\" :contains \"noon\" { vacation :seconds 1 :mime :addresses \"a@b\" text:\nA: b\n\n..c\n.\n; }",
    r#"if date :zone "+0100" :index 1 :last "date" "std11" "a" {} addheader :last "A" "ü"; deleteheader :matches "subject" "*"; keep;"#,
    r#"if duplicate :header "to" {} if hasflag :count "eq" "0" { notify :importance "1" "mailto:a@b?subject=%C3%BC&cc=c@d"; }"#,
];

/// Every run ends with a decision about the message, and with the same one each time.
fn check(text: &str, message: &[u8]) -> u64 {
    let plan = run(text, message, &envelope());
    assert_eq!(plan, run(text, message, &envelope()));
    let decides = |it: &Action| {
        use Action::{Discard, Redirect, Reject, Store};
        matches!(it, Store { .. } | Redirect { .. } | Reject(_) | Discard)
    };
    assert!(plan.steps.iter().any(|it| decides(&it.action)), "{plan:?}");
    assert!(plan.header_bytes <= message.len());
    let length = |it: &mail_sieve::Step| match &it.action {
        Action::Failed(text) => text.split('"').next().map_or(0, str::len) as u64,
        _ => 0,
    };
    fuzzing::all(&[plan.steps.len() as u64, plan.headers.len() as u64, length(&plan.steps[0])])
}

#[test]
fn whatever_a_script_is_the_message_is_decided() {
    let words =
        SAMPLES.iter().flat_map(|it| it.split(' ')).chain(["/*", "*/", "#", "\u{feff}", "9G"]);
    let words = Vec::from_iter(words.map(str::as_bytes));
    let samples = SAMPLES.map(|it| it.as_bytes().to_vec()).to_vec();
    fuzzing::run(Target { name: "sieve", samples, words: &words, longest: 1 << 10 }, |text| {
        check(&with_extensions(&String::from_utf8_lossy(text)), MESSAGE.as_bytes())
    });
}

#[test]
fn whatever_a_message_is_it_is_decided() {
    let words: [&[u8]; 7] = [
        b"Content-Type: multipart/mixed; boundary=a\r\n\r\n--a\r\n\r\nnoon\r\n--a--",
        b"Content-Type: message/rfc822\r\n",
        b"Date: Thu, 31 Dec 9999 23:59:60 -9959\r\n",
        b"=?utf-8?Q?=C3=0A?=",
        b"To: a:;, \"\\\xff\"@[",
        b"References: <a>",
        b"\r\n ",
    ];
    let scripts = SAMPLES.map(with_extensions);
    let target = Target {
        name: "sieve-message",
        samples: vec![MESSAGE.into()],
        words: &words,
        longest: 1 << 10,
    };
    fuzzing::run(target, |message| fuzzing::all(&scripts.each_ref().map(|it| check(it, message))));
}
