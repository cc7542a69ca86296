//! What remains to be done for the index of one copy, and its statistics.
//!
//! It has a few dozen bytes for each mailbox that has files or pending work, and nothing for the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dag_types::MailboxId;
use mail_index::Fault;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::name::FileName;
use crate::store::changes::Changed;

/// How long a copy waits after it could not write a file.
const RETRY: Duration = Duration::from_secs(2);
/// How long changes are gathered, so that a busy mailbox is not examined after each of them.
const GATHERING: Duration = Duration::from_millis(500);

/// The state of a copy's index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexStatistics {
    /// Whether the node keeps words. It always keeps summaries.
    pub words_enabled: bool,
    /// At most this many messages are due to be indexed. Short tails of mailboxes are not due. `None` while it is
    /// being counted.
    pub backlog: Option<u64>,
    /// The size of the word files.
    pub word_bytes: u64,
    /// The size of the summary files.
    pub summary_bytes: u64,
    /// The corrupt files that were deleted since the copy was opened.
    pub damaged_files: u64,
    /// The files that were built from messages since then.
    pub segments_built: u64,
    /// The files that were written from other files since then.
    pub merges: u64,
    /// Why the work makes no progress, and for how long.
    pub blocked: Option<(String, Duration)>,
}

/// The result of examining one mailbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Measure {
    pub word_bytes: u64,
    pub summary_bytes: u64,
    pub backlog: u64,
}

/// A set of mailboxes that take turns.
#[derive(Debug, Default)]
struct Rota {
    mailboxes: BTreeSet<MailboxId>,
    served: MailboxId,
}

impl Rota {
    fn take_turn(&mut self) -> Option<MailboxId> {
        let mut later = self.mailboxes.range(self.served..).filter(|it| **it != self.served);
        self.served = *later.next().or(self.mailboxes.first())?;
        Some(self.served)
    }
}

#[derive(Debug)]
struct Obstacle {
    cause: String,
    since: Instant,
    retry_at: Instant,
}

/// The pending work of a copy.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The mailboxes that were not examined since the survey began. `None` until they have been listed.
    unsurveyed: Option<Vec<MailboxId>>,
    was_surveyed: bool,
    /// The mailboxes to examine again, each with the number of emails that it may have gained.
    changed: BTreeMap<MailboxId, u64>,
    /// Where the examination of `changed` continues, so that busy mailboxes do not starve the others.
    examined: MailboxId,
    /// The sum of the numbers in `changed`.
    gained: u64,
    absorbed_at: Option<Instant>,
    measures: BTreeMap<MailboxId, Measure>,
    total: Measure,
    /// The mailboxes that need a build or a merge.
    due: Rota,
    /// The mailboxes in which a reader has missed files.
    wanted: Rota,
    condemned: BTreeMap<MailboxId, Vec<(FileName, Fault)>>,
    obstacle: Option<Obstacle>,
    pub damaged_files: u64,
    pub segments_built: u64,
    pub merges: u64,
}

impl Ledger {
    /// `unseen` is the number of emails that changes which are not in the ledger yet can have added.
    pub fn statistics(&self, words_enabled: bool, unseen: Option<u64>) -> Option<IndexStatistics> {
        let is_counted = !self.is_surveying() && self.condemned.is_empty();
        let unseen = unseen.filter(|_| is_counted);
        self.was_surveyed.then(|| IndexStatistics {
            words_enabled,
            backlog: unseen.map(|unseen| self.total.backlog + self.gained + unseen),
            word_bytes: self.total.word_bytes,
            summary_bytes: self.total.summary_bytes,
            damaged_files: self.damaged_files,
            segments_built: self.segments_built,
            merges: self.merges,
            blocked: self.obstacle.as_ref().map(|it| (it.cause.clone(), it.since.elapsed())),
        })
    }

    pub fn may_absorb(&self) -> bool {
        self.absorbed_at.is_none_or(|at| at.elapsed() >= GATHERING)
    }

