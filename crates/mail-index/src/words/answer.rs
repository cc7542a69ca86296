//! Three-valued logic on the emails of one segment.

use fixedbitset::FixedBitSet;

/// Whether an email meets a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// It does not.
    No,
    /// The email must be read to find out.
    Maybe,
    /// It does.
    Yes,
}

/// A verdict for each email of one segment. Only answers of the same segment can be combined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    pub(super) certain: FixedBitSet,
    /// A superset of `certain`.
    pub(super) possible: FixedBitSet,
}

impl Answer {
    pub(super) fn constant(emails: usize, verdict: Verdict) -> Self {
        let set = |is_full: bool| {
            let mut set = FixedBitSet::with_capacity(emails);
            set.set_range(.., is_full);
            set
        };
        Self { certain: set(verdict == Verdict::Yes), possible: set(verdict != Verdict::No) }
    }

    pub(super) fn verdict(&self, ordinal: usize) -> Verdict {
        match (self.certain.contains(ordinal), self.possible.contains(ordinal)) {
            (true, _) => Verdict::Yes,
            (false, true) => Verdict::Maybe,
            (false, false) => Verdict::No,
        }
    }

    /// Keeps the lesser verdict for each email.
    pub fn and(&mut self, other: &Self) {
        self.certain.intersect_with(&other.certain);
        self.possible.intersect_with(&other.possible);
    }

    /// Keeps the greater verdict for each email.
    pub fn or(&mut self, other: &Self) {
        self.certain.union_with(&other.certain);
        self.possible.union_with(&other.possible);
    }

    /// The number of emails whose verdict is yes or maybe.
    pub fn possible(&self) -> usize {
        self.possible.count_ones(..)
    }
}
