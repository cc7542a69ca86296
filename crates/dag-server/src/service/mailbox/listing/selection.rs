//! Reads the rows of the messages in a set of UIDs, however many ranges it has.

use dag_api::mailbox::v1 as api;
use dag_node::store::machine::{ReadFault, View};
use dag_types::MailboxId;
use mailbox::command::UidRange;
use mailbox::query::{self, Message, MessageFilter};

/// Passing over this many rows takes about as long as starting a new scan.
const GAP_MAX: u32 = 32;

/// Ranges that ascend and do not overlap.
pub(super) struct Selection(Vec<api::UidRange>);

impl Selection {
    /// Without a set, all messages are selected.
    pub fn new(uids: Option<api::UidSet>) -> Self {
        let all = || vec![api::UidRange { first: 1, last: u32::MAX }];
        let mut ranges = uids.map_or_else(all, |set| set.ranges);
        for range in &mut ranges {
            (range.first, range.last) = (range.first.min(range.last), range.first.max(range.last));
        }
        ranges.sort_unstable_by_key(|range| range.first);
        ranges.dedup_by(|next, kept| {
            let overlaps = next.first <= kept.last;
            if overlaps {
                kept.last = kept.last.max(next.last);
            }
            overlaps
        });
        Self(ranges)
    }

    /// The number of UIDs, whether or not they have a message.
    pub fn count(&self) -> u64 {
        self.0.iter().map(|range| u64::from(range.last - range.first) + 1).sum()
    }

    pub fn contains(&self, uid: u32) -> bool {
        let at = self.0.partition_point(|range| range.last < uid);
        self.0.get(at).is_some_and(|range| range.first <= uid)
    }

    /// Up to `limit` messages after a UID, and the UID to continue after, which is 0 at the end.
    pub fn batch(
        &self,
        view: View<'_>,
        (mailbox, folder): (MailboxId, u32),
        after: u32,
        limit: usize,
    ) -> Result<(Vec<Message>, u32), ReadFault> {
        let left = &self.0[self.0.partition_point(|range| range.last <= after)..];
        let Some(first) = left.first() else { return Ok((Vec::new(), 0)) };
        let pairs = left.windows(2).take(limit);
        let joined = pairs.take_while(|pair| pair[1].first - pair[0].last <= GAP_MAX).count();
        let last = left[joined].last;
        let uids = vec![UidRange::new(first.first.max(after + 1), last)];
        let filter = MessageFilter { uids, ..MessageFilter::default() };
        let mut page = query::list_messages(&view, mailbox, folder, &filter, None, limit)?;
        if joined > 0 {
            page.items.retain(|message| self.contains(message.uid));
        }
        let next = page.next.unwrap_or(last);
        let is_end = left.last().is_some_and(|range| range.last <= next);
        Ok((page.items, if is_end { 0 } else { next }))
    }
}
