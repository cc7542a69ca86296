//! The terms of recent searches. A result's address has only a random ID, so it can be reloaded and returned to
//! without a mail address in the browser's history.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde::Deserialize;
use uuid::Uuid;

use crate::lock;

const KEPT_FOR: Duration = Duration::from_secs(60 * 60);
/// The searches of all people.
const KEPT: usize = 1_024;

/// The fields of the search form.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Fields {
    pub q: String,
    pub reason: String,
    /// The change that has led to this search.
    #[serde(skip)]
    pub done: Option<String>,
}

/// Newest first.
#[derive(Default)]
pub struct Searches(Mutex<VecDeque<Search>>);

struct Search {
    id: String,
    person: String,
    at: Instant,
    fields: Fields,
}

impl Searches {
    /// Returns the ID.
    pub fn remember(&self, person: &str, fields: Fields, now: Instant) -> String {
        let id = Uuid::new_v4().to_string();
        let mut searches = lock(&self.0);
        searches.truncate(KEPT - 1);
        searches.push_front(Search { id: id.clone(), person: person.to_owned(), at: now, fields });
        id
    }

    pub fn recall(&self, person: &str, id: &str, now: Instant) -> Option<Fields> {
        let mut searches = lock(&self.0);
        searches.retain(|it| now - it.at < KEPT_FOR);
        searches.iter().find(|it| it.id == id && it.person == person).map(|it| it.fields.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_author_recalls_a_search_and_only_for_a_time() {
        let searches = Searches::default();
        let now = Instant::now();
        let id = searches.remember("sam", Fields { q: "4QA".into(), ..Fields::default() }, now);
        assert_eq!(searches.recall("sam", &id, now).unwrap().q, "4QA");
        assert!(searches.recall("ann", &id, now).is_none());
        assert!(searches.recall("sam", &id, now + KEPT_FOR).is_none());
    }
}
