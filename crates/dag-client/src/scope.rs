//! One read barrier for a series of calls.
//!
//! The token of a linearizable read, or of a change, lies behind everything that was acknowledged before that call
//! started. A later read of the series that is at least as new as the token therefore reflects all of that too, and
//! needs no majority. A token is used only in its own database, and only for the first attempt of a call. Whatever
//! makes a call fail or retry, such as a failover, a reform or a mailbox move, thus leads to a new barrier.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dag_api::mailbox::v1::{CommitToken, ReadConsistency, ReadOptions, Staleness};
use dag_types::DatabaseId;

/// What the calls of a series share.
#[derive(Default)]
pub(crate) struct Scope {
    /// The newest that they have received.
    token: Mutex<Option<CommitToken>>,
    barriers: AtomicU64,
    may_repeat_changes: AtomicBool,
}

/// One call of a client, with all its attempts.
pub(crate) struct ScopedCall {
    scope: Option<Arc<Scope>>,
    was_attempted: AtomicBool,
}

impl Scope {
    /// Takes the token of a response that reflects everything acknowledged before the series started.
    /// Without one, the next read has a barrier.
    pub(crate) fn note(&self, token: Option<&CommitToken>) {
        let mut known = self.token();
        let is_older = known.as_ref().zip(token).is_some_and(|(known, token)| {
            (known.database_id, &known.lineage, known.generation)
                == (token.database_id, &token.lineage, token.generation)
                && token.log_index < known.log_index
        });
        if !is_older {
            *known = token.cloned();
        }
    }

    /// Takes the token of a change's first attempt. That of a repeated change is the position of the original.
    pub(crate) fn note_change(&self, token: Option<&CommitToken>) {
        self.note(token.filter(|_| !self.may_repeat_changes.load(Ordering::Relaxed)));
    }

    /// From now on, a change may repeat one from before the series.
    pub(crate) fn allow_repeated_changes(&self) {
        self.may_repeat_changes.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_barriers(&self) -> u64 {
        self.barriers.swap(0, Ordering::Relaxed)
    }

    fn token(&self) -> MutexGuard<'_, Option<CommitToken>> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ScopedCall {
    pub(crate) fn new(scope: Option<Arc<Scope>>) -> Self {
        Self { scope, was_attempted: AtomicBool::new(false) }
    }

    /// The options for the next attempt of a read; none for a linearizable one.
    pub(crate) fn options(&self, database: DatabaseId) -> Option<ReadOptions> {
        let is_retry = self.was_attempted.swap(true, Ordering::Relaxed);
        let token = self.scope.as_ref().filter(|_| !is_retry)?.token().clone();
        Some(ReadOptions {
            consistency: ReadConsistency::AtLeast.into(),
            min_token: Some(token.filter(|token| token.database_id == database.0)?),
        })
    }

    /// Call it before each linearizable attempt.
    pub(crate) fn count_barrier(&self) {
        if let Some(scope) = &self.scope {
            scope.barriers.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Takes the token of the response that the call returns.
    pub(crate) fn finish(&self, token: Option<&CommitToken>) {
        if let Some(scope) = &self.scope {
            scope.note(token);
        }
    }
}

/// Whether a copy that is not active has responded. An earlier response may have shown more than its token promises,
/// and only an active copy is certain to have that too.
pub(crate) fn is_from_passive_copy(staleness: Option<&Staleness>) -> bool {
    staleness.is_some_and(|staleness| staleness.age_ms > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(database_id: u64, generation: u32, log_index: u64) -> CommitToken {
        CommitToken { database_id, generation, log_index, ..CommitToken::default() }
    }

    fn floor(scope: &Arc<Scope>, database: u64) -> Option<CommitToken> {
        ScopedCall::new(Some(scope.clone())).options(DatabaseId(database))?.min_token
    }

    #[test]
    fn only_a_first_attempt_in_the_same_database_goes_without_a_barrier() {
        let scope = Arc::new(Scope::default());
        assert_eq!(floor(&scope, 16), None);
        scope.note(Some(&token(16, 1, 7)));
        assert_eq!(floor(&scope, 17), None);
        let call = ScopedCall::new(Some(scope.clone()));
        assert_eq!(call.options(DatabaseId(16)).unwrap().min_token, Some(token(16, 1, 7)));
        assert_eq!(call.options(DatabaseId(16)), None);
        scope.note(None);
        assert_eq!(floor(&scope, 16), None);
    }

    #[test]
    fn a_change_that_may_be_a_repetition_is_no_barrier() {
        let scope = Arc::new(Scope::default());
        scope.note_change(Some(&token(16, 1, 7)));
        assert_eq!(floor(&scope, 16), Some(token(16, 1, 7)));
        scope.allow_repeated_changes();
        scope.note_change(Some(&token(16, 1, 9)));
        assert_eq!(floor(&scope, 16), None);
    }

    #[test]
    fn positions_are_compared_only_within_one_history() {
        let scope = Arc::new(Scope::default());
        scope.note(Some(&token(16, 1, 7)));
        scope.note(Some(&token(16, 1, 5)));
        assert_eq!(floor(&scope, 16), Some(token(16, 1, 7)));
        scope.note(Some(&token(16, 2, 3)));
        assert_eq!(floor(&scope, 16), Some(token(16, 2, 3)));
    }
}
