//! An account as the directory reports it, and whom it admits.

use dag_client::{Place, v1 as api};
use dag_types::DatabaseId;

use crate::auth::attempt::Attempt;
use crate::auth::grant::Grant;

/// What the directory reports about a login name.
pub enum Lookup {
    Found(Box<Record>),
    Absent,
    /// The name may have an account that this copy does not have.
    Unknown,
}

pub struct Record {
    pub place: Place,
    pub account: api::Account,
}

impl From<api::Login> for Lookup {
    fn from(login: api::Login) -> Self {
        match (login.state(), login.account) {
            (api::LoginState::NotFound, _) => Self::Absent,
            (api::LoginState::Found, Some(account)) => {
                let Ok(mailbox) = account.mailbox_id.parse() else { return Self::Unknown };
                let place = Place { mailbox, database: DatabaseId(account.database_id) };
                Self::Found(Box::new(Record { place, account }))
            }
            _ => Self::Unknown,
        }
    }
}

impl Lookup {
    pub fn found(self) -> Option<Record> {
        match self {
            Self::Found(record) => Some(*record),
            Self::Absent | Self::Unknown => None,
        }
    }
}

impl Record {
    /// Whether the right password is sufficient. A network that cannot be parsed admits nobody.
    pub fn admits(&self, attempt: Attempt) -> bool {
        let api::Account { disabled, mailbox_deleted, services, networks, .. } = &self.account;
        let peer = attempt.peer.to_canonical();
        let has_peer =
            |text: &String| credentials::passwd::network(text).is_ok_and(|it| it.contains(&peer));
        !disabled
            && !mailbox_deleted
            && (services.is_empty() || services.iter().any(|it| it == attempt.service.name()))
            && (networks.is_empty() || networks.iter().any(has_peer))
    }

    pub fn grant(&self, name: &str, hash: &str) -> Grant {
        let fingerprint = blake3::hash(hash.as_bytes());
        Grant { name: name.to_owned(), mailbox: self.place.mailbox, fingerprint }
    }

    /// The name of the app password with this hash.
    pub fn app_password(&self, hash: &str) -> Option<String> {
        self.account.app_passwords.iter().find(|app| app.hash == hash).map(|app| app.name.clone())
    }

    /// Whether the login of an open session would succeed again.
    pub fn upholds(&self, grant: &Grant, attempt: Attempt) -> bool {
        let apps = self.account.app_passwords.iter().map(|app| &app.hash);
        let mut hashes = apps.chain([&self.account.password_hash]);
        self.place.mailbox == grant.mailbox
            && self.admits(attempt)
            && hashes.any(|hash| blake3::hash(hash.as_bytes()) == grant.fingerprint)
    }
}

#[cfg(test)]
mod tests {
    use dag_types::MailboxId;

    use super::*;
    use crate::auth::attempt::Service;

    type Change = fn(&mut api::Account);

    fn record(change: Change) -> Record {
        let mut account = api::Account {
            mailbox_id: MailboxId([1; 16]).to_string(),
            password_hash: "own".into(),
            app_passwords: vec![api::AppPassword { hash: "app".into(), ..Default::default() }],
            ..Default::default()
        };
        change(&mut account);
        let login = api::Login { state: api::LoginState::Found.into(), account: Some(account) };
        Lookup::from(login).found().unwrap()
    }

    #[test]
    fn a_session_lasts_while_its_login_would_succeed_again() {
        let attempt = Attempt::new(Service::Imap, "::ffff:192.0.2.7".parse().unwrap());
        let grants = ["own", "app"].map(|hash| record(|_| ()).grant("ann@example.org", hash));
        let changes: [(Change, [bool; 2]); 12] = [
            (|it| it.version += 1, [true, true]),
            (|it| it.database_id += 1, [true, true]),
            (|it| it.services = vec!["smtp".into(), "imap".into()], [true, true]),
            (|it| it.networks = vec!["::1".into(), "192.0.2.0/24".into()], [true, true]),
            (|it| it.password_hash = "new".into(), [false, true]),
            (|it| it.app_passwords.clear(), [true, false]),
            (|it| it.disabled = true, [false, false]),
            (|it| it.mailbox_deleted = true, [false, false]),
            (|it| it.services = vec!["smtp".into()], [false, false]),
            (|it| it.networks = vec!["198.51.100.0/24".into()], [false, false]),
            (|it| it.networks = vec!["anywhere".into()], [false, false]),
            (|it| it.mailbox_id = MailboxId([2; 16]).to_string(), [false, false]),
        ];
        for (number, (change, expected)) in changes.into_iter().enumerate() {
            let changed = record(change);
            assert_eq!(
                grants.each_ref().map(|it| changed.upholds(it, attempt)),
                expected,
                "{number}"
            );
        }
    }

    #[test]
    fn a_response_that_is_not_understood_is_never_an_absent_user() {
        for state in [0, 1, 3, 99] {
            assert!(matches!(Lookup::from(api::Login { state, account: None }), Lookup::Unknown));
        }
    }
}
