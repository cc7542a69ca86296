//! When a mailbox needs a base.

use dag_types::MailboxId;

/// The size up to which a new mailbox is saved whole in a segment.
const SMALL_BYTES: u64 = 1 << 20;

/// How a mailbox without a saved state enters the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entrance {
    /// The segment has its rows and bodies, so it is protected immediately.
    Segment,
    /// Only the mirror gets its rows. It is protected once its first base is complete.
    Base,
}

/// Decides how a mailbox of this size enters. A large one would delay its database's rounds, and would be uploaded again
/// by its base. In the first backup, small ones would add up to the same.
pub fn entrance(bytes: u64, is_first_backup: bool) -> Entrance {
    match bytes == 0 || (bytes <= SMALL_BYTES && !is_first_backup) {
        true => Entrance::Segment,
        false => Entrance::Base,
    }
}

/// When the next base is due, given the time of the last usable one.
///
/// Each mailbox has a fixed moment within the cycle, so bases are spread evenly even if the first ones were all written
/// on one day. The result is after `last_ms`, and at most one cycle after it.
pub fn base_due_ms(mailbox: MailboxId, last_ms: u64, cycle_ms: u64) -> u64 {
    let cycle_ms = cycle_ms.max(1);
    // Ids may start with their time of creation, so they are hashed.
    let moment = xxhash_rust::xxh3::xxh3_64(&mailbox.0) % cycle_ms;
    let in_this_cycle = (last_ms - last_ms % cycle_ms).saturating_add(moment);
    match in_this_cycle > last_ms {
        true => in_this_cycle,
        false => in_this_cycle.saturating_add(cycle_ms),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    #[test]
    fn bases_of_one_day_are_spread_over_the_next_cycle_and_then_repeat_every_cycle() {
        let (first, mut per_day) = (20_000 * DAY + 17, [0; 30]);
        for number in 0..30_000_u128 {
            let mailbox = MailboxId(number.to_be_bytes());
            let due = base_due_ms(mailbox, first, 30 * DAY);
            per_day[((due - first - 1) / DAY) as usize] += 1;
            assert_eq!(base_due_ms(mailbox, due, 30 * DAY), due + 30 * DAY);
            assert_eq!(base_due_ms(mailbox, due + DAY, 30 * DAY), due + 30 * DAY);
        }
        assert!(per_day.iter().all(|count| (850..1_150).contains(count)), "{per_day:?}");
    }

    #[test]
    fn only_a_small_mailbox_enters_through_a_segment() {
        assert_eq!(entrance(0, true), Entrance::Segment);
        assert_eq!(entrance(1, true), Entrance::Base);
        assert_eq!(entrance(SMALL_BYTES, false), Entrance::Segment);
        assert_eq!(entrance(SMALL_BYTES + 1, false), Entrance::Base);
    }
}
