//! The site that took over is lost before the first one has been rebuilt: `docs/runbooks/database-down.md`.

use std::fs::{self, File};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::front::{Front, Wire};
use cluster::sites::{ALPHA, BETA, Site, expect_whole};
use cluster::{ANN, ask, setup, wait};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

const PATIENCE: Duration = Duration::from_secs(120);

/// What an IMAP client sees of Ann's inbox.
#[derive(Debug)]
struct Inbox {
    uid_validity: u64,
    uid_next: u64,
    highest_modseq: u64,
    /// In the order of their UIDs.
    subjects: Vec<String>,
}

impl Inbox {
    fn read(front: &Front) -> anyhow::Result<Self> {
        let mut imap = front.login("ann")?;
        let selected = imap.ok("SELECT INBOX (CONDSTORE)")?;
        let number = |name: &str| -> anyhow::Result<u64> {
            let (_, rest) = selected.split_once(&format!("[{name} ")).context(name.to_owned())?;
            Ok(rest.split(']').next().unwrap_or_default().parse()?)
        };
        let headers = imap.ok("FETCH 1:* BODY.PEEK[HEADER.FIELDS (Subject)]")?;
        let subjects = headers.lines().filter_map(|line| line.strip_prefix("Subject: "));
        Ok(Self {
            uid_validity: number("UIDVALIDITY")?,
            uid_next: number("UIDNEXT")?,
            highest_modseq: number("HIGHESTMODSEQ")?,
            subjects: subjects.map(str::to_owned).collect(),
        })
    }

    /// Reads it, and fails unless it has exactly these messages, in any order.
    fn expect(front: &Front, subjects: &[&str]) -> anyhow::Result<Self> {
        let inbox = Self::read(front)?;
        let has_all = subjects.iter().all(|subject| inbox.subjects.iter().any(|it| it == subject));
        ensure!(has_all && inbox.subjects.len() == subjects.len(), "{inbox:?}, not {subjects:?}");
        Ok(inbox)
    }

    /// Fails unless a client that saw `earlier` is never given one of its numbers again.
    fn expect_above(&self, earlier: &Self) -> anyhow::Result<()> {
        ensure!(
            self.uid_validity == earlier.uid_validity
                && self.uid_next > earlier.uid_next
                && self.highest_modseq > earlier.highest_modseq,
            "{self:?} after {earlier:?}"
        );
        Ok(())
    }
}

fn deliver(front: &Front, subject: &str) -> anyhow::Result<()> {
    let mail = format!("Subject: {subject}\r\n");
    Wire::deliver_after_outage(front.host, &subject.replace(' ', "-"), ANN, &mail)
}

/// A gateway before a healthy DAG whose copies all have the message "first".
async fn front(shape: &str) -> anyhow::Result<Front> {
    let cluster = Scratch::shape(shape).formed().await?;
    cluster.dagctl(["db", "create", "DB1"])?;
    cluster.dagctl(["mailbox", "create", ANN, "--db", "DB1"])?;
    ask::wait_healthy(&cluster, PATIENCE)?;
    let front = Front::before(cluster, "")?;
    deliver(&front, "first")?;
    ask::expect_equal(&front.cluster, "DB1", if shape.starts_with("two-site") { 4 } else { 2 })?;
    Ok(front)
}

/// Alpha accepts "only alpha" and fails. Beta takes over and accepts "only beta". Gives what clients saw last.
async fn fail_over_to_beta(front: &mut Front) -> anyhow::Result<Inbox> {
    front.cluster.kill_all(&BETA.names())?;
    deliver(front, "only alpha")?;
    front.cluster.kill_all(&ALPHA.names())?;
    front.cluster.restart(&BETA.names()).await?;
    BETA.activate(&front.cluster, "--lost alpha")?;
    deliver(front, "only beta")?;
    Inbox::expect(front, &["first", "only beta"])
}

fn planned<'a>(plan: &'a Value, database: &str) -> anyhow::Result<&'a Value> {
    let mut lines = plan["databases"].as_array().into_iter().flatten();
    lines.find(|line| line["database"] == database).with_context(|| format!("{plan:#}"))
}

