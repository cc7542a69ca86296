//! Messages that do or do not compress, and a record of those that a cluster has acknowledged.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use cluster::mail::deliver_one;
use cluster::{ANN, ask, trial, wait};
use dag_client::Client;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use local_cluster::mail::Template;
use testkit::scratch::ScratchCluster;

pub const CALM: Duration = Duration::from_secs(120);
pub const KIB: usize = 1 << 10;
pub const MIB: usize = 1 << 20;

/// A message that compresses to about half of its size.
pub fn text(number: u64, size: usize) -> Vec<u8> {
    Template::new(number + 1, size).stamped(number)
}

/// A message whose body does not compress.
pub fn noise(number: u64, size: usize) -> Vec<u8> {
    let mut message =
        format!("From: Sender <s@example.net>\r\nSubject: {number}\r\n\r\n").into_bytes();
    let mut body = vec![0; size - message.len()];
    blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut body);
    message.append(&mut body);
    message
}

/// An acknowledged message.
#[derive(Clone)]
pub struct Message {
    pub address: String,
    pub uid: u32,
    pub content: Bytes,
}

/// The messages that a cluster must still have.
pub struct Sent {
    pub client: Client,
    pub messages: Vec<Message>,
}

impl Sent {
    /// Creates DB1 and Ann's mailbox in it.
    pub fn to_new_database(cluster: &ScratchCluster) -> anyhow::Result<Self> {
        ask::json(cluster, "db create DB1")?;
        ask::wait_healthy(cluster, CALM)?;
        ask::json(cluster, &format!("mailbox create {ANN} --db DB1"))?;
        Ok(Self { client: trial::client(cluster, CALM)?, messages: Vec::new() })
    }

    /// Delivers a message, which the mailbox must not have yet.
    pub async fn deliver(&mut self, address: &str, content: Vec<u8>) -> anyhow::Result<Message> {
        let message = deliver(&self.client, address, content.into()).await?;
        self.messages.push(message.clone());
        Ok(message)
    }

    /// Delivers messages to Ann, so many at a time.
    pub async fn deliver_all(
        &mut self,
        contents: impl IntoIterator<Item = Vec<u8>>,
        at_once: usize,
    ) -> anyhow::Result<()> {
        let deliveries = stream::iter(contents).map(|it| deliver(&self.client, ANN, it.into()));
        let stored: Vec<Message> = deliveries.buffer_unordered(at_once).try_collect().await?;
        self.messages.extend(stored);
        Ok(())
    }

    /// The size of all messages.
    pub fn bytes(&self) -> u64 {
        self.messages.iter().map(|message| message.content.len() as u64).sum()
    }

    /// Fails unless each inbox has exactly its messages, byte for byte.
    pub async fn expect_all(&self) -> anyhow::Result<()> {
        let mut addresses: Vec<&str> = self.messages.iter().map(|it| it.address.as_str()).collect();
        addresses.sort_unstable();
        addresses.dedup();
        for address in addresses {
            let inbox = self.client.inbox(address).await?;
            let own = self.messages.iter().filter(|message| message.address == address);
            let count = own.clone().count() as u64;
            ensure!(inbox.exists == count, "{address} has {} of {count} messages", inbox.exists);
            let expect = async |Message { uid, content, .. }: &Message| {
                let fetched = self.client.fetch(address, &inbox.folder_id, *uid).await?;
                ensure!(fetched.content == *content, "message {uid} of {address} differs");
                Ok(())
            };
            stream::iter(own).map(expect).buffer_unordered(8).try_collect::<()>().await?;
        }
        Ok(())
    }

    /// The same for the copy of DB1 on this node, which becomes the active one.
    pub async fn expect_all_on(&self, cluster: &ScratchCluster, node: &str) -> anyhow::Result<()> {
        activate(cluster, node)?;
        self.expect_all().await.with_context(|| format!("the copy on {node}"))
    }
}

async fn deliver(client: &Client, address: &str, content: Bytes) -> anyhow::Result<Message> {
    let id = format!("{address}-{}", blake3::hash(&content));
    let uid = deliver_one(client, id, address, content.clone()).await?.result.uid;
    Ok(Message { address: address.to_owned(), uid, content })
}

/// Repeats a command that is refused for a moment after a restart or an election.
pub fn insist(cluster: &ScratchCluster, command: &str) -> anyhow::Result<()> {
    wait::for_success(CALM, || ask::json(cluster, command).map(drop)).context(command.to_owned())
}

/// Moves DB1 to a node.
pub fn activate(cluster: &ScratchCluster, node: &str) -> anyhow::Result<()> {
    insist(cluster, &format!("db move DB1 --to {node} --skip move-block-time"))
}

/// Stops every node, which flushes its copies, and starts it with these settings.
pub async fn restart_with(cluster: &mut ScratchCluster, settings: &[&str]) -> anyhow::Result<()> {
    let names = cluster.names();
    for name in &names {
        ensure!(cluster.stop(name)?, "{name} had to be killed");
    }
    settings.iter().try_for_each(|setting| cluster.set(&setting.parse()?))?;
    cluster.restart(&names).await?;
    ask::wait_healthy(cluster, CALM).map(drop)
}
