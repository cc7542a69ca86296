//! `dagctl mail export --from-data-dir` reads a stopped node's data directory.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::ask;
use cluster::front::{Front, Wire};
use local_cluster::mail::dense_lines;
use serde_json::Value;
use testkit::scratch::Scratch;

const CALM: Duration = Duration::from_secs(120);

/// The content, the number of names and the time of the last change of everything below a directory.
type Fingerprint = BTreeMap<PathBuf, (Option<blake3::Hash>, u64, i64, i64)>;

fn fingerprint(folder: &Path) -> anyhow::Result<Fingerprint> {
    let facts = fs::metadata(folder)?;
    let content = facts.is_file().then(|| fs::read(folder)).transpose()?;
    let own =
        (content.map(|it| blake3::hash(&it)), facts.nlink(), facts.ctime(), facts.ctime_nsec());
    let mut all = Fingerprint::from([(folder.into(), own)]);
    if facts.is_dir() {
        for entry in fs::read_dir(folder)? {
            all.extend(fingerprint(&entry?.path())?);
        }
    }
    Ok(all)
}

/// Small messages end up in the state's own files, and large ones in body files.
fn deliver(front: &Front, user: &str, batch: &str) -> anyhow::Result<()> {
    let mut lmtp = Wire::lmtp(front.host)?;
    for size in [20, 10_000, 600_000] {
        let id = format!("{user}-{batch}-{size}");
        let mail = format!("Subject: {id}\r\n\r\n{}", dense_lines(1, size));
        lmtp.deliver(&id, &format!("{user}@example.org"), &mail)?;
    }
    Ok(())
}

/// Fails unless an exported folder has exactly the messages that IMAP has fetched, in the order of their UIDs.
fn expect_same(exported: &Path, fetched: &[String]) -> anyhow::Result<()> {
    let files: Vec<PathBuf> = fingerprint(exported)?.into_keys().skip(1).collect();
    ensure!(files.len() == fetched.len(), "{files:?} instead of {} messages", fetched.len());
    for (file, fetched) in files.iter().zip(fetched) {
        let content = fs::read_to_string(file)?;
        ensure!(fetched.contains(&format!("{{{}}}\r\n{content}", content.len())), "{file:?}");
    }
    Ok(())
}

