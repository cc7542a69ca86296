//! One comparison of Postfix's queue with its shadows.
//!
//! The order of reading matters. A shadow is stored while its queue file exists, so a file that is missing afterwards
//! is gone. A mark is written before its shadow, so the marks that are read last cover all shadows.

use std::collections::{HashMap, HashSet};
use std::io;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use daemon::queue_files::QueueFiles;
use dag_api::limits::{ENVELOPE_BYTES_MAX, MESSAGES_PER_CALL_MAX};
use dag_client::Client;
use dag_client::v1::{ListShadowsRequest, QueueCounts, Shadow, UpdateQueueRequest};
use futures::future::join_all;
use mailbox::spool::{Action, Adoption, Observation, decide};
use prost::Message as _;

use super::entries::Entry;
use super::narrowing::Narrowing;
use super::submit::{is_postfix_stopped, submit};
use super::survey::{Backlog, Known, Pair, Pairs, Survey};
use crate::upkeep::programs::{run, run_for_lines};
use crate::upkeep::queue::LIST;

/// Reading or submitting messages pauses after this time, so that the rest of the queue stays current.
pub const WORK_TIME: Duration = Duration::from_secs(10);
/// So many messages are read or submitted at a time, unless they are larger together than `BATCH_BYTES`.
const BATCH_MESSAGES: usize = 16;
const BATCH_BYTES: usize = 16 << 20;
/// A message that could not be read or submitted is retried after this time.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// A mark without a shadow is kept this long, because a commit whose outcome was unknown may still appear.
const ORPHAN_AGE: Duration = Duration::from_secs(3_600);
const DELETIONS_PER_COMMAND: usize = 1_000;
/// How many entries, and how many shadows, a round remembers for the next one. Further ones wait longer.
pub const REMEMBERED_MAX: usize = 4_096;

pub struct Reconciler {
    pub client: Client,
    pub queue_id: Bytes,
    pub queue_directory: PathBuf,
    pub files: QueueFiles,
    /// The entries for which the previous round expected a shadow to exist already.
    pub unshadowed: HashSet<String>,
    /// The finished shadows that the previous round has kept, because it may have missed an entry.
    pub kept: HashSet<Bytes>,
    /// The start of the previous round, if it has examined every entry.
    pub previous_start: Option<SystemTime>,
    pub narrowing: Narrowing,
    /// When and why the work on a shadow or an entry has failed, by its ID.
    pub failures: HashMap<Bytes, (Instant, String)>,
}

/// What a round has found.
#[derive(Default)]
pub struct Findings {
    pub counts: QueueCounts,
    /// The number of entries that still have no shadow.
    pub unshadowed: usize,
    /// The next round should start immediately.
    pub has_more_work: bool,
}

impl Reconciler {
    pub async fn round(&mut self) -> anyhow::Result<Findings> {
        let mut findings = Findings::default();
        let start = SystemTime::now();
        let pairs = self.survey(&mut findings.counts).await?;
        self.failures.retain(|_, (time, _)| time.elapsed() < RETRY_INTERVAL);
        let (adoption, relinked) = self.adopt(&pairs, &mut findings).await?;
        self.narrowing.start_round(match adoption {
            Adoption::Complete => Some(start),
            Adoption::Uncertain => self.previous_start,
            Adoption::Unfinished => None,
        });
        self.previous_start = (adoption != Adoption::Unfinished).then_some(start);
        let missing = self.correct(pairs, adoption, &relinked, &mut findings).await?;
        self.submit_all(missing, &mut findings).await?;
        Ok(findings)
    }

    async fn survey(&self, counts: &mut QueueCounts) -> anyhow::Result<Pairs> {
        let mut survey = Survey::default();
        let mut request =
            ListShadowsRequest { queue_id: self.queue_id.clone(), ..Default::default() };
        loop {
            let page = self.client.list_shadows(request.clone()).await?;
            for shadow in &page.shadows {
                count(counts, shadow);
                survey.add_shadow(shadow)?;
            }
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }
        if survey.add_files(&self.queue_directory)? > 0 {
            run_for_lines(LIST, |line| survey.add_listed(line)).await?;
        }
        anyhow::ensure!(self.files.are_marks_valid()?, "the gateway has not started");
        for mark in self.files.marks()? {
            let (shadow_id, entry) = mark?;
            survey.add_mark(&shadow_id, &entry)?;
        }
        Ok(survey.pairs()?)
    }

    /// The failure of one message does not hold up the others, but an outage of the spool ends the round.
    pub fn note_failure(
        &mut self,
        id: Bytes,
        what: String,
        error: anyhow::Error,
    ) -> anyhow::Result<()> {
        if error.downcast_ref().is_some_and(dag_client::Error::is_retryable) {
            return Err(error);
        }
        self.failures.insert(id, (Instant::now(), format!("{what}: {error:#}")));
        Ok(())
    }

