//! The forwards and domains that concern a change of addresses. They are only advice, and never fail a finished change.

use std::collections::HashSet;
use std::time::Duration;

use dag_admin::accounts::{Accounts, key};
use dag_admin::addresses::{self, AddressSet, described, domain_key};
use dag_client::v1::{Forward, ListAccountsRequest, ListForwardsRequest};

use crate::admin::Admin;
use crate::failure::{Failure, Result};
use crate::items::first_few;
use crate::output::warn;

/// How long a command that has done its work waits for its advice.
const PATIENCE: Duration = Duration::from_secs(10);

/// Prints the first warnings.
pub fn show(warnings: Vec<String>) {
    first_few(warnings).iter().for_each(|warning| warn(&format!("warning: {warning}")));
}

/// The warnings, or one that says that they are unknown.
async fn advice(warnings: impl Future<Output = Result<Vec<String>>>) -> Vec<String> {
    match tokio::time::timeout(PATIENCE, Box::pin(warnings)).await {
        Ok(Ok(warnings)) => warnings,
        _ => vec!["the forwards could not be checked; see `dagctl forward list`".to_owned()],
    }
}

/// The warnings for addresses that get a mailbox. `all` has the addresses of that mailbox, if it had others.
/// `hosts_domains` says that the change itself ensures that their domains are hosted.
pub async fn of_new(
    added: &[String],
    all: &[String],
    hosts_domains: bool,
    admin: &Admin,
) -> Vec<String> {
    advice(async {
        let accounts = Accounts::connect(admin).await?;
        let forwards = accounts.forwards(ListForwardsRequest::default()).await?;
        let mut warnings = addresses::arrivals(&forwards, added);
        warnings.extend(addresses::alias_warning(&forwards, all));
        let hosted = if hosts_domains { Vec::new() } else { accounts.domains().await? };
        let hosted: HashSet<String> = hosted.iter().map(|domain| key(domain)).collect();
        // Without any hosted domain, the mail server has its own tables.
        let unhosted =
            added.iter().filter(|it| !hosted.is_empty() && !hosted.contains(&domain_key(it)));
        warnings.extend(unhosted.map(|address| {
            format!(
                "the domain of {address} is not hosted, so Postfix rejects its mail; use `dagctl \
                 domain add {}`",
                domain_key(address)
            )
        }));
        Ok(warnings)
    })
    .await
}

/// Addresses that are about to leave their mailbox, and the forwards before that.
pub struct Departure {
    addresses: AddressSet,
    before: Vec<Forward>,
}

impl Departure {
    /// Reads the forwards. `purged` names a mailbox that loses all its addresses.
    pub async fn read(addresses: &[String], purged: Option<&str>, admin: &Admin) -> Result<Self> {
        let accounts = Accounts::connect(admin).await?;
        let before = accounts.forwards(ListForwardsRequest::default()).await?;
        let mut addresses = addresses.to_vec();
        if let Some(user) = purged.filter(|_| !before.is_empty()) {
            let request = ListAccountsRequest { user: user.to_owned(), ..Default::default() };
            addresses.push(user.to_owned());
            for account in accounts.list(request).await? {
                addresses.extend([account.address].into_iter().chain(account.other_addresses));
            }
        }
        Ok(Self { addresses: AddressSet::of(addresses), before })
    }

    /// The same before a change, whose failure is `what`. Only a directory that does not respond stops the command,
    /// because the change itself reports every other cause better.
    pub async fn before(
        what: &str,
        addresses: &[String],
        purged: Option<&str>,
        admin: &Admin,
    ) -> Result<Option<Self>> {
        match Self::read(addresses, purged, admin).await {
            Err(failure) if failure.gave_up => {
                Err(Failure { what: format!("Cannot {what}."), ..failure })
            }
            read => Ok(read.ok().filter(|it| !it.before.is_empty())),
        }
    }

    /// The warnings of a plan.
    pub async fn plan(addresses: &[String], purged: Option<&str>, admin: &Admin) -> Vec<String> {
        advice(async {
            let Self { addresses, before } = Self::read(addresses, purged, admin).await?;
            let named = before.iter().filter(|forward| addresses.is_named_by(forward));
            Ok(first_few(
                named.map(|it| format!("{} would be changed or removed", described(it))).collect(),
            ))
        })
        .await
    }

    /// Prints what became of the forwards.
    pub async fn report(departure: Option<Self>, admin: &Admin) {
        let Some(Self { addresses, before }) = departure else { return };
        let notes = advice(async {
            let after =
                Accounts::connect(admin).await?.forwards(ListForwardsRequest::default()).await?;
            Ok(addresses::departures(&before, &after, &addresses))
        });
        // None is left out, because the former targets are recorded nowhere else.
        notes.await.iter().for_each(|note| warn(&format!("warning: {note}")));
    }
}
