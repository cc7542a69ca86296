//! The addresses and forwards that a restore of the DAG does not bring back.

use std::collections::HashSet;
use std::time::Duration;

use dag_admin::accounts::key;
use dag_admin::addresses::{AddressSet, DEFERRAL_MS, described};
use dag_admin::admin::{Admin, Client};
use dag_admin::failure::Result;
use dag_api::admin::v1::DeferAddressesRequest;
use dag_client::v1::Forward;

use crate::accounts::SavedAccounts;
use crate::record::Record;
use crate::source::Source;

const ATTEMPT: Duration = Duration::from_secs(15);

/// What was changed after the point to which a DAG is restored.
#[derive(Default)]
pub(crate) struct LaterChanges {
    pub warnings: Vec<String>,
    /// Addresses may be missing, so the new DAG defers their mail.
    defers: bool,
}

impl LaterChanges {
    /// Compares the point with the repository's latest one.
    pub(crate) async fn of(record: &Record) -> Self {
        let Record { repository, source, .. } = record;
        let (mut missing, mut accounts) = (Vec::new(), Vec::new());
        if record.has_trust_limit() {
            missing.push(
                "nothing after --trust-until is read, so the addresses and forwards that were added \
                 since, and the accounts that were disabled or changed since, are unknown"
                    .to_owned(),
            );
        }
        if let Some(latest) = repository.latest().filter(|it| it.number > source.number) {
            let read = repository.point(latest.number).await.map_err(|error| error.to_string());
            match read.and_then(|it| Ok((SavedAccounts::of(&it).map_err(|it| it.what)?, it))) {
                Ok((later, point)) => {
                    let live = point.directory.values().filter(|it| it.is_live());
                    let addresses = live.flat_map(|it| it.texts()).map(str::to_owned);
                    missing.extend(added(source, addresses, &later));
                    accounts = source.accounts.updated(source.restorable());
                }
                Err(why) => missing.push(format!(
                    "the addresses and accounts that were changed since are unknown: {why}"
                )),
            }
        }
        let defers = !missing.is_empty();
        if defers {
            missing.push(format!(
                "mail for unknown addresses stays deferred for {} hours after the restore; add the \
                 missing ones, and then run `dagctl dag deferral --end`",
                DEFERRAL_MS / 3_600_000
            ));
        }
        Self { warnings: [missing, accounts].concat(), defers }
    }

    /// Keeps unknown addresses deferred when the restore ends, if some may be missing.
    pub(crate) async fn defer(&self, admin: &Admin) -> Result {
        if self.defers {
            let reason = admin.way().reason.clone();
            let request =
                DeferAddressesRequest { for_ms: Some(DEFERRAL_MS), plan_only: false, reason };
            let what = "Cannot keep unknown addresses deferred.";
            admin.change(what, ATTEMPT, &request, Client::defer_addresses).await?;
        }
        Ok(())
    }
}

/// A warning for each of the later addresses, forwards and catch-alls that receives no mail at the restored point.
fn added(
    source: &Source,
    addresses: impl Iterator<Item = String>,
    later: &SavedAccounts,
) -> Vec<String> {
    let live = source.restorable().filter(|mailbox| !mailbox.is_deleted);
    let mut known: HashSet<String> = live.flat_map(|it| &it.addresses).map(|it| key(it)).collect();
    known.extend(source.accounts.forwards().map(|forward| key(&forward.source)));
    let addresses = addresses.map(|address| (key(&address), address));
    let forwards = later.forwards().map(|forward| (key(&forward.source), described(&forward)));
    let new = addresses.chain(forwards).filter(|(key, _)| !known.contains(key));
    new.map(|(_, what)| format!("{what} was added after this point")).collect()
}

/// The forwards of a restored DAG, and a warning for each that differs from the saved one. The addresses of the mailboxes
/// that it skips become free, so no forward may name them.
pub(crate) fn restorable_forwards(source: &Source) -> (Vec<Forward>, Vec<String>) {
    let kept = AddressSet::of(source.restorable().flat_map(|it| &it.addresses));
    let skipped = source.mailboxes.values().filter(|it| it.exclusion().is_some());
    let skipped = AddressSet::of(skipped.flat_map(|it| &it.addresses));
    let is_free = |address: &str| skipped.has(address) && !kept.has(address);
    let (mut forwards, mut warnings) = (Vec::new(), Vec::new());
    for saved in source.accounts.forwards() {
        let mut forward = saved.clone();
        forward.targets.retain(|target| !is_free(target) && !is_free(&saved.source));
        if forward != saved {
            let how =
                if forward.targets.is_empty() { "not restored" } else { "restored without it" };
            warnings.push(format!("{} names a skipped mailbox, and is {how}", described(&saved)));
        }
        forwards.extend(Some(forward).filter(|it| !it.targets.is_empty()));
    }
    (forwards, warnings)
}
