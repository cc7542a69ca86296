//! Decides when a shadow may lose the recipients that Postfix has finished with.
//!
//! A finished recipient may have become another entry, such as a forward or a bounce. It therefore stays in the shadow
//! until every entry from that time has a shadow of its own. A file that keeps changing is never that old, so what it
//! said is kept for a later round.

use std::collections::HashMap;
use std::time::SystemTime;

use bytes::Bytes;
use dag_client::v1::ShadowEnvelope;
use prost::Message as _;

/// The size of the readings that a round keeps. Further messages wait until their files stop changing.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// An envelope as a queue file had it.
pub struct Reading {
    /// The recipients that it lacks were finished before this time.
    pub time: SystemTime,
    pub envelope: ShadowEnvelope,
}

#[derive(Default)]
pub struct Narrowing {
    /// All entries from before this time have their shadows.
    adopted: Option<SystemTime>,
    earlier: HashMap<Bytes, Reading>,
    kept: HashMap<Bytes, Reading>,
    kept_bytes: usize,
}

impl Narrowing {
    pub fn start_round(&mut self, adopted: Option<SystemTime>) {
        *self = Self { adopted, earlier: std::mem::take(&mut self.kept), ..Self::default() };
    }

    /// The newest envelope that a shadow may get, if this round has one. `current` is what its file says now.
    pub fn next(&mut self, shadow_id: &Bytes, current: Option<Reading>) -> Option<ShadowEnvelope> {
        let is_settled = |it: &Reading| self.adopted.is_some_and(|time| it.time < time);
        let (settled, waiting) = match self.earlier.remove(shadow_id) {
            _ if current.as_ref().is_some_and(is_settled) => (current, None),
            Some(earlier) if is_settled(&earlier) => (Some(earlier), current),
            earlier => (None, earlier.or(current)),
        };
        if let Some(reading) = waiting.filter(|_| self.kept_bytes < KEPT_BYTES_MAX) {
            self.kept_bytes += size_of::<Reading>() + reading.envelope.encoded_len();
            self.kept.insert(shadow_id.clone(), reading);
        }
        settled.map(|it| it.envelope)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Each round has the second until which entries are adopted, and that of the file's last change. Returns the
    /// second of the state that the shadow gets in each.
    fn rounds<const N: usize>(rounds: [(Option<u64>, Option<u64>); N]) -> [Option<u64>; N] {
        let time = |second| SystemTime::UNIX_EPOCH + Duration::from_secs(second);
        let reading = |second: u64| Reading {
            time: time(second),
            envelope: ShadowEnvelope { sender: second.to_string(), ..Default::default() },
        };
        let mut narrowing = Narrowing::default();
        rounds.map(|(adopted, changed)| {
            narrowing.start_round(adopted.map(time));
            narrowing.next(&Bytes::new(), changed.map(reading)).map(|it| it.sender.parse().unwrap())
        })
    }

    #[test]
    fn a_shadow_keeps_a_recipient_whose_new_entry_may_have_no_shadow_yet() {
        let found = rounds([(None, Some(5)), (Some(5), Some(5)), (Some(6), Some(5))]);
        assert_eq!(found, [None, None, Some(5)]);
    }

    #[test]
    fn a_shadow_follows_a_file_that_changes_in_every_round() {
        let found = rounds([(Some(10), Some(11)), (Some(13), Some(14)), (Some(16), None)]);
        assert_eq!(found, [None, Some(11), Some(14)]);
        // In a busy queue, adoption is certain only until the start of the previous round.
        let found = rounds([7, 10, 13, 16, 19].map(|it| (Some(it), Some(it + 4))));
        assert_eq!(found, [None, None, Some(11), None, Some(17)]);
    }

    #[test]
    fn an_earlier_reading_never_replaces_a_later_one() {
        let found = rounds([(Some(1), Some(2)), (Some(9), Some(3)), (Some(12), None)]);
        assert_eq!(found, [None, Some(3), None]);
    }
}
