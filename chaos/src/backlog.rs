//! Measures how a standby receives what it missed while it was cut off.

use std::{fmt, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::Instant;

use crate::{
    net::{Network, Traffic},
    pair::{Pair, SHARDS, Shape, TIMEOUT, Transport, cut},
    standbys::has_reached,
};

/// Size of the input of a session.
const INPUT_BYTES: usize = 100_000;
/// Number of sessions that start at once.
const CLIENTS: usize = 8;
const POLL: Duration = Duration::from_millis(5);

/// What was measured.
#[derive(Debug)]
pub struct Measured {
    /// How the clusters connected.
    pub transport: Transport,
    /// Time from the end of the cut to the last entry that was missing.
    pub took: Duration,
    /// The inputs of the missing sessions in this time, in Mbit/s. Everything else that was sent does not count.
    pub mbit: f64,
    /// Share of the owner's packets that were lost.
    pub lost: f64,
    /// Mean time that a packet waited for the link.
    pub queued: Duration,
    /// How long new entries of a shard without a backlog took meanwhile: the 99th percentile.
    pub lag_p99: Duration,
}

impl fmt::Display for Measured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { transport, took, mbit, lost, queued, lag_p99 } = self;
        write!(
            f,
            "{transport:<10} {:>6.1} s, {mbit:.1} Mbit/s, {:.2} % of the packets lost, {} ms in the queue; \
             new entries lag {} ms (p99)",
            took.as_secs_f64(),
            lost * 100.0,
            queued.as_millis(),
            lag_p99.as_millis()
        )
    }
}

/// Cuts a standby off, starts sessions with `megabytes` of input, and connects it again. Returns `None` where the
/// machine does not support it.
///
/// # Errors
///
/// The clusters do not start, or the standby does not catch up.
pub async fn measure(
    transport: Transport,
    shape: &Shape,
    megabytes: usize,
) -> anyhow::Result<Option<Measured>> {
    let Some(pair) = Pair::start(transport, shape).await? else { return Ok(None) };
    cut(&pair.network);
    let sessions = megabytes * 1_000_000 / INPUT_BYTES;
    // Shard 0 gets none of them.
    let start = |shard| pair.start_in(shard, INPUT_BYTES);
    stream::iter((1..SHARDS).cycle().take(sessions))
        .map(start)
        .buffer_unordered(CLIENTS)
        .try_collect::<Vec<()>>()
        .await?;
    let all = pair.positions(0).await?;
    shape.apply(&pair.network);
    let began = Instant::now();
    let mut lags = Vec::new();
    tokio::select! {
        caught_up = until_reached(&pair, &all) => caught_up?,
        failed = probe(&pair, &mut lags) => failed?,
    }
    let took = began.elapsed();
    // The first entry has waited for the connection.
    let lags = lags.get_mut(1..).unwrap_or_default();
    lags.sort_unstable();
    let lag_p99 = lags.get(lags.len() * 99 / 100).copied().unwrap_or(took);
    let Traffic { carried, lost, waited } = pair.network.switch().traffic(Network::host(0), Network::host(1));
    #[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
    let bits = (sessions * INPUT_BYTES * 8) as f64;
    Ok(Some(Measured {
        transport,
        took,
        mbit: bits / 1e6 / took.as_secs_f64(),
        lost: f64::from(lost) / f64::from(lost + carried),
        queued: waited / carried.max(1),
        lag_p99,
    }))
}

/// Waits until the first shards of the standby have reached these positions.
async fn until_reached(pair: &Pair, positions: &[u64]) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        let here = pair.positions(1).await?;
        if has_reached(&here, positions) {
            return Ok(());
        }
        anyhow::ensure!(
            began.elapsed() < 10 * TIMEOUT,
            "the standby does not catch up: {here:?} of {positions:?}"
        );
        tokio::time::sleep(POLL).await;
    }
}

/// Starts one small session after another in shard 0, and records how long each takes to the standby.
async fn probe(pair: &Pair, lags: &mut Vec<Duration>) -> anyhow::Result<()> {
    loop {
        pair.start_in(0, 1_000).await?;
        let began = Instant::now();
        until_reached(pair, &pair.positions(0).await?[..1]).await?;
        lags.push(began.elapsed());
    }
}
