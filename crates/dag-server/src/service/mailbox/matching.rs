//! `QueryMessages`: checks the request and runs the node's evaluator on a view.

use dag_api::Problem;
use dag_api::mailbox::v1 as api;
use dag_node::mailboxes::search::{Plan, Search};
use dag_node::request::text::need_folder_id;
use tokio::time::Instant;

use super::meta::readable;
use super::{MailboxServer, Seen};

impl MailboxServer {
    pub(super) async fn matches(
        &self,
        request: api::QueryMessagesRequest,
        deadline: Instant,
    ) -> Result<api::QueryMessagesResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let (folder, actor) =
            (need_folder_id(&request.folder_id)?, super::actor(request.mailbox.as_ref()));
        let (plan, options) = (Plan::new(request.query.unwrap_or_default())?, request.read);
        let node = self.node.clone();
        let read = self.read_at(
            place.database,
            options.as_ref(),
            deadline,
            move |view, token, cancellation| {
                let folder =
                    match readable(view, place, folder, &actor, request.expected_uid_validity)? {
                        Ok(folder) => folder,
                        Err(problem) => return Ok(Err(problem)),
                    };
                let (index, start) = (node.index(&token), Instant::now());
                let search = Search {
                    view,
                    mailbox: place.mailbox,
                    folder: &folder,
                    index: index.as_ref(),
                    check: &|| cancellation.check(),
                };
                search.page(&plan, request.after_uid, &|| start.elapsed()).map(Ok)
            },
        );
        let Seen { value, token, staleness } = read.await?;
        Ok(api::QueryMessagesResponse { token, staleness, ..value })
    }
}
