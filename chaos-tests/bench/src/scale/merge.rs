//! The time and the memory of the merge after a site loss, beside another build.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use local_cluster::Lifetime;

use super::fill::Filler;
use super::{Ratio, Run, turns};
use crate::arena::{Arena, Layout};
use crate::site_loss::json;

const DATABASES: u64 = 2;
const MAILBOXES: u64 = 10_000;
const IN_FLIGHT: usize = 64;

/// Each round has a new cluster. The last merge has ten times the mail.
pub async fn measure(run: &mut Run<'_>) -> anyhow::Result<()> {
    let Some(builds) = run.builds()? else { return run.skip("it needs --against") };
    let mailboxes = run.scaled(MAILBOXES / DATABASES) * DATABASES;
    let (mut seconds, mut usual_mib) = ([Vec::new(), Vec::new()], Vec::new());
    for round in 0..run.rounds(5) {
        for place in turns(round, 2) {
            let (time, mib) = merge(run.folder, &builds[place], mailboxes, mailboxes).await?;
            seconds[place].push(time);
            usual_mib.extend((place == 0).then_some(mib));
        }
    }
    let name = format!("Merge of {mailboxes} mailboxes: this build / the other");
    run.ratio(Ratio::of_rounds(&name, "s", seconds)?.target(1.5, 1.1))?;
    let (_, mib) = merge(run.folder, &builds[0], mailboxes, 10 * mailboxes).await?;
    let usual_mib = usual_mib.iter().sum::<f64>() / usual_mib.len() as f64;
    run.ratio(Ratio::of(
        "Memory of the merging node: ten times the mail / once",
        "MiB",
        mib,
        usual_mib,
    )?)
}

/// Returns the seconds from the return of the lost node until its merge has ended, and its peak memory in MiB.
async fn merge(
    folder: &Path,
    bins: &Path,
    mailboxes: u64,
    lost: u64,
) -> anyhow::Result<(f64, f64)> {
    let layout = Layout::new("two-site", DATABASES as usize, (mailboxes / DATABASES) as usize)?;
    let mut arena = Arena::of(folder, Layout { bins: bins.into(), ..layout }).await?;
    arena.dagctl(&["status", "--wait-healthy", "--timeout", "120"])?;
    arena.verify()?;
    let [alpha, beta] = [["a1", "a2"], ["b1", "b2"]].map(|site| site.map(str::to_owned));
    arena.cluster.kill_all(&beta)?;
    let mail = |id| format!("Subject: {id}\r\n\r\n{}\r\n", "text ".repeat(200)).into_bytes();
    Filler::new(&arena, IN_FLIGHT)?.deliver(0..lost, mail).await?;
    arena.cluster.kill_all(&alpha)?;
    arena.cluster.start_all(&beta, Lifetime::WithParent).await?;
    let activate = "site activate beta --lost alpha --timeout 120";
    let plan = json(&arena, &format!("{activate} --plan")).await?;
    json(&arena, &format!("{activate} --apply {}", plan["token"].as_str().context("a token")?))
        .await?;
    wait_merged(&arena, "b1").await?;

    let begin = Instant::now();
    arena.cluster.start_all(&alpha[..1], Lifetime::WithParent).await?;
    let merged = wait_merged(&arena, "a1").await?;
    ensure!(merged + IN_FLIGHT as u64 >= lost, "only {merged} of {lost} messages were merged");
    let peak_kib = cluster::node::peak_kib(arena.pid("a1")?.try_into()?)?;
    Ok((begin.elapsed().as_secs_f64(), peak_kib as f64 / 1_024.0))
}

/// Returns the number of messages that the node has recovered.
async fn wait_merged(arena: &Arena, node: &str) -> anyhow::Result<u64> {
    loop {
        let status = arena.status().await?;
        let mut nodes = status.nodes.iter().filter_map(|it| it.node.as_ref());
        let id = nodes.find(|it| it.name == node).context("the node")?.node_id;
        if let Some(merge) = status.merges.iter().find(|it| it.node_id == id && !it.pending) {
            return Ok(merge.messages);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
