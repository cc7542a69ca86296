//! Lines of a passwd file with every scheme, mutated.

use crate::passwd::{Line, content, is_harmless, is_name};
use crate::password_test::HASHES;

mod fuzz {
    use super::*;

    #[test]
    fn a_line_is_understood_or_rejected_with_a_printable_reason() {
        let lines = HASHES.iter().map(|it| format!("ann:{it}::::::allow_nets=::1,local user=x"));
        let target = fuzzing::Target {
            name: "passwd-line",
            samples: lines.map(Vec::from).collect(),
            words: &[b":", b"$", b"{", b"}", b".HEX", b"rounds=", b",r=", b" nologin", b"\xc3\xa4"],
            longest: 300,
        };
        fuzzing::run(target, |bytes| {
            let text = String::from_utf8_lossy(bytes);
            let problem = match Line::parse(content(&text).unwrap_or(""), is_harmless) {
                Ok(line) => {
                    assert!(is_name(line.name));
                    String::new()
                }
                Err(problem) => problem,
            };
            assert!(!problem.contains(char::is_control), "{problem:?}");
            fuzzing::answer(&problem.len())
        });
    }
}
