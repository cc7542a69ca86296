//! The effects of entries that a leader has appended, computed while the logs sync.
//!
//! ```text
//! the store, up to entry 7 ◄── entry 8 ◄── entry 9        each reads through those before it
//! ```
//! Nobody else reads these effects. An entry's rows reach the store, and its reply the proposer, only when Raft
//! hands over that very entry as committed. Anything else that happens to the state discards all of them.

use std::collections::VecDeque;

use dag_types::LogId;
use storage::state::StateRead;

use crate::overlay::{Changes, Overlay};
use crate::types::{RaftEntry, Reply, log_id};

/// A read may pass through every prepared entry, and a leader without a majority keeps them in memory.
const ENTRIES_MAX: usize = 8;

/// What an entry will do if it commits.
pub(crate) struct PreparedEntry {
    pub entry: RaftEntry,
    pub changes: Changes,
    pub reply: Reply,
}

/// Consecutive entries of one term that follow the applied position.
#[derive(Default)]
pub(crate) struct PreparedEntries {
    /// The position of the state that the first one was computed on.
    base: Option<LogId>,
    entries: VecDeque<PreparedEntry>,
    /// The entry after the last one has to wait for its commit.
    is_closed: bool,
}

impl PreparedEntries {
    /// The index of the entry that may be prepared next, given the position of the state.
    pub fn next_index(&mut self, applied: Option<LogId>) -> Option<u64> {
        if self.base != applied {
            *self = Self { base: applied, ..Self::default() };
        }
        let is_full = self.entries.len() >= ENTRIES_MAX
            || self.entries.iter().any(|prepared| prepared.changes.is_full());
        let next = applied?.index + 1 + self.entries.len() as u64;
        (!is_full && !self.is_closed).then_some(next)
    }

    /// Prepares the entry at [`Self::next_index`]. `effect` reads the state as it will be, and may decline.
    pub fn prepare(
        &mut self,
        store: &dyn StateRead,
        entry: RaftEntry,
        effect: impl FnOnce(&dyn StateRead, &RaftEntry) -> Option<(Changes, Reply)>,
    ) {
        let at = log_id(&entry.log_id);
        assert_eq!(Some(at.index), self.next_index(self.base), "entries are prepared in order");
        // Closed first, so that an entry whose command panics is not tried again.
        self.is_closed = true;
        // Within a term the log has one history, so the entries before this one cannot have been replaced.
        if self.base.is_some_and(|base| base.term == at.term)
            && let Some((changes, reply)) =
                read_through(store, self.entries.make_contiguous(), |view| effect(view, &entry))
        {
            self.entries.push_back(PreparedEntry { entry, changes, reply });
            self.is_closed = false;
        }
    }

    /// Whether these committed entries need nothing but a quick write.
    pub fn are_brief(&self, applied: Option<LogId>, committed: &[RaftEntry]) -> bool {
        let mut first = self.entries.iter().take(committed.len());
        self.cover(applied, committed) && first.all(|prepared| !prepared.changes.is_full())
    }

    /// Whether these committed entries are the first prepared ones.
    fn cover(&self, applied: Option<LogId>, committed: &[RaftEntry]) -> bool {
        self.base == applied
            && committed.len() <= self.entries.len()
            && self.entries.iter().zip(committed).all(|(prepared, entry)| prepared.entry == *entry)
    }

    /// The effect of the next committed entry, which the caller must write. Without one, all are discarded.
    pub fn take(&mut self, applied: Option<LogId>, committed: &RaftEntry) -> Option<PreparedEntry> {
        if !self.cover(applied, std::slice::from_ref(committed)) {
            *self = Self::default();
            return None;
        }
        self.base = Some(log_id(&committed.log_id));
        self.entries.pop_front()
    }
}

