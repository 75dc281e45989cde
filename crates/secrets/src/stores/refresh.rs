//! Keeps the value of a stored secret up to date, so that no use of it waits for the store.

use std::{sync::Arc, time::Duration};

use backon::{BackoffBuilder as _, ExponentialBuilder};
use parking_lot::{Condvar, Mutex};
use tokio::time::Instant;

use super::{Clients, TIMEOUT, in_time};
use crate::{Error, reference::Stored};

/// The first pause after a failure. It doubles up to the usual interval.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);

/// What is known of a secret.
#[derive(Default)]
pub(super) struct Entry {
    /// `None` until the first request has ended.
    value: Mutex<Option<Result<String, Error>>>,
    changed: Condvar,
    /// The error of the last request, even if the value is still in use.
    pub(super) failure: Mutex<Option<Error>>,
}

impl Entry {
    pub(super) fn read(&self, stored: &Stored) -> Result<String, Error> {
        let mut value = self.value.lock();
        // The request has a shorter limit, so this one only ends the wait for a task that has panicked.
        self.changed.wait_while_for(&mut value, |value| value.is_none(), 2 * TIMEOUT);
        value.get_or_insert_with(|| Err(Error::unavailable(format!("{stored}: no answer")))).clone()
    }

    fn set(&self, value: Result<String, Error>) {
        *self.value.lock() = Some(value);
        self.changed.notify_all();
    }
}

/// Runs as long as the process.
pub(super) async fn run(clients: Arc<Clients>, stored: Stored, entry: Arc<Entry>) {
    let (options, redactor) = (&clients.context.options, &clients.context.redactor);
    let retries = ExponentialBuilder::new()
        .with_min_delay(RETRY_DELAY_MIN)
        .with_max_delay(options.refresh)
        .without_max_times();
    let (mut read_at, mut failure, mut backoff) = (None::<Instant>, None::<Error>, retries.build());
    loop {
        let delay = match in_time(Box::pin(clients.fetch(&stored))).await {
            Ok(value) => {
                // Before anybody can use it.
                redactor.learn(&value);
                entry.set(Ok(value));
                if failure.take().is_some() {
                    tracing::info!(secret = %stored, "a secret can be read again");
                }
                (read_at, backoff) = (Some(Instant::now()), retries.build());
                options.refresh
            }
            Err(cause) => {
                let error = Error { message: redactor.redact(&format!("{stored}: {cause}")), ..cause };
                // A secret that was deleted is not used any longer.
                read_at = read_at.filter(|at| error.is_unavailable && at.elapsed() < options.stale_max);
                if read_at.is_none() {
                    entry.set(Err(error.clone()));
                }
                if failure.as_ref() != Some(&error) {
                    tracing::warn!(%error, uses_last_value = read_at.is_some(), "cannot read a secret; retrying");
                }
                failure = Some(error);
                backoff.next().unwrap_or(options.refresh)
            }
        };
        entry.failure.lock().clone_from(&failure);
        // Nodes that started together should not ask together.
        tokio::time::sleep(delay.mul_f64(rand::random_range(0.8..1.0))).await;
    }
}
