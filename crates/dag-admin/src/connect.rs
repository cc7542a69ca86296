//! A mail client for the nodes that a command speaks to.

use std::sync::atomic::{AtomicBool, Ordering};

use dag_client::{Client, Options};

use crate::admin::Admin;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

static CHANGES_NOTHING: AtomicBool = AtomicBool::new(false);

/// Declares that this process only reads or plans. [`failure`] then omits the warning that a request which timed out
/// may have been executed.
pub fn declare_read_only() {
    CHANGES_NOTHING.store(true, Ordering::Relaxed);
}

/// Connects as a mail front end does. Nodes that were named by their operators' address say
/// themselves where front ends reach them.
pub async fn connect(admin: &Admin) -> Result<Client> {
    let way = admin.way();
    // The client begins with the first endpoint, and each silent one costs it an attempt.
    let endpoints: Vec<String> = if admin.is_local() {
        admin.client_addresses().await.iter().map(|address| way.url(address)).collect()
    } else {
        let mut nodes = admin.get_status().await?.nodes;
        nodes.sort_by_key(|node| !node.reachable);
        nodes.iter().map(|node| way.url(&node.api_address)).collect()
    };
    let options = Options { patience: admin.patience(), tls: way.tls(), ..Options::default() };
    Client::connect(endpoints, options)
        .map(|client| client.because(&way.reason).without_awaiting_restore())
        .map_err(|error| Failure::new(Exit::Failed, "Cannot connect to the nodes.").why(error))
}

/// For errors of the client library: what could not be done.
pub fn cannot(what: impl Into<String>) -> impl FnOnce(dag_client::Error) -> Failure {
    move |error| failure(format!("Cannot {}.", what.into()), &error)
}

/// For the error of a dry run, which executes nothing.
pub fn rejected_plan(mailbox: &str) -> impl FnOnce(dag_client::Error) -> Failure {
    let what = format!("Mailbox {mailbox} would not be changed.");
    move |error| describe(what, &error, true)
}

/// What the client library says, in the words of `dagctl`.
pub fn failure(what: impl Into<String>, error: &dag_client::Error) -> Failure {
    describe(what.into(), error, CHANGES_NOTHING.load(Ordering::Relaxed))
}

fn describe(what: String, error: &dag_client::Error, changes_nothing: bool) -> Failure {
    match error {
        dag_client::Error::Failed(problem) => Failure::of_problem(what, problem),
        dag_client::Error::Foreign { status, .. } => Failure::of_status(what, status).why(error),
        dag_client::Error::TimedOut { patience, outcome, last } => {
            let (exit, but) = match outcome {
                dag_client::Outcome::NotCarriedOut => (Exit::Failed, ""),
                _ if changes_nothing => (Exit::Unknown, ""),
                _ => (Exit::Unknown, "; the request may have been executed"),
            };
            let gave_up = format!("gave up after {:.0} s{but}", patience.as_secs_f64());
            let failure = Failure::new(exit, what).why(gave_up).why(format!("last error: {last}"));
            let mut failure = failure.next("dagctl status");
            failure.gave_up = true;
            failure
        }
    }
}
