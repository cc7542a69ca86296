//! Views that a remote reader keeps over many calls.
//!
//! Such a reader may be slow or gone, and an old view keeps a state from being replaced and its deleted mail from
//! being erased. A pinned view can therefore be ended at any moment, even in the middle of a read: its holder never
//! has more than one lookup or scan in progress on the state itself.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use storage::state::{self, Row, StateError, StateRead};
use tokio::time::Instant;

use crate::change_journal::{ChangeJournal, Cursor};
use crate::machine::{Machine, MachineFault};

/// How long a view lasts after its last use, and in all.
const IDLE_MAX: Duration = Duration::from_secs(60);
const AGE_MAX: Duration = Duration::from_secs(3600);
/// The views of one copy. One more ends the one that has been unused for longest.
const VIEWS_MAX: usize = 16;

/// The pinned views of one copy.
#[derive(Default)]
pub struct PinnedViews(Mutex<Table>);

#[derive(Default)]
struct Table {
    views: BTreeMap<u64, Arc<PinnedView>>,
    /// How often all views were ended.
    endings: u64,
    is_closed: bool,
}

/// A copy's state at one position. Every read fails once it has ended.
pub struct PinnedView {
    cursor: Cursor,
    journal: Arc<ChangeJournal>,
    opened: Instant,
    contents: Mutex<Option<Contents>>,
}

struct Contents {
    state: Arc<dyn StateRead>,
    used: Instant,
    /// The last result of [`PinnedView::changed_keys`], which is read page by page.
    changes: Option<(Cursor, Arc<Vec<Bytes>>)>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn ended() -> StateError {
    StateError::Engine { operation: "read", detail: "the view has ended".into() }
}

impl PinnedViews {
    /// Pins what `snapshot` returns, unless the views are ended meanwhile.
    pub(crate) fn pin(
        &self,
        id: u64,
        snapshot: impl FnOnce() -> Arc<dyn StateRead>,
        machine: &dyn Machine,
        journal: Arc<ChangeJournal>,
    ) -> Result<Arc<PinnedView>, MachineFault> {
        let endings = lock(&self.0).endings;
        let state = snapshot();
        let applied = state::applied(&*state)?;
        let (at, _) = applied.ok_or_else(|| MachineFault::new("the copy is still empty"))?;
        let (cursor, opened) = (Cursor { at, digest: machine.digest(&*state)? }, Instant::now());
        let contents = Mutex::new(Some(Contents { state, used: opened, changes: None }));
        let view = Arc::new(PinnedView { cursor, journal, opened, contents });

        let mut table = lock(&self.0);
        if table.is_closed || table.endings != endings {
            return Err(ended().into());
        }
        let unused = table.views.iter().min_by_key(|(_, view)| view.used()).map(|(id, _)| *id);
        let unused = unused.filter(|_| table.views.len() >= VIEWS_MAX);
        let displaced = unused.and_then(|id| table.views.remove(&id));
        let replaced = table.views.insert(id, view.clone());
        displaced.into_iter().chain(replaced).for_each(|old| old.end());
        Ok(view)
    }

    /// The view with this id, unless it has ended.
    pub fn get(&self, id: u64) -> Option<Arc<PinnedView>> {
        let view = lock(&self.0).views.get(&id).cloned()?;
        lock(&view.contents).as_mut()?.used = Instant::now();
        Some(view)
    }

    /// Ends one view.
    pub fn end(&self, id: u64) {
        let view = lock(&self.0).views.remove(&id);
        if let Some(view) = view {
            view.end();
        }
    }

    /// Ends every view of a state that was read before this call.
    pub fn end_all(&self) {
        let views = {
            let mut table = lock(&self.0);
            table.endings += 1;
            std::mem::take(&mut table.views)
        };
        views.values().for_each(|view| view.end());
    }

    /// Ends all views, and allows no more.
    pub(crate) fn close(&self) {
        lock(&self.0).is_closed = true;
        self.end_all();
    }

    /// Ends the views whose time is over.
    pub(crate) fn expire(&self) {
        lock(&self.0).views.retain(|_, view| {
            let is_used = view.used().is_some_and(|used| used.elapsed() < IDLE_MAX);
            let stays = is_used && view.opened.elapsed() < AGE_MAX;
            if !stays {
                view.end();
            }
            stays
        });
    }
}

impl PinnedView {
    /// Its position and content digest.
    pub fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Whether reads fail for that reason.
    pub fn has_ended(&self) -> bool {
        lock(&self.contents).is_none()
    }

