//! The hashes of crypt(5): `$1$`, `$2y$`, `$5$`, `$6$` and `$y$`, and Argon2 and passlib's
//! `$bcrypt-sha256$` in the same notation.

use argon2::{Argon2, PasswordVerifier as _};
use base64::prelude::*;
use md5::{Digest as _, Md5};
use ring::{digest, hmac};
use subtle::ConstantTimeEq as _;
use yescrypt::Yescrypt;

const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

#[derive(Clone)]
pub enum Crypt {
    /// The `sha-crypt` crate's own parser rejects salts that libc accepts, so these are split here.
    Salted {
        function: Function,
        salt: String,
        digest: String,
    },
    Bcrypt(String),
    /// Mailu's default: bcrypt of the password's SHA-256, or in version 2 of its HMAC with the salt as the key.
    BcryptSha256 {
        key: Option<String>,
        bcrypt: String,
    },
    Argon2(String),
    Yescrypt(String),
}

#[derive(Clone, Copy)]
pub enum Function {
    Md5,
    Sha256(sha_crypt::Params),
    Sha512(sha_crypt::Params),
}

impl Crypt {
    /// Returns `None` unless the hash is complete and of a known kind.
    pub fn parse(hash: &str) -> Option<Self> {
        let (kind, rest) = hash.strip_prefix('$')?.split_once('$')?;
        match kind {
            "1" => Self::salted(Function::Md5, rest, 22),
            "5" => rounds(rest).and_then(|(it, rest)| Self::salted(Function::Sha256(it), rest, 43)),
            "6" => rounds(rest).and_then(|(it, rest)| Self::salted(Function::Sha512(it), rest, 86)),
            "2a" | "2b" | "2y" => {
                let (cost, digest) = rest.split_once('$')?;
                let is_valid = cost.len() == 2
                    && (4..=31).contains(&cost.parse::<u8>().ok()?)
                    && is_digest(digest, 53);
                is_valid.then(|| Self::Bcrypt(hash.into()))
            }
            "bcrypt-sha256" => Self::bcrypt_sha256(rest),
            "argon2i" | "argon2id" => {
                let parsed = argon2::PasswordHash::new(hash).ok()?;
                argon2::Params::try_from(&parsed).ok()?;
                (parsed.salt.is_some() && parsed.hash.is_some()).then(|| Self::Argon2(hash.into()))
            }
            "y" => {
                let [cost, salt, digest] = rest.split('$').collect::<Vec<_>>()[..] else {
                    return None;
                };
                // The library compares only as many bytes as the digest has.
                let is_valid = is_digest(digest, 43)
                    && is_digest(salt, salt.len().max(1))
                    && is_digest(cost, cost.len().max(3))
                    && cost.parse::<yescrypt::Params>().is_ok();
                is_valid.then(|| Self::Yescrypt(hash.into()))
            }
            _ => None,
        }
    }

    fn bcrypt_sha256(text: &str) -> Option<Self> {
        let [options, salt, digest] = text.split('$').collect::<Vec<_>>()[..] else {
            return None;
        };
        let (kind, cost, key) = match options.split(',').collect::<Vec<_>>()[..] {
            ["v=2", "t=2b", cost] => ("2b", cost.strip_prefix("r=")?, Some(salt.to_owned())),
            [kind @ ("2a" | "2b"), cost] => (kind, cost, None),
            _ => return None,
        };
        let bcrypt = format!("${kind}${cost:0>2}${salt}{digest}");
        let is_valid = salt.len() == 22 && Self::parse(&bcrypt).is_some();
        is_valid.then_some(Self::BcryptSha256 { key, bcrypt })
    }

    fn salted(function: Function, text: &str, digest_length: usize) -> Option<Self> {
        let (salt, digest) = text.split_once('$')?;
        let salt_limit = if matches!(function, Function::Md5) { 8 } else { 16 };
        let is_valid = salt.len() <= salt_limit && is_digest(digest, digest_length);
        is_valid.then(|| Self::Salted { function, salt: salt.into(), digest: digest.into() })
    }

