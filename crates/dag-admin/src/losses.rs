//! The periods from which acknowledged mail may be missing after the loss of a site, and what became of it.

use dag_api::admin::v1::{GetStatusResponse, OpenLoss};
use serde::Serialize;

use crate::time::moment;

/// The recovery of that mail from the copies that were lost, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Merge {
    /// Every old copy was merged.
    Finished,
    /// A copy was unreadable or has mail that could not be merged, or its node was removed or replaced first.
    Incomplete,
    /// Some old copies have not returned yet.
    Pending,
}

/// One period, in Unix time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Loss {
    /// 0 if it is not known.
    pub after_ms: u64,
    /// When service resumed.
    pub until_ms: u64,
    /// The worst of its databases.
    pub merge: Merge,
}

impl Merge {
    /// Whether anything is still missing.
    pub fn words(self) -> &'static str {
        match self {
            Self::Pending => "Recovery has not finished. This mail may still be missing.",
            Self::Finished => "All of it has been recovered. Nothing is missing.",
            Self::Incomplete => {
                "Recovery has ended without some of it. This mail may be lost permanently."
            }
        }
    }
}

impl Loss {
    /// The losses that `concerns` selects, the oldest first. Those that overlap are one.
    pub fn all(status: &GetStatusResponse, concerns: impl Fn(&OpenLoss) -> bool) -> Vec<Self> {
        let has_failed = status.merges.iter().any(|it| it.abandoned || !it.unreadable.is_empty());
        let ended = |lacks_mail| if lacks_mail { Merge::Incomplete } else { Merge::Finished };
        let is_kept = |loss: &OpenLoss| {
            let mut kept = status.merges.iter().flat_map(|merge| &merge.kept_copies);
            kept.any(|copy| copy.database_name == loss.database_name)
        };
        let open = status.open_losses.iter().map(|it| (it, Merge::Pending));
        let closed = status.closed_losses.iter().map(|it| (it, ended(has_failed || is_kept(it))));
        let past = status.past_losses.iter().map(|it| (it, ended(it.incomplete)));
        let selected = open.chain(closed).chain(past).filter(|(it, _)| concerns(it));
        let mut all: Vec<Self> = selected
            .map(|(it, merge)| Self { after_ms: it.after_ms, until_ms: it.until_ms, merge })
            .collect();
        all.sort_unstable();
        // An unknown start says nothing about the periods before it.
        all.dedup_by(|later, earlier| {
            let overlaps = later.after_ms <= earlier.until_ms
                && (later.after_ms == 0) == (earlier.after_ms == 0);
            if overlaps {
                earlier.until_ms = earlier.until_ms.max(later.until_ms);
                earlier.merge = earlier.merge.max(later.merge);
            }
            overlaps
        });
        all
    }

    /// Those that may explain why a search of the trace does not find a message.
    pub fn of_trace(status: &GetStatusResponse, database: impl Fn(&str) -> bool) -> Vec<Self> {
        const TRACE_MS: u64 = 30 * 86_400_000;
        let now_ms = jiff::Timestamp::now().as_millisecond().unsigned_abs();
        let mut all = Self::all(status, |it| database(&it.database_name));
        all.retain(|it| it.merge == Merge::Pending || it.until_ms + TRACE_MS > now_ms);
        all.sort_by_key(|it| it.merge == Merge::Finished);
        all
    }

    /// Two or three sentences.
    pub fn words(&self) -> String {
        let [after, until] =
            [self.after_ms, self.until_ms].map(|it| moment(it).unwrap_or("an unknown time".into()));
        format!(
            "A site was lost with mail that it may have accepted from {after} to {until}. {}",
            self.merge.words()
        )
    }
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{KeptOldCopy, MergeStatus};

    use super::*;

    #[test]
    fn periods_are_joined_and_outlast_their_merge_and_the_next_loss() {
        let loss = |name: &str, after_ms, until_ms| OpenLoss {
            database_name: name.into(),
            after_ms,
            until_ms,
            incomplete: false,
        };
        let found = |status: &GetStatusResponse| {
            let all = Loss::all(status, |it| it.database_name != "DB3").into_iter();
            all.map(|it| (it.after_ms, it.until_ms, it.merge)).collect::<Vec<_>>()
        };
        let open_losses = vec![loss("DB1", 100, 500), loss("DB2", 101, 501), loss("DB3", 1, 900)];
        let mut status = GetStatusResponse { open_losses, ..Default::default() };
        assert_eq!(found(&status), [(100, 501, Merge::Pending)]);
        status.closed_losses = std::mem::take(&mut status.open_losses);
        for (name, merge) in [("DB3", Merge::Finished), ("DB1", Merge::Incomplete)] {
            let kept_copies = vec![KeptOldCopy { database_name: name.into(), missing_messages: 1 }];
            status.merges = vec![MergeStatus { kept_copies, ..MergeStatus::default() }];
            assert_eq!(found(&status), [(100, 501, merge)]);
        }
        status.merges = vec![MergeStatus { abandoned: true, ..MergeStatus::default() }];
        assert_eq!(found(&status), [(100, 501, Merge::Incomplete)]);
        status.past_losses = std::mem::take(&mut status.closed_losses);
        status.open_losses = vec![loss("DB1", 700, 800)];
        assert_eq!(found(&status), [(100, 501, Merge::Finished), (700, 800, Merge::Pending)]);
    }
}
