//! The DKIM keys of the hosted domains. Only [`MailboxServer::signing_key`] returns a private key.

use base64::prelude::*;
use dag_api::mailbox::v1::{self as api, DkimChange};
use dag_api::{Problem, Reason};
use dag_node::cluster::access::Caller;
use dag_node::store::machine::View;
use dag_types::MailboxId;
use directory::accounts::page;
use directory::accounts::sending::{self, DkimKey, KEYS, SendingRecord};
use directory::table::SENDING;
use rsa::PrivateKey;
use rsa::pkcs1::DecodeRsaPrivateKey as _;
use rsa::pkcs8::{DecodePrivateKey as _, EncodePrivateKey as _, EncodePublicKey as _, LineEnding};
use tokio::time::Instant;

use super::input;
use crate::{MailboxServer, Seen, parse};

const GENERATED_BITS: usize = 2048;
const KEYS_PER_DOMAIN_MAX: usize = 8;
const PEM_BYTES_MAX: usize = 16 << 10;
const PAGE_ROWS: usize = 500;

impl MailboxServer {
    pub(super) async fn change_key(
        &self,
        request: api::ChangeDkimKeyRequest,
        caller: &Caller,
        end: Instant,
    ) -> Result<api::ChangeDkimKeyResponse, Problem> {
        let selector = selector(&request.selector)?;
        let domain = self.hosted(&request.domain, end).await?;
        let mut record = self.sending_row(format!("{KEYS}{domain}"), end).await?;
        let old = record.keys.iter().find(|key| key.selector == selector).cloned();
        let failed = |check, text: &str| Problem::new(Reason::CheckFailed, text).check(check);
        match (request.change(), old) {
            (DkimChange::Add, Some(_)) if request.private_key.is_empty() => {}
            (DkimChange::Add, None) if record.keys.len() >= KEYS_PER_DOMAIN_MAX => {
                let text =
                    format!("a domain may have {KEYS_PER_DOMAIN_MAX} keys; remove one first");
                return Err(failed("dkim-keys", &text));
            }
            (DkimChange::Add, old) => {
                let pem = request.private_key.clone();
                let work = move || new_key(&pem);
                let new =
                    parse::compute(&self.pools.reads, MailboxId::NIL, usize::MAX, work).await??;
                match old {
                    None => record.keys.push(DkimKey { selector: selector.clone(), ..new }),
                    Some(old) if old.public_key == new.public_key => {}
                    Some(_) => return Err(failed("exists", "the selector has another key")),
                }
            }
            (DkimChange::Activate, Some(_)) => {
                record.keys.iter_mut().for_each(|key| key.is_active = key.selector == selector);
            }
            (DkimChange::Activate, None) => {
                let problem = failed("not-found", "the domain has no key with this selector");
                return Err(problem.next("dagctl domain key list"));
            }
            (DkimChange::Remove, _) => record.keys.retain(|key| key.selector != selector),
            (DkimChange::Unspecified, _) => {
                return Err(input::invalid("change", "no change is given"));
            }
        }
        let key = record.keys.iter().find(|key| key.selector == selector && !request.dry_run);
        let key = key.map(|key| public_part(&record, key));
        let action = match request.change() {
            DkimChange::Activate => "activate DKIM key",
            DkimChange::Remove => "remove DKIM key",
            _ => "add DKIM key",
        };
        let audit = (caller, action, "keys");
        let (changed, token) = self.set_sending(record, request.dry_run, audit, end).await?;
        Ok(api::ChangeDkimKeyResponse { changed, key, token })
    }

