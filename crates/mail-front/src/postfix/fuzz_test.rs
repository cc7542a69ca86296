//! Whole connections with any bytes: the responses stay well-formed, and an outage rejects nothing.

use base64::prelude::*;

use super::protocol_test::{Fixed, HELLO, auth, cont, converse, netstring, policy};
use super::{Protocol, socketmap};

/// Passes each input to `check`, with the output while the store is up and while it is down.
fn fuzz(protocol: Protocol, samples: &[String], check: impl Fn(&str, &str, &str)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let words = samples.iter().flat_map(|it| it.split_inclusive(['\t', '\n', ' ', '=', ':', ',']));
    let words: Vec<&[u8]> = words.map(str::as_bytes).collect();
    let samples = samples.iter().map(|it| it.clone().into_bytes()).collect();
    let target = fuzzing::Target { name: protocol.label(), samples, words: &words, longest: 600 };
    fuzzing::run(target, |input| {
        let (up, result) = runtime.block_on(converse(protocol, Fixed::Up, input));
        let (down, _) = runtime.block_on(converse(protocol, Fixed::Down, input));
        check(&String::from_utf8_lossy(input), &up, &down);
        fuzzing::answer(&(up, result))
    });
}

#[test]
fn no_bytes_log_in_without_the_password() {
    let plain = auth("PLAIN", "192.0.2.1", "\0ann@x\0secret");
    let login = auth("LOGIN", "192.0.2.1", "") + &cont("ann@x") + &cont("secret");
    let samples = [plain, login, auth("PLAIN", "fe80::1%eth0", "") + &cont("a\0b\0c")];
    let passwords = ["\0ann@x\0secret", "secret"].map(|it| BASE64_STANDARD.encode(it));
    fuzz(Protocol::Sasl, &samples.map(|it| format!("{HELLO}{it}")), |input, up, down| {
        for reply in up.split_once("DONE\n").unwrap().1.lines() {
            match reply.split('\t').collect::<Vec<_>>()[..] {
                ["OK", _, "user=ann@x"] => assert!(passwords.iter().any(|it| input.contains(it))),
                ["CONT" | "FAIL", id, _] => assert!(id.parse::<u32>().is_ok()),
                _ => panic!("malformed reply {reply:?}"),
            }
        }
        assert!(!down.contains("OK\t") && !down.contains("password"), "{down}");
    });
}

#[test]
fn any_bytes_get_netstrings_or_end_the_connection() {
    let requests = ["domain x", "recipient ann@x", "forward team@x", "sender alias@x"];
    let samples = [requests.map(netstring).concat(), netstring("recipient \"a b\"+ä@x")];
    fuzz(Protocol::Socketmap, &samples, |_, up, down| {
        let mut rest = up.as_bytes();
        while !rest.is_empty() {
            rest = &rest[socketmap::netstring(rest).unwrap().unwrap().end..];
        }
        // A request that the store can answer must not be denied without it.
        assert!(down.matches(":TEMP ").count() >= up.matches(":OK ").count(), "{up} {down}");
        assert!(!down.contains(":OK "), "{down}");
    });
}

#[test]
fn any_bytes_get_actions_or_end_the_connection() {
    let samples = [policy("ann@x", "900") + &policy("team@x", "0"), policy("alias@x", "1")];
    fuzz(Protocol::Policy, &samples, |_, up, down| {
        for response in up.split_terminator("\n\n") {
            assert!(["action=DUNNO", "action=552 5.2.2 The mailbox is full"].contains(&response));
        }
        assert_eq!(down, "action=DUNNO\n\n".repeat(up.matches("action=").count()));
    });
}
