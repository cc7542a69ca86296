//! Body files and rounds under the load of many clients, and the way there from the released program.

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

use crate::store::damage::files_of;
use crate::store::upgrade::{FIRST_RELEASE, released};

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

/// Restarts a node; gives the bytes of its flushed state, and of the body files in it.
async fn restart(cluster: &mut ScratchCluster, node: &str) -> anyhow::Result<(u64, u64)> {
    ensure!(cluster.stop(node)?, "{node} had to be killed");
    let (mut all, mut bodies) = (0, 0);
    for file in files_of(cluster, node, "state")? {
        let bytes = file.metadata()?.len();
        all += bytes;
        bodies += if file.extension().is_some_and(|kind| kind == "body") { bytes } else { 0 };
    }
    cluster.restart(&[node.to_owned()]).await?;
    ask::wait_healthy(cluster, CALM)?;
    Ok((all, bodies))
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs release-5eecefc"]
async fn a_released_store_changes_to_body_files_under_load() -> anyhow::Result<()> {
    let (mut cluster, client) =
        with_mailbox(Scratch::shape("three-node").daemons(&released(FIRST_RELEASE)?)).await?;
    let (nodes, new) = (cluster.names(), cluster.bins().to_path_buf());
    let step = |step: u64| step * 2_000..(step + 1) * 2_000;
    let beside_mail = |bytes: u64, numbers: Range<u64>| {
        (bytes - numbers.map(|number| mail(number).len() as u64).sum::<u64>()) / 2_000
    };
    let mut stored = deliver(client.clone(), step(0)).await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    let before = beside_mail(restart(&mut cluster, &nodes[0]).await?.0, step(0));

    cluster.use_daemons(&new)?;
    // The figures below subtract the full size of each message.
    cluster.set(&"compression=false".parse()?)?;
    for (number, node) in (1..).zip(&nodes) {
        let load = tokio::spawn(deliver(client.clone(), step(number)));
        restart(&mut cluster, node).await?;
        stored.extend(load.await??);
    }
    ensure!(
        restart(&mut cluster, &nodes[0]).await?.1 == 0,
        "body files before the version is raised"
    );
    ensure!(
        stored.iter().all(|stored| stored.position.1 == 0),
        "rounds before the version is raised"
    );
    let load = tokio::spawn(deliver(client.clone(), step(4)));
    cluster.dagctl(["dag", "version", "--raise"])?;
    stored.extend(load.await??);

    ask::expect_equal(&cluster, "DB1", 3)?;
    let raised = restart(&mut cluster, &nodes[0]).await?;
    stored.extend(deliver(client.clone(), step(5)).await?);
    ask::expect_equal(&cluster, "DB1", 3)?;
    let last = restart(&mut cluster, &nodes[0]).await?;
    ensure!(last.1 > raised.1, "no body went to a body file");
    let after = beside_mail(last.0 - raised.0, step(5));
    eprintln!("bytes of state for a mail, beside its own: {before} before, {after} after");
    cluster.dagctl(["db", "verify", "DB1", "--deep"])?;
    expect_mails(&client, &stored).await
}
