//! What a certificate says, and who has signed it.
//!
//! A renewal must know which of two certificates of a name was issued later, and how long the first one was meant to
//! last. All certificates are valid from the same early date, for machines whose clocks are behind, so the serial
//! number carries both facts.

use std::net::IpAddr;
use std::time::Duration;

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_cert::Certificate;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{ExtendedKeyUsage, SubjectAltName};

use crate::{pem, provider};

const CLIENT_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2");
const SERVER_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
/// The first byte of a serial number that has the fields of [`serial`].
const MARK: u8 = b'H';

/// The facts of one certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Details {
    /// Its common name, or else its first host.
    pub name: String,
    /// Its host names, in lower case, and its IP addresses.
    pub hosts: Vec<String>,
    /// It can identify a caller.
    pub is_client: bool,
    /// It can identify a server.
    pub is_server: bool,
    /// When it expires, as the time since 1970.
    pub expiry: Duration,
    /// How long it was issued for.
    pub lifetime: Duration,
    /// Orders the keys of one name, and stays the same in a renewal. It is the time of issue in milliseconds. A
    /// certificate that does not record that has its expiry in seconds, and so precedes all that do.
    pub issue: u64,
    /// Its `SubjectPublicKeyInfo`.
    pub key: Vec<u8>,
}

impl Details {
    /// Reads a certificate in DER.
    pub fn of(der: &[u8]) -> Option<Self> {
        let certificate = Certificate::from_der(der).ok()?;
        let signed = certificate.tbs_certificate();
        let names = signed.get_extension::<SubjectAltName>().ok()?;
        let hosts: Vec<String> = names.into_iter().flat_map(|it| it.1.0).filter_map(host).collect();
        let usage = signed.get_extension::<ExtendedKeyUsage>().ok()?;
        let (start, expiry) = (signed.validity().not_before, signed.validity().not_after);
        let (start, expiry) = (start.to_unix_duration(), expiry.to_unix_duration());
        let number = |bytes: &[u8]| bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let (issue, lifetime) = match signed.serial_number().as_bytes() {
            [MARK, rest @ ..] if rest.len() == 19 && number(&rest[10..15]) == expiry.as_secs() => {
                (number(&rest[..6]), Duration::from_secs(number(&rest[6..10])))
            }
            _ => (expiry.as_secs(), expiry.saturating_sub(start)),
        };
        let common = pem::common_names(&der.into())?.into_iter().next();
        Some(Self {
            name: common.or_else(|| hosts.first().cloned()).unwrap_or_default(),
            hosts,
            is_client: usage.as_ref().is_none_or(|it| it.1.0.contains(&CLIENT_AUTH)),
            is_server: usage.is_none_or(|it| it.1.0.contains(&SERVER_AUTH)),
            expiry,
            lifetime,
            issue,
            key: signed.subject_public_key_info().to_der().ok()?,
        })
    }

    /// Whether it records when it was issued.
    pub fn is_dated(&self) -> bool {
        self.issue > u64::from(u32::MAX) * 100
    }

    /// Whether it is valid for a host, by the rules of RFC 6125 6.4.
    pub fn covers(&self, host: &str) -> bool {
        let parent = host.split_once('.').map(|(_, parent)| parent);
        self.hosts
            .iter()
            .any(|own| own == host || (parent.is_some() && own.strip_prefix("*.") == parent))
    }
}

fn host(name: GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(name) => Some(name.to_string().to_ascii_lowercase()),
        GeneralName::IpAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes.as_bytes()).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes.as_bytes()).map(IpAddr::from));
            address.ok().map(|it| it.to_string())
        }
        _ => None,
    }
}

/// The serial number with these facts. The end of the key makes it unique.
pub(crate) fn serial(issue: u64, lifetime: Duration, expiry: Duration, key: &[u8]) -> Vec<u8> {
    let lifetime = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX).to_be_bytes();
    let (issue, expiry) = (issue.to_be_bytes(), expiry.as_secs().to_be_bytes());
    [&[MARK], &issue[2..], &lifetime, &expiry[3..], &key[key.len().saturating_sub(4)..]].concat()
}

/// Whether a certificate has the signature of an authority. Both are in DER.
pub fn is_signed_by(certificate: &[u8], authority: &CertificateDer<'_>) -> bool {
    let verify = || {
        let (own, authority) =
            (Certificate::from_der(certificate).ok()?, Certificate::from_der(authority).ok()?);
        let key =
            authority.tbs_certificate().subject_public_key_info().subject_public_key.raw_bytes();
        let (message, signature) =
            (own.tbs_certificate().to_der().ok()?, own.signature().raw_bytes());
        let mut algorithms = provider().signature_verification_algorithms.all.iter();
        Some(algorithms.any(|it| it.verify_signature(key, &message, signature).is_ok()))
    };
    verify().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::authority::Authority;

    #[test]
    fn a_renewal_changes_only_the_expiry() {
        let (ours, theirs) = (Authority::new("CA").unwrap(), Authority::new("CA").unwrap());
        let der = |text: &str| pem::chain(text.as_bytes()).unwrap().remove(0);
        let (end, hosts) =
            (SystemTime::now() + Duration::from_secs(900), ["2001:db8::1", "*.example.org"]);
        let issued = ours.issue_for_server("web", hosts.map(String::from).into(), end).unwrap();
        let first = Details::of(&der(&issued.certificate)).unwrap();
        assert!(
            first.is_dated() && !first.is_client && first.lifetime.as_secs().abs_diff(900) < 60
        );
        assert!(
            first.covers("imap.example.org")
                && !first.covers("example.org")
                && !first.covers("a.b.example.org")
        );

        let expiry = first.expiry + first.lifetime;
        let renewed = ours.renew(&first, expiry).unwrap();
        assert_eq!(Details::of(&renewed), Some(Details { expiry, ..first }));
        assert!(
            is_signed_by(&renewed, &der(ours.pem())) && !is_signed_by(&renewed, &der(theirs.pem()))
        );
    }
}
