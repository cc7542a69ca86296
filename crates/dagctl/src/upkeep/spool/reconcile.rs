//! One comparison of Postfix's queue with its shadows.
//!
//! The order of reading matters. A shadow is stored while its queue file exists, so a file that is missing afterwards
//! is gone. A mark is written before its shadow, so the marks that are read last cover all shadows.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use daemon::queue_files::{QueueFiles, new_id};
use dag_api::limits::{ENVELOPE_BYTES_MAX, MESSAGES_PER_CALL_MAX, is_queue_entry};
use dag_client::Client;
use dag_client::v1::{ListShadowsRequest, QueueCounts, Shadow, UpdateQueueRequest};
use futures::future::join_all;
use mailbox::spool::{Action, Observation, decide};
use prost::Message as _;

use super::entries::Files;
use super::submit::{is_postfix_stopped, submit};
use crate::upkeep::programs::run;
use crate::upkeep::queue::{Queue, Queued};

/// Reading or submitting messages pauses after this time, so that the rest of the queue stays current.
const WORK_TIME: Duration = Duration::from_secs(10);
/// So many messages are read or submitted at a time, unless they are larger together than `BATCH_BYTES`.
const BATCH_MESSAGES: usize = 16;
const BATCH_BYTES: u64 = 16 << 20;
/// A message that could not be read or submitted is retried after this time.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// A mark without a shadow is kept this long, because a commit whose outcome was unknown may still appear.
const ORPHAN_AGE: Duration = Duration::from_secs(3_600);
const DELETIONS_PER_COMMAND: usize = 1_000;

pub struct Reconciler {
    pub client: Client,
    pub queue_id: Bytes,
    pub queue_directory: PathBuf,
    pub files: QueueFiles,
    /// The entries that had a mark but no shadow in the previous round.
    pub unshadowed: HashSet<String>,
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

/// A shadow and the entry that it has, or last had, in this queue.
struct Known {
    shadow: Shadow,
    entry: String,
    is_marked: bool,
}

impl Reconciler {
    pub async fn round(&mut self) -> anyhow::Result<Findings> {
        let shadows = self.list().await?;
        let files = Files::read(&self.queue_directory)?;
        let listing = match files.queued.is_empty() {
            true => Queue::default(),
            false => Queue::parse(&run(&["postqueue", "-j"]).await?),
        };
        anyhow::ensure!(self.files.are_marks_valid()?, "the gateway has not started");
        let mut marks = self.files.marks()?;
        self.failures.retain(|_, (time, _)| time.elapsed() < RETRY_INTERVAL);

        let mut findings = Findings { counts: count(&shadows), ..Findings::default() };
        let known = shadows.into_iter().map(|shadow| {
            let mark = marks.remove(&shadow.shadow_id);
            Known {
                is_marked: mark.is_some(),
                entry: mark.unwrap_or_else(|| shadow.entry.clone()),
                shadow,
            }
        });
        let known: Vec<Known> = known.collect();
        // A bounce gets its shadow before the message that caused it loses its own.
        self.adopt(&files, &listing, &known, &marks, &mut findings).await?;

        let listed: HashMap<&str, &Queued> =
            listing.0.iter().map(|it| (&*it.queue_id, it)).collect();
        let mut changed = Vec::new();
        let mut finished = Vec::new();
        let mut missing = Vec::new();
        let mut ceded = Vec::new();
        for it in &known {
            match decide(Observation {
                is_ceded: it.shadow.envelope.is_none(),
                is_queued: files.queued.contains_key(&it.entry),
                was_queued: it.is_marked && !files.corrupt.contains_key(&it.entry),
            }) {
                Action::Follow => {
                    changed.extend(self.follow(it, &files, listed.get(&*it.entry).copied())?)
                }
                Action::Remove => finished.push(it),
                Action::Submit => missing.push(it),
                Action::DeleteEntry => ceded.push(it.entry.as_str()),
            }
        }
        self.change(changed).await?;
        self.remove(&finished).await?;
        findings.has_more_work |= !ceded.is_empty();
        delete_entries(&ceded).await?;
        self.submit_all(missing, &mut findings).await?;
        for (id, entry) in &marks {
            if self.files.mark_age(id, entry).is_some_and(|age| age > ORPHAN_AGE) {
                self.files.unmark(id, entry)?;
            }
        }
        Ok(findings)
    }

