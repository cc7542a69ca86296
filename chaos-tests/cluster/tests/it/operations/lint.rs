//! What `dagctl lint` finds in real DAGs: what was chosen and what was left, and that looking changes
//! nothing.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::{ask, setup, wait};
use testkit::scratch::{Scratch, ScratchCluster};

/// The codes that lint finds with these options, and how it ends.
fn codes(cluster: &ScratchCluster, options: &[&str]) -> anyhow::Result<(Vec<String>, Option<i32>)> {
    let (code, answer) = ask::outcome(cluster, &format!("lint {}", options.join(" ")))?;
    let found = answer["findings"].as_array().context("findings are a list")?;
    for finding in found {
        for field in ["subject", "found", "why", "advice"] {
            ensure!(finding[field].as_str().is_some_and(|text| !text.is_empty()), "{finding}");
        }
    }
    let codes = found.iter().filter_map(|finding| finding["code"].as_str());
    Ok((codes.map(str::to_owned).collect(), Some(code)))
}

fn expect(cluster: &ScratchCluster, options: &[&str], wanted: &[&str]) -> anyhow::Result<()> {
    let (found, code) = codes(cluster, options)?;
    ensure!(found == wanted, "found {found:?}, wanted {wanted:?}");
    let allowed = wanted.iter().all(|code| options.contains(code));
    ensure!(code == Some(if allowed { 0 } else { 3 }), "ended with {code:?}: {found:?}");
    Ok(())
}

/// Waits until every node has told of itself.
fn all_heard(cluster: &ScratchCluster) -> anyhow::Result<()> {
    let is_unheard = |code: &String| code == "NODE_NOT_HEARD" || code == "DRIFT_UNKNOWN";
    let is_complete = || Ok(!codes(cluster, &[])?.0.iter().any(is_unheard));
    ask::eventually("every node has reported", Duration::from_secs(60), is_complete)
}

#[tokio::test(flavor = "multi_thread")]
async fn lint_names_what_was_chosen_and_left_and_changes_nothing() -> anyhow::Result<()> {
    let mut cluster = setup::with_database(Scratch::shape("three-node")).await?;
    all_heard(&cluster)?;
    let before = ask::json(&cluster, "events")?;
    expect(&cluster, &[], &["SINGLE_SITE", "NO_MAXIMUM", "NO_BACKUP"])?;
    let allowing = ["--allow", "SINGLE_SITE", "--allow", "NO_MAXIMUM", "--allow", "NO_BACKUP"];
    expect(&cluster, &allowing, &["SINGLE_SITE", "NO_MAXIMUM", "NO_BACKUP"])?;
    ask::exits_with(&cluster, "lint --allow SINGLESITE", 2, "perhaps SINGLE_SITE")?;
    ensure!(ask::json(&cluster, "events")? == before, "looking left a trace");
    let names = cluster.names();
    for name in &names {
        cluster.dagctl(["node", "limit", name.as_str(), "--maximum-active", "1"])?;
    }
    expect(&cluster, &[], &["SINGLE_SITE", "NO_BACKUP"])?;
    // Each thing that people do is named as long as it holds.
    let last = names.last().context("three nodes")?.clone();
    cluster.dagctl(["db", "create", "DB2", "--copies", last.as_str()])?;
    cluster.dagctl(["db", "create", "DB3"])?;
    cluster.dagctl(["node", "block", last.as_str(), "--reason", "a noisy fan"])?;
    cluster.dagctl(["dag", "set", "--auto-balance", "false", "--copy-queue-max", "20000"])?;
    let chosen = [
        "SINGLE_SITE",
        "ONE_COPY",
        "MAXIMA_TOO_LOW",
        "NODE_BLOCKED",
        "NO_BACKUP",
        "BALANCING_OFF",
        "QUEUE_LIMIT_HIGH",
    ];
    expect(&cluster, &[], &chosen)?;
    let shown = cluster.try_dagctl(["lint"])?;
    let shown = String::from_utf8_lossy(&shown.stdout).into_owned();
    ensure!(shown.contains("a noisy fan") && shown.contains("dagctl node allow"), "{shown}");
    cluster.dagctl(["node", "allow", last.as_str()])?;
    cluster.dagctl(["dag", "set", "--auto-balance", "true", "--copy-queue-max", "1000"])?;
    expect(&cluster, &[], &["SINGLE_SITE", "ONE_COPY", "MAXIMA_TOO_LOW", "NO_BACKUP"])?;
    // A single node is left: it answers without a quorum, and says whom it did not hear.
    cluster.kill_all(&names[1..])?;
    wait::until(Duration::from_secs(60), || {
        let (found, _) = codes(&cluster, &[])?;
        let silent = found.iter().filter(|code| *code == "NODE_NOT_HEARD").count();
        wait::expect(silent == 2, || format!("{found:?}"))
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn lint_judges_two_sites_with_and_without_a_witness() -> anyhow::Result<()> {
    for (shape, wanted) in [
        ("two-site-witness", vec!["SHORT_TIMEOUTS", "SHORT_TIMEOUTS", "NO_MAXIMUM", "NO_BACKUP"]),
        (
            "two-site",
            vec![
                "NO_WITNESS",
                "CONTROL_MAJORITY_IN_SITE",
                "SHORT_TIMEOUTS",
                "SHORT_TIMEOUTS",
                "NO_MAXIMUM",
                "NO_BACKUP",
            ],
        ),
    ] {
        let cluster = setup::with_database(Scratch::shape(shape)).await?;
        all_heard(&cluster)?;
        expect(&cluster, &[], &wanted)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn two_servers_and_a_witness_lack_only_a_backup_as_they_are_created() -> anyhow::Result<()> {
    let cluster = Scratch::shape("two-servers").formed().await?;
    cluster.dagctl(["db", "create", "DB1"])?;
    // On a busy machine, the first calls to the witness are slow.
    wait::until(Duration::from_secs(60), || {
        let found = codes(&cluster, &["--allow", "NO_BACKUP"])?;
        wait::expect(found.0 == ["SINGLE_SITE", "NO_BACKUP"] && found.1 == Some(0), || {
            format!("{found:?}")
        })
    })
}
