//! The sample stores in `releases`: clusters that released programs wrote, ended like a power cut.
//!
//! | Sample | Content |
//! | --- | --- |
//! | `version-N` | Three nodes with a little of everything that the version has. |
//! | `version-N-witness` | Two servers and a witness, which from version 2 on holds the last messages. |
//! | `version-N-interrupted` | Large bodies, a failed copy, a running reseed and, where the release has them, a running mailbox move and a backup. |
//! | `version-N-merge` | Two sites. One has returned with mail that is not merged yet. |
//!
//! [`record`] writes the samples of the current version. The last two kinds, and `version-1-witness`,
//! were recorded by the same steps with the programs of 5eecefc, 6445618, 7755771 and 95e3d34e,
//! without the steps that a release lacks.

mod record;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use cluster::mail::deliver_one;
use cluster::{ANN, ask, trial, wait};
use dag_client::Client;
use dag_types::DagVersion;
use local_cluster::cluster::LocalCluster;
use local_cluster::mail::{dense_lines, mixed};
use serde_json::{Value, json};
use testkit::scratch::{self, ScratchCluster};

pub const PATIENCE: Duration = Duration::from_secs(120);
/// A mailbox that only the interrupted samples have. Each of its messages contains the scanner's
/// word for this address.
pub const EVE: &str = "eve@example.org";
const BEN: &str = "ben@example.org";
/// Stands for the sample's directory in its configuration files.
const HOME: &str = "@HOME@";
/// The file with the result of [`shown`] before the power cut.
const SHOWN: &str = "shown.json";
/// The file with the JSON output of commands that show what the mailboxes hold apart from mail.
const LISTED: &str = "listed.json";
/// The file with the digests of the messages that a pending merge must add.
const UNMERGED: &str = "unmerged.json";
/// The file that names a node without which all mail must be present.
const LATE: &str = "late";
/// The directory with the repository of a backup, and its key.
const BACKUP: &str = "backup";

/// An unpacked sample. Dropping it kills its nodes.
pub struct Sample {
    pub cluster: ScratchCluster,
    pub client: Client,
    /// The mailboxes by address, as the API showed them before the power cut.
    pub expected: Value,
    /// The DAG version at which the sample was recorded.
    pub version: u32,
    home: PathBuf,
    /// The addresses of a sample are fixed, so only one test at a time can use them.
    _addresses: File,
}

/// The names of all samples.
pub fn names() -> anyhow::Result<Vec<String>> {
    let mut names = Vec::new();
    for file in fs::read_dir(releases())? {
        let name = file?.file_name().to_string_lossy().into_owned();
        names.extend(name.strip_suffix(".tar.xz").map(str::to_owned));
    }
    names.sort();
    Ok(names)
}

/// The DAG version in the name of a sample.
pub fn version_of(name: &str) -> u32 {
    name.split('-').nth(1).and_then(|it| it.parse().ok()).expect("a sample is named version-N")
}

/// Runs a check on each of the chosen samples, of which there must be at least one. `HOLDFAST_SAMPLE`
/// narrows the choice to the names that contain its value.
pub async fn for_each(
    is_chosen: impl Fn(&str) -> bool,
    check: impl AsyncFn(Sample) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut chosen = names()?;
    let only = std::env::var("HOLDFAST_SAMPLE").unwrap_or_default();
    chosen.retain(|name| is_chosen(name) && name.contains(&only));
    ensure!(!chosen.is_empty(), "there is no such sample in {}", releases().display());
    for name in chosen {
        let begun = std::time::Instant::now();
        check(Sample::unpack(&name)?).await.with_context(|| format!("the sample {name}"))?;
        eprintln!("{name}: {:.1?}", begun.elapsed());
    }
    Ok(())
}

impl Sample {
    /// Unpacks a sample for the programs under test, and starts no node.
    pub fn unpack(name: &str) -> anyhow::Result<Self> {
        let version = version_of(name);
        let folder = scratch::folder("holdfast-")?;
        tar(&["-xJf"], &releases().join(format!("{name}.tar.xz")), folder.path())?;
        let home = folder.path().canonicalize()?;
        for settings in [home.join("cluster"), home.join(BACKUP)].iter().filter(|it| it.exists()) {
            replace(settings, HOME, home.to_str().context("the path is not UTF-8")?)?;
        }
        let expected = serde_json::from_slice(&fs::read(home.join(SHOWN))?)?;
        let mut cluster = LocalCluster::open(&home.join("cluster"))?;
        cluster.use_daemons(&scratch::bins()?)?;
        let lock = format!("holdfast-sample-{}", cluster.nodes()[0].admin.ip());
        let addresses = File::create(std::env::temp_dir().join(lock))?;
        addresses.lock()?;
        let cluster = ScratchCluster::over(cluster, folder)?;
        let client = trial::client(&cluster, PATIENCE)?;
        Ok(Self { cluster, client, expected, version, home, _addresses: addresses })
    }

