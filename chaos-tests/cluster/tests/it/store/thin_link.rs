//! Messages of any size cross a link of 10 Mbit/s once, even if the majority or the client is behind it.

use std::time::Duration;

use anyhow::ensure;
use cluster::slow_link::SlowLink;
use cluster::{ANN, ask, cuts, trial};
use dag_client::{Append, Delivery};
use testkit::scratch::{Scratch, ScratchCluster};
use tokio::time::{sleep, timeout};

use crate::store::sent::{CALM, KIB, MIB, Sent, insist, noise};

/// One mailbox in Ann's database, and one in another.
const NEIGHBOURS: [&str; 2] = ["bob@example.org", "cy@example.org"];
/// Less than the largest message takes.
const PATIENCE: Duration = Duration::from_secs(30);

/// Three nodes, of which the second is down and the third is behind the link.
struct ThinCluster {
    cluster: ScratchCluster,
    sent: Sent,
    link: SlowLink,
    counted: u64,
}

impl ThinCluster {
    /// Both databases are active on the node at this position.
    async fn start(shape: &str, active: usize) -> anyhow::Result<Option<Self>> {
        let cluster = cuts::separable_cluster(Scratch::shape(shape)).await?;
        let Some(mut cluster) = cluster else { return Ok(None) };
        let names = cluster.names();
        cluster.kill(&names[2])?;
        let link = SlowLink::to(&cluster, &names[2])?;
        cluster.restart(&names[2..]).await?;
        ask::json(&cluster, "dag create")?;
        ask::json(&cluster, "db create DB2")?;
        let mut sent = Sent::to_new_database(&cluster)?;
        for (database, address) in ["DB1", "DB2"].into_iter().zip(NEIGHBOURS) {
            ask::json(&cluster, &format!("mailbox create {address} --db {database}"))?;
            let node = &names[active];
            insist(&cluster, &format!("db move {database} --to {node} --skip move-block-time"))?;
        }
        cluster.stop(&names[1])?;
        sent.client = trial::client(&cluster, PATIENCE)?;
        sent.deliver(ANN, noise(0, KIB)).await?;
        Ok(Some(Self { cluster, sent, counted: link.received()?, link }))
    }

    fn expect_once(&mut self, what: &str, bytes: usize) -> anyhow::Result<()> {
        let before = std::mem::replace(&mut self.counted, self.link.received()?);
        let times = (self.counted - before) as f64 / bytes as f64;
        eprintln!("{what} crossed the link {times:.2} times");
        ensure!((1.0..1.3).contains(&times), "{what} crossed the link {times:.2} times");
        Ok(())
    }

    async fn send_every_kind(&mut self) -> anyhow::Result<()> {
        for (what, numbers, size) in [
            ("a message of one chunk", 1..2, 3 * MIB),
            ("a message of two chunks", 2..3, 7 * MIB),
            ("a burst", 10..20, 500 * KIB),
        ] {
            let messages: Vec<_> = numbers.map(|number| noise(number, size)).collect();
            let count = messages.len();
            self.sent.deliver_all(messages, count).await?;
            self.expect_once(what, count * size)?;
        }
        let (client, content) = (&self.sent.client, noise(3, 3 * MIB).into());
        let folder_id = client.inbox(NEIGHBOURS[0]).await?.folder_id;
        client.append(NEIGHBOURS[0], Append { folder_id, content, ..Append::default() }).await?;
        self.expect_once("an append", 3 * MIB)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn small_messages_pass_one_of_50_mb() -> anyhow::Result<()> {
    const SIZE: usize = 50_000_000;
    let thin = ThinCluster::start("three-node", 0).await?;
    let Some(mut thin) = thin else { return Ok(()) };
    let (session, mut passed) = (thin.sent.client.session(), 0);
    let small = async {
        loop {
            let mail = Delivery::new(format!("small-{passed}"), NEIGHBOURS, noise(passed, 4 * KIB));
            let report = session.deliver(mail).await?;
            ensure!(report.all_stored(), "{report:?}");
            passed += u64::from(thin.link.received()? > thin.counted + MIB as u64);
            sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::select! {
        stored = thin.sent.deliver(ANN, noise(1, SIZE)) => drop(stored?),
        failed = small => return failed,
    }
    eprintln!("{passed} small messages passed between 12 chunks");
    ensure!(passed >= 4, "only {passed} small messages passed between 12 chunks");
    thin.expect_once("the message", SIZE)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn retries_and_moves_repeat_nothing() -> anyhow::Result<()> {
    let thin = ThinCluster::start("three-node", 0).await?;
    let Some(mut thin) = thin else { return Ok(()) };
    for (number, size) in [(1, 4 * MIB), (2, 8 * MIB)] {
        let (message, mut patience) = (noise(number, size), Duration::from_secs(1));
        loop {
            match timeout(patience, thin.sent.deliver(ANN, message.clone())).await {
                Ok(stored) => break drop(stored?),
                Err(_) => patience += Duration::from_millis(500),
            }
            ensure!(patience < PATIENCE / 3, "the retries make no progress");
        }
        thin.expect_once("an interrupted message", size)?;
    }
    let command = thin.cluster.command(["mailbox", "move", ANN, "--to", "DB2"]);
    let ending = ask::within(command, CALM)?;
    ensure!(ending.code == 0, "{ending:?}");
    thin.expect_once("a moved mailbox", 12 * MIB)?;
    thin.sent.expect_all().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn a_new_leader_does_not_resend_what_its_followers_have() -> anyhow::Result<()> {
    let thin = ThinCluster::start("three-node", 0).await?;
    let Some(mut thin) = thin else { return Ok(()) };
    let second = thin.cluster.names().swap_remove(1);
    thin.cluster.restart(std::slice::from_ref(&second)).await?;
    thin.sent.deliver(ANN, noise(1, 7 * MIB)).await?;
    ask::expect_equal(&thin.cluster, "DB1", 3)?;
    insist(&thin.cluster, &format!("db move DB1 --to {second} --skip move-block-time"))?;
    ask::expect_equal(&thin.cluster, "DB1", 3)?;
    thin.expect_once("a message before a move", 7 * MIB)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn a_witness_gets_each_message_once() -> anyhow::Result<()> {
    let thin = ThinCluster::start("two-servers", 0).await?;
    let Some(mut thin) = thin else { return Ok(()) };
    thin.send_every_kind().await?;
    thin.sent.expect_all().await
}

/// The message crosses the link to the active copy, and then returns over it to the majority.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn a_far_client_uploads_once() -> anyhow::Result<()> {
    let thin = ThinCluster::start("three-node", 2).await?;
    let Some(mut thin) = thin else { return Ok(()) };
    thin.send_every_kind().await
}
