//! Bounds how many connections one user or address has.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Mutex;

pub struct Slots<K> {
    limit: usize,
    taken: Mutex<HashMap<K, usize>>,
}

/// Counts until it is dropped.
pub struct Slot<'a, K: Hash + Eq>(&'a Slots<K>, K);

impl<K: Hash + Eq + Clone> Slots<K> {
    pub fn new(limit: usize) -> Self {
        Self { limit, taken: Mutex::default() }
    }

    pub fn take(&self, key: K) -> Option<Slot<'_, K>> {
        let mut taken = self.taken.lock().expect("no panic while held");
        let count =
            Some(taken.entry(key.clone()).or_default()).filter(|count| **count < self.limit)?;
        *count += 1;
        Some(Slot(self, key))
    }
}

impl<K: Hash + Eq> Drop for Slot<'_, K> {
    fn drop(&mut self) {
        let mut taken = self.0.taken.lock().expect("no panic while held");
        match taken.get_mut(&self.1) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(taken.remove(&self.1)),
        }
    }
}