/// Waits until the lines of `dagctl site status`, as a site sees them, are as wanted.
fn wait_for_sites(
    cluster: &ScratchCluster,
    site: Site,
    wanted: impl Fn(&Value) -> bool,
) -> anyhow::Result<()> {
    wait::until(PATIENCE, || {
        let sites = ask::json(cluster, &site.command(cluster, "site status")?)?;
        wait::expect(wanted(&sites), || format!("{sites:#}"))
    })
}

/// Keeps alpha from reading its old copies of DB1. That stops their merge, and holds each seed up for ten seconds.
fn lock_old_copies(cluster: &ScratchCluster) -> anyhow::Result<Vec<File>> {
    let lock = |node: &str| -> anyhow::Result<File> {
        let mut copies = fs::read_dir(cluster.node(node)?.folder.join("copies/16"))?.flatten();
        let old = copies.find(|it| it.file_name().to_string_lossy().starts_with("gen-"));
        let file = File::open(old.context("the old copy")?.path().join("LOCK"))?;
        file.lock()?;
        Ok(file)
    };
    ALPHA.nodes.into_iter().map(lock).collect()
}

fn is_merged(site: &Value) -> bool {
    site["merged"]["pending"].as_array().is_some_and(Vec::is_empty)
}

/// Alpha serves again, with new numbers. Beta returns after all, and nothing is missing or doubled.
async fn expect_recovery(mut front: Front, seen_in_beta: &Inbox) -> anyhow::Result<()> {
    Inbox::read(&front)?.expect_above(seen_in_beta)?;
    deliver(&front, "afterwards")?;
    front.cluster.restart(&BETA.names()).await?;
    ALPHA.wait_until(&front.cluster, BETA, "ready")?;
    wait_for_sites(&front.cluster, ALPHA, |sites| is_merged(&sites[0]) && is_merged(&sites[1]))?;
    expect_whole(&front.cluster)?;
    Inbox::expect(&front, &["first", "only alpha", "only beta", "afterwards"]).map(drop)
}

/// Alpha starts only after beta is gone, and learns from the witness alone that its copies were left behind.
#[tokio::test(flavor = "multi_thread")]
async fn only_old_copies_left() -> anyhow::Result<()> {
    let mut front = front("two-site-witness").await?;
    let seen = fail_over_to_beta(&mut front).await?;
    front.cluster.kill_all(&BETA.names())?;
    front.cluster.restart(&ALPHA.names()).await?;

    let cluster = &front.cluster;
    let activate = ALPHA.command(cluster, "site activate alpha --lost beta")?;
    ask::refused_by_check(cluster, &activate, "loss-acknowledged")?;
    let plan = ALPHA.activate(cluster, "--lost beta")?;
    let line = planned(&plan, "DB1")?;
    ensure!(line["from_old_copy"] == true && line["missing"] != "NOTHING", "{plan:#}");
    Inbox::expect(&front, &["first", "only alpha"])?;
    expect_recovery(front, &seen).await
}

/// Alpha's mail has been merged into beta by then, so its old copies are no longer kept for that reason.
#[tokio::test(flavor = "multi_thread")]
async fn old_copies_serve_while_their_replacements_are_being_seeded() -> anyhow::Result<()> {
    let mut front = front("two-site").await?;
    fail_over_to_beta(&mut front).await?;
    let in_beta = |front: &Front, command: String| {
        ask::json(&front.cluster, &BETA.command(&front.cluster, &command)?)
    };
    for node in ALPHA.nodes {
        in_beta(&front, format!("copy suspend DB1@{node}"))?;
    }
    front.cluster.restart(&ALPHA.names()).await?;
    wait_for_sites(&front.cluster, BETA, |sites| is_merged(&sites[0]))?;
    let seen = Inbox::expect(&front, &["first", "only alpha", "only beta"])?;
    let locks = lock_old_copies(&front.cluster)?;
    for node in ALPHA.nodes {
        in_beta(&front, format!("copy resume DB1@{node}"))?;
    }
    ask::wait_for(&front.cluster, "both are seeded", PATIENCE, |status| {
        let is_seeded = |node| ask::copy_status(status, "DB1", node).as_deref() == Some("Seeding");
        ALPHA.nodes.into_iter().all(is_seeded)
    })?;
    front.cluster.kill_all(&BETA.names())?;
    drop(locks);

    let plan = ALPHA.activate(&front.cluster, "--lost beta")?;
    ensure!(planned(&plan, "DB1")?["from_old_copy"] == true, "{plan:#}");
    Inbox::expect(&front, &["first", "only alpha"])?;
    expect_recovery(front, &seen).await
}

