//! A database or single mailboxes are restored into a DAG that is in service.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn the_mailboxes_of_a_lost_database_are_restored_into_another() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    ask::json(&cluster, "db create DB1 --copies n3")?;
    ask::json(&cluster, "db create DB2")?;
    ask::json(&cluster, &format!("mailbox create {ANN} {BOB} {CAT} --db DB1"))?;
    let mail = client(&cluster, CALM)?;
    fill(&mail, &[ANN, BOB, CAT]).await?;
    ask::json(&cluster, &format!("user add {ANN} --generate"))?;
    let backup = Backup::init(&cluster)?;
    backup.once()?;
    let (ann, cat) = (Contents::read(&mail, ANN).await?, Contents::read(&mail, CAT).await?);
    let command = "db restore DB1 --from-backup --to DB2";
    run(&backup, &cluster, &format!("{command} --apply"))?.expect(4, "database-lost")?;
    run(&backup, &cluster, "db restore DB7 --from-backup --to DB2")?.expect(1, "DB7")?;
    run(&backup, &cluster, "db restore DB1 --from-backup")?.expect(2, "--to")?;

    // The directory is newer than the backup, and has the last word.
    crate::operations::users::run(
        &cluster,
        &format!("user passwd {ANN}"),
        "after the point\n",
        0,
        "",
    )?;
    ask::json(&cluster, "dag set --quota 1GB")?;
    ask::json(&cluster, "mailbox create dan@example.org --db DB1")?;
    ask::json(&cluster, &format!("mailbox delete {CAT}"))?;
    ask::json(&cluster, &format!("mailbox move {BOB} --to DB2"))?;
    deliver(&mail, "moved", BOB).await?;
    let bob = Contents::read(&mail, BOB).await?;
    let lost_uid = deliver(&mail, "lost", ANN).await?;
    cluster.kill("n3")?;
    let is_possible = || Ok(run(&backup, &cluster, command)?.code == Some(10));
    ask::eventually("the nodes have noticed the loss", CALM, is_possible)?;

    ask::refused(&cluster, "db remove DB1 --timeout 2")?;
    let damage = Truncation::of(&backup, &ann.id)?;
    let report = run(&backup, &cluster, &format!("{command} --apply"))?.expect(1, ANN)?;
    ensure!(listed(&report, "empty") == ["dan@example.org"], "{report:#}");
    ensure!(report["warnings"].to_string().contains("on n3 are unreachable"), "{report:#}");
    deliver(&mail, "held", ANN).await?;
    damage.repair()?;
    let report = restore(&backup, &cluster, command)?;
    ensure!(report["restored"] == 1 && report["held_messages"] == 1, "{report:#}");
    run(&backup, &cluster, &format!("{command} --apply"))?.expect(0, "")?;

    ask::json(&cluster, "db remove DB1")?;
    cluster.restart(&["n3".to_owned()]).await?;
    ensure!(deliver(&mail, "new", ANN).await? > lost_uid);
    deliver(&mail, "new", "dan@example.org").await?;
    let settings = mail.mailbox("dan@example.org").await?.settings.unwrap_or_default();
    ensure!(settings.quota_bytes == 1_000_000_000, "{settings:?}");
    ann.expect(&mail, &["held", "new"]).await?;
    ensure!(crate::operations::users::admits(&mail, ANN, "after the point").await?);
    bob.expect(&mail, &[]).await?;
    ask::json(&cluster, &format!("mailbox undelete {CAT}"))?;
    cat.expect(&mail, &[]).await?;
    expect_finished(&cluster, &["DB2"])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purged_mailbox_is_restored_unless_it_was_erased_or_its_address_is_taken()