    pub fn matches(&self, password: &[u8]) -> bool {
        match self {
            Self::Salted { function, salt, digest } => {
                function.digest(password, salt.as_bytes()).ct_eq(digest.as_bytes()).into()
            }
            Self::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
            Self::BcryptSha256 { key, bcrypt } => {
                let short = match key {
                    Some(key) => {
                        let key = hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes());
                        BASE64_STANDARD.encode(hmac::sign(&key, password))
                    }
                    None => BASE64_STANDARD.encode(digest::digest(&digest::SHA256, password)),
                };
                bcrypt::verify(short, bcrypt).unwrap_or(false)
            }
            Self::Argon2(hash) => {
                Argon2::default().verify_password(password, hash.as_str()).is_ok()
            }
            Self::Yescrypt(hash) => {
                Yescrypt::default().verify_password(password, hash.as_str()).is_ok()
            }
        }
    }
}

impl Function {
    /// Each function writes the bytes of its digest in an order of its own.
    fn digest(self, password: &[u8], salt: &[u8]) -> Vec<u8> {
        match self {
            Self::Md5 => {
                let order = [0, 6, 12, 1, 7, 13, 2, 8, 14, 3, 9, 15, 4, 10, 5, 11];
                encode(&md5_crypt(password, salt), &order)
            }
            Self::Sha256(rounds) => {
                let groups = (0..10).flat_map(|at| rotated([at, at + 10, at + 20], 3 - at % 3));
                let order: Vec<usize> = groups.chain([31, 30]).collect();
                encode(&sha_crypt::sha256_crypt(password, salt, rounds), &order)
            }
            Self::Sha512(rounds) => {
                let groups = (0..21).flat_map(|at| rotated([at, at + 21, at + 42], at % 3));
                let order: Vec<usize> = groups.chain([63]).collect();
                encode(&sha_crypt::sha512_crypt(password, salt, rounds), &order)
            }
        }
    }
}

fn rotated(mut group: [usize; 3], left: usize) -> [usize; 3] {
    group.rotate_left(left);
    group
}

fn encode(digest: &[u8], order: &[usize]) -> Vec<u8> {
    let characters = |group: &[usize]| {
        let bits = group.iter().fold(0, |bits, at| bits << 8 | usize::from(digest[*at]));
        (0..=group.len()).map(move |at| ALPHABET[bits >> (6 * at) & 63])
    };
    order.chunks(3).flat_map(characters).collect()
}

pub fn is_digest(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| ALPHABET.contains(&byte))
}

/// Splits off `rounds=N$`, which is optional.
fn rounds(text: &str) -> Option<(sha_crypt::Params, &str)> {
    let Some(text) = text.strip_prefix("rounds=") else {
        return Some((sha_crypt::Params::RECOMMENDED, text));
    };
    let (count, rest) = text.split_once('$')?;
    Some((sha_crypt::Params::new(count.parse().ok()?).ok()?, rest))
}

fn md5_crypt(password: &[u8], salt: &[u8]) -> [u8; 16] {
    let alternate = Md5::digest([password, salt, password].concat());
    let mut first = [password, b"$1$", salt].concat();
    first.extend(alternate.iter().cycle().take(password.len()));
    let mut length = password.len();
    while length > 0 {
        first.push(if length & 1 == 1 { 0 } else { password[0] });
        length >>= 1;
    }
    let mut digest: [u8; 16] = Md5::digest(first).into();
    for round in 0..1_000 {
        let (head, tail) =
            if round % 2 == 1 { (password, &digest[..]) } else { (&digest[..], password) };
        let salt = if round % 3 == 0 { &[] } else { salt };
        let middle = if round % 7 == 0 { &[] } else { password };
        digest = Md5::digest([head, salt, middle, tail].concat()).into();
    }
    digest
}
