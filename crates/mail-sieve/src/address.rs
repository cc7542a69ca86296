//! Addresses in arguments, and their parts (RFC 5228 2.7.4, RFC 5233).

use alloc::format;
use alloc::string::String;

use mail_mime::address::{self, Address, Mailbox};
use mail_mime::compose::with_ascii_domain;

use crate::script::Command;

/// The one address of a text such as `Ann <ann@example.org>`, if mail can be sent to it.
pub(crate) fn single(text: &str) -> Option<Mailbox> {
    let mut all = address::parse(text.as_bytes());
    let (Some(Address::Mailbox(mailbox)), None) = (all.next(), all.next()) else { return None };
    let is_plain = |it: &u8| !b" \"<>@".contains(it) || text.contains('"');
    let is_valid = !mailbox.local.is_empty()
        && mailbox.local.iter().all(|it| !it.is_ascii_control() && is_plain(it))
        && is_domain(&mailbox.domain)
        && mailbox.address().len() <= 254;
    is_valid.then_some(mailbox)
}

fn is_domain(text: &[u8]) -> bool {
    let is_allowed = |it: &u8| it.is_ascii_alphanumeric() || b"-._[]:".contains(it) || *it >= 0x80;
    text.iter().all(is_allowed) && text.split(|it| *it == b'.').all(|label| !label.is_empty())
}

/// An address of the envelope, without its source route (RFC 5228 5.4).
pub(crate) fn path(mut text: &str) -> Option<Mailbox> {
    if text.starts_with('@') {
        let (route, rest) = text.split_once(':')?;
        let is_hop = |it: &str| it.strip_prefix('@').is_some_and(|it| is_domain(it.as_bytes()));
        text = route.split(',').all(is_hop).then_some(rest)?;
    }
    single(text).filter(|_| !text.starts_with('<') && !text.ends_with('>'))
}

/// The address as SMTP needs it, which allows square brackets only within quotes (RFC 5321 4.1.2).
pub(crate) fn written(mailbox: &Mailbox) -> String {
    let address = mailbox.address();
    match address.rsplit_once('@') {
        Some((local, domain)) if local.contains(['[', ']']) && !local.starts_with('"') => {
            format!("\"{local}\"@{domain}")
        }
        _ => address,
    }
}

pub(crate) fn is_same(one: &str, other: &str) -> bool {
    key(one) == key(other)
}

/// The same for all spellings of an address.
pub(crate) fn key(address: &str) -> String {
    with_ascii_domain(address).to_lowercase()
}

/// The part that a test's tags select. None if the address does not have it.
pub(crate) fn part(command: &Command, mailbox: &Mailbox, delimiters: &str) -> Option<String> {
    let local = String::from_utf8_lossy(&mailbox.local);
    let split = local.split_once(|it| delimiters.contains(it)).filter(|(user, _)| !user.is_empty());
    if command.has("localpart") {
        Some(local.as_ref().into())
    } else if command.has("domain") {
        Some(String::from_utf8_lossy(&mailbox.domain).into())
    } else if command.has("user") {
        Some(split.map_or(&*local, |(user, _)| user).into())
    } else if command.has("detail") {
        split.map(|(_, detail)| detail.into())
    } else {
        Some(written(mailbox))
    }
}

pub(crate) fn wants_all(command: &Command) -> bool {
    !["localpart", "domain", "user", "detail"].iter().any(|it| command.has(it))
}
