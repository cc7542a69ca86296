//! One mailbox's flood or searches leave a node's other mailboxes, and its memory, alone.

use std::time::{Duration, Instant};

use anyhow::ensure;
use cluster::{ANN, BOB, ask, trial};
use dag_client::v1::query::Condition;
use dag_client::v1::{Queries, Query, QueryMessagesRequest};
use dag_client::{Client, Delivery};
use testkit::scratch::{Scratch, ScratchCluster};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::store::sent::{CALM, KIB, MIB, Sent, text};

async fn node_with(settings: &[&str]) -> anyhow::Result<(ScratchCluster, Sent)> {
    let scratch = settings.iter().fold(Scratch::shape("single-node"), |all, it| all.set(it));
    let cluster = scratch.formed().await?;
    let sent = Sent::to_new_database(&cluster)?;
    ask::json(&cluster, &format!("mailbox create {BOB} --db DB1"))?;
    Ok((cluster, sent))
}

/// A search for any of these texts in an inbox.
async fn search(
    client: &Client,
    address: &str,
    texts: impl IntoIterator<Item = String>,
) -> anyhow::Result<QueryMessagesRequest> {
    let query = |condition| Query { condition: Some(condition) };
    let queries = texts.into_iter().map(|text| query(Condition::Text(text))).collect();
    Ok(QueryMessagesRequest {
        folder_id: client.inbox(address).await?.folder_id,
        query: Some(query(Condition::AnyOf(Queries { queries }))),
        ..QueryMessagesRequest::default()
    })
}

/// Repeats a search in Ann's mailbox, so many at a time, until the result is dropped.
fn keep_searching(client: &Client, request: &QueryMessagesRequest, count: usize) -> JoinSet<()> {
    let searcher = |(client, request): (Client, QueryMessagesRequest)| async move {
        loop {
            drop(client.query(ANN, request.clone()).await);
        }
    };
    vec![(client.clone(), request.clone()); count].into_iter().map(searcher).collect()
}

/// Delivers to Bob for a few seconds, and returns the most memory that the node had meanwhile. The pause before a
/// retry would outlast the client's patience, so each delivery must succeed at its first attempt.
async fn serve_bob(cluster: &ScratchCluster) -> anyhow::Result<u64> {
    let (pause_first, patience) = (CALM, Duration::from_secs(5));
    let options = dag_client::Options { pause_first, patience, ..Default::default() };
    let client = Client::connect([format!("http://{}", cluster.nodes()[0].clients)], options)?;
    let (mut memory, mut times) = (0, Vec::new());
    for number in 0..40 {
        sleep(Duration::from_millis(100)).await;
        let start = Instant::now();
        let mail = Delivery::new(format!("bob-{number}"), [BOB], text(number, 4 * KIB));
        client.deliver(mail).await?.recipients.remove(0).result?;
        times.push(start.elapsed());
        memory = memory.max(cluster.figures().anonymous_bytes);
    }
    times.sort();
    eprintln!("Bob's deliveries: median {:?}, 90th percentile {:?}", times[20], times[35]);
    Ok(memory)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flooded_mailbox_causes_no_refusal_for_another() -> anyhow::Result<()> {
    let (cluster, _) = node_with(&["budget.requests=64"]).await?;
    let (session, mut flood) = (trial::client(&cluster, CALM)?.session(), JoinSet::new());
    let content = bytes::Bytes::from(text(0, 4 * KIB));
    for sender in 0..700 {
        let (session, content) = (session.clone(), content.clone());
        flood.spawn(async move {
            for number in 0..u64::MAX {
                let mail = Delivery::new(format!("{sender}-{number}"), [ANN], content.clone());
                drop(session.deliver(mail).await);
            }
        });
    }
    serve_bob(&cluster).await?;
    drop(flood);
    let stored = trial::client(&cluster, CALM)?.inbox(ANN).await?.exists;
    ensure!(stored > 40, "the flooded mailbox got only {stored} messages");
    Ok(())
}

/// The budget for requests is that of a node with 512 MiB.
#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_searches_hold_one_large_message_at_a_time() -> anyhow::Result<()> {
    let budgets = ["budget.in_flight=64MiB", "budget.in_flight_per_database=64MiB"];
    let (cluster, mut sent) = node_with(&[budgets[0], budgets[1], "index.words=false"]).await?;
    let line = "one line of a long message, which every search has to read whole\r\n";
    let message = format!("Subject: long\r\n\r\n{}", line.repeat(64 * MIB / line.len() - 1));
    sent.deliver(ANN, message.into_bytes()).await?;
    let request = search(&sent.client, ANN, ["whole line".to_owned()]).await?;
    let own = search(&sent.client, BOB, ["@".to_owned()]).await?;
    let _searches = keep_searching(&sent.client, &request, 100);
    let memory = serve_bob(&cluster).await? >> 20;
    eprintln!("the node had at most {memory} MiB");
    ensure!(memory < 400, "the node had {memory} MiB");
    ensure!(sent.client.query(BOB, own).await?.count > 0, "Bob's search found nothing");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn searches_with_9000_terms_hold_up_no_delivery() -> anyhow::Result<()> {
    let (cluster, mut sent) = node_with(&[]).await?;
    let term = |number: u32| blake3::hash(&number.to_le_bytes()).to_hex()[..30].to_owned();
    sent.deliver(ANN, format!("Subject: x\r\n\r\n{}\r\n", term(8_999)).into_bytes()).await?;
    let request = search(&sent.client, ANN, (0..9_000).map(term)).await?;
    let searches = keep_searching(&sent.client, &request, 10);
    serve_bob(&cluster).await?;
    drop(searches);
    ensure!(sent.client.query(ANN, request).await?.count == 1, "the message was not found");
    Ok(())
}
