//! The gateway gives the nodes no work that nobody waits for, and new databases share out the rest.

use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;
use cluster::ask;
use cluster::front::{Front, WEB, Wire};
use testkit::http;
use testkit::scratch::Scratch;

pub const NODE_WEB: u16 = 7404;
const WITHIN: Duration = Duration::from_secs(30);

/// One node, and a message for Ann.
pub async fn front() -> anyhow::Result<Front> {
    let cluster = Scratch::shape("single-node").formed().await?;
    cluster.dagctl(["db", "create", "DB1"])?;
    let front = Front::before(cluster, "patience_seconds = 600")?;
    Wire::lmtp(front.host)?.deliver("1", "ann@example.org", "Subject: news")?;
    Ok(front)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_ends_when_its_client_leaves_but_not_when_it_only_stops_sending()
-> anyhow::Result<()> {
    let front = front().await?;
    // Without a sequence set, a sort would first wait for the folder's news.
    let commands =
        ["SORT (DATE) UTF-8 1", "THREAD REFERENCES UTF-8 1", "SEARCH ALL", "SEARCH TEXT news"];
    let mut sessions = Vec::new();
    for _ in commands {
        let mut session = front.login("ann")?;
        session.ok("SELECT INBOX")?;
        sessions.push(session);
    }
    front.cluster.pause("n1")?;
    for (session, command) in sessions.iter_mut().zip(commands) {
        session.send(&format!("t {command}\r\nu LOGOUT"))?;
    }
    let mut script = sessions.remove(3);
    script.close_half()?;
    drop(sessions);
    ask::eventually("only the script's session is left", WITHIN, || {
        let metrics = http::get((front.host, WEB).into(), "/metrics")?.1;
        Ok(metrics.contains("holdfast_front_connections{listener=\"imap\"} 1\n"))
    })?;
    front.cluster.resume("n1")?;
    let lines = std::iter::from_fn(|| script.line().ok());
    let lines: Vec<_> = lines.filter(|line| !line.starts_with("* OK")).collect();
    ensure!(lines.len() == 4 && lines[0] == "* SEARCH 1", "{lines:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_database_is_not_probed() -> anyhow::Result<()> {
    let front = front().await?;
    let lookups = || {
        let metrics = http::get((front.host, NODE_WEB).into(), "/metrics")?.1;
        let name = "holdfast_call_duration_seconds_count{call=\"Locate";
        let counts: String = metrics.lines().filter(|line| line.starts_with(name)).collect();
        ensure!(!counts.is_empty(), "{metrics}");
        Ok(counts)
    };
    ask::eventually("the node gets no lookups", WITHIN, || {
        let before = lookups()?;
        sleep(Duration::from_secs(3));
        Ok(lookups()? == before)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn new_databases_prefer_the_nodes_of_the_primary_site_in_turn() -> anyhow::Result<()> {
    let cluster = Scratch::shape("two-site").formed().await?;
    let names = cluster.names();
    for arguments in ["A B", "C D --copies 4", "E F --copies 3", "G H --copies 2"] {
        let created = ask::json(&cluster, &format!("db create {arguments}"))?;
        let mut preferred = [0, 1].map(|at| created[at]["copies"][0].as_str().unwrap_or_default());
        preferred.sort_unstable();
        ensure!(preferred == names[..2], "{arguments}: {created}");
    }
    Ok(())
}
