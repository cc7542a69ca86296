//! Delivers and reads mail through the API. [`Wire`](crate::front::Wire) delivers through a gateway.

use anyhow::ensure;
use bytes::Bytes;
use dag_client::v1::{FlagOperation, MessageMeta, UidSet};
use dag_client::{Client, Delivery, Error, Expunge, FlagChange, Stored};
use testkit::scratch::ScratchCluster;

use crate::ask;

/// Delivers a message to one recipient, and fails unless it is stored.
pub async fn deliver_one(
    client: &Client,
    id: impl Into<String>,
    to: &str,
    content: impl Into<Bytes>,
) -> Result<Stored, Error> {
    client.deliver(Delivery::new(id, [to], content)).await?.recipients.remove(0).result
}

/// The messages of an inbox, in the order of their UIDs.
pub async fn list_inbox(client: &Client, address: &str) -> Result<Vec<MessageMeta>, Error> {
    client.list_all(address, &client.inbox(address).await?.folder_id).await
}

/// Fails unless an inbox has exactly the messages that `content` gives for `0..count`, in that order.
pub async fn expect_inbox(
    client: &Client,
    address: &str,
    count: u64,
    content: fn(u64) -> Vec<u8>,
) -> anyhow::Result<()> {
    let inbox = client.inbox(address).await?.folder_id;
    let listed = client.list_all(address, &inbox).await?;
    ensure!(listed.len() as u64 == count, "{} messages instead of {count}", listed.len());
    for (number, message) in (0..).zip(listed) {
        let fetched = client.fetch(address, &inbox, message.uid).await?;
        ensure!(fetched.content == content(number), "message {number} differs");
    }
    Ok(())
}

/// The request that adds system flags to messages, without any condition.
pub fn adding_flags(folder_id: String, uids: UidSet, system_flags: u32) -> FlagChange {
    FlagChange {
        folder_id,
        uids,
        operation: FlagOperation::Add,
        system_flags,
        keywords: Vec::new(),
        unchanged_since: None,
        expected_uid_validity: 0,
        request_id: None,
    }
}

/// Expunges messages from an inbox.
pub async fn expunge(client: &Client, address: &str, uids: UidSet) -> Result<(), Error> {
    let folder_id = client.inbox(address).await?.folder_id;
    client.expunge(address, Expunge { folder_id, uids, ..Expunge::default() }).await.map(drop)
}

/// Deletes a mailbox and purges it.
pub fn purge(cluster: &ScratchCluster, address: &str) -> anyhow::Result<()> {
    ask::json(cluster, &format!("mailbox delete {address} --timeout 120"))?;
    ask::json(cluster, &format!("mailbox purge {address} --apply --timeout 120")).map(drop)
}
