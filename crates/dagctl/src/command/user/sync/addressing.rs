//! Makes aliases, forwards, alias domains and quotas match their lists.
//!
//! Unlike accounts, these record no earlier sync, so a list decides for every domain that the files mention.

use std::collections::{BTreeSet, HashMap, HashSet};

use dag_admin::accounts::{Accounts, Mode, key};
use dag_admin::addresses::domain_key;
use dag_admin::connect::cannot;
use dag_api::Reason;
use dag_client::v1::{
    Account, ChangeMailboxAddressesRequest, DomainChange, Forward, ForwardChange, MailboxSettings,
    UpdateMailboxRequest,
};
use dag_client::{Client, FieldMask};
use futures::stream::{self, StreamExt as _};
use serde::Serialize;

use super::BATCH;
use super::difference::{Missing, Policy};
use super::lists::{Kind, Lists, Row};
use super::report::{Rejected, Report};
use super::source::Source;
use crate::failure::Result;

/// The mailboxes that are read or changed at once.
const PARALLEL: usize = 32;

/// The change of one item of a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Change {
    pub kind: Kind,
    pub name: String,
    /// Null if the list does not have the item.
    pub line: Option<usize>,
    /// Empty for a new item, and for the quota of a mailbox that does not exist yet.
    pub before: Vec<String>,
    /// Empty if the item is removed.
    pub after: Vec<String>,
}

impl Change {
    fn of(row: &Row, before: Vec<String>) -> Self {
        let Row { kind, line, name, values: after } = row.clone();
        Self { kind, name, line: Some(line), before, after }
    }
}

/// The aliases, forwards and alias domains that differ from their lists.
#[derive(Debug, Default)]
pub struct Addressing {
    pub changes: Vec<Change>,
    /// Aliases that would leave or join a user whom the file does not list, each with its reason.
    pub conflicts: Vec<(Change, String)>,
    /// Domains that have forwards and no user, and that are not the sync's. A customer may have left them behind.
    pub strays: BTreeSet<String>,
    /// How many items exist for which the lists decide.
    pub existing: usize,
}

