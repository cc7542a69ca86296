//! Alpha changes the copies of databases that only it has while beta is down, and is then lost. Without a witness,
//! beta's control log knows of none of these changes.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::sites::BETA;
use cluster::trial::client;
use cluster::{ask, node, wait};
use testkit::scratch::Scratch;

use super::forgotten_moves::{deliver, expect_messages, wait_until_discarded};
use crate::store::sent::insist;

const PATIENCE: Duration = Duration::from_secs(120);
/// Each database with its copies, and the address of its mailbox.
const DATABASES: [(&str, &str, &str); 2] =
    [("MOVED", "a1", "moved@example.org"), ("RESEEDED", "a1,a2,a3", "reseeded@example.org")];

#[tokio::test(flavor = "multi_thread")]
async fn mail_that_only_forgotten_copies_have_is_merged_after_a_reform() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("two-site").formed().await?;
    let address = node::start_new(&mut cluster, "a1", "a3", 5).await?;
    ask::json(&cluster, &format!("node join a3 --address {address} --site alpha --timeout 120"))?;
    let alpha = ["a1", "a2", "a3"].map(str::to_owned);
    let mail = client(&cluster, PATIENCE)?;
    cluster.dagctl(["db", "create", "DB1"])?;
    for (database, copies, address) in DATABASES {
        cluster.dagctl(["db", "create", database, "--copies", copies, "--skip", "both-sites"])?;
        insist(&cluster, &format!("mailbox create {address} --db {database}"))?;
        deliver(&mail, address, 1).await?;
    }
    ask::expect_equal(&cluster, "directory", 5)?;

    cluster.kill_all(&BETA.names())?;
    for command in [
        "copy add MOVED@a2 --follow",
        "copy add MOVED@a3 --follow",
        "db move MOVED --to a2 --skip move-block-time",
        "copy remove MOVED@a1 --skip both-sites",
        "db move RESEEDED --to a1 --skip move-block-time",
        "copy reseed RESEEDED@a3 --follow",
        "copy reseed RESEEDED@a2 --follow",
        "db move RESEEDED --to a2 --skip move-block-time",
        "copy reseed RESEEDED@a1 --follow",
    ] {
        wait::for_success(PATIENCE, || cluster.dagctl(command.split_whitespace()))?;
    }
    for (node, databases) in [("a1", 2), ("a2", 1), ("a3", 1)] {
        wait_until_discarded(&cluster, node, databases)?;
    }
    for (.., address) in DATABASES {
        deliver(&mail, address, 2).await?;
    }
    cluster.kill_all(&alpha)?;
    cluster.restart(&BETA.names()).await?;
    // The exit code reports that beta has no copy of these databases.
    let (_, apply) = BETA.plan(&cluster, "--lost alpha")?;
    ensure!(cluster.try_dagctl(apply.split_whitespace())?.status.code() == Some(4));

    cluster.restart(&alpha).await?;
    wait::for_success(PATIENCE, || ask::expect_equal(&cluster, "directory", 5))?;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let sites = ask::json(&cluster, &BETA.command(&cluster, "site status")?)?;
    let is_pending = sites[0]["merged"]["pending"].as_array().is_some_and(|it| !it.is_empty());
    ensure!(is_pending, "alpha's merge has ended without its forgotten copies: {sites:#}");
    for (database, _, address) in DATABASES {
        let reform = format!("db reform {database}");
        wait::for_success(PATIENCE, || {
            let plan = ask::plan(&cluster, &reform)?;
            let token = plan["token"].as_str().context("a token")?;
            ask::json(&cluster, &format!("{reform} --apply {token}"))
        })?;
        deliver(&mail, address, 3).await?;
        expect_messages(&mail, address, &[1, 2, 3]).await?;
    }
    Ok(())
}