    async fn list(&self) -> anyhow::Result<Vec<Shadow>> {
        let mut request =
            ListShadowsRequest { queue_id: self.queue_id.clone(), ..Default::default() };
        let mut shadows = Vec::new();
        loop {
            let page = self.client.list_shadows(request.clone()).await?;
            shadows.extend(page.shadows);
            if page.next_page_token.is_empty() {
                return Ok(shadows);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Stores the shadows of entries that have none. `new_marks` are those whose shadows were not listed.
    async fn adopt(
        &mut self,
        files: &Files,
        listing: &Queue,
        known: &[Known],
        new_marks: &HashMap<Bytes, String>,
        findings: &mut Findings,
    ) -> anyhow::Result<()> {
        let shadowed: HashSet<&str> = known.iter().map(|it| &*it.entry).collect();
        let marked: HashSet<&str> = new_marks.values().map(String::as_str).collect();
        // Mail in `maildrop` has not passed the milters yet.
        let accepted =
            listing.0.iter().filter(|it| it.queue_name != "maildrop" && !it.recipients.is_empty());
        let bare =
            accepted.filter(|it| is_queue_entry(&it.queue_id) && !shadowed.contains(&*it.queue_id));
        let bare: Vec<&Queued> = bare.collect();
        let earlier = std::mem::replace(
            &mut self.unshadowed,
            bare.iter().map(|it| it.queue_id.clone()).collect(),
        );
        // The milter may have stored a shadow since they were listed.
        let due = bare
            .iter()
            .filter(|it| !marked.contains(&*it.queue_id) || earlier.contains(&it.queue_id));
        let start = Instant::now();
        for queued in due {
            let id = Bytes::from(queued.queue_id.clone());
            if self.failures.contains_key(&id) {
                findings.unshadowed += 1;
            } else if start.elapsed() > WORK_TIME {
                findings.unshadowed += 1;
                findings.has_more_work = true;
            } else if let Err(error) = self.store(files, queued).await {
                self.note_failure(id, format!("message {} has no shadow", queued.queue_id), error)?;
                findings.unshadowed += 1;
            }
        }
        Ok(())
    }

    async fn store(&self, files: &Files, queued: &Queued) -> anyhow::Result<()> {
        let Some((envelope, content)) = files.message(queued).await? else { return Ok(()) };
        let entry = queued.queue_id.clone();
        let shadow =
            Shadow { shadow_id: new_id(), entry, envelope: Some(envelope), ..Shadow::default() };
        self.files.mark(&shadow.shadow_id, &shadow.entry)?;
        self.client.store_shadow(&self.queue_id, shadow, &content).await?;
        Ok(())
    }

    /// The failure of one message does not hold up the others, but an outage of the spool ends the round.
    fn note_failure(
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

    /// Returns the change that the shadow of a queued message needs.
    fn follow(
        &self,
        known: &Known,
        files: &Files,
        listed: Option<&Queued>,
    ) -> anyhow::Result<Option<Shadow>> {
        if !known.is_marked {
            self.files.mark(&known.shadow.shadow_id, &known.entry)?;
        }
        let old = known.shadow.envelope.as_ref();
        let envelope = old
            .zip(listed)
            .and_then(|(old, it)| files.narrowed(old, it))
            .filter(|new| Some(new) != old);
        let shadow_id = known.shadow.shadow_id.clone();
        let is_changed = envelope.is_some() || known.entry != known.shadow.entry;
        Ok(is_changed.then(|| Shadow {
            shadow_id,
            entry: known.entry.clone(),
            envelope,
            ..Shadow::default()
        }))
    }

    async fn change(&self, changed: Vec<Shadow>) -> anyhow::Result<()> {
        for batch in commands(&changed, Shadow::encoded_len) {
            let request = UpdateQueueRequest { changed: batch.to_vec(), ..self.request() };
            self.client.update_queue(request).await?;
        }
        Ok(())
    }

    async fn remove(&self, finished: &[&Known]) -> anyhow::Result<()> {
        for batch in commands(finished, |it| it.shadow.encoded_len()) {
            let removed = batch.iter().map(|it| it.shadow.shadow_id.clone()).collect();
            self.client.update_queue(UpdateQueueRequest { removed, ..self.request() }).await?;
            for it in batch.iter().filter(|it| it.is_marked) {
                self.files.unmark(&it.shadow.shadow_id, &it.entry)?;
            }
        }
        Ok(())
    }

    /// Queues the messages that Postfix lacks, the oldest first.
    async fn submit_all(
        &mut self,
        mut missing: Vec<&Known>,
        findings: &mut Findings,
    ) -> anyhow::Result<()> {
        missing.retain(|it| !self.failures.contains_key(&it.shadow.shadow_id));
        missing.sort_by_key(|it| it.shadow.stored_ms);
        let start = Instant::now();
        for batch in batches(&missing, BATCH_MESSAGES, BATCH_BYTES, |it| it.shadow.size) {
            if start.elapsed() > WORK_TIME {
                findings.has_more_work = true;
                break;
            }
            let results = join_all(batch.iter().map(|it| self.submit(it))).await;
            let mut changed = Vec::new();
            for (it, result) in batch.iter().zip(results) {
                let shadow_id = it.shadow.shadow_id.clone();
                match result {
                    Ok(entry) => changed.push(Shadow { shadow_id, entry, ..Shadow::default() }),
                    // The next round tries again, and a stopped Postfix is a finding of its own.
                    Err(error) if error.downcast_ref().is_some_and(is_postfix_stopped) => {
                        return self.change(changed).await;
                    }
                    Err(error) => {
                        let id = it.shadow.envelope.as_ref().map_or("", |it| &it.delivery_id);
                        self.note_failure(
                            shadow_id,
                            format!("message {id} cannot be queued again"),
                            error,
                        )?;
                    }
                }
            }
            self.change(changed).await?;
        }
        Ok(())
    }

    async fn submit(&self, known: &Known) -> anyhow::Result<String> {
        let shadow = &known.shadow;
        let envelope = shadow.envelope.clone().unwrap_or_default();
        let content = self.client.read_shadow(&self.queue_id, shadow).await?;
        if known.is_marked {
            self.files.unmark(&shadow.shadow_id, &known.entry)?;
        }
        let entry = submit(&self.queue_directory, &envelope, &content).await?;
        self.files.mark(&shadow.shadow_id, &entry)?;
        Ok(entry)
    }

    pub fn request(&self) -> UpdateQueueRequest {
        UpdateQueueRequest { queue_id: self.queue_id.clone(), ..Default::default() }
    }
}

async fn delete_entries(entries: &[&str]) -> anyhow::Result<()> {
    for batch in entries.chunks(DELETIONS_PER_COMMAND) {
        let options = batch.iter().flat_map(|entry| ["-d", entry]);
        run(&Vec::from_iter(["postsuper"].into_iter().chain(options))).await?;
        tracing::info!(
            messages = batch.len(),
            "deleted queued mail that another server has taken over"
        );
    }
    Ok(())
}

fn count(shadows: &[Shadow]) -> QueueCounts {
    let envelopes = || shadows.iter().filter_map(|it| it.envelope.as_ref());
    let is_deferred = |it: &dag_client::v1::ShadowRecipient| !it.deferral.is_empty();
    QueueCounts {
        deferred: envelopes().filter(|it| !it.held && it.recipients.iter().any(is_deferred)).count()
            as u64,
        held: envelopes().filter(|it| it.held).count() as u64,
        oldest_ms: shadows
            .iter()
            .filter(|it| it.envelope.is_some())
            .map(|it| it.stored_ms)
            .min()
            .unwrap_or(0),
    }
}

/// Divides items among calls of `UpdateQueue`.
fn commands<T>(items: &[T], bytes: impl Fn(&T) -> usize) -> Vec<&[T]> {
    batches(items, MESSAGES_PER_CALL_MAX as usize, ENVELOPE_BYTES_MAX as u64, |it| bytes(it) as u64)
}

/// Each batch has at least one item, and is otherwise within both limits.
fn batches<T>(
    mut items: &[T],
    count_max: usize,
    bytes_max: u64,
    bytes: impl Fn(&T) -> u64,
) -> Vec<&[T]> {
    let mut batches = Vec::new();
    while !items.is_empty() {
        let mut sum = 0;
        let fitting = items.iter().take(count_max).take_while(|it| {
            sum += bytes(it);
            sum <= bytes_max
        });
        let (batch, rest) = items.split_at(fitting.count().max(1));
        batches.push(batch);
        items = rest;
    }
    batches
}
