//! A page that many have open is rendered and compressed once for all of them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use askama::Template;
use tokio::sync::OnceCell;

use super::{Frame, LIVE_HEADER};
use crate::console::Visit;
use crate::watch::Snapshot;
use crate::web::{Outcome, Prepared, Refusal, Reply};

/// How long the script's request waits for a change. With the script's own pause, that makes a second.
const HELD: Duration = Duration::from_millis(800);
/// How long a fragment is reused while only its ages change.
const REUSED: Duration = Duration::from_millis(500);
/// Fragments beyond this number are rendered for each reader.
const KEPT: usize = 256;

/// The fragments of the last moment.
#[derive(Default)]
pub struct Fragments(Mutex<HashMap<Key, (Instant, Arc<OnceCell<Prepared>>)>>);

/// Everything that a fragment may depend on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    address: String,
    roles: String,
    /// Changes with the snapshot and with the history.
    turn: u64,
}

impl Fragments {
    /// Responds with a live page. What `page` returns may depend on the address and on the reader's roles, but on
    /// nothing else of the visit.
    pub async fn serve<T: Template>(
        visit: &Visit,
        title: impl FnOnce(&Snapshot) -> String,
        page: impl FnOnce(Frame, &Snapshot) -> Result<T, Refusal>,
    ) -> Outcome {
        let (watch, history) = (&visit.console.watch, &visit.console.history);
        let seen = visit.headers.get(LIVE_HEADER);
        if let Some(seen) = seen.and_then(|it| it.to_str().ok()?.parse().ok()) {
            // The history announces no change, so it is looked at halfway.
            let generation = history.generation();
            watch.changed(seen, HELD / 2).await;
            if history.generation() == generation {
                watch.changed(seen, HELD / 2).await;
            }
        }
        let snapshot = watch.current();
        let page = || {
            let frame = Frame::showing(visit, &title(&snapshot), &snapshot).live();
            page(Frame { turn: Some(snapshot.turn), ..frame }, &snapshot)
        };
        if seen.is_none() {
            return Reply::html(&page()?);
        }
        let address = format!("{}?{}", visit.path, visit.raw_query);
        let turn = snapshot.turn.wrapping_add(history.generation());
        let key = Key { address, roles: visit.person.roles.to_string(), turn };
        let cell = visit.console.fragments.cell(key, Instant::now());
        let render = || async { Ok::<_, Refusal>(Prepared::html(&page()?)?) };
        Ok(Reply::prepared(cell.get_or_try_init(render).await?))
    }

    fn cell(&self, key: Key, now: Instant) -> Arc<OnceCell<Prepared>> {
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
