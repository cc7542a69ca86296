//! SCRAM-SHA-256 (RFC 7677) over a passwd file.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;

use rsasl::callback::{Context, Request, SessionCallback, SessionData};
use rsasl::mechanisms::scram::properties::ScramStoredPassword;
use rsasl::prelude::{Mechname, SASLConfig, SASLServer, Session, SessionError, State};
use rsasl::property::{AuthId, AuthzId};
use rsasl::validate::{Validate, Validation, ValidationError};

use super::passwd::PasswdFile;
use super::password::{Password, ScramKeys};
use super::sasl::{Denied, Identity, Step};

pub const NAME: &str = "SCRAM-SHA-256";
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4_096).unwrap();

pub struct Exchange(Box<Session<Lookup>>);

struct Lookup {
    file: Arc<PasswdFile>,
    peer: IpAddr,
}

impl Exchange {
    pub fn new(file: Arc<PasswdFile>, peer: IpAddr) -> Self {
        let config = SASLConfig::builder()
            .with_defaults()
            .with_callback(Lookup { file, peer })
            .expect("it has a mechanism");
        let name = Mechname::parse(NAME.as_bytes()).expect("a valid name");
        Self(Box::new(SASLServer::new(config).start_suggested(name).expect("it is compiled in")))
    }

    pub fn step(&mut self, response: &[u8]) -> Result<Step, Denied> {
        let mut answer = Vec::new();
        match (self.0.step(Some(response), &mut answer), self.0.validation()) {
            (Ok(State::Running), _) => Ok(Step::Challenge(answer)),
            (Ok(State::Finished(_)), Some(user)) if answer.starts_with(b"v=") => {
                Ok(Step::Done(Identity::of(&user), answer))
            }
            _ => Err(Denied::Wrong(String::new())),
        }
    }
}

impl Validation for Lookup {
    type Value = String;
}

impl SessionCallback for Lookup {
    fn callback(
        &self,
        _: &SessionData,
        context: &Context<'_>,
        request: &mut Request<'_>,
    ) -> Result<(), SessionError> {
        let user = context.get_ref::<AuthId>().filter(|_| request.is::<ScramStoredPassword<'_>>());
        let keys = match user
            .and_then(|user| self.file.entry(user, self.peer))
            .map(|entry| entry.password)
        {
            Some(Password::Scram(keys)) => keys,
            Some(Password::Plain(text)) => {
                ScramKeys::derive(text.as_bytes(), uuid::Uuid::new_v4().into(), ITERATIONS)
            }
            _ => return Ok(()),
        };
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
        let is_own = |user: &&str| {
            context.get_ref::<AuthzId>().is_none_or(|wanted| wanted.is_empty() || wanted == *user)
        };
        if let Some(user) = context.get_ref::<AuthId>().filter(is_own) {
            validate.finalize::<Self>(user.to_lowercase());
        }
        Ok(())
    }
}
