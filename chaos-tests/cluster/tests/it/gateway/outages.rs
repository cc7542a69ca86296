//! An operator learns of a lost node from the log, and of a gateway in trouble from its metrics.

use std::fs;
use std::time::Duration;

use anyhow::ensure;
use cluster::front::{Front, WEB, Wire};
use cluster::prometheus::RULES;
use cluster::{ask, wait};
use testkit::scratch::{Scratch, ScratchCluster};

const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until a node has logged this many lines about the reachability of its peers.
fn peer_lines(cluster: &ScratchCluster, node: &str, count: usize) -> anyhow::Result<Vec<String>> {
    wait::until(PATIENCE, || {
        let log = fs::read_to_string(&cluster.node(node)?.log)?;
        let lines = log.lines().filter(|line| line.contains("peer_name="));
        let lines: Vec<String> = lines.map(str::to_owned).collect();
        if lines.len() >= count {
            return Ok(lines);
        }
        wait::not_yet(format!("{node} logged only {lines:?}"))
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_and_the_witness_log_a_lost_peer_and_its_return() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("two-servers").formed().await?;
    ask::wait_healthy(&cluster, PATIENCE)?;
    // A peer that has never responded gets a minute to start.
    for observer in ["n1", "w"] {
        let admin = cluster.node(observer)?.admin.to_string();
        cluster.dagctl(["status", "--wait-healthy", "--nodes", &admin])?;
    }
    cluster.kill("n2")?;
    for observer in ["n1", "w"] {
        peer_lines(&cluster, observer, 1)?;
    }
    cluster.restart(&["n2".to_owned()]).await?;
    for observer in ["n1", "w"] {
        let lines = peer_lines(&cluster, observer, 2)?;
        ensure!(lines.len() == 2 && lines.iter().all(|line| line.contains("peer_name=\"n2\"")));
        ensure!(lines[0].contains("WARN"), "{lines:?}");
        ensure!(lines[1].contains("INFO") && lines[1].contains("outage_s="), "{lines:?}");
    }
    ensure!(peer_lines(&cluster, "n2", 0)?.is_empty(), "a node that starts warns of nothing");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn gateway_down() -> anyhow::Result<()> {
    const DEFERRALS: &str = "holdfast_front_deferrals_total";
    let mut front = Front::up("patience_seconds = 4").await?;
    let words = RULES.split(|c: char| !c.is_ascii_lowercase() && c != '_');
    for name in words.filter(|word| word.starts_with("holdfast_front_")) {
        ensure!(front.metric(name)? == 0, "{name}");
    }
    let ready = |front: &Front| testkit::http::get((front.host, WEB).into(), "/readyz");
    front.login("ann")?;
    let mut lmtp = Wire::lmtp(front.host)?;
    lmtp.deliver("1", "ann@example.org", "Subject: before")?;
    ensure!(
        lmtp.codes("MAIL FROM:<>\r\nRCPT TO:<nobody@example.org>\r\nRSET", 3)? == "250 550 250"
    );
    ensure!(front.metric(DEFERRALS)? == 0);

    let nodes = front.cluster.names();
    front.cluster.kill_all(&nodes)?;
    ensure!(lmtp.codes("MAIL FROM:<>\r\nRCPT TO:<bob@example.org>\r\nRSET", 3)? == "250 451 250");
    ensure!(lmtp.deliver("2", "ann@example.org", "Subject: during").is_err());
    ensure!(front.metric(DEFERRALS)? == 2 && ready(&front)?.0 == 503);

    front.cluster.restart(&nodes).await?;
    ask::wait_healthy(&front.cluster, PATIENCE)?;
    front.restart()?;
    ensure!(ready(&front)?.0 == 200);
    Wire::lmtp(front.host)?.deliver("2", "ann@example.org", "Subject: during")?;
    front.login("ann")?.expect("SELECT INBOX", "* 2 EXISTS")?;
    for name in ["delivery", "command"] {
        let count = front.metric(&format!("holdfast_front_{name}_duration_seconds_count"))?;
        ensure!(count == 1, "{count} {name} durations since the restart");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_health_does_not_pass_before_a_stopped_node_is_missed() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    cluster.dagctl(["status", "--wait-healthy"])?;
    cluster.kill("n3")?;
    let waited = cluster.try_dagctl(["status", "--wait-healthy", "--timeout", "10s"])?;
    ensure!(waited.status.code() == Some(3), "{waited:?}");
    Ok(())
}
