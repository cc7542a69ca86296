//! The link to one node, counted and throttled by `tc` in a network namespace of the measurement's own.

use std::net::IpAddr;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::{Context as _, ensure};

const OWN: &str = "HOLDFAST_OWN_NETWORK";

/// Proof that this process has such a namespace.
pub struct OwnNetwork(());

impl OwnNetwork {
    /// Starts this program anew in one, unless that has happened.
    pub fn enter() -> anyhow::Result<Self> {
        if std::env::var_os(OWN).is_some() {
            return run("ip link set lo up").map(|_| Self(()));
        }
        let mut again = Command::new("unshare");
        again.args(["--user", "--map-root-user", "--net", "--"]).arg(std::env::current_exe()?);
        Err(again.args(std::env::args_os().skip(1)).env(OWN, "1").exec())
            .context("`unshare` of util-linux is needed")
    }

    /// Lets what goes to and from an address share so many Mbit/s, and counts it from now on.
    pub fn throttle(&self, address: IpAddr, mbit: u32) -> anyhow::Result<()> {
        // There is none at first.
        drop(run("tc qdisc del dev lo root"));
        run("tc qdisc add dev lo root handle 1: htb")?;
        run(&format!("tc class add dev lo parent 1: classid 1:1 htb rate {mbit}mbit"))?;
        for end in ["src", "dst"] {
            run(&format!(
                "tc filter add dev lo parent 1: protocol ip u32 match ip {end} {address} flowid 1:1"
            ))?;
        }
        Ok(())
    }

    /// Drops everything to and from these addresses, except the traffic of one TCP port.
    pub fn cut_off(&self, addresses: &[IpAddr], open_port: u16) -> anyhow::Result<()> {
        // The rule for local addresses stands before all others; this makes room before it.
        run("ip rule add pref 100 lookup local")?;
        run("ip rule del pref 0")?;
        for address in addresses {
            for (end, port) in [("to", "dport"), ("from", "sport")] {
                run(&format!(
                    "ip rule add pref 10 {end} {address} {port} {open_port} lookup local"
                ))?;
                run(&format!("ip rule add pref 20 {end} {address} blackhole"))?;
            }
        }
        Ok(())
    }

    /// Undoes [`cut_off`](Self::cut_off).
    pub fn reconnect(&self) -> anyhow::Result<()> {
        run("ip rule add pref 0 lookup local")?;
        for preference in [10, 20, 100] {
            while run(&format!("ip rule del pref {preference}")).is_ok() {}
        }
        Ok(())
    }

    /// Bytes over that link, headers included.
    pub fn bytes(&self) -> anyhow::Result<u64> {
        let shown = run("tc -s class show dev lo")?;
        let sent = shown.split_whitespace().skip_while(|word| *word != "Sent").nth(1);
        Ok(sent.context("tc counts nothing")?.parse()?)
    }
}

fn run(command: &str) -> anyhow::Result<String> {
    let words: Vec<&str> = command.split(' ').collect();
    let output = Command::new(words[0]).args(&words[1..]).output().context("iproute2 is needed")?;
    ensure!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