    /// The caller holds the folder's turn, so that no examination with an older view clears these changes.
    pub fn absorb(&mut self, changed: Changed) {
        self.absorbed_at = Some(Instant::now());
        self.gained += changed.emails;
        for (mailbox, emails) in changed.mailboxes {
            *self.changed.entry(mailbox).or_default() += emails;
        }
        if changed.is_replaced {
            self.restart_survey();
        }
    }

    pub fn restart_survey(&mut self) {
        self.unsurveyed = None;
    }

    pub fn needs_listing(&self) -> bool {
        self.unsurveyed.is_none()
    }

    pub fn is_surveying(&self) -> bool {
        self.unsurveyed.as_ref().is_none_or(|rest| !rest.is_empty())
    }

    /// Starts the survey of these mailboxes, and of those that were measured before.
    pub fn survey(&mut self, mut mailboxes: BTreeSet<MailboxId>) {
        mailboxes.extend(self.measures.keys());
        self.was_surveyed |= mailboxes.is_empty();
        self.unsurveyed = Some(mailboxes.into_iter().collect());
    }

    /// The next mailbox to examine. It stays pending until [`Self::record`] or [`Self::postpone`].
    pub fn next_to_examine(&mut self) -> Option<MailboxId> {
        let surveyed = self.unsurveyed.as_ref().and_then(|rest| rest.last());
        if let Some(mailbox) = self.condemned.keys().next().or(surveyed) {
            return Some(*mailbox);
        }
        let next = self.changed.range(self.examined..).next().or(self.changed.first_key_value());
        self.examined = *next?.0;
        Some(self.examined)
    }

    /// The next mailbox to work on, and whether a reader is waiting for it.
    pub fn next_to_work_on(&mut self) -> Option<(MailboxId, bool)> {
        if self.is_waiting() {
            return None;
        }
        let wanted = self.wanted.take_turn().map(|mailbox| (mailbox, true));
        wanted.or_else(|| self.due.take_turn().map(|mailbox| (mailbox, false)))
    }

    /// Records what a mailbox is like now, and whether it needs a build or a merge.
    pub fn record(&mut self, mailbox: MailboxId, measure: Measure, is_due: bool) {
        let before = match measure == Measure::default() {
            true => self.measures.remove(&mailbox),
            false => self.measures.insert(mailbox, measure),
        };
        let (before, total) = (before.unwrap_or_default(), &mut self.total);
        total.word_bytes = total.word_bytes - before.word_bytes + measure.word_bytes;
        total.summary_bytes = total.summary_bytes - before.summary_bytes + measure.summary_bytes;
        total.backlog = total.backlog - before.backlog + measure.backlog;
        self.gained -= self.changed.remove(&mailbox).unwrap_or(0);
        if let Some(rest) = &mut self.unsurveyed
            && rest.pop_if(|next| *next == mailbox).is_some()
            && rest.is_empty()
        {
            (*rest, self.was_surveyed) = (Vec::new(), true);
        }
        if is_due {
            self.due.mailboxes.insert(mailbox);
        } else {
            self.due.mailboxes.remove(&mailbox);
        }
        if !self.has_work() {
            self.unblock();
        }
    }

    /// A mailbox could not be examined. It is retried as work, and counts as backlog meanwhile.
    pub fn postpone(&mut self, mailbox: MailboxId) {
        let known = self.measures.get(&mailbox).copied().unwrap_or_default();
        let backlog = known.backlog + self.changed.get(&mailbox).unwrap_or(&0);
        self.record(mailbox, Measure { backlog: backlog.max(1), ..known }, true);
    }

    /// A mailbox needs no more work until it changes or is read.
    pub fn finish(&mut self, mailbox: MailboxId) {
        self.due.mailboxes.remove(&mailbox);
        self.wanted.mailboxes.remove(&mailbox);
        if !self.has_work() {
            self.unblock();
        }
    }

    pub fn want(&mut self, mailbox: MailboxId) {
        self.wanted.mailboxes.insert(mailbox);
    }

