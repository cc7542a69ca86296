//! Mail that a user has expunged is traced, listed and recovered with `dagctl`.

use anyhow::ensure;
use cluster::ask::column;
use cluster::front::{Front, Wire};
use cluster::{ANN, ask, wait};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn mail_recovered() -> anyhow::Result<()> {
    let front = Front::up("").await?;
    let run = |command: &str| ask::json(&front.cluster, command);
    let (mut ann, mut lmtp) = (front.login("ann")?, Wire::lmtp(front.host)?);
    for subject in ["filed", "trashed", "orphaned", "kept"] {
        lmtp.deliver(subject, ANN, &format!("Subject: {subject}"))?;
    }
    for command in [
        "CREATE Work/Done",
        "CREATE Old",
        "SELECT INBOX",
        "COPY 1 Work/Done",
        "COPY 2 Trash",
        "UID MOVE 3 Old",
        "STORE 1:2 +FLAGS (\\Deleted \\Flagged)",
        "EXPUNGE",
        "SELECT Trash",
        "STORE 1 +FLAGS \\Deleted",
        "EXPUNGE",
        "DELETE Old",
    ] {
        ann.ok(command)?;
    }
    let listing = format!("mail recoverable {ANN} --since 1h");
    // A deleted folder is emptied in the background.
    wait::until(std::time::Duration::from_secs(180), || {
        let items = run(&listing)?;
        wait::expect(items.as_array().is_none_or(|items| items.len() >= 4), || format!("{items:#}"))
    })?;
    let items = run(&listing)?;
    ensure!(column(&items, "subject") == json!(["filed", "trashed", "trashed", "orphaned"]));
    ensure!(column(&items, "folder") == json!(["INBOX", "INBOX", "Trash", null]), "{items:#}");
    ensure!(run(&format!("mail recoverable {ANN} --before 2020-01-01"))? == json!([]));
    let trace = run(&format!("mail trace --to {ANN}"))?;
    let states = json!(["STORED", "RECOVERABLE", "RECOVERABLE", "STORED"]);
    ensure!(column(&trace, "state") == states, "{trace:#}");
    ensure!(trace[0]["folder_path"] == "INBOX", "{trace:#}");
    ensure!(trace[0]["present_folders"] == json!(["Work/Done"]), "{trace:#}");

    let recover = format!("mail recover {ANN} --since 1h");
    run(&format!("mailbox set-quota {ANN} --messages 3"))?;
    for command in [format!("{recover} --plan"), recover.clone()] {
        ask::refused_with(&front.cluster, &command, "message-quota")?;
    }
    run(&format!("mailbox set-quota {ANN} --messages 0"))?;
    let plan = ask::plan(&front.cluster, &recover)?;
    let done = run(&recover)?;
    ensure!(plan["items"] == done["items"] && plan["recovered"] == 0, "{plan:#}");
    ensure!(done["recovered"] == 2 && done["already_there"] == 2, "{done:#}");
    ensure!(run(&recover)?["recovered"] == 0, "a repetition stores nothing twice");
    ann.expect("STATUS Recovered (MESSAGES)", "(MESSAGES 1)")?;
    ann.expect("SELECT INBOX", "* 2 EXISTS")?;
    ann.expect("SEARCH FLAGGED UNDELETED SUBJECT trashed", "* SEARCH 2")?;

    ensure!(run(&format!("mail recover {ANN} --item 1 --to Found/Again"))?["recovered"] == 1);
    ann.expect("STATUS Found/Again (MESSAGES)", "(MESSAGES 1)")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_retention_period_reaches_new_mailboxes_and_on_request_old_ones() -> anyhow::Result<()>
{
    let front = Front::up("").await?;
    let run = |command: &str| ask::json(&front.cluster, command);
    let create = |user: &str| run(&format!("mailbox create {user}@example.org"));
    let days = |user: &str| -> anyhow::Result<Option<u64>> {
        let shown = run(&format!("mailbox show {user}@example.org"))?;
        Ok(shown["retention_ms"].as_u64().map(|millis| millis / 86_400_000))
    };
    create("first")?;
    run("dag set --retention 0")?;
    create("second")?;
    ensure!([days("first")?, days("second")?] == [Some(14), Some(0)]);

    ensure!(run("dag set --retention 3d")?["retention_s"] == 3 * 86_400);
    ensure!(ask::plan(&front.cluster, "mailbox apply-retention")?["changed"] == 1);
    ensure!(days("second")? == Some(0));
    ensure!(run("mailbox apply-retention")?["changed"] == 1);
    ensure!([days("first")?, days("second")?] == [Some(14), Some(3)]);
    ensure!(run("mailbox apply-retention --plan")?["changed"] == 0);
    Ok(())
}
