//! Passwords as Dovecot and PostfixAdmin store them: `{SCHEME.ENCODING}hash`.

use std::borrow::Cow;
use std::num::NonZeroU32;

use base64::prelude::*;
use md5::{Digest as _, Md5};
use ring::{digest, hmac, pbkdf2};
use subtle::ConstantTimeEq as _;

use crate::crypt::{self, Crypt};

/// A stored password, with which a given one can be compared.
#[derive(Clone)]
pub enum Password {
    /// Clear text.
    Plain(Vec<u8>),
    /// `{SCRAM-SHA-1}` or `{SCRAM-SHA-256}`.
    Scram(ScramKeys),
    /// A hash in the notation of crypt(5).
    Crypt(Crypt),
    /// A single round of a hash function.
    Digest {
        /// The hash function.
        function: Function,
        /// What is hashed before the password.
        prefix: String,
        /// What is hashed after the password.
        salt: Vec<u8>,
        /// The expected result.
        digest: Vec<u8>,
    },
    /// PBKDF2 with HMAC-SHA-1.
    Pbkdf2 {
        /// The iteration count.
        iterations: NonZeroU32,
        /// The salt, which is used as written.
        salt: String,
        /// The expected result.
        key: Vec<u8>,
    },
}

#[derive(Clone, Copy)]
pub enum Function {
    Md4,
    Md5,
    CramMd5,
    Sha(&'static digest::Algorithm),
}

/// RFC 5802 3.
#[derive(Clone)]
pub struct ScramKeys {
    /// The hash function.
    pub hash: ScramHash,
    /// The iteration count.
    pub iterations: NonZeroU32,
    /// The salt.
    pub salt: Vec<u8>,
    /// `StoredKey`.
    pub stored: Vec<u8>,
    /// `ServerKey`.
    pub server: Vec<u8>,
}

/// The hash function of SCRAM.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ScramHash {
    /// SHA-1.
    Sha1,
    /// SHA-256.
    Sha256,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Base64,
    Hex,
}

#[derive(Clone, Copy)]
enum Scheme {
    Plain,
    Scram(ScramHash),
    Crypt,
    Pbkdf2,
    /// Its length shows whether it is written in hexadecimal or in base64.
    Unsalted(Function),
    Salted(Function),
    DigestMd5,
}

const ADVICE: &str = "create a new hash with `openssl passwd -6` or `doveadm pw`";

impl Password {
    /// The error describes the problem without repeating the text, which may be a password.
    pub fn parse(text: &str, user: &str) -> Result<Self, String> {
        let label = text.strip_prefix('{').and_then(|it| it.split_once('}'));
        let (name, hash) = label.unwrap_or(("", text));
        let name = name.to_ascii_uppercase();
        let (base, encoding) = match name.split_once('.') {
            Some((base, "B64" | "BASE64")) => (base, Some(Encoding::Base64)),
            Some((base, "HEX")) => (base, Some(Encoding::Hex)),
            _ => (&*name, None),
        };
        if hash.is_empty() {
            return Err("the password is empty".into());
        }
        let Some(scheme) = Scheme::named(base, hash, encoding) else {
            let name = name.escape_debug().to_string();
            return Err(format!("the password scheme {{{name:.30}}} is not supported; {ADVICE}"));
        };
        scheme.read(hash, encoding, user).ok_or_else(|| match scheme {
            Scheme::Crypt => crypt_problem(hash),
            _ => format!("the {{{name}}} hash is incomplete or malformed; {ADVICE}"),
        })
    }

    /// May take a large part of a second.
    pub fn matches(&self, given: &[u8]) -> bool {
        match self {
            Self::Plain(own) => own.ct_eq(given).into(),
            Self::Scram(own) => {
                let fits = |given: &[u8]| {
                    let keys = ScramKeys::derive(own.hash, given, own.salt.clone(), own.iterations);
                    bool::from(keys.stored.ct_eq(&own.stored))
                };
                // Dovecot derives the keys from the password as typed, and other tools normalise it.
                let normal = normalised(given);
                fits(given) || (*normal != *given && fits(&normal))
            }
            Self::Crypt(hash) => hash.matches(given),
            Self::Digest { function, prefix, salt, digest } => {
                function.digest(&[prefix.as_bytes(), given, salt].concat()).ct_eq(digest).into()
            }
            Self::Pbkdf2 { iterations, salt, key } => {
                let salt = salt.as_bytes();
                pbkdf2::verify(pbkdf2::PBKDF2_HMAC_SHA1, *iterations, salt, given, key).is_ok()
            }
        }
    }
}

