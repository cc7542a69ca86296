//! Who logs in: by a passwd file, by Dovecot's auth socket, or as a master user for anybody.
//!
//! Whatever is not understood denies access.

mod census;
mod crypt;
mod dovecot;
mod dovecot_reply;
#[cfg(test)]
mod login_test;
mod passwd;
mod password;
#[cfg(test)]
mod password_test;
mod penalty;
mod probe;
mod review;
mod rules;
mod sasl;
mod scram;
mod sessions;
mod users;
#[cfg(test)]
mod users_test;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use subtle::ConstantTimeEq as _;
use tokio::task::block_in_place;
use tokio_util::sync::CancellationToken;

use crate::settings::Settings;
pub use census::Census;
use dovecot::AuthSocket;
use passwd::PasswdFile;
pub use penalty::Origin;
use penalty::Penalties;
use probe::ProbePassword;
use rules::Rules;
use sasl::Credential;
pub use sasl::{Denied, Identity, Step};
use scram::SaltKey;
use sessions::{Login, Sessions};
pub use users::Listing;

const PLAIN: &str = "PLAIN";
const LOGIN: &str = "LOGIN";

pub struct Authenticator {
    source: Source,
    masters: Option<Arc<PasswdFile>>,
    rules: Rules,
    salt_key: SaltKey,
    sessions: Sessions,
    dovecot_recheck: Option<Duration>,
    pub penalties: Penalties,
    pub probe_password: ProbePassword,
}

enum Source {
    File(Arc<PasswdFile>),
    Dovecot(AuthSocket),
    /// Anybody who knows this password, where there is one.
    Common(Option<String>),
}

