//! Rebuilds the index of one of this node's copies on demand.

use std::sync::Arc;

use dag_api::admin::v1 as api;
use dag_api::{BadMessage, Problem, Reason};

use crate::cluster::access::Caller;
use crate::copies::indexer;
use crate::copies::reports::copies::index_status;
use crate::node::Node;
use crate::request::named::named;

impl Node {
    pub(super) async fn rebuild_index(
        self: &Arc<Self>,
        request: api::RebuildIndexRequest,
        caller: &Caller,
    ) -> Result<api::RebuildIndexResponse, Problem> {
        let record = named(&*self.control_state()?, &request.database_name)?.clone();
        let (database, name, node) = (record.id(), &record.name, &self.settings.name);
        if !record.is_mailbox_database() || !record.replicas.iter().any(|it| it.node() == self.id())
        {
            let wanted = "a mailbox database that has a copy on this node";
            return Err(BadMessage { field: "database_name", wanted }.into());
        }
        if !self.settings.index.words {
            let text = format!(
                "index-enabled: the word index is turned off on {node}; set index.words = true in \
                 its configuration, and restart it"
            );
            return Err(Problem::new(Reason::CheckFailed, text).check("index-enabled"));
        }
        let status = || {
            index_status(self, database).ok_or_else(|| {
                let text = format!("{node} has not opened the index of {name}");
                Problem::new(Reason::Starting, text).next(format!("dagctl copies {name}"))
            })
        };
        let mut index = status()?;
        if !request.plan_only {
            let object = [format!("database {name} on node {}", self.id())];
            self.audit_done(caller, "rebuild index", &object).await;
            indexer::rebuild(self, database).await.map_err(|why| {
                let text = format!("{node} cannot discard the index of {name}: {why}");
                Problem::new(Reason::Internal, text).next(format!("dagctl copies {name}"))
            })?;
            // An error would make the caller start the rebuild again.
            let uncounted = api::IndexStatus { words_enabled: true, ..Default::default() };
            index = status().unwrap_or(uncounted);
        }
        Ok(api::RebuildIndexResponse { index: Some(index) })
    }
}
