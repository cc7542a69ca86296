//! The directory, page by page, from this node's own copy.

use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::request::text::{PageToken, page_size};
use dag_node::store::machine::View;
use dag_types::DatabaseId;
use dag_types::change::Fault;
use directory::address::Address;
use directory::{MailboxRecord, moves, query};
use storage::state::StateError;
use tokio::time::Instant;

use super::AdminService;

impl AdminService {
    pub(super) async fn mailboxes(
        &self,
        request: api::ListMailboxesRequest,
        deadline: Instant,
    ) -> Result<api::ListMailboxesResponse, Problem> {
        let control = self.node.control_state()?;
        let wanted = match request.database_name.as_str() {
            "" => None,
            name => match control.database_named(name) {
                Some(record) => Some(record.id()),
                None => return Err(self.node.without_name(name, deadline).await),
            },
        };
        let page = PageToken::of_query(&["mailboxes", &request.database_name]);
        let after: String = page.read(&request.page_token)?.unwrap_or_default();
        let size = page_size(request.page_size);
        let group = self.node.group(DatabaseId::DIRECTORY)?;
        let only = Some(request.mailbox_id.as_str()).filter(|id| !id.is_empty());
        let only = only.map(dag_api::convert::mailbox_id).transpose()?;
        let read = move || {
            let view = group.view();
            let page = match only {
                None => query::page(&View(&*view), &after, size)?,
                Some(id) => Vec::from_iter(
                    query::by_id(&View(&*view), id)?
                        .map(|it| (it.address.to_ascii_lowercase(), it)),
                ),
            };
            Ok::<_, Fault<StateError>>((page, moves::all(&View(&*view))?))
        };
        let found = self.node.blocking(read).await;
        let (found, moves) = found
            .ok_or_else(|| Problem::new(Reason::Internal, "the listing stopped without a result"))?
            .map_err(|fault| Problem::new(Reason::RecordCorrupt, fault.to_string()))?;
        let has_more = only.is_none() && found.len() == size;
        let next = has_more.then(|| found.last().map(|(address, _)| address.clone()));
        let has_domain = |address: &str| {
            let domain = address.rsplit_once('@').map_or("", |(_, domain)| domain);
            let mut wanted = request.domains.iter();
            request.domains.is_empty() || wanted.any(|it| it.eq_ignore_ascii_case(domain))
        };
        let name_of = |id: DatabaseId| {
            let record = control.database(id);
            record.map(|record| record.name.clone()).unwrap_or_default()
        };
        // Pages are cut before they are filtered, so one may be short and not be the last.
        let now_ms = self.node.expiry_horizon().0;
        let mailboxes = found.into_iter().filter_map(|(address, record)| {
            let here = wanted.is_none_or(|wanted| wanted == record.database());
            let gone = (1..=now_ms).contains(&record.deleted_until_ms);
            let moving = moves.iter().find(|moving| moving.mailbox == record.mailbox);
            let former_home_has_mail =
                moving.is_some_and(|moving| moving.is_relocated && moving.snapshot.is_empty());
            let moving = moving.filter(|moving| !moving.is_cancelled && !moving.is_relocated);
            let (text, alias_of) = shown(&address, &record);
            let former_homes = record.former_homes.iter().map(|home| api::FormerHome {
                database_id: home.database,
                until_ms: home.until_ms,
            });
            (here && !gone && has_domain(&address)).then(|| api::MailboxEntry {
                former_homes: former_homes.collect(),
                former_home_has_mail,
                address: text,
                alias_of,
                deleted_until_ms: record.deleted_until_ms,
                moving_to: moving.map(|it| name_of(DatabaseId(it.to))).unwrap_or_default(),
                mailbox_id: record.id().to_string(),
                database_id: record.database,
                database_name: name_of(record.database()),
                reserved_only: !record.confirmed,
            })
        });
        Ok(api::ListMailboxesResponse {
            mailboxes: mailboxes.collect(),
            next_page_token: page.write(next.flatten()),
            age: Some(self.node.age()),
        })
    }
}

/// An address as its mailbox has it, and the mailbox's first one if that is another.
fn shown(folded: &str, record: &MailboxRecord) -> (String, String) {
    let is_it = |text: &&str| Address::parse(text).is_ok_and(|address| address.as_str() == folded);
    match record.texts().find(is_it) {
        Some(text) if text != record.address => (text.to_owned(), record.address.clone()),
        _ => (record.address.clone(), String::new()),
    }
}