fn crypt_problem(hash: &str) -> String {
    match hash.strip_prefix('$').and_then(|it| it.split_once('$')) {
        Some((kind, _)) => {
            let kind = kind.escape_debug().to_string();
            format!("the ${kind:.10}$ hash is incomplete, malformed or not supported; {ADVICE}")
        }
        None if crypt::is_digest(hash, 13) => {
            format!("DES-CRYPT is not supported, because it checks only 8 characters; {ADVICE}")
        }
        None => format!(
            "the password is not a hash of a known scheme; put {{PLAIN}} before a clear-text \
             password, or {ADVICE}"
        ),
    }
}

/// SASLprep (RFC 4013). A password that it does not allow is used unchanged.
pub fn normalised(password: &[u8]) -> Cow<'_, [u8]> {
    match str::from_utf8(password).map(stringprep::saslprep) {
        Ok(Ok(Cow::Owned(normal))) if !normal.is_empty() => normal.into_bytes().into(),
        _ => password.into(),
    }
}

impl Scheme {
    fn named(name: &str, hash: &str, encoding: Option<Encoding>) -> Option<Self> {
        let sha1 = Function::Sha(&digest::SHA1_FOR_LEGACY_USE_ONLY);
        let sha256 = Function::Sha(&digest::SHA256);
        let sha512 = Function::Sha(&digest::SHA512);
        let decoded = encoding.and_then(|it| it.decode(hash));
        let is_crypt = decoded.as_deref().unwrap_or(hash.as_bytes()).starts_with(b"$1$");
        Some(match name {
            "PLAIN" | "CLEAR" | "CLEARTEXT" => Self::Plain,
            "SCRAM-SHA-1" => Self::Scram(ScramHash::Sha1),
            "SCRAM-SHA-256" => Self::Scram(ScramHash::Sha256),
            "PBKDF2" => Self::Pbkdf2,
            "SHA" | "SHA1" => Self::Unsalted(sha1),
            "SHA256" => Self::Unsalted(sha256),
            "SHA512" => Self::Unsalted(sha512),
            "SSHA" => Self::Salted(sha1),
            "SSHA256" => Self::Salted(sha256),
            "SSHA512" => Self::Salted(sha512),
            "SMD5" => Self::Salted(Function::Md5),
            "MD5" if is_crypt => Self::Crypt,
            "MD5" | "PLAIN-MD5" | "LDAP-MD5" | "MD5RAW" => Self::Unsalted(Function::Md5),
            // PostfixAdmin's `md5` method writes no scheme.
            "" if hash.len() == 32 && hex(hash).is_some() => Self::Unsalted(Function::Md5),
            "PLAIN-MD4" => Self::Unsalted(Function::Md4),
            "CRAM-MD5" | "HMAC-MD5" => Self::Unsalted(Function::CramMd5),
            "DIGEST-MD5" => Self::DigestMd5,
            "" | "DES-CRYPT" => Self::Crypt,
            _ if name.ends_with("CRYPT") || name.starts_with("ARGON2") => Self::Crypt,
            // The hash itself says what it is.
            _ if Crypt::parse(hash).is_some() => Self::Crypt,
            _ => return None,
        })
    }

