//! Every kind of data takes every path as its declaration states: `docs/reference/data.md`.
//!
//! A *case* is one story of one kind, in its own mailbox. A *cell* is a case on one path. After each path, the value
//! must be the declared one, what was dropped must be named, and a second user must have gained no access.

mod cells;
mod fixture;
mod kinds;
mod run;
mod stores;

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, slice};

use anyhow::{Context as _, ensure};
use cluster::backup_agent::Backup;
use cluster::sites::{ALPHA, BETA, expect_whole, fill};
use cluster::{ask, node, setup, wait, work};
use dag_api::Method;
use dag_client::v1::{
    RenewOutgoingRequest, ScriptChange, SearchMessageTraceRequest, SettleOutgoingRequest,
};
use dag_types::kinds::Export;
use dag_types::{DatabaseId, Mutant};
use mailbox::keys::Table;
use testkit::scratch::{Scratch, bins};

use self::fixture::Case;
use self::kinds::{Kind, PARTED, PRESENT, SAVED};
use self::run::Run;
use self::stores::{Rows, words};
use crate::store::filters;
use crate::store::scanner::scan;
use crate::store::sent::{CALM, insist, restart_with};
use crate::store::snapshots::ended;
use crate::store::upgrade::released;

/// The methods whose names start like this change no mailbox, account, domain or forward.
const READING: &str = "Export Fetch Get List Locate Notify Plan Query Read Report Resolve Scan \
                       Search Sort Sync Test Thread Watch";

