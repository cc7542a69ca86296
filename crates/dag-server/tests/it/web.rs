//! The listener for HTTP: metrics, health for load balancers, and its certificate.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use certificates::authority::Authority;
use testkit::http;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConnection, StreamOwned};

use crate::cluster::{Nodes, delivery, eventually, run};

/// Asks until the answer is as wanted.
async fn until(address: SocketAddr, path: &str, wanted: impl Fn(u16, &str) -> bool) -> String {
    let ask = async || match tokio::task::block_in_place(|| http::get(address, path)) {
        Ok((status, body)) if wanted(status, &body) => Ok(body),
        said => Err((path, said)),
    };
    eventually(ask).await
}

/// The value of a series, written as the page has it.
pub fn value(page: &str, series: &str) -> Option<f64> {
    let line = page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    line.map(|value| value.parse().expect("a number"))
}

fn web(nodes: &Nodes, name: &str) -> SocketAddr {
    nodes.cluster.node(name).unwrap().web()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_tells_its_numbers_and_a_balancer_where_to_go() {
    let (mut nodes, database) = Nodes::with_database("three-node", &[]).await;
    let mailbox = nodes.create_mailbox("ann@example.org").await.mailbox.unwrap();
    let active = nodes.until_mounted("DB1").await;
    for number in 0..5 {
        nodes.deliver(&mailbox, &format!("d{number}"), b"Subject: xylophone\r\n\r\n").await;
    }
    // Another node refuses, and says who is active.
    let other = nodes.names().into_iter().find(|name| *name != active).unwrap();
    let refused = nodes.mail(&other).await.deliver_message(delivery(&mailbox, "no", b"x")).await;
    assert!(refused.is_err());
    let delivered = "holdfast_deliveries_total{database=\"DB1\"}";
    let page =
        until(web(&nodes, &active), "/metrics", |_, page| value(page, delivered) == Some(5.0));
    let page = page.await;
    let counted = "holdfast_refusals_total{database=\"DB1\",reason=\"NOT_ACTIVE_COPY\"}";
    until(web(&nodes, &other), "/metrics", |_, page| value(page, counted) >= Some(1.0)).await;
    for (series, least) in [
        ("holdfast_copy_status{database=\"DB1\",status=\"Mounted\"}", 1.0),
        ("holdfast_elections_total{database=\"DB1\"}", 1.0),
        ("holdfast_call_duration_seconds_count{call=\"DeliverMessage\"}", 5.0),
        ("holdfast_fsync_duration_seconds_count", 5.0),
        ("holdfast_apply_duration_seconds_count", 5.0),
        ("holdfast_gate_open", 1.0),
        ("holdfast_disk_free_bytes", 1e6),
        ("process_cpu_seconds_total", 0.01),
        ("process_resident_memory_bytes", 1e6),
    ] {
        assert!(value(&page, series) >= Some(least), "{series}: {:?}", value(&page, series));
    }
    let address = web(&nodes, &active).ip().to_string();
    for shown in ["ann", "example.org", "@", &mailbox.mailbox_id, "xylophone", &address] {
        assert!(!page.contains(shown), "the page shows {shown}");
    }
    check_names(&page);

    until(web(&nodes, &active), "/readyz", |status, _| status == 200).await;
    until(web(&nodes, &active), "/active/db1", |status, _| status == 200).await;
    // Another node learns of the mount only with the active node's next report.
    let elsewhere = format!("active on {active}\n");
    until(web(&nodes, &other), "/active/DB1", |status, why| status == 503 && why == elsewhere)
        .await;
    until(web(&nodes, &other), "/active/DB9", |status, _| status == 503).await;
    until(web(&nodes, &other), "/mail", |status, _| status == 404).await;

    // Without a quorum nobody serves, and everything is still told.
    for name in nodes.names().into_iter().filter(|name| *name != active) {
        nodes.cluster.kill(&name).unwrap();
    }
    until(web(&nodes, &active), "/readyz", |status, why| status == 503 && why.contains("gate"))
        .await;
    until(web(&nodes, &active), "/active/DB1", |status, _| status == 503).await;
    until(web(&nodes, &active), "/livez", |status, _| status == 200).await;
    let lost = "holdfast_health{code=\"DATABASE_MAJORITY_LOST\",severity=\"error\"}";
    until(web(&nodes, &active), "/metrics", |_, page| value(page, lost) >= Some(1.0)).await;
    assert!(database > 0);
}

/// The manual has every metric; the alerts and the dashboard ask for no other.
fn check_names(page: &str) {
    let names = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let names: BTreeSet<&str> = names.collect();
    let manual = include_str!("../../../../docs/reference/metrics.md");
    for name in &names {
        assert!(
            manual.contains(&format!("`{name}`")),
            "docs/reference/metrics.md does not explain {name}"
        );
    }
    // Only a node with TLS has this one.
    let known = |name: &str| names.contains(name) || name == "holdfast_certificate_end_seconds";
    let rules = include_str!("../../monitoring/alerts.yml");
    let dashboard = include_str!("../../monitoring/dashboard.json");
    let is_of_name = |c: char| c.is_ascii_lowercase() || c == '_';
    for asked in [manual, rules, dashboard].iter().flat_map(|text| text.split("holdfast_").skip(1))
    {
        let name: String = asked.chars().take_while(|c| is_of_name(*c)).collect();
        let name = format!("holdfast_{}", name.trim_end_matches("_bucket"));
        // The gateway, the backup agent and the console have metrics pages of their own.
        let others = ["holdfast_front_", "holdfast_backup_", "holdfast_console_"];
        let is_of_another = others.iter().any(|prefix| name.starts_with(prefix));
        assert!(known(&name) || is_of_another, "nobody tells {name}");
    }
}

fn over_tls(address: SocketAddr, authority: &str, path: &str) -> anyhow::Result<(u16, String)> {
    let roots = certificates::pem::roots(authority.as_bytes()).map_err(anyhow::Error::msg)?;
    let client = certificates::client::trusting(roots).with_no_client_auth();
    let name = ServerName::IpAddress(address.ip().into());
    let connection = ClientConnection::new(Arc::new(client), name)?;
    http::ask(StreamOwned::new(connection, TcpStream::connect(address)?), address, path)
}

#[tokio::test(flavor = "multi_thread")]
async fn its_certificate_is_its_own_and_is_renewed_without_a_restart() {
    const DAY: u64 = 24 * 3600;
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new("browsers'").unwrap();
    // Made before the node has an address of its own: it takes the name of any on loopback.
    let (first, second) = (folder.path().join("web.pem"), folder.path().join("web.key"));
    let soon = SystemTime::now() + Duration::from_secs(3 * DAY);
    authority.issue_until("web", &[], soon).unwrap().write(folder.path(), "web").unwrap();
    let settings =
        [format!("web.certificate={}", first.display()), format!("web.key={}", second.display())];
    let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
    let nodes = Nodes::formed("single-node", &settings).await;
    let address = web(&nodes, "n1");
    let warned = async || {
        let warnings = nodes.status("n1").await.warnings;
        warnings.into_iter().any(|warning| warning.code == "TLS_CERTIFICATE_ENDS")
    };
    assert!(warned().await);
    let plainly = tokio::task::block_in_place(|| http::get(address, "/livez")).unwrap();
    assert_eq!((plainly.0, plainly.1.contains("connect with https")), (400, true), "{plainly:?}");

    authority.issue("web", &[address.ip()]).unwrap().write(folder.path(), "web").unwrap();
    nodes.cluster.hang_up("n1").unwrap();
    let ask = async || match tokio::task::block_in_place(|| {
        over_tls(address, authority.pem(), "/metrics")
    }) {
        Ok((200, page)) => Ok(page),
        other => Err(other),
    };
    let page = eventually(ask).await;
    let ends = value(&page, "holdfast_certificate_end_seconds{certificate=\"web\"}");
    assert!(ends > Some(3e9), "{ends:?}");
    assert!(!warned().await);
}

#[tokio::test]
async fn open_to_the_network_it_needs_a_certificate_before_anything_is_opened() {
    let folder = tempfile::tempdir().unwrap();
    let (root, file) = (folder.path().join("root"), folder.path().join("n1.toml"));
    let text = format!(
        "node_id = 1\nname = \"n1\"\nroot = {root:?}\n[listen]\npeers = \"127.0.0.1:7401\"\n\
         clients = \"127.0.0.1:7402\"\nadmin = \"127.0.0.1:7403\"\nweb = \"0.0.0.0:7404\"\n"
    );
    std::fs::write(&file, text).unwrap();
    let (code, said) = run(&file);
    assert_eq!(code, Some(2), "{said}");
    assert!(said.contains("listen.web: 0.0.0.0:7404 is not loopback"), "{said}");
    assert!(said.contains("set the certificate and key in [web]"), "{said}");
    assert!(!root.exists(), "nothing was begun");
}

#[tokio::test]
async fn the_log_is_json_and_its_level_changes_while_the_node_runs() {
    let nodes = Nodes::formed("single-node", &["log_format=json", "log_level=warn"]).await;
    let node = nodes.cluster.node("n1").unwrap().clone();
    let lines = || -> Vec<serde_json::Value> {
        let log = std::fs::read_to_string(&node.log).unwrap();
        let whole = log.lines().filter(|line| line.ends_with('}'));
        whole.map(|line| serde_json::from_str(line).expect(line)).collect()
    };
    let informs = |line: &serde_json::Value| line["level"] == "INFO";
    assert!(!lines().iter().any(informs));
    // A file that cannot be used changes nothing, and is told.
    let settings = std::fs::read_to_string(&node.settings).unwrap();
    let change = |level: &str| {
        let text = settings.replace("log_level = \"warn\"", &format!("log_level = \"{level}\""));
        std::fs::write(&node.settings, text).unwrap();
        nodes.cluster.hang_up("n1").unwrap();
    };
    let until = async |wanted: &dyn Fn(&serde_json::Value) -> bool| {
        eventually(async || lines().iter().any(wanted).then_some(()).ok_or_else(lines)).await;
    };
    change("loud");
    until(&|line| {
        line["error"].as_str().is_some_and(|why| why.contains("\"loud\" is not a valid level"))
    })
    .await;
    change("info");
    until(&|line| line["log_level"] == "info" && line["node"] == 1).await;
    nodes.create_database("DB1").await;
    until(&informs).await;
}
