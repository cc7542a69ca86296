//! Decides which mailboxes get a base next, and runs a few at a time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use backup::{MailboxEntry, Protection, Repository};
use backup_rules::{DAG_TOLERANCE_MS, Slot, Verdict, base_due_ms};
use tokio::task::JoinSet;

use super::{base, damage};
use crate::context::{Context, Point, millis};
use crate::health::Job;
use crate::lock;
use crate::mirror::{is_mirror_fault, reference};

/// The mailboxes that are worked on at the same time.
const WORKERS: usize = 3;
/// A base keeps some data about each message in memory, so only one of this size runs at a time.
const LARGE_MESSAGES: u64 = 100_000;
/// The longest pause after a mailbox's base has failed repeatedly, apart from the time that the attempt took.
const LONGEST_PAUSE_MS: u64 = 3_600_000;
/// When a mailbox that was saved in a segment gets its first base, which a recovery without Holdfast needs.
const FIRST_BASE_MS: u64 = 3_600_000;

/// Where a restore of a mailbox starts: its newest base, or the segment in which it was saved whole.
pub struct Anchor {
    pub point: u64,
    time_ms: u64,
}

/// Nothing if the mailbox is still waiting for a base.
pub fn anchor(repository: &Repository, entry: &MailboxEntry) -> Option<Anchor> {
    let time_of = |number| repository.point_info(number).map_or(0, |it| backup::millis(it.time));
    let base = repository.bases(entry.mailbox).pop();
    match base.and_then(|base| Some((base.name.kind.point()?, backup::millis(base.received)))) {
        // Its segment may have expired, and the target rounds its own times down.
        Some((point, received_ms)) if point >= entry.entered => {
            Some(Anchor { point, time_ms: time_of(point).max(received_ms) })
        }
        _ if entry.needs_base => None,
        _ => Some(Anchor { point: entry.entered, time_ms: time_of(entry.entered) }),
    }
}

/// Why a mailbox is next, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// It cannot be restored. Small ones come first.
    Protection {
        bytes: u64,
    },
    Renewal {
        due_ms: u64,
    },
    /// It gets a base only if one of the bodies that could not be saved is available now.
    Gaps,
}

struct Running {
    messages: u64,
    started_ms: u64,
}

struct Pause {
    failures: u32,
    until_ms: u64,
}

pub struct Schedule {
    context: Arc<Context>,
    /// The mailboxes that were due at the point `planned`, with their numbers of messages.
    queue: VecDeque<(Slot, Need, u64)>,
    planned: Option<u64>,
    tasks: JoinSet<(Slot, anyhow::Result<()>)>,
    running: BTreeMap<Slot, Running>,
    paused: BTreeMap<Slot, Pause>,
}

impl Schedule {
    pub fn new(context: Arc<Context>) -> Self {
        let (queue, running, paused) = Default::default();
        Self { context, queue, planned: None, tasks: JoinSet::new(), running, paused }
    }

    /// Works until nothing is due. It fails only for a fault of the mirror.
    pub async fn drain(&mut self) -> anyhow::Result<()> {
        let mut points = self.context.points();
        self.planned = None;
        loop {
            if let Some(point) =
                self.context.latest().filter(|it| Some(it.saved.number()) != self.planned)
            {
                self.review().await;
                self.plan(&point);
            }
            self.start();
            let ended = tokio::select! {
                ended = self.tasks.join_next() => ended,
                _ = points.changed() => continue,
            };
            let Some((slot, result)) = ended.transpose()? else { break };
            self.end(slot, result)?;
        }
        self.review().await;
        Ok(())
    }

    async fn review(&self) {
        let _not_listing = self.context.listing.read().await;
        damage::survey(&self.context).await;
        damage::review(&self.context);
    }

