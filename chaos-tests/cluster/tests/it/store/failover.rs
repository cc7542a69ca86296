//! Where a database goes when its active copy is lost.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::ask;
use cluster::trial::{Promise, Trial, now};
use history::event::Phase;
use serde_json::Value;
use testkit::scratch::Scratch;

/// One for each node of the site, twice.
const KILLS: usize = 4;
const WAIT: Duration = Duration::from_secs(30);

fn failovers(events: &Value) -> Vec<(&str, &str)> {
    let events = events.as_array().into_iter().flatten();
    let text = |event: &'_ Value, name| event[name].as_str().unwrap_or_default().to_owned();
    let of_db1 = events.filter(|event| {
        text(event, "action") == "failover" && text(event, "object_named").starts_with("DB1 ")
    });
    of_db1
        .filter_map(|event| Some((event["object_named"].as_str()?, event["reason"].as_str()?)))
        .collect()
}

/// Under load, so that the copies' logs end in different places: the one in the other site may have more.
#[tokio::test(flavor = "multi_thread")]
async fn failover_stays_in_the_site_and_is_told() -> anyhow::Result<()> {
    let promise = Promise {
        reproduce: "make chaos ONLY=failover_stays",
        faults: &["active node killed"],
        acknowledged_min: 100,
    };
    let mut trial = Trial::begin(Scratch::shape("two-site-witness"), &["DB1"], promise).await?;
    let work = trial.warm_up(150, WAIT).await?;
    let mut expected = Vec::new();
    let mut lost = ask::active(&trial.cluster, "DB1")?;
    for _ in 0..KILLS {
        work.progress(50, WAIT).await?;
        let other = if lost == "a1" { "a2" } else { "a1" };
        let from = now();
        trial.cluster.kill(&lost)?;
        work.progress(50, WAIT).await?;
        // A node that has no copy learns it a moment later.
        let another =
            |status: &Value| ask::active_in(status, "DB1").is_some_and(|active| active != lost);
        let status = ask::wait_for(&trial.cluster, "another is active", WAIT, another)?;
        let active = ask::active_in(&status, "DB1").context("it is active")?;
        ensure!(active == other, "DB1 went from {lost} to {active}");
        expected.push(format!("DB1 from {lost} to {other}"));
        trial.cluster.restart(std::slice::from_ref(&lost)).await?;
        trial.fault("active node killed", &[lost], from, Some(now()))?;
        lost = active;
        ask::wait_healthy(&trial.cluster, Duration::from_secs(60))?;
    }
    let told = |_: &Value| {
        ask::json(&trial.cluster, "events --last 1000")
            .is_ok_and(|events| failovers(&events).len() >= KILLS)
    };
    let all_told = ask::wait_for(&trial.cluster, "all are told", WAIT, told);
    let events = ask::json(&trial.cluster, "events --last 1000")?;
    all_told.with_context(|| format!("{expected:?}: {:?}", failovers(&events)))?;
    let found = failovers(&events);
    ensure!(found.iter().map(|(object, _)| *object).eq(&expected), "{found:?}");
    let reason = found.first().context("a failover was told")?.1;
    ensure!(reason.contains("; mail waited "), "{reason}");
    trial.phase(Phase::After)?;
    work.progress(150, WAIT).await?;
    work.stop().await?;
    trial.judge()
}
