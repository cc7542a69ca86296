//! A node whose link to the others is throttled and counted by `tc`.

use std::process::Command;

use anyhow::{Context as _, ensure};
use local_cluster::cluster::LocalCluster;

use crate::cuts::{ip, user};

/// A link of 10 Mbit/s in each direction.
#[derive(Debug)]
pub struct SlowLink(());

impl SlowLink {
    /// Throttles the link of a stopped node of a [`separable_cluster`](crate::cuts::separable_cluster).
    pub fn to(cluster: &LocalCluster, node: &str) -> anyhow::Result<Self> {
        ensure!(!cluster.is_running(node)?, "the open connections of {node} would stay fast");
        let node = cluster.node(node)?;
        let (address, user) = (node.peers.ip(), user(node.id));
        // On loopback, connections come from 127.0.0.1 unless their route names another source.
        for command in [
            "link set lo mtu 1500".to_owned(),
            format!("route add local 127.0.0.0/8 dev lo src {address} table 67"),
            format!("rule add pref 30 uidrange {user}-{user} lookup 67"),
        ] {
            ip(&command.split(' ').collect::<Vec<_>>())?;
        }
        tc("qdisc add dev lo root handle 1: htb")?;
        for (class, end) in [("1:1", "dst"), ("1:2", "src")] {
            tc(&format!("class add dev lo parent 1: classid {class} htb rate 10mbit"))?;
            let matches = format!("u32 match ip {end} {address}");
            tc(&format!("filter add dev lo parent 1: protocol ip {matches} flowid {class}"))?;
        }
        Ok(Self(()))
    }

    /// The bytes that the node has received over the link, including the headers of packets.
    pub fn received(&self) -> anyhow::Result<u64> {
        let shown = tc("-s class show dev lo classid 1:1")?;
        let sent = shown.split_whitespace().skip_while(|word| *word != "Sent").nth(1);
        Ok(sent.with_context(|| format!("no count in `{shown}`"))?.parse()?)
    }
}

fn tc(command: &str) -> anyhow::Result<String> {
    let said = Command::new("tc").args(command.split(' ')).output();
    let said = said.context("`tc` of iproute2 is needed")?;
    ensure!(said.status.success(), "`tc {command}`: {}", String::from_utf8_lossy(&said.stderr));
    Ok(String::from_utf8(said.stdout)?)
}
