//! The accounts, domains and forwards of a restore point.
//!
//! They are restored through the provisioner's calls, apart from the former owners of addresses, and nothing that exists is replaced.

use std::collections::{BTreeMap, BTreeSet};

use backup::Point;
use bytes::Bytes;
use dag_admin::accounts::{Accounts, Mode, granted, is_retryable, rejection};
use dag_admin::admin::Admin;
use dag_admin::connect::{cannot, connect};
use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};
use dag_api::Reason;
use dag_api::admin::v1::{FormerOwner, RestoreFormerOwnersRequest};
use dag_client::ITEMS_MAX;
use dag_client::v1::{
    AccountChange, AppPassword, ChangeDkimKeyRequest, DkimChange, DomainChange, Effect,
    Expectation, Forward, ForwardChange, ItemResult, SetOperatorScriptRequest,
    SetSendingLimitRequest, TextList,
};
use dag_types::{DatabaseId, MailboxId};
use directory::accounts::release::ReleaseRecord;
use directory::accounts::scripts::ScriptRecord;
use directory::accounts::sending::{KEYS, SendingRecord};
use directory::accounts::{AccountRecord, DomainRecord, ForwardRecord};
use directory::table::Table;
use prost::Message;

use super::service::{Client, Service};
use super::source::Saved;

/// The size after which a request takes no more items.
const REQUEST_BYTES: usize = 1 << 20;
const APPLY: Mode = Mode { dry_run: false, add_domains: true };

/// The directory's records by their ids, with the markers of removed ones.
#[derive(Debug, Default)]
pub struct SavedAccounts {
    accounts: BTreeMap<Bytes, AccountRecord>,
    domains: BTreeMap<Bytes, DomainRecord>,
    forwards: BTreeMap<Bytes, ForwardRecord>,
    releases: BTreeMap<Bytes, ReleaseRecord>,
    scripts: BTreeMap<Bytes, ScriptRecord>,
    sending: BTreeMap<Bytes, SendingRecord>,
    updated: BTreeSet<MailboxId>,
}

impl SavedAccounts {
    /// A point from before DAG version 3 has none.
    pub fn of(point: &Point) -> Result<Self> {
        let rows = &point.directory_rows;
        let mut saved = Self::default();
        for kind in Table::ALL {
            match kind {
                Table::Accounts => saved.accounts = table(rows, kind)?,
                Table::Domains => saved.domains = table(rows, kind)?,
                Table::Forwards => saved.forwards = table(rows, kind)?,
                Table::Releases => saved.releases = table(rows, kind)?,
                Table::Scripts => saved.scripts = table(rows, kind)?,
                Table::Sending => saved.sending = table(rows, kind)?,
                // These are restored with the mailboxes.
                Table::Mailboxes | Table::Moves => {}
                // These are not saved.
                Table::Addresses
                | Table::Counts
                | Table::Feed
                | Table::Stamps
                | Table::PurgedAddresses
                | Table::Histories
                | Table::Shares
                | Table::Report => {}
            }
        }
        Ok(saved)
    }

    /// Adds what an unfinished restore had not brought yet.
    pub fn complete_with(&mut self, origin: &Self) {
        fn complete<T: Clone>(own: &mut BTreeMap<Bytes, T>, origin: &BTreeMap<Bytes, T>) {
            for (id, record) in origin {
                own.entry(id.clone()).or_insert_with(|| record.clone());
            }
        }
        complete(&mut self.accounts, &origin.accounts);
        complete(&mut self.domains, &origin.domains);
        complete(&mut self.forwards, &origin.forwards);
        complete(&mut self.releases, &origin.releases);
        complete(&mut self.scripts, &origin.scripts);
        complete(&mut self.sending, &origin.sending);
    }