    pub fn condemn(&mut self, mailbox: MailboxId, name: FileName, fault: Fault) {
        let files = self.condemned.entry(mailbox).or_default();
        if files.iter().all(|(known, _)| *known != name) {
            files.push((name, fault));
        }
    }

    /// The files to delete. The mailbox counts as changed until it has been examined.
    pub fn take_condemned(&mut self, mailbox: MailboxId) -> Vec<(FileName, Fault)> {
        let files = self.condemned.remove(&mailbox).unwrap_or_default();
        let emails = files.iter().map(|(name, _)| name.emails).max();
        if let Some(emails) = emails {
            *self.changed.entry(mailbox).or_default() += emails;
            self.gained += emails;
        }
        files
    }

    /// Returns whether the copy was making progress until now.
    pub fn block(&mut self, cause: String) -> bool {
        let (now, before) = (Instant::now(), self.obstacle.take());
        let since = before.as_ref().map_or(now, |it| it.since);
        self.obstacle = Some(Obstacle { cause, since, retry_at: now + RETRY });
        before.is_none()
    }

    pub fn unblock(&mut self) {
        self.obstacle = None;
    }

    /// Whether the last failure is too recent for another attempt.
    pub fn is_waiting(&self) -> bool {
        self.obstacle.as_ref().is_some_and(|it| Instant::now() < it.retry_at)
    }

    pub fn is_wanted(&self) -> bool {
        !self.wanted.mailboxes.is_empty()
    }

    pub fn has_work(&self) -> bool {
        self.is_wanted() || !self.due.mailboxes.is_empty()
    }

    pub fn has_to_examine(&self) -> bool {
        self.is_surveying() || !self.changed.is_empty() || !self.condemned.is_empty()
    }
}

/// A ledger that readers and the indexer share.
pub(crate) struct SharedLedger {
    ledger: Mutex<Ledger>,
    wake: Arc<Notify>,
}

impl SharedLedger {
    pub fn new(wake: Arc<Notify>) -> Self {
        Self { ledger: Mutex::default(), wake }
    }

    /// It is never held during a call to the disk.
    pub fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().expect("no holder of this lock panics")
    }

    /// Adds work, and wakes the indexer.
    pub fn notify(&self, add: impl FnOnce(&mut Ledger)) {
        add(&mut self.lock());
        self.wake.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANN: MailboxId = MailboxId([1; 16]);
    const BEN: MailboxId = MailboxId([2; 16]);

    fn backlog(ledger: &Ledger) -> Option<Option<u64>> {
        ledger.statistics(true, Some(0)).map(|it| it.backlog)
    }

    #[test]
    fn the_backlog_is_unknown_until_every_mailbox_was_examined_and_includes_new_mail() {
        let mut ledger = Ledger::default();
        ledger.survey([ANN, BEN].into());
        while let Some(mailbox) = ledger.next_to_examine() {
            assert_eq!(backlog(&ledger), None);
            ledger.record(mailbox, Measure { backlog: 100, ..Measure::default() }, true);
        }
        assert_eq!(backlog(&ledger), Some(Some(200)));
        ledger.absorb(Changed { mailboxes: [(ANN, 7)].into(), emails: 7, is_replaced: false });
        assert_eq!(backlog(&ledger), Some(Some(207)));
        ledger.record(ANN, Measure::default(), false);
        assert_eq!(backlog(&ledger), Some(Some(100)));
        ledger.restart_survey();
        assert_eq!(backlog(&ledger), Some(None));
    }

    #[test]
    fn mailboxes_take_turns_and_those_that_are_read_go_first() {
        let mut ledger = Ledger::default();
        ledger.record(ANN, Measure::default(), true);
        ledger.record(BEN, Measure::default(), true);
        let turns = |ledger: &mut Ledger| [(); 3].map(|()| ledger.next_to_work_on().unwrap().0);
        assert_eq!(turns(&mut ledger), [ANN, BEN, ANN]);
        ledger.want(BEN);
        assert_eq!(turns(&mut ledger), [BEN; 3]);
        ledger.finish(BEN);
        assert_eq!(turns(&mut ledger), [ANN; 3]);
    }
}
