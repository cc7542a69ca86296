//! Body files and rounds under the load of many clients.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use anyhow::ensure;
use cluster::mail::deliver_one;
use cluster::{ask, setup, trial};
use dag_client::Client;
use dag_client::v1::SearchMessageTraceRequest;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use local_cluster::mail::{Template, mixed};
use testkit::scratch::{Scratch, ScratchCluster};

const ADDRESS: &str = "reader@example.org";
const CALM: Duration = Duration::from_secs(120);
const CLIENTS: usize = 32;
/// The number of a mail of 64 MiB.
const LARGE: u64 = 1_000_000;

/// An acknowledged mail.
struct Stored {
    number: u64,
    uid: u32,
    position: (u64, u32),
}

fn mail(number: u64) -> Vec<u8> {
    if number == LARGE { Template::new(1, (64 << 20) - 1_000).stamped(0) } else { mixed(number) }
}

async fn deliver(client: Client, numbers: Range<u64>) -> anyhow::Result<Vec<Stored>> {
    let client = &client;
    let one = |number| async move {
        let stored = deliver_one(client, format!("mail-{number}"), ADDRESS, mail(number)).await?;
        Ok(Stored {
            number,
            uid: stored.result.uid,
            position: (stored.token.log_index, stored.token.log_part),
        })
    };
    stream::iter(numbers).map(one).buffer_unordered(CLIENTS).try_collect().await
}

async fn expect_mails(client: &Client, stored: &[Stored]) -> anyhow::Result<()> {
    let inbox = client.inbox(ADDRESS).await?;
    ensure!(inbox.exists as usize == stored.len(), "{} of {} mails", inbox.exists, stored.len());
    let one = async |Stored { number, uid, .. }: &Stored| {
        let fetched = client.fetch(ADDRESS, &inbox.folder_id, *uid).await?;
        ensure!(fetched.content == mail(*number), "mail {number} differs");
        Ok(())
    };
    stream::iter(stored).map(one).buffer_unordered(8).try_collect().await
}

async fn with_mailbox(scratch: Scratch) -> anyhow::Result<(ScratchCluster, Client)> {
    let cluster = setup::with_mailbox(scratch, ADDRESS).await?;
    let client = trial::client(&cluster, CALM)?;
    Ok((cluster, client))
}

#[tokio::test(flavor = "multi_thread")]
async fn each_mail_of_a_round_has_its_own_position_and_trace_and_outlasts_reseeds()
-> anyhow::Result<()> {
    let (mut cluster, client) = with_mailbox(Scratch::shape("three-node")).await?;
    let stored = deliver(client.clone(), LARGE - 100..LARGE + 500).await?;
    let positions: BTreeSet<_> = stored.iter().map(|stored| stored.position).collect();
    ensure!(positions.len() == stored.len() && positions.iter().any(|(_, part)| *part > 0));
    let database_id = cluster::work::database_id(&ask::status(&cluster)?, "DB1")?;
    let mut request = SearchMessageTraceRequest { page_size: 7, ..Default::default() };
    let mut traced = BTreeSet::new();
    loop {
        let page = client.trace(database_id, request.clone()).await?;
        ensure!(page.events.iter().all(|event| traced.insert((event.log_index, event.log_part))));
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    ensure!(traced.is_superset(&positions), "{} of {} are traced", traced.len(), positions.len());

    // Both copies that are left were built anew: one of rows, one of files.
    let active = ask::active(&cluster, "DB1")?;
    let passive = cluster.names().into_iter().filter(|node| *node != active);
    for (node, way) in passive.zip(["", "--whole"]) {
        cluster.dagctl(
            format!("copy reseed DB1@{node} --follow --timeout 120 {way}").split_whitespace(),
        )?;
        ask::wait_healthy(&cluster, CALM)?;
    }
    cluster.dagctl(["db", "verify", "DB1", "--deep"])?;
    cluster.kill(&active)?;
    expect_mails(&client, &stored).await
}
