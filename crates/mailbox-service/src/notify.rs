//! A watch that mailboxes join and leave. It reads nothing, so one stream does for thousands of idle sessions.

use std::sync::Arc;
use std::time::Duration;

use dag_api::Problem;
use dag_api::mailbox::v1 as api;
use dag_node::node::Node;
use dag_node::request::status;
use dag_node::store::watchers::Watch;
use dag_types::{DatabaseId, MailboxId};
use futures::{StreamExt as _, stream};
use tokio::time::Instant;
use tonic::{Status, Streaming};

use super::watch::too_many;
use super::{Frames, MailboxServer, check_is_mailbox_database, missing};

const HEARTBEAT: Duration = Duration::from_secs(1);

struct Notifier {
    node: Arc<Node>,
    database: DatabaseId,
    watch: Watch,
    requests: Streaming<api::NotifyMailboxesRequest>,
}

impl MailboxServer {
    pub(super) async fn notify(
        &self,
        mut requests: Streaming<api::NotifyMailboxesRequest>,
    ) -> Result<Frames<api::NotifyMailboxesResponse>, Status> {
        let first = requests.message().await?.ok_or_else(|| missing("database_id"))?;
        let database = DatabaseId(first.database_id);
        check_is_mailbox_database(database)?;
        self.node.find_group(database, Instant::now() + self.node.settings.attempt).await?;
        let watch = self.node.watchers.watch(database, Vec::new()).map_err(too_many)?;
        let mut notifier = Notifier { node: self.node.clone(), database, watch, requests };
        let joined = notifier.change(first)?;
        let first = stream::iter([Ok(notifier.answer(joined)?)]);
        let rest = stream::try_unfold(notifier, |mut it| async move {
            Ok(it.next().await?.map(|answer| (answer, it)))
        });
        Ok(Box::pin(first.chain(rest)))
    }
}

impl Notifier {
    async fn next(&mut self) -> Result<Option<api::NotifyMailboxesResponse>, Status> {
        let changed = tokio::select! {
            () = self.node.stopping.cancelled() => return Err(status::shutting_down().into()),
            () = self.watch.rung() => self.watch.take().iter().map(MailboxId::to_string).collect(),
            () = tokio::time::sleep(HEARTBEAT) => Vec::new(),
            request = self.requests.message() => match request? {
                Some(request) => self.change(request)?,
                None => return Ok(None),
            },
        };
        Ok(Some(self.answer(changed)?))
    }

    /// Gives the mailboxes that joined.
    fn change(&mut self, request: api::NotifyMailboxesRequest) -> Result<Vec<String>, Problem> {
        let read = |ids: &[String]| {
            ids.iter().map(|id| dag_api::convert::mailbox_id(id)).collect::<Result<Vec<_>, _>>()
        };
        self.watch.leave(read(&request.leave)?);
        self.watch.join(read(&request.join)?).map_err(too_many)?;
        Ok(request.join)
    }

    fn answer(&self, changed: Vec<String>) -> Result<api::NotifyMailboxesResponse, Problem> {
        let group = self.node.group(self.database)?;
        group
            .serving()
            .map_err(|_| status::not_active(self.database, self.node.hint(self.database)))?;
        let applied = group.status().applied.map_or(0, |at| at.index);
        Ok(api::NotifyMailboxesResponse {
            changed,
            token: Some(self.node.token(&group, applied).into()),
        })
    }
}
