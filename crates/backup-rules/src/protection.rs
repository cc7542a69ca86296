//! Whether a mailbox is protected: every object that it needs exists, and none is known to be bad.
//!
//! A mailbox needs the place where its restore starts, and the later segments in which it changed, with their bodies.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dag_types::MailboxId;

/// Where the restore of a mailbox starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// It needs a base, and has none.
    Nothing,
    /// The segment of this point has all that the mailbox then had.
    Entrance(u64),
    /// Its newest base. An older one is no substitute, because a reader that gets the rows from this one does not look
    /// for bodies in the segments between them.
    Base {
        /// The number of its point.
        point: u64,
        /// No part of it is missing or known to be bad.
        is_sound: bool,
    },
}

/// What can be said of a mailbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Everything that it needs is there.
    Protected,
    /// Any base will protect it.
    Waiting,
    /// Something that it needs is lost.
    Damaged {
        /// The first point at which a new base protects it again.
        base_from: u64,
    },
}

/// The last points whose changes are lost or distrusted. A base at such a point or a later one does not need them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Losses {
    /// For every mailbox; 0 if there is none.
    pub of_all: u64,
    /// For single mailboxes.
    pub of_mailbox: BTreeMap<MailboxId, u64>,
}

impl Start {
    /// The first segment that the mailbox needs, if it has a start.
    pub fn first_segment(self) -> Option<u64> {
        match self {
            Self::Nothing => None,
            Self::Entrance(point) => Some(point),
            Self::Base { point, .. } => Some(point + 1),
        }
    }
}

impl Losses {
    /// Notes that these mailboxes have lost changes at a point.
    pub fn add(&mut self, mailboxes: impl IntoIterator<Item = MailboxId>, point: u64) {
        for mailbox in mailboxes {
            let last = self.of_mailbox.entry(mailbox).or_default();
            *last = point.max(*last);
        }
    }

    /// Adds other losses.
    pub fn merge(&mut self, other: &Self) {
        self.of_all = self.of_all.max(other.of_all);
        other.of_mailbox.iter().for_each(|(mailbox, point)| self.add([*mailbox], *point));
    }

    /// Names at most so many mailboxes. The oldest losses then count for all.
    pub fn shorten(&mut self, count: usize) {
        let mut points: Vec<u64> = self.of_mailbox.values().copied().collect();
        points.sort_unstable();
        self.of_all = self.of_all.max(points.into_iter().nth_back(count).unwrap_or(0));
        self.of_mailbox.retain(|_, point| *point > self.of_all);
    }

    /// Judges a mailbox.
    pub fn verdict(&self, mailbox: MailboxId, start: Start) -> Verdict {
        let own = self.of_mailbox.get(&mailbox).copied();
        let lost = own.unwrap_or(0).max(self.of_all);
        match start {
            Start::Nothing if own.is_none() => Verdict::Waiting,
            Start::Base { point, is_sound: false } => {
                Verdict::Damaged { base_from: lost.max(point + 1) }
            }
            _ if start.first_segment().is_some_and(|first| first > lost) => Verdict::Protected,
            _ => Verdict::Damaged { base_from: lost },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANN: MailboxId = MailboxId([1; 16]);
    const BOB: MailboxId = MailboxId([2; 16]);

    fn base(point: u64) -> Start {
        Start::Base { point, is_sound: true }
    }

    #[test]
    fn a_loss_affects_the_mailboxes_that_start_before_it() {
        let mut losses = Losses { of_all: 3, ..Losses::default() };
        losses.add([ANN], 7);
        losses.add([ANN], 5);
        let damaged = |base_from| Verdict::Damaged { base_from };
        for (mailbox, start, expected) in [
            (ANN, base(6), damaged(7)),
            (ANN, base(7), Verdict::Protected),
            (ANN, Start::Entrance(7), damaged(7)),
            (ANN, Start::Entrance(8), Verdict::Protected),
            (ANN, Start::Nothing, damaged(7)),
            (ANN, Start::Base { point: 9, is_sound: false }, damaged(10)),
            (BOB, base(2), damaged(3)),
            (BOB, base(3), Verdict::Protected),
            (BOB, Start::Nothing, Verdict::Waiting),
        ] {
            let verdict = losses.verdict(mailbox, start);
            assert_eq!(verdict, expected, "{start:?}");
            if let Verdict::Damaged { base_from } = verdict {
                assert_eq!(losses.verdict(mailbox, base(base_from)), Verdict::Protected);
            }
        }
    }

    #[test]
    fn a_shorter_list_protects_no_more_mailboxes() {
        let mut losses = Losses::default();
        (1..=9).for_each(|number| losses.add([MailboxId([number; 16])], u64::from(number / 2 + 1)));
        for count in 0..=10 {
            let mut short = losses.clone();
            short.shorten(count);
            assert!(short.of_mailbox.len() <= count && (count < 9 || short == losses));
            for (mailbox, point) in &losses.of_mailbox {
                assert_ne!(short.verdict(*mailbox, base(point - 1)), Verdict::Protected);
            }
        }
    }
}
