//! Checks the `From` and `Sender` of a user's message, by the table with which Postfix checks the envelope.

use std::collections::BTreeSet;

use mail_mime::address::Address;
use mail_mime::compose::with_ascii_domain;
use mail_mime::fields::{self, RawField};

use super::domains::canonical;
use super::store::{Entry, Store, Unavailable};
use crate::dkim;

/// Each address costs a lookup.
const ADDRESSES_MAX: usize = 16;
/// Includes the wide and the small form.
const AT_SIGNS: [char; 3] = ['@', '\u{ff20}', '\u{fe6b}'];
const RIGHT_TO_LEFT_OVERRIDE: char = '\u{202e}';

/// Returns why the user may not send the message. The text has at most one address.
pub async fn objection(
    user: &str,
    message: &[u8],
    store: &impl Store,
) -> Result<Option<String>, Unavailable> {
    let named = |name| Vec::from_iter(fields::all(message).filter(|it| it.is(name)).take(2));
    let mut found = match (&named("From")[..], &named("Sender")[..]) {
        ([], _) => Some("The message has no From field".into()),
        ([from], []) => of_field(user, "From", *from, store).await?,
        ([from], [sender]) => match of_field(user, "From", *from, store).await? {
            None => of_field(user, "Sender", *sender, store).await?,
            found => found,
        },
        _ => Some("The message has more than one From or Sender field".into()),
    };
    if found.is_some() && store.may_name_any_author(user).await? {
        found = None;
    }
    Ok(found)
}

/// The author for whose domain a message without an objection is signed. An account that may name any author gets no
/// signature of another customer's domain.
pub async fn to_sign_for(
    user: &str,
    message: &[u8],
    store: &impl Store,
) -> Result<Option<String>, Unavailable> {
    let Some(author) = dkim::author(message).filter(|_| !user.is_empty()) else { return Ok(None) };
    let domain = |address: &str| canonical(address.rsplit('@').next().unwrap_or_default());
    let may_use = domain(&author) == domain(user) || is_owner(user, &store.resolve(&author).await?);
    Ok(may_use.then_some(author))
}

fn is_owner(user: &str, entry: &Entry) -> bool {
    entry.owners.iter().any(|owner| owner.to_lowercase() == user.to_lowercase())
}

async fn of_field(
    user: &str,
    name: &str,
    field: RawField<'_>,
    store: &impl Store,
) -> Result<Option<String>, Unavailable> {
    let mut authors = Vec::new();
    for address in field.addresses().take(ADDRESSES_MAX + 1) {
        match address {
            Address::Mailbox(it) if !it.domain.is_empty() => authors.push(it.address()),
            _ => {
                return Ok(Some(format!(
                    "The {name} field has a group or an incomplete address; put a name with a \
                     comma or a colon in quotes"
                )));
            }
        }
    }
    let raw = String::from_utf8_lossy(&field.unfolded()).into_owned();
    let text = field.text();
    if authors.is_empty() || text.contains(RIGHT_TO_LEFT_OVERRIDE) {
        return Ok(Some(format!("The {name} field has no address, or reverses its text")));
    } else if text.matches(AT_SIGNS).count() > ADDRESSES_MAX {
        return Ok(Some(format!("The {name} field has more than {ADDRESSES_MAX} addresses")));
    }
    // Each mail program finds other addresses in a name that has an at sign outside of quotes and comments.
    let is_repetition =
        raw.replace([' ', '\t'], "").eq_ignore_ascii_case(&format!("{0}<{0}>", authors[0]));
    if without_comments(&raw, true).matches('@').count() > authors.len() && !is_repetition {
        return Ok(Some(format!("The {name} field is ambiguous; put a name with an @ in quotes")));
    }
    let mut all = BTreeSet::from_iter(authors.iter().cloned());
    for view in [without_comments(&text, false), text] {
        all.extend(mentions(&view, &authors));
    }
    for address in all {
        let entry = store.resolve(&address).await?;
        if !is_owner(user, &entry) && (entry.is_hosted || authors.contains(&address)) {
            let address = with_ascii_domain(&address);
            return Ok(Some(format!("You may not use {address:.254} in the {name} field")));
        }
    }
    Ok(None)
}

/// The text outside of comments, and if `drops_quoted` also outside of quotes (RFC 5322 3.2).
fn without_comments(text: &str, drops_quoted: bool) -> String {
    let (mut kept, mut letters) = (String::new(), text.chars());
    let (mut depth, mut is_quoted) = (0_usize, false);
    while let Some(mut letter) = letters.next() {
        match letter {
            '\\' => letter = letters.next().unwrap_or(' '),
            '"' if depth == 0 => is_quoted = !is_quoted,
            '(' if !is_quoted => depth += 1,
            ')' if depth > 0 => {
                depth -= 1;
                continue;
            }
            _ => {}
        }
        kept.extend((depth == 0 && !(is_quoted && drops_quoted)).then_some(letter));
    }
    kept
}

