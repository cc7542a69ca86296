//! Which databases a customer's mailboxes were in, and when.

use std::collections::{BTreeMap, BTreeSet};

use dag_api::admin::v1::{GetStatusResponse, ListMailboxesRequest, MailboxEntry};
use dag_api::mailbox::v1::SearchMessageTraceRequest;
use dag_types::DatabaseId;

use super::Period;
use crate::admin::{Admin, Client, members};
use crate::customer::Customer;
use crate::failure::{Failure, Result};
use crate::served::Entry;
use crate::target::Target;
use crate::trace::Search;

/// Stands for the databases of moves that the directory has forgotten.
pub(super) const UNRECORDED: DatabaseId = DatabaseId(0);

#[derive(Debug, Default)]
pub(super) struct Homes {
    pub mailboxes: u64,
    /// The directory's active copy did not respond, so recent creations and moves may be missing.
    pub is_possibly_stale: bool,
    /// How many mailboxes were in a database for exactly this period. Each mailbox is somewhere at all times.
    pub stays: BTreeMap<(DatabaseId, Period), u64>,
    /// Of the databases that still exist.
    pub names: BTreeMap<DatabaseId, String>,
}

impl Homes {
    /// Also returns the filter that selects the customer's events from a trace.
    pub(super) async fn find(
        customer: &Customer,
        search: &Search<'_>,
        viewer: &Admin,
        status: &GetStatusResponse,
    ) -> Result<(SearchMessageTraceRequest, Self)> {
        let mut filter = SearchMessageTraceRequest::default();
        match customer {
            Customer::Mailbox(address) => {
                filter.mailbox_id = match search.locate(address).await {
                    Ok(found) => found.value.mailbox_id,
                    Err(failure) => return Err(explain_forward(failure, address, viewer).await),
                };
            }
            Customer::Domain(domain) => filter.recipient_domains = domain.spellings(),
        }
        let current = match directory_owner(search, viewer, status) {
            Some(owner) => Self::read(&owner, &filter).await.ok(),
            None => None,
        };
        let mut homes = match current {
            Some(homes) => homes,
            None => Self { is_possibly_stale: true, ..Self::read(viewer, &filter).await? },
        };
        let names = homes.stays.keys().filter_map(|(id, _)| Some((*id, name(status, *id)?)));
        homes.names = names.collect();
        Ok((filter, homes))
    }

    async fn read(viewer: &Admin, filter: &SearchMessageTraceRequest) -> Result<Self> {
        let mut homes = Self::default();
        let mut seen = BTreeSet::new();
        let add = |entry: MailboxEntry| {
            if seen.insert(entry.mailbox_id.clone()) {
                homes.add(&entry);
            }
        };
        entries(viewer, &filter.mailbox_id, &filter.recipient_domains, add).await?;
        Ok(homes)
    }

    pub(super) fn add(&mut self, entry: &MailboxEntry) {
        let former =
            entry.former_homes.iter().map(|home| (home.database_id, home.until_ms / 1_000));
        let mut from = 0;
        for (database, until) in former.chain([(entry.database_id, u64::MAX)]) {
            // A clock that was set back must not put a mailbox into two databases at once.
            let until = until.max(from);
            *self.stays.entry((DatabaseId(database), Period::between(from, until))).or_default() +=
                1;
            from = until;
        }
        self.mailboxes += 1;
    }

    /// The databases that held a mailbox during the period. Its ends are widened, because the times of moves
    /// and of deliveries come from different clocks.
    pub(super) fn ids(&self, period: Period) -> BTreeSet<DatabaseId> {
        const SKEW: u64 = 600;
        let from = period.from.0.saturating_sub(SKEW);
        let until = period.until.0.saturating_add(SKEW);
        let stays = self.stays.keys().filter(|(_, it)| it.from.0 <= until && it.until.0 >= from);
        stays.map(|(database, _)| *database).collect()
    }

    pub(super) fn names(&self, period: Period) -> Vec<String> {
        self.ids(period).iter().filter_map(|id| self.names.get(id).cloned()).collect()
    }
}

/// Asks only the node on which the directory is active. Any other node lists its own copy, however old.
fn directory_owner(
    search: &Search<'_>,
    viewer: &Admin,
    status: &GetStatusResponse,
) -> Option<Admin> {
    let active = search.active(DatabaseId::DIRECTORY)?;
    let node = members(status).into_iter().find(|node| node.id == Some(active))?;
    let target = Target { nodes: vec![node], folder: None, way: viewer.way().clone() };
    Some(Admin::within(target, viewer.deadline().clone()))
}

/// Visits the directory's entries for one mailbox, or for the addresses in some domains.
pub async fn entries(
    viewer: &Admin,
    mailbox_id: &str,
    domains: &[String],
    mut visit: impl FnMut(MailboxEntry),
) -> Result {
    let mut request = ListMailboxesRequest {
        mailbox_id: mailbox_id.to_owned(),
        domains: domains.to_vec(),
        page_size: 1_000,
        ..ListMailboxesRequest::default()
    };
    loop {
        let page =
            viewer.ask("Cannot read the directory.", &request, Client::list_mailboxes).await?;
        page.mailboxes.into_iter().filter(|entry| !entry.reserved_only).for_each(&mut visit);
        if page.next_page_token.is_empty() {
            return Ok(());
        }
        request.page_token = page.next_page_token;
    }
}

pub(super) fn name(status: &GetStatusResponse, id: DatabaseId) -> Option<String> {
    status.databases.iter().find(|it| it.database_id == id.0).map(|it| it.name.clone())
}

/// A forward has no trace of its own. Its mail and its periods of loss are those of its targets.
async fn explain_forward(failure: Failure, address: &str, viewer: &Admin) -> Failure {
    let targets = Entry::read(address, viewer).await.map(|it| it.resolution.targets);
    match &*targets.unwrap_or_default() {
        [] => failure,
        all => Failure { why: Vec::new(), ..failure }
            .why(format!("it is a forward to {}, and has no mailbox", all.join(", ")))
            .next(
                "ask for the report of a target that has a mailbox here, or for that of the domain",
            ),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use dag_api::admin::v1::FormerHome;

    use super::*;

    /// Two mailboxes that stay in DB1, and one that moves from there to DB2 at second 1,000.
    pub(in crate::evidence) fn homes() -> Homes {
        let names = [(DatabaseId(16), "DB1".to_owned()), (DatabaseId(17), "DB2".to_owned())];
        let mut homes = Homes { names: names.into(), ..Homes::default() };
        let left = FormerHome { database_id: 16, until_ms: 1_000_000 };
        for (database_id, former_homes) in [(16, vec![]), (16, vec![]), (17, vec![left])] {
            homes.add(&MailboxEntry { database_id, former_homes, ..MailboxEntry::default() });
        }
        homes
    }

    #[test]
    fn a_database_counts_only_around_the_time_in_which_it_held_a_mailbox() {
        assert_eq!(homes().names(Period::between(0, 100)), ["DB1"]);
        assert_eq!(homes().names(Period::between(0, 900)), ["DB1", "DB2"]);
    }
}
