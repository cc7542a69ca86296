//! A site that is lost for good, or only seems to be, with a witness and without:
//! `docs/runbooks/database-down.md`.

mod forgotten_copies;
mod forgotten_moves;
mod identity;
mod old_copies;
mod remembered_moves;
mod revocations;

use std::fs::File;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::mail::deliver_one;
use cluster::sites::{ALPHA, ANNA, BETA, expect_whole, fill, make_asynchronous};
use cluster::{BOB, ask, mail, node, wait};
use dag_client::Client;
use dag_client::v1::{SystemFlag, UidSet};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::turned_back::{put_back, snapshot};

const SHAPES: [&str; 2] = ["two-site-witness", "two-site"];

/// Databases are active in alpha, and both sites have the mail "first".
async fn cluster(scratch: Scratch) -> anyhow::Result<ScratchCluster> {
    let cluster = scratch.formed().await?;
    fill(&cluster)?;
    ALPHA.deliver(&cluster, &["first"]).await?;
    expect_whole(&cluster).map(|()| cluster)
}

async fn bring_alpha_back(cluster: &mut ScratchCluster) -> anyhow::Result<Value> {
    cluster.restart(&ALPHA.names()).await?;
    let alpha = BETA.wait_for_return(cluster, ALPHA)?;
    expect_whole(cluster).map(|()| alpha)
}

