//! Reads accounts, with one call for all logins that are waiting.
//!
//! A login never joins a call that has been sent, because that call may miss a change that preceded the login.

use dag_client::{Client, ITEMS_MAX, v1 as api};
use tokio::sync::{mpsc, oneshot};

use super::record::Lookup;
use crate::auth::sasl::Denied;

type Waiter = (String, oneshot::Sender<Result<Lookup, String>>);

pub struct Rounds(mpsc::Sender<Waiter>);

impl Rounds {
    pub fn new(client: Client) -> Self {
        let (sender, receiver) = mpsc::channel(ITEMS_MAX);
        tokio::spawn(run(client, receiver));
        Self(sender)
    }

    pub async fn look_up(&self, name: &str) -> Result<Lookup, Denied> {
        let (sender, receiver) = oneshot::channel();
        // If this fails, the sender is dropped, which the receiver reports.
        drop(self.0.send((name.to_owned(), sender)).await);
        let found = receiver.await.unwrap_or_else(|_| Err("the gateway is stopping".into()));
        found.map_err(Denied::Unavailable)
    }
}

async fn run(client: Client, mut arriving: mpsc::Receiver<Waiter>) {
    let mut waiting = Vec::new();
    while arriving.recv_many(&mut waiting, ITEMS_MAX).await > 0 {
        let wanted = waiting.drain(..).filter(|(_, sender)| !sender.is_closed());
        let (names, senders): (Vec<_>, Vec<_>) = wanted.unzip();
        match read(&client, names, false).await {
            Ok(found) => {
                for (sender, lookup) in senders.into_iter().zip(found) {
                    drop(sender.send(Ok(lookup)));
                }
            }
            Err(error) => {
                for sender in senders {
                    drop(sender.send(Err(error.clone())));
                }
            }
        }
    }
}

/// Returns one lookup for each name, in the same order.
pub async fn read(client: &Client, names: Vec<String>, stale: bool) -> Result<Vec<Lookup>, String> {
    let mut found = Vec::with_capacity(names.len());
    while found.len() < names.len() {
        let users: Vec<_> = names[found.len()..].iter().take(ITEMS_MAX).cloned().collect();
        let asked = users.len();
        let response = client.get_logins(api::GetLoginsRequest { users, stale }).await;
        let logins = response.map_err(|error| explain(&error))?.logins;
        if !(1..=asked).contains(&logins.len()) {
            return Err(format!(
                "the directory returned {} logins for {asked} names",
                logins.len()
            ));
        }
        found.extend(logins.into_iter().map(Lookup::from));
    }
    Ok(found)
}

/// The reason to log for a failed call to the directory.
pub fn explain(error: &dag_client::Error) -> String {
    format!("auth.directory: {error}")
}
