//! The secret key: an age identity, from which the keys of all MACs are derived.

// The `age` crate prefers post-quantum keys, which the `age` tool in current distributions cannot read.
#![allow(deprecated)]

use std::fmt;
use std::path::Path;

use age::secrecy::ExposeSecret as _;
use age::x25519::{Identity, Recipient};

use crate::Error;

/// What a MAC authenticates. Each purpose has its own key.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose {
    Config,
    Index,
    Name,
}

/// The secret key of a repository. It decrypts every object and authenticates their writer.
#[derive(Clone)]
pub struct Key {
    identity: Identity,
    recipient: Recipient,
    mac_keys: [[u8; 32]; 3],
}

impl Key {
    /// A new random key.
    pub fn generate() -> Self {
        Self::of(Identity::generate())
    }

    fn of(identity: Identity) -> Self {
        let secret = identity.to_string();
        let mac_keys =
            ["holdfast backup 1 config", "holdfast backup 1 index", "holdfast backup 1 name"]
                .map(|context| blake3::derive_key(context, secret.expose_secret().as_bytes()));
        Self { recipient: identity.to_public(), identity, mac_keys }
    }

    /// Reads a key file, as [`Self::file_text`] or `age-keygen` writes it.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let invalid =
            |detail: String| Error::Key { source_name: path.display().to_string(), detail };
        let text = files::read_text(path).map_err(|error| invalid(error.to_string()))?;
        parse(&text).map(Self::of).map_err(|detail| invalid(detail.into()))
    }

    /// Parses the text of a key file, or only its secret line. An error never quotes the text.
    pub fn parse(text: &str) -> Result<Self, Error> {
        parse(text)
            .map(Self::of)
            .map_err(|detail| Error::Key { source_name: "the input".into(), detail: detail.into() })
    }

    /// The content of a key file, which `age --identity` also accepts. It contains the secret.
    pub fn file_text(&self) -> String {
        format!(
            "# The secret key of a Holdfast backup. The backup cannot be restored without it.\n\
             # public key: {}\n{}\n",
            self.recipient,
            self.identity.to_string().expose_secret()
        )
    }

    /// The public key, `age1...`. It identifies the key and is not secret.
    pub fn public(&self) -> String {
        self.recipient.to_string()
    }

    pub(crate) fn identity(&self) -> &dyn age::Identity {
        &self.identity
    }

    pub(crate) fn recipient(&self) -> &dyn age::Recipient {
        &self.recipient
    }

    pub(crate) fn mac(&self, purpose: Purpose, bytes: &[u8]) -> blake3::Hash {
        blake3::keyed_hash(&self.mac_keys[purpose as usize], bytes)
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.recipient == other.recipient
    }
}

impl Eq for Key {}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.recipient)
    }
}

fn parse(text: &str) -> Result<Identity, &'static str> {
    let mut lines: Vec<String> = text
        .trim_start_matches('\u{feff}')
        .split(['\r', '\n'])
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        // A key that was typed from paper may be in lower case and in groups.
        .map(|line| line.split_whitespace().collect::<String>().to_ascii_uppercase())
        .collect();
    lines.dedup();
    let secrets = lines.iter().filter(|line| line.starts_with("AGE-SECRET-KEY-1")).count();
    match lines.first() {
        None => Err("it contains no key"),
        Some(_) if secrets > 1 => Err("it contains more than one key"),
        Some(line) if line.starts_with("AGE-SECRET-KEY-1") => {
            lines.concat().parse().map_err(|_| "the key is incomplete or has a typing error")
        }
        Some(line) if line.starts_with("AGE1") => Err("it contains only the public key"),
        Some(line) if line.starts_with("AGE-") || line.starts_with("-----BEGINAGE") => {
            Err("only an unencrypted X25519 key, AGE-SECRET-KEY-1..., is supported")
        }
        Some(_) => Err("it does not start with AGE-SECRET-KEY-1"),
    }
}
