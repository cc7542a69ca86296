//! Disks that are gone: an empty store never takes part in anything by itself.

use std::time::Duration;

use anyhow::ensure;
use cluster::{ask, node, setup};
use dag_admin::admin::get_node;
use dag_admin::dag_file::Timeouts;
use serde_json::Value;
use testkit::scratch::Scratch;

#[tokio::test(flavor = "multi_thread")]
async fn after_the_loss_of_most_disks_nothing_mounts_and_the_message_names_the_command()
-> anyhow::Result<()> {
    let mut cluster =
        setup::with_database(Scratch::shape("two-site-witness").timeouts(Timeouts::Fast)).await?;
    let names = cluster.names();
    cluster.kill_all(&names)?;
    let wiped = ["a1", "a2", "b1"];
    wiped.iter().try_for_each(|name| node::wipe(&cluster, name))?;
    cluster.restart(&names).await?;
    // Twenty elections of the longest kind: what could mount would have mounted.
    let is_mounted = |database: &Value| !database["active"].is_null();
    ask::watch_never(&cluster, "mounted", Duration::from_secs(4), |status| {
        status["databases"].as_array().is_some_and(|all| all.iter().any(is_mounted))
    })?;
    for name in wiped {
        let node = get_node(&cluster.way()?, &cluster.node(name)?.admin.into()).await?;
        ensure!(node.message.contains("dagctl "), "{name} says: {}", node.message);
    }
    ask::refused_with(&cluster, "dag create", "lost its disk")?;
    Ok(())
}