    /// Acts on each shadow and each leftover mark. Returns the messages that Postfix lacks.
    async fn correct(
        &mut self,
        pairs: Pairs,
        adoption: Adoption,
        relinked: &HashSet<Bytes>,
        findings: &mut Findings,
    ) -> anyhow::Result<Backlog> {
        let mut changed = Batch::new(MESSAGES_PER_CALL_MAX as usize, ENVELOPE_BYTES_MAX);
        let mut finished = Batch::new(MESSAGES_PER_CALL_MAX as usize, ENVELOPE_BYTES_MAX);
        let mut ceded = Batch::new(DELETIONS_PER_COMMAND, usize::MAX);
        let mut missing = Backlog::default();
        let kept_before = std::mem::take(&mut self.kept);
        for pair in pairs {
            let (known, entry) = match pair? {
                Pair::Shadow(known, entry) => (*known, entry),
                Pair::Mark { shadow_id, entry } => {
                    if self.files.mark_age(&shadow_id, &entry).is_some_and(|it| it > ORPHAN_AGE) {
                        self.files.unmark(&shadow_id, &entry)?;
                    }
                    continue;
                }
                Pair::Unshadowed { .. } => continue,
            };
            if relinked.contains(&known.shadow.shadow_id) {
                continue;
            }
            if self.is_abandoned(&known, &entry) {
                entry.discard()?;
                findings.has_more_work = true;
                continue;
            }
            match decide(Observation {
                is_ceded: known.shadow.envelope.is_none(),
                is_queued: entry.path.is_some(),
                was_queued: known.mark.is_some() && !entry.is_corrupt,
            }) {
                Action::Follow => {
                    let Some(change) = self.follow(&known, &entry)? else { continue };
                    self.change(changed.add(change.encoded_len(), change)).await?;
                }
                Action::Remove => {
                    let id = &known.shadow.shadow_id;
                    if adoption.permits_removal(kept_before.contains(id)) {
                        self.remove(finished.add(known.encoded_len(), known)).await?;
                    } else if adoption == Adoption::Uncertain && self.kept.len() < REMEMBERED_MAX {
                        self.kept.insert(id.clone());
                    }
                }
                Action::Submit if self.failures.contains_key(&known.shadow.shadow_id) => {}
                Action::Submit if !adoption.permits_submission(!entry.id.is_empty()) => {}
                Action::Submit => missing.add(&known)?,
                Action::DeleteEntry => {
                    findings.has_more_work = true;
                    delete_entries(ceded.add(0, entry.id.clone())).await?;
                }
            }
        }
        findings.has_more_work |= !self.kept.is_empty() && kept_before.is_empty();
        self.change(changed.items).await?;
        self.remove(finished.items).await?;
        delete_entries(ceded.items).await?;
        Ok(missing)
    }

    /// Whether a crash has interrupted Postfix between the milter and the end of the queue file. That file would stand in
    /// for its shadow for ever. While Postfix is still writing, the shadow has a recent mark.
    fn is_abandoned(&self, known: &Known, entry: &Entry) -> bool {
        let age = || self.files.mark_age(&known.shadow.shadow_id, &entry.id);
        entry.is_unfinished()
            && (known.shadow.envelope.is_none()
                || known.mark.is_none()
                || age().is_some_and(|it| it > ORPHAN_AGE))
    }

    /// Returns the change that the shadow of a queued message needs.
    fn follow(&mut self, known: &Known, entry: &Entry) -> anyhow::Result<Option<Shadow>> {
        if known.mark.is_none() {
            self.files.mark(&known.shadow.shadow_id, &entry.id)?;
        }
        let old = known.shadow.envelope.as_ref();
        let shadow_id = known.shadow.shadow_id.clone();
        let reading = old.and_then(|it| entry.reading(&self.queue_directory, it));
        let narrowed = self.narrowing.next(&shadow_id, reading);
        let new = narrowed.as_ref().or(old).and_then(|it| entry.updated(it));
        let envelope = new.filter(|new| Some(new) != old);
        let is_changed = envelope.is_some() || entry.id != known.shadow.entry;
        Ok(is_changed.then(|| Shadow {
            shadow_id,
            entry: entry.id.clone(),
            envelope,
            ..Shadow::default()
        }))
    }

    async fn change(&self, changed: Vec<Shadow>) -> anyhow::Result<()> {
        if !changed.is_empty() {
            self.client.update_queue(UpdateQueueRequest { changed, ..self.request() }).await?;
        }
        Ok(())
    }

    async fn remove(&self, finished: Vec<Known>) -> anyhow::Result<()> {
        if finished.is_empty() {
            return Ok(());
        }
        let removed = finished.iter().map(|it| it.shadow.shadow_id.clone()).collect();
        self.client.update_queue(UpdateQueueRequest { removed, ..self.request() }).await?;
        Ok(finished.iter().try_for_each(|it| self.unmark(it))?)
    }

