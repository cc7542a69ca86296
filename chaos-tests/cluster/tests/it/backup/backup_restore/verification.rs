//! What a drill or a verification finds reaches the agent through the DAG, and is repaired.

use serde_json::json;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_stays_until_the_agent_has_saved_the_mailbox_again() -> anyhow::Result<()> {
    let (cluster, mail) = filled_dag().await?;
    let backup = Backup::init(&cluster)?;
    let dagctl = |command: &str, code, text| run(&backup, &cluster, command)?.expect(code, text);
    let shown = || anyhow::Ok(ask::status(&cluster)?["backups"][0].clone());
    let await_shown = |what, test: fn(&Value) -> bool| {
        ask::eventually(what, Duration::from_secs(60), || Ok(test(&shown()?)))
    };
    backup.once()?;
    ensure!(dagctl("backup status", 0, "")?["last_verified"].is_null());
    let verified = dagctl("backup verify --rate 10MiB/s", 0, "")?;
    ensure!(verified["reported"] == true && verified["resumed"] == false, "{verified:#}");
    ask::eventually("the agent records the verification", Duration::from_secs(60), || {
        backup.once()?;
        Ok(dagctl("backup status", 0, "")?["last_verified"] == verified["started"])
    })?;
    await_shown("the DAG shows the verification", |it| it["last_verified"].is_string())?;

    Truncation::of(&backup, &mail.mailbox(BOB).await?.mailbox_id)?;
    // An interrupted run had found nothing in the first segment. The bases come later.
    let segments = cluster::damage::files_below(&backup.repository().join("segments"))?;
    let first = segments.iter().min().context("a segment")?.strip_prefix(backup.repository())?;
    let id = &dagctl("backup status", 3, "")?["repository_id"];
    let position = json!({ "repository": id, "started_ms": 1_000, "last": first, "findings": {} });
    let state = backup.settings().with_extension("verification");
    fs::write(&state, "")?;
    dagctl("backup verify --no-report", 1, "remove it to start again")?;
    fs::write(&state, position.to_string())?;
    let resumed = dagctl("backup verify --no-report", 3, "")?;
    ensure!(resumed["started"] == "1970-01-01T00:00:01Z" && !state.exists(), "{resumed:#}");
    ensure!(dagctl("backup verify", 3, "missing or damaged")?["passed"] == false);
    dagctl(&format!("backup drill {BOB}"), 3, BOB)?;
    dagctl(&format!("backup drill {ANN}"), 0, "")?;
    let failed = shown()?;
    ensure!(
        failed["last_drill"]["passed"] == false && failed["awaits_repair"] == true,
        "{failed:#}"
    );

    // The damaged base is still retained, so the agent and the status report it.
    ensure!(backup.try_once()?.code == 1);
    await_shown("the repair is reported", |it| it["awaits_repair"] == false)?;
    ensure!(dagctl("backup status", 3, "")?["unprotected_mailboxes"] == json!([]));
    dagctl(&format!("backup drill {BOB}"), 0, "")?;
    await_shown("the drill counts", |it| it["last_drill"]["passed"] == true)
}

#[tokio::test(flavor = "multi_thread")]
async fn both_statuses_show_a_failed_check_before_the_agent_has_heard_of_it() -> anyhow::Result<()>
{
    let (cluster, _) = filled_dag().await?;
    let backup = Backup::init(&cluster)?;
    let dagctl = |command: &str, code| run(&backup, &cluster, command)?.expect(code, "");
    let await_repair = |expected: bool| {
        ask::eventually("the DAG shows the finding", Duration::from_secs(60), || {
            Ok(ask::status(&cluster)?["backups"][0]["awaits_repair"] == expected)
        })
    };
    backup.once()?;
    let (dag, aside) = (backup.repository().join("dag"), backup.folder().join("aside"));
    fs::rename(&dag, &aside)?;
    dagctl("backup verify", 3)?;
    await_repair(true)?;

    // Only the DAG knows of the failure now.
    fs::rename(&aside, &dag)?;
    let status = dagctl("backup status", 3)?;
    ensure!(status["problems"].to_string().contains("has not repaired"), "{status:#}");
    backup.once()?;
    await_repair(false)?;
    ask::eventually("every node shows the repair", Duration::from_secs(60), || {
        Ok(dagctl("backup status", 0).is_ok())
    })
}
