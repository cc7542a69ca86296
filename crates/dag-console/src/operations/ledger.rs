//! The list of operations, which one task reads for all pages. It is read when the control log changes, and more
//! often while somebody has a page open.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dag_admin::admin::Client;
use dag_api::admin::v1::{FindOperationRequest, ListOperationsRequest, Operation};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::console::Console;
use crate::watch::Link;
use crate::words::ago;

/// The shortest and the longest time between two readings.
const PAUSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));
/// How long a node may take to respond.
const PATIENCE: Duration = Duration::from_secs(2);
/// A page has the list read again at this age.
const FRESH: Duration = Duration::from_millis(700);
/// How long a page waits for a new reading.
const PAGE_WAITS: Duration = Duration::from_millis(50);
/// How long a form waits for a reading that shows its effect.
const FORM_WAITS: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Debug, Default)]
pub struct Ledger {
    listing: watch::Sender<Arc<Listing>>,
    wanted: Notify,
}

/// The last list that any node gave.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    /// In the order of their numbers.
    pub operations: Vec<Operation>,
    /// The node, and when it was asked.
    read: Option<(String, Instant)>,
    /// Why the latest attempt failed, if it did.
    failure: Option<String>,
}

impl Listing {
    pub fn find(&self, number: u64) -> Option<&Operation> {
        let at = self.operations.binary_search_by_key(&number, |it| it.operation).ok()?;
        Some(&self.operations[at])
    }

    pub fn newest(&self) -> u64 {
        self.operations.last().map_or(0, |it| it.operation)
    }

    /// Where the list is from and how old it is, or why there is none.
    pub fn source(&self) -> Result<String, String> {
        let failure = self.failure.as_deref();
        let Some((node, asked)) = &self.read else {
            return Err(failure.unwrap_or("no node has been asked yet").to_owned());
        };
        let source = format!("As listed by {node}, {}.", ago(asked.elapsed().as_millis() as u64));
        Ok(failure.map_or(source.clone(), |why| format!("{source} It may have changed: {why}.")))
    }

    fn is_due(&self, number: u64) -> bool {
        let is_old = |(_, asked): &(_, Instant)| asked.elapsed() >= FRESH;
        number > self.newest() || self.read.as_ref().is_none_or(is_old)
    }
}

impl Ledger {
    pub fn current(&self) -> Arc<Listing> {
        self.listing.borrow().clone()
    }

    /// Gives a new reading a moment, if the list is old or operation `number` is not listed yet.
    pub async fn refresh(&self, number: u64) {
        let mut readings = self.listing.subscribe();
        let listing = self.current();
        if listing.is_due(number) || listing.failure.is_some() {
            self.wanted.notify_one();
            if listing.failure.is_none() {
                let _ = timeout(PAGE_WAITS, readings.changed()).await;
            }
        }
    }

    /// Waits a short time for a reading that begins after now and has operation `number`.
    pub async fn catch_up(&self, number: u64) {
        let (now, mut readings) = (Instant::now(), self.listing.subscribe());
        let is_enough = |it: &Listing| {
            it.newest() >= number && it.read.as_ref().is_some_and(|(_, asked)| *asked >= now)
        };
        let waiting = async {
            while !is_enough(&self.current()) {
                self.wanted.notify_one();
                let _ = readings.changed().await;
            }
        };
        let _ = timeout(FORM_WAITS, waiting).await;
    }

    fn note(&self, reading: Result<Listing, String>) {
        let failed = |why| Listing { failure: Some(why), ..(*self.current()).clone() };
        self.listing.send_replace(Arc::new(reading.unwrap_or_else(failed)));
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_reading_keeps_the_last_list_and_is_never_an_empty_one() {
        let ledger = Ledger::default();
        ledger.note(Err("no node responds".into()));
        assert_eq!(ledger.current().source(), Err("no node responds".into()));
        let operations = vec![Operation { operation: 7, ..Operation::default() }];
        ledger.note(Ok(Listing {
            operations,
            read: Some(("n1".into(), Instant::now())),
            failure: None,
        }));
        assert!(!ledger.current().source().unwrap().contains("may have changed"));
        ledger.note(Err("no node responds".into()));
        assert!(ledger.current().find(7).is_some());
        assert!(
            ledger.current().source().unwrap().ends_with("may have changed: no node responds.")
        );
    }
}
