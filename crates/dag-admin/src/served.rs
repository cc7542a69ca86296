//! Whether a user is served. Every page, column and command asks here, so that none denies what another knows.

use std::time::Duration;

use dag_api::admin::v1::{CopyStatus, GetStatusResponse};
use dag_client::v1::{Account, Forward, ListAccountsRequest, Mailbox, ResolveAddressResponse};
use dag_types::DatabaseId;
use serde::Serialize;
use units::show::listed;

use crate::accounts::{Accounts, key};
use crate::addresses::AddressSet;
use crate::admin::Admin;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::view::status::is_stalled;

/// The account is a part of other answers, which do not wait for a directory that is down.
const PATIENCE: Duration = Duration::from_secs(5);

/// A rejected message uses no storage, so a full mailbox keeps some room. Ordinary mail needs more than this.
const ROOM_MIN: u64 = 64 << 10;

/// From the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Nothing is known to be in the way.
    Served,
    /// The account could not be read.
    Unknown,
    /// A setting of this user keeps them from logging in, or from getting their mail.
    Restricted,
    /// A failure does.
    Interrupted,
}

/// The answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Service {
    /// The worst that applies.
    pub state: State,
    /// That in a word or two.
    pub summary: &'static str,
    /// A sentence for everything that applies.
    pub reasons: Vec<String>,
}

/// What the directory says about an address.
#[derive(Debug, Clone, Default)]
pub struct Entry {
    /// None if the address is no login name.
    pub account: Option<Account>,
    /// Where its mail goes.
    pub resolution: ResolveAddressResponse,
}

impl Entry {
    /// Asks the directory's active copy.
    pub async fn read(address: &str, admin: &Admin) -> Result<Self> {
        let read = async {
            let accounts = Accounts::connect(admin).await?;
            let resolution = accounts.resolve(address).await?;
            let user = resolution.mailbox.as_ref().map_or(address, |it| &it.mailbox_id).to_owned();
            let account =
                accounts.list(ListAccountsRequest { user, ..Default::default() }).await?.pop();
            Ok(Self { account, resolution })
        };
        let late = || {
            Failure::new(Exit::Unknown, "Cannot read the account.")
                .why("the directory did not respond in time")
        };
        tokio::time::timeout(PATIENCE, Box::pin(read)).await.unwrap_or_else(|_| Err(late()))
    }
}

impl Service {
    /// For the users of a database, from its copies, the gateways and the probes.
    pub fn of_database(status: &GetStatusResponse, database: u64) -> Self {
        let mut service = Self::of_copies(status, database);
        if database == DatabaseId::DIRECTORY.0 {
            return service;
        }
        if status.has_warning("DIRECTORY_NOT_MOUNTED") {
            service
                .interrupt("No logins", "The directory has no active copy, so nobody can log in.");
        }
        service.add_access(status, |ids| ids.contains(&database));
        service
    }

    /// For one address. `entry` is None if the directory could not be read, and `mailbox` if its database could not.
    pub fn of_address(
        status: &GetStatusResponse,
        database: Option<u64>,
        entry: Option<&Entry>,
        mailbox: Option<&Mailbox>,
    ) -> Self {
        let mut service = database.map_or_else(Self::served, |id| Self::of_database(status, id));
        if database.is_none() {
            service.add_access(status, |ids| {
                status.databases.iter().all(|it| ids.contains(&it.database_id)) && !ids.is_empty()
            });
        }
        match entry {
            Some(entry) => service.add_entry(entry, mailbox),
            None => service.add(
                State::Unknown,
                "Unknown",
                "The account and its forwards could not be read.",
            ),
        }
        let settings = mailbox.and_then(|it| Some((it, it.settings.as_ref()?)));
        if settings.is_some_and(|(it, limits)| {
            let least_room = ROOM_MIN.min(limits.quota_bytes / 2);
            (1..=it.used_bytes + least_room).contains(&limits.quota_bytes)
                || (1..=it.messages).contains(&limits.quota_messages)
        }) {
            service.restrict(
                "Full",
                "The mailbox is at its quota, so it rejects new mail that does not fit.",
            );
        }
        service
    }

