//! Stores that earlier versions wrote open as they were: small samples of each version of the DAG, kept in
//! `releases` beside these tests. `make sample` makes those of this version. From version 4 on, a sample also has
//! accounts, scripts and shares, and a backup.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::backup_agent::Backup;
use cluster::mail::deliver_one;
use cluster::{ANN, ask, setup, trial};
use dag_client::v1::query::Condition;
use dag_client::v1::{FieldText, SystemFlag};
use dag_client::{Append, Client};
use dag_types::{DagVersion, ReadableVersions};
use futures::future::try_join_all;
use local_cluster::cluster::LocalCluster;
use local_cluster::mail::{dense_lines, mixed};
use local_cluster::process::Lifetime;
use serde_json::{Value, json};
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::{compression, filters, searched, snapshots};

const CALM: Duration = Duration::from_secs(60);
/// Stands for the folder in settings and records of a sample.
const HOME: &str = "@HOME@";
const BEN: &str = "ben@example.org";
/// A sample's file that names a node which is started only after the mail was compared.
const LATE: &str = "late";
/// A sample's file with the JSON of each command in [`LISTINGS`].
const LISTED: &str = "listed.json";
/// The commands that show what the mailboxes hold apart from mail.
const LISTINGS: [&str; 6] = [
    "user export",
    "forward list",
    "sieve list ann@example.org",
    "sieve get ann@example.org main",
    "sieve get operator before",
    "mailbox share ann@example.org",
];
/// A sample's directory with the repository of a backup, and its key.
const BACKUP: &str = "backup";
/// The number of a mail of 90 KB, which is still large when it is compressed.
const IN_A_BODY_FILE: u64 = 6_000;