    fn plan(&mut self, point: &Point) {
        let (context, saved) = (&*self.context, &point.saved);
        let (now_ms, mut due) = (context.now_ms(), Vec::new());
        let (protection, mut needs) =
            (context.repository.protection(saved.number()), BTreeMap::new());
        for (slot, entry) in saved.entries.iter().filter(|(slot, _)| saved.has_rows(**slot)) {
            let need = need(context, &protection, *slot, entry, saved.number(), now_ms);
            needs.extend(need.map(|need| (*slot, need)));
        }
        self.paused.retain(|slot, _| needs.contains_key(slot));
        let failing: BTreeSet<String> = self.paused.keys().map(|slot| subject(*slot)).collect();
        context.health.retain(Job::Base, |subject| failing.contains(subject));
        for (slot, need) in needs {
            let is_paused = self.paused.get(&slot).is_some_and(|pause| pause.until_ms > now_ms);
            if is_paused || self.running.contains_key(&slot) {
                continue;
            }
            // The mailboxes of a database that does not respond wait for all others.
            let until_ms = saved.ledger.complete_until_ms(&saved.ledger.mailboxes[&slot]);
            let lag_ms = saved.ledger.directory_until_ms.saturating_sub(until_ms);
            let is_lagging = lag_ms > millis(context.settings.interval).saturating_mul(2);
            due.push((is_lagging, need, slot, saved.entries[&slot].messages));
        }
        due.sort_unstable();
        self.queue =
            due.into_iter().map(|(_, need, slot, messages)| (slot, need, messages)).collect();
        self.planned = Some(saved.number());
    }

    fn start(&mut self) {
        let is_large = |messages: u64| messages >= LARGE_MESSAGES;
        while let Some((slot, need, messages)) = self.queue.front().copied() {
            let others: u64 = self.running.values().map(|running| running.messages).sum();
            if self.running.len() >= WORKERS || (is_large(others) && is_large(messages)) {
                return;
            }
            self.queue.pop_front();
            self.running.insert(slot, Running { messages, started_ms: self.context.now_ms() });
            let context = self.context.clone();
            self.tasks.spawn(async move { (slot, base::tend(&context, slot, need).await) });
        }
    }

    fn end(&mut self, slot: Slot, result: anyhow::Result<()>) -> anyhow::Result<()> {
        let context = &*self.context;
        let started_ms = self.running.remove(&slot).expect("it was started").started_ms;
        if result.as_ref().is_err_and(is_mirror_fault) {
            return result;
        }
        context.health.note(Job::Base, &subject(slot), &result);
        let Err(error) = result else {
            self.paused.remove(&slot);
            return Ok(());
        };
        // Every attempt may leave parts that stay locked, so the pauses grow.
        let failures = self.paused.get(&slot).map_or(0, |pause| pause.failures) + 1;
        let pause_ms = millis(context.settings.interval).saturating_mul(1 << failures.min(20));
        let now_ms = context.now_ms();
        let until_ms = now_ms + pause_ms.min(LONGEST_PAUSE_MS) + now_ms.saturating_sub(started_ms);
        self.paused.insert(slot, Pause { failures, until_ms });
        // The others would fail too. The next point shows that the target is back.
        if matches!(error.downcast_ref(), Some(backup::Error::Target(_))) {
            self.queue.clear();
        }
        Ok(())
    }
}

fn need(
    context: &Context,
    protection: &Protection,
    slot: Slot,
    entry: &MailboxEntry,
    point: u64,
    now_ms: u64,
) -> Option<Need> {
    if context.repository.is_erased(slot.mailbox) {
        return None;
    }
    let anchor = match protection.verdict(entry) {
        Verdict::Protected => anchor(&context.repository, entry),
        // A base of this point would not help, and might get the names of the damaged one.
        Verdict::Damaged { base_from } if base_from > point => return None,
        Verdict::Damaged { .. } | Verdict::Waiting => None,
    };
    let Some(anchor) = anchor else { return Some(Need::Protection { bytes: entry.size_bytes }) };
    let mut due_ms = base_due_ms(slot.mailbox, anchor.time_ms, millis(context.settings.cycle));
    // It is from a clock that was ahead, which the points no longer follow.
    let latest_ms = context.repository.point_info(point).map_or(0, |it| backup::millis(it.time));
    if anchor.time_ms > now_ms.max(latest_ms) + DAG_TOLERANCE_MS {
        due_ms = now_ms;
    }
    if !entry.mailbox.is_holding && context.repository.bases(entry.mailbox).is_empty() {
        due_ms = due_ms.min(anchor.time_ms + FIRST_BASE_MS);
    }
    match due_ms <= now_ms && anchor.point < point {
        true => Some(Need::Renewal { due_ms }),
        false => {
            let has_gaps = !lock(&context.gaps).of(slot, point).is_empty();
            (has_gaps && anchor.point < point).then_some(Need::Gaps)
        }
    }
}

fn subject(slot: Slot) -> String {
    format!("of mailbox {}", reference(slot))
}