    /// Tells a new DAG which addresses have had other owners.
    pub(crate) async fn restore_former_owners(&self, service: &Service) -> Result {
        let owners = self.releases.iter().map(|(id, it)| FormerOwner {
            address_id: id.clone(),
            mailbox_id: it.mailbox.clone(),
            had_others: it.had_others,
        });
        for owners in batches(owners) {
            let (what, request) =
                ("restore the former owners of addresses", RestoreFormerOwnersRequest { owners });
            let call = Client::restore_former_owners;
            service.call(what, DatabaseId::DIRECTORY.0, &request, call).await?;
        }
        Ok(())
    }

    /// The forwards that existed at the point.
    pub(crate) fn forwards(&self) -> impl Iterator<Item = Forward> {
        self.forwards.values().filter(|it| it.is_present()).map(|it| Forward {
            source: it.source.clone(),
            targets: it.targets.iter().map(|target| target.address.clone()).collect(),
        })
    }

    fn account(&self, mailbox: &Saved) -> Option<&AccountRecord> {
        self.accounts.get(&mailbox.id.0[..]).filter(|account| account.is_present())
    }

    /// The number of these mailboxes that have an account.
    pub fn count<'a>(&self, mailboxes: impl Iterator<Item = &'a Saved>) -> u64 {
        mailboxes.filter(|mailbox| self.account(mailbox).is_some()).count() as u64
    }

    /// Replaces the accounts with those of a later point, so that no old password or withdrawn access returns. A
    /// mailbox that was purged by then has lost its account for that reason alone, and keeps the earlier one.
    pub(crate) fn update_to(&mut self, point: &Point) -> Result {
        // The published DNS records are those of the later keys.
        self.sending.extend(table(&point.directory_rows, Table::Sending)?);
        let mut later = table::<AccountRecord>(&point.directory_rows, Table::Accounts)?;
        for id in point.directory.values().map(|record| record.id()) {
            let (Some(own), Some(newer)) =
                (self.accounts.get_mut(&id.0[..]), later.remove(&id.0[..]))
            else {
                continue;
            };
            if *own != newer {
                *own = newer;
                self.updated.insert(id);
            }
        }
        Ok(())
    }

    /// A note for each of these mailboxes whose account [`Self::update_to`] has replaced.
    pub(crate) fn updated<'a>(&self, mailboxes: impl Iterator<Item = &'a Saved>) -> Vec<String> {
        let note = |mailbox: &Saved| {
            format!(
                "the account {} was changed or removed after this point, and stays as the latest \
                 point has it",
                mailbox.name()
            )
        };
        mailboxes.filter(|it| self.updated.contains(&it.id)).map(note).collect()
    }

    /// Restores the operator's Sieve scripts.
    pub(crate) async fn restore_scripts(&self, admin: &Admin) -> Result {
        let client = Accounts::connect(admin).await?;
        for ScriptRecord { name, text, .. } in self.scripts.values().filter(|it| it.text.is_some())
        {
            let request = SetOperatorScriptRequest {
                name: name.clone(),
                text: text.clone(),
                only_new: true,
                dry_run: false,
            };
            client.set_operator_script(request).await?;
        }
        Ok(())
    }

    /// Returns a warning for each limit or key that the DAG rejects.
    async fn restore_sending(&self, admin: &Admin) -> Result<Vec<String>> {
        let client = connect(admin).await?;
        let mut warnings = Vec::new();
        for SendingRecord { subject, limit, keys, .. } in self.sending.values() {
            let restored = async {
                if limit.is_some() {
                    let request = SetSendingLimitRequest {
                        subject: subject.clone(),
                        recipients_per_hour: *limit,
                        dry_run: false,
                    };
                    client.set_sending_limit(request).await?;
                }
                for key in keys {
                    let activation = key.is_active.then_some(DkimChange::Activate);
                    for change in [DkimChange::Add].into_iter().chain(activation) {
                        let request = ChangeDkimKeyRequest {
                            domain: subject.trim_start_matches(KEYS).into(),
                            selector: key.selector.clone(),
                            change: change.into(),
                            private_key: key.private_key.clone(),
                            dry_run: false,
                        };
                        client.change_dkim_key(request).await?;
                    }
                }
                Ok(())
            };
            match restored.await.map_err(cannot("restore the sending limits and DKIM keys")) {
                // The limit of a purged mailbox has stayed in the directory.
                Err(failure) if failure.check.as_deref() == Some("not-found") => {}
                Err(failure) if failure.is(Reason::CheckFailed) => {
                    warnings.push(format!("{subject} is not restored: {}", failure.why.join("; ")));
                }
                result => result?,
            }
        }
        Ok(warnings)
    }

    /// Restores the domains, the accounts of these mailboxes, and then these forwards. The directory must list the
    /// mailboxes already. Returns a warning for each item that the DAG rejects.
    pub async fn restore_all<'a>(
        &self,
        mailboxes: impl Iterator<Item = &'a Saved>,
        forwards: Vec<Forward>,
        admin: &Admin,
    ) -> Result<Vec<String>> {
        let client = Accounts::connect(admin).await?;
        let mut warnings = Vec::new();
        let domains = self.domains.values().filter(|domain| domain.is_present());
        for batch in batches(domains.map(|it| DomainChange {
            name: it.name.clone(),
            remove: false,
            synced: it.is_synced,
        })) {
            let results = client.set_domains(batch.clone(), false).await?;
            for (domain, result) in batch.iter().zip(&results) {
                warnings.extend(warning(&format!("the domain {}", domain.name), result)?);
            }
        }
        // The keys come before the accounts, so that no user sends unsigned mail.
        warnings.extend(self.restore_sending(admin).await?);
        warnings.extend(self.restore(mailboxes, admin).await?);
        let expect = Expectation::New.into();
        let change = |Forward { source, targets }| ForwardChange { source, targets, expect };
        let changes = forwards.into_iter().map(change).collect();
        warnings.extend(set_forwards(changes, APPLY, &client).await?);
        Ok(warnings)
    }

    /// Gives each of these mailboxes its saved account, unless it has one.
    pub async fn restore<'a>(
        &self,
        mailboxes: impl Iterator<Item = &'a Saved>,
        admin: &Admin,
    ) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        for (mailbox, result) in self.send(mailboxes, APPLY, admin).await? {
            warnings.extend(warning(&format!("the account {}", mailbox.name()), &result)?);
        }
        Ok(warnings)
    }

    /// A warning for each of these mailboxes that had an account and has none now.
    pub async fn absent<'a>(
        &self,
        mailboxes: impl Iterator<Item = &'a Saved>,
        admin: &Admin,
    ) -> Result<Vec<String>> {
        let results = self.send(mailboxes, Mode { dry_run: true, ..APPLY }, admin).await?;
        let absent = results.iter().filter(|(_, result)| result.effect() == Effect::Created);
        let warning = |name| {
            format!(
                "{name} had an account at this point and has none now; `dagctl user add {name}` adds one"
            )
        };
        Ok(absent.map(|(mailbox, _)| warning(mailbox.name())).collect())
    }

    async fn send<'a>(
        &self,
        mailboxes: impl Iterator<Item = &'a Saved>,
        mode: Mode,
        admin: &Admin,
    ) -> Result<Vec<(&'a Saved, ItemResult)>> {
        let owned: Vec<_> = mailboxes.filter_map(|it| Some((it, self.account(it)?))).collect();
        if owned.is_empty() {
            return Ok(Vec::new());
        }
        let client = Accounts::connect(admin).await?;
        let mut results = Vec::new();
        for batch in batches(owned.iter().map(|(mailbox, account)| change(mailbox, account))) {
            results.extend(client.set(batch, mode).await?.results);
        }
        Ok(owned.into_iter().map(|(mailbox, _)| mailbox).zip(results).collect())
    }
}

