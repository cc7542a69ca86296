//! The recipients of each account and domain in the last hour.
//!
//! The counts are only in the memory of the directory's active node. Each response carries them to the gateway, whose
//! next request for that sender restores them after a failover.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};

use dag_api::mailbox::v1::SendingCount;

const WINDOW_MINUTES: u64 = 60;

#[derive(Default)]
pub(crate) struct Usage(Mutex<Windows>);

#[derive(Default)]
struct Windows {
    by_subject: HashMap<String, Window>,
    minute: u64,
}

#[derive(Default)]
struct Window {
    recipients: BTreeMap<u64, u32>,
    exceeded_at: Option<u64>,
}

impl Window {
    fn sent(&self) -> u32 {
        self.recipients.values().fold(0, |sum, count| sum.saturating_add(*count))
    }
}

/// An account or a domain.
pub(super) struct Budget {
    pub subject: String,
    pub limit: u32,
}

impl Usage {
    /// Counts the recipients for an account and its domain, unless that exceeds a limit. Returns the position of that
    /// limit, and the counts.
    pub(super) fn admit(
        &self,
        minute: u64,
        budgets: &[Budget; 2],
        recipients: u32,
        known: &[SendingCount],
    ) -> (Option<usize>, Vec<SendingCount>) {
        let mut all = self.at(minute);
        let mut windows =
            budgets.each_ref().map(|it| all.by_subject.remove(&it.subject).unwrap_or_default());
        for count in known.iter().filter(|it| it.minute.abs_diff(minute) < WINDOW_MINUTES) {
            for (window, known) in windows.iter_mut().zip([count.account, count.domain]) {
                let own = window.recipients.entry(count.minute).or_default();
                *own = known.max(*own);
            }
        }
        let exceeded =
            (0..2).find(|at| windows[*at].sent().saturating_add(recipients) > budgets[*at].limit);
        match exceeded {
            Some(at) => windows[at].exceeded_at = Some(minute),
            None => windows.iter_mut().for_each(|window| {
                let count = window.recipients.entry(minute).or_default();
                *count = count.saturating_add(recipients);
            }),
        }
        let minutes = BTreeSet::from_iter(windows.iter().flat_map(|it| it.recipients.keys()));
        let count = |minute: &u64| {
            let [account, domain] =
                windows.each_ref().map(|it| it.recipients.get(minute).copied().unwrap_or(0));
            SendingCount { minute: *minute, account, domain }
        };
        let counts = minutes.into_iter().map(count).collect();
        all.by_subject.extend(budgets.iter().map(|it| it.subject.clone()).zip(windows));
        (exceeded, counts)
    }

    /// The recipients of each subject, and whether it has exceeded its limit.
    pub(super) fn all(&self, minute: u64) -> HashMap<String, (u32, bool)> {
        let all = self.at(minute);
        let windows = all.by_subject.iter();
        windows
            .map(|(subject, it)| (subject.clone(), (it.sent(), it.exceeded_at.is_some())))
            .collect()
    }

    fn at(&self, minute: u64) -> MutexGuard<'_, Windows> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if std::mem::replace(&mut all.minute, minute) != minute {
            let is_recent = |at: &u64| at.abs_diff(minute) < WINDOW_MINUTES;
            all.by_subject.retain(|_, window| {
                window.recipients.retain(|at, _| is_recent(at));
                window.exceeded_at = window.exceeded_at.filter(is_recent);
                !window.recipients.is_empty() || window.exceeded_at.is_some()
            });
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budgets(account: &str) -> [Budget; 2] {
        [Budget { subject: account.into(), limit: 10 }, Budget { subject: "@x".into(), limit: 15 }]
    }

    #[test]
    fn a_limit_covers_any_hour_and_counts_nothing_that_it_defers() {
        let usage = Usage::default();
        for (minute, account, recipients, exceeded) in [
            (100, "ann", 6, None),
            (130, "ann", 5, Some(0)),
            (130, "ann", 4, None),
            (130, "bob", 6, Some(1)),
            (130, "bob", 5, None),
            (159, "ann", 1, Some(0)),
            (160, "ann", 7, Some(0)),
            (160, "ann", 6, None),
        ] {
            let (found, _) = usage.admit(minute, &budgets(account), recipients, &[]);
            assert_eq!(found, exceeded, "{minute} {account} {recipients}");
        }
        assert_eq!(usage.all(160)["ann"], (10, true));
        assert!(usage.all(220).is_empty());
    }

    #[test]
    fn the_counts_of_two_gateways_restore_the_usage_once() {
        let old = Usage::default();
        let (_, earlier) = old.admit(100, &budgets("ann"), 4, &[]);
        let (_, later) = old.admit(101, &budgets("ann"), 4, &[]);
        let new = Usage::default();
        assert_eq!(new.admit(102, &budgets("ann"), 1, &later).0, None);
        assert_eq!(new.admit(102, &budgets("ann"), 1, &earlier).0, None);
        assert_eq!(new.admit(102, &budgets("ann"), 1, &earlier).0, Some(0));
    }
}
