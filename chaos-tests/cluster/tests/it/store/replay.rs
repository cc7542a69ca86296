//! A node that replays one database's log after a crash does everything else meanwhile.

use std::time::{Duration, Instant};

use anyhow::ensure;
use cluster::front::{Front, Wire};
use cluster::{ask, node};
use serde_json::Value;

const PATIENCE: Duration = Duration::from_secs(90);
/// How long the copies work before the crash, and therefore about how long they replay.
const WORK: Duration = Duration::from_secs(15);

fn is_replaying_behind_an_open_gate(status: &Value, node: &str) -> bool {
    let message = ask::copy(status, "DB1", node)["message"].as_str().unwrap_or_default();
    message.contains("replaying")
        && ask::items(&status["nodes"])
            .any(|known| known["name"] == node && known["gate"] == "open")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_replay_keeps_no_gate_closed_and_delays_no_shutdown() -> anyhow::Result<()> {
    let mut front = Front::up("").await?;
    let mut ann = front.login("ann")?;
    for number in 0..8 {
        ann.ok(&format!("APPEND INBOX {{1+}}\r\n{number}"))?;
    }
    ann.ok("SELECT INBOX")?;
    for _ in 0..8 {
        ann.ok("COPY 1:* INBOX")?;
    }
    // These change nothing after the first, so they cause no flush. Each scans a thousand ranges.
    let uids: Vec<String> = (1..2048).step_by(2).map(|uid| uid.to_string()).collect();
    let store = format!("UID STORE {} +FLAGS.SILENT (\\Seen)", uids.join(","));
    let end = Instant::now() + WORK;
    while Instant::now() < end {
        ann.ok(&store)?;
    }

    node::crash_all(&mut front.cluster).await?;
    let status = ask::wait_for(&front.cluster, "replays behind open gates", PATIENCE, |status| {
        ["n1", "n2"].iter().all(|node| is_replaying_behind_an_open_gate(status, node))
    })?;
    ensure!(!status.to_string().contains("CONTROL_MAJORITY_LOST"), "{status:#}");

    ensure!(front.cluster.stop("n2")?, "n2 did not stop in good order");
    front.cluster.restart(&["n2".to_owned()]).await?;
    ask::wait_healthy(&front.cluster, PATIENCE)?;
    Wire::lmtp(front.host)?.deliver("1", "ann@example.org", "Subject: after")?;
    front.login("ann")?.expect("STATUS INBOX (MESSAGES UNSEEN)", "MESSAGES 2049 UNSEEN 1025")?;
    ask::expect_equal(&front.cluster, "DB1", 2)
}