impl Addressing {
    pub fn between(
        (source, lists): (&Source, &Lists),
        (accounts, forwards, synced_domains): (&[Account], &[Forward], &[String]),
        policy: &Policy,
    ) -> Self {
        let users: HashSet<String> = source.entries.iter().map(|it| key(&it.address)).collect();
        let rows = lists.rows.iter().filter(|it| it.kind != Kind::Quota && policy.covers(&it.name));
        let named = users.iter().chain(rows.clone().map(|it| &it.name));
        // The files no longer mention a customer who has left. A domain with an account of our own is no customer's.
        let (synced, own): (Vec<_>, Vec<_>) =
            accounts.iter().partition(|it| !it.source_hash.is_empty());
        let own: HashSet<String> = own.iter().map(|it| domain_key(&it.address)).collect();
        let former = synced.iter().map(|it| domain_key(&it.address));
        let former =
            former.chain(synced_domains.iter().map(|it| key(it))).filter(|it| !own.contains(it));
        let domains = named.map(|it| domain_key(it)).chain(former);
        let domains: HashSet<String> =
            domains.chain(policy.domain.iter().map(|it| key(it))).collect();

        let mut current = HashMap::new();
        for account in accounts.iter().filter(|it| !it.mailbox_deleted) {
            for alias in &account.other_addresses {
                let is_decided = users.contains(&key(&account.address));
                let item = (Kind::Alias, alias, std::slice::from_ref(&account.address), is_decided);
                current.insert((true, key(alias)), item);
            }
        }
        for Forward { source, targets } in forwards {
            let (kind, decider) = match &targets[..] {
                [target] if target.starts_with('@') => (Kind::AliasDomain, target),
                _ => (Kind::Forward, source),
            };
            // Every domain must have a postmaster (RFC 5321, section 4.5.1).
            let is_decided =
                domains.contains(&domain_key(decider)) && !key(source).starts_with("postmaster@");
            current.insert((false, key(source)), (kind, source, &targets[..], is_decided));
        }
        let decides = |kind, name: &str| lists.kinds.contains(&kind) && policy.covers(name);
        let existing = current.values().filter(|it| it.3 && decides(it.0, it.1)).count();

        let keys = |it: &[String]| it.iter().map(|it| key(it)).collect::<BTreeSet<_>>();
        let (mut changes, mut conflicts) = (Vec::new(), Vec::new());
        for row in rows {
            let before = current.remove(&(row.kind == Kind::Alias, key(&row.name)));
            let is_foreign =
                before.is_some_and(|it| it.0 == Kind::Alias && !it.3 && !policy.overwrite);
            let before = before.map_or(&[][..], |it| it.2);
            // Admin panels list each mailbox as a forward to itself.
            let is_void = keys(&row.values) == BTreeSet::from([key(&row.name)]);
            let after = if is_void { &[][..] } else { &row.values };
            if !row.values.is_empty() && keys(before) != keys(after) {
                let change = Change { after: after.to_vec(), ..Change::of(row, before.to_vec()) };
                let is_listed = |it: &&String| users.contains(&key(it)) && policy.covers(it);
                match after.iter().find(|it| row.kind == Kind::Alias && !is_listed(it)) {
                    Some(user) => {
                        conflicts.push((change, format!("{user} is not a user of this sync")))
                    }
                    None if is_foreign => {
                        let owner = before.join(", ");
                        let why = format!(
                            "it is an alias of {owner}, whom the file does not list; --overwrite moves it"
                        );
                        conflicts.push((change, why));
                    }
                    None => changes.push(change),
                }
            }
        }
        let strays = current.values().filter(|it| it.0 == Kind::Forward && decides(it.0, it.1));
        let strays = strays.filter(|it| !it.3 && !key(it.1).starts_with("postmaster@"));
        let strays = strays.map(|it| domain_key(it.1)).filter(|it| !own.contains(it)).collect();
        let missing = current.into_values().filter(|it| it.3 && decides(it.0, it.1));
        let mut removals: Vec<Change> = missing
            .filter(|_| policy.missing != Missing::Keep)
            .map(|(kind, name, before, _)| {
                let (name, before) = (name.clone(), before.to_vec());
                Change { kind, name, line: None, before, after: Vec::new() }
            })
            .collect();
        removals.sort_by(|one, other| one.name.cmp(&other.name));
        // A removal comes first, because it may break what would otherwise be a loop.
        removals.extend(changes);
        Self { changes: removals, conflicts, strays, existing }
    }

    /// How many items would go because their list no longer has them.
    pub fn losses(&self) -> usize {
        self.changes.iter().filter(|it| it.line.is_none()).count()
    }
}

/// The calls that apply the lists. A plan only records what they would do.
pub struct Calls<'a> {
    pub accounts: &'a Accounts,
    pub client: &'a Client,
    pub policy: &'a Policy,
    pub is_plan: bool,
}

