//! The merge gives mail only to its owner, discards none, and lists what it leaves out:
//! `docs/runbooks/merge-finished.md`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::mail::{self, deliver_one, purge};
use cluster::sites::{ALPHA, BETA, expect_whole, fill};
use cluster::{ask, wait};
use dag_client::Client;
use dag_client::v1::UidSet;
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::accounts::{hash, login, password, set};

fn at(name: &str) -> String {
    format!("{name}@example.org")
}

/// Runs commands in which `@` stands for the domain.
fn run(cluster: &ScratchCluster, commands: &[&str]) -> anyhow::Result<()> {
    let run = |line: &&str| ask::json(cluster, &line.replace('@', "@example.org")).map(drop);
    commands.iter().try_for_each(run)
}

/// Adds users who all have this password.
async fn add(client: &Client, hash: &str, names: &[&str]) -> anyhow::Result<()> {
    set(client, names.iter().map(|name| password(&at(name), hash)).collect::<Vec<_>>()).await
}

/// Delivers a message with this subject to each of them.
async fn send(client: &Client, subject: &str, names: &[&str]) -> anyhow::Result<()> {
    for name in names {
        let content = format!("Subject: {subject}\r\n\r\n");
        deliver_one(client, format!("{subject}-{name}"), &at(name), content).await?;
    }
    Ok(())
}

/// Fails unless an address has this password, and these subjects in its INBOX.
async fn expect(
    client: &Client,
    address: &str,
    password: &str,
    subjects: &[&str],
) -> anyhow::Result<()> {
    let (inbox, mut found) = (client.inbox(address).await?.folder_id, Vec::new());
    for message in client.list_all(address, &inbox).await? {
        let content = client.fetch(address, &inbox, message.uid).await?.content;
        found.push(str::from_utf8(&content)?.trim_start_matches("Subject: ").trim().to_owned());
    }
    ensure!(found == subjects, "{address} has {found:?} instead of {subjects:?}");
    ensure!(password.is_empty() || hash(client, address).await? == password, "{address}");
    Ok(())
}

/// The entry of `dagctl site unmerged` with this kind, whose text or address is the given one.
fn entry<'a>(list: &'a Value, kind: &str, about: &str) -> anyhow::Result<&'a Value> {
    let is_it = |it: &&Value| it["kind"] == kind && (it["text"] == about || it["address"] == about);
    ask::items(list).find(is_it).with_context(|| format!("no {kind} for {about}: {list:#}"))
}

fn field<'a>(entry: &'a Value, name: &str) -> anyhow::Result<&'a str> {
    entry[name].as_str().with_context(|| format!("no {name}: {entry:#}"))
}

/// Runs the command that an entry suggests.
fn repeat(cluster: &ScratchCluster, entry: &Value) -> anyhow::Result<Value> {
    ask::json(
        cluster,
        field(entry, "command")?.trim_start_matches("dagctl ").trim_end_matches(" --plan"),
    )
}

