//! Whole mailboxes come back from a backup: `dag restore`, `db restore`, `mailbox restore` and `backup drill`.

mod accounts;
mod blank_copies;
mod interrupted;
mod load;
mod no_server;
mod parts;
mod runbook;
mod s3_faults;
mod verification;
mod ways_out;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::backup_agent::Backup;
use cluster::mail::{deliver_one, expunge};
use cluster::trial::client;
use cluster::{ANN, BOB, CAT, ask};
use dag_client::v1::{GetChangesRequest, MailboxSettings, MessageMeta, UidSet};
use dag_client::{Append, Client, Delivery, Expunge, Reason};
use dag_types::MailboxId;
use local_cluster::mail::{dense_lines, mixed};
use mailbox::flags;
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

/// The commands that these tests plan and then execute.
pub const ACCEPTED: [&str; 4] =
    ["dag restore", "mailbox restore", "backup abandon", "backup connect"];

const CALM: Duration = Duration::from_secs(120);

/// Everything about a mailbox that a restore must keep.
#[derive(Debug, Clone, PartialEq)]
struct Contents {
    id: String,
    addresses: Vec<String>,
    settings: Option<MailboxSettings>,
    recoverable_items: u64,
    /// By name, each with its UIDVALIDITY.
    folders: BTreeMap<String, (u32, Vec<MessageMeta>)>,
}

impl Contents {
    /// Also fetches every message, which the client verifies against the listed hash.
    async fn read(client: &Client, address: &str) -> anyhow::Result<Self> {
        let mut folders = BTreeMap::new();
        for folder in client.folders(address).await? {
            let mut messages = client.list_all(address, &folder.folder_id).await?;
            for message in &mut messages {
                let content = client.fetch(address, &folder.folder_id, message.uid).await?.content;
                ensure!(blake3::hash(&content).as_bytes()[..] == message.blake3[..]);
                // A jump counts as a change of every message.
                message.modseq = 0;
            }
            folders.insert(folder.display_name, (folder.uid_validity, messages));
        }
        let mailbox = client.mailbox(address).await?;
        Ok(Self {
            id: mailbox.mailbox_id,
            addresses: mailbox.addresses,
            settings: mailbox.settings,
            recoverable_items: mailbox.recoverable_items,
            folders,
        })
    }

    /// Fails unless the mailbox is like this, with exactly these further deliveries in its INBOX.
    async fn expect(&self, client: &Client, later: &[&str]) -> anyhow::Result<()> {
        let mut found = Self::read(client, &self.addresses[0]).await?;
        let inbox = &mut found.folders.get_mut("INBOX").context("an INBOX")?.1;
        let added = inbox.split_off(self.folders["INBOX"].1.len().min(inbox.len()));
        let added: Vec<&str> = added.iter().map(|message| message.delivery_id.as_str()).collect();
        ensure!(added == later, "{}: {added:?} instead of {later:?}", self.addresses[0]);
        ensure!(found == *self, "restored: {found:#?}\nsaved: {self:#?}");
        Ok(())
    }
}

/// Delivers a message, and returns its UID.
async fn deliver(client: &Client, id: &str, to: &str) -> anyhow::Result<u32> {
    Ok(deliver_one(client, id, to, format!("Subject: {id}\r\n\r\nText.\r\n")).await?.result.uid)
}

/// Gives each mailbox shared deliveries, an expunged message, and a folder with flags and keywords.
async fn fill(client: &Client, addresses: &[&str]) -> anyhow::Result<()> {
    for number in 0..5 {
        let delivery = Delivery::new(format!("old-{number}"), addresses.to_vec(), mixed(number));
        ensure!(client.deliver(delivery).await?.all_stored());
    }
    for address in addresses {
        expunge(client, address, UidSet::range(2, 2)).await?;
        let append = Append {
            folder_id: client.create_folder(*address, "", "Büro").await?.folder_id,
            content: mixed(1).into(),
            system_flags: flags::SEEN | flags::FLAGGED,
            keywords: vec!["ProjectX".into()],
            ..Append::default()
        };
        client.append(*address, append).await?;
    }
    Ok(())
}

/// A single node with ann in DB1, and bob and cat in DB2.
async fn filled_dag() -> anyhow::Result<(ScratchCluster, Client)> {
    let cluster = Scratch::shape("single-node").formed().await?;
    ask::json(&cluster, "db create DB1 DB2")?;
    ask::json(&cluster, &format!("mailbox create {ANN} --db DB1"))?;
    ask::json(&cluster, &format!("mailbox create {BOB} {CAT} --db DB2"))?;
    let mail = client(&cluster, CALM)?;
    fill(&mail, &[ANN, BOB, CAT]).await?;
    Ok((cluster, mail))
}

/// How a command with `-o json` ended.
#[derive(Debug)]
struct Ran {
    code: Option<i32>,
    /// Null if it printed nothing.
    report: Value,
    errors: String,
}

fn run(backup: &Backup, cluster: &ScratchCluster, command: &str) -> anyhow::Result<Ran> {
    let output = backup.command_on(cluster, &format!("{command} -o json")).output()?;
    let report = serde_json::from_slice(&output.stdout).unwrap_or_default();
    Ok(Ran { code: output.status.code(), report, errors: String::from_utf8(output.stderr)? })
}

impl Ran {
    /// The report, if the command had this exit code and its errors contain this text.
    fn expect(self, code: i32, text: &str) -> anyhow::Result<Value> {
        ensure!(
            self.code == Some(code) && self.errors.contains(text),
            "not {code}, {text}: {self:#?}"
        );
        Ok(self.report)
    }
}

