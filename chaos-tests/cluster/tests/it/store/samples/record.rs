//! `make sample` records the samples of the current version.

use std::fs::{self, File};
use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, ensure};
use cluster::backup_agent::Backup;
use cluster::mail::deliver_one;
use cluster::sites::{ALPHA, BETA};
use cluster::{ANN, ask, damage, node, ops, setup, trial, wait};
use dag_client::v1::SystemFlag;
use dag_client::{Append, Client};
use dag_types::ReadableVersions;
use futures::future::try_join_all;
use local_cluster::mail::dense_lines;
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

use super::{
    BACKUP, BEN, EVE, LATE, LISTED, PATIENCE, SHOWN, UNMERGED, addresses, numbered, releases,
    replace, shown, tar, unmerged_nodes,
};
use crate::store::{filters, scanner, snapshots};

/// The commands that show what the mailboxes hold apart from mail.
const LISTINGS: [&str; 6] = [
    "user export",
    "forward list",
    "sieve list ann@example.org",
    "sieve get ann@example.org main",
    "sieve get operator before",
    "mailbox share ann@example.org",
];
/// The number of a message of 90 KB, which is still large when it is compressed.
const IN_A_BODY_FILE: u64 = 6_000;
/// The largest of these sizes needs more than one chunk.
const LARGE_SIZES: [usize; 3] = [3 << 10, 300 << 10, 5 << 20];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "tool: make sample"]
async fn make_the_sample_of_three_nodes() -> anyhow::Result<()> {
    let (cluster, client) = filled("three-node").await?;
    let mut recording = Recording::of(&cluster, &client).await?;
    let backup = Backup::init(&cluster)?;
    backup.once()?;
    recording.backup = Some(backup);
    recording.write(cluster, "")
}

/// The last messages are on n2 and, sealed, on the witness.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "tool: make sample"]
async fn make_the_sample_with_a_witness() -> anyhow::Result<()> {
    let (mut cluster, client) = filled("two-servers").await?;
    cluster.kill("n1")?;
    deliver(&client, ANN, 40..43).await?;
    let mut recording = Recording::of(&cluster, &client).await?;
    recording.late = Some("n2");
    recording.write(cluster, "-witness")
}

/// Only n3 has a failed copy and is being seeded, so that the sample also opens without it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "tool: make sample"]
async fn make_the_sample_that_is_interrupted() -> anyhow::Result<()> {
    let (mut cluster, client) = filled("three-node").await?;
    cluster.dagctl(["mailbox", "create", EVE, "--db", "DB2"])?;
    let backup = Backup::init(&cluster)?;
    deliver_large(&client, "flushed", EVE).await?;
    deliver_large(&client, "flushed", ANN).await?;
    backup.once()?;
    // A clean stop flushes those messages. The next ones stay in the log, and are not compressed.
    cluster.set(&"compression=false".parse()?)?;
    for name in cluster.names() {
        ensure!(cluster.stop(&name)?, "{name} had to be killed");
        cluster.restart(&[name]).await?;
        ask::wait_healthy(&cluster, PATIENCE)?;
    }
    cluster.set(&"compression=true".parse()?)?;
    deliver_large(&client, "logged", EVE).await?;
    backup.once()?;
    let mut recording = Recording::of(&cluster, &client).await?;
    recording.backup = Some(backup);

    let failing = copy_of_db1(&cluster, "n3")?;
    ensure!(cluster.stop("n3")?, "n3 had to be killed");
    damage::flip_each(&failing, "MANIFEST")?;
    cluster.restart(&["n3".to_owned()]).await?;
    ask::wait_failed(&cluster, "n3", PATIENCE)?;
    let reseed = ops::begin(&cluster, "copy reseed DB2@n3 --whole --limit 2MB/s")?;
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    ask::json(&cluster, &format!("mailbox move {EVE} --to DB1 --no-wait"))?;
    let running = ops::show(&cluster, reseed)?;
    ensure!(running["state"] == "Running", "{running:#}");
    recording.write(cluster, "-interrupted")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "tool: make sample"]
async fn make_the_sample_with_a_pending_merge() -> anyhow::Result<()> {
    let (mut cluster, client) = filled("two-site").await?;
    ask::expect_equal(&cluster, "DB1", 4)?;
    let old_copies = ALPHA.nodes.map(|name| copy_of_db1(&cluster, name));
    cluster.kill_all(&BETA.names())?;
    let unmerged = deliver_large(&client, "only alpha", ANN).await?;
    cluster.kill_all(&ALPHA.names())?;
    cluster.restart(&BETA.names()).await?;
    BETA.activate(&cluster, "--lost alpha")?;
    let client = BETA.client(&cluster)?;
    deliver(&client, ANN, 40..43).await?;

    // These locks keep alpha from reading its old copies, which stops the merge.
    let mut locks = Vec::new();
    for copy in old_copies {
        let lock = File::open(copy?.join("LOCK"))?;
        lock.lock()?;
        locks.push(lock);
    }
    cluster.restart(&ALPHA.names()).await?;
    BETA.wait_until(&cluster, ALPHA, "ready")?;
    let mut recording = Recording::of(&cluster, &client).await?;
    recording.unmerged = unmerged;
    wait::until(PATIENCE, || {
        let sites = ask::json(&cluster, "site status")?;
        wait::expect(unmerged_nodes(&sites).count() == 2, || format!("{sites:#}"))
    })?;
    recording.write(cluster, "-merge")
}

