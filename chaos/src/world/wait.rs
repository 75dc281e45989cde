//! Bounded waits that say what was awaited, and what stood in the way.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

/// Timeout of every wait. It leaves room for a power failure on a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);
/// Pause between two attempts. Dozens of processes share the cores with the clients.
pub(super) const POLL: Duration = Duration::from_millis(200);

/// Repeats an attempt until it succeeds. After the timeout, the error names `what` and the last failure.
pub(super) async fn until<T>(
    what: &str,
    attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    within(TIMEOUT, what, attempt).await
}

/// Like [`until`], with another timeout.
pub(super) async fn within<T>(
    timeout: Duration,
    what: &str,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + timeout;
    let mut last = anyhow::anyhow!("the first attempt did not end");
    while Instant::now() < deadline {
        match timeout_at(deadline, Box::pin(attempt())).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => last = error,
            Err(_) => break,
        }
        sleep(POLL).await;
    }
    Err(last.context(format!("timed out after {timeout:?} waiting for {what}")))
}
