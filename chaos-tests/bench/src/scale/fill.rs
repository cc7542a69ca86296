//! Delivers a given number of messages, through the client library that front ends use.

use std::ops::Range;

use dag_client::{Delivery, Session};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use crate::arena::Arena;

/// Delivers to all mailboxes of an arena in turn.
pub struct Filler {
    session: Session,
    /// Neighbours are in different databases.
    addresses: Vec<String>,
    in_flight: usize,
}

impl Filler {
    /// Keeps `in_flight` deliveries unanswered.
    pub fn new(arena: &Arena, in_flight: usize) -> anyhow::Result<Self> {
        let of_each_database = |place: usize| {
            arena.databases.iter().map(move |target| target.mailboxes[place].address.clone())
        };
        let addresses = (0..arena.databases[0].mailboxes.len()).flat_map(of_each_database);
        Ok(Self { session: arena.client()?.session(), addresses: addresses.collect(), in_flight })
    }

    /// Delivers one message for each number, and returns their total size. `mail` makes the message
    /// with a given ID.
    pub async fn deliver(
        &self,
        numbers: Range<u64>,
        mail: impl Fn(u64) -> Vec<u8>,
    ) -> anyhow::Result<u64> {
        let deliver = async |number: u64| {
            let (id, address) = (scattered(number), number as usize % self.addresses.len());
            let content = mail(id);
            let size = content.len() as u64;
            let delivery = Delivery::new(format!("{id:016x}"), [&self.addresses[address]], content);
            self.session.deliver(delivery).await?.recipients.remove(0).result?;
            anyhow::Ok(size)
        };
        let sizes = stream::iter(numbers).map(deliver).buffer_unordered(self.in_flight);
        sizes.try_fold(0, async |sum, size| Ok(sum + size)).await
    }
}

/// Real IDs do not ascend, and ascending keys would spare the store most of its compaction.
/// Multiplying by an odd number gives each number a different result.
fn scattered(number: u64) -> u64 {
    number.wrapping_mul(0x9E37_79B9_7F4A_7C15)
}
