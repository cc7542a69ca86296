//! A cache with a bound in bytes, which loads each value once however many tasks ask for it.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::OnceCell;

use crate::Error;

/// What an entry costs beside its value.
const ENTRY_BYTES: usize = 256;

struct Entry<V> {
    cell: Arc<OnceCell<Arc<V>>>,
    bytes: usize,
    used: u64,
}

struct State<K, V> {
    entries: HashMap<K, Entry<V>>,
    by_use: BTreeMap<u64, K>,
    uses: u64,
    bytes: usize,
    limit: usize,
}

/// Evicts the entry that was used least recently.
pub(super) struct Cache<K, V>(Mutex<State<K, V>>);

impl<K: Copy + Eq + Hash, V> Cache<K, V> {
    pub fn new(limit: usize) -> Self {
        let (entries, by_use) = (HashMap::new(), BTreeMap::new());
        Self(Mutex::new(State { entries, by_use, uses: 0, bytes: 0, limit }))
    }

    fn state(&self) -> MutexGuard<'_, State<K, V>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_limit(&self, limit: usize) {
        let mut state = self.state();
        state.limit = limit;
        state.shrink(limit);
    }

    pub fn clear(&self) {
        self.state().shrink(0);
    }

    /// The value of a key. `load` returns it with its size; an error is not kept.
    pub async fn get(
        &self,
        key: K,
        load: impl Future<Output = Result<(V, usize), Error>>,
    ) -> Result<Arc<V>, Error> {
        let cell = self.state().touch(key);
        let load = async {
            let (value, bytes) = load.await?;
            self.state().weigh(key, bytes);
            Ok(Arc::new(value))
        };
        cell.get_or_try_init(|| load).await.cloned()
    }
}

impl<K: Copy + Eq + Hash, V> State<K, V> {
    fn touch(&mut self, key: K) -> Arc<OnceCell<Arc<V>>> {
        self.uses += 1;
        let entry = self.entries.entry(key).or_insert_with(|| {
            self.bytes += ENTRY_BYTES;
            Entry { cell: Arc::default(), bytes: ENTRY_BYTES, used: 0 }
        });
        self.by_use.remove(&entry.used);
        entry.used = self.uses;
        self.by_use.insert(self.uses, key);
        entry.cell.clone()
    }

    fn weigh(&mut self, key: K, bytes: usize) {
        if let Some(entry) = self.entries.get_mut(&key) {
            self.bytes = self.bytes - entry.bytes + ENTRY_BYTES + bytes;
            entry.bytes = ENTRY_BYTES + bytes;
        }
        self.shrink(self.limit);
    }

    fn shrink(&mut self, limit: usize) {
        while self.bytes > limit
            && let Some((_, key)) = self.by_use.pop_first()
        {
            self.bytes -= self.entries.remove(&key).map_or(0, |entry| entry.bytes);
        }
    }
}
