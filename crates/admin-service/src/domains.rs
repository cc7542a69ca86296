//! The number of mailboxes in each domain and database, from this node's own copy of the directory.

use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::request::status;
use dag_node::request::text::PageToken;
use dag_node::store::machine::View;
use dag_types::DatabaseId;
use directory::DomainCounts;

use super::AdminService;

/// Mailboxes in one page. With the longest domains, a response stays below 3 MB.
const PAGE: usize = 10_000;

impl AdminService {
    pub(super) async fn domains(
        &self,
        request: api::ListDomainsRequest,
    ) -> Result<api::ListDomainsResponse, Problem> {
        let page = PageToken::of_query(&["domains"]);
        let after = page.read(&request.page_token)?;
        let group = self.node.group(DatabaseId::DIRECTORY)?;
        let read = move || DomainCounts::read(&View(&*group.view()), after, PAGE, ascii);
        let counts = self.node.blocking(read).await.ok_or_else(status::shutting_down)?;
        let counts = counts.map_err(|it| Problem::new(Reason::RecordCorrupt, it.to_string()))?;
        let domains = counts.domains.into_iter().map(|((domain, database), mailboxes)| {
            api::DomainCount { domain, database_id: database.0, mailboxes }
        });
        Ok(api::ListDomainsResponse {
            domains: domains.collect(),
            mailboxes: counts.mailboxes.into_iter().map(|(id, count)| (id.0, count)).collect(),
            next_page_token: page.write(counts.next),
        })
    }
}

/// A domain that is not a valid name keeps its letters.
fn ascii(domain: &str) -> String {
    idna::domain_to_ascii(domain).unwrap_or_else(|_| domain.to_lowercase())
}
