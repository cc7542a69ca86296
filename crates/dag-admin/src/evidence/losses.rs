//! The periods from which a customer's acknowledged mail may be missing.

use dag_api::admin::v1::{GetStatusResponse, OpenLoss};

use super::homes::Homes;
use super::report::Loss;
use super::{Period, Time};
use crate::losses::{self, Merge};

pub(super) fn of(status: &GetStatusResponse, homes: &Homes, period: Period) -> Vec<Loss> {
    let seconds =
        |after_ms: u64, until_ms: u64| Period::between(after_ms / 1_000, until_ms.div_ceil(1_000));
    let concerns = |loss: &OpenLoss| {
        let gap = seconds(loss.after_ms, loss.until_ms);
        let is_of_spool =
            status.databases.iter().any(|it| it.spool && it.name == loss.database_name);
        is_of_spool && gap.overlap(period).is_some()
            || homes.stays.keys().any(|(database, stay)| {
                homes.names.get(database) == Some(&loss.database_name)
                    && gap.overlap(*stay).and_then(|it| it.overlap(period)).is_some()
            })
    };
    let shown = |losses::Loss { after_ms, until_ms, merge }| {
        let Period { from, until } = seconds(after_ms, until_ms);
        Loss {
            from: Some(from).filter(|from| *from > Time(0)),
            until,
            merge,
            unprotected_queue: false,
        }
    };
    let mut all: Vec<Loss> = losses::Loss::all(status, concerns).into_iter().map(shown).collect();
    let unprotected = status.queues.iter().flat_map(|queue| &queue.unprotected);
    let unprotected = unprotected.map(|it| seconds(it.from_ms, it.until_ms + 1));
    let removed = status.removed_spools.iter().map(|it| seconds(it.after_ms, it.until_ms));
    for Period { from, until } in unprotected.chain(removed) {
        if period.overlap(Period { from, until }).is_some() {
            all.push(Loss {
                from: Some(from),
                until,
                merge: Merge::Incomplete,
                unprotected_queue: true,
            });
        }
    }
    all.sort();
    all.dedup();
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evidence::homes::tests::homes;

    #[test]
    fn a_loss_concerns_the_mailboxes_that_were_there() {
        let loss = |name: &str, after_ms, until_ms| OpenLoss {
            database_name: name.into(),
            after_ms,
            until_ms,
            incomplete: false,
        };
        let open_losses =
            vec![loss("DB1", 0, 500), loss("DB2", 1_000, 9_000), loss("DB3", 0, 9_000)];
        let status = GetStatusResponse { open_losses, ..Default::default() };
        let found = of(&status, &homes(), Period::between(0, 5_000));
        assert_eq!(
            found,
            [Loss { from: None, until: Time(1), merge: Merge::Pending, unprotected_queue: false }]
        );
    }

    #[test]
    fn an_unprotected_queue_and_a_removed_spool_concern_every_customer() {
        use dag_api::mailbox::v1::{MailQueue, UnprotectedPeriod};
        let unprotected = [(2_000, 3_500), (8_000_000, 9_000_000)];
        let unprotected =
            unprotected.map(|(from_ms, until_ms)| UnprotectedPeriod { from_ms, until_ms }).into();
        let queues = vec![MailQueue { unprotected, ..Default::default() }];
        let removed_spools =
            vec![OpenLoss { after_ms: 7_000, until_ms: 9_000, ..Default::default() }];
        let found = of(
            &GetStatusResponse { queues, removed_spools, ..Default::default() },
            &homes(),
            Period::between(0, 5_000),
        );
        assert_eq!(
            Vec::from_iter(found.iter().map(|it| (it.from, it.until))),
            [(Some(Time(2)), Time(4)), (Some(Time(7)), Time(9))]
        );
    }
}
