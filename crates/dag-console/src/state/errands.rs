//! The work of pages that wait for the nodes.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use axum::http::StatusCode;
use tokio_util::sync::CancellationToken;

use crate::lock;
use crate::web::{Outcome, Refusal};

/// The errands of one person.
const ERRANDS_MAX: usize = 16;

/// The work that is running, or whose result has not been fetched yet.
#[derive(Default)]
pub struct Errands(Mutex<HashMap<Key, Arc<Errand>>>);

/// Only the person for whom the nodes were asked gets the result, and only with the same roles.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Key {
    pub person: String,
    pub roles: String,
    pub address: String,
}

#[derive(Default)]
pub struct Errand {
    pub outcome: Mutex<Option<Outcome>>,
    pub done: CancellationToken,
}

impl Errands {
    pub fn get(&self, key: &Key) -> Option<Arc<Errand>> {
        lock(&self.0).get(key).cloned()
    }

    /// The errand with this key, and whether it is new.
    pub fn join(&self, key: &Key) -> Result<(Arc<Errand>, bool), Refusal> {
        let mut errands = lock(&self.0);
        if let Some(errand) = errands.get(key) {
            return Ok((errand.clone(), false));
        }
        if errands.keys().filter(|it| it.person == key.person).count() >= ERRANDS_MAX {
            let what = format!("You have {ERRANDS_MAX} plans or searches waiting already.");
            let refusal = Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "busy", what);
            return Err(refusal.next("Nothing was changed. Try again in a few seconds."));
        }
        Ok((errands.entry(key.clone()).or_default().clone(), true))
    }

    /// Leaves a later errand with the same key alone.
    pub fn forget(&self, key: &Key, errand: &Arc<Errand>) {
        let mut errands = lock(&self.0);
        if errands.get(key).is_some_and(|known| Arc::ptr_eq(known, errand)) {
            errands.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(person: &str, page: usize) -> Key {
        Key { person: person.into(), roles: "support".into(), address: format!("/?{page}") }
    }

    #[test]
    fn errands_are_not_shared_between_people_and_one_person_cannot_crowd_others_out() {
        let errands = Errands::default();
        let is_new = |person, page| errands.join(&key(person, page)).map(|(_, is_new)| is_new);
        (0..ERRANDS_MAX).for_each(|page| assert_eq!(is_new("ann", page), Ok(true)));
        assert_eq!(is_new("ann", 0), Ok(false));
        assert_eq!(is_new("ann", ERRANDS_MAX).unwrap_err().code, "busy");
        assert_eq!(is_new("bob", 0), Ok(true));
    }

    #[test]
    fn the_expiry_of_an_errand_spares_its_successor() {
        let errands = Errands::default();
        let (first, _) = errands.join(&key("ann", 0)).unwrap();
        errands.forget(&key("ann", 0), &first);
        assert!(errands.join(&key("ann", 0)).unwrap().1);
        errands.forget(&key("ann", 0), &first);
        assert!(!errands.join(&key("ann", 0)).unwrap().1);
    }
}