/// What a reader could take for further addresses in names and comments.
fn mentions(text: &str, authors: &[String]) -> Vec<String> {
    let mut text = text.replace(is_invisible, "").replace(AT_SIGNS, "@");
    for author in authors.iter().map(|it| it.replace(is_invisible, "")) {
        text = if text.trim() == author {
            String::new()
        } else {
            text.replace(&format!("<{author}>"), " ")
        };
    }
    let parts = Vec::from_iter(text.split('@'));
    let mut found = Vec::new();
    for [before, after] in parts.array_windows() {
        // Some scripts put no space between a word and an address.
        let is_ascii = before.ends_with(|it: char| it.is_ascii());
        let is_local = |it: char| {
            (it.is_alphanumeric() && (it.is_ascii() || !is_ascii || it < '\u{2e80}'))
                || ".+-_'".contains(it)
        };
        let local = before[before.trim_end_matches(is_local).len()..].trim_start_matches('\'');
        let domain = after.split(|it: char| !it.is_alphanumeric() && !".-".contains(it)).next();
        let ascii = domain.and_then(|it| it.split(|it: char| !it.is_ascii()).next());
        for domain in domain.into_iter().chain(ascii.filter(|it| it.contains('.'))) {
            found.push(format!("{local}@{}", domain.trim_end_matches(['.', '-'])));
        }
    }
    found.retain(|it| !it.starts_with('@') && !it.ends_with('@'));
    found
}

/// Quotes, and the characters that format text without appearing in it.
fn is_invisible(letter: char) -> bool {
    matches!(letter, '"' | '\\' | '\u{ad}' | '\u{feff}')
        || matches!(letter, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::super::protocol_test::Fixed;
    use super::*;

    #[tokio::test]
    async fn a_user_names_only_addresses_that_are_theirs() {
        let many = format!("From: {}ceo@x", "ann@x, ".repeat(40));
        for (header, expected) in [
            ("From: Ann <ann@x>", ""),
            ("from : \"alias@x\"\r\n <ann@x>, alias@x\r\nSender: ann@x", ""),
            ("From: \"Ann (once ann@y)\" <ann@x>", ""),
            ("From: ceo@x", "ceo@x in the From"),
            ("From: bank@y", "bank@y in the From"),
            ("From: ann@x, ceo@x", "ceo@x in the From"),
            ("From: ann@x\r\nSender: ceo@x", "ceo@x in the Sender"),
            ("From: \"ceo@x\" <ann@x>", "ceo@x in the From"),
            ("From: =?utf-8?q?ceo=40x?= <ann@x>", "ceo@x in the From"),
            ("From: ann@x (ceo@x)", "ceo@x in the From"),
            ("From: <ann@x> <ceo@x>", "From field"),
            ("From: ann@x\r\nFROM: ann@x", "more than one"),
            ("From: staff: ann@x;", "a group"),
            ("From: ann", "incomplete"),
            ("From:", "no address"),
            (&many, "more than 16"),
            ("From: ann@x <ann@x>", ""),
            ("From: ann@x (Ann)", ""),
            ("From: \"ann\"@x", ""),
            ("From: \"Support @ x\" <ann@x>", ""),
            ("From: \"Ann|ann@x, \u{5c71}\u{7530}ann@x, 'ann@x'\" <ann@x>", ""),
            ("From: \"joann@x\" <ann@x>", "joann@x"),
            ("From: \"ceo\"@x <ann@x>", "ambiguous"),
            ("From: ceo @x <ann@x>", "ambiguous"),
            ("From: ceo(a)@(b)x <ann@x>", "ambiguous"),
            ("From: bank@y <ann@x>", "ambiguous"),
            ("From: sales/ann@x <ann@x>", "ambiguous"),
            ("From: \"ceo\\@x\" <ann@x>", "ceo@x"),
            ("From: \"ceo@\"\"x\" <ann@x>", "ceo@x"),
            ("From: \"\u{201c}ceo@x\u{201d}\" <ann@x>", "ceo@x"),
            ("From: \"ceo\u{ff20}\u{200e}x-\" <ann@x>", "ceo@x"),
            ("From: \"\u{202e}x@oec\" <ann@x>", "reverses"),
            ("To: ann@x", "no From"),
        ] {
            let message = format!("{header}\r\n\r\nFrom: ann@x\r\n");
            let found = objection("Ann@x", message.as_bytes(), &Fixed::Up).await.unwrap();
            assert_eq!(found.is_none(), expected.is_empty(), "{header}: {found:?}");
            assert!(found.as_ref().is_none_or(|it| it.contains(expected)), "{header}: {found:?}");
            assert_eq!(objection("app@x", message.as_bytes(), &Fixed::Up).await.unwrap(), None);
            assert!(objection("ann@x", message.as_bytes(), &Fixed::Down).await.is_err());
        }
    }
}
