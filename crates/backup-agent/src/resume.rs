//! Brings the mirror to the repository's latest point when the agent starts, whatever state it was left in.
//!
//! Newer segments are replayed because that is cheap. What counts is the check afterwards: a mailbox whose rows do not
//! have the digest of the latest point is read from the repository, and if that fails, taken from the DAG again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use backup::{Error, MailboxEntry, Point, Repository, Scanned};
use backup_rules::{Entry, Ledger, Progress, Slot};
use dag_types::Write;
use futures::{StreamExt as _, stream};

use crate::context::Context;
use crate::mirror::{Mirror, Saved, slot};

/// From this many segments on, reading the mailboxes that differ is cheaper than a replay.
const REPLAYED_SEGMENTS: u64 = 10_000;
/// The mailboxes that are read at the same time.
const READERS: usize = 4;
/// The longest wait for a sign of another agent.
const LONGEST_WATCH: Duration = Duration::from_secs(30);

/// Returns the point that the mirror is then at. `old` is the one that it has recorded.
pub async fn resume(context: &Context, mirror: &Mirror, old: &Saved) -> anyhow::Result<Saved> {
    let repository = &context.repository;
    repository.refresh().await?;
    let is_on_chain =
        repository.point_info(old.number()).is_none_or(|it| Some(it.segment) == old.segment);
    let is_last = || is_on_chain && repository.latest().is_none_or(|it| it.number <= old.number());
    let sent = mirror.outbox().read()?.filter(|it| it.name.kind.point() == Some(old.number() + 1));
    if let Some(segment) = sent.as_ref().filter(|_| is_last()) {
        context.checked_now_ms().await?;
        context.upload(segment).await?;
    }
    repository.recall_findings().await?;
    let mut saved = old.clone();
    if let Some(latest) = repository.latest().filter(|_| !is_last()) {
        tracing::info!(
            point = old.number(),
            latest = latest.number,
            "updating the mirror from the repository"
        );
        if is_on_chain && old.segment.is_some() && latest.number - old.number() <= REPLAYED_SEGMENTS
        {
            tolerate_damage(replay(repository, mirror, old.number() + 1..=latest.number).await)?;
        }
        saved = match tolerate_damage(repository.point(latest.number).await.map_err(Into::into))? {
            Some(point) => saved_at(point),
            None => unreadable_point(repository, old).await?,
        };
        (saved.segment, saved.compared_ms) = (Some(latest.segment), old.compared_ms.clone());
        if sent.is_none_or(|sent| sent.name != latest.segment) {
            watch_for_another_agent(context, backup::millis(latest.time)).await;
        }
    }
    repair_rows(repository, mirror, &mut saved).await?;
    mirror.record(old, &saved)?;
    mirror.outbox().clear()?;
    Ok(saved)
}

/// An agent that is still running will upload another segment soon. The first round then stops this one, and not the
/// one that came first.
async fn watch_for_another_agent(context: &Context, latest_ms: u64) {
    let age = Duration::from_millis(context.now_ms().saturating_sub(latest_ms));
    let quiet = context.settings.interval.saturating_mul(3).min(LONGEST_WATCH);
    tokio::time::sleep(quiet.saturating_sub(age)).await;
}

/// Damage is no reason to stop saving mail. The verification reports it.
fn tolerate_damage<T>(result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    let Err(error) = result else { return result.map(Some) };
    match error.downcast_ref::<Error>() {
        Some(Error::Unprotected { .. } | Error::Erased(_)) => Ok(None),
        Some(cause) if cause.is_damage() => {
            tracing::error!(code = cause.code(), "{cause} What it affects will be saved again.");
            Ok(None)
        }
        _ => Err(error),
    }
}

async fn replay(
    repository: &Repository,
    mirror: &Mirror,
    numbers: std::ops::RangeInclusive<u64>,
) -> anyhow::Result<()> {
    let mut batch = mirror.batch();
    for number in numbers {
        let mut changes = repository.changes(number).await?;
        for (mailbox, entry) in &changes.mailboxes {
            if entry.is_none_or(|entry| entry.entered == number) {
                batch.clear(slot(*mailbox))?;
            }
        }
        while let Some(block) = changes.rows.next().await {
            for (mailbox, writes) in block? {
                writes.into_iter().try_for_each(|write| batch.write(slot(mailbox), write))?;
            }
        }
    }
    Ok(batch.finish()?)
}

