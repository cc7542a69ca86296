//! Reads the rows of selected messages, and remembers those of large folders.
//!
//! Rows are remembered in chunks, each of which has all messages of a range of UIDs. A chunk is never patched: any
//! change within its range drops it, and the next reader reads it again.

use std::collections::HashSet;
use std::sync::Arc;

use dag_node::store::machine::ReadFault;
use dag_types::Millis;
use imap_state::Ranges;
use mailbox::command::UidRange;
use mailbox::query::{self, Message, MessageFilter};

use super::selection::Selection;
use crate::folder_cache::{FolderCache, FolderState};

/// A batch ends with the chunk that takes it to this many rows, or after this many chunks.
const BATCH_ROWS: usize = 4_096;
const BATCH_CHUNKS: usize = 256;
const CHUNK_ROWS: usize = 512;
/// Smaller folders and narrower ranges of UIDs are read again instead.
const SMALL_MESSAGES: u32 = 256;
/// Of all folders together.
const BYTES_MAX: usize = 32 << 20;

static TABLES: FolderCache<Table> = FolderCache::new(BYTES_MAX);

/// What listings need of a message in its folder.
#[derive(Clone)]
pub(super) struct Row {
    pub uid: u32,
    pub system_flags: u32,
    pub email_id: u64,
    pub modseq: u64,
    pub saved: Millis,
    pub size: u64,
    /// None instead of an empty list.
    pub keywords: Option<Arc<Vec<String>>>,
    pub pop3_id: Option<Arc<String>>,
}

struct Chunk {
    first: u32,
    last: u32,
    rows: Vec<Row>,
    bytes: usize,
}

struct Table {
    /// The mailbox's MODSEQ at which it was correct.
    modseq: u64,
    /// They ascend and do not overlap.
    chunks: Vec<Arc<Chunk>>,
}

/// The rows of a folder in one view. Dropping it remembers what it has read.
pub(super) struct FolderRows<'a> {
    state: &'a FolderState<'a>,
    chunks: Vec<Arc<Chunk>>,
    bytes: usize,
}

impl<'a> FolderRows<'a> {
    pub fn open(state: &'a FolderState<'a>) -> Result<Self, ReadFault> {
        let mut chunks = Vec::new();
        if let Some(known) = TABLES.get(&state.key)
            && let Some(changes) = state.changes_since(known.modseq)?
        {
            chunks.clone_from(&known.chunks);
            let changed: Ranges = changes.iter().map(|change| change.uid).collect();
            chunks.retain(|chunk| {
                let at = changed.ranges().partition_point(|(_, last)| *last < chunk.first);
                changed.ranges().get(at).is_none_or(|(first, _)| *first > chunk.last)
            });
        }
        let bytes = chunks.iter().map(|chunk| chunk.bytes).sum();
        Ok(Self { state, chunks, bytes })
    }

    /// The next selected messages after a UID, and the UID to continue after, which is 0 at the end.
    pub fn batch(
        &mut self,
        selection: &Selection,
        mut after: u32,
    ) -> Result<(Vec<Row>, u32), ReadFault> {
        // Reading the gaps too gives whole chunks, which later calls can use.
        let is_dense = selection.count() >= u64::from(self.state.folder.exists / 4);
        let mut rows = Vec::new();
        for _ in 0..BATCH_CHUNKS {
            let Some(window) = selection.window(after, is_dense) else { break };
            let chunk = self.chunk_at(window)?;
            let start = chunk.rows.partition_point(|row| row.uid < window.first);
            let selected = chunk.rows[start..].iter().filter(|row| selection.contains(row.uid));
            rows.extend(selected.cloned());
            after = chunk.last;
            if rows.len() >= BATCH_ROWS {
                break;
            }
        }
        Ok((rows, if selection.window(after, true).is_some() { after } else { 0 }))
    }

    /// A chunk whose range contains the start of the window.
    fn chunk_at(&mut self, window: UidRange) -> Result<Arc<Chunk>, ReadFault> {
        let (first, FolderState { view, mailbox, folder, .. }) = (window.first, self.state);
        let at = self.chunks.partition_point(|chunk| chunk.last < first);
        let end = match self.chunks.get(at) {
            Some(chunk) if chunk.first <= first => return Ok(chunk.clone()),
            Some(chunk) => window.last.min(chunk.first - 1),
            None => window.last,
        };
        let uids = vec![UidRange::new(first, end)];
        let filter = MessageFilter { uids, ..MessageFilter::default() };
        let page = query::list_messages(view, *mailbox, folder.id, &filter, None, CHUNK_ROWS)?;
        let chunk = Arc::new(Chunk::new(first, page.next.unwrap_or(end), page.items));
        if folder.exists.min(end - first) >= SMALL_MESSAGES && self.bytes + chunk.bytes <= BYTES_MAX
        {
            self.bytes += chunk.bytes;
            self.chunks.insert(at, chunk.clone());
        }
        Ok(chunk)
    }
}

impl Drop for FolderRows<'_> {
    fn drop(&mut self) {
        if !self.chunks.is_empty() {
            let table =
                Table { modseq: self.state.modseq, chunks: std::mem::take(&mut self.chunks) };
            TABLES.put(self.state.key, Arc::new(table), self.bytes);
        }
    }
}

impl Chunk {
    fn new(first: u32, last: u32, messages: Vec<Message>) -> Self {
        let mut sets: HashSet<Arc<Vec<String>>> = HashSet::new();
        let mut shared = |keywords: Vec<String>| {
            sets.get(&keywords).cloned().unwrap_or_else(|| {
                let set = Arc::new(keywords);
                sets.insert(set.clone());
                set
            })
        };
        let mut rows = Vec::with_capacity(messages.len());
        for Message {
            uid, system_flags, email_id, modseq, saved, size, keywords, pop3_id, ..
        } in messages
        {
            let pop3_id = (!pop3_id.is_empty()).then(|| Arc::new(pop3_id));
            let keywords = (!keywords.is_empty()).then(|| shared(keywords));
            rows.push(Row { uid, system_flags, email_id, modseq, saved, size, keywords, pop3_id });
        }
        let keyword_bytes: usize = sets.iter().map(|set| keyword_bytes(set)).sum();
        let id_bytes: usize = rows.iter().flat_map(|it| &it.pop3_id).map(|id| id.len() + 40).sum();
        let bytes = size_of::<Self>() + size_of_val(&rows[..]) + keyword_bytes + id_bytes;
        Self { first, last, rows, bytes }
    }
}

/// The memory that a list of keywords takes.
pub(super) fn keyword_bytes(keywords: &[String]) -> usize {
    keywords.iter().map(|keyword| keyword.len() + size_of_val(keyword)).sum()
}