async fn single_node(scratch: Scratch, databases: &str) -> anyhow::Result<Run> {
    Run::new(setup::with_databases(scratch, databases).await?)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs faketime"]
async fn restores_imports_and_a_move() -> anyhow::Result<()> {
    let mut run = single_node(Scratch::shape("single-node"), "DB1 DB2 DB3 DB4").await?;
    let ending = async {
        let backup = Backup::init(&run.cluster)?;
        restore_dag_and_mailboxes(&mut run, &backup).await?;
        let from_snapshot = restore_databases(&mut run, &backup).await?;
        restore_mail(&mut run, &backup).await?;
        export_and_import(&mut run, &backup).await?;
        move_mailboxes(&mut run).await?;
        // This comes last because the database needs a minute to follow the directory.
        run.check("snapshot", &from_snapshot, "", cells::database_restored).await?;
        run.expire("the restores, the import and the move", &[]).await
    };
    let ending = ending.await;
    run.finish(ending)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs faketime"]
async fn a_reseed_a_merge_and_a_purge() -> anyhow::Result<()> {
    let mut run = Run::new(Scratch::shape("two-site-witness").formed().await?)?;
    let ending = async {
        fill(&run.cluster)?;
        // An erasure spares snapshots, and one would be due when the clocks advance.
        ask::json(&run.cluster, "dag set --snapshot-every 0")?;
        let reseeded = reseed(&mut run).await?;
        let merged = merge(&mut run).await?;
        check_completeness(&mut run, &reseeded).await?;
        check_witness(&mut run)?;
        // The trace gets a new entry when the outbox's row expires.
        run.expire("the reseed and the merge", &[Table::Trace]).await?;
        purge_and_reuse(&mut run, merged).await?;
        check_witness(&mut run)
    };
    let ending = ending.await;
    run.finish(ending)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs faketime"]
async fn a_time_correction() -> anyhow::Result<()> {
    let mut run = single_node(Scratch::shape("single-node"), "DB1").await?;
    let ending = async {
        // Without a stored time, a start trusts the clock.
        let stored = run.cluster.nodes()[0].folder.join("steady-time");
        ask::eventually("the time is stored", CALM, || Ok(stored.exists()))?;
        run.set_clocks("+800d").await?;
        let cases = run.cases("time", "DB1", SAVED).await?;
        run.set_clocks("+0").await?;
        // No warning precedes the correction, which a node looks for every two seconds.
        let log = run.cluster.nodes()[0].log.clone();
        let is_corrected = || Ok(fs::read_to_string(&log)?.contains("corrected a database's time"));
        ask::eventually("the database's time is corrected", CALM, is_corrected)?;
        run.apply(&cases, |story| story.later).await?;
        run.check("time correction", &cases, "", cells::kept).await?;
        // A deleted mailbox keeps the date that the directory has promised.
        run.expire("the time correction", &[Table::Mailbox]).await
    };
    let ending = ending.await;
    run.finish(ending)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs faketime, release-95e3d34e"]
async fn an_upgrade() -> anyhow::Result<()> {
    let scratch = Scratch::shape("single-node").daemons(&released()?);
    let mut run = single_node(scratch, "DB1").await?;
    let ending = async {
        let cases = run.cases("upgrade", "DB1", SAVED).await?;
        run.cluster.use_daemons(&bins()?)?;
        restart_with(&mut run.cluster, &[]).await?;
        let as_before = |case: &Case| case.value(case.story.levels()[0]).into();
        run.check("upgrade", &cases, "", as_before).await?;
        insist(&run.cluster, "dag version --raise")?;
        run.apply(&cases, |story| story.later).await?;
        run.check("raise", &cases, "", cells::kept).await?;
        run.expire("the upgrade", &[]).await
    };
    let ending = ending.await;
    run.finish(ending)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs injected-bugs"]
async fn a_skipped_table_and_a_skipped_property_are_found() -> anyhow::Result<()> {
    let mut run = Run::new(Scratch::shape("two-site").formed().await?)?;
    fill(&run.cluster)?;
    for mutant in Mutant::PATHS {
        run.restart_with(&[format!("HOLDFAST_PLANT={mutant:?}")]).await?;
        expect_whole(&run.cluster)?;
        let cell = if mutant == Mutant::MoveSkipsTable {
            run.only = Some(Kind::SubscribedName);
            move_mailboxes(&mut run).await.map(|()| "move, SubscribedName set:")?
        } else {
            run.only = Some(Kind::Subscription);
            merge(&mut run).await.map(|_| "merge, Subscription set-later:")?
        };
        let found = std::mem::take(&mut run.failures);
        ensure!(found.iter().any(|it| it.starts_with(cell)), "{mutant:?} is not found: {found:#?}");
    }
    Ok(())
}

fn database(run: &Run, name: &str) -> anyhow::Result<DatabaseId> {
    work::database_id(&ask::status(&run.cluster)?, name)
}

fn snapshot(run: &Run, database: &str) -> anyhow::Result<String> {
    let taken = ask::json(&run.cluster, &format!("snapshot create {database}"))?;
    Ok(taken["snapshot_id"].as_str().context("a snapshot has an ID")?.to_owned())
}

/// Only a live mailbox can be moved, exported or given mail.
async fn live_cases(run: &Run, name: &str) -> anyhow::Result<Vec<Case>> {
    let mut cases = run.cases(name, "DB1", PRESENT).await?;
    cases.retain(|case| case.of.kind != Kind::Deletion || case.story.levels()[0] == 0);
    Ok(cases)
}

async fn move_mailboxes(run: &mut Run) -> anyhow::Result<()> {
    let (cases, to) = (live_cases(run, "move").await?, database(run, "DB2")?.0);
    for case in &cases {
        run.relocate(case, to, false).await?;
    }
    for case in &cases {
        let has_arrived =
            async || wait::expect(!run.relocate(case, to, true).await?, || &case.address);
        wait::until_async(CALM, has_arrived).await?;
    }
    run.check("move", &cases, "", cells::kept).await
}

async fn restore_dag_and_mailboxes(run: &mut Run, backup: &Backup) -> anyhow::Result<()> {
    let cases = run.cases("backup", "DB1", SAVED).await?;
    backup.once()?;
    let at = format!("--at {:.3} --apply", jiff::Timestamp::now());
    // A directory's clock is coarser than this one.
    tokio::time::sleep(Duration::from_secs(1)).await;
    run.apply(&cases, |story| story.later).await?;
    backup.once()?;

    let mut new = Run::new(Scratch::shape("single-node").up().await?)?;
    backup.dagctl_on(&new.cluster, &format!("dag restore {at}"))?;
    if ask::has_warning(&ask::status(&new.cluster)?, "ADDRESSES_DEFERRED") {
        ask::json(&new.cluster, "dag deferral --end")?;
    }
    new.check("dag restore", &cases, "", cells::dag_restored).await?;
    new.expire("the restore of the DAG", &[]).await?;
    run.failures.append(&mut new.failures);
    drop(new);

    run.purge(&cases).await?;
    let ids = cases.iter().map(|case| case.id.as_str()).collect::<Vec<_>>().join(" ");
    let restore = format!("mailbox restore {ids} --from-backup {at}");
    let output = backup.dagctl_on(&run.cluster, &restore)?;
    run.check("mailbox restore", &cases, &output, cells::mailbox_restored).await
}

/// Restores DB3 from a snapshot and DB4 from the backup. Returns the cases of DB3, whose holds alone are checked.
async fn restore_databases(run: &mut Run, backup: &Backup) -> anyhow::Result<Vec<Case>> {
    let from_snapshot = run.cases("snapshot", "DB3", SAVED).await?;
    let from_backup = run.cases("database", "DB4", SAVED).await?;
    let snapshot = snapshot(run, "DB3")?;
    backup.once()?;
    run.apply(&[&from_snapshot[..], &from_backup].concat(), |story| story.later).await?;

    let copies = ["DB3", "DB4"].map(|it| node::copies_of(&run.cluster, "n1", it));
    run.cluster.kill("n1")?;
    for copies in copies {
        for log in fs::read_dir(copies?)?.flatten().map(|copy| copy.path().join("log")) {
            log.is_dir().then(|| fs::remove_dir_all(log)).transpose()?;
        }
    }
    run.cluster.restart(&run.cluster.names()).await?;
    insist(&run.cluster, &format!("db restore DB3 --from-snapshot {snapshot} --apply"))?;
    let mut holds = from_snapshot.clone();
    holds.retain(|case| case.of.kind == Kind::Hold);
    run.check("snapshot", &holds, "", cells::database_restored).await?;
    let restore = "db restore DB4 --from-backup --to DB2 --apply";
    wait::for_success(CALM, || backup.dagctl_on(&run.cluster, restore))?;
    insist(&run.cluster, "db remove DB4 --skip copies-readable")?;
    run.check("db restore", &from_backup, "", cells::database_restored).await?;
    Ok(from_snapshot)
}

async fn restore_mail(run: &mut Run, backup: &Backup) -> anyhow::Result<()> {
    let cases = live_cases(run, "mail").await?;
    let from_snapshot = format!("--from-snapshot {}", snapshot(run, "DB1")?);
    backup.once()?;
    for source in [&from_snapshot, "--from-backup"] {
        let path = format!("mail restore {}", source.split(' ').next().unwrap_or_default());
        for case in &cases {
            run.fixture.wipe(case).await.context(case.address.clone())?;
            let restore = format!("mail restore {} {source}", case.address);
            let restored = match source {
                "--from-backup" => backup.dagctl_on(&run.cluster, &restore),
                _ => run.cluster.dagctl(restore.split(' ')),
            };
            run.note(&restore, restored);
        }
        run.check(&path, &cases, "", cells::mail_restored).await?;
    }
    Ok(())
}

async fn export_and_import(run: &mut Run, backup: &Backup) -> anyhow::Result<()> {
    for case in live_cases(run, "export").await? {
        let (address, files) = (&case.address, backup.folder().join(&case.id));
        let files = files.display();
        run.cluster.dagctl(format!("mail export {address} {files} --all-folders").split(' '))?;
        if let Export::Own(place) = case.of.declaration.export
            && let Some(command) = place.trim_matches('`').strip_prefix("dagctl ")
            && let command = command.replace("NAME", &case.word(1))
            && !ended(&run.cluster, &command)?.1.contains(&cells::kept(&case).value)
        {
            run.failures.push(format!("export, {address}: {place} does not have it"));
        }
        let trust = "--with-aliases --with-quotas --with-hold --with-rights --with-scripts";
        for (path, options) in [("import", ""), ("import with options", trust)] {
            run.fixture.purge(&case).await?;
            let import = format!("mail import {files} --to {address} --create {options}");
            let (code, output) = ended(&run.cluster, &import)?;
            if code != 0 {
                run.failures.push(format!("{path}, {address}: exit code {code}: {output}"));
            }
            let expect = |case: &Case| cells::imported(case, options == trust);
            run.check(path, slice::from_ref(&case), &output, expect).await?;
        }
    }
    Ok(())
}

async fn reseed(run: &mut Run) -> anyhow::Result<Vec<Case>> {
    let cases = run.cases("reseed", "DB1", PRESENT).await?;
    for name in ["DB1", "directory"] {
        let status = ask::wait_healthy(&run.cluster, CALM)?;
        let is_passive = |node: &&str| ask::copy(&status, name, node)["status"] != "Mounted";
        let node = ALPHA.nodes.into_iter().find(is_passive).context("a passive copy")?;
        insist(&run.cluster, &format!("copy reseed {name}@{node} --whole --follow --timeout 120"))?;
        insist(&run.cluster, &format!("db move {name} --to {node} --skip move-block-time"))?;
    }
    run.check("reseed", &cases, "", cells::kept).await.map(|()| cases)
}

async fn merge(run: &mut Run) -> anyhow::Result<Vec<Case>> {
    let cases = run.cases("merge", "DB1", PARTED).await?;
    expect_whole(&run.cluster)?;
    ask::expect_equal(&run.cluster, "directory", 4)?;
    run.cluster.kill_all(&BETA.names())?;
    run.apply(&cases, |story| story.later).await?;
    run.cluster.kill_all(&ALPHA.names())?;
    run.cluster.restart(&BETA.names()).await?;
    BETA.activate(&run.cluster, "--lost alpha")?;
    run.fixture.client = BETA.client(&run.cluster)?;
    run.apply(&cases, |story| story.serving).await?;
    run.cluster.restart(&ALPHA.names()).await?;
    BETA.wait_for_return(&run.cluster, ALPHA)?;

    let list = run.note("merge, the report", ask::json(&run.cluster, "site unmerged"));
    let entries = list.iter().flat_map(ask::items);
    let report: String = entries.map(|entry| format!("{entry}\n")).collect();
    run.check("merge", &cases, &report, cells::merged).await?;
    // Every node, including the witness, must describe the mailboxes as live ones.
    for node in run.cluster.nodes() {
        let (_, status) = ended(&run.cluster, &format!("site status --nodes {}", node.admin))?;
        if status.contains("purged") {
            run.failures.push(format!("merge: {} calls a live mailbox purged", node.name));
        }
    }
    let is_merged = |it: &&Case| it.of.kind == Kind::Message && it.story.name == "set-later";
    if let Some(case) = cases.iter().find(is_merged) {
        let request = SearchMessageTraceRequest { delivery_id: case.id.clone(), ..<_>::default() };
        let events = run.fixture.client.trace(database(run, "DB1")?, request).await?.events;
        // The check of the cell has added the entry of a duplicate.
        if events.len() < 2 {
            run.failures.push(format!("merge: the trace lacks the message: {events:?}"));
        }
    }
    Ok(cases)
}

/// The stores have exactly the declared tables and properties, and the fixture has called every changing method.
async fn check_completeness(run: &mut Run, cases: &[Case]) -> anyhow::Result<()> {
    let of = |kind| cases.iter().filter(move |case| case.of.kind == kind);
    run.fixture.purge(of(Kind::Flags).next().context("a case")?).await?;
    let folder = of(Kind::Folder).next_back().context("a case")?;
    let sharer = of(Kind::Owner).next().context("a case")?;
    insist(&run.cluster, &format!("mailbox share {} --with $staff --rights read", sharer.address))?;
    queue_mail(run, of(Kind::Script).next().context("a case")?).await?;
    let (mut rows, to) = (Rows::default(), database(run, "DB2")?.0);
    // The rows of a deleted folder and of a move last only for a moment.
    for moved in cases.iter().filter(|case| !case.of.is_in_directory).rev().take(8) {
        expect_whole(&run.cluster)?;
        let node = ask::passive(&run.cluster, "DB1")?;
        run.fixture.put(folder, 1).await?;
        run.fixture.put(folder, 0).await?;
        run.relocate(moved, to, false).await?;
        rows.add(&mut run.cluster, &node).await?;
        if rows.differences().is_empty() {
            break;
        }
    }
    run.failures.extend(rows.differences());
    let is_of_mailboxes =
        |path: &str| path.starts_with("/holdfast.mailbox.") && !path.contains(".SpoolService/");
    for method in Method::ALL.iter().filter(|it| is_of_mailboxes(it.path)) {
        let is_reading = READING.split(' ').any(|start| method.name().starts_with(start));
        if !is_reading && !run.fixture.called.borrow().contains(method.name()) {
            run.failures.push(format!("the fixture does not call {}", method.path));
        }
    }
    expect_whole(&run.cluster)
}

/// Leaves a mark and one row in the outbox.
async fn queue_mail(run: &Run, case: &Case) -> anyhow::Result<()> {
    let text = r#"require "vacation"; vacation "away"; redirect "far@example.net";"#;
    run.fixture.script(case, ScriptChange::Save, "Away", text).await?;
    run.fixture.script(case, ScriptChange::Activate, "Away", "").await?;
    filters::deliver(&run.fixture.client, "away", &case.address).await?;
    let mut claimed = filters::claim(&run.cluster, "DB1").await?;
    let ticket = claimed.outgoing.pop().context("nothing to send")?.ticket;
    let renewal = RenewOutgoingRequest { mailbox: claimed.mailbox, tickets: vec![ticket.clone()] };
    run.fixture.via("RenewOutgoing").renew_outgoing(renewal).await?;
    let request = SettleOutgoingRequest { ticket, ..Default::default() };
    run.fixture.via("ClaimOutgoing");
    Ok(run.fixture.via("SettleOutgoing").settle_outgoing(&case.address, request).await.map(drop)?)
}

fn check_witness(run: &mut Run) -> anyhow::Result<()> {
    let witness = run.cluster.nodes().iter().find(|it| it.witness).context("a witness")?;
    let mut found = words(&witness.folder)?;
    let audit = tempfile::NamedTempFile::new()?;
    fs::write(&audit, ask::json(&run.cluster, "events --last 10000")?.to_string())?;
    found.extend(words(audit.path())?);
    if !found.is_empty() {
        run.failures.push(format!("the witness or the audit log has {} words", found.len()));
    }
    Ok(())
}

/// Purges new mailboxes and the merged ones, which also have old copies and entries in the merge's report.
async fn purge_and_reuse(run: &mut Run, mut cases: Vec<Case>) -> anyhow::Result<()> {
    // Some of these have expired.
    cases.retain(|case| case.of.kind != Kind::Deletion);
    let mut new = run.cases("purge", "DB1", PRESENT).await?;
    let words_of = |case: &Case| BTreeSet::from([0, 1, 2, 3].map(|level| case.word(level)));
    expect_whole(&run.cluster)?;
    let before = words(&run.cluster.node("a1")?.folder)?;
    for case in &new {
        let value = cells::kept(case).value;
        let is_missed = words_of(case).contains(&value) && !before.contains(&value);
        ensure!(!is_missed && before.contains(&case.word(0)), "no word of {}", case.address);
    }

    cases.extend(new.clone());
    for case in cases.iter().filter(|case| case.of.kind.is_shared()) {
        if !run.fixture.observe(case).await?.is_empty() {
            run.fixture.put(case, 0).await?;
        }
    }
    run.purge(&cases).await?;
    // A domain belongs to no mailbox, so the report names it until the operator releases that.
    let report = ask::json(&run.cluster, "site unmerged")?.to_string();
    let (listed, others): (Vec<&Case>, _) =
        cases.iter().partition(|it| it.of.kind.is_shared() && report.contains(&it.word(1)));
    for (cases, is_released) in [(others, false), (listed, true)] {
        if is_released {
            insist(&run.cluster, "site release --apply")?;
        }
        insist(&run.cluster, "db erase --apply --timeout 120")?;
        let left = scan(run.cluster.folder())?;
        for case in cases {
            let words = words_of(case);
            for finding in left.iter().filter(|it| words.contains(&it.word)) {
                run.failures.push(format!("erasure, {}: {finding:?} is left", case.address));
            }
        }
    }

    run.reconnect()?;
    let database = database(run, "DB1")?;
    for case in &mut new {
        run.fixture.create(case, database).await?;
    }
    run.check("reuse", &new, "", cells::unset).await
}
