//! Conversations with the three listeners, against a store of a few fixed entries.

use std::io::{self, ErrorKind};
use std::net::IpAddr;

use base64::prelude::*;
use dag_types::MailboxId;
use tokio::io::AsyncWriteExt as _;

use super::Protocol;
use super::logins::Client;
use super::store::{Entry, Mailbox, NotStored, Queued, Store, Unavailable};
use super::wire::{REQUEST_BYTES_MAX, Wire};

pub const HELLO: &str = "VERSION\t1\t0\nCPID\t7\n";

/// Has the user `ann@x` with the password `secret`, who may log in from 192.0.2.1 and has 1,000 free bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fixed {
    Up,
    Down,
}

impl Store for Fixed {
    async fn log_in(&self, message: &[u8], client: Client) -> Result<Option<String>, Unavailable> {
        let is_right =
            message == b"\0ann@x\0secret" && client.address == IpAddr::from([192, 0, 2, 1]);
        (*self == Self::Up).then(|| is_right.then(|| "ann@x".into())).ok_or(Unavailable)
    }

    async fn upholds_login(&self, user: &str, _: Client) -> Result<bool, Unavailable> {
        (*self == Self::Up).then_some(user == "ann@x").ok_or(Unavailable)
    }

    async fn may_name_any_author(&self, user: &str) -> Result<bool, Unavailable> {
        (*self == Self::Up).then_some(user == "app@x").ok_or(Unavailable)
    }

    async fn exceeded_limit(
        &self,
        _: &str,
        recipients: u32,
    ) -> Result<Option<String>, Unavailable> {
        Ok((recipients > 10).then(|| "Too many".into()))
    }

    async fn signature(&self, _: &str, _: bytes::Bytes) -> Result<Option<String>, Unavailable> {
        Ok(None)
    }

    async fn resolve(&self, key: &str) -> Result<Entry, Unavailable> {
        let list = |all: &str| all.split_whitespace().map(String::from).collect();
        let (has_mailbox, forwards) = match key {
            "ann@x" => (true, ""),
            "alias@x" => (false, "ann@x"),
            "away@x" => (true, "bob@y"),
            "team@x" => (true, "team@x ann@x"),
            _ => (false, ""),
        };
        let entry = Entry {
            is_hosted: key == "x" || key.ends_with("@x"),
            is_deliverable: has_mailbox,
            mailbox: has_mailbox.then(|| Mailbox { id: MailboxId::NIL, address: key.into() }),
            forwards: list(forwards),
            owners: list(if has_mailbox { key } else { forwards }),
        };
        (*self == Self::Up).then_some(entry).ok_or(Unavailable)
    }

    async fn admit(&self, _: &Mailbox, bytes: u64) -> Result<bool, Unavailable> {
        Ok(bytes <= 1_000)
    }

    async fn shadow(&self, _: Queued) -> Result<(), NotStored> {
        Err(NotStored::Unavailable)
    }

    fn is_spam(&self, _: &[u8]) -> bool {
        false
    }

    fn count(&self, _: &'static str, _: &'static str) {}
}

/// Returns what the listener wrote, and how it ended.
pub async fn converse(protocol: Protocol, store: Fixed, input: &[u8]) -> (String, io::Result<()>) {
    let mut output = Vec::new();
    let mut wire = Wire::new(tokio::io::join(input, &mut output));
    let result = protocol.serve(&mut wire, &store).await;
    drop(wire);
    (String::from_utf8(output).expect("responses are text"), result)
}

pub fn auth(mechanism: &str, client: &str, response: &str) -> String {
    let response = BASE64_STANDARD.encode(response);
    format!("AUTH\t1\t{mechanism}\tservice=smtp\tnologin\trip={client}\tsecured\tresp={response}\n")
}

pub fn cont(response: &str) -> String {
    format!("CONT\t1\t{}\n", BASE64_STANDARD.encode(response))
}

pub fn netstring(text: &str) -> String {
    format!("{}:{text},", text.len())
}

pub fn policy(recipient: &str, size: &str) -> String {
    format!("request=smtpd_access_policy\nsender=z@y\nrecipient={recipient}\nsize={size}\n\n")
}

#[tokio::test]
async fn a_login_is_accepted_rejected_or_cut_off() {
    let here = "192.0.2.1";
    let right = auth("PLAIN", here, "\0ann@x\0secret");
    for (requests, replies) in [
        (right.clone(), "OK"),
        (right.replace('\n', "\r\n"), "OK"),
        (auth("plain", "::ffff:192.0.2.1", "") + &cont("\0ann@x\0secret"), "CONT OK"),
        (auth("LOGIN", here, "") + &cont("ann@x") + &cont("secret"), "CONT CONT OK"),
        (auth("LOGIN", here, "ann@x") + &cont("secret"), "CONT OK"),
        (auth("LOGIN", here, "bob@x") + &right, "CONT OK"),
        (auth("LOGIN", here, "ann@x") + &cont(""), "CONT FAIL"),
        (auth("PLAIN", here, "\0ann@x\0wrong") + &right, "FAIL OK"),
        (auth("PLAIN", "unknown", "\0ann@x\0secret"), "FAIL"),
        (right.replace("\trip=192.0.2.1", "").replace('\n', "\trip=192.0.2.1\n"), "FAIL"),
        (right.replace("resp=", "resp=!"), "FAIL"),
        (right.replace("PLAIN", "EXTERNAL"), "FAIL"),
    ] {
        let input = format!("{HELLO}{requests}");
        let (output, result) = converse(Protocol::Sasl, Fixed::Up, input.as_bytes()).await;
        let lines = output.split_once("DONE\n").unwrap().1.lines();
        let found: Vec<&str> = lines.filter_map(|it| it.split('\t').next()).collect();
        assert_eq!((found.join(" "), result.is_ok()), (replies.into(), true), "{requests}");
    }
    let input = format!("{HELLO}{right}{right}");
    assert!(converse(Protocol::Sasl, Fixed::Down, input.as_bytes()).await.0.ends_with("DONE\n"));
}

