//! Where each entry of a log stands.

use std::collections::VecDeque;

use dag_types::{Chain, LogId};

use super::types::Position;

/// What is kept in memory of every entry behind the purge point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Slot {
    pub(super) term: u64,
    pub(super) chain: Chain,
    /// The segment, or 0 while the entry is not written.
    pub(super) segment: u64,
    /// The opening of the log that wrote it.
    pub(super) session: u64,
    /// Where its record begins in the segment.
    pub(super) offset: u32,
    /// Bytes of its payload.
    pub(super) bytes: u32,
    /// Bytes of its record, once it is written.
    pub(super) record_bytes: u32,
    pub(super) kind: u8,
}

/// The memory that a log needs for each entry that it keeps.
pub const ENTRY_MEMORY_BYTES: u64 = (size_of::<Slot>() + 2 * size_of::<u64>()) as u64;
/// Room for this many entries is never returned.
const SLOTS_KEPT: usize = 1 << 16;

/// The entries behind the purge point, without a gap.
#[derive(Debug, Default)]
pub(super) struct Index {
    first: u64,
    slots: VecDeque<Slot>,
    /// The commands before each slot, counted from anywhere, and those of all.
    commands_before: VecDeque<u64>,
    commands: u64,
    /// The same for the bytes of the payloads.
    bytes_before: VecDeque<u64>,
    bytes: u64,
}

impl Index {
    /// No entries; the next one is `first`.
    pub(super) fn starting_at(first: u64) -> Self {
        Self { first, ..Self::default() }
    }

    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// One behind the last entry.
    pub(super) fn end(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    pub(super) fn payload_bytes(&self) -> u64 {
        self.payload_bytes_from(self.first)
    }

    /// Bytes of the payloads from this entry on.
    pub(super) fn payload_bytes_from(&self, index: u64) -> u64 {
        let before = self.bytes_before.get(index.saturating_sub(self.first) as usize);
        before.map_or(0, |before| self.bytes - before)
    }

    /// The first entry from which on the payloads have at most so many bytes, or the end.
    pub(super) fn first_within(&self, bytes: u64) -> u64 {
        self.first + self.bytes_before.partition_point(|before| self.bytes - before > bytes) as u64
    }

    pub(super) fn get(&self, index: u64) -> Option<&Slot> {
        self.slots.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    pub(super) fn get_mut(&mut self, index: u64) -> Option<&mut Slot> {
        self.slots.get_mut(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    pub(super) fn position(&self, index: u64) -> Option<Position> {
        self.get(index).map(|slot| (LogId { term: slot.term, index }, slot.chain))
    }

    /// The last entry that has so many commands behind it.
    pub(super) fn followed_by(&self, commands: u64) -> Option<u64> {
        let through = self.commands.checked_sub(commands)?;
        let starts = self.commands_before.partition_point(|before| *before <= through) as u64;
        (self.first + starts + u64::from(commands == 0))
            .checked_sub(2)
            .filter(|index| *index >= self.first)
    }

    /// The first entry that has so many commands before it, or the end.
    pub(super) fn preceded_by(&self, commands: u64) -> u64 {
        let wanted = self.commands_before.front().map_or(0, |first| first.saturating_add(commands));
        self.first + self.commands_before.partition_point(|before| *before < wanted) as u64
    }

    /// Where each term begins, of those whose entries are here.
    pub(super) fn terms(&self) -> Vec<LogId> {
        let mut terms: Vec<LogId> = Vec::new();
        for (index, slot) in (self.first..).zip(&self.slots) {
            if terms.last().is_none_or(|begun| begun.term != slot.term) {
                terms.push(LogId { term: slot.term, index });
            }
        }
        terms
    }

    pub(super) fn push(&mut self, slot: Slot, commands: u32) {
        self.commands_before.push_back(self.commands);
        self.commands += u64::from(commands);
        self.bytes_before.push_back(self.bytes);
        self.bytes += u64::from(slot.bytes);
        self.slots.push_back(slot);
    }

    /// Drops everything from `end` on.
    pub(super) fn truncate(&mut self, end: u64) {
        while self.end() > end {
            let Some(_) = self.slots.pop_back() else { break };
            self.commands = self.commands_before.pop_back().expect("one for each slot");
            self.bytes = self.bytes_before.pop_back().expect("one for each slot");
        }
        if self.slots.is_empty() {
            self.first = self.first.min(end);
        }
    }

    /// Drops everything before `first`.
    pub(super) fn drop_before(&mut self, first: u64) {
        while self.first < first {
            let Some(_) = self.slots.pop_front() else { break };
            self.commands_before.pop_front();
            self.bytes_before.pop_front();
            self.first += 1;
        }
        // A log that was long for a while returns its memory.
        if self.slots.capacity() > SLOTS_KEPT.max(8 * self.slots.len()) {
            self.slots.shrink_to_fit();
            self.commands_before.shrink_to_fit();
            self.bytes_before.shrink_to_fit();
        }
        if self.slots.is_empty() {
            self.first = self.first.max(first);
        }
    }

    /// The segment of the oldest entry that is written.
    pub(super) fn oldest_segment(&self) -> Option<u64> {
        self.slots.front().map(|slot| slot.segment).filter(|segment| *segment != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_counts_for_each_of_its_commands() {
        let slot = Slot {
            kind: 0,
            term: 1,
            chain: Chain::START,
            segment: 0,
            session: 0,
            offset: 0,
            bytes: 0,
            record_bytes: 0,
        };
        let mut index = Index::starting_at(9);
        [7, 1, 1, 30, 1, 5].into_iter().for_each(|commands| index.push(slot, commands));
        index.drop_before(10);
        index.truncate(14);
        let followed = [0, 1, 2, 31, 32, 33, 99].map(|commands| index.followed_by(commands));
        assert_eq!(followed, [Some(13), Some(12), Some(11), Some(11), Some(10), None, None]);
        assert_eq!(
            [0, 1, 2, 3, 32, 33].map(|commands| index.preceded_by(commands)),
            [10, 11, 12, 13, 13, 14]
        );
    }
}
