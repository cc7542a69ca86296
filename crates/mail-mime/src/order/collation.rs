//! What SORT and THREAD compare (RFC 5256 2).

use dag_api::mailbox::v1::SortKey;
use unicode_normalization::UnicodeNormalization as _;

use crate::address::Address;
use crate::{decode_text, fields};

/// Of a text only so many characters count.
const CHARACTERS: usize = 200;

/// A subject without what replies and forwards add to it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// In the form that is compared.
    pub base: String,
    /// Whether anything marked the message as a reply or a forward.
    pub is_reply: bool,
}

/// A text in the form that `i;unicode-casemap` compares (RFC 5051 2).
fn key(text: &str) -> String {
    if text.is_ascii() {
        return text[..text.len().min(CHARACTERS)].to_ascii_uppercase();
    }
    let upper = |letter: char| match letter.to_uppercase() {
        mut one if one.len() == 1 => one.next().unwrap_or(letter),
        _ => letter,
    };
    text.chars().map(upper).nfkd().take(CHARACTERS).collect()
}

/// RFC 5256 2.2: the arrival stands in for a date that cannot be read.
pub fn sent_date(arrival: i64, header: &[u8]) -> i64 {
    let sent = fields::first(header, "Date").and_then(|field| field.date());
    sent.map_or(arrival, |sent| sent.to_timestamp())
}

/// The header field that a key is taken from, if any.
pub fn field_of(key: SortKey) -> Option<&'static str> {
    match key {
        SortKey::Unspecified | SortKey::Arrival | SortKey::Size => None,
        SortKey::Cc => Some("Cc"),
        SortKey::Date => Some("Date"),
        SortKey::From | SortKey::DisplayFrom => Some("From"),
        SortKey::Subject => Some("Subject"),
        SortKey::To | SortKey::DisplayTo => Some("To"),
    }
}

/// What is compared for a key that is taken from an address field.
pub fn address_key(by: SortKey, header: &[u8]) -> String {
    key(&first_address(by, header))
}

fn first_address(by: SortKey, header: &[u8]) -> String {
    let field = field_of(by).and_then(|name| fields::first(header, name));
    match field.unwrap_or_default().addresses().next() {
        Some(Address::Mailbox(it)) if matches!(by, SortKey::DisplayFrom | SortKey::DisplayTo) => {
            let name = it.display_name();
            if name.is_empty() { it.address() } else { name }
        }
        Some(Address::Mailbox(it)) => String::from_utf8_lossy(&it.local).into_owned(),
        Some(Address::GroupStart(name)) => decode_text(&name),
        Some(Address::GroupEnd) | None => String::new(),
    }
}

/// RFC 5256 2.1.
pub fn subject(header: &[u8]) -> Subject {
    fn behind_tag(text: &str) -> Option<&str> {
        let inner = text.strip_prefix('[')?;
        Some(inner[inner.find(['[', ']'])?..].strip_prefix(']')?.trim_start())
    }
    fn behind_reply(text: &str) -> Option<&str> {
        let rest =
            ["RE", "FWD", "FW"].iter().find_map(|word| text.strip_prefix(word))?.trim_start();
        behind_tag(rest).unwrap_or(rest).strip_prefix(':')
    }
    let text = fields::first(header, "Subject").unwrap_or_default().text().to_ascii_uppercase();
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let (mut base, mut is_reply) = (text.as_str(), false);
    loop {
        if let Some(rest) = base.strip_suffix("(FWD)").or_else(|| behind_reply(base)) {
            (base, is_reply) = (rest.trim(), true);
        } else if let Some(rest) = behind_tag(base).filter(|rest| !rest.is_empty()) {
            base = rest;
        } else if let Some(rest) = base.strip_prefix("[FWD:").and_then(|it| it.strip_suffix(']')) {
            (base, is_reply) = (rest.trim(), true);
        } else {
            return Subject { base: key(base), is_reply };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 5256 2.1, and section 3 on what counts as a reply.
    #[test]
    fn replies_and_forwards_have_the_subject_of_the_first_mail() {
        for (text, base, is_reply) in [
            ("Re: [list] Fwd[2]: a (fwd)", "A", true),
            ("[Fwd: Re: a]", "A", true),
            ("[list]  a\r\n\tb", "A B", false),
            ("=?utf-8?q?Re:_a?=", "A", true),
            ("[a]", "[A]", false),
            ("Read: a", "READ: A", false),
            ("Re:", "", true),
        ] {
            let found = subject(format!("Subject: {text}\r\n").as_bytes());
            assert_eq!(found, Subject { base: base.into(), is_reply }, "{text}");
        }
    }

    /// RFC 5051 2.
    #[test]
    fn letters_sort_with_their_base_letters_in_any_case_and_form() {
        assert_eq!(key("\u{e4}"), key("A\u{308}"));
        assert!(["a", "Ärger", "b", "_"].map(key).is_sorted());
    }

    /// RFC 5256 3 sorts by the local part, RFC 5957 3 by the display name or else the address.
    #[test]
    fn addresses_sort_by_their_first_mailbox() {
        for (field, from, displayed) in [
            ("Zoe <ann@b>, c@d", "ann", "Zoe"),
            ("=?utf-8?q?J=C3=B6rg?= <j@b>", "j", "Jörg"),
            ("\"a.b\"@c", "a.b", "a.b@c"),
            ("root", "root", "root"),
            ("team: a@b;", "team", "team"),
            ("", "", ""),
        ] {
            let header = format!("From: {field}\r\n");
            assert_eq!(first_address(SortKey::From, header.as_bytes()), from);
            assert_eq!(first_address(SortKey::DisplayFrom, header.as_bytes()), displayed);
        }
    }
}