/// Returns a warning for each change that the DAG rejects. A catch-all is a loop until the forward to which it leads
/// exists, so rejected ones get another turn.
pub(crate) async fn set_forwards(
    mut left: Vec<ForwardChange>,
    mode: Mode,
    client: &Accounts,
) -> Result<Vec<String>> {
    loop {
        let count = left.len();
        let mut warnings = Vec::new();
        for batch in batches(std::mem::take(&mut left).into_iter()) {
            let results = client.set_forwards(batch.clone(), mode).await?;
            for (forward, result) in batch.into_iter().zip(&results) {
                if let Some(text) = warning(&forward_name(&forward.source), result)? {
                    warnings.push(text);
                    left.push(forward);
                }
            }
        }
        if left.len() == count {
            return Ok(warnings);
        }
    }
}

/// What the row with this source is called in a report.
pub(crate) fn forward_name(source: &str) -> String {
    match granted(source) {
        Some(address) => format!("the send-as grants of {address}"),
        None => format!("the forward of {source}"),
    }
}

/// The records of one table among the rows of a directory, by their ids.
pub(crate) fn table<M: Message + Default>(
    rows: &BTreeMap<Bytes, Bytes>,
    table: Table,
) -> Result<BTreeMap<Bytes, M>> {
    let rows = rows.iter().filter(|(key, _)| key.first() == Some(&(table as u8)));
    let records = rows.map(|(key, value)| M::decode(value.clone()).map(|it| (key.slice(1..), it)));
    records.collect::<Result<_, _>>().map_err(|error| {
        let failure = Failure::new(Exit::Failed, "Cannot read the restore point's accounts.");
        Failure { reason: Some("OBJECT_CORRUPT"), ..failure.why(error) }
    })
}

