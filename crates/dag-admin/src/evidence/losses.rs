//! The periods from which a customer's acknowledged mail may be missing.

use std::collections::BTreeSet;

use dag_api::admin::v1::GetStatusResponse;

use super::homes::Homes;
use super::report::{Loss, Merge};
use super::{Period, Time};

pub(super) fn of(status: &GetStatusResponse, homes: &Homes, period: Period) -> Vec<Loss> {
    let has_failed = status.merges.iter().any(|it| it.abandoned || !it.unreadable.is_empty());
    let closed = |database: &str| {
        let mut kept = status.merges.iter().flat_map(|merge| &merge.kept_copies);
        let lacks_mail = has_failed || kept.any(|copy| copy.database_name == database);
        if lacks_mail { Merge::Incomplete } else { Merge::Finished }
    };
    let open = status.open_losses.iter().map(|loss| (loss, Merge::Pending));
    let mut losses = BTreeSet::new();
    for (loss, merge) in
        open.chain(status.closed_losses.iter().map(|loss| (loss, closed(&loss.database_name))))
    {
        let gap = Period::between(loss.after_ms / 1_000, loss.until_ms.div_ceil(1_000));
        let is_concerned = homes.stays.keys().any(|(database, stay)| {
            homes.names.get(database) == Some(&loss.database_name)
                && gap.overlap(*stay).and_then(|it| it.overlap(period)).is_some()
        });
        if is_concerned {
            let from = Some(gap.from).filter(|from| *from > Time(0));
            losses.insert(Loss { from, until: gap.until, merge });
        }
    }
    losses.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{KeptOldCopy, MergeStatus, OpenLoss};

    use super::*;
    use crate::evidence::homes::tests::homes;

    #[test]
    fn a_loss_concerns_the_mailboxes_that_were_there_and_outlasts_its_merge() {
        let loss = |name: &str, after_ms, until_ms| OpenLoss {
            database_name: name.into(),
            after_ms,
            until_ms,
        };
        let all = vec![loss("DB1", 0, 500), loss("DB2", 1_000, 9_000), loss("DB3", 0, 9_000)];
        let found = |status: &GetStatusResponse| of(status, &homes(), Period::between(0, 5_000));
        let expected = |merge| [Loss { from: None, until: Time(1), merge }];
        let mut status = GetStatusResponse { open_losses: all, ..Default::default() };
        assert_eq!(found(&status), expected(Merge::Pending));
        status.closed_losses = std::mem::take(&mut status.open_losses);
        assert_eq!(found(&status), expected(Merge::Finished));
        for (name, merge) in [("DB2", Merge::Finished), ("DB1", Merge::Incomplete)] {
            let kept_copies = vec![KeptOldCopy { database_name: name.into(), missing_messages: 1 }];
            status.merges = vec![MergeStatus { kept_copies, ..MergeStatus::default() }];
            assert_eq!(found(&status), expected(merge));
        }
        status.merges.clear();
        status.merges.push(MergeStatus { abandoned: true, ..MergeStatus::default() });
        assert_eq!(found(&status), expected(Merge::Incomplete));
    }
}
