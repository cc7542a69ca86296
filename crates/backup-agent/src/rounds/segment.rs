//! Turns finished captures into a segment, and once that is uploaded, into the mirror's next state.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use backup::{DatabaseState, MailboxEntry, PointHeader, Sealed, SegmentWriter, timestamp};
use backup_rules::{Effects, Entrance, Kind, Round, Slot};
use bytes::Bytes;
use dag_types::{DatabaseId, MailboxId, Write};
use mailbox::backup::owner_of;

use crate::calendar;
use crate::capture::{Ahead, Captured, Check};
use crate::context::Context;
use crate::lock;
use crate::mirror::{DirectoryRows, Mirror, MirrorFault, Saved, reference};
use crate::source::Overview;

/// The incomplete mailboxes that a segment names. With more, a reader of the repository counts none as protected.
const NAMED: usize = 256;

/// What a round read before its captures started.
pub struct Reading {
    pub overview: Overview,
    pub round: Arc<Round>,
    pub directory: Arc<DirectoryRows>,
}

/// A segment whose other objects are uploaded.
pub struct Prepared {
    pub segment: Sealed,
    /// The point that it makes.
    pub saved: Saved,
    pub round: Arc<Round>,
    pub captures: BTreeMap<DatabaseId, Captured>,
    effects: Effects,
}

impl Prepared {
    pub async fn new(
        context: &Context,
        old: &Saved,
        reading: &Reading,
        mut captures: BTreeMap<DatabaseId, Captured>,
        aheads: BTreeMap<DatabaseId, &Ahead>,
    ) -> anyhow::Result<Self> {
        let mut writer = context.repository.segment_writer(old.segment)?;
        // Nothing carries over then, and the earlier points may be unreadable.
        if old.entries.is_empty() && old.directory.is_empty() {
            writer.start_afresh();
        }
        let (mut saved, effects) = next_point(old, reading, &captures, writer.number());
        for (database, captured) in &mut captures {
            add_rows(context, &mut writer, captured, &effects).await?;
            add_bodies(context, &mut writer, captured, &effects, aheads[database]).await?;
        }
        for (slot, entry) in saved.entry_changes(old) {
            match entry {
                Some(entry) => writer.set_mailbox(*entry),
                None => writer.remove_mailbox(reference(*slot)),
            }
        }
        writer.add_directory_rows(saved.directory_changes(old));
        let findings = lock(&context.damage).record(&context.repository, writer.number());
        writer.set_findings(findings);
        let date = calendar::date(context, old.segment).await?;
        if date.is_correction {
            tracing::warn!("the last restore points are dated in the future; this one is not");
            writer.correct_time();
        }
        let mut objects = writer.finish(header(context, reading, &saved, date.time_ms))?;
        let segment = objects.pop().expect("a writer returns its head");
        context.upload_all(objects).await?;
        saved.segment = Some(segment.name);
        Ok(Self { segment, saved, round: reading.round.clone(), captures, effects })
    }

    /// Moves the mirror from `old` to this point.
    pub fn apply(&mut self, mirror: &Mirror, old: &Saved) -> anyhow::Result<()> {
        self.write_rows(mirror)
            .and_then(|()| Ok(mirror.record(old, &self.saved)?))
            .context(MirrorFault)
    }

    fn write_rows(&mut self, mirror: &Mirror) -> anyhow::Result<()> {
        let mut batch = mirror.batch();
        for captured in self.captures.values_mut() {
            for write in captured.rows.read()? {
                let write = write?;
                if let Some(slot) = accepted(&self.effects, &captured.capture, owner(&write)?) {
                    batch.write(slot, write)?;
                }
            }
        }
        self.effects.removed.iter().try_for_each(|slot| batch.clear(*slot))?;
        for slot in self.effects.taken.keys() {
            ensure!(
                batch.digest(*slot)? == self.saved.entries[slot].digest,
                "the rows of mailbox {} do not have the digest that was saved",
                slot.mailbox
            );
        }
        Ok(batch.finish()?)
    }
}

