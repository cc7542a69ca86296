//! What `dagctl` says of a cluster, as its JSON.

use std::io::{Read as _, Seek as _};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;
use testkit::scratch::ScratchCluster;

use crate::wait;

/// Runs a command with `-o json` and reads its answer.
pub fn json(cluster: &ScratchCluster, command: &str) -> anyhow::Result<Value> {
    let words = command.split_whitespace().chain(["-o", "json"]);
    let text = cluster.dagctl(words)?;
    serde_json::from_str(&text).with_context(|| format!("dagctl {command} answered {text}"))
}

/// What a command would do, which must end with the exit code of a plan that changes something.
pub fn plan(cluster: &ScratchCluster, command: &str) -> anyhow::Result<Value> {
    let words = command.split_whitespace().chain(["--plan", "-o", "json"]);
    let output = cluster.try_dagctl(words)?;
    ensure!(output.status.code() == Some(10), "{command}: {output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The same plan as text, which must contain each of these parts.
pub fn expect_plan(cluster: &ScratchCluster, command: &str, parts: &[&str]) -> anyhow::Result<()> {
    let output = cluster.try_dagctl(command.split_whitespace().chain(["--plan"]))?;
    let words = String::from_utf8_lossy(&output.stdout);
    let has_all = parts.iter().all(|part| words.contains(part));
    ensure!(output.status.code() == Some(10) && has_all, "{command}: {parts:?}: {output:?}");
    Ok(())
}

/// What a refused command says.
pub fn refused(cluster: &ScratchCluster, command: &str) -> anyhow::Result<String> {
    let output = cluster.try_dagctl(command.split_whitespace())?;
    ensure!(!output.status.success(), "{command} was not refused");
    Ok(String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Runs a command that a check must refuse, by this check's name and with its own exit code.
pub fn refused_by_check(
    cluster: &ScratchCluster,
    command: &str,
    check: &str,
) -> anyhow::Result<()> {
    exits_with(cluster, command, 4, check)
}

/// Runs a command that must exit with this code, and write this text to standard error.
pub fn exits_with(
    cluster: &ScratchCluster,
    command: &str,
    code: i32,
    text: &str,
) -> anyhow::Result<()> {
    let output = cluster.try_dagctl(command.split_whitespace())?;
    let words = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(code) && words.contains(text), "{command}: {output:?}");
    Ok(())
}

/// Runs a command that must fail, and write this text to standard error.
pub fn refused_with(cluster: &ScratchCluster, command: &str, text: &str) -> anyhow::Result<()> {
    let words = refused(cluster, command)?;
    ensure!(words.contains(text), "{command}: {words}");
    Ok(())
}

/// Runs a command with `-o json`, and returns its exit code and its answer even if it fails.
pub fn outcome(cluster: &ScratchCluster, command: &str) -> anyhow::Result<(i32, Value)> {
    let output = cluster.try_dagctl(command.split_whitespace().chain(["-o", "json"]))?;
    let context = || format!("dagctl {command}: {output:?}");
    let answer = serde_json::from_slice(&output.stdout).with_context(context)?;
    Ok((output.status.code().with_context(context)?, answer))
}

/// Begins a command, and does not wait for it.
pub fn begin(cluster: &ScratchCluster, command: &str) -> anyhow::Result<Child> {
    let mut command = cluster.command(command.split_whitespace());
    Ok(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
}

/// How a command ended.
#[derive(Debug)]
pub struct Ending {
    /// Its exit code.
    pub code: i32,
    /// What it wrote to standard output and standard error.
    pub words: String,
    /// How long it ran.
    pub took: Duration,
}

/// Runs a command, and fails if it has to be killed because it outlasts `limit`.
pub fn within(mut command: Command, limit: Duration) -> anyhow::Result<Ending> {
    let (mut file, begun) = (tempfile::tempfile()?, Instant::now());
    command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file.try_clone()?);
    let mut child = command.spawn()?;
    while child.try_wait()?.is_none() && begun.elapsed() < limit {
        std::thread::sleep(Duration::from_millis(10));
    }
    let took = begun.elapsed();
    child.kill()?;
    let (status, mut words) = (child.wait()?, String::new());
    file.rewind()?;
    file.read_to_string(&mut words)?;
    let code = status.code().with_context(|| format!("still running after {limit:?}: {words}"))?;
    Ok(Ending { code, words, took })
}

/// The node that leads the control group, once there is one.
pub fn control_leader(cluster: &ScratchCluster) -> anyhow::Result<String> {
    let led = |status: &Value| status["control_leader"].is_string();
    let status = wait_for(cluster, "a control leader", Duration::from_secs(30), led)?;
    Ok(status["control_leader"].as_str().context("it is there")?.to_owned())
}

/// The status, healthy or not.
pub fn status(cluster: &ScratchCluster) -> anyhow::Result<Value> {
    Ok(outcome(cluster, "status")?.1)
}

/// The status as one node reports it.
pub fn status_at(cluster: &ScratchCluster, node: &str) -> anyhow::Result<Value> {
    Ok(outcome(cluster, &format!("status --nodes {}", cluster.node(node)?.admin))?.1)
}

/// Waits until a status is as wanted; shows the last one when it never is.
pub fn wait_for(
    cluster: &ScratchCluster,
    what: &str,
    within: Duration,
    wanted: impl Fn(&Value) -> bool,
) -> anyhow::Result<Value> {
    let end = Instant::now() + within;
    loop {
        let last = status(cluster);
        if let Ok(status) = &last
            && wanted(status)
        {
            return last;
        }
        if Instant::now() >= end {
            match last {
                Ok(status) => eprintln!("the last status: {status}"),
                Err(error) => eprintln!("the last status failed: {error:#}"),
            }
            bail!("{what}: not within {within:?}");
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Waits until a condition holds that the status does not show.
pub fn eventually(
    what: &str,
    within: Duration,
    mut holds: impl FnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    wait::until(within, || {
        if holds()? { Ok(()) } else { wait::not_yet(format!("still waiting for: {what}")) }
    })
}

/// Watches for a while that something never comes about; for what must not happen there is no
/// event to wait for.
pub fn watch_never(
    cluster: &ScratchCluster,
    what: &str,
    during: Duration,
    unwanted: impl Fn(&Value) -> bool,
) -> anyhow::Result<()> {
    let end = Instant::now() + during;
    while Instant::now() < end {
        let status = status(cluster)?;
        ensure!(!unwanted(&status), "{what}: {status:#}");
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

/// Waits until the DAG is healthy: all nodes, all copies, everything mounted.
pub fn wait_healthy(cluster: &ScratchCluster, within: Duration) -> anyhow::Result<Value> {
    wait_for(cluster, "healthy", within, |status| status["healthy"] == true)
}

/// The name of the node where a database is mounted.
pub fn active(cluster: &ScratchCluster, database: &str) -> anyhow::Result<String> {
    let found = |status: &Value| active_in(status, database);
    let status = wait_for(cluster, "mounted", Duration::from_secs(60), |s| found(s).is_some())?;
    found(&status).context("it was mounted a moment ago")
}

/// The name of the node where a status has a database mounted.
pub fn active_in(status: &Value, database: &str) -> Option<String> {
    let databases = status["databases"].as_array()?;
    let found = databases.iter().find(|known| known["name"] == database)?;
    found["active"].as_str().map(str::to_owned)
}

/// A node with a voting copy of a database that is not active there.
pub fn passive(cluster: &ScratchCluster, database: &str) -> anyhow::Result<String> {
    let active = active(cluster, database)?;
    let status = status(cluster)?;
    let found = copies(&status, database)
        .find(|copy| copy["node"] != active.as_str() && copy["voter"] == true);
    let node = found.and_then(|copy| copy["node"].as_str());
    Ok(node.context("the database has a passive voter")?.to_owned())
}

/// The items of a JSON array. Any other value has none.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> + Clone {
    list.as_array().into_iter().flatten()
}

/// One field of every item of a JSON array.
pub fn column(rows: &Value, name: &str) -> Value {
    items(rows).map(|row| row[name].clone()).collect()
}

/// Whether a status has a warning with this code.
pub fn has_warning(status: &Value, code: &str) -> bool {
    items(&status["warnings"]).any(|warning| warning["code"] == code)
}

/// The copies of a database in a status.
pub fn copies<'a>(status: &'a Value, database: &str) -> impl Iterator<Item = &'a Value> {
    items(&status["copies"]).filter(move |copy| copy["database"] == database)
}

/// One copy in a status, or null if it is not listed.
pub fn copy<'a>(status: &'a Value, database: &str, node: &str) -> &'a Value {
    copies(status, database).find(|copy| copy["node"] == node).unwrap_or(&Value::Null)
}

/// The number of voting copies of a database in a status.
pub fn voters(status: &Value, database: &str) -> usize {
    copies(status, database).filter(|copy| copy["voter"] == true).count()
}

/// The state of one copy, in Exchange's words.
pub fn copy_status(status: &Value, database: &str, node: &str) -> Option<String> {
    copy(status, database, node)["status"].as_str().map(str::to_owned)
}

/// Waits until a node's copy of DB1 has failed.
pub fn wait_failed(
    cluster: &ScratchCluster,
    node: &str,
    within: Duration,
) -> anyhow::Result<Value> {
    wait_for(cluster, "the copy is Failed", within, |status| {
        copy_status(status, "DB1", node).is_some_and(|status| status.starts_with("Failed"))
    })
}

/// Waits until the DAG is healthy, and a node's copy of DB1 has a later replica ID than `before`.
pub fn wait_rebuilt(
    cluster: &ScratchCluster,
    node: &str,
    before: Option<u64>,
) -> anyhow::Result<Value> {
    wait_for(cluster, "the copy is rebuilt", Duration::from_secs(120), |status| {
        status["healthy"] == true && copy(status, "DB1", node)["replica_id"].as_u64() > before
    })
}

/// One copy's answer in a comparison.
#[derive(Debug, Clone)]
pub struct Digest {
    /// Its node.
    pub node_id: u64,
    /// Its replica id.
    pub replica_id: u64,
    /// What it holds; nothing where it did not say.
    pub digest: Option<String>,
}

/// Compares the copies of a database: the mark, and what each holds there.
pub fn digests(cluster: &ScratchCluster, database: &str) -> anyhow::Result<(u64, Vec<Digest>)> {
    let (_, verdicts) = outcome(cluster, &format!("db verify {database} --wait 60"))?;
    let verdict = &verdicts[0];
    let copies = verdict["copies"].as_array().context("a verdict has copies")?;
    let digest = |copy: &Value| Digest {
        node_id: copy["node_id"].as_u64().unwrap_or(0),
        replica_id: copy["replica_id"].as_u64().unwrap_or(0),
        digest: copy["digest"].as_str().map(str::to_owned),
    };
    let mark = verdict["mark_index"].as_u64().context("a verdict has a mark")?;
    Ok((mark, copies.iter().map(digest).collect()))
}

/// Waits until every copy of a database has indexed the mail so far, apart from the short tails that are not due.
/// Afterwards no copy reads a message unless it is asked to.
pub fn wait_indexed(cluster: &ScratchCluster, database: &str) -> anyhow::Result<()> {
    let (mark, digests) = digests(cluster, database)?;
    let is_indexed = |copy: &&Value| {
        copy["applied_index"].as_u64() >= Some(mark) && copy["index"]["backlog_messages"] == 0
    };
    let all = |status: &Value| copies(status, database).filter(is_indexed).count() >= digests.len();
    wait_for(cluster, "every copy is indexed", Duration::from_secs(120), all).map(drop)
}

/// Fails where the copies of a database are not equal, or are fewer than this.
pub fn expect_equal(cluster: &ScratchCluster, database: &str, copies: usize) -> anyhow::Result<()> {
    let (mark, digests) = digests(cluster, database)?;
    let first = digests.first().and_then(|copy| copy.digest.clone());
    let equal = digests.iter().all(|copy| copy.digest.is_some() && copy.digest == first);
    ensure!(digests.len() == copies && equal, "{database} at {mark}: {digests:#?}");
    Ok(())
}