async fn flag(client: &Client, uid: u32, flag: SystemFlag) -> anyhow::Result<()> {
    let folder_id = client.inbox(ANNA).await?.folder_id;
    let change = mail::adding_flags(folder_id, UidSet::range(uid, uid), flag as u32);
    Ok(client.store_flags(ANNA, change).await.map(drop)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_witness_a_site_takes_over_and_what_it_lacked_comes_back() -> anyhow::Result<()> {
    let mut cluster = cluster(Scratch::shape("two-site")).await?;
    ALPHA.deliver(&cluster, &["changed twice", "deleted in alpha", "deleted in beta"]).await?;
    expect_whole(&cluster)?;
    cluster.kill_all(&BETA.names())?;
    ALPHA.deliver(&cluster, &["only alpha", "sent again"]).await?;
    let client = ALPHA.client(&cluster)?;
    flag(&client, 1, SystemFlag::Seen).await?;
    flag(&client, 2, SystemFlag::Seen).await?;
    mail::expunge(&client, ANNA, UidSet::range(3, 3)).await?;
    cluster.dagctl(["mailbox", "create", BOB, "--db", "DB2"])?;
    deliver_one(&client, "bob", BOB, "\r\nx\r\n").await?;
    cluster.kill_all(&ALPHA.names())?;
    cluster.restart(&BETA.names()).await?;

    for (options, check) in [
        ("", "surely-lost"),
        ("--lost a1", "surely-lost"),
        ("--lost alpha,b2", "lost-is-silent"),
        ("--lost alpha", "loss-acknowledged"),
        ("--lost alpha --apply s1-0123456789abcdef", "plan-token"),
    ] {
        ask::refused_by_check(&cluster, &format!("site activate beta {options}"), check)?;
    }
    ask::refused_by_check(&cluster, "site activate alpha --lost alpha", "site-answers")?;
    ensure!(ask::refused(&cluster, "site activate beta --lost alpah")?.contains("alpha"));
    let (plan, apply) = BETA.plan(&cluster, "--lost alpha")?;
    ensure!(plan["former"].is_string(), "{plan:#}");
    let second = ask::begin(&cluster, &apply)?;
    ask::json(&cluster, &apply)?;
    let second = second.wait_with_output()?;
    ensure!(second.status.success(), "typed twice: {second:?}");
    ensure!(ask::json(&cluster, &apply)?["was_so"] == true);

    BETA.deliver(&cluster, &["sent again"]).await?;
    let client = BETA.client(&cluster)?;
    flag(&client, 2, SystemFlag::Flagged).await?;
    mail::expunge(&client, ANNA, UidSet::range(4, 4)).await?;
    cluster.kill_all(&BETA.names())?;
    cluster.restart(&BETA.names()).await?;
    BETA.expect_inbox(&cluster, &["first", "changed twice", "deleted in alpha", "sent again"])
        .await?;

    let merged = bring_alpha_back(&mut cluster).await?["merged"].clone();
    ensure!(merged["messages"] == 2 && merged["conflicts"][ANNA] == 1, "{merged:#}");
    let inbox = BETA
        .expect_inbox(&cluster, &["first", "changed twice", "sent again", "only alpha"])
        .await?;
    ensure!(inbox[0].system_flags == SystemFlag::Seen as u32, "{inbox:?}");
    ensure!(inbox[1].system_flags == SystemFlag::Flagged as u32, "{inbox:?}");
    ensure!(client.list_all(BOB, &client.inbox(BOB).await?.folder_id).await?.len() == 1);
    ALPHA.activate(&cluster, "")?;
    // Alpha has the control group's majority again.
    cluster.kill_all(&BETA.names())?;
    cluster.dagctl(["dag", "set", "--copy-queue-max", "99"]).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn databases_with_one_copy_in_the_second_site_fail_back() -> anyhow::Result<()> {
    let mut cluster = cluster(Scratch::shape("two-site")).await?;
    cluster.dagctl(["db", "create", "TwoAndOne", "--copies", "a1,a2,b1"])?;
    cluster.dagctl(["db", "create", "OneAndOne", "--copies", "a1,b1"])?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    cluster.kill_all(&ALPHA.names())?;
    BETA.activate(&cluster, "--lost alpha")?;
    cluster.restart(&ALPHA.names()).await?;
    // The failback has to work from the first moment in which the site is called ready.
    let sites = BETA.command(&cluster, "site status")?;
    wait::closely(Duration::from_secs(120), || {
        let alpha = ask::json(&cluster, &sites)?[0].clone();
        wait::expect(alpha["state"] == "ready", || format!("{alpha:#}"))
    })?;
    ALPHA.activate(&cluster, "")?;
    let status = ask::status(&cluster)?;
    for database in ["TwoAndOne", "OneAndOne"] {
        let is_home =
            |node| ask::copy_status(&status, database, node).as_deref() == Some("Mounted");
        ensure!(ALPHA.nodes.into_iter().any(is_home), "{database}: {status:#}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_takes_over_on_its_node_that_is_not_drained() -> anyhow::Result<()> {
    for shape in SHAPES {
        let mut cluster = cluster(Scratch::shape(shape)).await?;
        cluster.dagctl(["node", "drain", "b1"])?;
        cluster.kill_all(&ALPHA.names())?;
        let plan = BETA.activate(&cluster, "--lost alpha")?;
        ensure!(!plan.to_string().contains("undrain"), "{plan:#}");
        BETA.deliver(&cluster, &["second"]).await?;
        BETA.expect_inbox(&cluster, &["first", "second"]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_takes_over_without_its_suspended_copies() -> anyhow::Result<()> {
    for shape in SHAPES {
        let mut cluster = cluster(Scratch::shape(shape)).await?;
        let copies = [("DB1", "b1"), ("DB2", "b2")];
        for (database, node) in copies {
            cluster.dagctl(["copy", "suspend", &format!("{database}@{node}")])?;
            wait::closely(Duration::from_secs(30), || {
                let status = ask::copy_status(&ask::status(&cluster)?, database, node);
                wait::expect(status.as_deref() == Some("Suspended"), || format!("{status:?}"))
            })?;
        }
        cluster.kill_all(&BETA.names())?;
        ALPHA.deliver(&cluster, &["only alpha"]).await?;
        cluster.kill_all(&ALPHA.names())?;
        cluster.restart(&BETA.names()).await?;
        let plan = BETA.activate(&cluster, "--lost alpha")?;
        ensure!(!plan.to_string().contains("copy resume"), "{plan:#}");
        if shape == "two-site" {
            ask::json(&cluster, &BETA.command(&cluster, "dag accept-one-disk")?)?;
        }
        BETA.deliver(&cluster, &["second"]).await?;
        // Neither does a suspended copy keep its own site from rejoining.
        ask::json(&cluster, &BETA.command(&cluster, "copy suspend DB1@a1")?)?;
        cluster.restart(&ALPHA.names()).await?;
        BETA.wait_until(&cluster, ALPHA, "ready")?;
        if shape == "two-site-witness" {
            // The witness stands in for b2, so that b1 does not acknowledge mail alone.
            wait::closely(Duration::from_secs(30), || {
                let status = ask::status(&cluster)?;
                wait::expect(ask::voters(&status, "DB2") == 2, || format!("{status:#}"))
            })?;
        }
        BETA.deliver(&cluster, &["third"]).await?;
        for (database, node) in copies.into_iter().chain([("DB1", "a1")]) {
            cluster.dagctl(["copy", "resume", &format!("{database}@{node}")])?;
        }
        BETA.wait_for_return(&cluster, ALPHA)?;
        expect_whole(&cluster)?;
        let client = BETA.client(&cluster)?;
        let inbox = client.list_all(ANNA, &client.inbox(ANNA).await?.folder_id).await?;
        ensure!(inbox.len() == 4, "{inbox:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_of_active_databases_keeps_none_from_being_recovered() -> anyhow::Result<()> {
    let mut cluster = cluster(Scratch::shape("two-site-witness")).await?;
    cluster.dagctl(["db", "create", "DB3", "DB4"])?;
    expect_whole(&cluster)?;
    for node in BETA.nodes {
        cluster.dagctl(["node", "limit", node, "--maximum-active", "2"])?;
    }
    cluster.kill_all(&ALPHA.names())?;
    BETA.activate(&cluster, "")?;
    BETA.expect_inbox(&cluster, &["first"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_activation_that_needs_a_drained_node_undrains_it() -> anyhow::Result<()> {
    const UNDRAIN: &str = "run `dagctl node undrain b1";
    let mut cluster = cluster(Scratch::shape("two-site-witness")).await?;
    cluster.dagctl(["node", "drain", "b1"])?;
    cluster.dagctl(["node", "drain", "b2"])?;
    cluster.kill_all(&ALPHA.names())?;
    let (plan, apply) = BETA.plan(&cluster, "")?;
    ensure!(plan.to_string().contains(UNDRAIN), "{plan:#}");
    ask::json(&cluster, &apply)?;
    BETA.expect_inbox(&cluster, &["first"]).await.map(drop)
}

/// Neither of the new machines can be admitted by the other, and nobody needs that.
#[tokio::test(flavor = "multi_thread")]
async fn a_site_that_burnt_is_built_anew_on_empty_machines() -> anyhow::Result<()> {
    for shape in SHAPES {
        let mut cluster = cluster(Scratch::shape(shape)).await?;
        cluster.kill_all(&ALPHA.names())?;
        ALPHA.nodes.iter().try_for_each(|node| node::wipe(&cluster, node))?;
        cluster.restart(&ALPHA.names()).await?;
        BETA.activate(&cluster, "--lost alpha")?;
        for node in ALPHA.nodes {
            cluster.dagctl(["node", "replace", node, "--timeout", "120"])?;
        }
        BETA.wait_for_return(&cluster, ALPHA)?;
        expect_whole(&cluster)?;
    }
    Ok(())
}

/// Its processes live, and know nothing of what was decided when they go on.
#[tokio::test(flavor = "multi_thread")]
async fn a_site_that_was_only_frozen_follows_when_it_wakes() -> anyhow::Result<()> {
    let cluster = cluster(Scratch::shape("two-site-witness")).await?;
    ALPHA.nodes.iter().try_for_each(|node| cluster.pause(node))?;
    BETA.activate(&cluster, "")?;
    ALPHA.nodes.iter().try_for_each(|node| cluster.resume(node))?;
    let served_there = |status: &Value| {
        ["DB1", "DB2"]
            .iter()
            .any(|name| ask::active_in(status, name).is_some_and(|active| active.starts_with('a')))
    };
    ask::watch_never(&cluster, "served in alpha", Duration::from_secs(5), served_there)?;
    BETA.wait_for_return(&cluster, ALPHA)?;
    expect_whole(&cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_is_lost_while_databases_move_home() -> anyhow::Result<()> {
    let mut cluster = cluster(Scratch::shape("two-site-witness")).await?;
    cluster.dagctl(["db", "create", "DB3", "DB4", "DB5", "DB6", "DB7", "DB8"])?;
    expect_whole(&cluster)?;
    BETA.activate(&cluster, "")?;
    let mut home = ask::begin(&cluster, "site activate alpha")?;
    let is_home =
        |status: &Value| ask::active_in(status, "DB1").is_some_and(|it| it.starts_with('a'));
    ask::wait_for(&cluster, "DB1 is home", Duration::from_secs(60), is_home)?;
    cluster.kill_all(&ALPHA.names())?;
    BETA.activate(&cluster, "--lost alpha")?;
    home.wait()?;
    BETA.deliver(&cluster, &["second"]).await?;
    bring_alpha_back(&mut cluster).await?;
    BETA.expect_inbox(&cluster, &["first", "second"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_of_each_site_goes_on() -> anyhow::Result<()> {
    let mut cluster = cluster(Scratch::shape("two-site")).await?;
    let lost = ["a2", "b1"].map(str::to_owned);
    cluster.kill_all(&lost)?;
    ALPHA.activate(&cluster, "--lost a2,b1")?;
    ALPHA.deliver(&cluster, &["second"]).await?;
    cluster.restart(&lost).await?;
    expect_whole(&cluster)?;
    BETA.expect_inbox(&cluster, &["first", "second"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_fails_over_by_itself_where_that_is_set() -> anyhow::Result<()> {
    let mut cluster = cluster(Scratch::shape("two-site-witness")).await?;
    make_asynchronous(&cluster)?;
    cluster.dagctl(["dag", "set", "--site-failover", "10"])?;
    cluster.kill_all(&ALPHA.names())?;
    BETA.deliver(&cluster, &["second"]).await?;
    ensure!(cluster.dagctl(["events", "--last", "200"])?.contains("site-failover: unreachable"));
    bring_alpha_back(&mut cluster).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_that_has_run_alone_is_not_failed_over_without_an_operator() -> anyhow::Result<()> {
    let mut cluster = cluster(Scratch::shape("two-site-witness")).await?;
    let runs_alone = |status: &Value| status.to_string().contains("RUNS_ALONE");
    BETA.nodes.iter().try_for_each(|node| cluster.pause(node))?;
    ALPHA.deliver(&cluster, &["second"]).await?;
    ask::wait_for(&cluster, "the finding", Duration::from_secs(30), runs_alone)?;
    BETA.nodes.iter().try_for_each(|node| cluster.resume(node))?;
    expect_whole(&cluster)?;

    cluster.kill_all(&BETA.names())?;
    ALPHA.deliver(&cluster, &["only alpha"]).await?;
    cluster.kill_all(&ALPHA.names())?;
    cluster.restart(&BETA.names()).await?;
    let serves =
        |status: &Value| ask::active_in(status, "DB1").is_some_and(|it| it.starts_with('b'));
    ask::watch_never(&cluster, "beta serves", Duration::from_secs(25), serves)?;
    let plan = BETA.activate(&cluster, "--lost alpha")?;
    let mut databases = plan["databases"].as_array().into_iter().flatten();
    ensure!(databases.any(|it| it["database"] == "DB1" && it["missing"] != "NOTHING"), "{plan:#}");
    bring_alpha_back(&mut cluster).await?;
    BETA.expect_inbox(&cluster, &["first", "second", "only alpha"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_copy_that_is_closed_late_is_not_sent_anew() -> anyhow::Result<()> {
    let mut cluster = cluster(Scratch::shape("two-site-witness")).await?;
    cluster.kill_all(&ALPHA.names())?;
    BETA.activate(&cluster, "")?;
    let copies = cluster.node("a1")?.folder.join("copies/16");
    let find = |prefix: &str| {
        let mut entries = std::fs::read_dir(&copies).ok()?.flatten();
        entries.find(|it| it.file_name().to_string_lossy().starts_with(prefix))
    };
    let lock = File::open(find("gen-").context("the old copy")?.path().join("LOCK"))?;
    lock.lock()?;
    cluster.restart(&ALPHA.names()).await?;
    ask::wait_for(&cluster, "a seed", Duration::from_secs(60), |_| find("seed-").is_some())?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    drop(lock);
    BETA.wait_for_return(&cluster, ALPHA)?;
    let all = ask::json(&cluster, "ops list")?;
    let seed =
        all.as_array().into_iter().flatten().find(|it| it["object"] == "database 16 on node 1");
    let shown =
        ask::json(&cluster, &format!("ops show {}", seed.context("its seed")?["operation"]))?;
    ensure!(shown.to_string().contains("by delta"), "{shown:#}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn disks_of_before_a_takeover_close_no_gate_and_are_replaced() -> anyhow::Result<()> {
    let mut cluster = cluster(Scratch::shape("two-site")).await?;
    let kept = [snapshot(&cluster, "a1")?, snapshot(&cluster, "a2")?];
    cluster.kill_all(&ALPHA.names())?;
    BETA.activate(&cluster, "--lost alpha")?;
    bring_alpha_back(&mut cluster).await?;
    BETA.deliver(&cluster, &["second"]).await?;
    cluster.kill_all(&ALPHA.names())?;
    ALPHA.nodes.iter().zip(&kept).try_for_each(|(node, kept)| put_back(&cluster, node, kept))?;
    cluster.restart(&ALPHA.names()).await?;
    let left_beta =
        |status: &Value| !ask::active_in(status, "DB1").is_some_and(|it| it.starts_with('b'));
    ask::watch_never(&cluster, "beta stops", Duration::from_secs(10), left_beta)?;
    // A disk of before its node's last start is refused, and its node says so.
    let admin = cluster.node("a1")?.admin.to_string();
    let status = cluster.try_dagctl(["status", "--nodes", &admin])?;
    let shown = String::from_utf8_lossy(&status.stdout);
    ensure!(shown.contains("turned back") || shown.contains("rolled back"), "{status:?}");
    cluster.kill_all(&ALPHA.names())?;
    BETA.activate(&cluster, "")?;
    ALPHA.nodes.iter().try_for_each(|node| node::wipe(&cluster, node))?;
    cluster.restart(&ALPHA.names()).await?;
    for node in ALPHA.nodes {
        cluster.dagctl(["node", "replace", node, "--timeout", "120"])?;
    }
    BETA.wait_for_return(&cluster, ALPHA)?;
    expect_whole(&cluster)?;
    ALPHA.expect_inbox(&cluster, &["first", "second"]).await.map(drop)
}
