//! Alpha creates databases while beta's nodes are away, and is then lost. Their copies have received nothing.

use cluster::sites::{ALPHA, BETA};
use cluster::wait;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn they_prevent_neither_a_reform_nor_a_restore_nor_a_removal() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("two-site-witness").formed().await?;
    let insist = |cluster: &ScratchCluster, command: &str| {
        wait::for_success(CALM, || cluster.dagctl(command.split_whitespace()))
    };
    insist(&cluster, "db create DB1")?;
    insist(&cluster, "db set DB1 --survive site")?;
    ask::wait_for(&cluster, "every copy votes", CALM, |it| ask::voters(it, "directory") == 4)?;
    ask::wait_healthy(&cluster, CALM)?;
    let (backup, mail) = (Backup::init(&cluster)?, client(&cluster, CALM)?);

    cluster.kill_all(&["b2".into()])?;
    cluster.dagctl(["db", "create", "HALF"])?;
    insist(&cluster, &format!("mailbox create {BOB} --db HALF"))?;
    deliver(&mail, "replicated", BOB).await?;
    ask::wait_for(&cluster, "b1 has the message", CALM, |status| {
        let applied = |node| &ask::copy(status, "HALF", node)["applied_index"];
        applied("b1").as_u64() > Some(1) && ["a1", "a2"].map(applied) == [applied("b1"); 2]
    })?;
    cluster.kill_all(&["b1".into()])?;
    cluster.dagctl(["db", "create", "SAVED", "UNUSED"])?;
    insist(&cluster, &format!("mailbox create {ANN} --db SAVED"))?;
    deliver(&mail, "saved", ANN).await?;
    let ann = Contents::read(&mail, ANN).await?;
    backup.once()?;
    cluster.kill_all(&ALPHA.names())?;
    cluster.restart(&BETA.names()).await?;
    ask::wait_for(&cluster, "the blank copies run", CALM, |status| {
        let runs = |node| ask::copy(status, "SAVED", node)["status"] == "DisconnectedAndHealthy";
        BETA.nodes.into_iter().all(runs)
    })?;
    ask::wait_for(&cluster, "they do not count", CALM, |status| {
        status.to_string().contains("it has no usable copy of SAVED")
    })?;

    // The exit code reports that beta has no copy of two databases.
    let (_, apply) = BETA.plan(&cluster, "--lost alpha")?;
    ask::exits_with(&cluster, &apply, 4, "SAVED")?;
    let mail = BETA.client(&cluster)?;
    let bob = Contents::read(&mail, BOB).await?;
    ensure!(bob.folders["INBOX"].1.len() == 1, "{bob:#?}");
    ensure!(ask::status(&cluster)?.to_string().contains("restore the backup"));
    ask::exits_with(&cluster, "db remove SAVED --timeout 60", 4, "recover or restore it first")?;
    restore(&backup, &cluster, "db restore SAVED --from-backup --to DB1")?;
    ann.expect(&mail, &[]).await?;
    insist(&cluster, "db remove SAVED")?;
    insist(&cluster, "db remove UNUSED")?;

    cluster.restart(&ALPHA.names()).await?;
    BETA.wait_for_return(&cluster, ALPHA)?;
    let sites = ask::json(&cluster, "site status")?;
    let unreadable = ask::items(&sites).flat_map(|it| ask::items(&it["merged"]["unreadable"]));
    ensure!(unreadable.count() == 0, "{sites:#}");
    ask::expect_equal(&cluster, "HALF", 4)?;
    ann.expect(&mail, &[]).await?;
    bob.expect(&mail, &[]).await
}
