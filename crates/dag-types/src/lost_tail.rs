//! The end of a log that other members have, and that a member or its whole group lacks.
//!
//! Damage to the last blocks of a log looks like a write that a crash has torn, and a disk that was rolled back looks
//! whole. Such a member can help to elect a leader that lacks acknowledged entries. [`Inquiry`] prevents that while
//! the other voters respond in time, and [`parting`] finds the entries in the log of one that came too late.

use alloc::collections::BTreeMap;

use crate::{LogId, Millis, ReplicaId};

/// How long a member waits for the other voters after an unclean stop.
pub const INQUIRY_LIMIT: Millis = Millis(15_000);

/// What a member has learned about the other voters' logs since an unclean stop.
#[derive(Debug, Clone, Default)]
pub struct Inquiry {
    ends: BTreeMap<ReplicaId, Option<LogId>>,
    is_complete: bool,
}

impl Inquiry {
    /// Takes the responses of all other voters, with `None` for one that has not responded. Returns whether each has
    /// responded by now.
    pub fn hear(&mut self, responses: &[(ReplicaId, Option<Option<LogId>>)]) -> bool {
        self.ends.extend(responses.iter().filter_map(|(voter, end)| Some((*voter, (*end)?))));
        self.is_complete = responses.iter().all(|(voter, _)| self.ends.contains_key(voter));
        self.is_complete
    }

    /// Whether this member may help to elect a candidate whose log ends here, which can be its own.
    pub fn permits(&self, last: Option<LogId>) -> bool {
        self.is_complete && self.ends.values().all(|end| *end <= last)
    }
}

/// The index from which the active copy's log differs from an old one, if it does.
///
/// A leader begins its term where the logs part. `terms` are the first entries of the terms that the active copy
/// still has, and `purged` and `id_at` describe the old log.
pub fn parting(
    terms: &[LogId],
    purged: Option<LogId>,
    id_at: impl Fn(u64) -> Option<LogId>,
) -> Option<u64> {
    let is_unknown = |first: &&LogId| Some(**first) > purged && id_at(first.index) != Some(**first);
    terms.iter().find(is_unknown).map(|first| first.index)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(term: u64, index: u64) -> LogId {
        LogId { term, index }
    }

    #[test]
    fn no_candidate_is_permitted_until_the_longest_log_is_known() {
        let (server, witness) = (ReplicaId(2), ReplicaId(3));
        let mut inquiry = Inquiry::default();
        assert!(!inquiry.hear(&[(server, Some(Some(at(1, 4)))), (witness, None)]));
        assert!(!inquiry.permits(Some(at(1, 7))));
        assert!(inquiry.hear(&[(server, None), (witness, Some(Some(at(1, 9))))]));
        assert!(!inquiry.permits(Some(at(1, 7))) && inquiry.permits(Some(at(1, 9))));
    }

    #[test]
    fn logs_part_at_the_first_term_that_the_old_one_lacks() {
        let old = |index| (6..=20).contains(&index).then_some(at(2, index));
        let parting = |terms: &[LogId]| parting(terms, Some(at(2, 5)), old);
        assert_eq!(parting(&[at(1, 1), at(2, 4)]), None);
        assert_eq!(parting(&[at(2, 9), at(3, 15), at(4, 18)]), Some(15));
        assert_eq!(parting(&[at(2, 4), at(3, 21)]), Some(21));
        // The database has continued from a copy that was older than this whole log.
        assert_eq!(parting(&[at(9, 3)]), Some(3));
    }
}