    /// The node that the sample says must not be needed for any of its mail.
    pub fn late_node(&self) -> Option<String> {
        fs::read_to_string(self.home.join(LATE)).ok()
    }

    /// The configuration file of the sample's backup, if it has one.
    pub fn backup_settings(&self) -> Option<PathBuf> {
        Some(self.home.join(BACKUP).join("backup.toml")).filter(|file| file.exists())
    }

    pub fn addresses(&self) -> Vec<String> {
        self.expected.as_object().into_iter().flat_map(|it| it.keys().cloned()).collect()
    }

    /// Starts every node that is not running, except `absent`.
    pub async fn start(&mut self, absent: Option<&str>) -> anyhow::Result<()> {
        let mut names = self.cluster.names();
        names.retain(|name| Some(name.as_str()) != absent);
        self.cluster.restart(&names).await
    }

    /// Waits until the DAG has a version at which it serves.
    pub fn expect_serving_version(&self) -> anyhow::Result<()> {
        let expected = self.version.max(DagVersion::SERVING.0);
        wait::for_success(PATIENCE, || {
            let shown = ask::json(&self.cluster, "dag version")?;
            ensure!(shown["dag_version"].as_u64() >= Some(expected.into()), "{shown:#}");
            Ok(())
        })
    }

    /// Fails unless the mailboxes are as before the power cut, plus what a pending merge adds.
    pub async fn expect_content(&self) -> anyhow::Result<()> {
        self.expect_serving_version()?;
        self.wait_for_merge()?;
        let has_merged = self.home.join(UNMERGED).exists();
        let changing: &[&str] =
            if has_merged { &["modseq", "uid_next", "exists", "unseen"] } else { &[] };
        let found = self.without_merged(shown(&self.client, &self.addresses()).await?)?;
        expect_same(&without(found, changing), &without(self.expected.clone(), changing))?;
        self.expect_listings(&self.cluster)
    }

    /// Waits until the old copies of every running node are merged.
    fn wait_for_merge(&self) -> anyhow::Result<()> {
        wait::for_success(PATIENCE, || {
            let sites = ask::json(&self.cluster, "site status")?;
            for node in unmerged_nodes(&sites) {
                ensure!(!self.cluster.is_running(node)?, "{node} is not merged: {sites:#}");
            }
            Ok(())
        })
    }

    /// Removes the messages that the pending merge had to add. Each must be there exactly once.
    pub fn without_merged(&self, mut shown: Value) -> anyhow::Result<Value> {
        let Ok(file) = fs::read(self.home.join(UNMERGED)) else { return Ok(shown) };
        for digest in serde_json::from_slice::<Vec<String>>(&file)? {
            let lists = folders(&mut shown).filter_map(|folder| folder["messages"].as_array_mut());
            let removed =
                lists.map(|list| list.extract_if(.., |it| it["blake3"] == digest).count());
            let count: usize = removed.sum();
            ensure!(count == 1, "the merge added the message {digest} {count} times");
        }
        Ok(shown)
    }

    /// Delivers a new message to each mailbox.
    pub async fn deliver_to_all(&self) -> anyhow::Result<()> {
        for (number, address) in (0..).zip(self.addresses()) {
            deliver_one(&self.client, format!("later-{number}"), &address, mixed(number)).await?;
        }
        Ok(())
    }

    /// Fails unless a cluster has the sample's accounts, forwards, scripts and shares.
    pub fn expect_listings(&self, cluster: &ScratchCluster) -> anyhow::Result<()> {
        if !self.home.join(LISTED).exists() {
            return Ok(());
        }
        let listed: serde_json::Map<_, _> =
            serde_json::from_slice(&fs::read(self.home.join(LISTED))?)?;
        for (command, expected) in &listed {
            let found = ask::json(cluster, command)?;
            ensure!(includes(&found, expected), "`{command}` gives {found:#}, not {expected:#}");
        }
        Ok(())
    }

    /// Waits until the DAG is healthy and no operation runs, and then compares the copies of each database.
    pub fn expect_equal_copies(&self) -> anyhow::Result<()> {
        wait::for_success(PATIENCE, || {
            let operations = ask::json(&self.cluster, "ops list")?;
            ensure!(ask::items(&operations).all(|it| it["ended"].is_string()), "{operations:#}");
            Ok(())
        })?;
        ask::wait_healthy(&self.cluster, PATIENCE)?;
        self.wait_for_merge()?;
        let copies = self.cluster.nodes().iter().filter(|node| !node.witness).count();
        ["directory", "DB1", "DB2"]
            .iter()
            .try_for_each(|name| ask::expect_equal(&self.cluster, name, copies))
    }
}

impl Drop for Sample {
    fn drop(&mut self) {
        let names = self.cluster.names();
        let _ = self.cluster.kill_all(&names);
    }
}

/// The nodes whose merge is pending in the output of `dagctl site status`.
fn unmerged_nodes(sites: &Value) -> impl Iterator<Item = &str> {
    let nodes = ask::items(sites).flat_map(|site| ask::items(&site["merged"]["pending"]));
    nodes.filter_map(Value::as_str)
}

