//! Names that people write in several ways and mean as one.
//!
//! macOS takes letters apart that others write as one, phones begin with a capital, and a domain is written in
//! its own letters or in those of DNS. Logs keep names as bytes, compared by rules that never change; so names
//! get their usual form here, before they are proposed. What was made under another form is still found by it.

use unicode_normalization::UnicodeNormalization as _;

/// The name of a folder with composed letters (RFC 5198, which RFC 9051 5.1 asks for).
pub fn folder(name: &str) -> String {
    name.nfc().collect()
}

/// The name of a folder in each form that it may be stored in: as it is written, composed, and decomposed.
pub fn folder_forms(name: &str) -> Vec<String> {
    let mut forms = vec![name.to_owned(), folder(name), name.nfd().collect()];
    forms.dedup();
    forms
}

/// The form that a new address is stored in: composed letters, lower case, the domain in its own letters.
pub fn address(text: &str) -> String {
    let Some((local, domain)) = text.rsplit_once('@').filter(|(_, domain)| varies(text, domain))
    else {
        return text.to_owned();
    };
    let local: String = local.nfc().flat_map(char::to_lowercase).nfc().collect();
    format!("{local}@{}", idna::domain_to_unicode(domain).0)
}

/// An address in each form that it may be stored in: as it is written, the usual one, and with the domain in the
/// letters of DNS. Mostly these are one.
pub fn addresses(text: &str) -> Vec<String> {
    let usual = address(text);
    let of_dns = usual.rsplit_once('@').filter(|(_, domain)| !domain.is_ascii());
    let of_dns = of_dns.and_then(|(local, domain)| {
        Some(format!("{local}@{}", idna::domain_to_ascii(domain).ok()?))
    });
    let mut forms = vec![text.to_owned()];
    forms.extend([Some(usual), of_dns].into_iter().flatten().filter(|form| form != text));
    forms
}

fn varies(text: &str, domain: &str) -> bool {
    !text.is_ascii() || domain.to_ascii_lowercase().contains("xn--")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_looks_alike_is_one_address() {
        for written in ["J\u{f6}rg@example.org", "Jo\u{308}rg@example.org", "J\u{d6}RG@example.org"]
        {
            assert_eq!(address(written), "j\u{f6}rg@example.org");
        }
        for domain in ["ex\u{e4}mple.org", "EX\u{c4}MPLE.org", "xn--exmple-cua.org"] {
            assert_eq!(address(&format!("ann@{domain}")), "ann@ex\u{e4}mple.org");
            assert!(
                addresses(&format!("ann@{domain}")).contains(&"ann@xn--exmple-cua.org".to_owned())
            );
        }
        assert_eq!(addresses("Ann@Example.org"), ["Ann@Example.org"]);
        assert_eq!(folder("Entwu\u{308}rfe"), "Entw\u{fc}rfe");
    }
}
