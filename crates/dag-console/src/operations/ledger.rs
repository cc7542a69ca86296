//! The list of operations, which one task reads for all pages. It is read when the control log changes, and more
//! often while somebody has a page open.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dag_admin::admin::Client;
use dag_api::admin::v1::{FindOperationRequest, ListOperationsRequest};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::console::Console;
use crate::state::ledger::Listing;
use crate::watch::Link;

/// The shortest and the longest time between two readings.
const PAUSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));
/// How long a node may take to respond.
const PATIENCE: Duration = Duration::from_secs(2);

/// Starts the task.
pub fn start(console: &Arc<Console>) {
    let console = console.clone();
    tokio::spawn(async move {
        let ledger = &console.operations;
        loop {
            let turn = console.watch.current().turn;
            let reading = tokio::select! {
                reading = read(&console) => reading,
                // A node that has frozen loses its place before the call to it times out.
                () = source_replaced(&console) => continue,
            };
            let is_denied = reading.as_ref().is_err_and(|it| it.code() == Code::PermissionDenied);
            ledger.note(reading.map_err(|status| status.message().to_owned()));
            sleep(PAUSES.0).await;
            // Each denied call is audited, so it is repeated only for a page.
            tokio::select! {
                () = ledger.wanted.notified() => {}
                () = console.watch.changed(turn, PAUSES.1), if !is_denied => {}
            }
        }
    });
}

/// The operation that a request started, if a node that responds within `limit` knows of one. `None` does not prove
/// that there is none.
pub async fn started_by(console: &Console, request_id: &str, limit: Duration) -> Option<u64> {
    let ask = |mut client: Client| async move {
        let request = FindOperationRequest { request_id: request_id.to_owned() };
        let response = timeout(limit, client.find_operation(request)).await.ok()?.ok()?;
        Some(response.into_inner().operation).filter(|operation| *operation != 0)
    };
    let links = console.watch.links();
    let mut asked: FuturesUnordered<_> = links.iter().filter_map(Link::client).map(ask).collect();
    while let Some(found) = asked.next().await {
        if found.is_some() {
            return found;
        }
    }
    None
}

/// Returns when another node's status is shown.
async fn source_replaced(console: &Console) {
    let source = || console.watch.links().into_iter().next().map(|link| link.node.admin);
    let before = source();
    while source() == before {
        sleep(PAUSES.0).await;
    }
}

/// Asks the node whose status is shown.
async fn read(console: &Console) -> Result<Listing, Status> {
    let link = console.watch.links().into_iter().next();
    let reached = link.and_then(|link| Some((link.client()?, link.node.name)));
    let (mut client, node) = reached.ok_or_else(|| Status::unavailable("no node responds"))?;
    let asked = Instant::now();
    let response = timeout(PATIENCE, client.list_operations(ListOperationsRequest {})).await;
    let late = |_| Status::deadline_exceeded(format!("{node} did not respond in time"));
    let mut operations = response.map_err(late)??.into_inner().operations;
    operations.sort_by_key(|it| it.operation);
    Ok(Listing { operations, read: Some((node, asked)), failure: None })
}