    pub(super) async fn key_page(
        &self,
        api::ListDkimKeysRequest { domain, page_token }: api::ListDkimKeysRequest,
        end: Instant,
    ) -> Result<api::ListDkimKeysResponse, Problem> {
        let only = if domain.is_empty() { None } else { Some(self.hosted(&domain, end).await?) };
        let read = move |view: &View<'_>| match only {
            Some(domain) => Ok((vec![sending::get(view, &format!("{KEYS}{domain}"))?], None)),
            None => page(view, SENDING, &page_token, PAGE_ROWS),
        };
        let Seen { value: (rows, next), token, .. } = self.read_directory(end, read).await?;
        let keys = rows.iter().flat_map(|row| row.keys.iter().map(|key| public_part(row, key)));
        let next_page_token = next.unwrap_or_default();
        Ok(api::ListDkimKeysResponse { keys: keys.collect(), next_page_token, token })
    }

    pub(super) async fn signing_key(
        &self,
        api::GetSigningKeyRequest { domain }: api::GetSigningKeyRequest,
        end: Instant,
    ) -> Result<api::GetSigningKeyResponse, Problem> {
        let subject = format!("{KEYS}{}", input::domain(&domain).unwrap_or_default());
        let read = move |view: &View<'_>| sending::get(view, &subject);
        let Seen { value: row, token, .. } = self.read_directory(end, read).await?;
        let active = row.keys.iter().find(|key| key.is_active);
        Ok(api::GetSigningKeyResponse {
            key: active.map(|key| public_part(&row, key)),
            private_key: active.map(|key| key.private_key.clone()).unwrap_or_default(),
            token,
        })
    }
}

fn selector(text: &str) -> Result<String, Problem> {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    if text.len() <= 63 && text.split('.').all(is_label) {
        return Ok(text.to_ascii_lowercase());
    }
    let text = "a selector has up to 63 letters, digits, dots, hyphens and underscores";
    Err(input::invalid("selector", text))
}

/// Generates a key if `pem` is empty. No error quotes the text.
fn new_key(pem: &str) -> Result<DkimKey, Problem> {
    let invalid = |text: &str| input::invalid("private-key", text);
    let internal =
        |error: &dyn std::fmt::Display| Problem::new(Reason::Internal, error.to_string());
    let key = if pem.is_empty() {
        PrivateKey::new(&mut rand::rngs::SysRng, GENERATED_BITS).map_err(|it| internal(&it))?
    } else {
        read_key(pem).map_err(invalid)?
    };
    let der = key.to_pkcs8_der().map_err(|it| internal(&it))?;
    // The gateways sign with this library.
    if ring::rsa::KeyPair::from_pkcs8(der.as_bytes()).is_err() {
        let problem = invalid("the key must have 2048, 3072 or 4096 bits, and the exponent 65537");
        return Err(problem.next("dagctl domain key create DOMAIN SELECTOR"));
    }
    let public_key = key.as_public_key().to_public_key_der().map_err(|it| internal(&it))?;
    Ok(DkimKey {
        private_key: key.to_pkcs8_pem(LineEnding::LF).map_err(|it| internal(&it))?.to_string(),
        public_key: public_key.into_vec().into(),
        ..DkimKey::default()
    })
}

/// The file may have other blocks and text, such as the public key or the DNS record.
fn read_key(text: &str) -> Result<PrivateKey, &'static str> {
    if text.len() > PEM_BYTES_MAX {
        return Err("the text is too long for a key");
    }
    let mut blocks = pem::parse_many(text).map_err(|_| "the PEM text is damaged")?;
    blocks.retain(|block| block.tag().ends_with("PRIVATE KEY"));
    let [block] = &blocks[..] else { return Err("the text needs exactly one private key in PEM") };
    if text.contains("ENCRYPTED") {
        return Err("the key has a passphrase; remove it with `openssl pkey`");
    }
    let der = block.contents();
    let key = PrivateKey::from_pkcs8_der(der).or_else(|_| PrivateKey::from_pkcs1_der(der));
    key.map_err(|_| "the key is damaged, or is not an RSA key")
}

fn public_part(row: &SendingRecord, key: &DkimKey) -> api::DkimKey {
    let domain = row.subject.trim_start_matches(KEYS);
    api::DkimKey {
        domain: idna::domain_to_ascii(domain).unwrap_or_else(|_| domain.into()),
        selector: key.selector.clone(),
        record: format!("v=DKIM1; k=rsa; p={}", BASE64_STANDARD.encode(&key.public_key)),
        active: key.is_active,
    }
}
