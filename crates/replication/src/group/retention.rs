//! Decides how much of its log a copy keeps.
//!
//! ```text
//!  purged │ kept for other copies, within limits │ the tail, always kept │
//!         ▲ needed                                                   last ▲
//! ```
//! Nothing here is needed for safety, apart from never purging what the state has not flushed. A copy whose entries
//! are gone is sent the difference between the states.

use openraft::AsyncRuntime;

use super::{FollowerStatus, RaftGroup};

/// An amount of log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogLimit {
    /// Bytes of payload.
    pub bytes: u64,
    /// Entries. [`crate::Purge::lagging_entries`] applies if it is greater.
    pub entries: u64,
}

/// What a node knows about the other copies of a database, and how much log it can afford for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Some copy may lack the entries after this one.
    pub needed_after: Option<u64>,
    /// A copy is being seeded, and will continue from somewhere in this log.
    pub is_seeding: bool,
    /// The limit for copies that are away.
    pub absent: LogLimit,
    /// The limit for a copy that is being seeded, or is catching up.
    pub present: LogLimit,
}

impl Retention {
    /// Of a group whose node says nothing: only a leader keeps entries, and only `lagging_entries` of them.
    pub const UNINFORMED: Self = {
        let limit = LogLimit { bytes: u64::MAX, entries: 0 };
        Self { needed_after: None, is_seeding: false, absent: limit, present: limit }
    };
}

impl<R: AsyncRuntime> RaftGroup<R> {
    pub fn retain(&self, retention: Retention) {
        self.inner.log.limit_recycled(retention.present.bytes);
        *self.inner.retention.lock().expect("no panic while held") = Some(retention);
    }

    pub fn purge_through(&self, index: Option<u64>) {
        *self.inner.must_purge.lock().expect("no panic while held") = index;
        self.wake();
    }

    /// Lets the close of the log purge what no other copy needs, including the tail that is otherwise kept.
    /// Returns false while the other copies are not known to have what precedes its small segment.
    pub fn release_tail(&self) -> bool {
        let retention = *self.inner.retention.lock().expect("no panic while held");
        let Some(retention) = retention.filter(|it| it.needed_after.is_some()) else { return true };
        let purged = self.inner.log.bounds().purged.map_or(0, |at| at.index);
        let needed_after = self.needs(&retention, purged).into_iter().map(|(after, _)| after).min();
        let through = needed_after.filter(|_| !self.spec().log_only);
        through.is_none_or(|through| self.inner.log.purge_at_close(through))
    }

    /// The entry through which the log must be purged regardless of other copies, until it has been.
    pub(super) fn must_purge(&self) -> Option<u64> {
        let asked = *self.inner.must_purge.lock().expect("no panic while held");
        let through = asked.max(self.inner.fault.unreadable())?;
        (self.inner.log.bounds().purged.map(|at| at.index) < Some(through)).then_some(through)
    }

    /// The last index that may go now, if a purge is worth it.
    pub(super) fn purge_upto(&self) -> Option<u64> {
        let (purge, log) = (&self.inner.options.purge, &self.inner.log);
        let (flushed, bounds) = (self.inner.copy.flushed()?.index, log.bounds());
        if let Some(through) = self.must_purge().filter(|through| *through <= flushed) {
            return Some(through);
        }
        let retention = (*self.inner.retention.lock().expect("no panic while held"))?;
        let (last, purged) = (bounds.last?.index, bounds.purged.map_or(0, |at| at.index));
        let leaving = |bytes| log.first_within(bytes).saturating_sub(1);

        let tail_bytes = purge.keep_bytes.min(retention.absent.bytes);
        let by_count = log.purge_range(purge.batch_entries, purge.keep_entries);
        let tail = by_count.as_ref().map_or(0, |range| *range.end()).max(leaving(tail_bytes));
        let is_worth = |upto: &u64| {
            let gain = log.payload_bytes().saturating_sub(log.payload_bytes_after(Some(*upto)));
            by_count.as_ref().is_some_and(|range| upto >= range.start()) || gain > tail_bytes
        };
        // A copy that nobody writes to ends here: its followers need not be looked at.
        let upto = Some(flushed.min(tail)).filter(is_worth)?;

        let held = self.needs(&retention, purged).into_iter().map(|(needed_after, limit)| {
            let entries = limit.entries.max(purge.lagging_entries);
            needed_after.max(leaving(limit.bytes)).max(last.saturating_sub(entries))
        });
        Some(held.fold(upto, u64::min)).filter(is_worth)
    }

    /// After which entry other copies need the log, each with the limit that applies to it.
    fn needs(&self, retention: &Retention, purged: u64) -> Vec<(u64, LogLimit)> {
        let Retention { absent, present, .. } = *retention;
        let status = self.status();
        let of_follower = |follower: &FollowerStatus| {
            let is_witness =
                |replica| status.members.iter().any(|it| it.replica == replica && it.log_only);
            let patience = self.inner.link.timeouts.get().election_max;
            let limit = match follower.silent_ms {
                // It can be given a position instead of the entries.
                _ if is_witness(follower.replica) => LogLimit { entries: 0, ..absent },
                Some(silent_ms) if silent_ms < patience => present,
                _ => absent,
            };
            (follower.matched.map_or(purged, |at| at.index), limit)
        };
        let mut needs: Vec<(u64, LogLimit)> = status.followers.iter().map(of_follower).collect();
        needs.extend(retention.needed_after.map(|after| (after, absent)));
        // The log cannot help a copy that it has already left behind.
        needs.retain(|(after, _)| *after >= purged);
        if retention.is_seeding || self.inner.link.is_sending_state() {
            needs.push((purged, present));
        }
        needs
    }
}