/// Runs the command of an entry in a shell, exactly as it is printed.
fn paste(cluster: &ScratchCluster, entry: &Value, directory: &Path) -> anyhow::Result<()> {
    let (line, dagctl) = (field(entry, "command")?, cluster.command([""; 0]));
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", line]).current_dir(directory).env("PATH", cluster.bins());
    for (name, value) in dagctl.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    let (output, code) = (shell.output()?, if line.ends_with(" --plan") { 10 } else { 0 });
    ensure!(output.status.code() == Some(code), "{line}: {output:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merge_gives_mail_only_to_its_owner_and_lists_the_rest() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("two-site").with_changes_while_apart().formed().await?;
    fill(&cluster)?;
    let alpha = ALPHA.client(&cluster)?;
    let names =
        ["a", "boss", "x", "held", "paused", "left", "right", "busy", "idle", "gone", "sued"];
    add(&alpha, "common", &names).await?;
    add(&alpha, "common", &["both", "sealed", "joined", "quiet", "dull"]).await?;
    send(&alpha, "common", &["quiet", "dull"]).await?;
    send(&alpha, "common", &names).await?;
    run(
        &cluster,
        &[
            "mailbox add-address left@ hr@",
            "mailbox set-quota held@ --retention-days 0",
            "dag set --expunge-trash 30d",
        ],
    )?;
    for database in ["directory", "DB2"] {
        ask::expect_equal(&cluster, database, 4)?;
    }
    expect_whole(&cluster)?;

    cluster.kill_all(&BETA.names())?;
    change_alpha(&cluster, &alpha).await?;
    cluster.kill_all(&ALPHA.names())?;
    cluster.restart(&BETA.names()).await?;
    BETA.activate(&cluster, "--lost alpha")?;

    let beta = BETA.client(&cluster)?;
    add(&beta, "beta", &["twice", "again", "sole"]).await?;
    send(&beta, "beta", &["twice", "busy", "joined"]).await?;
    run(
        &cluster,
        &[
            "mailbox add-address boss@ jo@ desk@",
            "mailbox delete paused@",
            "mailbox delete dull@",
            "dag set --copy-queue-max 99",
            "mailbox set-quota both@ --storage 2GB --owner second",
            "mailbox set-quota sealed@ --hold true",
        ],
    )?;
    ["again", "gone", "sued"].into_iter().try_for_each(|name| purge(&cluster, &at(name)))?;

    cluster.restart(&ALPHA.names()).await?;
    let merged = BETA.wait_for_return(&cluster, ALPHA)?["merged"].clone();
    let list = ask::json(&cluster, "site unmerged")?;
    ensure!(merged["has_report"] == true && merged["interrupted"] == false, "{merged:#}");
    let client = BETA.client(&cluster)?;
    addresses_follow_their_mailboxes(&client).await?;
    deleted_and_held_mail_is_kept(&cluster, &client, &list).await?;
    strangers_are_parked_until_they_are_joined(&cluster, &client, &list).await?;

    let settings = ask::items(&list).filter(|it| it["kind"] == "dag-setting");
    ensure!(settings.count() == 1, "{list:#}");
    ensure!(
        repeat(&cluster, entry(&list, "dag-setting", "expunge-trash")?)?["expunge_trash_s"] == 0
    );

    ensure!(
        ask::items(&list).any(|it| it["kind"] == "missing-message" && it["number"] == 1),
        "{list:#}"
    );
    // One message of each of the two purged mailboxes is missing.
    let kept = ask::items(&merged["kept_copies"]).filter(|it| it["node"] == "a1");
    let missing: u64 = kept.filter_map(|it| it["missing_messages"].as_u64()).sum();
    ensure!(missing == 2, "{merged:#}");
    ensure!(entry(&list, "purged-hold", "")?["number"] == 1, "{list:#}");
    let database = field(&merged["kept_copies"][0], "database")?;
    let folder =
        cluster.node("a1")?.folder.join(if database == "DB1" { "copies/16" } else { "copies/17" });
    let has_old_copy = || {
        let names = std::fs::read_dir(&folder)?.flatten().map(|it| it.file_name());
        anyhow::Ok(names.into_iter().any(|name| name.to_string_lossy().starts_with("gen-1-")))
    };
    expect_whole(&cluster)?;
    ask::refused(&cluster, "site release --apply")?;
    ensure!(has_old_copy()?);
    every_printed_command_works(&mut cluster).await?;
    let is_open = |status: &Value| ask::has_warning(status, "MERGE_UNRESOLVED");
    ensure!(is_open(&ask::status(&cluster)?));
    ask::json(&cluster, "site release --apply --despite-hold")?;
    ask::wait_for(&cluster, "the warning ends", Duration::from_secs(90), |it| !is_open(it))?;
    ensure!(ask::items(&ask::json(&cluster, "site unmerged")?).next().is_none());
    wait::until(Duration::from_secs(90), || wait::expect(!has_old_copy()?, || "it is kept"))?;
    ask::expect_equal(&cluster, "directory", 4)
}

async fn change_alpha(cluster: &ScratchCluster, alpha: &Client) -> anyhow::Result<()> {
    run(
        cluster,
        &[
            "mailbox add-address a@ b@",
            "mailbox remove-address b@ a@",
            // The alias moves, and then the two swap their names.
            "mailbox remove-address left@ hr@",
            "mailbox add-address right@ hr@",
            "mailbox add-address left@ spare@",
            "mailbox remove-address spare@ left@",
            "mailbox add-address hr@ left@",
            "mailbox remove-address hr@ right@",
            "mailbox add-address spare@ right@",
            "mailbox remove-address right@ spare@",
            "mailbox set-quota held@ --hold true",
            "mailbox set-quota sued@ --hold true",
            "dag set --expunge-trash 0",
            "dag hook add health-error page-me --limit 1500ms",
            "mailbox add-address both@ desk@ sole@",
            "mailbox set-quota both@ --storage 1GB --owner first",
        ],
    )?;
    ["x", "busy", "idle", "sealed"].into_iter().try_for_each(|name| purge(cluster, &at(name)))?;
    let new = ["a", "jo", "x", "twice", "again", "brief"];
    add(alpha, "alpha", &new).await?;
    send(alpha, "alpha", &new).await?;
    run(cluster, &["forward add team@ twice@"])?;
    send(alpha, "alpha", &["hr", "held", "paused", "gone"]).await?;
    mail::expunge(alpha, &at("held"), UidSet::range(1, 2)).await?;
    run(
        cluster,
        &["mailbox delete brief@", "mailbox delete quiet@", "mailbox join joined@ --into both@"],
    )
}

async fn addresses_follow_their_mailboxes(client: &Client) -> anyhow::Result<()> {
    expect(client, &at("b"), "common", &["common"]).await?;
    for new in ["a", "x"] {
        expect(client, &at(new), "alpha", &["alpha"]).await?;
    }
    send(client, "later", &["hr", "right"]).await?;
    expect(client, &at("left"), "common", &["common", "alpha", "later"]).await?;
    expect(client, &at("right"), "common", &["common", "later"]).await?;
    ensure!(client.mailbox(&at("right")).await?.addresses == [at("right")]);
    Ok(())
}

async fn deleted_and_held_mail_is_kept(
    cluster: &ScratchCluster,
    client: &Client,
    list: &Value,
) -> anyhow::Result<()> {
    ensure!(ask::json(cluster, "mailbox show held@example.org")?["litigation_hold"] == true);
    let items = ask::json(cluster, "mail recoverable held@example.org")?;
    ensure!(ask::items(&items).count() == 2, "{items:#}");
    for name in ["paused", "brief", "busy", "idle", "again", "gone"] {
        ensure!(login(client, &at(name)).await?.is_none(), "{name}");
    }
    entry(list, "purge", &at("busy"))?;
    for (name, is_listed) in [("paused", true), ("joined", true), ("quiet", false), ("dull", false)]
    {
        ensure!(entry(list, "unseen-mail", &at(name)).is_ok() == is_listed, "{name}: {list:#}");
    }
    run(cluster, &["mailbox join joined@ --into both@"])?;
    expect(client, &at("both"), "", &["beta"]).await?;
    ensure!(entry(&ask::json(cluster, "site unmerged")?, "unseen-mail", &at("joined")).is_err());
    ask::refused(cluster, "mailbox undelete idle@example.org")?;
    run(
        cluster,
        &["mailbox undelete paused@", "mailbox undelete brief@", "mailbox undelete busy@"],
    )?;
    expect(client, &at("paused"), "common", &["common", "alpha"]).await?;
    expect(client, &at("brief"), "alpha", &["alpha"]).await?;
    expect(client, &at("busy"), "", &["common", "beta"]).await?;
    let again = entry(list, "purged-address", &at("again"))?;
    repeat(cluster, again)?;
    ensure!(login(client, &at("again")).await?.is_none());
    expect(client, field(again, "address")?, "", &["alpha"]).await
}

async fn strangers_are_parked_until_they_are_joined(
    cluster: &ScratchCluster,
    client: &Client,
    list: &Value,
) -> anyhow::Result<()> {
    expect(client, &at("jo"), "common", &["common"]).await?;
    expect(client, &at("twice"), "beta", &["beta"]).await?;
    for name in ["jo", "twice"] {
        let parked = field(entry(list, "address", &at(name))?, "address")?;
        ensure!(parked.ends_with("@parked.holdfast.invalid"), "{parked}");
        expect(client, parked, "", &["alpha"]).await?;
        ensure!(login(client, parked).await?.is_none(), "{parked} can log in");
    }
    for command in ["mailbox create", "mailbox add-address boss@example.org"] {
        ask::refused(cluster, &format!("{command} new@parked.holdfast.invalid"))?;
    }
    let jo = field(entry(list, "address", &at("jo"))?, "mailbox_id")?;
    run(cluster, &[&format!("mailbox add-address {jo} joanna@")])?;
    expect(client, &at("joanna"), "alpha", &["alpha"]).await?;
    let twice = entry(list, "address", &at("twice"))?;
    for stored in [1, 0] {
        ensure!(repeat(cluster, twice)?["stored"] == stored);
    }
    ensure!(client.locate(field(twice, "address")?).await.is_err());
    let team = ask::json(cluster, "forward resolve team@example.org")?;
    ensure!(team["targets"][0] == at("twice"), "{team:#}");
    ensure!(entry(&ask::json(cluster, "site unmerged")?, "address", &at("twice")).is_err());
    expect(client, &at("twice"), "beta", &["beta", "alpha"]).await
}

/// Afterwards, only a plan and an export are left, of which the list cannot tell whether they have been done.
async fn every_printed_command_works(cluster: &mut ScratchCluster) -> anyhow::Result<()> {
    let (list, directory) = (ask::json(cluster, "site unmerged")?, tempfile::tempdir()?);
    ensure!(entry(&list, "address", &at("sole"))?["command"].is_null(), "{list:#}");
    let expected =
        [("address", "desk"), ("quota-storage", "both"), ("owner", "both"), ("purge", "sealed")];
    for (kind, name) in expected {
        field(entry(&list, kind, &at(name))?, "command")?;
    }
    field(entry(&list, "dag-hook", "health-error page-me")?, "command")?;
    let sealed = field(entry(&list, "purge", &at("sealed"))?, "mailbox_id")?;
    ask::refused_with(cluster, &format!("mailbox purge {sealed} --apply"), "--hold false")?;
    let is_export = |entry: &&Value| entry["kind"] == "missing-message";
    for entry in ask::items(&list).filter(|it| it["command"].is_string() && !is_export(it)) {
        paste(cluster, entry, directory.path())?;
    }
    wait::until(Duration::from_secs(30), || {
        let left = ask::json(cluster, "site unmerged")?;
        let mut commands =
            ask::items(&left).filter(|it| !is_export(it)).filter_map(|it| it["command"].as_str());
        wait::expect(commands.all(|it| it.ends_with(" --plan")), || format!("{left:#}"))
    })?;

    // The list is in the order of the random IDs, and the mailbox on hold has only one message.
    let held = &entry(&list, "purged-hold", "")?["mailbox_id"];
    let missing = ask::items(&list).filter(is_export).find(|it| it["mailbox_id"] != *held);
    let missing = missing.context("missing messages")?;
    let node = field(missing, "node")?;
    cluster.stop(node)?;
    paste(cluster, missing, directory.path())?;
    let export = directory.path().join(format!("missing-{}", field(missing, "mailbox_id")?));
    let index = std::fs::read_to_string(export.join("folders.index.json"))?;
    ensure!(index.contains(r#""messages":2"#), "{index}");
    cluster.restart(&[node.to_owned()]).await?;
    expect_whole(cluster)
}