fn fetch_all(front: &Front, user: &str, folder: &str) -> anyhow::Result<Vec<String>> {
    let mut wire = front.login(user)?;
    wire.ok(&format!("EXAMINE {folder}"))?;
    let mut lines = wire.command("FETCH 1:* BODY.PEEK[]")?;
    lines.retain(|line| line.contains(" FETCH ("));
    Ok(lines)
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_exported_offline() -> anyhow::Result<()> {
    let cluster = Scratch::shape("three-node").formed().await?;
    let (top, root) = (cluster.folder().to_owned(), cluster.node("n1")?.folder.clone());
    let (disk, out) = (top.join("disk"), |name: &str| top.join(name));
    ask::json(&cluster, "db create DB1 DB2 --copies n1,n2,n3")?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::json(&cluster, "mailbox create ann@example.org --db DB1")?;
    ask::json(&cluster, "mailbox create bob@example.org --db DB2")?;
    ask::json(&cluster, &format!("db move-path DB2 --to {} --node n1 --follow", disk.display()))?;
    ask::wait_healthy(&cluster, CALM)?;
    let all_nodes = cluster.names();
    let export = |what: &str, into: &str| {
        format!("mail export {what} {} --from-data-dir {}", out(into).display(), root.display())
    };
    ask::refused_by_check(&cluster, &export("all", "running"), "node-stopped")?;

    // A clean stop flushes the first batch. The second one is only in the log when the nodes are killed.
    let mut front = Front::before(cluster, "")?;
    ["ann", "bob"].iter().try_for_each(|user| deliver(&front, user, "flushed"))?;
    ask::expect_equal(&front.cluster, "DB2", 3)?;
    front.cluster.stop("n1")?;
    front.cluster.restart(&all_nodes[..1]).await?;
    ask::wait_healthy(&front.cluster, CALM)?;
    ["ann", "bob"].iter().try_for_each(|user| deliver(&front, user, "logged"))?;
    let mut ann = front.login("ann")?;
    for command in ["CREATE Work", "SELECT INBOX", "MOVE 2 Work", "STORE 1 +FLAGS (\\Flagged)"] {
        ann.ok(command)?;
    }
    let (inbox, work) = (fetch_all(&front, "ann", "INBOX")?, fetch_all(&front, "ann", "Work")?);
    let bob = fetch_all(&front, "bob", "INBOX")?;
    ensure!((inbox.len(), work.len(), bob.len()) == (5, 1, 6));
    ["DB1", "DB2"].iter().try_for_each(|name| ask::expect_equal(&front.cluster, name, 3))?;
    front.cluster.kill_all(&all_nodes)?;
    let cluster = &front.cluster;

    let before = (fingerprint(&root)?, fingerprint(&disk)?);
    let all = ask::json(cluster, &export("all", "all"))?;
    ensure!(all["messages"] == 12 && all["node"] == "n1", "{all:#}");
    ensure!(all["databases"][0]["missing"] != "NOTHING", "{all:#}");
    expect_same(&out("all/ann@example.org/INBOX"), &inbox)?;
    expect_same(&out("all/ann@example.org/Work"), &work)?;
    expect_same(&out("all/bob@example.org/INBOX"), &bob)?;
    ensure!(fs::read_to_string(out("all/ann@example.org/INBOX.index.json"))?.contains("Flagged"));
    ask::json(cluster, &export("Ann@example.org", "work --folder Work"))?;
    expect_same(&out("work"), &work)?;
    ask::refused(cluster, &export("cat@example.org", "cat"))?;
    ask::refused(cluster, &export("all", "nodes/n1/inside"))?;
    ensure!(before == (fingerprint(&root)?, fingerprint(&disk)?), "the export changed a file");

    // The copies also say whose they are.
    fs::write(root.join("node.meta"), [0; 200])?;
    let nameless = ask::json(cluster, &export("all", "nameless"))?;
    ensure!(nameless["messages"] == 12 && nameless["node"] == "n1", "{nameless:#}");
    ensure!(nameless["notes"].to_string().contains("node.meta"), "{nameless:#}");

    // The disk of DB2 is mounted elsewhere now: the export is incomplete until it is told where.
    fs::rename(&disk, out("mounted"))?;
    let partial = cluster.try_dagctl(export("all", "partial -o json").split_whitespace())?;
    let said: Value = serde_json::from_slice(&partial.stdout)?;
    let problem = said["problems"][0].as_str().context("a problem is reported")?;
    ensure!(partial.status.code() == Some(1) && problem.starts_with("DB2"), "{said:#}");
    expect_same(&out("partial/ann@example.org/INBOX"), &inbox)?;
    let told = format!("bob --database-dir {}", out("mounted").display());
    ask::json(cluster, &export("bob@example.org", &told))?;
    expect_same(&out("bob"), &bob)?;

    // Without its log, a copy still gives what it had flushed.
    let copies = fingerprint(&out("mounted"))?;
    let logs = copies.keys().filter(|path| path.ends_with("log"));
    logs.into_iter().try_for_each(fs::remove_dir_all)?;
    ask::refused(cluster, &export("bob@example.org", &format!("flushed-{told}")))?;
    expect_same(&out("flushed-bob"), &bob[..3])?;

    let is_scratch =
        |entry: fs::DirEntry| entry.file_name().to_string_lossy().starts_with(".holdfast");
    ensure!(!fs::read_dir(&top)?.flatten().any(is_scratch), "temporary files are left");
    Ok(())
}
