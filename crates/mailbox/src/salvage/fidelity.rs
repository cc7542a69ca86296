//! How far a merge may rely on an old copy that had to be salvaged.
//!
//! A salvage lets the counters jump at the first entry that it lacks, and a repair makes rows up. The later messages of
//! such a copy are real, but their numbers, flags and folders may not be. It therefore only adds messages
//! and holds.

use dag_types::ReplicaId;

use crate::command::Operation;
use crate::properties::Property;
use crate::query::LOST_EMAIL;
use crate::response::{History, Presence};

/// What was readable of an old copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fidelity {
    /// It needed no salvage.
    Whole,
    /// A salvage has read every row and every entry up to its last one.
    Exact,
    /// It has every row, but its log could not be replayed as it was written.
    EntriesLost,
    /// Its rows were repaired.
    RowsLost,
}

impl Fidelity {
    /// The history of a mailbox of the old copy, without what the salvage has made up. `now` is its history in the
    /// database that serves, and `continued_ms` is when that database continued with a loss.
    pub fn history(self, mut old: History, now: &History, continued_ms: u64) -> History {
        if self == Self::Whole {
            return old;
        }
        let own_jump = old.losses.pop();
        // With another identity, all of its mail would count as new. A younger mailbox was created by a merge.
        let has_stayed = now.presence() != Presence::Absent && now.created_ms < continued_ms;
        if self == Self::RowsLost && own_jump.is_some() && has_stayed {
            (old.created_ms, old.uid_validity) = (now.created_ms, now.uid_validity);
        }
        // The numbers behind an early jump are the salvage's own, so the common past ends there at the latest.
        if self != Self::Exact && old.common_past(now).is_some() {
            old.losses.extend(own_jump);
        }
        old
    }

    /// What the merge of the old copy `copy` sends in place of a command. None: nothing, and the email counts as known.
    pub fn permit(self, operation: Operation, copy: ReplicaId) -> Option<Operation> {
        match operation {
            operation if matches!(self, Self::Whole | Self::Exact) => Some(operation),
            Operation::MergeExpunge(_) => None,
            Operation::MergeProperties(mut old) => {
                old.values.retain(|it| it.kind == Property::Hold as u32 && it.value.number != 0);
                (old.unstamped_modseq, old.is_deleted) = (0, false);
                // With its made-up numbers, an intact copy would seem to lag behind it.
                old.common.modseq = u64::MAX - copy.0;
                Some(old.into())
            }
            Operation::MergeEmail(email) if email.email <= email.common.last_email => None,
            Operation::MergeEmail(mut email) => {
                email.is_untouched |= email.email < LOST_EMAIL;
                // Its email IDs match those of no other copy, so it is a branch of its own. In one branch, two IDs of
                // an appended message would be taken for two messages.
                email.common.modseq = u64::MAX - copy.0;
                Some(Operation::MergeEmail(email))
            }
            operation => Some(operation),
        }
    }
}
