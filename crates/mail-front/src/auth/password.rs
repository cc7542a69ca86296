//! Passwords as `doveadm pw` stores them.

use std::num::NonZeroU32;

use argon2::{Argon2, PasswordVerifier as _};
use base64::prelude::*;
use ring::{digest, hmac, pbkdf2};
use sha_crypt::ShaCrypt;
use subtle::ConstantTimeEq as _;

#[derive(Clone)]
pub enum Password {
    Plain(String),
    Scram(ScramKeys),
    ShaCrypt(String),
    Bcrypt(String),
    Argon2(String),
    /// The digest of password and salt, and then the salt.
    Salted(&'static digest::Algorithm, Vec<u8>),
}

/// RFC 5802 3.
#[derive(Clone)]
pub struct ScramKeys {
    pub iterations: NonZeroU32,
    pub salt: Vec<u8>,
    pub stored: Vec<u8>,
    pub server: Vec<u8>,
}

impl Password {
    /// None where the scheme is unknown, or the rest does not fit it.
    pub fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) =
            text.strip_prefix('{').and_then(|it| it.split_once('}')).unwrap_or(("CRYPT", text));
        let salted = |algorithm: &'static digest::Algorithm| {
            let bytes = BASE64_STANDARD.decode(rest).ok()?;
            (bytes.len() >= algorithm.output_len()).then_some(Self::Salted(algorithm, bytes))
        };
        match &*scheme.to_ascii_uppercase() {
            "PLAIN" | "CLEAR" | "CLEARTEXT" if !rest.is_empty() => Some(Self::Plain(rest.into())),
            "SCRAM-SHA-256" => ScramKeys::parse(rest).map(Self::Scram),
            "SHA" | "SHA1" | "SSHA" => salted(&digest::SHA1_FOR_LEGACY_USE_ONLY),
            "SHA256" | "SSHA256" => salted(&digest::SHA256),
            "SHA512" | "SSHA512" => salted(&digest::SHA512),
            _ => match rest.strip_prefix('$')?.split_once('$')?.0 {
                "5" | "6" => Some(Self::ShaCrypt(rest.into())),
                "2a" | "2b" | "2y" => Some(Self::Bcrypt(rest.into())),
                "argon2i" | "argon2id" => Some(Self::Argon2(rest.into())),
                _ => None,
            },
        }
    }

    /// May take a large part of a second.
    pub fn matches(&self, given: &[u8]) -> bool {
        match self {
            Self::Plain(own) => own.as_bytes().ct_eq(given).into(),
            Self::Scram(own) => ScramKeys::derive(given, own.salt.clone(), own.iterations)
                .stored
                .ct_eq(&own.stored)
                .into(),
            Self::ShaCrypt(hash) => {
                ShaCrypt::default().verify_password(given, hash.as_str()).is_ok()
            }
            Self::Bcrypt(hash) => bcrypt::verify(given, hash).unwrap_or(false),
            Self::Argon2(hash) => Argon2::default().verify_password(given, hash.as_str()).is_ok(),
            Self::Salted(algorithm, bytes) => {
                let (own, salt) = bytes.split_at(algorithm.output_len());
                digest::digest(algorithm, &[given, salt].concat()).as_ref().ct_eq(own).into()
            }
        }
    }
}

impl ScramKeys {
    fn parse(text: &str) -> Option<Self> {
        let [iterations, salt, stored, server] = text.split(',').collect::<Vec<_>>()[..] else {
            return None;
        };
        let [salt, stored, server] =
            [salt, stored, server].map(|it| BASE64_STANDARD.decode(it).ok());
        Some(Self {
            iterations: iterations.parse().ok()?,
            salt: salt?,
            stored: stored?,
            server: server?,
        })
    }

    pub fn derive(password: &[u8], salt: Vec<u8>, iterations: NonZeroU32) -> Self {
        let mut salted = [0; digest::SHA256_OUTPUT_LEN];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, &salt, password, &mut salted);
        let key = |name: &[u8]| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &salted), name).as_ref().to_vec()
        };
        let stored = digest::digest(&digest::SHA256, &key(b"Client Key")).as_ref().to_vec();
        Self { iterations, salt, stored, server: key(b"Server Key") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_doveadm_stores_is_understood() {
        for stored in [
            "{PLAIN}pässword",
            "{SCRAM-SHA-256}4096,VLkFAUoaMoQKEACXw6Cq2w==,BgkORWxyJgmI+9VzGhrj8XWPD/b/wL2NXrV+OcZDGaI=,Q3xUIgqo+MdLu3hFJ3dGM+UQl7Bj0AsfkyBDjEBRw7M=",
            "{SHA512-CRYPT}$6$m8XixEfTHKhm9AUO$6DM1pllgE8DfSnPW7lPA4/AfyxnrySwb9cOkDOGuCpH8/Fw3VXlu7geyXh1e5bcpUmWQoX3kBwOX8evBnYv.L1",
            "{SHA256-CRYPT}$5$BnveIgH0VOkZaVwk$97LcWeF78aOXIQdi7B4TZNslgcFx28Y3o.upmlhkwB9",
            "{BLF-CRYPT}$2y$05$eldX2ij1KhQB7gEFJfEzIeOKN3LggHhZOQbAAggP21WEla5s1zJKK",
            "{ARGON2ID}$argon2id$v=19$m=65536,t=3,p=1$4jq9z6uV7RSAMY4urPJXFQ$mmo1F/oAyTx5PWffuefKhaAFENGY1RL3fjkCtMhxaH0",
            "{SSHA}QNr5VQz+UKDkv9VTh8oiHxRXR+cFWzFm",
            "{SSHA512}s3d3iJW+un2ZIUyVVCrVeD4C8c2O+sdBd7pCS8qXUZHVMnkhI0/NHczUudm7MJvEXSw9UihFa7XKthXLN/EfC3W/4WQ=",
            "{SHA256}NHgme1YSeRtAmIkGs6eJfrarUB4EuV7TL5nQr99mnZw=",
        ] {
            let password = Password::parse(stored).expect(stored);
            assert!(
                password.matches("pässword".as_bytes()) && !password.matches(b"password"),
                "{stored}"
            );
        }
        assert!(
            ["", "{PLAIN}", "*", "secret", "{SSHA}AA=="]
                .iter()
                .all(|it| Password::parse(it).is_none())
        );
    }
}