#[tokio::test]
async fn each_map_responds_for_its_own_kind_of_key() {
    for (request, response) in [
        ("domain x", "OK hosted"),
        ("domain y", "NOTFOUND "),
        ("domain ann@x", "NOTFOUND "),
        ("recipient ann@x", "OK deliverable"),
        ("recipient bob@x", "NOTFOUND "),
        ("recipient x", "NOTFOUND "),
        ("recipient", "NOTFOUND "),
        ("forward ann@x", "NOTFOUND "),
        ("forward team@x", "OK team@x, ann@x"),
        ("sender alias@x", "OK ann@x"),
    ] {
        let input = netstring(request).repeat(2);
        let (output, _) = converse(Protocol::Socketmap, Fixed::Up, input.as_bytes()).await;
        assert_eq!(output, netstring(response).repeat(2), "{request}");
    }
    for request in ["domain y", "recipient bob@x", "forward bob@x", "sender bob@x", "other x"] {
        let input = netstring(request);
        let (output, _) = converse(Protocol::Socketmap, Fixed::Down, input.as_bytes()).await;
        assert!(
            output.contains(if request == "other x" { ":PERM " } else { ":TEMP " }),
            "{output}"
        );
    }
}

#[tokio::test]
async fn only_mail_for_one_full_mailbox_is_rejected() {
    for (store, recipient, size, action) in [
        (Fixed::Up, "ann@x", "800", "DUNNO"),
        (Fixed::Up, "ann@x", "801", "552 "),
        (Fixed::Up, "ann@x", "18446744073709551615", "552 "),
        (Fixed::Up, "ann@x", "", "DUNNO"),
        (Fixed::Up, "alias@x", "5000", "552 "),
        (Fixed::Up, "away@x", "5000", "DUNNO"),
        (Fixed::Up, "team@x", "5000", "DUNNO"),
        (Fixed::Up, "bob@x", "5000", "DUNNO"),
        (Fixed::Up, "", "5000", "DUNNO"),
        (Fixed::Down, "ann@x", "5000", "DUNNO"),
    ] {
        for input in [policy(recipient, size), policy(recipient, size).replace('\n', "\r\n")] {
            let (output, _) = converse(Protocol::Policy, store, input.as_bytes()).await;
            assert!(output.starts_with(&format!("action={action}")), "{input}: {output}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn long_slow_and_idle_clients_are_disconnected() {
    for protocol in Protocol::ALL {
        let long = vec![b'1'; REQUEST_BYTES_MAX + 1];
        let (_, result) = converse(protocol, Fixed::Up, &long).await;
        assert_eq!(result.unwrap_err().kind(), ErrorKind::InvalidData, "{protocol:?}");
        for (sent, expected) in [("", Ok(())), ("9", Err(ErrorKind::TimedOut))] {
            let (mut client, server) = tokio::io::duplex(1_024);
            client.write_all(sent.as_bytes()).await.unwrap();
            let result = protocol.serve(&mut Wire::new(server), &Fixed::Up).await;
            assert_eq!(result.map_err(|it| it.kind()), expected, "{protocol:?}");
        }
    }
    let (mut deaf, server) = tokio::io::duplex(12);
    deaf.write_all(netstring("domain y").as_bytes()).await.unwrap();
    let result = Protocol::Socketmap.serve(&mut Wire::new(server), &Fixed::Down).await;
    assert_eq!(result.unwrap_err().kind(), ErrorKind::TimedOut);
}

#[tokio::test]
async fn a_login_is_checked_for_each_message_and_unknown_is_temporary() {
    for (user, store, expected) in [
        ("ann@x", Fixed::Up, "action=DUNNO"),
        ("bob@x", Fixed::Up, "action=530 "),
        ("ann@x", Fixed::Down, "action=451 "),
        ("", Fixed::Down, "action=DUNNO"),
    ] {
        let input = format!("sasl_username={user}\ninstance=1\nprotocol_state=RCPT\n");
        let input = (input + &policy("zoe@y", "0")).repeat(2);
        let (output, _) = converse(Protocol::Policy, store, input.as_bytes()).await;
        assert_eq!(output.matches(expected).count(), 2, "{user}: {output}");
    }
}