/// The point after these captures, apart from the name of its segment.
fn next_point(
    old: &Saved,
    reading: &Reading,
    captures: &BTreeMap<DatabaseId, Captured>,
    number: u64,
) -> (Saved, Effects) {
    let mut saved = Saved { directory: reading.directory.clone(), ..old.clone() };
    let effects = saved.ledger.commit(&reading.round, captures.values().map(|it| &it.capture));
    for (slot, database) in &effects.taken {
        let taken = &captures[database].taken[&slot.mailbox];
        let (entered, needs_base) = match (taken.entrance, old.entries.get(slot)) {
            (None, Some(earlier)) => (earlier.entered, earlier.needs_base),
            (entrance, _) => (number, entrance != Some(Entrance::Segment)),
        };
        let entry = MailboxEntry {
            mailbox: reference(*slot),
            database: *database,
            digest: taken.digest,
            messages: taken.messages,
            size_bytes: taken.size_bytes,
            entered,
            needs_base,
            complete_until: None,
        };
        saved.entries.insert(*slot, entry);
    }
    saved.entries.retain(|slot, entry| {
        let known = saved.ledger.mailboxes.get(slot);
        entry.complete_until = known.and_then(|it| it.kept_until_ms).map(timestamp);
        known.is_some()
    });
    saved.compared_ms.retain(|database, _| saved.ledger.databases.contains_key(database));
    for (database, captured) in captures {
        if captured.check == Some(Check::Finished) || !saved.compared_ms.contains_key(database) {
            saved.compared_ms.insert(*database, captured.capture.noted_ms());
        }
    }
    (saved, effects)
}

/// The slot of a mailbox, if the point takes it from this capture.
fn accepted(
    effects: &Effects,
    capture: &backup_rules::Capture,
    mailbox: MailboxId,
) -> Option<Slot> {
    let slot = capture.slot(mailbox);
    (effects.taken.get(&slot) == Some(&capture.database())).then_some(slot)
}

fn owner(write: &Write) -> anyhow::Result<MailboxId> {
    owner_of(write.key()).context("a captured row belongs to no mailbox")
}

async fn add_rows(
    context: &Context,
    writer: &mut SegmentWriter,
    captured: &mut Captured,
    effects: &Effects,
) -> anyhow::Result<()> {
    let Captured { capture, taken, rows, .. } = captured;
    let waits_for_base = |mailbox: &MailboxId| taken[mailbox].entrance == Some(Entrance::Base);
    for write in rows.read()? {
        let write = write?;
        let slot = accepted(effects, capture, owner(&write)?);
        if let Some(slot) = slot.filter(|slot| !waits_for_base(&slot.mailbox)) {
            writer.add_rows(reference(slot), [write])?;
            context.upload_all(writer.take_ready()).await?;
        }
    }
    for mailbox in taken.keys().filter(|mailbox| waits_for_base(mailbox)) {
        if let Some(slot) = accepted(effects, capture, *mailbox) {
            writer.raise_counters(reference(slot), &taken[mailbox].counters);
        }
    }
    Ok(())
}

async fn add_bodies(
    context: &Context,
    writer: &mut SegmentWriter,
    captured: &mut Captured,
    effects: &Effects,
    ahead: &Ahead,
) -> anyhow::Result<()> {
    let mut inline: HashMap<Bytes, Bytes> = HashMap::new();
    for write in captured.inline.read()? {
        if let Write::Put { key, value } = write? {
            inline.insert(key, value);
        }
    }
    let mut gaps = Vec::new();
    for (mailbox, body) in &captured.gained {
        let Some(slot) = accepted(effects, &captured.capture, *mailbox) else { continue };
        if captured.gaps.contains(&body.digest) {
            gaps.push((slot, body.digest));
            continue;
        }
        let (mailbox, hash) = (reference(slot), &body.digest);
        if let Some(location) = ahead.location(hash) {
            writer.add_location(mailbox, hash, &location);
        } else if !writer.share_body(mailbox, hash) {
            writer.add_body(
                mailbox,
                hash,
                inline.get(&hash[..]).context("a body was not fetched")?,
            )?;
            context.health.uploaded_bodies.inc();
        }
        context.upload_all(writer.take_ready()).await?;
    }
    lock(&context.gaps).add(writer.number(), gaps).context("cannot write to the mirror's disk")
}

fn header(context: &Context, reading: &Reading, saved: &Saved, time_ms: u64) -> PointHeader {
    let (overview, ledger) = (&reading.overview, &saved.ledger);
    let database = |(id, (name, kind)): (&DatabaseId, &(String, Kind))| DatabaseState {
        id: *id,
        name: name.clone(),
        is_holding: *kind == Kind::Holding,
        complete_until: ledger.databases.get(id).map(|it| timestamp(it.complete_until_ms)),
    };
    let is_saved = |slot| saved.has_rows(slot) && !context.repository.is_erased(slot.mailbox);
    let gaps = lock(&context.gaps);
    let incomplete = Some(gaps.mailboxes(is_saved)).filter(|all| all.len() <= NAMED);
    PointHeader {
        time: timestamp(time_ms),
        dag: overview.dag,
        dag_version: overview.version,
        directory_complete_until: timestamp(ledger.directory_until_ms),
        databases: overview.databases.iter().map(database).collect(),
        missing_bodies: gaps.count(is_saved),
        incomplete_mailboxes: incomplete.into_iter().flatten().collect(),
    }
}
