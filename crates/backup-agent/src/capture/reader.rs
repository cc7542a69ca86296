//! Finds the changed rows of a view, from its journal or by comparison with the mirror.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use anyhow::Context as _;
use backup_rules::{Entrance, Kind, Method, Presence, Slot, Step, body_to_save, entrance};
use bytes::Bytes;
use dag_types::MailboxId;
use mailbox::Digest;
use mailbox::backup::{Counters, RowSum};
use mailbox::records::MailboxRecord;
use tokio::time::{Instant, timeout_at};

use super::spool::Spool;
use super::{Captured, Check, Taken, Task};
use crate::source::View;
use crate::source::pages::{self, Rows};

/// The mailboxes in one request.
const BATCH: usize = 1_000;
/// No further mailbox is compared once a capture has this much to upload.
const BACKLOG_BYTES: u64 = 256 << 20;
/// One capture checks about this many messages against another copy.
const CHECKED_MESSAGES: u64 = 20_000;

pub(super) struct Reader<'a> {
    task: &'a Task,
    view: &'a dyn View,
    captured: Captured,
    /// The mailboxes whose rows have to be read in full.
    doubtful: BTreeSet<MailboxId>,
    gained_bytes: u64,
}

/// A mailbox whose changes are being collected.
struct Progress {
    slot: Slot,
    sum: RowSum,
    taken: Taken,
}

impl<'a> Reader<'a> {
    pub fn new(task: &'a Task, view: &'a Arc<dyn View>, method: Method) -> anyhow::Result<Self> {
        let spool = || {
            let directory = task.scratch.display();
            Spool::new(&task.scratch)
                .with_context(|| format!("cannot create a file in {directory}"))
        };
        let captured = Captured {
            capture: task.round.capture(task.database, view.cursor(), method),
            view: view.clone(),
            taken: BTreeMap::new(),
            rows: spool()?,
            gained: Vec::new(),
            gaps: Default::default(),
            inline: spool()?,
            has_backlog: false,
            check: task.check,
            trouble: None,
        };
        let doubtful = task.round.unsettled(task.database, method);
        Ok(Self { task, view: &**view, captured, doubtful, gained_bytes: 0 })
    }

    /// Applies the journal to the mailboxes that follow this database.
    pub async fn follow(&mut self, mut rows: Rows<'_>) -> anyhow::Result<()> {
        while let Some(mailbox) = rows.mailbox().await? {
            let slot = self.captured.capture.slot(mailbox);
            let record = match rows.own_row(mailbox).await? {
                Some(value) => pages::record(mailbox, value)?,
                None if self.follows(slot) => self.task.mirror.record(slot)?,
                // Its record has not changed, so the previous decision about it stands.
                None => {
                    rows.skip(mailbox).await?;
                    continue;
                }
            };
            if let Some(mut progress) = self.examine(mailbox, record.as_ref(), Step::Follow) {
                while let Some(row) = rows.next_of(mailbox).await? {
                    let old = self.task.mirror.get(slot, &row.key)?;
                    self.change(&mut progress, &row.key, old, row.value)?;
                }
                self.take(progress);
            }
            rows.skip(mailbox).await?;
        }
        // These are unchanged, so the mirror has their records.
        for mailbox in self.doubtful.clone() {
            let slot = self.captured.capture.slot(mailbox);
            if self.follows(slot) {
                let record = self.task.mirror.record(slot)?;
                if let Some(progress) = self.examine(mailbox, record.as_ref(), Step::Follow) {
                    self.take(progress);
                }
            }
        }
        self.check_mirror().await
    }

    /// Takes the mailboxes that have the mirror's digest, and notes the others.
    pub async fn compare_digests(&mut self) -> anyhow::Result<()> {
        self.task.context.health.comparisons.inc();
        for found in pages::digests(self.view, &[]).await? {
            match self.examine(found.mailbox, found.record.as_ref(), Step::Compare) {
                Some(progress) if progress.sum.digest() == found.digest => self.take(progress),
                Some(_) => self.doubtful.extend([found.mailbox]),
                None => {}
            }
        }
        Ok(())
    }

    /// Compares the doubtful mailboxes row by row, as far as the budget allows.
    pub async fn finish(mut self) -> anyhow::Result<Captured> {
        let doubtful: Vec<MailboxId> = mem::take(&mut self.doubtful).into_iter().collect();
        let compared = if doubtful.is_empty() { 0 } else { self.compare_some(&doubtful).await? };
        for mailbox in &doubtful[compared..] {
            self.task.round.defer(&mut self.captured.capture, *mailbox);
            self.captured.has_backlog = true;
        }
        Ok(self.captured)
    }

    /// Returns how many of the mailboxes it has dealt with.
    async fn compare_some(&mut self, mailboxes: &[MailboxId]) -> anyhow::Result<usize> {
        let (task, mut done, mut has_taken) = (self.task, 0, false);
        let end = Instant::now() + task.budget;
        let Ok(_turn) = timeout_at(end, task.context.comparing.acquire()).await else {
            return Ok(0);
        };
        for batch in mailboxes.chunks(BATCH) {
            let mut rows = Rows::all(self.view, batch);
            for mailbox in batch {
                if has_taken && (Instant::now() > end || self.gained_bytes > BACKLOG_BYTES) {
                    return Ok(done);
                }
                has_taken |= self.compare(*mailbox, &mut rows).await?;
                done += 1;
            }
        }
        Ok(done)
    }