/// The locks keep alpha from reading its old copies, so the new ones are complete before the merge is.
#[tokio::test(flavor = "multi_thread")]
async fn new_copies_serve_and_an_unfinished_merge_continues() -> anyhow::Result<()> {
    let mut front = front("two-site").await?;
    let seen = fail_over_to_beta(&mut front).await?;
    let locks = lock_old_copies(&front.cluster)?;
    front.cluster.restart(&ALPHA.names()).await?;
    let alpha = BETA.wait_until(&front.cluster, ALPHA, "ready")?;
    ensure!(!is_merged(&alpha), "{alpha:#}");
    front.cluster.kill_all(&BETA.names())?;
    drop(locks);

    let plan = ALPHA.activate(&front.cluster, "--lost beta")?;
    ensure!(planned(&plan, "DB1")?["from_old_copy"] == false, "{plan:#}");
    wait_for_sites(&front.cluster, ALPHA, |sites| is_merged(&sites[0]))?;
    Inbox::expect(&front, &["first", "only alpha", "only beta"])?;
    expect_recovery(front, &seen).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_activation_fails_if_a_database_does_not_serve_afterwards() -> anyhow::Result<()> {
    let mut front = front("two-site").await?;
    front.cluster.dagctl(["db", "create", "DB2", "--copies", "a1,a2", "--skip", "both-sites"])?;
    ask::wait_healthy(&front.cluster, PATIENCE)?;
    front.cluster.kill_all(&ALPHA.names())?;

    let (plan, apply) = BETA.plan(&front.cluster, "--lost alpha")?;
    ensure!(planned(&plan, "DB2")?["missing"] == "NO COPY", "{plan:#}");
    let (code, result) = ask::outcome(&front.cluster, &apply)?;
    ensure!(code == 4 && result["active"] == false, "{code}: {result:#}");
    deliver(&front, "second")?;
    Inbox::expect(&front, &["first", "second"]).map(drop)
}

/// The last part of `docs/runbooks/site-outlasted.md`.
#[tokio::test(flavor = "multi_thread")]
async fn with_one_server_in_each_site_the_first_serves_after_the_second_is_lost()
-> anyhow::Result<()> {
    let shape = setup::one_server_in_each_site()?;
    let mut front = front(&shape.path().to_string_lossy()).await?;
    let is_given_up = |status: &Value| status["warnings"].to_string().contains("SITE_GIVEN_UP");
    front.cluster.kill("n1")?;
    ask::wait_for(&front.cluster, "main is declared lost", PATIENCE, is_given_up)?;
    deliver(&front, "second")?;
    front.cluster.kill("n2")?;
    front.cluster.restart(&["n1".into()]).await?;
    ask::wait_for(&front.cluster, "main rejoins", PATIENCE, |status| !is_given_up(status))?;

    let advice = "dagctl recover --lost n2 --plan";
    // The advice appears when the lease of n2 has expired.
    ask::wait_for(&front.cluster, "gate explain advises the recovery", PATIENCE, |_| {
        ask::refused(&front.cluster, "gate explain").is_ok_and(|text| text.contains(advice))
    })?;
    let done = ask::json(&front.cluster, "site activate main --lost far --timeout 90")?;
    ensure!(done["active"] == true, "{done:#}");
    deliver(&front, "third")?;
    Inbox::expect(&front, &["first", "second", "third"])?;
    let status = ask::status(&front.cluster)?;
    ensure!(status["control_voters"].as_array().is_some_and(|it| it.len() == 3), "{status:#}");
    Ok(())
}
