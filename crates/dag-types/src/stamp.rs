//! Orders the changes that two sites made to one value while they were apart.

/// When a value was set. A merge keeps the value with the greater stamp.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct Stamp {
    /// The epoch of the last site activation before which the other site had provably stopped. A change in a later
    /// era is later, whatever the clocks said.
    #[prost(uint64, tag = "1")]
    pub era: u64,
    /// Milliseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub ms: u64,
}

impl Stamp {
    /// The stamp of a value that replaces one stamped `previous`. Its time is greater even if the clock went back.
    pub fn after(self, previous: Self) -> Self {
        Self { era: self.era.max(previous.era), ms: self.ms.max(previous.ms.saturating_add(1)) }
    }
}