impl Calls<'_> {
    /// Hosts the domains of new items. Returns the changes whose domains are hosted.
    pub async fn host(&self, changes: Vec<Change>, report: &mut Report) -> Result<Vec<Change>> {
        let hosted = self.accounts.domains().await?;
        let hosted: HashSet<_> =
            hosted.iter().chain(&report.added_domains).map(|it| key(it)).collect();
        let is_hosted = |it: &Change| it.after.is_empty() || hosted.contains(&domain_key(&it.name));
        if self.policy.no_new_domains {
            let (changes, rejected): (Vec<_>, Vec<_>) = changes.into_iter().partition(is_hosted);
            rejected
                .into_iter()
                .for_each(|it| report.record(it, Some("its domain is not hosted".into())));
            return Ok(changes);
        }
        let new = changes.iter().filter(|it| !is_hosted(it)).map(|it| domain_key(&it.name));
        let new: Vec<String> = Vec::from_iter(new.collect::<BTreeSet<_>>());
        for names in new.chunks(BATCH) {
            let change =
                |name: &String| DomainChange { name: name.clone(), remove: false, synced: true };
            let results =
                self.accounts.set_domains(names.iter().map(change).collect(), self.is_plan);
            for (name, result) in names.iter().zip(results.await?) {
                match result.failure {
                    None => report.added_domains.push(name.clone()),
                    Some(it) => {
                        report.failed.push(Rejected {
                            address: name.clone(),
                            line: None,
                            why: it.message,
                        });
                    }
                }
            }
        }
        Ok(changes)
    }

    pub async fn aliases(&self, changes: &[Change], report: &mut Report) -> Result {
        let change = async |change: &Change| {
            let name = || vec![change.name.clone()];
            let removals = change.before.iter().map(|user| (user, Vec::new(), name()));
            let additions = change.after.iter().map(|user| (user, name(), Vec::new()));
            for (user, add, remove) in removals.chain(additions).filter(|_| !self.is_plan) {
                let request = ChangeMailboxAddressesRequest { mailbox: user.clone(), add, remove };
                let changed = self.client.change_mailbox_addresses(request).await;
                changed.map_err(cannot(format!("change the addresses of {user}")))?;
            }
            Ok(Some(change.clone()))
        };
        let aliases = changes.iter().filter(|it| it.kind == Kind::Alias);
        let calls = aliases.map(async |it| (it.clone(), change(it).await));
        record(calls, report).await
    }

    pub async fn forwards(&self, changes: &[Change], report: &mut Report) -> Result {
        let forwards: Vec<&Change> = changes.iter().filter(|it| it.kind != Kind::Alias).collect();
        // The domains exist unless this is a plan.
        let mode = Mode { dry_run: self.is_plan, add_domains: self.is_plan };
        for batch in forwards.chunks(BATCH) {
            let change = |it: &&Change| ForwardChange {
                source: it.name.clone(),
                targets: it.after.clone(),
                ..Default::default()
            };
            let results = self.accounts.set_forwards(batch.iter().map(change).collect(), mode);
            for (change, result) in batch.iter().zip(results.await?) {
                report.record((*change).clone(), result.failure.map(|it| it.message));
            }
        }
        Ok(())
    }

    pub async fn quotas(&self, lists: &Lists, report: &mut Report) -> Result {
        let change = async |row: &Row| {
            let failure = || cannot(format!("set the quota of {}", row.name));
            let before = match self.client.mailbox(&*row.name).await.map_err(failure()) {
                Ok(it) => vec![it.settings.unwrap_or_default().quota_bytes.to_string()],
                Err(it) if self.is_plan && it.is(Reason::MailboxNotFound) => Vec::new(),
                Err(it) => return Err(it),
            };
            if before != row.values && !self.is_plan {
                let quota_bytes = row.values[0].parse().expect("the list has checked the size");
                let request = UpdateMailboxRequest {
                    settings: Some(MailboxSettings { quota_bytes, ..Default::default() }),
                    update_mask: Some(FieldMask { paths: vec!["quota_bytes".into()] }),
                    ..Default::default()
                };
                self.client.update_mailbox(&*row.name, request).await.map_err(failure())?;
            }
            Ok((before != row.values).then(|| Change::of(row, before)))
        };
        // The accounts have reported why they skipped these.
        let skipped: HashSet<String> = report.skipped.iter().map(|it| key(it)).collect();
        let rows = lists.rows.iter().filter(|it| it.kind == Kind::Quota && !it.values.is_empty());
        let rows =
            rows.filter(|it| self.policy.covers(&it.name) && !skipped.contains(&key(&it.name)));
        record(rows.map(async |it| (Change::of(it, Vec::new()), change(it).await)), report).await
    }
}

