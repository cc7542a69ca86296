//! Delivers through the API. [`Wire`](crate::front::Wire) delivers through a gateway.

use bytes::Bytes;
use dag_client::{Client, Delivery, Error, Stored};

/// Delivers a message to one recipient, and fails unless it is stored.
pub async fn deliver_one(
    client: &Client,
    id: impl Into<String>,
    to: &str,
    content: impl Into<Bytes>,
) -> Result<Stored, Error> {
    client.deliver(Delivery::new(id, [to], content)).await?.recipients.remove(0).result
}
