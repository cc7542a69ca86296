//! Databases that survive a site: `docs/runbooks/site-outlasted.md`.

use std::time::Duration;

use anyhow::ensure;
use cluster::sites::BETA;
use cluster::trial::{Trial, client, now};
use cluster::work::Work;
use cluster::{ANN, ask, mail, setup, wait};
use serde_json::Value;
use testkit::scratch::Scratch;

const CALM: Duration = Duration::from_secs(120);

/// Kills a site, restarts all that is left once it is given up, and lets it return.
async fn lose(mut trial: Trial, work: Work, lost: &[String]) -> anyhow::Result<()> {
    let (from, cluster) = (now(), &mut trial.cluster);
    let is_given_up = |status: &Value| status["warnings"].to_string().contains("SITE_GIVEN_UP");
    cluster.kill_all(lost)?;
    work.progress(100, CALM).await?;
    work.rest().await;
    ask::wait_for(cluster, "given up", CALM, is_given_up)?;
    ask::wait_for(cluster, "its votes go", CALM, |it| {
        it["databases"][0]["voters"].as_array().is_some_and(|it| it.len() == 3)
    })?;
    work.go_on();
    let left: Vec<String> =
        cluster.names().into_iter().filter(|name| !lost.contains(name)).collect();
    cluster.kill_all(&left)?;
    cluster.restart(&left).await?;
    work.progress(100, CALM).await?;
    cluster.restart(lost).await?;
    let all = cluster.names().len();
    let all_vote =
        |it: &Value| it["databases"][0]["voters"].as_array().is_some_and(|it| it.len() == all);
    let status = ask::wait_for(cluster, "it is back", CALM, |it| {
        it["healthy"] == true && !is_given_up(it) && all_vote(it)
    })?;
    ensure!(status["databases"][0]["generation"] == 1, "{:#}", status["databases"]);
    trial.fault("killed", lost, from, Some(now()))?;
    trial.end(work).await
}

#[tokio::test(flavor = "multi_thread")]
async fn site_outlasted() -> anyhow::Result<()> {
    let (trial, work) =
        Trial::under_load("two-site-witness", &["DB1", "DB2"], "site_outlasted", "killed").await?;
    let set = "db set --all --survive site";
    let is_priced = |_: &Value| {
        ask::plan(&trial.cluster, set).is_ok_and(|plan| plan[1]["round_trip_ms"].is_number())
    };
    ask::wait_for(&trial.cluster, "the plan has milliseconds", CALM, is_priced)?;
    ask::json(&trial.cluster, set)?;
    lose(trial, work, &["a1".into(), "a2".into()]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn with_one_server_in_each_site_it_is_the_default() -> anyhow::Result<()> {
    let shape = setup::one_server_in_each_site()?;
    let (trial, work) = Trial::under_load(
        &shape.path().to_string_lossy(),
        &["DB1"],
        "one_server_in_each",
        "killed",
    )
    .await?;
    ensure!(ask::status(&trial.cluster)?["databases"][0]["survive"] == "site");
    lose(trial, work, &["n1".into()]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn it_needs_a_third_place() -> anyhow::Result<()> {
    let cluster = Scratch::shape("two-site").formed().await?;
    ask::refused_by_check(&cluster, "db create DB1 --survive site", "third-place")?;
    cluster.dagctl(["db", "create", "DB1"])?;
    ask::refused_by_check(&cluster, "db set DB1 --survive site", "third-place")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_is_created_without_the_other_site_has_three_voters() -> anyhow::Result<()>
{
    let mut cluster = setup::with_database(Scratch::shape("two-site-witness")).await?;
    // No site is given up automatically while it has the only copies of a database.
    ask::json(&cluster, "db create AWAY --copies b1,b2 --skip both-sites")?;
    cluster.kill_all(&BETA.names())?;
    ask::json(&cluster, "db create NEW --survive site --copies a1,a2,b1,b2 --timeout 60")?;
    let has_voters = |count| {
        move |status: &Value| {
            ask::voters(status, "NEW") == count
                && !status["warnings"].to_string().contains("NEW is running on")
        }
    };
    ask::wait_for(&cluster, "alpha votes with the witness", CALM, has_voters(2))?;
    wait::for_success(CALM, || cluster.dagctl(["mailbox", "create", ANN, "--db", "NEW"]))?;
    let (sender, content) = (client(&cluster, CALM)?, |_| b"Subject: kept\r\n\r\n".to_vec());
    mail::deliver_one(&sender, "kept", ANN, content(0)).await?;

    cluster.kill("a1")?;
    cluster.restart(&BETA.names()).await?;
    mail::expect_inbox(&sender, ANN, 1, content).await?;
    ask::wait_for(&cluster, "both sites vote", CALM, has_voters(4)).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn without_it_an_activation_warns_of_a_single_voter() -> anyhow::Result<()> {
    let cluster = setup::with_one_copy_in_beta().await?;
    ask::json(&cluster, "db create DB2 --copies a1,a2,b1 --survive site")?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::expect_plan(&cluster, "site activate beta", &["beta has only one copy of DB1. New mail"])
}
