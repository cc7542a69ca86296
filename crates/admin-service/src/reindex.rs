//! Rebuilds the index of one of this node's copies on demand.

use std::sync::Arc;

use dag_api::admin::v1 as api;
use dag_api::{BadMessage, Problem, Reason};
use dag_node::cluster::access::Caller;
use dag_node::copies::indexer;
use dag_node::copies::reports::copies::index_status;
use dag_node::node::Node;
use dag_node::request::named::named;

pub(super) async fn rebuild_index(
    node: &Arc<Node>,
    request: api::RebuildIndexRequest,
    caller: &Caller,
) -> Result<api::RebuildIndexResponse, Problem> {
    let record = named(&*node.control_state()?, &request.database_name)?.clone();
    let database = record.id();
    let name = &record.name;
    let own_name = &node.settings.name;
    if !record.is_mailbox_database() || !record.replicas.iter().any(|it| it.node() == node.id()) {
        let wanted = "a mailbox database that has a copy on this node";
        return Err(BadMessage { field: "database_name", wanted }.into());
    }
    if !node.settings.index.words {
        let text = format!(
            "index-enabled: the word index is turned off on {own_name}; set index.words = true in \
             its configuration, and restart it"
        );
        return Err(Problem::new(Reason::CheckFailed, text).check("index-enabled"));
    }
    let status = || {
        index_status(node, database).ok_or_else(|| {
            let text = format!("{own_name} has not opened the index of {name}");
            Problem::new(Reason::Starting, text).next(format!("dagctl copies {name}"))
        })
    };
    let mut index = status()?;
    if !request.plan_only {
        let object = [format!("database {name} on node {}", node.id())];
        node.audit_done(caller, "rebuild index", &object).await;
        indexer::rebuild(node, database).await.map_err(|why| {
            let text = format!("{own_name} cannot discard the index of {name}: {why}");
            Problem::new(Reason::Internal, text).next(format!("dagctl copies {name}"))
        })?;
        // An error would make the caller start the rebuild again.
        let uncounted = api::IndexStatus { words_enabled: true, ..Default::default() };
        index = status().unwrap_or(uncounted);
    }
    Ok(api::RebuildIndexResponse { index: Some(index) })
}
