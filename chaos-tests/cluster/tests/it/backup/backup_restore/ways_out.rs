//! Restores from a repository that is partly unreadable or read-only, abandoned restores, and other repositories.

use cluster::damage::{files_below, flip_bit};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_read_only_repository_with_a_bad_body_is_restored_repaired_and_continued()
-> anyhow::Result<()> {
    let (old, mail) = filled_dag().await?;
    let large = format!("Subject: large\r\n\r\n{}", dense_lines(1, 2 << 20));
    let uid = deliver_one(&mail, "large", ANN, large).await?.result.uid;
    let backup = Backup::init(&old)?;
    backup.once()?;
    let (ann, bob) = (Contents::read(&mail, ANN).await?, Contents::read(&mail, BOB).await?);
    drop(old);
    // The large message takes up nearly all of the base.
    let id: MailboxId = ann.id.parse()?;
    let base = files_below(&backup.repository().join("bases").join(id.to_string()))?.remove(0);
    let middle = fs::metadata(&base)?.len() / 2;
    flip_bit(&base, middle)?;
    // No user can write through a file in this place, not even root.
    let incoming = backup.repository().join(".incoming");
    fs::remove_dir_all(&incoming)?;
    fs::write(&incoming, "")?;
    let marks = backup.folder().join("marks");
    let with_marks = |command: &str| format!("{command} --marks {}", marks.display());

    let second = Scratch::shape("single-node").up().await?;
    run(&backup, &second, "dag restore --apply --timeout 5")?.expect(1, "--marks DIR")?;
    run(&backup, &second, &with_marks("dag restore"))?.expect(1, "RESTORE_MARKS_INVALID")?;
    fs::create_dir(&marks)?;
    let damage = Truncation::of(&backup, &bob.id)?;
    let report = run(&backup, &second, &with_marks("dag restore --apply"))?.expect(1, BOB)?;
    ensure!(listed(&report, "damaged_messages") == [ANN], "{report:#}");
    run(&backup, &second, "dag restore --apply")?.expect(4, "dag-empty")?;
    damage.repair()?;
    ensure!(restore(&backup, &second, &with_marks("dag restore"))?["resumed"] == true);
    let unsaved_uid = deliver(&client(&second, CALM)?, "unsaved", BOB).await?;
    drop(second);

    let third = Scratch::shape("single-node").up().await?;
    let place = format!("folder INBOX, UID {uid}: The object bases/");
    let report = run(&backup, &third, &with_marks("dag restore --apply"))?.expect(1, &place)?;
    ensure!(report["restored"] == 3 && listed(&report, "empty").is_empty(), "{report:#}");
    let mail = client(&third, CALM)?;
    ensure!(deliver(&mail, "new", BOB).await? > unsaved_uid, "a UID is used again");
    flip_bit(&base, middle)?;
    let repaired = run(&backup, &third, "mail repair --from-backup")?.expect(0, "")?;
    ensure!(repaired["messages"][0]["state"] == "REPAIRED", "{repaired:#}");
    ann.expect(&mail, &[]).await?;

    fs::remove_file(&incoming)?;
    backup.connect(&third)?;
    ensure!(backup.try_once()?.code != 0, "the repository does not know this DAG");
    run(&backup, &third, &with_marks("backup connect --apply"))?.expect(0, "")?;
    backup.once()?;
    run(&backup, &third, "backup abandon")?.expect(1, "No restore is unfinished").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_restore_frees_the_repository_and_a_second_one_continues() -> anyhow::Result<()>
{
    const DAN: &str = "dan@example.org";
    let (old, mail) = filled_dag().await?;
    let (first, second) = (Backup::init(&old)?, Backup::init(&old)?);
    let (bob, cat) = (Contents::read(&mail, BOB).await?, mail.mailbox(CAT).await?.mailbox_id);
    first.once()?;
    cluster::mail::purge(&old, CAT)?;
    first.once()?;
    ask::json(&old, &format!("mailbox create {DAN} --db DB1"))?;
    for address in [ANN, DAN] {
        ask::json(&old, &format!("mailbox set-quota {address} --hold true"))?;
    }
    second.once()?;
    drop(old);

    let new = Scratch::shape("single-node").up().await?;
    let damage = Truncation::of(&first, &bob.id)?;
    run(&first, &new, "dag restore --apply")?.expect(1, BOB)?;
    damage.repair()?;
    run(&second, &new, "backup connect --apply")?.expect(4, "restore-finished")?;
    let erase = format!("backup erase {cat}");
    run(&first, &new, &erase)?.expect(4, "backup abandon")?;
    run(&first, &new, "backup abandon")?.expect(10, "--apply")?;
    run(&first, &new, "backup abandon --apply")?.expect(0, "")?;
    run(&first, &new, &erase)?.expect(10, "--apply")?;
    // Its nodes still exist, and are not taken for a finished DAG.
    ensure!(restore(&first, &new, "dag restore")?["restored"] == 1);

    let plan = run(&second, &new, "backup connect --apply")?.expect(4, "no-mailbox-left")?;
    ensure!(listed(&plan, "left_behind") == [DAN], "{plan:#}");
    let skipping = "backup connect --apply --skip no-mailbox-left";
    let plan = run(&second, &new, skipping)?.expect(4, "no-hold-left")?;
    ensure!(listed(&plan, "holds") == [ANN], "{plan:#}");
    ensure!(listed(&plan, "holds_left_behind") == [DAN], "{plan:#}");
    restore(&second, &new, &format!("mailbox restore {DAN} --from-backup"))?;
    run(&second, &new, "backup connect")?.expect(10, "--apply")?;
    run(&second, &new, "backup connect --apply")?.expect(0, "")?;
    for (address, is_held) in [(ANN, true), (BOB, false), (DAN, true)] {
        let settings = client(&new, CALM)?.mailbox(address).await?.settings;
        ensure!(settings.is_some_and(|it| it.litigation_hold == is_held), "{address}");
    }
    let saved_uid = deliver(&client(&new, CALM)?, "saved", BOB).await?;
    second.connect(&new)?;
    second.once()?;
    drop(new);

    let last = Scratch::shape("single-node").formed().await?;
    run(&second, &last, "backup connect --apply")?.expect(4, "same-mailboxes")?;
    ensure!(restore(&second, &last, "dag restore")?["restored"] == 3);
    let mail = client(&last, CALM)?;
    ensure!(deliver(&mail, "new", BOB).await? > saved_uid);
    bob.expect(&mail, &["saved", "new"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_keeps_the_times_of_the_original_and_is_continued() -> anyhow::Result<()> {
    let (dag, mail) = filled_dag().await?;
    let backup = Backup::init(&dag)?;
    backup.once()?;
    // A file system's clock is coarser than this one.
    tokio::time::sleep(Duration::from_millis(100)).await;
    let trusted = jiff::Timestamp::now();
    tokio::time::sleep(Duration::from_millis(100)).await;
    deliver(&mail, "untrusted", ANN).await?;
    backup.once()?;

    let copy = Backup::prepare(&dag)?;
    let [place, key, original] = [copy.repository(), backup.key(), backup.settings()];
    let init = format!(
        "backup init {} --key {} --copy-of {}",
        place.display(),
        key.display(),
        original.display()
    );
    let status = |of: &Backup, options: &str| run(of, &dag, &format!("backup status {options}"));
    for id in ["first", "second"] {
        deliver(&mail, id, BOB).await?;
        backup.once()?;
        run(&copy, &dag, &init)?.expect(0, "")?;
        for options in [String::new(), format!("--trust-until {trusted}")] {
            let [original, copied] = [&backup, &copy].map(|it| status(it, &options)?.expect(0, ""));
            let (original, copied) = (original?, copied?);
            for field in ["repository_id", "latest_point", "messages", "objects"] {
                ensure!(original[field] == copied[field], "{original:#} {copied:#}");
            }
        }
    }
    copy.once()?;
    run(&copy, &dag, "backup verify")?.expect(0, "").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_repository_of_a_stolen_key_is_erased_from_and_expires() -> anyhow::Result<()> {
    let (dag, _) = filled_dag().await?;
    let old = Backup::init(&dag)?;
    old.once()?;
    old.set("retired = true")?;
    old.once()?;
    run(&old, &dag, &format!("backup erase {CAT} --apply"))?.expect(4, "--skip purged")?;
    run(&old, &dag, &format!("backup erase {CAT} --skip purged --apply"))?.expect(0, "")?;

    old.set("keep = \"100ms\"")?;
    let kept = old.try_once()?;
    ensure!(kept.code == 1 && kept.words.contains("another backup"), "{kept:?}");
    Backup::init(&dag)?.once()?;
    old.once()?;
    let left = files_below(&old.repository())?;
    ensure!(left.len() == 3, "more than `config`, the mark and its receipt are left: {left:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_config_and_a_missing_description_are_reported_and_replaced() -> anyhow::Result<()>
{
    let (dag, _) = filled_dag().await?;
    let backup = Backup::init(&dag)?;
    backup.once()?;
    fs::remove_dir_all(backup.repository().join("dag"))?;
    let status = run(&backup, &dag, "backup status")?.expect(3, "")?;
    ensure!(status["problems"].to_string().contains("definition"), "{status:#}");

    fs::write(backup.repository().join("config"), "{")?;
    ensure!(backup.try_once()?.code != 0);
    let [place, key, spare] =
        [backup.repository(), backup.key(), backup.folder().join("other.key")];
    let init = format!("backup init {} --key {}", place.display(), key.display());
    let attached = run(&backup, &dag, &init)?.expect(0, "")?;
    ensure!(attached["warnings"].to_string().contains("--spare-key"), "{attached:#}");
    run(&backup, &dag, &format!("{init} --spare-key {}", spare.display()))?.expect(0, "")?;
    backup.once()?;
    run(&backup, &dag, "backup status")?.expect(0, "").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_finds_a_brief_mailbox_and_a_live_erased_one_is_unprotected()
-> anyhow::Result<()> {
    const BRIEF: &str = "brief@example.org";
    let (cluster, mail) = filled_dag().await?;
    let mut backup = Backup::init(&cluster)?;
    backup.start()?;
    backup.wait_complete()?;
    ask::json(&cluster, &format!("mailbox create {BRIEF}"))?;
    deliver(&mail, "brief", BRIEF).await?;
    backup.wait_complete()?;
    cluster::mail::purge(&cluster, BRIEF)?;
    backup.wait_complete()?;
    run(&backup, &cluster, &format!("backup erase {BRIEF} --apply"))?.expect(0, "")?;
    run(&backup, &cluster, "backup status")?.expect(0, "")?;
    // The search for purged mailboxes passes over the erased one.
    run(&backup, &cluster, "backup history nobody@example.org")?.expect(1, "nobody@example.org")?;

    // The loss of a site can undo a purge. Skipping the check gives the same state.
    backup.stop()?;
    backup.set("retired = true")?;
    run(&backup, &cluster, &format!("backup erase {CAT} --skip purged --apply"))?.expect(0, "")?;
    backup.set("retired = false")?;
    let status = run(&backup, &cluster, "backup status")?.expect(3, "")?;
    ensure!(status["unprotected_mailboxes"] == serde_json::json!([CAT]), "{status:#}");
    backup.start()?;
    backup.wait_for("it counts the mailbox", |it| it.metric("unprotected_mailboxes") == Some(1.0))
}
