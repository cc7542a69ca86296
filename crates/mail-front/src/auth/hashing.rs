//! Limits how many passwords are hashed at a time.

use tokio::sync::Semaphore;

use super::sasl::Denied;

/// Argon2 may take 64 MiB for each.
static TURNS: Semaphore = Semaphore::const_new(4);

/// Runs the work on a thread of its own. It keeps its turn even if the caller stops waiting.
pub async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Denied> {
    let turn = TURNS.acquire().await;
    let done = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        work()
    });
    done.await.map_err(|error| Denied::Unavailable(error.to_string()))
}