    /// Returns whether the mailbox was taken.
    async fn compare(&mut self, mailbox: MailboxId, rows: &mut Rows<'_>) -> anyhow::Result<bool> {
        let record = pages::record(mailbox, rows.own_row(mailbox).await?.flatten())?;
        let Some(mut progress) = self.examine(mailbox, record.as_ref(), Step::Compare) else {
            rows.skip(mailbox).await?;
            return Ok(false);
        };
        let mut mirrored = self.task.mirror.rows(progress.slot);
        loop {
            let row = rows.next_of(mailbox).await?;
            let is_gone = |key: &Bytes| row.as_ref().is_none_or(|row| *key < row.key);
            while let Some((key, old)) = mirrored.next_if(is_gone)? {
                self.change(&mut progress, &key, Some(old), None)?;
            }
            let Some(row) = row else { break };
            let old = mirrored.next_if(|key| *key == row.key)?.map(|(_, value)| value);
            self.change(&mut progress, &row.key, old, row.value)?;
        }
        self.take(progress);
        Ok(true)
    }

    /// Checks the next few mailboxes against the digests that this copy computes from its rows. One that differs keeps
    /// its state for now, so the next capture compares it.
    async fn check_mirror(&mut self) -> anyhow::Result<()> {
        let Some(Check::From(first)) = self.task.check else { return Ok(()) };
        let (task, capture) = (self.task, &self.captured.capture);
        let (mut expected, mut messages, mut next) = (BTreeMap::new(), 0, Check::Finished);
        for (slot, entry) in task.round.ledger().mailboxes.range(Slot::ordinary(first)..) {
            let taken = self.captured.taken.get(&slot.mailbox).map(|taken| taken.digest);
            let is_kept = taken.is_none() && capture.has_examined(slot.mailbox);
            if *slot != capture.slot(slot.mailbox) || !entry.follows(task.database) || is_kept {
                continue;
            }
            if messages >= CHECKED_MESSAGES || expected.len() >= BATCH {
                next = Check::From(slot.mailbox);
                break;
            }
            messages += task.mirror.record(*slot)?.map_or(0, |record| record.messages);
            expected.insert(slot.mailbox, taken.or(entry.digest));
        }
        let mailboxes: Vec<MailboxId> = expected.keys().copied().collect();
        let mut actual: BTreeMap<MailboxId, Digest> = BTreeMap::new();
        if !mailboxes.is_empty() {
            let found = pages::digests(self.view, &mailboxes).await?;
            actual.extend(found.into_iter().map(|found| (found.mailbox, found.digest)));
        }
        for (mailbox, _) in expected.iter().filter(|(id, digest)| actual.get(id) != digest.as_ref())
        {
            tracing::error!(
                db = %task.database, mailbox_id = %mailbox,
                "the mirror differs from another copy and will be corrected; run `dagctl db verify`"
            );
            task.context.health.mirror_mismatches.inc();
            self.captured.taken.remove(mailbox);
            task.round.defer(&mut self.captured.capture, *mailbox);
        }
        self.captured.check = Some(next);
        Ok(())
    }

    fn follows(&self, slot: Slot) -> bool {
        let entry = self.task.round.ledger().mailboxes.get(&slot);
        entry.is_some_and(|entry| entry.follows(self.task.database))
    }

    /// Applies the rules to a mailbox, and starts collecting its changes if they prescribe the step `wanted`.
    fn examine(
        &mut self,
        mailbox: MailboxId,
        record: Option<&MailboxRecord>,
        wanted: Step,
    ) -> Option<Progress> {
        let (round, capture) = (&self.task.round, &mut self.captured.capture);
        let (step, slot) =
            (round.examine(capture, mailbox, Presence::of(record)), capture.slot(mailbox));
        match step == Step::Compare && wanted != step {
            true => self.doubtful.insert(mailbox),
            false => self.doubtful.remove(&mailbox),
        };
        let record = record.filter(|_| step == wanted)?;
        let (ledger, size_bytes) =
            (round.ledger(), record.size_bytes.saturating_add(record.items_bytes));
        let entry = ledger.mailboxes.get(&slot);
        let before = entry.and_then(|entry| entry.digest);
        let known_ms = entry.map_or(ledger.directory_until_ms, |it| ledger.complete_until_ms(it));
        let entrance = before.is_none().then(|| match slot.kind {
            Kind::Holding => Entrance::Segment,
            Kind::Ordinary => entrance(size_bytes, known_ms == 0),
        });
        let (digest, counters) = (before.unwrap_or_default(), Counters::default());
        let taken = Taken { digest, messages: record.messages, size_bytes, entrance, counters };
        Some(Progress { slot, sum: RowSum::from_digest(digest), taken })
    }

    fn change(
        &mut self,
        progress: &mut Progress,
        key: &[u8],
        old: Option<Bytes>,
        new: Option<Bytes>,
    ) -> anyhow::Result<()> {
        if old == new {
            return Ok(());
        }
        let slot = progress.slot;
        self.captured
            .rows
            .push(key, new.as_deref())
            .context("cannot write to the mirror's disk")?;
        if let Some(old) = old {
            progress.sum.subtract(key, &old);
        }
        let Some(new) = new else { return Ok(()) };
        progress.sum.add(key, &new);
        if progress.taken.entrance == Some(Entrance::Base) {
            return Ok(progress.taken.counters.observe(key, &new)?);
        }
        let mirror = &self.task.mirror;
        if let Some(body) =
            body_to_save(key, &new, |hash| anyhow::Ok(mirror.references(slot, hash)?))?
        {
            self.captured.gained.push((slot.mailbox, body));
            self.gained_bytes += body.size;
        }
        Ok(())
    }

    fn take(&mut self, Progress { slot, sum, taken }: Progress) {
        self.captured.taken.insert(slot.mailbox, Taken { digest: sum.digest(), ..taken });
    }
}