    /// At least those keys of the [journaled tables](Machine::journaled_tables) whose rows differ between an earlier
    /// view, on any copy, and this one. Each comes once, in the given order, which must always be the same. None if
    /// this copy cannot tell.
    pub fn changed_keys(
        &self,
        since: Cursor,
        order: fn(&[u8], &[u8]) -> Ordering,
    ) -> Result<Option<Arc<Vec<Bytes>>>, StateError> {
        let known = lock(&self.contents).as_ref().ok_or_else(ended)?.changes.clone();
        if let Some((_, keys)) = known.filter(|(cursor, _)| *cursor == since) {
            return Ok(Some(keys));
        }
        // This holds after a restart too, which empties the journal.
        if since.digest == self.cursor.digest {
            return Ok(Some(Arc::default()));
        }
        let Some(mut keys) = self.journal.keys_between(since, self.cursor.at) else {
            return Ok(None);
        };
        keys.sort_unstable_by(|left, right| order(left, right));
        keys.dedup();
        keys.shrink_to_fit();
        let keys = Arc::new(keys);
        lock(&self.contents).as_mut().ok_or_else(ended)?.changes = Some((since, keys.clone()));
        Ok(Some(keys))
    }

    fn end(&self) {
        let contents = lock(&self.contents).take();
        drop(contents);
    }

    fn used(&self) -> Option<Instant> {
        lock(&self.contents).as_ref().map(|contents| contents.used)
    }

    fn state(&self) -> Result<Arc<dyn StateRead>, StateError> {
        lock(&self.contents).as_ref().map(|contents| contents.state.clone()).ok_or_else(ended)
    }
}

impl StateRead for PinnedView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.state()?.get(key)
    }
    fn get_range(&self, key: &[u8], range: Range<usize>) -> Result<Option<Bytes>, StateError> {
        self.state()?.get_range(key, range)
    }
    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.state()?.scan(from, to, limit)
    }
    fn scan_once(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.state()?.scan_once(from, to, limit)
    }
    fn scan_back(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.state()?.scan_back(from, to, limit)
    }
}

#[cfg(test)]
mod tests {
    use dag_types::{Chain, LogId, Write};

    use super::*;
    use crate::change_journal::ChangeJournals;
    use crate::machine::Effect;

    /// A state that has applied one entry.
    struct OneEntry;

    impl StateRead for OneEntry {
        fn get(&self, _: &[u8]) -> Result<Option<Bytes>, StateError> {
            match state::applied_write(LogId { term: 1, index: 1 }, Chain::START) {
                Write::Put { value, .. } => Ok(Some(value)),
                Write::Delete { .. } => Ok(None),
            }
        }
        fn scan(&self, _: &[u8], _: &[u8], _: usize) -> Result<Vec<Row>, StateError> {
            Ok(Vec::new())
        }
        fn scan_back(&self, _: &[u8], _: &[u8], _: usize) -> Result<Vec<Row>, StateError> {
            Ok(Vec::new())
        }
    }

    impl Machine for OneEntry {
        fn apply(&self, _: &dyn StateRead, _: LogId, _: &Bytes) -> Result<Effect, MachineFault> {
            Ok(Effect::default())
        }
        fn digest(&self, _: &dyn StateRead) -> Result<[u8; 16], MachineFault> {
            Ok([1; 16])
        }
    }

    fn pin(views: &PinnedViews, id: u64, meanwhile: impl FnOnce()) -> Option<Arc<PinnedView>> {
        let snapshot = || -> Arc<dyn StateRead> {
            meanwhile();
            Arc::new(OneEntry)
        };
        let journal = Arc::new(Arc::<ChangeJournals>::default().open(&[]));
        views.pin(id, snapshot, &OneEntry, journal).ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_view_ends_after_a_minute_without_use_and_after_an_hour_in_any_case() {
        let views = PinnedViews::default();
        let (idle, busy) = (pin(&views, 1, || ()).unwrap(), pin(&views, 2, || ()).unwrap());
        for half_minutes in 1..=120 {
            assert!(views.get(2).is_some());
            tokio::time::advance(Duration::from_secs(30)).await;
            views.expire();
            assert_eq!(idle.has_ended(), half_minutes >= 2);
        }
        assert!(busy.get(b"key").is_err() && views.get(2).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn one_view_too_many_ends_the_one_that_has_been_unused_for_longest() {
        let views = PinnedViews::default();
        for id in 0..VIEWS_MAX as u64 {
            pin(&views, id, || ()).unwrap();
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        views.get(0).unwrap();
        pin(&views, 99, || ()).unwrap();
        assert_eq!([0, 1, 2, 99].map(|id| views.get(id).is_some()), [true, false, true, true]);
    }

    #[tokio::test]
    async fn a_view_that_is_being_opened_does_not_outlive_an_ending() {
        let views = PinnedViews::default();
        assert!(pin(&views, 1, || views.end_all()).is_none());
        assert!(pin(&views, 1, || ()).is_some());
        views.close();
        assert!(views.get(1).is_none() && pin(&views, 2, || ()).is_none());
    }
}
