//! Reads that hold whole values in memory, however large they are.

use api::{ApiError, Result, error};
use consensus::Group;
use engine::values::Values;
use headroom::Use;
use ids::SessionId;
use machine::limits::LARGE_VALUE_BYTES_MAX;
use tokio::sync::Semaphore;

use super::{OUTPUT, outline::unreadable, output_len};
use crate::session_store::{Rows as _, SessionRows, read_owned};

/// Maximum number of such reads at a time.
const READS_MAX: usize = 8;

/// Memory is a resource of the process.
static READS: Semaphore = Semaphore::const_new(READS_MAX);

/// Runs a read on the blocking pool, when it is its turn.
async fn read_in_turn<T: Send + 'static>(read: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    // The semaphore is never closed.
    let turn = READS.acquire().await.ok();
    // The read goes on if its client leaves, so it keeps the turn itself.
    let reading = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        read()
    });
    reading.await.map_err(|cause| ApiError::new(error::INTERNAL, cause.to_string()))?
}

/// Reads a page of values that have `stored` bytes together, once there is memory for the largest that it could have.
pub(crate) async fn read_page_in_turn<T: Send + 'static>(
    tenant: &str,
    stored: u64,
    read: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let pool = headroom::pool(Use::Responses);
    // As text, parsed, and serialized. Most pages are far smaller, so none waits until it has the pool to itself.
    let bytes = 3 * usize::try_from(stored).unwrap_or(usize::MAX).min(LARGE_VALUE_BYTES_MAX);
    let memory = pool.reserve(tenant, bytes.min(pool.usage().limit / 2)).await;
    read_in_turn(move || {
        let _memory = memory;
        read()
    })
    .await
}

/// Looks at the whole output of a completed session, once there is memory for it.
pub(crate) async fn search_output<T: Send + 'static>(
    group: &Group,
    tenant: &str,
    id: SessionId,
    search: impl FnOnce(&[u8]) -> T + Send + 'static,
) -> Result<T> {
    let ((_, definition), len) = (read_owned(group, tenant, id)?, output_len(group, id)?);
    let (group, memory) = (group.clone(), headroom::pool(Use::Responses).reserve(tenant, len).await);
    read_in_turn(move || {
        let (_memory, view, mut output) = (memory, SessionRows::new(&group, id), Vec::with_capacity(len));
        let read = Values::new(&view, id, &definition).stream(OUTPUT, &mut |chunk| {
            output.extend_from_slice(&chunk);
            true
        });
        view.check()?;
        read.map_err(unreadable)?;
        Ok(search(&output))
    })
    .await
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
