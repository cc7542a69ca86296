//! Trusted authorities, host names and expiry.

use std::time::{Duration, SystemTime};

use certificates::pem;
use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use super::{Inventory, NOT_SET, Reading, Topic, listed};

/// Certificates expire on different days, so only whether that day is near is compared.
const NOTICE_DAYS: u64 = 14;

impl Inventory {
    /// Adds the authorities in the text of a PEM file, in any order. An empty text stands for no file.
    pub fn authorities(&mut self, key: &str, text: &[u8]) {
        if text.is_empty() {
            self.add(Topic::Certificate, key, Reading::Known, NOT_SET);
            return;
        }
        let mut authorities = match pem::chain(text) {
            Ok(authorities) => authorities,
            Err(cause) => return self.unreadable_certificate(key, &format!("the file {cause}")),
        };
        authorities.sort_by(|one, other| one[..].cmp(&other[..]));
        authorities.dedup();
        let mut content = blake3::Hasher::new();
        for authority in &authorities {
            content.update(authority);
        }
        let names = listed(authorities.iter().filter_map(pem::common_names).flatten());
        let item = self.add(Topic::Certificate, key, Reading::Known, names);
        item.digest = content.finalize().as_bytes().to_vec().into();
    }

    /// Adds the DNS names of a certificate in DER.
    pub fn host_names(&mut self, key: &str, certificate: &[u8]) {
        let Some(names) = dns_names(certificate) else {
            return self.unreadable_certificate(key, "the certificate cannot be parsed");
        };
        self.add(Topic::Certificate, key, Reading::Known, listed(names));
    }

    /// Adds whether a certificate that expires at this time since 1970 must be renewed.
    pub fn expiry(&mut self, key: &str, expiry: Duration) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let value = match expiry.checked_sub(now).map(|left| left.as_secs() / 86_400) {
            None => "expired".to_owned(),
            Some(..NOTICE_DAYS) => format!("expires within {NOTICE_DAYS} days"),
            Some(_) => format!("valid for at least {NOTICE_DAYS} days"),
        };
        self.add(Topic::Certificate, key, Reading::Known, value);
    }

    /// Adds why a certificate cannot be compared.
    pub fn unreadable_certificate(&mut self, key: &str, cause: &str) {
        self.add(Topic::Certificate, key, Reading::Unreadable, cause);
    }
}

fn dns_names(certificate: &[u8]) -> Option<Vec<String>> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let extension = certificate.tbs_certificate().get_extension::<SubjectAltName>().ok()?;
    let names = extension.into_iter().flat_map(|(_, names)| names.0);
    let dns = names.filter_map(|name| match name {
        GeneralName::DnsName(name) => Some(name.to_string().to_ascii_lowercase()),
        _ => None,
    });
    Some(dns.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn issue(names: &[&str]) -> rcgen::Certificate {
        let names: Vec<String> = names.iter().map(|it| (*it).to_owned()).collect();
        let key = rcgen::KeyPair::generate().unwrap();
        rcgen::CertificateParams::new(names).unwrap().self_signed(&key).unwrap()
    }

    #[test]
    fn the_order_and_the_line_ends_of_authorities_do_not_count() {
        let [one, other] = [issue(&[]).pem(), issue(&[]).pem()];
        let item = |text: &str| {
            let mut inventory = Inventory::default();
            inventory.authorities("tls.authority", text.as_bytes());
            inventory.into_items().remove(0)
        };
        let both = item(&format!("{one}{other}"));
        assert_eq!(both, item(&format!("{other}{one}{one}").replace('\n', "\r\n")));
        assert_ne!(both, item(&one));
        assert_ne!(item(&other), item(&one));
        assert_eq!(item("no certificate").reading(), Reading::Unreadable);
    }

    #[test]
    fn host_names_are_sorted_and_exclude_addresses() {
        let mut inventory = Inventory::default();
        inventory.host_names(
            "names",
            issue(&["Mail.example.org", "192.0.2.1", "imap.example.org"]).der(),
        );
        assert_eq!(inventory.into_items()[0].value, "[imap.example.org, mail.example.org]");
    }
}
