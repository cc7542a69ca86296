//! Decides whether a process that presents a node's identity may speak for that node.
//!
//! A copy of a data directory has the identity of the original and, once started, a higher boot counter.
//! It looks exactly like a node that has moved, except that the original still responds. A new boot is
//! therefore accepted only if it responds at the node's known address itself, or if no other boot has
//! responded there for [`MOVE_DELAY`].

use dag_types::{Boot, Millis};

/// How long a node's known address must be silent before the node is accepted at another address. This
/// outlasts a restart or a short pause of the original.
pub const MOVE_DELAY: Millis = Millis(10_000);

/// The state of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The known address has not been checked for long enough.
    Pending,
    /// The claimant is the node.
    Accepted,
    /// Another process is the node. This is final, so the claimant does not take over when the node stops.
    Duplicate,
}

/// Whether two reports describe the same boot. Older releases pass on a counter with an id of 0.
pub fn is_same_boot(one: Boot, other: Boot) -> bool {
    one.counter == other.counter && (one.id == other.id || one.id == 0 || other.id == 0)
}

/// Judges a claim. `responder` is the boot of the same store that has just responded at the known address,
/// and `checked_for` is the time since that address was first checked for this claim.
pub fn judge(claimant: Boot, responder: Option<Boot>, checked_for: Millis) -> Verdict {
    match responder {
        Some(responder) if is_same_boot(claimant, responder) => Verdict::Accepted,
        Some(_) => Verdict::Duplicate,
        None if checked_for >= MOVE_DELAY => Verdict::Accepted,
        None => Verdict::Pending,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_responds_is_never_displaced_and_a_silent_one_only_after_the_delay() {
        let boot = |counter, id| Boot { counter, id };
        let claimant = boot(6, 60);
        for original in [boot(5, 50), boot(6, 61), boot(7, 70)] {
            assert_eq!(judge(claimant, Some(original), MOVE_DELAY), Verdict::Duplicate);
        }
        assert_eq!(judge(claimant, Some(claimant), Millis(0)), Verdict::Accepted);
        assert_eq!(judge(boot(6, 0), Some(claimant), Millis(0)), Verdict::Accepted);
        assert_eq!(judge(claimant, None, Millis(MOVE_DELAY.0 - 1)), Verdict::Pending);
        assert_eq!(judge(claimant, None, MOVE_DELAY), Verdict::Accepted);
    }
}
