//! SCRAM-SHA-256 (RFC 7677) over a passwd file.
//!
//! The first challenge comes before any proof, so it must not show whether a user exists. Every name gets the same
//! amount of work, and a salt of the usual length that stays the same for that name.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};

use credentials::{Password, ScramHash, ScramKeys, normalised};
use rsasl::callback::{Context, Request, SessionCallback, SessionData};
use rsasl::mechanisms::scram::properties::ScramStoredPassword;
use rsasl::prelude::{Mechname, SASLConfig, SASLServer, Session, SessionError, State};
use rsasl::property::{AuthId, AuthzId};
use rsasl::validate::{Validate, Validation, ValidationError};

use super::rules::Rules;
use super::sasl::{Credential, Denied, Identity, Step};
use super::users::{Entry, Users};
use crate::settings::Settings;

pub const NAME: &str = "SCRAM-SHA-256";
/// The iteration count and salt length of `doveadm pw`.
const USUAL_SHAPE: (NonZeroU32, usize) = (NonZeroU32::new(4_096).unwrap(), 16);

/// The secret from which salts are derived.
#[derive(Clone, Copy)]
pub struct SaltKey([u8; 32]);

pub struct Exchange(Box<Session<Lookup>>);

struct Lookup {
    users: Arc<Users>,
    rules: Rules,
    salt_key: SaltKey,
    peer: IpAddr,
    /// The entry whose keys were used for the challenge.
    entry: OnceLock<Entry>,
}

impl SaltKey {
    /// Stored salts survive a restart and are equal on all gateways, so derived ones should be too. Gateways usually
    /// share their private keys. The passwords cannot serve: a derived salt would let anybody test guesses offline.
    pub fn new(settings: &Settings) -> Self {
        let files = [
            settings.nodes_tls.as_ref().map(|it| it.key.as_path()),
            settings.tls.as_ref().map(|it| it.key.as_path()),
            Some("/etc/machine-id".as_ref()),
        ];
        let mut contents = files.into_iter().flatten().filter_map(|it| std::fs::read(it).ok());
        let secret = contents.find(|it| it.len() >= 32).unwrap_or_else(random);
        Self(blake3::derive_key("holdfast-front SCRAM salts", &secret))
    }

    fn salt(self, key: &str, length: usize) -> Vec<u8> {
        let mut salt = vec![0; length];
        blake3::Hasher::new_keyed(&self.0).update(key.as_bytes()).finalize_xof().fill(&mut salt);
        salt
    }
}

fn random() -> Vec<u8> {
    uuid::Uuid::new_v4().into()
}

impl Exchange {
    pub fn new(users: Arc<Users>, rules: Rules, salt_key: SaltKey, peer: IpAddr) -> Self {
        let config = SASLConfig::builder()
            .with_defaults()
            .with_callback(Lookup { users, rules, salt_key, peer, entry: OnceLock::new() })
            .expect("it has a mechanism");
        let name = Mechname::parse(NAME.as_bytes()).expect("a valid name");
        Self(Box::new(SASLServer::new(config).start_suggested(name).expect("it is compiled in")))
    }

    pub fn step(&mut self, response: &[u8]) -> Result<Step, Denied> {
        let mut answer = Vec::new();
        match (self.0.step(Some(response), &mut answer), self.0.validation()) {
            (Ok(State::Running), _) => Ok(Step::Challenge(answer)),
            (Ok(State::Finished(_)), Some(identity)) if answer.starts_with(b"v=") => {
                Ok(Step::Done(identity, answer))
            }
            _ => Err(Denied::Wrong(String::new())),
        }
    }
}

impl Lookup {
    /// RFC 5802 5.1 escapes two characters in names.
    fn key(&self, name: &str) -> String {
        self.rules.key(&name.replace("=2C", ",").replace("=3D", "="))
    }

    fn keys(&self, key: &str) -> ScramKeys {
        let entry = self.users.entry(key, self.peer);
        let (iterations, salt_length) = self.users.scram_shape.unwrap_or(USUAL_SHAPE);
        let derive = |password: &[u8]| {
            let salt = self.salt_key.salt(key, salt_length);
            ScramKeys::derive(ScramHash::Sha256, password, salt, iterations)
        };
        let keys = match entry.map(|entry| &entry.password) {
            Some(Password::Plain(text)) => derive(&normalised(text)),
            Some(Password::Scram(keys)) if keys.hash == ScramHash::Sha256 => {
                std::hint::black_box(derive(&random()));
                keys.clone()
            }
            _ => return derive(&random()),
        };
        if let Some(entry) = entry {
            self.entry.get_or_init(|| entry.clone());
        }
        keys
    }
}

impl Validation for Lookup {
    type Value = Identity;
}

impl SessionCallback for Lookup {
    fn callback(
        &self,
        _: &SessionData,
        context: &Context<'_>,
        request: &mut Request<'_>,
    ) -> Result<(), SessionError> {
        let user = context.get_ref::<AuthId>().filter(|_| request.is::<ScramStoredPassword<'_>>());
        let Some(user) = user else { return Ok(()) };
        let keys = self.keys(&self.key(user));
        let stored =
            ScramStoredPassword::new(keys.iterations.get(), &keys.salt, &keys.stored, &keys.server);
        request.satisfy::<ScramStoredPassword<'_>>(&stored).map(drop)
    }

    fn validate(
        &self,
        _: &SessionData,
        context: &Context<'_>,
        validate: &mut Validate<'_>,
    ) -> Result<(), ValidationError> {
        let (Some(user), Some(entry)) = (context.get_ref::<AuthId>(), self.entry.get()) else {
            return Ok(());
        };
        let key = self.key(user);
        if context.get_ref::<AuthzId>().is_none_or(|it| it.is_empty() || self.key(it) == key) {
            let fingerprint = entry.fingerprint;
            let credential = Some(Credential::Line { is_master: false, key, fingerprint });
            validate
                .finalize::<Self>(Identity { credential, ..Identity::of(entry.mailbox.clone()) });
        }
        Ok(())
    }
}
