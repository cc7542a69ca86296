//! `docs/runbooks/ransomware.md`, command by command.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn ransomware() -> anyhow::Result<()> {
    let (old, mail) = filled_dag().await?;
    let backup = Backup::init(&old)?;
    backup.once()?;
    let (ann, bob) = (Contents::read(&mail, ANN).await?, Contents::read(&mail, BOB).await?);
    // The next point is later than everything that the repository has received so far.
    backup.once()?;
    let trusted = latest_point(&backup, &old)?;
    let is_over =
        || Ok(std::time::SystemTime::now() > load::instant(&trusted)? + Duration::from_secs(1));
    ask::eventually("the trusted time is over, also by the file system's clock", CALM, is_over)?;

    // The intruder has an operator's access and the agent's key.
    expunge(&mail, ANN, UidSet::range(1, 5)).await?;
    let ransom_uid = deliver(&mail, "ransom", ANN).await?;
    ask::json(&old, &format!("mailbox delete {BOB}"))?;
    ask::json(&old, &format!("mailbox purge {BOB} --apply"))?;
    backup.once()?;
    backup.dagctl(&format!("backup erase {} --apply", bob.id))?;
    drop(old);

    // A clean machine has only the spare key.
    let new = Scratch::shape("three-node").up().await?;
    let clean = Backup::prepare(&new)?;
    let (repository, key) = (backup.repository(), backup.key());
    clean.dagctl(&format!("backup init {} --key {}", repository.display(), key.display()))?;
    ensure!(clean.dagctl(&format!("backup history {ANN}"))?.lines().count() > 2);
    clean.dagctl(&format!("backup drill --trust-until {trusted} --no-report"))?;

    // An interrupted restore keeps its limit, even if the rerun omits it.
    let damage = Truncation::of(&backup, &bob.id)?;
    let command = format!("dag restore --trust-until {trusted} --first {ANN}");
    let plan = run(&clean, &new, &command)?.expect(10, "would be restored")?;
    ensure!(plan["warnings"].to_string().contains("nothing after --trust-until"), "{plan:#}");
    run(&clean, &new, &format!("{command} --apply"))?.expect(1, BOB)?;
    damage.repair()?;
    let report = restore(&clean, &new, "dag restore")?;
    ensure!(report["restored"] == 1 && listed(&report, "skipped").is_empty(), "{report:#}");

    let mail = client(&new, CALM)?;
    ensure!(deliver(&mail, "new", ANN).await? > ransom_uid);
    ann.expect(&mail, &["new"]).await?;
    bob.expect(&mail, &[]).await?;
    expect_finished(&new, &["DB1", "DB2"])?;
    ensure!(ask::json(&new, "dag deferral")?["deferred"] == true);
    ensure!(ask::json(&new, "dag deferral --end")?["deferred"] == false);

    let fresh = Backup::init(&new)?;
    fresh.once()?;
    ensure!(run(&fresh, &new, "backup drill")?.expect(0, "")?["mailboxes"] == 3);
    Ok(())
}
