//! The active site is killed under load, the other one is activated, and the lost one comes back.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, ensure};
use dag_api::admin::v1::{CopyStatus, GetStatusResponse};
use local_cluster::Lifetime;
use serde_json::Value;

use crate::arena::Arena;
use crate::hundred;
use crate::load::{self, Supply, Way, Window};
use crate::report::Report;
use crate::traffic::Traffic;

const DATABASES: usize = 20;
const EVERY: Duration = Duration::from_millis(5);
/// For how long the databases are filled, and with mails of which size.
const FILL: (Duration, usize) = (Duration::from_secs(10), 51_200);
const PATIENCE: Duration = Duration::from_secs(300);

/// The lost site stays `away` for so long, without new mail. Times count from the loss. Without a witness, the first
/// command is typed at that moment.
pub async fn run(
    folder: &Path,
    shape: &str,
    away: Duration,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut arena = Arena::up(folder, shape, DATABASES, 1).await?;
    let window = Window::from_now(FILL.0);
    load::closed(&arena, &Supply::new(FILL.1, 5), DATABASES, Way::Unary, window).await?;
    arena.verify()?;
    let traffic = Traffic::begin(&arena, EVERY, 6).await?;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let (alpha, killed) = (["a1", "a2"].map(str::to_owned), SystemTime::now());
    arena.cluster.kill_all(&alpha)?;
    drop(traffic);

    let begin = Instant::now();
    let mut possible_loss = Duration::ZERO;
    if arena.cluster.node("w").is_err() {
        let activate = "site activate beta --lost alpha --timeout 120";
        let plan = json(&arena, &format!("{activate} --plan")).await?;
        let apply = format!("{activate} --apply {}", plan["token"].as_str().context("a token")?);
        json(&arena, &apply).await?;
        possible_loss = killed.duration_since(earliest_after(&plan)?)?;
    }
    hundred::write_all(&arena, 0).await?;
    let serving_seconds = begin.elapsed().as_secs_f64();
    wait_until(&arena, is_on_two_disks).await?;
    let two_disks_seconds = begin.elapsed().as_secs_f64();

    tokio::time::sleep(away).await;
    let (earlier, begin) = (seeds(&arena).await?, Instant::now());
    arena.cluster.start_all(&alpha, Lifetime::WithParent).await?;
    wait_until(&arena, |status| status.sites.iter().all(|site| site.started)).await?;
    let return_seconds = begin.elapsed().as_secs_f64();
    let (mut sent_bytes, mut spared_bytes) = (0, 0);
    for seed in seeds(&arena).await?.iter().filter(|seed| !earlier.contains(seed)) {
        let shown = json(&arena, &format!("ops show {seed}")).await?;
        let (sent, spared) = delta(&shown).with_context(|| format!("no delta: {shown}"))?;
        (sent_bytes, spared_bytes) = (sent_bytes + sent, spared_bytes + spared);
    }
    arena.verify()?;
    let figures = [
        ("until every database has acknowledged a message, s", serving_seconds),
        ("until two disks hold every database, s", two_disks_seconds),
        ("from the plan's earliest AFTER until the kill, s", possible_loss.as_secs_f64()),
        ("from the start of the lost nodes until their site counts again, s", return_seconds),
        ("bytes sent to their copies, including new mail", sent_bytes as f64),
        ("bytes taken from their old copies", spared_bytes as f64),
    ];
    report.figures(&format!("Active site of `{shape}` killed, {DATABASES} databases"), &figures)
}

/// Runs a `dagctl` command whose words are separated by spaces.
pub async fn json(arena: &Arena, command: &str) -> anyhow::Result<Value> {
    let words: Vec<&str> = command.split(' ').chain(["-o", "json"]).collect();
    Ok(serde_json::from_str(&arena.dagctl_beside(&words).await?)?)
}

async fn wait_until(arena: &Arena, wanted: fn(&GetStatusResponse) -> bool) -> anyhow::Result<()> {
    let end = Instant::now() + PATIENCE;
    loop {
        let status = arena.status().await?;
        // A node that has just come back still tells of the time before the loss.
        if status.sites.iter().any(|site| site.primary && site.name == "beta") && wanted(&status) {
            return Ok(());
        }
        ensure!(Instant::now() < end, "not within {PATIENCE:?}: {:?}", status.warnings);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn is_on_two_disks(status: &GetStatusResponse) -> bool {
    let passive =
        status.copies.iter().filter(|copy| copy.voter && copy.status() == CopyStatus::Healthy);
    status.databases.iter().all(|it| passive.clone().any(|copy| copy.database_id == it.database_id))
}

fn earliest_after(plan: &Value) -> anyhow::Result<SystemTime> {
    let mut earliest = SystemTime::now();
    for line in plan["databases"].as_array().context("a plan has databases")? {
        let after = line["missing_after"].as_str().with_context(|| format!("no AFTER: {line}"))?;
        earliest = earliest.min(after.parse::<jiff::Timestamp>()?.try_into()?);
    }
    Ok(earliest)
}

/// The operations that built a copy.
async fn seeds(arena: &Arena) -> anyhow::Result<Vec<u64>> {
    let all = json(arena, "ops list").await?;
    let seeds = all.as_array().into_iter().flatten().filter(|known| known["kind"] == "SeedCopy");
    Ok(seeds.filter_map(|known| known["operation"].as_u64()).collect())
}

/// Bytes sent and bytes spared.
fn delta(seed: &Value) -> Option<(u64, u64)> {
    let (_, said) = seed["steps"][0]["outcome"].as_str()?.split_once("by delta: ")?;
    let mut numbers = said.split(' ').filter_map(|word| word.parse().ok());
    numbers.next().zip(numbers.next())
}
