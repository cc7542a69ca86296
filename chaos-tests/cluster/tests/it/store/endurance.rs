//! The whole product under drawn faults and operations: two sites at a distance, TLS, Postfix, accounts, filters,
//! shares, POP3, a gRPC front end, the backup and the console. A restore must then match the users' own record.

mod faults;
mod growth;
mod ledger;
mod provider;
mod user;

use std::collections::HashSet;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, ensure};
use cluster::{ask, damage, wait};
use local_cluster::mail::Dice;

use self::faults::Fault;
use self::growth::Samples;
use self::provider::{DATABASES, Provider};
use self::user::{Crowd, User};

/// A copy whose rebuild fails is begun again after a minute, and so is a redirect whose gateway has died.
const PATIENCE: Duration = Duration::from_secs(300);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces, ext4, tun, postfix"]
async fn each_fault_once() -> anyhow::Result<()> {
    run(Duration::ZERO).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces, ext4, tun, postfix, long-run"]
async fn an_hour() -> anyhow::Result<()> {
    let length = Duration::from_secs(cluster::number("HOLDFAST_SECONDS", 3600));
    let Some(Totals { operations, faults, samples }) = run(length).await? else { return Ok(()) };
    // A run that did little proves little.
    let minutes = length.as_secs() / 60;
    ensure!(faults >= minutes && operations >= minutes * 200_000 / 60, "too little has happened");
    samples.expect_no_growth()
}

struct Totals {
    operations: u64,
    faults: u64,
    samples: Samples,
}

/// Returns `None` if the test has already run in another process.
async fn run(length: Duration) -> anyhow::Result<Option<Totals>> {
    let Some(provider) = Provider::start(length).await? else { return Ok(None) };
    let directory = provider.probed.cluster.directory();
    let totals = exercise(provider, length).await;
    if totals.is_err() {
        eprintln!("The logs and the disks are kept in {}", directory.path().display());
        std::mem::forget(directory);
    }
    totals.map(Some)
}

async fn exercise(mut provider: Provider, length: Duration) -> anyhow::Result<Totals> {
    let seed = cluster::number("HOLDFAST_SEED", 1);
    let crowd = Crowd::begin(&provider.probed)?;
    crowd.progress()?;
    let (mut dice, mut samples, begun) = (Dice::new(seed), Samples::default(), Instant::now());
    let (mut first, mut faults) = (Fault::ALL.to_vec(), 0);
    while !first.is_empty() || begun.elapsed() < length {
        let fault = match first.len() as u64 {
            0 => *damage::draw(&Fault::ALL, &mut dice).context("a fault")?,
            left => first.remove(dice.below(left) as usize),
        };
        // A program that has just started has empty caches, so it gets time before its memory is sampled.
        provider.spares_some =
            !length.is_zero() && first.is_empty() && begun.elapsed() > length / 3;
        if provider.spares_some && fault == Fault::SiteLoss {
            continue;
        }
        faults += 1;
        eprintln!("{:.0?}, {} acknowledged: {fault:?}", begun.elapsed(), crowd.acknowledged());
        let context = || format!("fault {faults}, {fault:?}, with HOLDFAST_SEED={seed}");
        fault.inflict(&mut provider, &crowd, &mut dice).await.with_context(context)?;
        ask::wait_healthy(&provider.probed.cluster, PATIENCE).with_context(context)?;
        crowd.progress().with_context(context)?;
        if provider.spares_some && begun.elapsed() > length / 2 {
            samples.take(&provider.spared_processes()?)?;
        }
        if !length.is_zero() {
            tokio::time::sleep(Duration::from_secs(dice.below(20))).await;
        }
    }
    let (operations, ended) = (crowd.acknowledged(), SystemTime::now());
    let mut users = crowd.stop()?;
    let messages: usize = users.iter().map(User::messages).sum();
    eprintln!(
        "{:.0?}: {faults} faults, {operations} operations, {messages} messages",
        begun.elapsed()
    );

    expect_everything(&provider.probed, &mut users, provider.flooded)?;
    wait::until(PATIENCE, || {
        let sent = provider.relay.accepted("RCPT TO:<far@example.net>");
        let sent: HashSet<_> = sent.iter().filter_map(|it| ledger::subject_in(it)).collect();
        let unsent = users.iter().flat_map(User::redirected).find(|it| !sent.contains(it.as_str()));
        wait::expect(unsent.is_none(), || format!("not redirected: {unsent:?}"))
    })?;
    let bounces = provider.postfix.bounces()?;
    ensure!(bounces.is_empty(), "{bounces:#?}");
    let cluster = &provider.probed.cluster;
    let is_sound = |it: &serde_json::Value| it["healthy"] == true && damage::is_scrubbed(it, ended);
    ask::wait_for(cluster, "every copy is scrubbed", PATIENCE, is_sound)?;
    DATABASES.iter().try_for_each(|database| ask::expect_equal(cluster, database, 4))?;
    provider.probed.wait_good()?;

    let flooded = provider.flooded;
    let restored = provider.restore().await?;
    expect_everything(&restored, &mut users, flooded).context("after the restore")?;
    Ok(Totals { operations, faults, samples })
}

/// Mail may still be in Postfix's queue, so this waits for it.
fn expect_everything(
    probed: &cluster::console::Probed,
    users: &mut [User],
    flooded: u64,
) -> anyhow::Result<()> {
    let gateway = &probed.gateways[0];
    for user in users {
        wait::for_success(PATIENCE, || user.verify(gateway.host))?;
    }
    gateway.login("flooded")?.expect("STATUS INBOX (MESSAGES)", &format!("(MESSAGES {flooded})"))
}
