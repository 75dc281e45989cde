//! Reads that hold whole values in memory, however large they are.

use api::{ApiError, Result, error};
use tokio::sync::Semaphore;

/// Maximum number of such reads at a time.
const READS_MAX: usize = 8;

/// Memory is a resource of the process.
static READS: Semaphore = Semaphore::const_new(READS_MAX);

/// Runs a read on the blocking pool, when it is its turn.
pub(crate) async fn read_in_turn<T: Send + 'static>(
    read: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    // The semaphore is never closed.
    let turn = READS.acquire().await.ok();
    // The read goes on if its client leaves, so it keeps the turn itself.
    let reading = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        read()
    });
    reading.await.map_err(|cause| ApiError::new(error::INTERNAL, cause.to_string()))?
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn reads_that_their_clients_have_left_keep_their_turns() {
        let mut blockers = Vec::new();
        for _ in 0..READS_MAX {
            let (blocker, blocked) = std::sync::mpsc::channel::<()>();
            blockers.push(blocker);
            assert!(read_in_turn(move || Ok(blocked.recv().is_ok())).now_or_never().is_none());
        }
        assert_eq!(READS.available_permits(), 0);
        drop(blockers);
        assert_eq!(read_in_turn(|| Ok(7)).await, Ok(7));
    }
}
