//! The messages that a session knows, by UID and by sequence number (RFC 9051 2.3.1.2).
//!
//! A new message may be told of at any time. One that is gone keeps its number until the session may be told (7.5.1).

use alloc::vec::Vec;

use crate::ranges::Ranges;

/// Stands for `*` in a set that a client names.
pub const LAST: u32 = 0;

/// What the store says of a folder.
#[derive(Debug, Clone)]
pub enum Update {
    /// All its UIDs.
    Whole(Ranges),
    /// What happened since the last update, or since earlier.
    Changes {
        /// Messages that came or changed.
        present: Ranges,
        /// Messages that went.
        vanished: Ranges,
    },
}

/// A selected folder as its client counts it.
#[derive(Debug, Clone, Default)]
pub struct FolderView {
    uids: Ranges,
    /// The sequence number of the last message of each range.
    ends: Vec<u32>,
    /// Those that are gone, of which the client has not been told.
    gone: Ranges,
    /// The greatest UID that it ever had.
    highest: u32,
}

impl FolderView {
    /// Takes an update. Gives the new number of messages where the client has to be told of it.
    ///
    /// A message below a UID that the client knew, as an import may bring one, waits for the next SELECT.
    pub fn update(&mut self, update: &Update) -> Option<u32> {
        let (present, gone) = match update {
            // A message whose expunge was lost is kept, if the client has not been told yet.
            Update::Whole(present) => (present, self.uids.difference(present)),
            Update::Changes { present, vanished } => {
                (present, self.gone.union(&vanished.intersection(&self.uids)))
            }
        };
        self.gone = gone;
        let new = present.difference(&Ranges::new([(0, self.highest)]));
        self.highest = new.iter().next_back()?;
        self.renumber(self.uids.union(&new));
        Some(self.exists())
    }

    /// Whether a session that knows this UIDNEXT can be brought to the state of an update. It cannot if the folder has
    /// a message below that UID which the session lacks, as after the loss of an expunge: a message can only be
    /// announced at the end (RFC 9051 2.3.1.1).
    pub fn can_follow(&self, update: &Update, uid_next: u32) -> bool {
        let Update::Whole(present) = update else { return true };
        let first_new = present.difference(&self.uids).iter().next();
        first_new.is_none_or(|uid| uid > self.highest && uid >= uid_next)
    }

    /// Forgets what is gone. Gives their UIDs, and their numbers of before: to be told from the greatest down.
    pub fn expunge(&mut self) -> (Ranges, Ranges) {
        let gone = core::mem::take(&mut self.gone);
        let numbers = self.numbers(&gone);
        if !gone.is_empty() {
            self.renumber(self.uids.difference(&gone));
        }
        (gone, numbers)
    }

    /// How many messages the client counts.
    pub fn exists(&self) -> u32 {
        self.ends.last().copied().unwrap_or(0)
    }

    /// Their UIDs.
    pub fn uids(&self) -> &Ranges {
        &self.uids
    }

    /// Those of them that are gone.
    pub fn gone(&self) -> &Ranges {
        &self.gone
    }

    /// The sequence number of a message.
    pub fn number(&self, uid: u32) -> Option<u32> {
        let at = self.uids.position(uid)?;
        Some(self.ends[at] - (self.uids.ranges()[at].1 - uid))
    }

    /// The sequence numbers of those of these messages that it has.
    pub fn numbers(&self, uids: &Ranges) -> Ranges {
        let known = uids.intersection(&self.uids);
        Ranges::new(
            known
                .ranges()
                .iter()
                .filter_map(|(first, last)| self.number(*first).zip(self.number(*last))),
        )
    }

    /// The messages in ranges of UIDs.
    pub fn by_uids(&self, set: &[(u32, u32)]) -> Ranges {
        with_last(set, self.uids.iter().next_back().unwrap_or(0)).intersection(&self.uids)
    }

    /// The messages in ranges of sequence numbers; numbers beyond the end name none.
    pub fn by_numbers(&self, set: &[(u32, u32)]) -> Ranges {
        self.spans_of(&with_last(set, self.exists())).intersection(&self.uids)
    }

    /// The fewest ranges of UIDs that have these messages and no other.
    pub fn spans(&self, uids: &Ranges) -> Ranges {
        self.spans_of(&self.numbers(uids))
    }

    fn spans_of(&self, numbers: &Ranges) -> Ranges {
        let uids =
            |&(first, last): &(u32, u32)| self.uid(first).zip(self.uid(last.min(self.exists())));
        Ranges::new(numbers.ranges().iter().filter_map(uids))
    }

    fn uid(&self, number: u32) -> Option<u32> {
        let at = self.ends.partition_point(|end| *end < number);
        Some(self.uids.ranges().get(at)?.1 - (self.ends[at] - number))
    }

    fn renumber(&mut self, uids: Ranges) {
        let mut count = 0;
        let end = |(first, last): &(u32, u32)| {
            count += last - first + 1;
            count
        };
        self.ends = uids.ranges().iter().map(end).collect();
        self.uids = uids;
    }
}

fn with_last(set: &[(u32, u32)], last: u32) -> Ranges {
    let end = |number| if number == LAST { last } else { number };
    Ranges::new(set.iter().map(|(one, other)| (end(*one), end(*other))))
}

#[cfg(test)]
#[path = "folder_view_test.rs"]
mod tests;