    /// For a line in a list of accounts, which knows their domain's forwards but not their quotas.
    pub fn of_account(status: &GetStatusResponse, account: &Account, forwards: &[Forward]) -> Self {
        let forward = forwards.iter().find(|it| key(&it.source) == key(&account.address));
        let resolution = ResolveAddressResponse {
            domain_hosted: true,
            mailbox: Some(Default::default()),
            mailbox_address: account.address.clone(),
            forwarded: forward.is_some(),
            targets: forward.map(|it| it.targets.clone()).unwrap_or_default(),
            ..Default::default()
        };
        let entry = Entry { account: Some(account.clone()), resolution };
        Self::of_address(status, Some(account.database_id), Some(&entry), None)
    }

    /// The answer and its reasons on one line.
    pub fn words(&self) -> String {
        format!("{}. {}", self.summary, self.reasons.join(" ")).trim_end().to_owned()
    }

    fn served() -> Self {
        Self { state: State::Served, summary: "Served", reasons: Vec::new() }
    }

    fn of_copies(status: &GetStatusResponse, database: u64) -> Self {
        let mut service = Self::served();
        let mut copies = status.copies.iter().filter(|it| it.database_id == database);
        let active = copies.find(|it| it.status() == CopyStatus::Mounted);
        let listed = status.databases.iter().find(|it| it.database_id == database);
        if listed.map_or(active.is_none(), |it| it.active_node == 0) {
            service.interrupt(
                "No service",
                "The database has no active copy. New mail waits with its senders.",
            );
        } else if active.is_some_and(|it| is_stalled(status, it)) {
            service.interrupt(
                "Cannot store mail",
                "The database accepts no changes. New mail waits with its senders.",
            );
        }
        service
    }

    /// `is_among` says whether a list of databases has the one in question.
    fn add_access(&mut self, status: &GetStatusResponse, is_among: impl Fn(&[u64]) -> bool) {
        if has_no_gateway(status, None) {
            return self.interrupt(
                "No service",
                "Every gateway is down. New mail waits with its senders.",
            );
        }
        let Some(outage) = status.probe_outage.as_ref().filter(|it| is_among(&it.database_ids))
        else {
            return;
        };
        let receiving = is_among(&outage.receiving_ids);
        let reading = is_among(&outage.reading_ids);
        let summary = match (receiving, reading) {
            _ if outage.intermittent => "Intermittent",
            (true, true) => "No service",
            (true, false) => "Cannot receive",
            (false, true) => "Cannot read",
            (false, false) => "Cannot send",
        };
        let which = if outage.intermittent { "Some probes" } else { "Probes" };
        let verbs = verbs([receiving, reading, is_among(&outage.sending_ids)]);
        self.interrupt(summary, format!("{which} fail to {verbs} mail."));
    }

    fn add_entry(&mut self, Entry { account, resolution }: &Entry, mailbox: Option<&Mailbox>) {
        let ResolveAddressResponse { domain_hosted, forwarded, targets, .. } = resolution;
        match account {
            Some(account) => self.add_account(account),
            None if resolution.mailbox.is_none() => {}
            None if *domain_hosted => self.restrict("No account", "The mailbox has no account, so only a password file or Dovecot can let its user in."),
            None => {}
        }
        let names = account.iter().flat_map(|it| it.other_addresses.iter());
        let names = names.chain(mailbox.iter().flat_map(|it| &it.addresses));
        let own = AddressSet::of(names.chain([&resolution.mailbox_address]));
        let (kept, away): (Vec<&String>, Vec<&String>) = targets.iter().partition(|it| own.has(it));
        let away = listed(&away, 10);
        match (resolution.mailbox.is_some(), *forwarded) {
            (false, _) if targets.is_empty() => {
                self.restrict("No such address", "Mail for it is rejected.")
            }
            (false, _) => {
                self.add(State::Served, "", format!("It has no mailbox. Its mail goes to {away}."));
                self.summary = if self.state == State::Served { "Forwarded" } else { self.summary };
            }
            (true, true) if targets.is_empty() => self
                .restrict("Forwarded away", "Its forward leads nowhere, so its mail is rejected."),
            (true, true) if kept.is_empty() => self.restrict(
                "Forwarded away",
                format!("Its mail goes to {away}, and the mailbox gets no copy."),
            ),
            (true, true) if !away.is_empty() => {
                self.add(State::Served, "", format!("A copy of its mail goes to {away}."))
            }
            (true, _) => {}
        }
        if !domain_hosted && account.is_some() {
            self.restrict(
                "Domain not hosted",
                "Its domain is not hosted, so Postfix rejects its mail.",
            );
        }
    }

