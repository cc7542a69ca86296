//! Who logs in: by a passwd file, by Dovecot's auth socket, or as a master user for anybody.

mod dovecot;
mod passwd;
mod password;
mod penalty;
mod sasl;
mod scram;

use std::net::IpAddr;
use std::sync::Arc;

use subtle::ConstantTimeEq as _;

use crate::settings;
use dovecot::AuthSocket;
use passwd::PasswdFile;
use penalty::Penalties;
pub use sasl::{Denied, Identity, Step};

const PLAIN: &str = "PLAIN";

pub struct Authenticator {
    users: Users,
    masters: Option<Arc<PasswdFile>>,
    pub penalties: Penalties,
}

enum Users {
    File(Arc<PasswdFile>),
    Dovecot(AuthSocket),
    /// Anybody who knows this password, where there is one.
    Common(Option<String>),
}

/// One attempt to log in.
pub enum Exchange<'a> {
    Plain(&'a Authenticator, IpAddr),
    Scram(scram::Exchange),
    Dovecot(dovecot::Exchange),
}

impl Authenticator {
    pub fn new(settings: &settings::Auth) -> anyhow::Result<Self> {
        let users = match (&settings.passwd_file, &settings.dovecot_socket) {
            (Some(file), _) => Users::File(PasswdFile::open(file)?),
            (_, Some(socket)) => Users::Dovecot(AuthSocket::new(socket)),
            _ => Users::Common(settings.common_password.clone()),
        };
        let masters = settings.master_file.as_deref().map(PasswdFile::open).transpose()?;
        Ok(Self { users, masters, penalties: Penalties::default() })
    }

    pub async fn refresh(&self) {
        match &self.users {
            Users::File(file) => tokio::task::block_in_place(|| file.refresh()),
            Users::Dovecot(socket) => socket.refresh().await,
            Users::Common(_) => {}
        }
        self.penalties.forget_old();
    }

    /// The SASL mechanisms that every user can log in by.
    pub fn mechanisms(&self) -> Vec<String> {
        match &self.users {
            Users::Dovecot(socket) => socket.mechanisms(),
            Users::File(file) if file.allows_scram() => vec![PLAIN.into(), scram::NAME.into()],
            _ => vec![PLAIN.into()],
        }
    }

    pub async fn begin(&self, mechanism: &str, peer: IpAddr) -> Result<Exchange<'_>, Denied> {
        match (&self.users, mechanism) {
            (_, PLAIN) => Ok(Exchange::Plain(self, peer)),
            (Users::File(file), scram::NAME) => {
                Ok(Exchange::Scram(scram::Exchange::new(file.clone(), peer)))
            }
            (Users::Dovecot(socket), _) if socket.mechanisms().iter().any(|it| it == mechanism) => {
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
        let [wanted, user] =
            [wanted, user].map(|name| String::from_utf8_lossy(name).to_lowercase());
        let is_own = wanted.is_empty() || wanted == user;
        let identity = match (&self.users, &self.masters) {
            (_, Some(masters)) if !is_own => {
                let master = masters.verify(&user, password, peer).await;
                master.map(|it| Identity {
                    user: wanted,
                    master: Some(user.clone()),
                    delivers: it.delivers,
                })
            }
            (Users::Dovecot(socket), _) => {
                return socket.begin(PLAIN, peer).await?.step(Some(message)).await;
            }
            (Users::File(file), _) if is_own => {
                file.verify(&user, password, peer).await.map(|_| Identity::of(&user))
            }
            (Users::Common(Some(common)), _)
                if is_own && common.as_bytes().ct_eq(password).into() =>
            {
                Some(Identity::of(&user))
            }
            _ => None,
        };
        identity.map(|identity| Step::Done(identity, Vec::new())).ok_or(Denied::Wrong(user))
    }
}

impl Exchange<'_> {
    /// Takes the client's response; none where it sent no initial one.
    pub async fn step(&mut self, response: Option<&[u8]>) -> Result<Step, Denied> {
        match (self, response) {
            (Self::Dovecot(exchange), _) => exchange.step(response).await,
            (_, None) => Ok(Step::Challenge(Vec::new())),
            (Self::Plain(authenticator, peer), Some(message)) => {
                authenticator.plain(message, *peer).await
            }
            (Self::Scram(exchange), Some(message)) => {
                tokio::task::block_in_place(|| exchange.step(message))
            }
        }
    }
}