    fn read(self, hash: &str, encoding: Option<Encoding>, user: &str) -> Option<Password> {
        let is_hex = |function: Function| hash.len() == 2 * function.length();
        let encoding = encoding.or(match self {
            Self::Unsalted(function) if is_hex(function) => Some(Encoding::Hex),
            Self::Unsalted(_) | Self::Salted(_) => Some(Encoding::Base64),
            Self::DigestMd5 => Some(Encoding::Hex),
            _ => None,
        });
        let bytes = encoding.map_or_else(|| Some(hash.into()), |it| it.decode(hash))?;
        let text = str::from_utf8(&bytes);
        let digest = |function: Function, prefix: String| {
            let (digest, salt) = bytes.split_at_checked(function.length())?;
            let is_salted = matches!(self, Self::Salted(_));
            let (digest, salt) = (digest.to_vec(), salt.to_vec());
            (is_salted || salt.is_empty()).then_some(Password::Digest {
                function,
                prefix,
                salt,
                digest,
            })
        };
        match self {
            Self::Plain => (!bytes.is_empty()).then(|| Password::Plain(bytes.clone())),
            Self::Scram(hash) => ScramKeys::parse(hash, text.ok()?).map(Password::Scram),
            Self::Crypt => Crypt::parse(text.ok()?).map(Password::Crypt),
            Self::Pbkdf2 => {
                let ["", "1", salt, iterations, key] =
                    text.ok()?.split('$').collect::<Vec<_>>()[..]
                else {
                    return None;
                };
                Some(Password::Pbkdf2 {
                    iterations: iterations.parse().ok()?,
                    salt: salt.into(),
                    key: hex(key).filter(|key| key.len() == digest::SHA1_OUTPUT_LEN)?,
                })
            }
            Self::Unsalted(function) | Self::Salted(function) => digest(function, String::new()),
            Self::DigestMd5 => {
                let (name, realm) = user.split_once('@').unwrap_or((user, ""));
                digest(Function::Md5, format!("{name}:{realm}:"))
            }
        }
    }
}

impl Encoding {
    fn decode(self, text: &str) -> Option<Vec<u8>> {
        match self {
            Self::Base64 => BASE64_STANDARD.decode(text).ok(),
            Self::Hex => hex(text),
        }
    }
}

fn hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let byte = |pair: &[u8]| Some((digit(&pair[0])? * 16 + digit(pair.get(1)?)?) as u8);
    text.as_bytes().chunks(2).map(byte).collect()
}

impl Function {
    fn length(self) -> usize {
        match self {
            Self::Md4 | Self::Md5 => 16,
            Self::CramMd5 => 32,
            Self::Sha(algorithm) => algorithm.output_len(),
        }
    }

    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Md4 => md4::Md4::digest(bytes).to_vec(),
            Self::Md5 => Md5::digest(bytes).to_vec(),
            Self::CramMd5 => cram_md5(bytes),
            Self::Sha(algorithm) => digest::digest(algorithm, bytes).as_ref().to_vec(),
        }
    }
}

/// The states of MD5 after HMAC's outer and inner key block (RFC 2195 2).
fn cram_md5(password: &[u8]) -> Vec<u8> {
    let key = if password.len() > 64 { Md5::digest(password).to_vec() } else { password.to_vec() };
    let state_after = |pad: u8| {
        let block = std::array::from_fn(|at| key.get(at).unwrap_or(&0) ^ pad);
        let mut state = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476];
        md5::block_api::compress(&mut state, &[block]);
        state
    };
    [0x5c, 0x36].into_iter().flat_map(state_after).flat_map(u32::to_le_bytes).collect()
}

impl ScramHash {
    fn algorithms(self) -> (pbkdf2::Algorithm, hmac::Algorithm) {
        match self {
            Self::Sha1 => (pbkdf2::PBKDF2_HMAC_SHA1, hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
            Self::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256),
        }
    }
}

impl ScramKeys {
    fn parse(hash: ScramHash, text: &str) -> Option<Self> {
        let [iterations, salt, stored, server] = text.split(',').collect::<Vec<_>>()[..] else {
            return None;
        };
        let length = hash.algorithms().1.digest_algorithm().output_len();
        let key = |text| Encoding::Base64.decode(text).filter(|key| key.len() == length);
        Some(Self {
            hash,
            iterations: iterations.parse().ok()?,
            salt: Encoding::Base64.decode(salt)?,
            stored: key(stored)?,
            server: key(server)?,
        })
    }

    /// Derives the keys from a password.
    pub fn derive(hash: ScramHash, password: &[u8], salt: Vec<u8>, iterations: NonZeroU32) -> Self {
        let (derivation, mac) = hash.algorithms();
        let mut salted = vec![0; mac.digest_algorithm().output_len()];
        pbkdf2::derive(derivation, iterations, &salt, password, &mut salted);
        let key = |name: &[u8]| hmac::sign(&hmac::Key::new(mac, &salted), name).as_ref().to_vec();
        let stored = digest::digest(mac.digest_algorithm(), &key(b"Client Key")).as_ref().to_vec();
        Self { hash, iterations, salt, stored, server: key(b"Server Key") }
    }
}
