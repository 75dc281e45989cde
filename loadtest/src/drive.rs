//! Load generators: a closed loop, where each client waits for a response before its next call, and an open
//! loop, which calls on schedule regardless of outstanding responses.

use std::{future::Future, time::Duration};

use hdrhistogram::Histogram;
use tokio::{sync::oneshot, task::JoinSet, time::Instant};

/// Maximum number of calls in flight in an open loop. Beyond that, the rate is too high to be measured.
const IN_FLIGHT_MAX: usize = 20_000;

/// Warm-up time. Calls that end within it are not counted.
const WARM_UP: Duration = Duration::from_secs(1);

/// The result of a load.
pub(crate) struct LoadStats {
    /// Calls per second.
    pub(crate) per_second: f64,
    /// Durations of the calls, in microseconds.
    pub(crate) latencies: Histogram<u64>,
}

impl LoadStats {
    /// A percentile of the durations, in milliseconds.
    #[expect(clippy::cast_precision_loss, reason = "microseconds of a call")]
    pub(crate) fn percentile_ms(&self, percentile: f64) -> f64 {
        self.latencies.value_at_quantile(percentile / 100.0) as f64 / 1_000.0
    }
}

/// Runs `clients` clients in a closed loop. `call` gets the number of the client and of its call.
///
/// # Errors
///
/// The first call that fails: a measurement with failures is meaningless.
pub(crate) async fn closed<F, C>(clients: usize, seconds: u64, call: F) -> anyhow::Result<LoadStats>
where
    F: Fn(usize, u64) -> C + Clone + Send + 'static,
    C: Future<Output = anyhow::Result<()>> + Send,
{
    let begin = Instant::now() + WARM_UP;
    let end = begin + Duration::from_secs(seconds);
    let mut tasks = JoinSet::new();
    for client in 0..clients {
        let call = call.clone();
        tasks.spawn(async move {
            let mut latencies = Histogram::<u64>::new(3)?;
            for number in 0u64.. {
                let started = Instant::now();
                if started >= end {
                    break;
                }
                call(client, number).await?;
                let ended = Instant::now();
                if (begin..end).contains(&ended) {
                    latencies.record(u64::try_from((ended - started).as_micros())?)?;
                }
            }
            anyhow::Ok(latencies)
        });
    }
    let mut latencies = Histogram::<u64>::new(3)?;
    while let Some(ended) = tasks.join_next().await {
        latencies.add(ended??)?;
    }
    #[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
    let per_second = latencies.len() as f64 / seconds as f64;
    Ok(LoadStats { per_second, latencies })
}

/// Starts calls at a fixed rate while `work` runs, then waits for those in flight. Durations count from the time when
/// the call was due. `call` gets the number of the call.
///
/// # Errors
///
/// `work` or a call fails, or too many calls are in flight.
pub(crate) async fn open<F, C, T>(
    per_second: f64,
    call: F,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<(LoadStats, T)>
where
    F: Fn(usize) -> C + Send + 'static,
    C: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let (stop, stopped) = oneshot::channel();
    // A task of its own, so that `work` cannot delay the calls.
    let load = tokio::spawn(call_on_schedule(per_second, call, stopped));
    let work = async {
        let output = work.await;
        drop(stop);
        output
    };
    let (latencies, output) = tokio::try_join!(async { load.await? }, work)?;
    Ok((LoadStats { per_second, latencies }, output))
}

async fn call_on_schedule<C>(
    per_second: f64,
    call: impl Fn(usize) -> C,
    mut stopped: oneshot::Receiver<()>,
) -> anyhow::Result<Histogram<u64>>
where
    C: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let begin = Instant::now();
    let (mut tasks, mut latencies) = (JoinSet::new(), Histogram::<u64>::new(3)?);
    for number in 0u32.. {
        let due = begin + Duration::from_secs_f64(f64::from(number) / per_second);
        tokio::select! {
            biased;
            _ = &mut stopped => break,
            () = tokio::time::sleep_until(due) => {}
        }
        anyhow::ensure!(
            tasks.len() < IN_FLIGHT_MAX,
            "{IN_FLIGHT_MAX} calls in flight: {per_second:.0} calls per second cannot be sustained"
        );
        let response = call(usize::try_from(number)?);
        tasks.spawn(async move {
            response.await?;
            anyhow::Ok(u64::try_from(due.elapsed().as_micros())?)
        });
        while let Some(ended) = tasks.try_join_next() {
            latencies.record(ended??)?;
        }
    }
    while let Some(ended) = tasks.join_next().await {
        latencies.record(ended??)?;
    }
    Ok(latencies)
}

/// Work for [`open`] that only takes time.
pub(crate) async fn idle(seconds: u64) -> anyhow::Result<()> {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn open_loop_counts_calls_that_outlast_the_work() {
        // Calls are due after 0, 0.4 and 0.8 s.
        let (stats, ()) = open(2.5, |_| idle(5), idle(1)).await.unwrap();
        assert_eq!(stats.latencies.len(), 3);
        assert_eq!(format!("{:.1}", stats.percentile_ms(99.0) / 1_000.0), "5.0");
    }

    #[tokio::test(start_paused = true)]
    async fn failed_call_fails_an_open_loop() {
        // The failure arrives while the work runs, or after it has ended.
        for delay in [0, 5] {
            let call = move |number| async move {
                idle(delay).await?;
                anyhow::ensure!(number != 1, "refused");
                Ok(())
            };
            assert_eq!(open(2.5, call, idle(1)).await.err().unwrap().to_string(), "refused");
        }
    }
}
