//! Files of running copies rot while clients work and the scrub runs. `HOLDFAST_SEED` draws the damage.

use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use cluster::damage::{Harm, draw, files_like, flip_bodies, is_scrubbed, numbered, repairs};
use cluster::trial::{Promise, Trial, now};
use cluster::work::{Load, Work};
use cluster::{ask, wait};
use history::event::Phase;
use local_cluster::mail::Dice;
use testkit::scratch::Scratch;

use super::sent::{CALM, Sent, insist};

const MESSAGES: u64 = 90;

#[tokio::test(flavor = "multi_thread")]
async fn files_rot_under_load_and_nothing_is_lost() -> anyhow::Result<()> {
    let seed = cluster::number("HOLDFAST_SEED", 1);
    let reproduce = format!("HOLDFAST_SEED={seed} make chaos ONLY=files_rot_under_load");
    let scratch = Scratch::shape("three-node").set("compression=false").set("scrub.every=2s");
    let (cluster, mut dice) = (scratch.formed().await?, Dice::new(seed));
    let mut sent = Sent::to_new_database(&cluster)?;
    sent.deliver_all((0..MESSAGES).map(|number| numbered(number, 4_000)), 8).await?;
    let promise = Promise { reproduce: &reproduce, faults: &["rot"], acknowledged_min: 50 };
    let trial = Trial::over(cluster, &["DB1"], promise)?;
    let load = Load { mailboxes: 2, pause: Duration::from_millis(100), ..Load::default() };
    let work = Work::begin(&trial, &load).await?;
    work.progress(100, CALM).await?;
    trial.phase(Phase::Faults)?;
    let (cluster, names, from) = (&trial.cluster, trial.cluster.names(), now());

    // Every copy loses other bodies at the same time, and only the scrub reads them.
    for (place, node) in (0..).zip(&names) {
        flip_bodies(cluster, node, "DB1", (place..MESSAGES).step_by(3))?;
    }
    for node in &names {
        let is_whole = || Ok(repairs(cluster, node)? as u64 >= MESSAGES / 3);
        ask::eventually("the scrub repairs every body", CALM, is_whole)?;
    }
    for pattern in ["state/*.body", "index/*/*", "state/*.sst", "log/*.seg"] {
        let active = ask::active(cluster, "DB1")?;
        // A snapshot flushes the copy.
        insist(cluster, &format!("snapshot create DB1 --node {active}"))?;
        let harm = *draw(&Harm::ALL, &mut dice).context("a kind of damage")?;
        // A compaction may delete the file first, and a new copy has no index yet.
        wait::for_success(CALM, || {
            let files = files_like(cluster, &active, &format!("copies/16/gen-*/{pattern}"))?;
            let file = draw(&files, &mut dice).context(pattern)?;
            let at = harm.inflict(file, &mut dice)?;
            eprintln!("{harm:?} at {at} of {}", file.display());
            Ok(())
        })?;
        // A pass that was running may have been past the damage.
        for _ in 0..2 {
            let since = SystemTime::now();
            let is_over = |it: &serde_json::Value| it["healthy"] == true && is_scrubbed(it, since);
            ask::wait_for(cluster, &format!("{pattern}; {reproduce}"), CALM, is_over)?;
        }
        sent.expect_all_on(cluster, &active).await.context(reproduce.clone())?;
        work.progress(20, CALM).await?;
    }
    trial.fault("rot", &names, from, Some(now()))?;
    trial.end(work).await
}
