//! The live pages that were rendered in the last moment.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::OnceCell;

use crate::web::Prepared;

/// How long a fragment is reused while only its ages change.
const REUSED: Duration = Duration::from_millis(500);
/// Fragments beyond this number are rendered for each reader.
const KEPT: usize = 256;

/// The fragments of the last moment.
#[derive(Default)]
pub struct Fragments(Mutex<HashMap<Key, (Instant, Arc<OnceCell<Prepared>>)>>);

/// Everything that a fragment may depend on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Key {
    pub address: String,
    pub roles: String,
    /// Changes with the snapshot and with the history.
    pub turn: u64,
}

impl Fragments {
    pub fn cell(&self, key: Key, now: Instant) -> Arc<OnceCell<Prepared>> {
        let mut cells = self.0.lock().expect("no panic while held");
        if let Some((_, cell)) = cells.get(&key).filter(|(made, _)| now - *made < REUSED) {
            return cell.clone();
        }
        cells.retain(|_, (made, _)| now - *made < REUSED);
        let cell = Arc::<OnceCell<Prepared>>::default();
        if cells.len() < KEPT {
            cells.insert(key, (now, cell.clone()));
        }
        cell
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(address: &str, roles: &str, turn: u64) -> Key {
        Key { address: address.into(), roles: roles.into(), turn }
    }

    #[test]
    fn a_fragment_is_shared_only_for_the_same_address_roles_and_moment() {
        let (fragments, now) = (Fragments::default(), Instant::now());
        let first = fragments.cell(key("/", "operator", 2), now);
        let is_shared = |key, at| Arc::ptr_eq(&first, &fragments.cell(key, at));
        assert!(is_shared(key("/", "operator", 2), now + REUSED / 2));
        assert!(!is_shared(key("/", "support", 2), now));
        assert!(!is_shared(key("/databases", "operator", 2), now));
        assert!(!is_shared(key("/", "operator", 3), now));
        assert!(!is_shared(key("/", "operator", 2), now + REUSED));
    }

    #[test]
    fn many_addresses_do_not_fill_the_memory() {
        let (fragments, now) = (Fragments::default(), Instant::now());
        for page in 0..KEPT * 2 {
            fragments.cell(key(&format!("/?{page}"), "viewer", 2), now);
        }
        assert_eq!(fragments.0.lock().unwrap().len(), KEPT);
    }
}