/// A point has no cursors, so every database will be compared. It does not say since when a listed mailbox has been
/// waiting for its first capture either, so the directory's time starts at 0.
fn saved_at(point: Point) -> Saved {
    let mut ledger = Ledger { dag: point.header.dag, ..Ledger::default() };
    for database in &point.header.databases {
        if let Some(complete_until_ms) = database.complete_until.map(backup::millis) {
            ledger
                .databases
                .insert(database.id, Progress { complete_until_ms, ..Progress::default() });
        }
    }
    let mut entries = BTreeMap::new();
    for (mailbox, listed) in point.mailboxes {
        let kept_until_ms = listed.complete_until.map(backup::millis);
        let entry = Entry { database: listed.database, digest: Some(listed.digest), kept_until_ms };
        ledger.mailboxes.insert(slot(mailbox), entry);
        entries.insert(slot(mailbox), listed);
    }
    Saved { ledger, entries, directory: Arc::new(point.directory_rows), ..Saved::default() }
}

/// The backup starts again with nothing, but still only for the DAG that the repository is for.
async fn unreadable_point(repository: &Repository, old: &Saved) -> anyhow::Result<Saved> {
    let mut ledger = Ledger { dag: old.ledger.dag, ..Ledger::default() };
    for point in repository.points().into_iter().rev() {
        match repository.header(point.number).await {
            Ok(header) => {
                ledger.dag = header.dag;
                break;
            }
            Err(error) if error.is_damage() => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Saved { ledger, ..Saved::default() })
}

/// Makes the rows agree with the ledger, or else the ledger with the rows.
async fn repair_rows(
    repository: &Repository,
    mirror: &Mirror,
    saved: &mut Saved,
) -> anyhow::Result<()> {
    let (digests, number) = (mirror.snapshot().digests()?, saved.number());
    let mut batch = mirror.batch();
    digests
        .keys()
        .filter(|slot| !saved.has_rows(**slot))
        .try_for_each(|slot| batch.clear(*slot))?;
    batch.finish()?;
    let is_wrong = |(slot, entry): &(&Slot, &MailboxEntry)| {
        saved.has_rows(**slot) && digests.get(slot) != Some(&entry.digest)
    };
    let wrong: Vec<MailboxEntry> =
        saved.entries.iter().filter(is_wrong).map(|(_, it)| *it).collect();
    let load = |entry: MailboxEntry| async move {
        (slot(entry.mailbox), load_mailbox(repository, mirror, number, &entry).await)
    };
    let mut loads = stream::iter(wrong).map(load).buffer_unordered(READERS);
    while let Some((slot, is_loaded)) = loads.next().await {
        if !is_loaded? {
            let entry = saved.ledger.mailboxes[&slot];
            let kept_until_ms = Some(saved.ledger.complete_until_ms(&entry));
            saved.ledger.mailboxes.insert(slot, Entry { digest: None, kept_until_ms, ..entry });
        }
    }
    Ok(())
}

/// Replaces the rows of a mailbox. If the repository does not have them, it leaves none and returns false.
async fn load_mailbox(
    repository: &Repository,
    mirror: &Mirror,
    point: u64,
    entry: &MailboxEntry,
) -> anyhow::Result<bool> {
    let (slot, mut batch) = (slot(entry.mailbox), mirror.batch());
    let mut written = batch.clear(slot);
    let take = |scanned| {
        if written.is_ok() {
            written = match scanned {
                Scanned::Restart => batch.clear(slot),
                Scanned::Rows(rows) => rows
                    .into_iter()
                    .try_for_each(|(key, value)| batch.write(slot, Write::Put { key, value })),
            };
        }
    };
    let scanned = repository.scan_mailbox(point, entry, take).await;
    written?;
    let is_loaded = tolerate_damage(scanned.map_err(Into::into))?.is_some();
    if !is_loaded {
        batch.clear(slot)?;
    }
    batch.finish()?;
    Ok(is_loaded)
}
