//! New passwords and new hashes.

use std::num::NonZeroU32;

use argon2::{Algorithm, Argon2, Params, Version};
use base64::prelude::*;
use ring::digest;
use ring::rand::{SecureRandom as _, SystemRandom};
use subtle::ConstantTimeEq as _;

use crate::{PASSWORD_BYTES_MAX, ScramHash, ScramKeys, normalised};

const PASSWORD_CHARACTERS_MIN: usize = 8;
/// The minimum that OWASP recommends for Argon2id.
const MEMORY_KIB: u32 = 19_456;
const PASSES: u32 = 2;
/// The count of `doveadm pw`.
const SCRAM_ITERATIONS: NonZeroU32 = NonZeroU32::new(4_096).unwrap();
/// Five bits for each character, without `l`, `o`, `0` and `1`, which are easily confused.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";

/// Checks a new password, and returns its hash as Dovecot stores it. Takes tens of milliseconds.
pub fn hash(password: &[u8]) -> Result<String, String> {
    let Ok(text) = str::from_utf8(password) else {
        return Err("the password is not valid UTF-8".into());
    };
    if text.contains(char::is_control) {
        return Err("the password contains a control character or a line break".into());
    }
    if text.trim().chars().count() < PASSWORD_CHARACTERS_MIN {
        return Err(format!(
            "the password must have at least {PASSWORD_CHARACTERS_MIN} characters"
        ));
    }
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(format!("the password must have at most {PASSWORD_BYTES_MAX} bytes"));
    }
    let salt = random::<16>();
    let mut key = [0; 32];
    let params = Params::new(MEMORY_KIB, PASSES, 1, None).expect("the parameters are valid");
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into(password, &salt, &mut key)
        .map_err(|error| format!("cannot hash the password: {error}"))?;
    let salt = BASE64_STANDARD_NO_PAD.encode(salt);
    let key = BASE64_STANDARD_NO_PAD.encode(key);
    Ok(format!("{{ARGON2ID}}$argon2id$v=19$m={MEMORY_KIB},t={PASSES},p=1${salt}${key}"))
}

/// Hashes a password that another system kept in clear text. It is in use already, so its length is not checked.
/// SCRAM keys take about a millisecond, where Argon2 would take an hour for a large file.
pub fn hash_imported(password: &[u8]) -> String {
    let salt = random::<16>().to_vec();
    let keys = ScramKeys::derive(ScramHash::Sha256, &normalised(password), salt, SCRAM_ITERATIONS);
    let parts = [&keys.salt, &keys.stored, &keys.server].map(|it| BASE64_STANDARD.encode(it));
    format!("{{SCRAM-SHA-256}}{SCRAM_ITERATIONS},{}", parts.join(","))
}

/// Returns a password of 100 random bits.
pub fn generate_password() -> String {
    groups(&random::<20>(), 5)
}

/// Returns an app password of 140 random bits, and its hash. It cannot be guessed, so a fast hash is sufficient.
pub fn generate_app_password() -> (String, String) {
    let password = groups(&random::<28>(), 7);
    let hash = app_password_hash(password.as_bytes());
    (password, hash)
}

/// Compares a password with a hash from [`generate_app_password`], in about a microsecond.
pub fn app_password_matches(hash: &str, given: &[u8]) -> bool {
    app_password_hash(given).as_bytes().ct_eq(hash.as_bytes()).into()
}

fn app_password_hash(password: &[u8]) -> String {
    format!("{{SHA256}}{}", BASE64_STANDARD.encode(digest::digest(&digest::SHA256, password)))
}

fn groups(random: &[u8], length: usize) -> String {
    let character = |byte: &u8| char::from(ALPHABET[usize::from(byte % 32)]);
    let groups = random.chunks(length).map(|group| group.iter().map(character).collect());
    groups.collect::<Vec<String>>().join("-")
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the operating system supplies random numbers");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Password;

    #[test]
    fn every_new_hash_accepts_its_password_and_no_other() {
        let (app, app_hash) = generate_app_password();
        let generated = generate_password();
        for (password, stored) in [
            (generated.as_str(), hash(generated.as_bytes()).unwrap()),
            ("m²x", hash_imported("m²x".as_bytes())),
            (app.as_str(), app_hash.clone()),
        ] {
            let parsed = Password::parse(&stored, "ann@example.org").unwrap();
            assert!(parsed.matches(password.as_bytes()), "{stored}");
            assert!(!parsed.matches(generate_password().as_bytes()), "{stored}");
        }
        assert!(app_password_matches(&app_hash, app.as_bytes()));
        assert!(!app_password_matches(&app_hash, generated.as_bytes()));
        assert!(!app_password_matches("", b""));
    }

    #[test]
    fn an_unsuitable_password_is_rejected_with_the_cause() {
        for (password, cause) in [
            (&b"seven77"[..], "at least 8"),
            (b"          ", "at least 8"),
            (b"two\nlines of text", "line break"),
            (b"p\xe4ssword in Latin-1", "UTF-8"),
            (&[b'x'; 1_025], "at most 1024"),
        ] {
            assert!(hash(password).unwrap_err().contains(cause), "{cause}");
        }
    }
}
