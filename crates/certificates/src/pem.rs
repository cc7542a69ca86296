//! Certificates and keys in PEM files. A parser's error continues a sentence that begins with the file's name.

use std::path::Path;
use std::time::Duration;

use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::{self, Any, Decode as _, Tag, Tagged as _};
use x509_cert::ext::pkix::name::DirectoryString;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// A file's text, and what was parsed from it.
pub type Loaded<T> = (Vec<u8>, T);

/// Reads and parses a file. The error begins with `name`, the configuration key that points to the file.
pub fn load<T>(
    name: &str,
    path: &Path,
    parse: impl FnOnce(&[u8]) -> Result<T, String>,
) -> Result<Loaded<T>, String> {
    let mut text =
        std::fs::read(path).map_err(|error| format!("{name}: read {}: {error}", path.display()))?;
    // The PEM parser would skip the first section if a byte order mark stood before it.
    if let Some(rest) = text.strip_prefix("\u{feff}".as_bytes()) {
        text = rest.to_vec();
    }
    let parsed = parse(&text).map_err(|problem| format!("{name}: {} {problem}", path.display()))?;
    Ok((text, parsed))
}

/// Parses one or more certificates.
pub fn chain(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
    match chain {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        Ok(_) => Err("holds no certificate in PEM (-----BEGIN CERTIFICATE-----)".into()),
        Err(error) => Err(format!("is corrupt: {error}")),
    }
}

/// The text of a certificate.
pub fn encode(certificate: &[u8]) -> String {
    block("CERTIFICATE", certificate)
}

/// One text with a key and then a chain, and nothing else.
pub fn combine(key_text: &[u8], chain_text: &[u8]) -> Result<String, String> {
    let key = key(key_text)?;
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    Ok(block(label, key.secret_der())
        + &chain(chain_text)?.iter().map(|it| encode(it)).collect::<String>())
}

fn block(label: &str, content: &[u8]) -> String {
    let lines = ::pem::EncodeConfig::new().set_line_ending(::pem::LineEnding::LF);
    ::pem::encode_config(&::pem::Pem::new(label, content), lines)
}

/// Parses CA certificates, all of which must be usable.
pub fn roots(text: &[u8]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for certificate in chain(text)? {
        roots
            .add(certificate)
            .map_err(|error| format!("contains no usable CA certificate: {error}"))?;
    }
    Ok(roots)
}

/// Parses a private key.
pub fn key(text: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(text).map_err(|_| {
        "holds no private key in PEM (-----BEGIN PRIVATE KEY-----, without a passphrase)".into()
    })
}

/// Returns when a certificate expires, as the time since 1970.
pub fn expiry(certificate: &CertificateDer<'_>) -> Result<Duration, String> {
    let certificate = x509_cert::Certificate::from_der(certificate)
        .map_err(|error| format!("holds no certificate that can be read: {error}"))?;
    Ok(certificate.tbs_certificate().validity().not_after.to_unix_duration())
}

/// Returns the common names of a certificate's subject, or nothing if one of them cannot be read as text.
pub fn common_names(certificate: &CertificateDer<'_>) -> Option<Vec<String>> {
    let certificate = x509_cert::Certificate::from_der(certificate).ok()?;
    let fields = certificate.tbs_certificate().subject().iter();
    fields.filter(|field| field.oid == COMMON_NAME).map(|field| text(&field.value).ok()).collect()
}

/// Older authorities write letters beyond ASCII as a T61String, which OpenSSL reads as Latin-1.
fn text(value: &Any) -> der::Result<String> {
    match value.tag() {
        Tag::TeletexString => Ok(value.value().iter().copied().map(char::from).collect()),
        _ => DirectoryString::try_from(value).map(String::from),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_the_same_in_each_encoding() {
        for (tag, bytes) in [
            (Tag::Utf8String, "jörg".as_bytes()),
            (Tag::TeletexString, b"j\xf6rg"),
            (Tag::BmpString, b"\0j\0\xf6\0r\0g"),
        ] {
            assert_eq!(text(&Any::new(tag, bytes).unwrap()).unwrap(), "jörg", "{tag}");
        }
    }
}