/// The folders of all mailboxes in a result of [`shown`].
pub fn folders(shown: &mut Value) -> impl Iterator<Item = &mut Value> {
    let mailboxes = shown.as_object_mut().into_iter().flat_map(|it| it.values_mut());
    mailboxes.flat_map(|mailbox| mailbox["folders"].as_array_mut().into_iter().flatten())
}

/// Removes these keys at every depth.
pub fn without(value: Value, keys: &[&str]) -> Value {
    match value {
        Value::Object(object) => {
            let kept = object.into_iter().filter(|(key, _)| !keys.contains(&key.as_str()));
            kept.map(|(key, value)| (key, without(value, keys))).collect()
        }
        Value::Array(items) => items.into_iter().map(|item| without(item, keys)).collect(),
        other => other,
    }
}

/// Fails with the first line in which two results of [`shown`] differ.
pub fn expect_same(found: &Value, expected: &Value) -> anyhow::Result<()> {
    let found = format!("{found:#}");
    let expected = format!("{expected:#}");
    match found.lines().zip(expected.lines()).enumerate().find(|(_, (a, b))| a != b) {
        Some((line, (found, expected))) => bail!("line {line} is {found}, not {expected}"),
        None => Ok(()),
    }
}

pub fn numbered(number: u64) -> Vec<u8> {
    let lines = dense_lines(1, 15 * (number as usize + 1));
    format!("From: {BEN}\r\nTo: {ANN}\r\nSubject: Matter {number}\r\n\r\n{lines}").into()
}

fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases")
}

fn tar(arguments: &[&str], archive: &Path, folder: &Path) -> anyhow::Result<()> {
    let mut command = Command::new("tar");
    command.args(&arguments[..1]).arg(archive).arg("-C").arg(folder).args(&arguments[1..]);
    ensure!(command.status().context("run tar")?.success(), "{command:?}");
    Ok(())
}

/// Replaces a text in the settings and the record of a cluster.
fn replace(cluster: &Path, from: &str, to: &str) -> anyhow::Result<()> {
    for file in fs::read_dir(cluster)? {
        let path = file?.path();
        if path.extension().is_some_and(|kind| kind == "toml" || kind == "json") {
            fs::write(&path, fs::read_to_string(&path)?.replace(from, to))?;
        }
    }
    Ok(())
}

/// Everything that the API shows of all mailboxes, their mails included.
pub async fn shown(client: &Client, addresses: &[String]) -> anyhow::Result<Value> {
    let mut mailboxes = serde_json::Map::new();
    for address in addresses {
        let address = address.as_str();
        let mailbox = client.mailbox(address).await?;
        let mut folders = Vec::new();
        for folder in client.folders(address).await? {
            let mut messages = Vec::new();
            for message in client.list_all(address, &folder.folder_id).await? {
                let fetched = client.fetch(address, &folder.folder_id, message.uid).await?;
                let digest = blake3::hash(&fetched.content);
                ensure!(
                    message.blake3 == digest.as_bytes()[..],
                    "mail {} of {address}",
                    message.uid
                );
                let date = message.internal_date.map(|date| (date.seconds, date.nanos));
                messages.push(json!({
                    "uid": message.uid, "modseq": message.modseq, "flags": message.system_flags,
                    "keywords": message.keywords, "email_id": message.email_id,
                    "thread_id": message.thread_id, "size": message.size, "date": date,
                    "blake3": digest.to_hex().as_str(),
                }));
            }
            folders.push(json!({
                "id": folder.folder_id, "parent": folder.parent_id, "name": folder.display_name,
                "use": folder.special_use, "uid_validity": folder.uid_validity,
                "uid_next": folder.uid_next, "modseq": folder.highest_modseq,
                "exists": folder.exists, "unseen": folder.unseen, "subscribed": folder.subscribed,
                "messages": messages,
            }));
        }
        let of = json!({ "id": mailbox.mailbox_id, "modseq": mailbox.highest_modseq, "folders": folders });
        mailboxes.insert(address.to_owned(), of);
    }
    Ok(mailboxes.into())
}

pub fn addresses(cluster: &ScratchCluster) -> anyhow::Result<Vec<String>> {
    let listed = ask::json(cluster, "mailbox list")?;
    let listed = listed.as_array().context("mailboxes are listed")?;
    Ok(listed.iter().filter_map(|line| Some(line["address"].as_str()?.to_owned())).collect())
}

/// A later release may add keys to an object.
fn includes(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(found), Value::Object(expected)) => {
            expected.iter().all(|(key, value)| found.get(key).is_some_and(|it| includes(it, value)))
        }
        (Value::Array(found), Value::Array(expected)) => {
            found.len() == expected.len() && found.iter().zip(expected).all(|(a, b)| includes(a, b))
        }
        _ => found == expected,
    }
}
