//! A Prometheus of the test's own on loopback that watches a cluster by the rules that we ship. Debian's
//! package is `prometheus`, version 2.42.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use local_cluster::cluster::LocalCluster;
use serde_json::Value;
use testkit::http;
use testkit::process::TestProcess;

use crate::wait;

/// The rules as they are shipped.
pub const RULES: &str = include_str!("../../../crates/dag-server/monitoring/alerts.yml");

/// The server; it ends with this value.
#[derive(Debug)]
pub struct Prometheus {
    _process: TestProcess,
    address: SocketAddr,
}

/// Runs one of the package's programs to its end.
fn check(words: &[&str], file: &Path) -> anyhow::Result<()> {
    let output = Command::new("promtool").args(words).arg(file).output();
    let output = output.context("promtool; is the package prometheus there?")?;
    let said = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&said));
    Ok(())
}

/// The unit tests of the rules, relative to this crate.
const RULE_TESTS: &str = "tests/alerts_test.yml";

/// Runs the unit tests of the rules with `promtool`, and returns their text.
pub fn test_rules() -> anyhow::Result<String> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(RULE_TESTS);
    check(&["test", "rules"], &file)?;
    Ok(fs::read_to_string(file)?)
}

/// Has `promtool` judge a page of metrics.
pub fn check_page(page: &str, folder: &Path) -> anyhow::Result<()> {
    let file = folder.join("page");
    fs::write(&file, page)?;
    let output = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(fs::File::open(&file)?)
        .output()?;
    let said = [output.stdout, output.stderr].concat();
    ensure!(output.status.success() && said.is_empty(), "{}", String::from_utf8_lossy(&said));
    Ok(())
}

impl Prometheus {
    /// Watches each node of a cluster once a second, over TLS with a certificate of `authority` for the
    /// address 127.0.0.1. The rules are the shipped ones but for their patience: an alert fires at once.
    pub fn start(cluster: &LocalCluster, authority: &Path, folder: &Path) -> anyhow::Result<Self> {
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let rules = RULES.lines().filter(|line| !line.trim().starts_with("for: "));
        let rules: Vec<&str> = rules.collect();
        fs::write(folder.join("rules.yml"), rules.join("\n"))?;
        check(&["check", "rules"], &folder.join("rules.yml"))?;
        let targets: Vec<String> =
            cluster.nodes().iter().map(|node| node.web().to_string()).collect();
        let settings = format!(
            "global: {{scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 1s}}\n\
             rule_files: [rules.yml]\n\
             scrape_configs:\n\
             - job_name: holdfast\n  \
               scheme: https\n  \
               tls_config: {{ca_file: {authority:?}, server_name: 127.0.0.1}}\n  \
               static_configs: [{{targets: {targets:?}}}]\n"
        );
        let file = folder.join("prometheus.yml");
        fs::write(&file, settings)?;
        check(&["check", "config"], &file)?;
        let log = fs::File::create(folder.join("prometheus.log"))?;
        let mut command = Command::new("prometheus");
        command
            .arg(format!("--config.file={}", file.display()))
            .arg(format!("--storage.tsdb.path={}", folder.join("data").display()))
            .arg(format!("--web.listen-address={address}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        let prometheus =
            Self { _process: TestProcess::start(command).context("prometheus")?, address };
        wait::until(Duration::from_secs(30), || {
            let log = || fs::read_to_string(folder.join("prometheus.log")).unwrap_or_default();
            prometheus
                .ask("up")
                .or_else(|_| wait::not_yet(format!("Prometheus does not start: {}", log())))
        })?;
        Ok(prometheus)
    }

    /// What a query gives now.
    pub fn ask(&self, query: &str) -> anyhow::Result<Vec<Value>> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric();
        let escaped: String = query
            .bytes()
            .map(|byte| match is_plain(byte) {
                true => char::from(byte).to_string(),
                false => format!("%{byte:02X}"),
            })
            .collect();
        let (status, body) = http::get(self.address, &format!("/api/v1/query?query={escaped}"))?;
        ensure!(status == 200, "{query}: {body}");
        let answer: Value = serde_json::from_str(&body)?;
        Ok(answer["data"]["result"].as_array().context("a result")?.clone())
    }

    /// What fires now: name and runbook of each alert.
    pub fn firing(&self) -> anyhow::Result<Vec<(String, String)>> {
        let (status, body) = http::get(self.address, "/api/v1/alerts")?;
        ensure!(status == 200, "{body}");
        let answer: Value = serde_json::from_str(&body)?;
        let alerts = answer["data"]["alerts"].as_array().context("alerts")?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let named = |alert: &Value| {
            (text(&alert["labels"]["alertname"]), text(&alert["annotations"]["runbook"]))
        };
        Ok(alerts.iter().filter(|alert| alert["state"] == "firing").map(named).collect())
    }

    /// Waits until an alert fires, or no longer does; gives its runbook.
    pub async fn until(&self, alert: &str, fires: bool) -> anyhow::Result<String> {
        wait::until_async(Duration::from_secs(90), async || {
            let firing = self.firing()?;
            let found = firing.iter().find(|(name, _)| name == alert);
            if found.is_some() == fires {
                return Ok(found.map(|(_, runbook)| runbook.clone()).unwrap_or_default());
            }
            wait::not_yet(format!("{alert}: it should fire: {fires}, and these do: {firing:?}"))
        })
        .await
    }
}
