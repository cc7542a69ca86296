//! Malformed tokens and messages, and arbitrary sequences of requests, restarts and clock changes.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString as _};
use alloc::vec;
use alloc::vec::Vec;
use core::net::IpAddr;

use fuzzing::{Target, all, answer, kind};
use prost::Message as _;

use crate::ledger::{Action, GRACE, Ledger};
use crate::message::{REQUEST_MAX, Request, Response, Welcome, frame, frame_length};
use crate::samples::{NOW, VALIDITY, claim, confirmation, ledger, terms, token};
use crate::token::{Token, encode};

#[test]
fn a_text_is_the_original_token_or_none() {
    let samples = vec![token().to_string().into_bytes()];
    let words: [&[u8]; 5] = [b"hf1-", b"hf2-", b"\r\n", b"\xef\xbb\xbf", "…".as_bytes()];
    fuzzing::run(Target { name: "token-text", samples, words: &words, longest: 5000 }, |input| {
        let parsed = String::from_utf8_lossy(input).parse::<Token>();
        assert!(parsed.iter().all(|parsed| *parsed == token()));
        parsed.map_or_else(|error| kind(&error), |_| 0)
    });
}

#[test]
fn any_content_with_a_valid_checksum_is_rejected_or_printed_again() {
    let samples = vec![token().to_bytes()];
    fuzzing::run(Target { name: "token-content", samples, words: &[], longest: 300 }, |input| {
        let Ok(parsed) = encode(input).parse::<Token>() else { return 0 };
        assert_eq!(parsed.to_string().parse(), Ok(parsed.clone()));
        assert!(!parsed.name.contains('/') && parsed.endpoint().port() >= 7400);
        all(&[kind(&parsed.kind), kind(&parsed.purpose), kind(&parsed.address)])
    });
}

#[test]
fn a_request_without_the_secret_of_its_address_gets_nothing() {
    let samples = [claim(2, 7), claim(3, 7), confirmation(2, 7)].iter().map(frame).collect();
    fuzzing::run(Target { name: "enrol-request", samples, words: &[], longest: 2000 }, |input| {
        let Some((header, rest)) = input.split_first_chunk() else { return 0 };
        let Some(length) = frame_length(*header, REQUEST_MAX) else { return 1 };
        let body = &rest[..length.min(rest.len())];
        let mut changed = ledger();
        match changed.handle(body, [192, 0, 2, 2].into(), NOW) {
            Ok(action) => {
                assert_eq!(Request::decode(body).unwrap().secret, [2; 32]);
                assert!(matches!(action, Action::Welcome(given, _) if *given == terms()[1]));
                2
            }
            Err(denial) => {
                assert_eq!(changed, ledger());
                answer(&denial)
            }
        }
    });
}

#[test]
fn a_response_is_accepted_only_for_the_machine_of_the_token() {
    let text = || String::from("PEM");
    let welcome = Welcome {
        terms: terms().swap_remove(1),
        authority: text(),
        clients_authority: text(),
        node: text(),
        gateway: text(),
        operator: text(),
        mail: text(),
        ..Welcome::default()
    };
    assert!(welcome.answers(&token()));
    let samples = vec![Response { welcome: Some(welcome), ..Response::default() }.encode_to_vec()];
    let token = token();
    fuzzing::run(Target { name: "enrol-response", samples, words: &[], longest: 2000 }, |input| {
        let Ok(response) = Response::decode(input) else { return 0 };
        let Some(welcome) = &response.welcome else { return kind(&response.refusal()) };
        let is_accepted = welcome.answers(&token);
        assert!(!is_accepted || (welcome.terms.machine.name == "n2" && !welcome.node.is_empty()));
        all(&[is_accepted.into(), welcome.terms.layout.problems(None).len() as u64])
    });
}

/// Each step is four bytes: what happens, with which secret, from which address, and by which newcomer.
#[test]
fn in_any_order_of_events_a_secret_serves_one_newcomer_at_its_address_and_in_time() {
    let samples =
        vec![vec![0, 2, 2, 0, 3, 0, 0, 0, 1, 2, 2, 0, 2, 200, 0, 0, 4, 0, 0, 0, 0, 4, 1, 1]];
    fuzzing::run(Target { name: "enrol-exchange", samples, words: &[], longest: 160 }, |input| {
        let mut ledger = ledger();
        let mut now = NOW;
        let mut issued = vec![NOW; 4];
        let mut winners = BTreeMap::<u8, (u8, u64)>::new();
        let mut confirmed = Vec::new();
        for [event, secret, host, newcomer] in input.as_chunks().0.iter().copied() {
            let peer = IpAddr::from([192, 0, 2, host % 4]);
            let newcomer = newcomer % 2;
            match event % 5 {
                0 => {
                    let secret = secret % 8;
                    let action = ledger.handle(&claim(secret, newcomer).encode_to_vec(), peer, now);
                    let Ok(Action::Welcome(terms, _)) = action else { continue };
                    let expiry = issued[usize::from(secret)] + VALIDITY;
                    let (winner, since) = *winners.entry(secret).or_insert((newcomer, now));
                    assert!(winner == newcomer && terms.machine.ip() == peer);
                    assert!(since < expiry && now < expiry.max(since + GRACE));
                    assert!(!confirmed.contains(&secret));
                }
                1 => {
                    let secret = secret % 8;
                    let request = confirmation(secret, newcomer).encode_to_vec();
                    if ledger.handle(&request, peer, now).is_ok() {
                        assert_eq!(winners[&secret].0, newcomer);
                        confirmed.push(secret);
                    }
                }
                2 => now += u64::from(secret) * 5,
                3 => ledger = Ledger::decode(&ledger.encode_to_vec()[..]).unwrap(),
                _ => {
                    let reissue = Vec::from_iter((newcomer == 1).then(|| "n2".to_string()));
                    let secret = || {
                        issued.push(now);
                        [issued.len() as u8 - 1; 32]
                    };
                    ledger.invite(&terms(), &reissue, now, VALIDITY, secret).unwrap();
                }
            }
        }
        all(&[winners.len() as u64, confirmed.len().min(4) as u64, issued.len().min(9) as u64])
    });
}