fn copy_of_db1(cluster: &ScratchCluster, name: &str) -> anyhow::Result<PathBuf> {
    let mut entries = fs::read_dir(node::copies_of(cluster, name, "DB1")?)?.flatten();
    let copy = entries.find(|it| it.file_name().to_string_lossy().starts_with("gen-"));
    Ok(copy.context("the node has no copy")?.path())
}

async fn filled(shape: &str) -> anyhow::Result<(ScratchCluster, Client)> {
    let cluster = setup::with_databases(Scratch::shape(shape), "DB1 DB2").await?;
    let client = trial::client(&cluster, PATIENCE)?;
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

/// Delivers a message of each large size, and returns their digests. The messages repeat one block,
/// so that the archive stays small.
async fn deliver_large(client: &Client, subject: &str, to: &str) -> anyhow::Result<Vec<String>> {
    let block = dense_lines(1, 1_000);
    let word = scanner::word(to);
    let mut digests = Vec::new();
    for size in LARGE_SIZES {
        let mut content = format!("From: {BEN}\r\nTo: {to}\r\nSubject: {subject}\r\n\r\n");
        while content.len() < size {
            content += &format!("{word} {}\r\n{}", content.len(), block.repeat(1 + size / 100_000));
        }
        let digest = blake3::hash(content.as_bytes()).to_hex().to_string();
        deliver_one(client, digest.clone(), to, content).await?;
        digests.push(digest);
    }
    Ok(digests)
}

/// What a sample contains apart from the nodes' files.
struct Recording {
    shown: Value,
    listed: Value,
    backup: Option<Backup>,
    late: Option<&'static str>,
    unmerged: Vec<String>,
}

impl Recording {
    async fn of(cluster: &ScratchCluster, client: &Client) -> anyhow::Result<Self> {
        let shown = shown(client, &addresses(cluster)?).await?;
        let list = |command: &str| Ok((command.to_owned(), ask::json(cluster, command)?));
        let listed = LISTINGS.map(list).into_iter().collect::<anyhow::Result<Value>>()?;
        Ok(Self { shown, listed, backup: None, late: None, unmerged: Vec::new() })
    }

    /// Kills the nodes and packs their directories.
    fn write(self, mut cluster: ScratchCluster, suffix: &str) -> anyhow::Result<()> {
        let names = cluster.names();
        cluster.kill_all(&names)?;
        let staged = tempfile::tempdir()?;
        let home = staged.path();
        let copy = home.join("cluster");
        ensure!(Command::new("cp").arg("-a").arg(cluster.folder()).arg(&copy).status()?.success());
        replace(&copy, &cluster.folder().to_string_lossy(), "@HOME@/cluster")?;
        // The test that opens the sample supplies the programs.
        replace(&copy, &cluster.bins().to_string_lossy(), "@PROGRAMS@")?;
        names.iter().try_for_each(|name| fs::remove_file(copy.join(format!("{name}.log"))))?;
        fs::write(home.join(SHOWN), serde_json::to_vec(&self.shown)?)?;
        fs::write(home.join(LISTED), serde_json::to_vec(&self.listed)?)?;
        if let Some(backup) = self.backup {
            let kept = home.join(BACKUP);
            fs::create_dir(&kept)?;
            let files = [backup.repository(), backup.key(), backup.settings()];
            ensure!(Command::new("cp").arg("-a").args(files).arg(&kept).status()?.success());
            replace(&kept, &backup.folder().to_string_lossy(), "@HOME@/backup")?;
        }
        if let Some(node) = self.late {
            fs::write(home.join(LATE), node)?;
        }
        if !self.unmerged.is_empty() {
            fs::write(home.join(UNMERGED), serde_json::to_vec(&self.unmerged)?)?;
        }
        let version = ReadableVersions::OURS.newest;
        let archive = releases().join(format!("version-{version}{suffix}.tar.xz"));
        // The large dictionary of `xz -9` finds what the copies have in common.
        let options = ["-cSf", "-Ixz -9", "--exclude=*.log.old", "--exclude=journal.jsonl", "."];
        tar(&options, &archive, home)?;
        eprintln!("{}: {} bytes", archive.display(), fs::metadata(&archive)?.len());
        Ok(())
    }
}