/// One attempt to log in.
pub enum Exchange<'a> {
    Plain(&'a Authenticator, IpAddr),
    /// With the user name, once it has been sent.
    Login(&'a Authenticator, IpAddr, Option<Vec<u8>>),
    Scram(scram::Exchange),
    Dovecot(dovecot::Exchange<'a>),
}

impl Authenticator {
    pub fn new(settings: &Settings) -> anyhow::Result<Self> {
        let auth = &settings.auth;
        let rules = Rules::new(auth)?;
        let source = match (&auth.passwd_file, &auth.dovecot_socket) {
            (Some(file), _) => Source::File(PasswdFile::open(file, rules.clone())?),
            (_, Some(socket)) => Source::Dovecot(AuthSocket::new(socket, rules.clone())),
            _ => Source::Common(auth.common_password.clone()),
        };
        let masters =
            auth.master_file.as_ref().map(|it| PasswdFile::open(it, rules.without_domain()));
        Ok(Self {
            source,
            masters: masters.transpose()?,
            rules,
            salt_key: SaltKey::new(settings),
            sessions: Sessions::default(),
            dovecot_recheck: Some(auth.dovecot_recheck_seconds).filter(|it| !it.is_zero()),
            penalties: Penalties::default(),
            probe_password: ProbePassword::open(auth.probe_password_file.as_deref())?,
        })
    }

    /// What keeps users from logging in, for `--check`.
    pub async fn problems(&self) -> Vec<String> {
        let mut problems = match &self.source {
            Source::File(file) => file.problems(),
            Source::Dovecot(socket) => socket.problem().await.into_iter().collect(),
            Source::Common(_) => Vec::new(),
        };
        problems.extend(self.masters.iter().flat_map(|file| file.problems()));
        problems
    }

    pub async fn refresh(&self) {
        if let Source::Dovecot(socket) = &self.source
            && let Some(error) = socket.problem().await
        {
            tracing::error!(
                error,
                "cannot use Dovecot's authentication socket; all logins will fail"
            );
        }
        self.penalties.forget_old();
    }

    fn passwd_file(&self) -> Option<&PasswdFile> {
        match &self.source {
            Source::File(file) => Some(file),
            _ => None,
        }
    }

    /// Whether a user of the passwd file has this address as their mailbox.
    pub fn listing(&self, address: &str) -> Listing {
        let Some(file) = self.passwd_file() else { return Listing::Absent };
        let users = block_in_place(|| file.users());
        users.map_or(Listing::Unknown, |users| users.listing(&self.rules.key(address)))
    }

    /// Cancels `end` when the identity's login is no longer valid.
    pub fn watch(&self, identity: &Identity, peer: IpAddr, end: &CancellationToken) {
        match &identity.credential {
            Some(Credential::Dovecot { .. }) if self.dovecot_recheck.is_none() => {}
            Some(credential) => {
                self.sessions.add(Login { credential: credential.clone(), peer }, end.clone())
            }
            None => {}
        }
    }

    /// The SASL mechanisms that every user can log in by.
    pub fn mechanisms(&self) -> Vec<String> {
        let mut mechanisms = match &self.source {
            Source::Dovecot(socket) => socket.mechanisms(),
            Source::File(file) if file.allows_scram() => vec![PLAIN.into(), scram::NAME.into()],
            _ => vec![PLAIN.into()],
        };
        let has = |name: &str| mechanisms.iter().any(|it| it == name);
        if has(PLAIN) && !has(LOGIN) {
            mechanisms.push(LOGIN.into());
        }
        mechanisms
    }

    pub async fn begin(&self, mechanism: &str, peer: IpAddr) -> Result<Exchange<'_>, Denied> {
        let offers = |name: &str| self.mechanisms().iter().any(|it| it == name);
        match (&self.source, mechanism) {
            (_, PLAIN) => Ok(Exchange::Plain(self, peer)),
            (_, LOGIN) if offers(PLAIN) => Ok(Exchange::Login(self, peer, None)),
            (Source::File(file), scram::NAME) => {
                let users = block_in_place(|| file.users())?;
                let rules = self.rules.clone();
                Ok(Exchange::Scram(scram::Exchange::new(users, rules, self.salt_key, peer)))
            }
            (Source::Dovecot(socket), _) if offers(mechanism) => {
                socket.begin(mechanism, peer).await.map(Exchange::Dovecot)
            }
            _ => Err(Denied::UnknownMechanism),
        }
    }

    /// RFC 4616.
    async fn plain(&self, message: &[u8], peer: IpAddr) -> Result<Step, Denied> {
        let [wanted, user, password] = message.split(|byte| *byte == 0).collect::<Vec<_>>()[..]
        else {
            return Err(Denied::Wrong(String::new()));
        };
        let (Ok(wanted), Ok(user)) = (str::from_utf8(wanted), str::from_utf8(user)) else {
            return Err(Denied::Wrong(String::new()));
        };
        let (wanted, user) = (wanted.to_lowercase(), user.to_lowercase());
        let is_own = wanted.is_empty() || self.rules.key(&wanted) == self.rules.key(&user);
        // Before any other source, because Dovecot would count a failure against the client's address.
        if crate::probe::is_address(&user) {
            if !is_own || !self.probe_password.accepts(password) {
                return Err(Denied::Wrong(user));
            }
            return Ok(Step::Done(Identity { is_probe: true, ..Identity::of(user) }, Vec::new()));
        }
        let line = |file: &PasswdFile, fingerprint| {
            Some(Credential::Line { is_master: !is_own, key: file.rules.key(&user), fingerprint })
        };
        let identity = match (&self.source, &self.masters) {
            (_, Some(masters)) if !is_own => {
                let entry = masters.verify(&user, password, peer).await?;
                Identity {
                    user: self.rules.qualified(&wanted),
                    master: Some(user.clone()),
                    delivers: entry.delivers,
                    is_probe: false,
                    credential: line(masters, entry.fingerprint),
                }
            }
            (Source::Dovecot(socket), _) => return socket.plain(message, peer).await,
            (Source::File(file), _) if is_own => {
                let entry = file.verify(&user, password, peer).await?;
                Identity {
                    credential: line(file, entry.fingerprint),
                    ..Identity::of(entry.mailbox)
                }
            }
            (Source::Common(Some(common)), _)
                if is_own && common.as_bytes().ct_eq(password).into() =>
            {
                Identity::of(self.rules.qualified(&user))
            }
            _ => return Err(Denied::Wrong(user)),
        };
        Ok(Step::Done(identity, Vec::new()))
    }
}

impl Exchange<'_> {
    /// Takes the client's response; none where it sent no initial one.
    pub async fn step(&mut self, response: Option<&[u8]>) -> Result<Step, Denied> {
        match (self, response) {
            (Self::Dovecot(exchange), _) => exchange.step(response).await,
            // The prompts are those of draft-murchison-sasl-login, which some clients compare.
            (Self::Login(..), None) => Ok(Step::Challenge("Username:".into())),
            (Self::Login(_, _, user @ None), Some(name)) => {
                *user = Some(name.to_vec());
                Ok(Step::Challenge("Password:".into()))
            }
            (Self::Login(authenticator, peer, Some(user)), Some(password)) => {
                authenticator.plain(&[&[][..], user, password].join(&0), *peer).await
            }
            (_, None) => Ok(Step::Challenge(Vec::new())),
            (Self::Plain(authenticator, peer), Some(message)) => {
                authenticator.plain(message, *peer).await
            }
            (Self::Scram(exchange), Some(message)) => block_in_place(|| exchange.step(message)),
        }
    }
}
