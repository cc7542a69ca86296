//! Signs a message with the active key of a domain (RFC 6376). The caller decides whether its sender may use that.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use dag_client::Client;
use dag_client::v1::{DkimKey, GetSigningKeyRequest};
use mail_auth::crypto::{Algorithm, CryptoError, Sha256, SigningKey};
use mail_auth::dkim::DkimSigner;
use mail_auth::headers::{HeaderWriter as _, Writable};
use mail_mime::address::Address;
use mail_mime::fields;
use ring::rand::SystemRandom;
use ring::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;

const FIELD: &str = "DKIM-Signature";
/// A change of the keys applies after this time.
const FRESH: Duration = Duration::from_secs(1);
/// The greatest age of a signature that counts as this server's.
const NEW_SECONDS: u64 = 10;
/// Postfix breaks longer lines when it sends them, which would invalidate the signature.
const LINE_BYTES_MAX: usize = 998;
/// These are signed if the message has them.
const SIGNED: [&str; 13] = [
    "From",
    "Sender",
    "Reply-To",
    "To",
    "Cc",
    "Subject",
    "Date",
    "Message-ID",
    "In-Reply-To",
    "References",
    "MIME-Version",
    "Content-Type",
    "Content-Transfer-Encoding",
];

/// The last response about each domain that has sent recently.
type Keys = HashMap<String, (Instant, Option<Arc<Key>>)>;

pub struct Signers {
    client: Client,
    keys: Mutex<Keys>,
}

struct Key {
    public: DkimKey,
    pair: RsaKeyPair,
}

impl SigningKey for &Key {
    type Hasher = Sha256;

    fn sign(&self, input: impl Writable) -> mail_auth::Result<Vec<u8>> {
        let mut signed = Vec::new();
        input.write(&mut signed);
        let mut signature = vec![0; self.pair.public().modulus_len()];
        self.pair
            .sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), &signed, &mut signature)
            .map_err(|error| mail_auth::Error::Crypto(CryptoError::Library(error.to_string())))?;
        Ok(signature)
    }

    fn algorithm(&self) -> Algorithm {
        Algorithm::RsaSha256
    }
}

impl Signers {
    pub fn new(client: Client) -> Self {
        Self { client, keys: Mutex::default() }
    }

    /// The whole header field with its line end, or none if the message leaves as it is.
    pub async fn sign(&self, author: &str, message: Bytes) -> anyhow::Result<Option<String>> {
        let domain = author.rsplit('@').next().unwrap_or_default().to_lowercase();
        let Some(key) = self.key(domain).await? else { return Ok(None) };
        spawn_blocking(move || key.signature(&message)).await?
    }

    async fn key(&self, domain: String) -> anyhow::Result<Option<Arc<Key>>> {
        if let Some((_, key)) = self.lock().get(&domain).filter(|(at, _)| at.elapsed() < FRESH) {
            return Ok(key.clone());
        }
        let asked = Instant::now();
        let request = GetSigningKeyRequest { domain: domain.clone() };
        let response = match Box::pin(self.client.get_signing_key(request)).await {
            Err(error) if error.needs_upgrade() => Default::default(),
            response => response?,
        };
        let key = response.key.map(|public| Key::new(public, &response.private_key)).transpose()?;
        let key = key.map(Arc::new);
        let mut keys = self.lock();
        keys.retain(|_, (at, _)| at.elapsed() < FRESH);
        keys.insert(domain, (asked, key.clone()));
        Ok(key)
    }

    fn lock(&self) -> MutexGuard<'_, Keys> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Key {
    fn new(public: DkimKey, pem: &str) -> anyhow::Result<Self> {
        let der = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).ok();
        let pair = der.and_then(|der| RsaKeyPair::from_pkcs8(der.secret_pkcs8_der()).ok());
        let pair = pair.ok_or_else(|| anyhow!("the DKIM key {} is unusable", public.selector))?;
        Ok(Self { public, pair })
    }

    fn signature(&self, message: &[u8]) -> anyhow::Result<Option<String>> {
        let DkimKey { domain, selector, .. } = &self.public;
        let now = jiff::Timestamp::now().as_second();
        let mut signatures = fields::all(message).filter(|it| it.is(FIELD));
        let is_signed = signatures.any(|it| is_new_signature(&it.unfolded(), domain, now));
        let has_long_line =
            message.split(|it| *it == b'\n').any(|it| it.len() > LINE_BYTES_MAX + 1);
        if is_signed || has_long_line {
            return Ok(None);
        }
        let present = SIGNED.into_iter().filter(|name| fields::first(message, name).is_some());
        // The second name keeps anybody from adding a From.
        let names = present.chain(["From"]);
        let signer = DkimSigner::from_key(self).domain(domain).selector(selector).headers(names);
        Ok(Some(signer.sign(message)?.to_header()))
    }
}

/// Whether a filter before the gateway, such as Rspamd, has just made this signature. An older one came with the
/// message, which may have been edited since.
fn is_new_signature(value: &[u8], domain: &str, now: i64) -> bool {
    let value = String::from_utf8_lossy(value);
    let tag = |name| value.split(';').find_map(|it| it.trim().strip_prefix(name));
    let time = tag("t=").and_then(|it| it.parse::<i64>().ok());
    tag("d=").is_some_and(|it| it.eq_ignore_ascii_case(domain))
        && time.is_some_and(|time| time.abs_diff(now) <= NEW_SECONDS)
}

/// The first address in `From`, if there is only one such field.
pub fn author(message: &[u8]) -> Option<String> {
    let mut all = fields::all(message).filter(|it| it.is("From"));
    match all.next().filter(|_| all.next().is_none())?.addresses().next()? {
        Address::Mailbox(mailbox) => Some(mailbox.address()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_signature_of_the_domain_stands_for_ours() {
        for (value, is_new) in [
            (" v=1; d=X.example;\ts=a; t=998; b=AA==", true),
            (" v=1; d=x.example; t=900", false),
            (" v=1; d=x.example", false),
            (" v=1; d=y.example; t=1000", false),
        ] {
            assert_eq!(is_new_signature(value.as_bytes(), "x.example", 1_000), is_new, "{value}");
        }
    }

    #[test]
    fn a_message_with_two_from_fields_has_no_author() {
        assert_eq!(author(b"From: a@x, b@y\r\n\r\nFrom: c@z\r\n").as_deref(), Some("a@x"));
        assert_eq!(author(b"From: a@x\r\nFrom: b@y\r\n\r\n"), None);
    }
}
