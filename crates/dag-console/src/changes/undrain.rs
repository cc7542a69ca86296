//! Ends the maintenance that a drain has started.

use std::time::{Duration, Instant};

use dag_admin::change::change_activation;
use dag_admin::names::Names;
use dag_api::admin::v1::change_activation_request::Change;
use serde::Deserialize;

use super::proposal::{Consent, Proposal};
use super::{APPLYING, status};
use crate::console::Visit;
use crate::links;
use crate::web::{Outcome, Reply, segment};

#[derive(Deserialize)]
struct Fields {
    node: String,
}

pub async fn plan(visit: Visit) -> Outcome {
    show(&visit, visit.query::<Fields>()?.node)
}

pub async fn apply(visit: Visit) -> Outcome {
    let Fields { node } = visit.form()?;
    let Some(reason) = Consent::of(&visit)? else { return show(&visit, node) };
    let change = Change::UndrainNode(number(&visit, &node)?);
    change_activation(change, reason, &visit.admin(APPLYING)).await?;
    show_node(&visit, &node, false).await
}

/// Leads to a node's page. That comes from the console's last poll, which must have the change.
pub(super) async fn show_node(visit: &Visit, node: &str, after_drain: bool) -> Outcome {
    let is_drained = || {
        let snapshot = visit.console.watch.current();
        let mut nodes = snapshot.best().into_iter().flat_map(|it| &it.nodes);
        nodes.any(|it| it.node.iter().any(|it| it.name == node) && it.maintenance == "drained")
    };
    let end = Instant::now() + Duration::from_secs(3);
    while is_drained() != after_drain && Instant::now() < end {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(Reply::redirect(&format!("/nodes/{}", segment(node))))
}

fn show(visit: &Visit, node: String) -> Outcome {
    number(visit, &node)?;
    let proposal = Proposal {
        headline: format!("{node} leaves maintenance."),
        consequences: vec![
            "Databases may become active there again. None moves now, unless automatic balancing is on."
                .to_owned(),
            format!("`dagctl node undrain {node}` does the same."),
        ],
        route: links::UNDRAIN,
        fields: vec![("node", node)],
    };
    proposal.show(visit, "Undrain a node")
}

fn number(visit: &Visit, node: &str) -> Result<u64, crate::web::Refusal> {
    Ok(Names::of(status(&visit.console.watch.current())?).number(node)?)
}