fn read_through<T>(
    below: &dyn StateRead,
    entries: &[PreparedEntry],
    read: impl FnOnce(&dyn StateRead) -> T,
) -> T {
    match entries {
        [] => read(below),
        [first, rest @ ..] => read_through(&Overlay::of(below, &first.changes), rest, read),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use std::collections::BTreeMap;

    use dag_types::Write;
    use openraft::EntryPayload;

    use super::*;
    use crate::types::{Payload, raft_log_id};

    const BASE: Option<LogId> = Some(LogId { term: 2, index: 7 });

    fn entry(term: u64, index: u64, text: &'static str) -> RaftEntry {
        let payload = EntryPayload::Normal(Payload(text.into()));
        RaftEntry { log_id: raft_log_id(LogId { term, index }), payload }
    }

    /// Appends the entry's text to a row, and replies with the result.
    fn concatenate(below: &dyn StateRead, entry: &RaftEntry) -> Option<(Changes, Reply)> {
        let EntryPayload::Normal(Payload(text)) = &entry.payload else { return None };
        let value =
            Bytes::from([below.get(b"row").unwrap().unwrap_or_default(), text.clone()].concat());
        let mut view = Overlay::new(below, 1);
        view.write(Write::Put { key: "row".into(), value: value.clone() });
        Some((view.into_changes(), Reply::Commands(vec![value])))
    }

    fn prepared(entries: &[RaftEntry]) -> PreparedEntries {
        let mut prepared = PreparedEntries::default();
        for entry in entries {
            assert_eq!(prepared.next_index(BASE), Some(entry.log_id.index));
            prepared.prepare(&BTreeMap::new(), entry.clone(), concatenate);
        }
        prepared
    }

    #[test]
    fn each_entry_sees_those_before_it() {
        let entries = [entry(2, 8, "a"), entry(2, 9, "b"), entry(2, 10, "c")];
        let (mut prepared, mut applied) = (prepared(&entries), BASE);
        for (entry, expected) in entries.iter().zip(["a", "ab", "abc"]) {
            let reply = prepared.take(applied, entry).unwrap().reply;
            assert_eq!(reply, Reply::Commands(vec![expected.into()]));
            applied = Some(log_id(&entry.log_id));
        }
    }

    #[test]
    fn another_entry_or_another_state_discards_everything() {
        let entries = [entry(2, 8, "a"), entry(2, 9, "b")];
        let installed = Some(LogId { term: 3, index: 7 });
        for (applied, committed) in
            [(BASE, entry(3, 8, "a")), (BASE, entry(2, 8, "x")), (installed, entries[0].clone())]
        {
            let mut prepared = prepared(&entries);
            assert!(prepared.take(applied, &committed).is_none());
            assert!(prepared.take(BASE, &entries[0]).is_none());
            assert!(prepared.take(Some(log_id(&committed.log_id)), &entries[1]).is_none());
        }
    }

    #[test]
    fn an_entry_of_a_later_term_is_not_built_on_entries_that_it_may_have_replaced() {
        let entries = [entry(2, 8, "a"), entry(3, 9, "b")];
        let mut prepared = prepared(&entries);
        assert_eq!(prepared.next_index(BASE), None);
        assert!(prepared.cover(BASE, &entries[..1]) && !prepared.cover(BASE, &entries));
    }

    #[test]
    fn a_declined_entry_is_not_tried_again_and_the_next_one_follows_its_commit() {
        let (mut prepared, declined) = (prepared(&[]), entry(2, 8, "a"));
        assert_eq!(prepared.next_index(BASE), Some(8));
        prepared.prepare(&BTreeMap::new(), declined.clone(), |_, _| None);
        assert_eq!(prepared.next_index(BASE), None);
        assert!(prepared.take(BASE, &declined).is_none());
        assert_eq!(prepared.next_index(Some(log_id(&declined.log_id))), Some(9));
    }

    #[test]
    fn a_commit_makes_room_for_one_more() {
        let entries: Vec<_> = (8..).take(ENTRIES_MAX).map(|index| entry(2, index, "a")).collect();
        let mut prepared = prepared(&entries);
        assert_eq!(prepared.next_index(BASE), None);
        assert!(prepared.take(BASE, &entries[0]).is_some());
        assert_eq!(prepared.next_index(Some(log_id(&entries[0].log_id))), Some(16));
    }
}
