//! More than a node can take is refused, and costs neither memory nor an election.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::ensure;
use cluster::{ask, trial, wait};
use dag_client::{Client, Delivery, Reason};
use local_cluster::mail::Template;
use testkit::scratch::{Scratch, ScratchCluster};

const CLIENTS: u64 = 1_024;
/// The clients share connections, as the sessions of a gateway do. With three connections for each
/// client, this process is the bottleneck and reads the responses after their deadline.
const FRONT_ENDS: u64 = 8;
const ADDRESS: &str = "busy@example.org";

/// With one thread for each core, the clients would be the bottleneck on a busy machine instead of the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn a_frozen_follower_under_1024_clients_costs_no_memory_and_the_surplus_is_refused()
-> anyhow::Result<()> {
    let scratch = Scratch::shape("three-node")
        .set("budget.requests=16")
        .set("budget.in_flight=16MiB")
        .set("budget.in_flight_per_database=8MiB")
        .set("budget.message=4MiB");
    let cluster = scratch.formed().await?;
    cluster.dagctl(["db", "create", "DB1"])?;
    ask::wait_healthy(&cluster, Duration::from_secs(30))?;
    cluster.dagctl(["mailbox", "create", ADDRESS])?;
    let database = cluster::work::database_id(&ask::status(&cluster)?, "DB1")?;
    let follower = ask::passive(&cluster, "DB1")?;
    cluster.pause(&follower)?;

    let mounts_before = mounts(&cluster, database.0)?;
    let flood = Arc::new(Flood::default());
    let mut clients = tokio::task::JoinSet::new();
    // Impatient, so that a refusal is seen instead of waited for.
    let patience = Duration::from_millis(if cluster::is_strict()? { 300 } else { 3_000 });
    for first in 0..FRONT_ENDS {
        let front_end = trial::client(&cluster, patience)?;
        for number in (first..CLIENTS).step_by(FRONT_ENDS as usize) {
            clients.spawn(flood.clone().send(front_end.clone(), number));
        }
    }
    flood.until_stored(1_000).await?;
    let early = cluster.figures();
    flood.until_stored(4_000).await?;
    let late = cluster.figures();
    flood.stop.store(true, Ordering::Relaxed);
    while let Some(ended) = clients.join_next().await {
        ended?;
    }
    let refused = flood.refused.load(Ordering::Relaxed);
    let mib = |bytes: u64| bytes >> 20;
    eprintln!(
        "{} stored, {refused} refused as OVERLOADED; memory {} -> {} MiB",
        flood.stored.load(Ordering::Relaxed),
        mib(early.anonymous_bytes),
        mib(late.anonymous_bytes)
    );
    let elections = mounts(&cluster, database.0)? - mounts_before;
    ensure!(elections == 0, "the flood caused {elections} elections");
    ensure!(refused > 0, "nothing was refused");
    let grown = late.anonymous_bytes.saturating_sub(early.anonymous_bytes);
    ensure!(grown < 256 << 20, "memory grew by {} MiB for 3,000 mails", mib(grown));

    cluster.resume(&follower)?;
    ask::wait_healthy(&cluster, Duration::from_secs(120))?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    flood.expect_exactly_once(&trial::client(&cluster, Duration::from_secs(20))?).await
}

/// How often a database has been mounted on any node.
fn mounts(cluster: &ScratchCluster, database: u64) -> anyhow::Result<usize> {
    let line = format!(": mounted db={database} ");
    let logs = cluster.nodes().iter().map(|node| std::fs::read_to_string(&node.log));
    logs.map(|log| Ok(log?.matches(&line).count())).sum()
}

/// What a thousand clients send, and what became of it.
#[derive(Default)]
struct Flood {
    stop: AtomicBool,
    stored: AtomicU64,
    refused: AtomicU64,
    /// Every mail by its digest, and whether it was acknowledged.
    sent: Mutex<HashMap<[u8; 32], bool>>,
}

impl Flood {
    /// One client, until all are told to stop. What was refused is not sent again.
    async fn send(self: Arc<Self>, client: Client, number: u64) {
        let template = Template::new(number, 8_000);
        let mut count = 0;
        while !self.stop.load(Ordering::Relaxed) {
            count += 1;
            let id = number * 1_000_000 + count;
            let content = template.stamped(id);
            let digest = *blake3::hash(&content).as_bytes();
            self.sent.lock().expect("no panic inside").insert(digest, false);
            let mail = Delivery::new(format!("flood-{id}"), [ADDRESS], content);
            let report = client.deliver(mail).await;
            match report.and_then(|mut report| report.recipients.remove(0).result) {
                Ok(_) => {
                    self.sent.lock().expect("no panic inside").insert(digest, true);
                    self.stored.fetch_add(1, Ordering::Relaxed);
                }
                Err(error) if says_overloaded(&error) => {
                    self.refused.fetch_add(1, Ordering::Relaxed);
                }
                Err(_) => {}
            }
        }
    }

    async fn until_stored(&self, count: u64) -> anyhow::Result<()> {
        wait::until_async(Duration::from_secs(180), async || {
            let stored = self.stored.load(Ordering::Relaxed);
            wait::expect(stored >= count, || {
                format!("only {stored} mails were stored beside the frozen node")
            })
        })
        .await
    }

    /// What was acknowledged is there once, what was not at most once, and nothing else is.
    async fn expect_exactly_once(&self, client: &Client) -> anyhow::Result<()> {
        let inbox = client.inbox(ADDRESS).await?;
        let mut there: HashMap<[u8; 32], u64> = HashMap::new();
        for message in client.list_all(ADDRESS, &inbox.folder_id).await? {
            *there.entry(message.blake3[..].try_into()?).or_default() += 1;
        }
        let sent = self.sent.lock().expect("no panic inside");
        for (digest, count) in &there {
            ensure!(*count == 1, "a mail is there {count} times");
            ensure!(sent.contains_key(digest), "a mail is there that nobody sent");
        }
        let lost = sent.iter().filter(|(digest, stored)| **stored && !there.contains_key(*digest));
        ensure!(lost.count() == 0, "an acknowledged mail is lost");
        Ok(())
    }
}

fn says_overloaded(error: &dag_client::Error) -> bool {
    match error {
        dag_client::Error::Failed(problem) => problem.reason == Reason::Overloaded,
        dag_client::Error::TimedOut { last, .. } => last.contains(Reason::Overloaded.as_str()),
        dag_client::Error::Foreign { .. } => false,
    }
}
