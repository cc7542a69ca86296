//! Keeps two users out of one mailbox when their addresses are aliases of it.

use std::collections::{BTreeSet, HashMap};

use dag_admin::connect::failure;
use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};
use dag_client::Client;
use futures::{StreamExt as _, TryStreamExt as _};

/// Addresses that are looked up at the same time.
const LOOKED_UP_TOGETHER: usize = 16;

/// The addresses of an import that share a mailbox with another one, in lower case.
pub struct Aliases(HashMap<String, Vec<String>>);

impl Aliases {
    /// Looks the addresses up. One without a mailbox is an alias of nothing.
    pub async fn find(client: &Client, addresses: impl Iterator<Item = &String>) -> Result<Self> {
        let addresses: BTreeSet<String> = addresses.map(|it| it.to_lowercase()).collect();
        let locate = |address: String| async move {
            match client.locate(address.as_str()).await {
                Ok(place) => Ok(Some((place.mailbox.to_string(), address))),
                // The import of this address reports the refusal.
                Err(error) if error.problem().is_some() => Ok(None),
                Err(error) => Err(failure(format!("Cannot look up mailbox {address}."), &error)),
            }
        };
        let places = futures::stream::iter(addresses).map(locate).buffered(LOOKED_UP_TOGETHER);
        let mut mailboxes: HashMap<String, Vec<String>> = HashMap::new();
        for (mailbox, address) in places.try_collect::<Vec<_>>().await?.into_iter().flatten() {
            mailboxes.entry(mailbox).or_default().push(address);
        }
        let mut shared = HashMap::new();
        for addresses in mailboxes.values().filter(|addresses| addresses.len() > 1) {
            shared.extend(addresses.iter().map(|address| (address.clone(), addresses.clone())));
        }
        Ok(Self(shared))
    }

    /// A name that all addresses of one mailbox have in common.
    pub fn mailbox(&self, address: &str) -> String {
        let address = address.to_lowercase();
        self.0.get(&address).map_or(address, |addresses| addresses[0].clone())
    }

    /// Rejects an address that shares its mailbox, unless the operator has asked to `merge`.
    pub fn check(&self, address: &str, merge: bool) -> Result {
        let Some(addresses) = self.0.get(&address.to_lowercase()).filter(|_| !merge) else {
            return Ok(());
        };
        let why = format!(
            "{} are addresses of one mailbox, but have separate sources; if their mail belongs \
             together, add --merge",
            addresses.join(" and ")
        );
        Err(Failure::new(Exit::Failed, format!("Cannot import into mailbox {address}.")).why(why))
    }
}