    pub fn unmark(&self, known: &Known) -> io::Result<()> {
        known.mark.iter().try_for_each(|entry| self.files.unmark(&known.shadow.shadow_id, entry))
    }

    /// Queues the messages that Postfix lacks, the oldest first.
    async fn submit_all(
        &mut self,
        missing: Backlog,
        findings: &mut Findings,
    ) -> anyhow::Result<()> {
        let mut batch = Batch::new(BATCH_MESSAGES, BATCH_BYTES);
        let start = Instant::now();
        for known in missing.oldest_first()? {
            if start.elapsed() > WORK_TIME {
                findings.has_more_work = true;
                return Ok(());
            }
            let known = known?;
            if self.submit_batch(batch.add(known.shadow.size as usize, known)).await?.is_break() {
                return Ok(());
            }
        }
        self.submit_batch(batch.items).await.map(drop)
    }

    /// Breaks if Postfix is stopped. That is a finding of its own, and the next round tries again.
    async fn submit_batch(&mut self, batch: Vec<Known>) -> anyhow::Result<ControlFlow<()>> {
        let results = join_all(batch.iter().map(|it| self.submit(it))).await;
        let mut changed = Vec::new();
        let mut flow = ControlFlow::Continue(());
        for (Known { shadow, .. }, result) in batch.into_iter().zip(results) {
            let shadow_id = shadow.shadow_id;
            match result {
                Ok(entry) => changed.push(Shadow { shadow_id, entry, ..Shadow::default() }),
                Err(error) if error.downcast_ref().is_some_and(is_postfix_stopped) => {
                    flow = ControlFlow::Break(());
                }
                Err(error) => {
                    let id = shadow.envelope.unwrap_or_default().delivery_id;
                    let what = format!("message {id} cannot be queued again");
                    self.note_failure(shadow_id, what, error)?;
                }
            }
        }
        self.change(changed).await?;
        Ok(flow)
    }

    async fn submit(&self, known: &Known) -> anyhow::Result<String> {
        let shadow = &known.shadow;
        let envelope = shadow.envelope.clone().unwrap_or_default();
        let content = self.client.read_shadow(&self.queue_id, shadow).await?;
        self.unmark(known)?;
        let entry = submit(&self.queue_directory, &shadow.shadow_id, &envelope, &content).await?;
        self.files.mark(&shadow.shadow_id, &entry)?;
        Ok(entry)
    }

    pub fn request(&self) -> UpdateQueueRequest {
        UpdateQueueRequest { queue_id: self.queue_id.clone(), ..Default::default() }
    }
}

async fn delete_entries(entries: Vec<String>) -> anyhow::Result<()> {
    if entries.is_empty() {
        return Ok(());
    }
    let options = entries.iter().flat_map(|entry| ["-d", entry]);
    run(&Vec::from_iter(["postsuper"].into_iter().chain(options))).await?;
    tracing::info!(
        messages = entries.len(),
        "deleted queued mail that another server has taken over"
    );
    Ok(())
}

fn count(counts: &mut QueueCounts, shadow: &Shadow) {
    let Some(envelope) = &shadow.envelope else { return };
    let is_deferred = envelope.recipients.iter().any(|it| !it.deferral.is_empty());
    counts.deferred += u64::from(is_deferred && !envelope.held);
    counts.held += u64::from(envelope.held);
    if counts.oldest_ms == 0 || shadow.stored_ms < counts.oldest_ms {
        counts.oldest_ms = shadow.stored_ms;
    }
}

/// Collects items for one call. It is within both limits, unless it has only one item.
struct Batch<T> {
    items: Vec<T>,
    bytes: usize,
    count_max: usize,
    bytes_max: usize,
}

impl<T> Batch<T> {
    fn new(count_max: usize, bytes_max: usize) -> Self {
        Self { items: Vec::new(), bytes: 0, count_max, bytes_max }
    }

    /// Returns the earlier items if this one does not fit beside them, and otherwise none.
    #[must_use]
    fn add(&mut self, bytes: usize, item: T) -> Vec<T> {
        let mut full = Vec::new();
        if self.items.len() == self.count_max || self.bytes + bytes > self.bytes_max {
            full = std::mem::take(&mut self.items);
            self.bytes = 0;
        }
        self.items.push(item);
        self.bytes += bytes;
        full
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_within_both_limits_unless_it_has_one_item() {
        let mut batch = Batch::new(3, 10);
        let mut batches = Vec::from([11, 1, 1, 1, 1, 9, 1].map(|it| batch.add(it, it)));
        batches.push(batch.items);
        batches.retain(|it| !it.is_empty());
        assert_eq!(batches, [vec![11], vec![1, 1, 1], vec![1, 9], vec![1]]);
    }
}
