//! Accounts, domains and forwards come back with their mailboxes.

use super::*;
use crate::operations::users::{self, admits};

/// What the commands show, without the times of changes.
fn shown(cluster: &ScratchCluster) -> anyhow::Result<Vec<Value>> {
    ["user export", "domain list", "forward list", "domain key list", "mail limits"]
        .iter()
        .map(|it| ask::json(cluster, it))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_return_with_the_dag_and_with_purged_mailboxes() -> anyhow::Result<()> {
    let (old, _) = filled_dag().await?;
    let backup = Backup::init(&old)?;
    // The accounts arrive as changes to a repository that had none.
    backup.once()?;
    let file = format!("{ANN}:{{PLAIN}}of ann\n{BOB}:{{PLAIN}}of bob\n{CAT}:{{PLAIN}}of cat\n");
    users::run(&old, "user sync -", &file, 0, "3 created")?;
    users::run(&old, &format!("user passwd {ANN}"), "changed since\n", 0, "")?;
    for line in [
        "user add off@example.org --generate --disabled --services smtp --networks ::1",
        "user add gone@example.org --generate",
        "user remove gone@example.org",
        "user app-password add ann@example.org phone",
        "domain add bücher.example unused.example",
        "domain key create bücher.example old",
        "domain key create bücher.example new",
        "domain key activate bücher.example old",
        "mail limit ann@example.org 7",
        "mail limit @bücher.example unlimited",
        "mail limit accounts 300",
        "forward add info@bücher.example ann@example.org x@example.com",
        "forward add @bücher.example info@bücher.example",
        "forward add ann@example.org ann@example.org y@example.com",
        "mailbox delete cat@example.org",
        "mailbox add-address ann@example.org reused@example.org",
        "mailbox remove-address ann@example.org reused@example.org",
        "mailbox add-address bob@example.org reused@example.org",
    ] {
        ask::json(&old, line)?;
    }
    backup.once()?;
    let at = latest_point(&backup, &old)?;
    ask::json(&old, &format!("user disable {BOB}"))?;
    users::run(&old, &format!("user passwd {ANN}"), "changed again\n", 0, "")?;
    ask::json(&old, "domain key activate bücher.example new")?;
    let saved = shown(&old)?;
    ask::json(&old, &format!("forward add later@example.org {BOB}"))?;
    backup.once()?;
    drop(old);

    let new = Scratch::shape("single-node").up().await?;
    let report = restore(&backup, &new, &format!("dag restore --at {at}"))?;
    let warnings = report["warnings"].as_array().context("a list")?;
    ensure!(report["accounts"] == 4 && warnings.len() == 4, "{report:#}");
    let expected = ["later@example.org to", "stays deferred", "was changed", "was changed"];
    ensure!(
        warnings.iter().zip(expected).all(|(it, text)| it.to_string().contains(text)),
        "{report:#}"
    );
    users::run(&new, "forward resolve later@example.org", "", 1, "may be incomplete")?;
    users::run(
        &new,
        "forward add new@example.org later@example.org --plan",
        "",
        10,
        "has no mailbox",
    )?;
    ask::json(&new, "dag deferral --end")?;
    users::run(&new, "forward resolve later@example.org", "", 0, "is rejected")?;
    ensure!(shown(&new)? == saved, "restored: {:#?}\nsaved: {saved:#?}", shown(&new)?);
    let mail = client(&new, CALM)?;
    let folder_id = mail.inbox(ANN).await?.folder_id;
    let request = dag_client::v1::GetFolderRightsRequest { folder_id, ..Default::default() };
    let heir = mail.acting_as(["reused@example.org".to_owned()]).folder_rights(ANN, request).await;
    let check = heir.err().and_then(|it| it.problem()?.facts.check.clone());
    ensure!(check.as_deref() == Some("reused-address"), "{check:?}");
    ensure!(!admits(&mail, CAT, "of cat").await?);
    ask::json(&new, &format!("mailbox undelete {CAT}"))?;
    ensure!(admits(&mail, CAT, "of cat").await?);
    users::run(&new, "user sync -", &file, 0, "3 unchanged")?;
    ensure!(admits(&mail, ANN, "changed again").await? && !admits(&mail, BOB, "of bob").await?);

    users::run(&new, &format!("user passwd {CAT}"), "newer than the backup\n", 0, "")?;
    for (address, password, command) in [
        (ANN, "changed again", "mailbox restore ann@example.org"),
        (BOB, "of bob", "db restore DB2 --to DB2"),
    ] {
        ask::json(&new, &format!("mailbox delete {address}"))?;
        ask::json(&new, &format!("mailbox purge {address} --apply"))?;
        ensure!(!admits(&mail, address, password).await?);
        let report = restore(&backup, &new, &format!("{command} --from-backup --at {at}"))?;
        ensure!(report["accounts"] == 1, "{report:#}");
        ensure!(admits(&mail, address, password).await? == (address != BOB), "Bob stays disabled");
    }
    ensure!(admits(&mail, CAT, "newer than the backup").await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_restore_brings_back_nothing_that_was_removed_meanwhile() -> anyhow::Result<()> {
    let (old, mail) = filled_dag().await?;
    users::run(&old, "user sync -", &format!("{ANN}:{{PLAIN}}of ann\n"), 0, "1 created")?;
    ask::json(&old, &format!("forward add list@example.org {BOB}"))?;
    let (backup, mut damage) = (Backup::init(&old)?, Vec::new());
    backup.once()?;
    for address in [ANN, BOB, CAT] {
        damage.push(Truncation::of(&backup, &Contents::read(&mail, address).await?.id)?);
    }
    drop(old);

    let new = Scratch::shape("single-node").up().await?;
    let report = run(&backup, &new, "dag restore --apply")?.expect(1, "The object bases/")?;
    ensure!(report["restored"] == 0, "{report:#}");
    ask::json(&new, &format!("user remove {ANN}"))?;
    ask::json(&new, "forward remove list@example.org")?;
    let expected = shown(&new)?;
    damage.into_iter().try_for_each(Truncation::repair)?;
    restore(&backup, &new, "dag restore")?;
    ensure!(shown(&new)? == expected, "{:#?}", shown(&new)?);
    ensure!(!admits(&client(&new, CALM)?, ANN, "of ann").await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purged_mailbox_gets_back_the_forwards_that_only_its_purge_has_changed()
-> anyhow::Result<()> {
    let (cluster, _) = filled_dag().await?;
    let change = |lines: &[&str]| lines.iter().try_for_each(|it| ask::json(&cluster, it).map(drop));
    let forward = |user: &str| -> anyhow::Result<String> {
        let all = ask::json(&cluster, "forward list")?;
        let own = ask::items(&all).filter(|it| it["source"] == format!("{user}@example.org"));
        let targets = own.flat_map(|it| ask::items(&it["targets"])).filter_map(Value::as_str);
        Ok(targets.collect::<Vec<_>>().join(" ").replace("@example.org", ""))
    };
    change(&[
        "domain add example.org",
        "forward add ann@example.org ann@example.org cat@example.org x@example.com",
        "forward add team@example.org bob@example.org ann@example.org",
        "forward add board@example.org bob@example.org ann@example.org",
        "forward add sales@example.org ann@example.org",
    ])?;
    let backup = Backup::init(&cluster)?;
    backup.once()?;
    let at = latest_point(&backup, &cluster)?;
    change(&["forward add later@example.org ann@example.org"])?;
    backup.once()?;
    // No restore point has this change while Ann still exists.
    change(&["forward set board@example.org bob@example.org"])?;
    cluster::mail::purge(&cluster, ANN)?;
    cluster::mail::purge(&cluster, CAT)?;
    change(&["mailbox create cat@example.org sales@example.org"])?;
    backup.once()?;

    let command = format!("mailbox restore {ANN} --from-backup --at {at}");
    let plan = run(&backup, &cluster, &command)?.expect(10, "")?;
    for text in [
        "ann@example.org is not added to the forward of board@",
        "ann@example.org is not added to the forward of sales@",
        "cat@example.org is not added to the forward of ann@",
        "added to the forward of team@example.org: ann@",
    ] {
        ensure!(plan["forwards"].to_string().contains(text), "{text}: {plan:#}");
    }
    ensure!(forward("team")? == "bob", "the plan has changed a forward");
    ensure!(restore(&backup, &cluster, &command)?["forwards"] == plan["forwards"]);
    for (user, targets) in [
        ("ann", "ann x@example.com"),
        ("team", "bob ann"),
        ("later", "ann"),
        ("board", "bob"),
        ("sales", ""),
    ] {
        ensure!(forward(user)? == targets, "{user}: {}", forward(user)?);
    }

    // The purge removes this forward, and the copy for its own mailbox returns with it.
    change(&["forward set ann@example.org ann@example.org bob@example.org"])?;
    backup.once()?;
    cluster::mail::purge(&cluster, BOB)?;
    ensure!(forward("ann")?.is_empty());
    restore(&backup, &cluster, "db restore DB2 --from-backup --to DB2")?;
    ensure!(forward("ann")? == "ann bob" && forward("team")? == "ann bob");
    Ok(())
}
