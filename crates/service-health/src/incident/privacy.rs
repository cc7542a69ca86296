//! Finds what a public text should not contain.

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::net::{IpAddr, SocketAddr};

/// The mail addresses, IP addresses and internal `names` in a text, each once. A name counts as a whole word, in
/// any case. What `public` lists is left out.
pub fn private_words(text: &str, names: &[String], public: &[String]) -> Vec<String> {
    let is_in_word = |letter: char| letter.is_alphanumeric() || ".:@-_+".contains(letter);
    let words = text.split(|letter| !is_in_word(letter)).map(|it| it.trim_end_matches(['.', ':']));
    let mut found: Vec<String> = words.filter_map(address_in).map(str::to_string).collect();
    let lowered = text.to_lowercase();
    found.extend(names.iter().filter(|it| has_word(&lowered, &it.to_lowercase())).cloned());
    found.retain(|word| public.iter().all(|it| it.trim().to_lowercase() != word.to_lowercase()));
    found.sort();
    found.dedup();
    found
}

/// A label may precede it, as in `IP:192.0.2.1`.
fn address_in(word: &str) -> Option<&str> {
    let after_labels = word.match_indices([':', '-', '_', '+']).map(|(at, _)| &word[at + 1..]);
    core::iter::once(word).chain(after_labels).find(|it| is_address(it))
}

fn is_address(word: &str) -> bool {
    let is_mail = |(local, domain): (&str, &str)| !local.is_empty() && domain.contains('.');
    word.split_once('@').is_some_and(is_mail)
        || word.parse::<IpAddr>().is_ok()
        || word.parse::<SocketAddr>().is_ok()
}

fn has_word(text: &str, word: &str) -> bool {
    let stands_alone = |at: usize| {
        !text[..at].ends_with(char::is_alphanumeric)
            && !text[at + word.len()..].starts_with(char::is_alphanumeric)
    };
    !word.is_empty() && text.match_indices(word).any(|(at, _)| stands_alone(at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_addresses_are_found_as_whole_words() {
        let names = ["alpha", "DB1", "n1", ""].map(String::from);
        for (text, expected) in [
            ("Site ALPHA lost power; db1's copy is on n1.", &["DB1", "alpha", "n1"][..]),
            ("Ask <ann@example.org>, or help@example.org.", &["ann@example.org"]),
            ("At 192.0.2.1:7403, or [2001:db8::1].", &["192.0.2.1:7403", "2001:db8::1"]),
            ("IP:192.0.2.1 and v6:2001:db8::1", &["192.0.2.1", "2001:db8::1"]),
            ("The alphabet, DB10 and @status at 09:41:05, version 1.2.3.", &[]),
        ] {
            assert_eq!(
                private_words(text, &names, &["Help@example.org".into()]),
                expected,
                "{text}"
            );
        }
    }
}
