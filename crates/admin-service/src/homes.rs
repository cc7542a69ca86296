//! The directory as a delegate may list it: where mailboxes are and were, without any address.
//!
//! It is paged by mailbox ID, because a page token contains the last key of its page.

use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::access::Admitted;
use dag_node::request::text::{PageToken, page_size};
use dag_node::store::machine::View;
use dag_types::{DatabaseId, Role};
use directory::{MailboxRecord, query};
use tonic::Request;

use super::AdminService;

impl AdminService {
    /// Whether a delegate makes the request, for a person or in its own name.
    pub(super) fn is_from_delegate<T>(&self, request: &Request<T>) -> bool {
        request.extensions().get::<Admitted>().is_some_and(|admitted| {
            admitted.person.is_some()
                || self
                    .node
                    .access
                    .policy()
                    .grant(&admitted.identity)
                    .roles
                    .contains(Role::Delegate)
        })
    }

    pub(super) async fn homes(
        &self,
        request: api::ListMailboxesRequest,
    ) -> Result<api::ListMailboxesResponse, Problem> {
        if !request.database_name.is_empty() {
            let what = "a delegate cannot list mailboxes by database_name";
            return Err(Problem::new(Reason::InvalidRequest, what));
        }
        let id = |text: &str| {
            Some(text).filter(|it| !it.is_empty()).map(dag_api::convert::mailbox_id).transpose()
        };
        let page = PageToken::of_query(&["homes"]);
        let after: Option<String> = page.read(&request.page_token)?;
        let after = id(&after.unwrap_or_default())?;
        let only = id(&request.mailbox_id)?;
        let size = page_size(request.page_size);
        let group = self.node.group(DatabaseId::DIRECTORY)?;
        let read = move || {
            let view = group.view();
            match only {
                Some(id) => query::by_id(&View(&*view), id).map(Vec::from_iter),
                None => query::page_by_id(&View(&*view), after, size),
            }
        };
        let found: Vec<MailboxRecord> = (self.node.blocking(read).await)
            .ok_or_else(|| Problem::new(Reason::Internal, "the listing stopped without a result"))?
            .map_err(|fault| Problem::new(Reason::RecordCorrupt, fault.to_string()))?;
        let last = found.last().filter(|_| only.is_none() && found.len() == size);
        let now_ms = self.node.expiry_horizon().0;
        let is_wanted = |record: &&MailboxRecord| {
            let mut domains = record.texts().filter_map(|it| Some(it.rsplit_once('@')?.1));
            let is_asked =
                |own: &str| request.domains.iter().any(|it| it.eq_ignore_ascii_case(own));
            let is_gone = (1..=now_ms).contains(&record.deleted_until_ms);
            !is_gone && (request.domains.is_empty() || domains.any(is_asked))
        };
        Ok(api::ListMailboxesResponse {
            mailboxes: found.iter().filter(is_wanted).map(entry).collect(),
            next_page_token: page.write(last.map(|record| record.id().to_string())),
            age: Some(self.node.age()),
        })
    }
}

fn entry(record: &MailboxRecord) -> api::MailboxEntry {
    let homes = record.former_homes.iter();
    let homes = homes.map(|it| api::FormerHome { database_id: it.database, until_ms: it.until_ms });
    api::MailboxEntry {
        mailbox_id: record.id().to_string(),
        database_id: record.database,
        reserved_only: !record.confirmed,
        deleted_until_ms: record.deleted_until_ms,
        former_homes: homes.collect(),
        ..api::MailboxEntry::default()
    }
}