    fn add_account(&mut self, account: &Account) {
        if account.mailbox_deleted {
            self.restrict(
                "Deleted",
                "The mailbox is deleted, and `dagctl mailbox undelete` can still bring it back.",
            );
        } else if account.disabled {
            self.restrict("Login disabled", "The account is disabled, so nobody can log in.");
        } else if !account.has_password && account.app_passwords.is_empty() {
            self.restrict("No password", "The account has no password, so nobody can log in.");
        }
        for (what, allowed) in [("use", &account.services), ("log in from", &account.networks)] {
            if !allowed.is_empty() {
                self.add(
                    State::Served,
                    "",
                    format!("The account may only {what} {}.", listed(allowed, 10)),
                );
            }
        }
    }

    fn interrupt(&mut self, summary: &'static str, reason: impl Into<String>) {
        self.add(State::Interrupted, summary, reason);
    }

    fn restrict(&mut self, summary: &'static str, reason: impl Into<String>) {
        self.add(State::Restricted, summary, reason);
    }

    fn add(&mut self, state: State, summary: &'static str, reason: impl Into<String>) {
        if state > self.state {
            (self.state, self.summary) = (state, summary);
        }
        self.reasons.push(reason.into());
    }
}

/// Whether all known gateways, or all of one site, are down.
pub fn has_no_gateway(status: &GetStatusResponse, site: Option<&str>) -> bool {
    let known = status.gateways.iter().filter(|it| site.is_none_or(|site| it.site == site));
    known.map(|it| it.down).min() == Some(true)
}

/// Those of `receive`, `read` and `send` that are selected.
pub(crate) fn verbs(selected: [bool; 3]) -> String {
    let verbs = ["receive", "read", "send"].into_iter().zip(selected).filter(|it| it.1);
    listed(&Vec::from_iter(verbs.map(|it| it.0)), 3).replace(" and ", " or ")
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{Database, GatewayStatus, ProbeOutage};
    use dag_client::v1::MailboxRef;

    use super::*;

    #[test]
    fn whatever_keeps_a_user_from_their_mail_is_the_answer() {
        type Change = fn(&mut GetStatusResponse, &mut Account, &mut ResolveAddressResponse);
        fn outage(reading_ids: &[u64]) -> Option<ProbeOutage> {
            let (database_ids, sending_ids) = (vec![16, 17], vec![16, 17]);
            let reading_ids = reading_ids.into();
            Some(ProbeOutage {
                database_ids,
                reading: true,
                reading_ids,
                sending_ids,
                ..Default::default()
            })
        }
        let cases: [(Change, &str); 9] = [
            (|_, _, _| (), "Served"),
            (|it, _, _| it.databases[0].active_node = 0, "No service"),
            (|it, _, _| it.gateways[0].down = true, "No service"),
            (|it, _, _| it.probe_outage = outage(&[16]), "Cannot read"),
            (|it, _, _| it.probe_outage = outage(&[17]), "Cannot send"),
            (|_, it, _| it.disabled = true, "Login disabled"),
            (|_, it, _| it.has_password = false, "No password"),
            (|_, _, it| (it.forwarded, it.targets) = (true, vec!["b@y".into()]), "Forwarded away"),
            (
                |_, _, it| (it.forwarded, it.targets) = (true, vec!["b@y".into(), "a@x".into()]),
                "Served",
            ),
        ];
        for (change, expected) in cases {
            let mut status = GetStatusResponse {
                databases: vec![Database { database_id: 16, active_node: 1, ..Default::default() }],
                gateways: vec![GatewayStatus::default()],
                ..Default::default()
            };
            let mut account = Account { has_password: true, ..Default::default() };
            let mut resolution = ResolveAddressResponse {
                domain_hosted: true,
                mailbox: Some(MailboxRef::default()),
                mailbox_address: "a@x".into(),
                ..Default::default()
            };
            change(&mut status, &mut account, &mut resolution);
            let entry = Entry { account: Some(account), resolution };
            assert_eq!(
                Service::of_address(&status, Some(16), Some(&entry), None).summary,
                expected
            );
            assert_ne!(Service::of_address(&status, Some(16), None, None).state, State::Served);
        }
    }
}
