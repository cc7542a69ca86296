//! Learns the DAG's servers, so that the gateway still finds one when all that `nodes` lists are down.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use dag_api::admin::v1::ListMembersRequest;
use dag_api::admin::v1::machine_service_client::MachineServiceClient;
use dag_client::Tls;
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};

use crate::gateway::{Gateway, node_url};

const INTERVAL: Duration = Duration::from_secs(3);

/// Asks one node until it fails, and then the next, until the process ends.
pub async fn learn(gateway: Arc<Gateway>) {
    for turn in 0..usize::MAX {
        let nodes = gateway.nodes();
        if let Err(error) = follow(&gateway, &nodes[turn % nodes.len()]).await {
            tracing::debug!(error = format!("{error:#}"), "cannot list the nodes");
        }
        sleep(INTERVAL).await;
    }
}

async fn follow(gateway: &Gateway, node: &str) -> anyhow::Result<()> {
    let tls = gateway.settings.read_nodes_tls()?;
    let mut client =
        MachineServiceClient::new(timeout(INTERVAL, connect(node, tls.as_ref())).await??);
    loop {
        let members = timeout(INTERVAL, client.list_members(ListMembersRequest {}))
            .await??
            .into_inner()
            .members;
        let servers: Vec<String> =
            members.into_iter().filter(|it| !it.witness).map(|it| it.api_address).collect();
        for server in &servers {
            gateway.client.add_endpoint(&node_url(server, tls.is_some()))?;
        }
        gateway.members.lock().unwrap_or_else(PoisonError::into_inner).learn(servers);
        sleep(INTERVAL).await;
    }
}

/// A connection of its own, which therefore uses the current certificate.
pub async fn connect(node: &str, tls: Option<&Tls>) -> anyhow::Result<Channel> {
    let mut endpoint = Endpoint::from_shared(node_url(node, tls.is_some()))?;
    if let Some(tls) = tls {
        endpoint = tls.secure(endpoint).map_err(|problem| anyhow!(problem))?;
    }
    endpoint.connect().await.with_context(|| node.to_owned())
}