/// Makes the calls, each of which yields its subject and what it has changed. Stops if the cluster does not respond.
async fn record(
    calls: impl Iterator<Item = impl Future<Output = (Change, Result<Option<Change>>)>>,
    report: &mut Report,
) -> Result {
    let mut outcomes = stream::iter(calls).buffered(PARALLEL);
    while let Some((subject, outcome)) = outcomes.next().await {
        match outcome {
            Ok(change) => report.list_changes.extend(change),
            Err(failure) if failure.gave_up => return Err(failure),
            Err(failure) => report.record(subject, Some(failure.why.join("; "))),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::source::ReadArgs;
    use super::*;

    fn lists(files: &[(Kind, &str)]) -> Lists {
        let mut lists = Lists::default();
        files.iter().for_each(|(kind, text)| lists.add(*kind, text.as_bytes()).unwrap());
        lists
    }

    fn changes(files: &[(Kind, &str)], policy: &Policy) -> Vec<String> {
        let users = b"ann@a.test:{PLAIN}password\nbob@a.test:{PLAIN}password\n";
        let source = Source::parse(users, &ReadArgs::default()).unwrap();
        let account = |address: &str, alias: &str| Account {
            address: address.into(),
            other_addresses: vec![alias.into()],
            ..Default::default()
        };
        let accounts = [account("ann@a.test", "a@a.test"), account("own@a.test", "o@a.test")];
        let forwards = [
            ("ann@a.test", "x@out.test"),
            ("old@a.test", "ann@a.test"),
            ("postmaster@a.test", "ann@a.test"),
            ("info@other.test", "ann@a.test"),
            ("@b.test", "@a.test"),
        ];
        let forwards =
            forwards.map(|(it, to)| Forward { source: it.into(), targets: vec![to.into()] });
        let found =
            Addressing::between((&source, &lists(files)), (&accounts, &forwards, &[]), policy);
        found.changes.iter().map(|it| format!("{}>{}", it.name, it.after.join(","))).collect()
    }

    #[test]
    fn a_list_decides_only_for_its_kind_and_for_the_domains_and_users_of_the_files() {
        let policy = Policy::default();
        let forwards = "address\tgoto\nann@a.test\tAnn@a.test\nbob@a.test\tbob@a.test\nall@a.test\tann@a.test,X@out.test\n";
        assert_eq!(
            changes(&[(Kind::Forward, forwards)], &policy),
            ["old@a.test>", "ann@a.test>", "all@a.test>ann@a.test,X@out.test"]
        );
        assert_eq!(
            changes(&[(Kind::AliasDomain, "c.test|a.test\n")], &policy),
            ["@b.test>", "@c.test>@a.test"]
        );
        assert_eq!(changes(&[(Kind::Alias, "")], &policy), ["a@a.test>"]);
        assert_eq!(
            changes(&[(Kind::Alias, "A@a.test,bob@a.test\n")], &policy),
            ["A@a.test>bob@a.test"]
        );
        let keep = Policy { missing: Missing::Keep, ..Policy::default() };
        assert!(changes(&[(Kind::Alias, ""), (Kind::Forward, "")], &keep).is_empty());
    }

    #[test]
    fn an_invalid_row_leaves_its_item_as_it_is() {
        let files = [(Kind::Forward, "ann@a.test|x@out.test\nold@a.test|nobody\n")];
        assert_eq!(lists(&files).problems.len(), 1);
        assert!(changes(&files, &Policy::default()).is_empty());
    }

    #[test]
    fn what_is_ambiguous_or_cut_off_is_reported() {
        let read = lists(&[
            (Kind::Forward, "@b.test|ann@a.test\n"),
            (Kind::AliasDomain, "b.test|a.test\n"),
            (
                Kind::Quota,
                "ann@a.test;\"1,000\"\r\nbob@a.test;5 GB\r\ncat@a.test;-1\r\ndan@a.test;10",
            ),
        ]);
        assert_eq!(Vec::from_iter(read.problems.iter().map(|it| it.0)), [1, 1, 3, 4]);
        assert_eq!(read.rows[2].values, ["5000000000"]);
        assert!(read.truncation.is_some());
    }
}