fn numbered(number: u64) -> Vec<u8> {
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
async fn shown(client: &Client, addresses: &[String]) -> anyhow::Result<Value> {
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

fn addresses(cluster: &ScratchCluster) -> anyhow::Result<Vec<String>> {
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

fn expect_listings(cluster: &ScratchCluster, sample: &Path) -> anyhow::Result<()> {
    let listed: serde_json::Map<_, _> = serde_json::from_slice(&fs::read(sample.join(LISTED))?)?;
    for (command, expected) in &listed {
        let found = ask::json(cluster, command)?;
        ensure!(includes(&found, expected), "`{command}` gives {found:#}, not {expected:#}");
    }
    Ok(())
}

/// Restores a sample's backup onto a new node, which must then have the mail in `expected`.
async fn restores(sample: &Path, expected: &Value) -> anyhow::Result<()> {
    let cluster = Scratch::shape("single-node").up().await?;
    let settings = sample.join(BACKUP).join("backup.toml");
    let restore = ["dag", "restore", "--apply", "--backup-settings"];
    cluster.dagctl(restore.into_iter().chain(settings.to_str()))?;
    expect_listings(&cluster, sample)?;
    let mut expected = expected.clone();
    // A restore raises the counters above any that were used after the restore point.
    for mailbox in expected.as_object_mut().into_iter().flat_map(|it| it.values_mut()) {
        mailbox.as_object_mut().map(|it| it.remove("modseq"));
        for folder in mailbox["folders"].as_array_mut().into_iter().flatten() {
            folder.as_object_mut().map(|it| ["modseq", "uid_next"].map(|key| it.remove(key)));
            for message in folder["messages"].as_array_mut().into_iter().flatten() {
                message.as_object_mut().map(|it| it.remove("modseq"));
            }
        }
    }
    let found = shown(&trial::client(&cluster, CALM)?, &addresses(&cluster)?).await?;
    ensure!(includes(&found, &expected), "the backup gives {found}, not {expected}");
    Ok(())
}

/// Starts a sample's nodes but for a late one; gives what the API has to show.
async fn open(archive: &Path) -> anyhow::Result<(ScratchCluster, Value)> {
    let folder = testkit::scratch::folder("holdfast-")?;
    tar(&["-xJf"], archive, folder.path())?;
    let home = folder.path().canonicalize()?;
    let cluster = home.join("cluster");
    for settings in [&cluster, &home.join(BACKUP)].into_iter().filter(|it| it.exists()) {
        replace(settings, HOME, home.to_str().context("a temporary folder has a plain name")?)?;
    }
    let expected = serde_json::from_slice(&fs::read(home.join("shown.json"))?)?;
    let mut cluster = LocalCluster::open(&cluster)?;
    cluster.use_daemons(&testkit::scratch::bins()?)?;
    let late = fs::read_to_string(home.join(LATE)).unwrap_or_default();
    let names: Vec<String> = cluster.names().into_iter().filter(|name| *name != late).collect();
    cluster.start_all(&names, Lifetime::WithParent).await?;
    Ok((ScratchCluster::over(cluster, folder)?, expected))
}

#[tokio::test(flavor = "multi_thread")]
async fn stores_of_every_version_open_as_they_were() -> anyhow::Result<()> {
    let mut archives: Vec<PathBuf> =
        fs::read_dir(releases())?.map(|file| Ok(file?.path())).collect::<anyhow::Result<_>>()?;
    archives.retain(|path| path.extension().is_some_and(|kind| kind == "xz"));
    archives.sort();
    ensure!(!archives.is_empty(), "there is no sample in {}", releases().display());
    for archive in archives {
        let name = archive.file_name().unwrap_or_default().to_string_lossy().into_owned();
        as_it_was(&archive).await.with_context(|| format!("the sample {name}"))?;
    }
    Ok(())
}

async fn as_it_was(archive: &Path) -> anyhow::Result<()> {
    let (mut cluster, expected) = open(archive).await?;
    let client = trial::client(&cluster, CALM)?;
    let mailboxes = expected.as_object().context("mailboxes by address")?;
    let addresses: Vec<String> = mailboxes.keys().cloned().collect();
    let found = shown(&client, &addresses).await?;
    if found != expected {
        let (found, expected) = (format!("{found:#}"), format!("{expected:#}"));
        let differ = found.lines().zip(expected.lines()).find(|(one, other)| one != other);
        anyhow::bail!("{differ:?} differ");
    }
    let sample = cluster.folder().parent().context("the cluster is in the sample")?.to_owned();
    if sample.join(LISTED).exists() {
        expect_listings(&cluster, &sample)?;
    }
    if sample.join(BACKUP).exists() {
        restores(&sample, &expected).await?;
    }
    let names = cluster.names();
    cluster.restart(&names).await?;
    ask::wait_healthy(&cluster, CALM)?;
    ensure!(self::addresses(&cluster)? == addresses, "other mailboxes than {addresses:?}");
    old_mail_is_indexed(&client).await?;
    let listed = ask::json(&cluster, "snapshot list")?;
    let id = listed["snapshots"][0]["snapshot_id"].as_str().context("there is a snapshot")?;
    let verified = ask::json(&cluster, &format!("snapshot verify {id}"))?;
    ensure!(verified["state"] == "Good", "{verified}");
    for (at, address) in addresses.iter().enumerate() {
        deliver_one(&client, format!("later-{at}"), address, mixed(at as u64)).await?;
    }
    let databases = ask::json(&cluster, "db list")?;
    let copies = cluster.nodes().iter().filter(|node| !node.witness).count();
    for database in databases.as_array().context("databases are listed")? {
        ask::expect_equal(&cluster, database["name"].as_str().unwrap_or_default(), copies)?;
    }
    let before = shown(&client, &addresses).await?;
    let version = ask::json(&cluster, "dag version")?["dag_version"].as_u64();
    let is_compressed = version.context("a version")? >= u64::from(DagVersion::COMPRESSION.0);
    let raised = ask::json(&cluster, "dag version --raise")?;
    ensure!(raised["dag_version"] == ReadableVersions::OURS.newest.0, "{raised}");
    cluster.kill_all(&names)?;
    cluster.restart(&names).await?;
    ensure!(shown(&client, &addresses).await? == before, "the raise changed what is shown");
    let compressed = compression::compress(&cluster, "")?;
    ensure!(is_compressed || compressed > 0, "no message was compressed");
    ensure!(shown(&client, &addresses).await? == before, "compression changed what is shown");
    ask::expect_equal(&cluster, "DB1", copies)?;
    // The next sample may have the same addresses.
    cluster.kill_all(&names)
}

/// The copy builds whatever index the sample lacks. Both kinds of files then answer without reading a message.
async fn old_mail_is_indexed(client: &Client) -> anyhow::Result<()> {
    // A build that runs out of time can leave a short tail without files. These messages keep old mail out of it.
    let newer = client.create_folder(ANN, "", "Newer").await?.folder_id;
    for number in 0..searched::TAIL {
        let (folder_id, content) = (newer.clone(), numbered(number.into()).into());
        client.append(ANN, Append { folder_id, content, ..Append::default() }).await?;
    }
    let folder_id = client.inbox(ANN).await?.folder_id;
    let (mut all, mut some) = (Vec::new(), Vec::new());
    for message in client.list_all(ANN, &folder_id).await? {
        let content = client.fetch(ANN, &folder_id, message.uid).await?.content;
        all.push(message.uid);
        some.extend(memchr::memmem::find(&content, b"Subject: Matter 1").map(|_| message.uid));
    }
    ensure!(!some.is_empty() && some != all, "the sample has other subjects");
    for (name, text, expected) in [("Subject", "matter 1", some), ("To", "", all)] {
        let field = Condition::Field(FieldText { name: name.into(), text: text.into() });
        ensure!(searched::until_indexed(client, field, 0).await? == expected, "{name} {text}");
    }
    Ok(())
}

/// Writes the samples of this version: clusters with a little of everything, ended like a power cut.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "tool: make sample"]
async fn make_the_sample_of_this_version() -> anyhow::Result<()> {
    let version = ReadableVersions::OURS.newest;
    let (cluster, client) = filled("three-node").await?;
    let mailboxes = shown(&client, &addresses(&cluster)?).await?;
    let backup = Backup::init(&cluster)?;
    backup.once()?;
    write(cluster, &mailboxes, None, Some(&backup), &format!("version-{version}"))?;

    // The last mails are on n2 and, sealed, on the witness.
    let (mut cluster, client) = filled("two-servers").await?;
    cluster.kill("n1")?;
    deliver(&client, ANN, 40..43).await?;
    let mailboxes = shown(&client, &addresses(&cluster)?).await?;
    write(cluster, &mailboxes, Some("n2"), None, &format!("version-{version}-witness"))
}

async fn filled(shape: &str) -> anyhow::Result<(ScratchCluster, Client)> {
    let cluster = setup::with_databases(Scratch::shape(shape), "DB1 DB2").await?;
    let client = trial::client(&cluster, CALM)?;
    for (address, database) in [(ANN, "DB1"), (BEN, "DB2")] {
        cluster.dagctl(["mailbox", "create", address, "--db", database])?;
        deliver(&client, address, 0..20).await?;
        deliver(&client, address, IN_A_BODY_FILE..IN_A_BODY_FILE + 1).await?;
        let folder = client.create_folder(address, "", "Entwürfe 日本").await?;
        for number in 20..30 {
            let append = Append {
                folder_id: folder.folder_id.clone(),
                content: numbered(number).into(),
                system_flags: SystemFlag::Seen as u32,
                keywords: vec![format!("k{}", number % 3)],
                ..Append::default()
            };
            client.append(address, append).await?;
        }
    }
    for command in [
        "user add ann@example.org --generate --add-domain",
        "user add ben@example.org --generate --groups staff",
        "domain add example.net",
        "forward add @example.net @example.org",
        "forward add team@example.org ann@example.org ben@example.org",
        "mailbox share ann@example.org --with ben@example.org --rights write --folder INBOX",
        "mailbox share ann@example.org --with $staff --rights read",
    ] {
        ask::json(&cluster, command)?;
    }
    filters::put(&cluster, "operator", "before", "if size :over 10M { discard; }")?;
    let script = r#"require "vacation"; vacation "Away"; redirect "far@example.com"; keep;"#;
    filters::put(&cluster, ANN, "main", script)?;
    // No gateway runs, so the reply and the redirect stay in the outbox.
    filters::deliver(&client, "filtered", ANN).await?;
    cluster.dagctl(["mailbox", "move", BEN, "--to", "DB1", "--timeout", "60"])?;
    snapshots::create(&cluster, "--protect --reason sample")?;
    Ok((cluster, client))
}

/// All at once, so that they share entries.
async fn deliver(client: &Client, address: &str, numbers: Range<u64>) -> anyhow::Result<()> {
    let one = async |number| {
        deliver_one(client, format!("{address}-{number}"), address, numbered(number)).await?;
        Ok(())
    };
    try_join_all(numbers.map(one)).await.map(drop)
}

/// Kills the nodes and packs their folders. `late`: the node without which all mail has to be there.
fn write(
    mut cluster: ScratchCluster,
    shown: &Value,
    late: Option<&str>,
    backup: Option<&Backup>,
    name: &str,
) -> anyhow::Result<()> {
    let list = |command: &str| Ok((command.to_owned(), ask::json(&cluster, command)?));
    let listed = LISTINGS.map(list).into_iter().collect::<anyhow::Result<Value>>()?;
    let names = cluster.names();
    cluster.kill_all(&names)?;
    let staged = tempfile::tempdir()?;
    let (home, folder) = (staged.path(), cluster.folder().to_path_buf());
    let copied = Command::new("cp").arg("-a").arg(&folder).arg(home.join("cluster")).status()?;
    ensure!(copied.success(), "copy the cluster's folder");
    replace(&home.join("cluster"), folder.to_str().unwrap_or_default(), "@HOME@/cluster")?;
    // Whoever opens the sample supplies the programs.
    replace(&home.join("cluster"), cluster.bins().to_str().context("a plain name")?, "@PROGRAMS@")?;
    fs::write(home.join("shown.json"), serde_json::to_vec(shown)?)?;
    fs::write(home.join(LISTED), serde_json::to_vec(&listed)?)?;
    if let Some(backup) = backup {
        let kept = home.join(BACKUP);
        fs::create_dir(&kept)?;
        let files = [backup.repository(), backup.key(), backup.settings()];
        ensure!(Command::new("cp").arg("-a").args(files).arg(&kept).status()?.success());
        replace(&kept, backup.folder().to_str().context("a plain name")?, "@HOME@/backup")?;
    }
    late.iter().try_for_each(|node| fs::write(home.join(LATE), node))?;
    let archive = releases().join(format!("{name}.tar.xz"));
    let without =
        ["*.log.old", "journal.jsonl", "n?.log", "w.log"].map(|it| format!("--exclude={it}"));
    let arguments = ["-cJSf"].into_iter().chain(without.iter().map(String::as_str)).chain(["."]);
    tar(&Vec::from_iter(arguments), &archive, home)?;
    eprintln!("{}: {} bytes", archive.display(), fs::metadata(&archive)?.len());
    Ok(())
}
