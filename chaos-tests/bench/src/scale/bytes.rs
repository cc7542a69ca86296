//! Bytes written, disk space after deletions, and the start of a node with a full store.

use std::time::{Duration, Instant};

use dag_api::limits::MESSAGES_PER_CALL_MAX;
use dag_client::Expunge;
use dag_client::v1::{UidRange, UidSet};
use local_cluster::Lifetime;
use local_cluster::mail::{self, Dice, Pool};

use super::fill::Filler;
use super::{Ratio, Run, bytes_read, megabytes, stop, stored_bytes, turns};
use crate::arena::{Arena, Layout};
use crate::{disk, hundred};

const NODE: &str = "n1";
const DELETED_PERCENT: u64 = 30;

/// Messages of 32 KB, one at a time, with the smallest memory budget.
pub async fn written(run: &mut Run<'_>) -> anyhow::Result<()> {
    let layout = Layout::new("single-node", 1, 100)?.set(&["budget.memory=8MiB"])?;
    let arena = Arena::of(run.folder, layout).await?;
    let (before, pool) = (arena.cluster.figures(), Pool::new(1_024, 32_768));
    let mail = Filler::new(&arena, 1)?.deliver(0..run.scaled(40_000), |id| pool.mail(id)).await?;
    let written = (arena.cluster.figures() - before).written_bytes;
    let name = "Bytes written / bytes of 32 KB messages, delivered singly";
    run.ratio(Ratio::of(name, "MB", megabytes(written), megabytes(mail))?.target(4.0, 3.0))
}

/// Many databases with messages of mixed sizes.
pub async fn mixed(run: &mut Run<'_>) -> anyhow::Result<()> {
    let databases = usize::from(run.options.databases);
    let layout = || Layout::new("single-node", databases, 1)?.set(&["budget.memory=16MiB"]);
    let mut empty = Arena::of(run.folder, layout()?).await?;
    stop(&mut empty, NODE)?;
    let mut full = Arena::of(run.folder, layout()?).await?;
    let before = full.cluster.figures();
    // With fewer in flight than there are databases, each database gets its messages singly.
    let filler = Filler::new(&full, databases.div_ceil(6))?;
    let mail = filler.deliver(0..run.scaled(60_000), mail::mixed).await?;
    drop(filler);
    let written = (full.cluster.figures() - before).written_bytes;
    let name = format!("Bytes written / bytes of mixed messages, {databases} databases");
    run.ratio(Ratio::of(&name, "MB", megabytes(written), megabytes(mail))?)?;
    // The starts come before the erasure, which purges the logs and would make them cheaper.
    let started = starts(run, [&mut full, &mut empty]).await;
    let measured = space(run, &mut full).await;
    started.and(measured)
}

/// Starts the full and the empty node in turn.
async fn starts(run: &mut Run<'_>, arenas: [&mut Arena; 2]) -> anyhow::Result<()> {
    let (mut seconds, mut read) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
    stop(arenas[0], NODE)?;
    for round in 0..run.rounds(5) {
        for place in turns(round, 2) {
            let arena = &mut *arenas[place];
            disk::settle(run.folder)?;
            let begin = Instant::now();
            start(arena).await?;
            hundred::write_all(arena, round as u64 + 1).await?;
            seconds[place].push(begin.elapsed().as_secs_f64());
            read[place].push(megabytes(bytes_read(arena, NODE)?));
            stop(arena, NODE)?;
        }
    }
    let name = "Start after a clean stop: full store / empty store";
    run.ratio(Ratio::of_rounds(name, "s", seconds)?.target(1.5, 1.1))?;
    run.ratio(Ratio::of_rounds("Bytes read at the start: full store / empty store", "MB", read)?)
}

async fn start(arena: &mut Arena) -> anyhow::Result<()> {
    arena.cluster.start(NODE, Lifetime::WithParent).await?;
    arena.wait_mounted(arena.databases.len(), Duration::from_secs(120)).await.map(drop)
}

/// Disk space per live byte after the deletions, and after an erasure.
async fn space(run: &mut Run<'_>, arena: &mut Arena) -> anyhow::Result<()> {
    start(arena).await?;
    let live = megabytes(delete(arena).await?);
    let note = |run: &mut Run<'_>, when: &str| {
        for (what, except) in [("without logs", &["log"][..]), ("with logs", &[])] {
            let name = format!("Disk {what} / live mail, {when}");
            run.ratio(Ratio::of(
                &name,
                "MB",
                megabytes(stored_bytes(arena, NODE, except)?),
                live,
            )?)?;
        }
        anyhow::Ok(())
    };
    note(run, &format!("after deleting {DELETED_PERCENT}%"))?;
    // Expiry lags by the time for which the node was stopped.
    arena.dagctl_beside(&["dag", "time", "--accept"]).await?;
    let begin = Instant::now();
    arena.dagctl_beside(&["db", "erase", "--apply", "--timeout", "5m"]).await?;
    run.report
        .series("Seconds for `db erase` of the mixed store", vec![begin.elapsed().as_secs_f64()])?;
    note(run, "after `db erase`")
}

/// Expunges a random share of every INBOX beyond recovery, and returns the size of what is left.
async fn delete(arena: &Arena) -> anyhow::Result<u64> {
    let (client, mut dice, mut live) = (arena.client()?, Dice::new(1), 0);
    for mailbox in arena.databases.iter().flat_map(|target| &target.mailboxes) {
        let folder_id = client.inbox(&mailbox.address).await?.folder_id;
        let mut doomed = Vec::new();
        for message in client.list_all(&mailbox.address, &folder_id).await? {
            if dice.below(100) < DELETED_PERCENT {
                doomed.push(UidRange { first: message.uid, last: message.uid });
            } else {
                live += message.size;
            }
        }
        for ranges in doomed.chunks(MESSAGES_PER_CALL_MAX as usize) {
            let (folder_id, uids) = (folder_id.clone(), UidSet { ranges: ranges.to_vec() });
            let expunge = Expunge { folder_id, uids, beyond_recovery: true, ..Expunge::default() };
            client.expunge(&mailbox.address, expunge).await?;
        }
    }
    Ok(live)
}