/// Plans a restore and then performs it.
fn restore(backup: &Backup, cluster: &ScratchCluster, command: &str) -> anyhow::Result<Value> {
    let plan = run(backup, cluster, &format!("{command} --plan"))?.expect(10, "--apply")?;
    let done = run(backup, cluster, &format!("{command} --apply"))?.expect(0, "")?;
    ensure!(plan["applied"] == false && done["applied"] == true, "{plan:#}\n{done:#}");
    ensure!(plan["databases"] == done["databases"], "{plan:#}\n{done:#}");
    Ok(done)
}

/// The addresses in one list of a report.
fn listed<'a>(report: &'a Value, list: &str) -> Vec<&'a str> {
    let notes = report[list].as_array().into_iter().flatten();
    notes.map(|note| note["address"].as_str().unwrap_or("(none)")).collect()
}

/// The time of the latest restore point, for `--at`.
fn latest_point(backup: &Backup, cluster: &ScratchCluster) -> anyhow::Result<String> {
    let plan = run(backup, cluster, "dag restore --plan")?;
    Ok(plan.report["point_time"].as_str().with_context(|| format!("{plan:#?}"))?.to_owned())
}

/// The bases of a mailbox, which have been cut to half their length.
struct Truncation(Vec<(PathBuf, Vec<u8>)>);

impl Truncation {
    fn of(backup: &Backup, id: &str) -> anyhow::Result<Self> {
        let id: MailboxId = id.parse()?;
        let mut files = Vec::new();
        for entry in fs::read_dir(backup.repository().join("bases").join(id.to_string()))? {
            let path = entry?.path();
            let content = fs::read(&path)?;
            replace(&path, &content[..content.len() / 2])?;
            files.push((path, content));
        }
        Ok(Self(files))
    }

    fn repair(self) -> anyhow::Result<()> {
        self.0.iter().try_for_each(|(path, content)| replace(path, content))
    }
}

/// Keeps the file's time, which is the time at which the repository received it.
fn replace(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    let received = fs::metadata(path)?.modified()?;
    fs::remove_file(path)?;
    fs::write(path, content)?;
    Ok(fs::File::open(path)?.set_modified(received)?)
}

/// Fails unless the DAG is an ordinary one again, with exactly these databases.
fn expect_finished(cluster: &ScratchCluster, databases: &[&str]) -> anyhow::Result<()> {
    let is_finished = |status: &Value| {
        let all = status["databases"].as_array().into_iter().flatten();
        let names = all.filter_map(|it| it["name"].as_str());
        let names: Vec<&str> = names.filter(|it| !["control", "directory"].contains(it)).collect();
        status["restoring"] == false && status["healthy"] == true && names == databases
    };
    ask::wait_for(cluster, "the restore has left nothing", CALM, is_finished).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_destroyed_dag_is_restored_onto_another_topology() -> anyhow::Result<()> {
    let (old, mail) = filled_dag().await?;
    let large = format!("Subject: large\r\n\r\n{}", dense_lines(1, 5 << 20));
    deliver_one(&mail, "large", ANN, large).await?;
    ask::json(&old, &format!("mailbox add-address {ANN} info@example.org"))?;
    ask::json(&old, &format!("mailbox set-quota {BOB} --storage 1GB --hold true"))?;
    ask::json(&old, "dag set --snapshots-kept 3 --retention 9d")?;
    ask::json(&old, "dag hook add database-moved pager")?;
    let cat = Contents::read(&mail, CAT).await?;
    ask::json(&old, &format!("mailbox delete {CAT}"))?;
    let backup = Backup::init(&old)?;
    backup.once()?;
    let (ann, bob) = (Contents::read(&mail, ANN).await?, Contents::read(&mail, BOB).await?);
    let settings = ask::json(&old, "dag settings")?;
    let lost_uid = deliver(&mail, "lost", ANN).await?;
    let since_modseq = mail.mailbox(ANN).await?.highest_modseq;
    run(&backup, &old, "dag restore --apply")?.expect(4, "dag-empty")?;
    drop(old);

    let new = Scratch::shape("three-node").up().await?;
    run(&backup, &new, "dag restore --first nobody@example.org --apply")?
        .expect(1, "MAILBOX_NOT_SAVED")?;
    run(&backup, &new, "dag restore")?.expect(10, "would be restored")?;
    ensure!(ask::json(&new, "local status")?["nodes"][0]["state"] == "UNPROVISIONED");
    let report = restore(&backup, &new, "dag restore")?;
    ensure!(report["restored"] == 3 && report["receiving_after_ms"].is_u64(), "{report:#}");

    let mail = client(&new, CALM)?;
    let request = GetChangesRequest { since_modseq, ..GetChangesRequest::default() };
    let refused = mail.changes(ANN, request).await.err().context("a client knows lost changes")?;
    ensure!(refused.problem().is_some_and(|it| it.reason == Reason::ChangesTooOld), "{refused}");
    ensure!(deliver(&mail, "new", "info@example.org").await? > lost_uid, "a UID is used again");
    ann.expect(&mail, &["new"]).await?;
    bob.expect(&mail, &[]).await?;
    ensure!(deliver(&mail, "new", CAT).await.is_err(), "a deleted mailbox receives mail");
    ask::json(&new, &format!("mailbox undelete {CAT}"))?;
    cat.expect(&client(&new, CALM)?, &[]).await?;
    ensure!(ask::json(&new, "dag settings")? == settings);
    ensure!(ask::json(&new, &format!("mailbox show {BOB}"))?["database"] == "DB2");
    expect_finished(&new, &["DB1", "DB2"])?;
    let again = run(&backup, &new, "dag restore --apply")?.expect(0, "")?;
    ensure!(again["restored"] == 0, "{again:#}");
    ask::json(&new, "mailbox create dan@example.org").map(drop)
}
