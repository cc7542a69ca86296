//! Up to when a copy surely has everything that was acknowledged, by its own clock: what a lost site can have
//! taken with it came later.
//!
//! ```text
//!  copy, at its time t ── how do you stand? ──► leader        a quorum confirms the leader after that
//!                      ◄── t is confirmed; my log ends at e ──
//!  once e is in the copy's log: all that anybody acknowledged before t is there
//! ```
//! - No leader of a later term can have acknowledged anything before t: its voters and those that confirmed
//!   this one meet in a node that would have refused the older term.
//! - What earlier leaders acknowledged is in this one's log, so it stands at e or before.
//! - Both times are of the copy's own clock, so no clock that is set elsewhere changes anything.
//!
//! A copy that lags keeps a mark until it has the entry, and takes the next one then: else it never had any.

use alloc::collections::{BTreeMap, VecDeque};

use dag_types::{LogId, Millis, Mutant, NodeId};

/// Questions of a node that wait for a quorum; the oldest goes when one more comes.
const WAITING: usize = 8;

/// What a leader says to a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Mark {
    /// When the copy asked, by its own clock.
    pub asked: Millis,
    /// The end of the leader's log.
    pub end: LogId,
}

/// The questions of the other nodes: when each came, and when it was sent by the clock of whoever asked.
#[derive(Debug, Default)]
pub struct Questions(BTreeMap<NodeId, VecDeque<(Millis, Millis)>>);

impl Questions {
    /// A node asked.
    pub fn hear(&mut self, node: NodeId, now: Millis, sent: Millis) {
        let asked = self.0.entry(node).or_default();
        if asked.len() == WAITING {
            asked.pop_front();
        }
        asked.push_back((now, sent));
    }

    /// The last question of a node that came before a leader was confirmed.
    pub fn confirmed(&self, node: NodeId, confirmed: Millis) -> Option<Millis> {
        let mut asked = self.0.get(&node)?.iter().rev();
        let before = |came: Millis| came <= confirmed || Mutant::MarkUnconfirmed.planted();
        asked.find(|(came, _)| before(*came)).map(|(_, sent)| *sent)
    }
}

/// What a copy knows of itself.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Whole {
    known: Option<Mark>,
    next: Option<Mark>,
}

impl Whole {
    /// A leader said something. `has`: whether an entry is surely in this copy's log.
    pub fn hear(&mut self, mark: Mark, has: impl Fn(LogId) -> bool) {
        // What the end of an earlier leader's log was may never come.
        if self.next.is_none_or(|next| next.end.term < mark.end.term) || has(mark.end) {
            self.next = Some(mark);
        }
        if let Some(reached) = self.next.take_if(|next| has(next.end)) {
            self.known = Some(reached);
            if has(mark.end) {
                self.known = Some(mark);
            } else {
                self.next = Some(mark);
            }
        }
    }

    /// The last mark that was reached, while its entry is in the log.
    pub fn known(&self, has: impl Fn(LogId) -> bool) -> Option<Mark> {
        let reached = self.next.filter(|next| has(next.end));
        reached.or(self.known.filter(|known| has(known.end)))
    }
}

/// Whether a copy has an entry, or everything that was agreed to up to there. `at`: the entry of that index in its
/// log; `durable` and `committed`: the last indexes of either kind.
pub fn has(entry: LogId, at: Option<LogId>, durable: Option<u64>, committed: Option<u64>) -> bool {
    let same = at == Some(entry) || (at.is_some() && Mutant::MarkByIndex.planted());
    committed >= Some(entry.index) || (same && durable >= Some(entry.index))
}

/// How long ago a majority surely followed a leader: `silent` says of each voter how long ago the last message
/// was sent to it that it answered, none where there was none; 0 for the leader itself.
pub fn confirmed_ago(silent: impl Iterator<Item = Option<Millis>>) -> Option<Millis> {
    let mut silent: alloc::vec::Vec<Option<Millis>> = silent.collect();
    // Who never answered comes last.
    silent.sort_by_key(|silent| silent.unwrap_or(Millis(u64::MAX)));
    silent.get(silent.len() / 2).copied().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(asked: u64, index: u64) -> Mark {
        Mark { asked: Millis(asked), end: LogId { term: 1, index } }
    }

    #[test]
    fn only_a_question_that_came_before_the_quorums_word_is_confirmed() {
        let mut questions = Questions::default();
        for at in [100, 200, 300] {
            questions.hear(NodeId(3), Millis(at), Millis(at + 5_000));
        }
        let confirmed = |at| questions.confirmed(NodeId(3), Millis(at));
        assert_eq!(confirmed(99), None);
        assert_eq!(
            [199, 200, 900].map(confirmed),
            [5_100, 5_200, 5_300].map(|at| Some(Millis(at)))
        );
        assert_eq!(questions.confirmed(NodeId(4), Millis(900)), None);
    }

    #[test]
    fn a_majority_counts_and_not_the_quickest_voter() {
        let ago = |silent: &[Option<u64>]| {
            confirmed_ago(silent.iter().map(|it| it.map(Millis))).map(|ago| ago.0)
        };
        assert_eq!(ago(&[Some(0)]), Some(0));
        assert_eq!(ago(&[Some(0), Some(30)]), Some(30));
        assert_eq!(ago(&[Some(0), Some(900), Some(30)]), Some(30));
        assert_eq!(ago(&[Some(0), None, None]), None);
        assert_eq!(ago(&[Some(0), Some(1), Some(7), None, None]), Some(7));
    }

    #[test]
    fn a_copy_that_lags_keeps_a_mark_until_it_is_reached() {
        let mut whole = Whole::default();
        // Its log is always ten entries behind.
        let mut end = 0;
        for at in 1..=20 {
            let has = |id: LogId| id.index <= end;
            whole.hear(mark(at, 10 + end), has);
            end += 5;
        }
        let known = whole.known(|id| id.index <= end).unwrap();
        assert!((17..=20).contains(&known.asked.0), "{known:?}");
        assert_eq!(whole.known(|id| id.index < 3), None, "what was cut off is not there");
    }

    #[test]
    fn a_mark_counts_only_once_its_entry_is_there() {
        let mut whole = Whole::default();
        whole.hear(mark(1, 10), |id| id.index <= 9);
        assert_eq!(whole.known(|id| id.index <= 9), None);
        assert_eq!(whole.known(|id| id.index <= 10), Some(mark(1, 10)));
        whole.hear(mark(2, 11), |id| id.index <= 11);
        assert_eq!(whole.known(|id| id.index <= 11), Some(mark(2, 11)));
    }
}
