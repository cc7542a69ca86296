//! Nodes that come back with their disks at other addresses.

use std::time::Duration;

use anyhow::ensure;
use cluster::mail::deliver_one;
use cluster::trial::client;
use cluster::{ask, mail, node, setup};
use local_cluster::mail::mixed;
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

const ADDRESS: &str = "ann@example.org";
const CALM: Duration = Duration::from_secs(60);
const MAILS: u64 = 20;

async fn with_mail() -> anyhow::Result<ScratchCluster> {
    let cluster = setup::with_mailbox(Scratch::shape("three-node"), ADDRESS).await?;
    deliver(&cluster, 0).await?;
    Ok(cluster)
}

async fn deliver(cluster: &ScratchCluster, from: u64) -> anyhow::Result<()> {
    let client = client(cluster, CALM)?;
    for number in from..from + MAILS {
        deliver_one(&client, format!("mail-{number}"), ADDRESS, mixed(number)).await?;
    }
    let listed = mail::list_inbox(&client, ADDRESS).await?.len() as u64;
    ensure!(listed == from + MAILS, "{listed} mails");
    Ok(())
}

fn renumber(cluster: &mut ScratchCluster, names: &[String]) -> anyhow::Result<()> {
    cluster.kill_all(names)?;
    names.iter().try_for_each(|name| cluster.renumber(name))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_new_address_is_found_by_itself() -> anyhow::Result<()> {
    let mut cluster = with_mail().await?;
    let moved = ask::active(&cluster, "DB1")?;
    renumber(&mut cluster, std::slice::from_ref(&moved))?;
    cluster.restart(std::slice::from_ref(&moved)).await?;
    // For a moment, the reports from its old address still make it look healthy.
    let address = cluster.node(&moved)?.clients.to_string();
    ask::wait_for(&cluster, "healthy at the new address", CALM, |status| {
        status["healthy"] == true && status["nodes"].to_string().contains(&address)
    })?;
    cluster.dagctl(["db", "move", "DB1", "--to", &moved])?;
    deliver(&cluster, MAILS).await?;
    // All of them start once more, and still know it.
    node::crash_all(&mut cluster).await?;
    ask::wait_healthy(&cluster, CALM)?;
    deliver(&cluster, 2 * MAILS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn network_renumbered() -> anyhow::Result<()> {
    let mut cluster = with_mail().await?;
    let names = cluster.names();
    renumber(&mut cluster, &names)?;
    cluster.restart(&names).await?;
    let alone = |status: &Value| status["control_leader"].is_null();
    ask::wait_for(&cluster, "none finds another", CALM, alone)?;
    let told = ask::json(&cluster, "node reconnect")?;
    ensure!(told.as_array().is_some_and(|nodes| nodes.len() == 3), "{told:#}");
    ask::wait_healthy(&cluster, CALM)?;
    deliver(&cluster, MAILS).await?;
    cluster.kill_all(&names)?;
    cluster.restart(&names).await?;
    ask::wait_healthy(&cluster, CALM)?;
    deliver(&cluster, 2 * MAILS).await
}