fn change(mailbox: &Saved, account: &AccountRecord) -> AccountChange {
    let AccountRecord {
        password_hash,
        source_hash,
        disabled,
        services,
        networks,
        groups: _,
        app_entries: _,
        // The restored account gets its own version and stamps.
        mailbox: _,
        version: _,
        existence_at: _,
        password_at: _,
        source_at: _,
        disabled_at: _,
        services_at: _,
        networks_at: _,
        groups_at: _,
        apps_forgotten_at: _,
        deletions: _,
    } = account;
    let groups = account.groups_at_home(mailbox.addresses.first().map_or("", |it| it));
    let app_passwords = account.app_passwords().map(|it| AppPassword {
        name: it.name.clone(),
        hash: it.hash.clone(),
        create_time: None,
    });
    AccountChange {
        user: mailbox.id.to_string(),
        expect: Expectation::New.into(),
        password_hash: Some(password_hash.clone()),
        source_hash: Some(source_hash.clone()),
        disabled: Some(*disabled),
        services: Some(TextList { items: services.clone() }),
        networks: Some(TextList { items: networks.clone() }),
        groups: (!groups.is_empty()).then_some(TextList { items: groups }),
        add_app_passwords: app_passwords.collect(),
        ..AccountChange::default()
    }
}

fn batches<M: Message>(items: impl Iterator<Item = M>) -> Vec<Vec<M>> {
    let mut batches: Vec<Vec<M>> = Vec::new();
    let mut bytes = 0;
    for item in items {
        bytes += item.encoded_len();
        match batches.last_mut() {
            Some(batch) if batch.len() < ITEMS_MAX && bytes <= REQUEST_BYTES => batch.push(item),
            _ => {
                bytes = item.encoded_len();
                batches.push(vec![item]);
            }
        }
    }
    batches
}

/// An item that exists with other content has been changed since an earlier run, and stays.
fn warning(item: &str, result: &ItemResult) -> Result<Option<String>> {
    match rejection(result, format!("Cannot restore {item}.")) {
        Some(failure) if is_retryable(result) => Err(failure),
        Some(failure) if failure.check.as_deref() != Some("exists") => {
            Ok(Some(format!("the DAG rejected {item}: {}", failure.why.join("; "))))
        }
        _ => Ok(None),
    }
}
