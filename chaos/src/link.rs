//! Measures how a standby follows its owner over a link like the one between two regions.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    pair::{Pair, STEPS, Shape, Transport},
    standbys::has_reached,
};

/// Number of clients that start sessions one after the other.
const CLIENTS: usize = 32;
/// Size of the input of a session. Random, so that it cannot be compressed.
const INPUT_BYTES: usize = 1_000;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

/// What was measured.
#[derive(Debug)]
pub struct Measured {
    /// How the clusters connected.
    pub transport: Transport,
    /// Steps of the sessions that the owner acknowledged, per second.
    pub steps_per_second: f64,
    /// Median of the time from the owner's commit of an entry to the standby's, in milliseconds.
    pub lag_p50: f64,
    /// Its 99th percentile.
    pub lag_p99: f64,
}

impl fmt::Display for Measured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { transport, steps_per_second, lag_p50, lag_p99 } = self;
        write!(
            f,
            "{transport:<10} {steps_per_second:>6.0} steps/s, the standby lags {lag_p50:.0} ms (p99 {lag_p99:.0})"
        )
    }
}

/// Puts load on the first of two clusters for some time: as much as it takes, or `steps_per_second` if that is not 0.
/// Returns `None` where the machine does not support it.
///
/// # Errors
///
/// The clusters do not start, or the standby does not follow.
pub async fn measure(
    transport: Transport,
    shape: &Shape,
    load: Duration,
    steps_per_second: f64,
) -> anyhow::Result<Option<Measured>> {
    let Some(pair) = Pair::start(transport, shape).await? else { return Ok(None) };
    let until = Instant::now() + load;
    #[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
    let interval = Duration::try_from_secs_f64((CLIENTS * STEPS) as f64 / steps_per_second);
    let started = AtomicU64::new(0);
    let clients = async {
        let clients = (0..CLIENTS).map(|_| async {
            // Independent clients do not all call at the same moments.
            let mut next = Instant::now() + interval.clone().unwrap_or_default().mul_f64(rand::random());
            while Instant::now() < until {
                // Without a limit, there is no interval.
                next += interval.clone().unwrap_or_default();
                tokio::time::sleep_until(next).await;
                pair.start_session(INPUT_BYTES).await?;
                started.fetch_add(STEPS as u64, Ordering::Relaxed);
            }
            anyhow::Ok(())
        });
        futures_util::future::try_join_all(clients).await
    };
    // The last entries still have to arrive.
    let samples = async {
        let last = until + shape.rtt * 4 + Duration::from_secs(10);
        let (there, here) = tokio::join!(sample(&pair, 0, until), sample(&pair, 1, last));
        anyhow::Ok((there?, here?))
    };
    let (loaded, samples) = tokio::join!(clients, samples);
    loaded?;
    let (there, here) = samples?;
    let mut lags = lags(&there, &here);
    lags.sort_unstable();
    anyhow::ensure!(!lags.is_empty(), "the standby received nothing");
    let percentile = |percent: usize| lags[(lags.len() - 1) * percent / 100].as_secs_f64() * 1_000.0;
    #[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
    let steps = started.load(Ordering::Relaxed) as f64;
    Ok(Some(Measured {
        transport,
        steps_per_second: steps / load.as_secs_f64(),
        lag_p50: percentile(50),
        lag_p99: percentile(99),
    }))
}

/// The positions of all shards at several moments.
type Samples = Vec<(Instant, Vec<u64>)>;

async fn sample(pair: &Pair, node: usize, until: Instant) -> anyhow::Result<Samples> {
    let mut samples = Vec::new();
    while Instant::now() < until {
        let positions = pair.positions(node).await?;
        samples.push((Instant::now(), positions));
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
    Ok(samples)
}

/// How much later the standby had what the owner had at each moment.
fn lags(there: &Samples, here: &Samples) -> Vec<Duration> {
    let mut next = 0;
    let mut lag = |(at, positions): &(Instant, Vec<u64>)| {
        next += here[next..].iter().position(|(_, here)| has_reached(here, positions))?;
        Some(here[next].0.saturating_duration_since(*at))
    };
    there.iter().filter_map(&mut lag).collect()
}
