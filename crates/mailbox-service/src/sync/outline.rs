//! The UIDs and the unseen messages of large folders, so that selecting one again reads only what has changed.
//!
//! An outline that disagrees with the folder's counters is built again.

use std::sync::Arc;
use std::time::Duration;

use dag_node::store::machine::ReadFault;
use imap_state::Ranges;
use mailbox::flags;
use mailbox::query::{self, Change, ChangeKind, MessageFilter};
use tokio::time::Instant;

use crate::folder_cache::{FolderCache, FolderState};

/// Smaller folders are read again instead.
const SMALL_MESSAGES: u32 = 128;
/// Unseen messages are usually among so many of the newest UIDs.
const NEWEST_UIDS: u32 = 1_000;
/// How long one call searches for the first unseen message. The next call continues.
const SEARCH_TIME: Duration = Duration::from_millis(200);

static OUTLINES: FolderCache<Outline> = FolderCache::new(8 << 20);

#[derive(Clone)]
pub(super) struct Outline {
    /// The mailbox's MODSEQ at which it was correct.
    modseq: u64,
    pub uids: Ranges,
    /// Unseen messages, including all of those up to `examined_to`.
    unseen: Ranges,
    examined_to: u32,
}

impl Outline {
    /// None if there is none, or if it has not been found yet.
    pub fn first_unseen(&self) -> Option<u32> {
        self.unseen.iter().next().filter(|uid| *uid <= self.examined_to)
    }

    fn needs_search(&self) -> bool {
        self.first_unseen().is_none() && self.examined_to < u32::MAX
    }

    fn bytes(&self) -> usize {
        size_of_val(self.uids.ranges()) + size_of_val(self.unseen.ranges())
    }
}

impl FolderState<'_> {
    pub(super) fn outline(&self, with_first_unseen: bool) -> Result<Arc<Outline>, ReadFault> {
        let known = OUTLINES.get(&self.key);
        let mut outline = match known.map(|known| self.advance(known)).transpose()?.flatten() {
            Some(outline) => outline,
            None => Arc::new(Outline {
                modseq: self.modseq,
                uids: Ranges::new(query::uid_ranges(&self.view, self.mailbox, self.folder)?),
                unseen: Ranges::default(),
                examined_to: 0,
            }),
        };
        if with_first_unseen && outline.needs_search() {
            self.search_unseen(Arc::make_mut(&mut outline))?;
        }
        if self.folder.exists > SMALL_MESSAGES {
            OUTLINES.put(self.key, outline.clone(), outline.bytes());
        }
        Ok(outline)
    }

    fn advance(&self, mut known: Arc<Outline>) -> Result<Option<Arc<Outline>>, ReadFault> {
        if known.modseq != self.modseq {
            let Some(changes) = self.changes_since(known.modseq)? else { return Ok(None) };
            let present = changes.iter().filter(|it| is_present(it)).map(|it| it.uid);
            let present = query::get_messages(&self.view, self.mailbox, self.folder.id, present)?;
            let unseen = present.iter().filter(|it| it.system_flags & flags::SEEN == 0);
            let changed: Ranges = changes.iter().map(|it| it.uid).collect();
            let outline = Arc::make_mut(&mut known);
            outline.modseq = self.modseq;
            outline.uids =
                outline.uids.difference(&changed).union(&present.iter().map(|it| it.uid).collect());
            outline.unseen =
                outline.unseen.difference(&changed).union(&unseen.map(|it| it.uid).collect());
        }
        let unseen = u64::from(self.folder.unseen);
        let least_unseen = if known.examined_to == u32::MAX { unseen } else { 0 };
        let agrees = known.uids.len() == u64::from(self.folder.exists)
            && (least_unseen..=unseen).contains(&known.unseen.len());
        Ok(agrees.then_some(known))
    }

    fn search_unseen(&self, outline: &mut Outline) -> Result<(), ReadFault> {
        let is_complete = |outline: &Outline| outline.unseen.len() == u64::from(self.folder.unseen);
        let older = self.folder.uid_next.saturating_sub(NEWEST_UIDS + 1);
        if self.folder.unseen == self.folder.exists {
            outline.unseen = outline.uids.clone();
        } else if !is_complete(outline) && outline.examined_to == 0 && older > 0 {
            self.add_unseen(outline, older)?;
        }
        let end = Instant::now() + SEARCH_TIME;
        while outline.needs_search() && Instant::now() < end {
            outline.examined_to = match is_complete(outline) {
                true => u32::MAX,
                false => self.add_unseen(outline, outline.examined_to)?,
            };
        }
        Ok(())
    }

    /// Examines one page after a UID, and returns up to which UID it reached.
    fn add_unseen(&self, outline: &mut Outline, after: u32) -> Result<u32, ReadFault> {
        let filter = MessageFilter { without_flags: flags::SEEN, ..MessageFilter::default() };
        let (folder, limit) = (self.folder.id, NEWEST_UIDS as usize);
        let page =
            query::list_messages(&self.view, self.mailbox, folder, &filter, Some(after), limit)?;
        outline.unseen = outline.unseen.union(&page.items.iter().map(|it| it.uid).collect());
        Ok(page.next.unwrap_or(u32::MAX))
    }
}

pub(super) fn is_present(change: &Change) -> bool {
    matches!(change.kind, ChangeKind::Created | ChangeKind::Updated)
}
