//! Gives restored mailboxes the forwards that their purge has removed or shortened.
//!
//! A purge rewrites a forward but keeps the stamp of its last change by an operator. A forward that still has its saved
//! stamp has therefore lost only addresses that have left their mailboxes, and gets back those that have their old
//! owners again. Any other forward is left alone, because an operator may have meant to exclude the mailbox.

use std::collections::HashMap;

use backup::Point;
use dag_admin::accounts::{Accounts, Mode, key};
use dag_admin::addresses::AddressSet;
use dag_admin::failure::Result;
use dag_client::v1::{Expectation, ForwardChange};
use dag_types::MailboxId;
use directory::MailboxRecord;
use directory::accounts::release::without_detail;
use directory::accounts::{ForwardRecord, Target};
use directory::table::Table;

use crate::accounts::{forward_name, set_forwards, table};
use crate::record::Record;
use crate::report::Report;
use crate::repository::cannot_use;
use crate::service::Service;
use crate::source::{Saved, last_found};

/// The forwards that named some mailboxes before their purge.
#[derive(Default)]
pub(crate) struct SavedForwards {
    /// Each has only the targets that concern these mailboxes, and its own source.
    forwards: Vec<ForwardRecord>,
    owners: Owners,
}

impl SavedForwards {
    /// Reads them from the last point that lists all of these mailboxes.
    pub async fn of(record: &Record, mailboxes: &[&Saved]) -> Result<Self> {
        if mailboxes.is_empty() {
            return Ok(Self::default());
        }
        let point = last_listing(record, mailboxes).await?;
        let mut listed = Vec::from_iter(mailboxes.iter().flat_map(|it| it.addresses.clone()));
        let later = mailboxes.iter().filter_map(|it| point.directory.get(&it.id));
        listed.extend(later.flat_map(|it| it.texts()).map(str::to_owned));
        let addresses = AddressSet::of(listed);
        let all = table::<ForwardRecord>(&point.directory_rows, Table::Forwards)?;
        let mut forwards = Vec::new();
        for mut forward in all.into_values() {
            let is_own = addresses.has(&forward.source);
            let concerns = |target: &Target| is_own || addresses.has(&target.folded);
            if forward.targets.iter().any(concerns) {
                forward.targets.retain(|it| concerns(it) || it.folded == forward.source);
                forwards.push(forward);
            }
        }
        Ok(Self { forwards, owners: Owners::of(point.directory.values()) })
    }

    /// Reports what becomes of them once the directory lists the `arriving` mailboxes, and returns the changes.
    pub async fn plan(
        &self,
        service: &Service,
        arriving: &[&Saved],
        report: &mut Report,
    ) -> Result<Vec<ForwardChange>> {
        if self.forwards.is_empty() {
            return Ok(Vec::new());
        }
        let rows = service.directory_rows().await?;
        let present = table::<ForwardRecord>(&rows, Table::Forwards)?;
        let mut owners = Owners::of(table::<MailboxRecord>(&rows, Table::Mailboxes)?.values());
        for mailbox in arriving {
            for address in &mailbox.addresses {
                owners.0.entry(key(address)).or_insert(mailbox.id);
            }
        }
        let has_old_owner = |address: &str| owners.find(address) == self.owners.find(address);
        let mut changes = Vec::new();
        let mut withheld = Vec::new();
        let mut restored = Vec::new();
        for saved in &self.forwards {
            let now = present.get(&saved.id).cloned().unwrap_or_default();
            let obstacle = |target: &Target| {
                if now.origin() != saved.origin() {
                    Some("it has been changed since it was saved")
                } else if !has_old_owner(&saved.source) || !has_old_owner(&target.folded) {
                    Some("one of the two addresses has another mailbox now, or none")
                } else {
                    None
                }
            };
            let name = forward_name(&saved.source);
            let is_missing = |it: &&Target| now.targets.iter().all(|own| own.folded != it.folded);
            let mut added = Vec::new();
            for target in saved.targets.iter().filter(is_missing) {
                match obstacle(target) {
                    Some(why) => {
                        withheld.push(format!("{} is not added to {name}: {why}", target.address));
                    }
                    None => added.push(target),
                }
            }
            // A forward to its own source alone would change nothing.
            if added.iter().all(|it| it.folded == saved.source) {
                continue;
            }
            let added = Vec::from_iter(added.iter().map(|it| it.address.clone()));
            restored.push(format!("added to {name}: {}", added.join(", ")));
            let targets = now.targets.iter().map(|it| it.address.clone()).chain(added).collect();
            let expect = if now.is_present() { Expectation::Existing } else { Expectation::New };
            let source = saved.source.clone();
            changes.push(ForwardChange { source, targets, expect: expect.into() });
        }
        report.forwards = [withheld, restored].concat();
        Ok(changes)
    }

    /// Restores them. They are compared again, because the mailboxes may have taken hours, and some may have failed.
    pub async fn restore(&self, service: &Service, report: &mut Report) -> Result {
        let changes = self.plan(service, &[], report).await?;
        if !changes.is_empty() {
            let client = Accounts::connect(service.admin()).await?;
            // A domain that is no longer hosted stays so.
            report.warnings.extend(set_forwards(changes, Mode::default(), &client).await?);
        }
        Ok(())
    }
}

/// The last point before the restore that lists all of these mailboxes. If later points are unreadable, the restored
/// one is as safe, and only fewer forwards still have its stamps.
async fn last_listing(record: &Record, mailboxes: &[&Saved]) -> Result<Point> {
    let Record { repository, source, .. } = record;
    let end = repository.resolve(Some(record.start_time())).map_or(0, |it| it.number);
    let lists_all = |point: &Point| mailboxes.iter().all(|it| point.directory.contains_key(&it.id));
    let listing = |point: Point| lists_all(&point).then_some(point);
    match last_found(repository, source.number + 1..end + 1, listing).await {
        Ok(Some(point)) => Ok(point),
        _ => repository.point(source.number).await.map_err(cannot_use("read the restore point")),
    }
}

/// The mailboxes of a directory, by the keys of their addresses.
#[derive(Default)]
struct Owners(HashMap<String, MailboxId>);

impl Owners {
    fn of<'a>(records: impl Iterator<Item = &'a MailboxRecord>) -> Self {
        let mut owners = HashMap::new();
        for record in records.filter(|it| it.confirmed) {
            owners.extend(record.texts().map(|address| (key(address), record.id())));
        }
        Self(owners)
    }

    /// The mailbox that has an address with or without its detail. For a catch-all, that is the one with `*@domain`.
    fn find(&self, address: &str) -> Option<MailboxId> {
        let star = if address.starts_with('@') { "*" } else { "" };
        let address = key(&format!("{star}{address}"));
        self.0.get(&address).or_else(|| self.0.get(&without_detail(&address)?)).copied()
    }
}
