//! `QueryMessages`: checks the request and runs the node's evaluator on a view.

use dag_api::Problem;
use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::query::Condition;
use dag_node::mailboxes::search::Search;
use dag_node::request::text::need_folder_id;
use tokio::time::Instant;

use super::folder_cache::FolderState;
use super::listing::flag_search::FlagSearch;
use super::meta::readable;
use super::{MailboxServer, Seen, check_damage_is_wanted, query_plans};

impl MailboxServer {
    pub(super) async fn matches(
        &self,
        request: api::QueryMessagesRequest,
        deadline: Instant,
    ) -> Result<api::QueryMessagesResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let (folder, actor) =
            (need_folder_id(&request.folder_id)?, super::actor(request.mailbox.as_ref()));
        let (query, options) = (request.query.unwrap_or_default(), request.read);
        let is_listing = is_listing(&query, &mut 0);
        let pool = if is_listing { &self.pools.reads } else { &self.pools.searches };
        let (node, by_flags) =
            (self.node.clone(), is_listing.then(|| FlagSearch::of(&query)).flatten());
        let read = self.read_on(
            pool,
            place,
            options.as_ref(),
            deadline,
            move |view, token, cancellation| {
                let plan = query_plans::compile(query)?;
                let folder = readable(view, place, folder, &actor, request.expected_uid_validity)?;
                if let Some(search) = by_flags {
                    let state = FolderState::new(view, token, place.mailbox, &folder)?;
                    return Ok(search.page(&state, request.after_uid)?);
                }
                let (index, start) = (node.index(&token), Instant::now());
                let search = Search {
                    view,
                    mailbox: place.mailbox,
                    folder: &folder,
                    index: index.as_ref(),
                    check: &|| cancellation.check(),
                };
                Ok(search.page(&plan, request.after_uid, &|| start.elapsed())?)
            },
        );
        let Seen { value, token, staleness } = read.await?;
        check_damage_is_wanted(place, &value.damaged_uids, request.skip_damaged)?;
        Ok(api::QueryMessagesResponse { token, staleness, ..value })
    }
}

/// Whether a query has only a few conditions, all on the rows of a folder. Mail clients synchronise with these.
fn is_listing(query: &api::Query, conditions: &mut usize) -> bool {
    use Condition::{AllOf, AnyOf, ChangedSince, Flags, Keyword, NoneOf, ReceivedSince, Uids};
    const CONDITIONS_MAX: usize = 16;
    *conditions += 1;
    match &query.condition {
        _ if *conditions > CONDITIONS_MAX => false,
        Some(AllOf(list) | AnyOf(list) | NoneOf(list)) => {
            list.queries.iter().all(|query| is_listing(query, conditions))
        }
        None | Some(Uids(_) | Flags(_) | Keyword(_) | ChangedSince(_) | ReceivedSince(_)) => true,
        Some(_) => false,
    }
}