-> anyhow::Result<()> {
    let (cluster, mail) = filled_dag().await?;
    let backup = Backup::init(&cluster)?;
    backup.once()?;
    let at = latest_point(&backup, &cluster)?;
    let command = |address: &str| format!("mailbox restore {address} --from-backup --at {at}");
    let (ann, bob) = (Contents::read(&mail, ANN).await?, Contents::read(&mail, BOB).await?);
    let cat = mail.mailbox(CAT).await?.mailbox_id;
    run(&backup, &cluster, &format!("{} --apply", command(ANN)))?.expect(4, "mailbox-absent")?;
    let later_uid = deliver(&mail, "later", ANN).await?;
    backup.once()?;
    for address in [ANN, BOB, CAT] {
        ask::json(&cluster, &format!("mailbox delete {address}"))?;
        ask::json(&cluster, &format!("mailbox purge {address} --apply"))?;
    }
    backup.once()?;
    run(&backup, &cluster, &format!("mailbox restore {ANN}"))?.expect(1, "backup history")?;

    restore(&backup, &cluster, &format!("{} --to DB2", command("ANN@example.org")))?;
    run(&backup, &cluster, &format!("{} --apply", command(ANN)))?.expect(0, "")?;
    let mail = client(&cluster, CALM)?;
    ensure!(deliver(&mail, "new", ANN).await? > later_uid);
    ann.expect(&mail, &["new"]).await?;

    ask::json(&cluster, &format!("mailbox create {BOB}"))?;
    run(&backup, &cluster, &format!("{} --apply", command(BOB)))?.expect(4, "address-free")?;
    backup.dagctl(&format!("backup erase {cat} --apply"))?;
    run(&backup, &cluster, &format!("{} --apply", command(CAT)))?.expect(1, "MAILBOX_ERASED")?;

    // A restore of the database brings back what was purged from it.
    ask::json(&cluster, &format!("mailbox add-address {BOB} robert@example.org"))?;
    ask::json(&cluster, &format!("mailbox remove-address robert@example.org {BOB}"))?;
    let report =
        restore(&backup, &cluster, &format!("db restore DB2 --from-backup --at {at} --to DB2"))?;
    ensure!(report["restored"] == 1 && report["skipped"][0]["mailbox_id"] == cat, "{report:#}");
    ensure!(!report.to_string().contains(CAT), "an erased address is shown: {report:#}");
    bob.expect(&client(&cluster, CALM)?, &[]).await?;
    expect_finished(&cluster, &["DB1", "DB2"])
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_dag_keeps_its_placement_and_gets_later_holds_and_the_grants() -> anyhow::Result<()>
{
    use cluster::secured::Secured;

    let old = Secured::up(Scratch::shape("single-node")).await?;
    old.grant("vera=viewer")?;
    ask::json(&old, "access block thief --skip name-known")?;
    let backup = Backup::init(&old)?;
    backup.once()?;
    let (at, access) = (latest_point(&backup, &old)?, ask::json(&old, "access list")?);
    ask::json(&old, &format!("mailbox set-quota {ANN} --hold true"))?;
    backup.once()?;
    drop(old);

    let new = Scratch::shape("three-node").tls().formed().await?;
    ask::json(&new, "db create DB1 --copies n2,n3")?;
    let plan = run(&backup, &new, "dag restore")?.expect(10, "")?;
    ensure!(plan["warnings"].to_string().contains("--with-grants"), "{plan:#}");
    restore(&backup, &new, &format!("dag restore --at {at} --with-grants"))?;
    ensure!(ask::json(&new, "access list")? == access);
    ensure!(ask::json(&new, &format!("mailbox show {ANN}"))?["litigation_hold"] == true);
    ensure!(ask::json(&new, "db list")?[0]["copies"] == serde_json::json!(["n2", "n3"]));
    expect_finished(&new, &["DB1"])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_was_restored_elsewhere_acknowledges_nothing_and_keeps_its_newer_mail()
-> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    ask::json(&cluster, "db create DB1 --copies n3")?;
    ask::json(&cluster, "db create DB2")?;
    ask::json(&cluster, &format!("mailbox create {ANN} --db DB1"))?;
    // This client goes on believing that the mailbox is in DB1.
    let stale = client(&cluster, CALM)?;
    deliver(&stale, "saved", ANN).await?;
    let backup = Backup::init(&cluster)?;
    backup.once()?;
    deliver(&stale, "newer", ANN).await?;
    let folder_id = stale.inbox(ANN).await?.folder_id;
    cluster.kill("n3")?;
    let command = "db restore DB1 --from-backup --to DB2";
    let is_possible = || Ok(run(&backup, &cluster, command)?.code == Some(10));
    ask::eventually("the nodes have noticed the loss", CALM, is_possible)?;
    restore(&backup, &cluster, command)?;

    cluster.restart(&["n3".to_owned()]).await?;
    for number in 0..6 {
        let (folder_id, content) = (folder_id.clone(), mixed(number).into());
        stale.append(ANN, Append { folder_id, content, ..Append::default() }).await?;
    }
    let mail = client(&cluster, CALM)?;
    ensure!(mail.inbox(ANN).await?.exists == 7, "an acknowledged message went to DB1");
    ask::refused_by_check(&cluster, "db reform DB1", "not-fenced")?;

    ask::wait_for(&cluster, "the copy is saved", CALM, |it| {
        ask::has_warning(it, "MAIL_TO_RESTORE")
    })?;
    ask::json(&cluster, "db remove DB1")?;
    let listed = ask::json(&cluster, "snapshot list DB1")?;
    let snapshot = listed["snapshots"][0]["snapshot_id"].as_str().context("a snapshot")?;
    let restored = ask::json(&cluster, &format!("mail restore {ANN} --from-snapshot {snapshot}"))?;
    ensure!(restored["restored"] == 1 && mail.inbox(ANN).await?.exists == 8, "{restored:#}");
    ask::json(&cluster, &format!("snapshot delete {snapshot} --skip snapshot-protected"))?;
    ask::wait_for(&cluster, "nothing is left", CALM, |it| {
        !ask::has_warning(it, "MAIL_TO_RESTORE")
    })?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_and_the_plans_prefer_a_current_backup_to_an_older_snapshot()
-> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    ask::json(&cluster, "db create DB1")?;
    ask::json(&cluster, "db create DB2")?;
    ask::json(&cluster, &format!("mailbox create {ANN} --db DB1"))?;
    let mail = client(&cluster, CALM)?;
    deliver(&mail, "first", ANN).await?;
    let snapshot = ask::json(&cluster, "snapshot create DB1")?;
    let snapshot = snapshot["snapshot_id"].as_str().context("a snapshot has an id")?;
    deliver(&mail, "second", ANN).await?;
    let backup = Backup::init(&cluster)?;
    backup.once()?;
    crate::store::mailboxes::delete_old_logs(&mut cluster).await?;

    let is_advised = |it: &Value| it["verdict"]["command"] == "dagctl recover --plan";
    ask::wait_for(&cluster, "the advice to recover", CALM, is_advised)?;
    let plan = cluster::wait::for_success(CALM, || ask::plan(&cluster, "recover"))?;
    let line = ask::items(&plan["databases"]).find(|it| it["database"] == "DB1").context("DB1")?;
    ensure!(line["source"] == "backup", "{plan:#}");
    let command = "db restore DB1 --from-backup --to DB2";
    for to in ["", "--to DB2"] {
        let worse = format!("db restore DB1 --from-snapshot {snapshot} {to}");
        ask::expect_plan(&cluster, &worse, &["To lose less of DB1", command])?;
    }
    // The same token resumes the recovery on a machine that has the key.
    let apply = format!("recover --apply {}", plan["token"].as_str().context("a token")?);
    ask::refused_with(&cluster, &apply, "Cannot restore DB1 from the backup here")?;
    run(&backup, &cluster, &apply)?.expect(0, "")?;
    ensure!(client(&cluster, CALM)?.inbox(ANN).await?.exists == 2);
    let is_left = |it: &Value| {
        let command = it["verdict"]["command"].as_str().unwrap_or_default();
        it["verdict"]["state"] == "at_risk" && command.starts_with("dagctl db remove DB1")
    };
    ask::wait_for(&cluster, "the advice to remove DB1", CALM, is_left)?;
    // A copy that had flushed nothing is unreadable without its log.
    ask::json(&cluster, "db remove DB1 --skip copies-readable").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_salvage_that_has_the_newest_mail_is_preferred_to_a_current_backup() -> anyhow::Result<()>
{
    let mut cluster = Scratch::shape("single-node").formed().await?;
    ask::json(&cluster, "db create DB1")?;
    ask::json(&cluster, &format!("mailbox create {ANN} --db DB1"))?;
    deliver(&client(&cluster, CALM)?, "saved", ANN).await?;
    Backup::init(&cluster)?.once()?;
    deliver(&client(&cluster, CALM)?, "unsaved", ANN).await?;
    let folder = cluster::node::copies_of(&cluster, "n1", "DB1")?;
    cluster.stop("n1")?;
    cluster::damage::flip_each(&folder, ".sst")?;
    cluster.restart(&cluster.names()).await?;

    let plan = cluster::wait::for_success(CALM, || ask::plan(&cluster, "db salvage DB1"))?;
    ensure!(ask::items(&plan["better_sources"]).count() == 0, "{plan:#}");
    crate::store::salvage::recover_by_salvage(&cluster)?;
    ensure!(client(&cluster, CALM)?.inbox(ANN).await?.exists == 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_newer_mail_of_a_damaged_copy_outlives_a_restore_elsewhere() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("single-node").formed().await?;
    ask::json(&cluster, "db create DB1 DB2")?;
    ask::json(&cluster, &format!("mailbox create {ANN} --db DB1"))?;
    deliver(&client(&cluster, CALM)?, "saved", ANN).await?;
    let backup = Backup::init(&cluster)?;
    backup.once()?;
    deliver(&client(&cluster, CALM)?, "unsaved", ANN).await?;
    let folder = cluster::node::copies_of(&cluster, "n1", "DB1")?;
    cluster.stop("n1")?;
    cluster::damage::flip_each(&folder, ".sst")?;
    cluster.restart(&cluster.names()).await?;
    let command = "db restore DB1 --from-backup --to DB2";
    let is_possible = || Ok(run(&backup, &cluster, command)?.code == Some(10));
    ask::eventually("the copy has failed", CALM, is_possible)?;
    restore(&backup, &cluster, command)?;

    let is_saved = |it: &Value| ask::has_warning(it, "MAIL_TO_RESTORE");
    ask::wait_for(&cluster, "the copy is saved", CALM, is_saved)?;
    ask::json(&cluster, "db remove DB1")?;
    let listed = ask::json(&cluster, "snapshot list DB1")?;
    let snapshot = listed["snapshots"][0]["snapshot_id"].as_str().context("a snapshot")?;
    ask::json(&cluster, &format!("mail restore {ANN} --from-snapshot {snapshot}"))?;
    ensure!(client(&cluster, CALM)?.inbox(ANN).await?.exists == 2);
    Ok(())
}
