//! Who logs in: by the directory's accounts, a passwd file or Dovecot's auth socket, or as a master user for anybody.
//!
//! Whatever is not understood denies access.

mod attempt;
mod census;
mod directory;
mod dovecot;
mod dovecot_reply;
mod grant;
mod hashing;
#[cfg(test)]
mod login_test;
mod passwd;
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

use std::sync::Arc;
use std::time::Duration;

use dag_client::Client;
use subtle::ConstantTimeEq as _;
use tokio::task::block_in_place;
use tokio_util::sync::CancellationToken;

use crate::settings::Settings;
pub use attempt::{Attempt, Service};
pub use census::Census;
pub use directory::ChangeError;
use directory::{Directory, Owner};
use dovecot::AuthSocket;
use passwd::PasswdFile;
pub use penalty::Origin;
use penalty::Penalties;
use probe::ProbePassword;
use rules::Rules;
pub use sasl::{Credential, Denied, Identity, Step};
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
    Directory(Directory),
    File(Arc<PasswdFile>),
    Dovecot(AuthSocket),
    /// Anybody who knows this password, where there is one.
    Common(Option<String>),
}

/// One attempt to log in.
pub enum Exchange<'a> {
    Plain(&'a Authenticator, Attempt),
    /// With the user name, once it has been sent.
    Login(&'a Authenticator, Attempt, Option<Vec<u8>>),
    Scram(scram::Exchange),
    Dovecot(dovecot::Exchange<'a>),
}

impl Authenticator {
    pub fn new(settings: &Settings, client: &Client) -> anyhow::Result<Self> {
        let auth = &settings.auth;
        let rules = Rules::new(auth)?;
        let source = match (&auth.passwd_file, &auth.dovecot_socket) {
            _ if auth.directory => {
                Source::Directory(Directory::new(client.clone(), settings.patience_seconds))
            }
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
            Source::Directory(_) | Source::Common(_) => Vec::new(),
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
        if let Some(directory) = self.directory() {
            directory.forget_old();
        }
        self.penalties.forget_old();
    }

    pub fn directory(&self) -> Option<&Directory> {
        match &self.source {
            Source::Directory(directory) => Some(directory),
            _ => None,
        }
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
    pub fn watch(
        &self,
        identity: &Identity,
        Attempt { peer, service, .. }: Attempt,
        end: &CancellationToken,
    ) {
        match &identity.credential {
            Some(Credential::Dovecot { .. }) if self.dovecot_recheck.is_none() => {}
            Some(credential) => self
                .sessions
                .add(Login { credential: credential.clone(), peer, service }, end.clone()),
            None => {}
        }
        if let (Some(directory), Some(admission)) = (self.directory(), identity.admission) {
            directory.note_session(admission);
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

    pub async fn begin(&self, mechanism: &str, attempt: Attempt) -> Result<Exchange<'_>, Denied> {
        let offers = |name: &str| self.mechanisms().iter().any(|it| it == name);
        match (&self.source, mechanism) {
            (_, PLAIN) => Ok(Exchange::Plain(self, attempt)),
            (_, LOGIN) if offers(PLAIN) => Ok(Exchange::Login(self, attempt, None)),
            (Source::File(file), scram::NAME) => {
                let users = block_in_place(|| file.users())?;
                let rules = self.rules.clone();
                Ok(Exchange::Scram(scram::Exchange::new(users, rules, self.salt_key, attempt.peer)))
            }
            (Source::Dovecot(socket), _) if offers(mechanism) => {
                socket.begin(mechanism, attempt).await.map(Exchange::Dovecot)
            }
            _ => Err(Denied::UnknownMechanism),
        }
    }

    /// Verifies the old password of a user who wants a new one, and returns where to change it.
    pub async fn verify_owner(
        &self,
        user: &str,
        password: &[u8],
        attempt: Attempt,
    ) -> Result<(&Directory, Owner), Denied> {
        let Some(directory) = self.directory() else {
            return Err(Denied::Unavailable(
                "passwords can be changed only in the directory".into(),
            ));
        };
        let owner = directory.verify_owner(&self.rules.qualified(user), password, attempt).await?;
        Ok((directory, owner))
    }

    /// Decides a login with a PLAIN message (RFC 4616), for every source of users.
    pub async fn plain(&self, message: &[u8], attempt: Attempt) -> Result<Identity, Denied> {
        let peer = attempt.peer;
        let [wanted, user, password] = message.split(|byte| *byte == 0).collect::<Vec<_>>()[..]
        else {
            return Err(Denied::Wrong(String::new()));
        };
        let (Ok(wanted), Ok(user)) = (str::from_utf8(wanted), str::from_utf8(user)) else {
            return Err(Denied::Wrong(String::new()));
        };
        let typed = user;
        let (wanted, user) = (wanted.to_lowercase(), user.to_lowercase());
        let is_own = wanted.is_empty() || self.rules.key(&wanted) == self.rules.key(&user);
        // Master users never send mail, and probes use only IMAP.
        if (attempt.service == Service::Smtp && !is_own)
            || (attempt.service != Service::Imap && crate::probe::is_address(&user))
        {
            return Err(Denied::Wrong(user));
        }
        // Before any other source, because Dovecot would count a failure against the client's address.
        if crate::probe::is_address(&user) {
            if !is_own || !self.probe_password.accepts(password) {
                return Err(Denied::Wrong(user));
            }
            return Ok(Identity { is_probe: true, ..Identity::of(user) });
        }
        let line = |file: &PasswdFile, fingerprint| {
            Some(Credential::Line { is_master: !is_own, key: file.rules.key(&user), fingerprint })
        };
        let identity = match (&self.source, &self.masters) {
            (_, Some(masters)) if !is_own => {
                let entry = masters.verify(&user, password, peer).await?;
                Identity {
                    master: Some(user.clone()),
                    delivers: entry.delivers,
                    credential: line(masters, entry.fingerprint),
                    ..Identity::of(self.rules.qualified(&wanted))
                }
            }
            (Source::Directory(directory), _) if is_own => {
                // The directory decides which spellings are the same address.
                let name = self.rules.qualified(typed);
                directory.log_in(&name, password, attempt, &self.penalties).await?
            }
            (Source::Dovecot(socket), _) => socket.plain(message, attempt).await?,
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
        Ok(identity)
    }
}

impl Exchange<'_> {
    /// Takes the client's response; none where it sent no initial one.
    pub async fn step(&mut self, response: Option<&[u8]>) -> Result<Step, Denied> {
        let done = |identity| Step::Done(identity, Vec::new());
        match (self, response) {
            (Self::Dovecot(exchange), _) => exchange.step(response).await,
            // The prompts are those of draft-murchison-sasl-login, which some clients compare.
            (Self::Login(..), None) => Ok(Step::Challenge("Username:".into())),
            (Self::Login(_, _, user @ None), Some(name)) => {
                *user = Some(name.to_vec());
                Ok(Step::Challenge("Password:".into()))
            }
            (Self::Login(authenticator, attempt, Some(user)), Some(password)) => {
                authenticator.plain(&[&[][..], user, password].join(&0), *attempt).await.map(done)
            }
            (_, None) => Ok(Step::Challenge(Vec::new())),
            (Self::Plain(authenticator, attempt), Some(message)) => {
                authenticator.plain(message, *attempt).await.map(done)
            }
            (Self::Scram(exchange), Some(message)) => block_in_place(|| exchange.step(message)),
        }
    }
}
