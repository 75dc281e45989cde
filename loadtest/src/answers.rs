//! What agents lose while the Redis that caches their answers hangs.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use providers::simulated;
use testkit::{Loopback, RedisServer, free_address};
use tokio::time::{Instant, sleep};

use crate::{
    cluster::{BenchCluster, CONFIG, Call},
    drive,
};

/// An agent whose answer is looked up in Redis, is not there, and is stored.
const AGENT: &str =
    "name: agent\nsteps:\n  - {id: a, agent: {role: default, prompt: '{{ session.id }}', cache: true}}\n";
/// Number of times that Redis is lost.
const LOSSES: u32 = 10;
/// How long Redis is there, and how long it is away each time before the rate counts.
const PHASE: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(100);

/// Full load of agents on one node while its Redis hangs, again and again. Returns the rates of sessions relative to
/// those before, and the seconds after which there was half of the usual rate.
pub(crate) async fn without_redis(directory: &Path) -> anyhow::Result<(Vec<f64>, Vec<f64>)> {
    let vendor = simulated::Options { latency_min_ms: 0, latency_max_ms: 0, ..simulated::Options::default() };
    let vendor = simulated::serve(free_address()?, vendor, Vec::new()).await?;
    let redis = RedisServer::start(&[]).await?;
    let config = format!(
        "{CONFIG}[redis]\nurl = \"redis://{}\"\n[roles]\ndefault = [\"v/m\"]\n[providers.v]\nwire = \"openai\"\n\
         base_url = \"http://{}/v1\"\nconcurrency = 512\nsimulated = true\n",
        redis.address(),
        vendor.address()
    );
    let loaded = Arc::new(BenchCluster::start_with(Box::new(Loopback), directory, 1, &config).await?);
    loaded.apply(AGENT).await?;
    let ended = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&ended);
    let call = move |client, _| {
        let (loaded, ended) = (Arc::clone(&loaded), Arc::clone(&counted));
        async move {
            loaded.call(client, Call::Complete("agent")).await?;
            ended.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }
    };
    let (mut ratios, mut dips) = (Vec::new(), Vec::new());
    let lose = async {
        let rate = async |over: Duration| {
            let (before, began) = (ended.load(Ordering::Relaxed), Instant::now());
            sleep(over).await;
            #[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
            let count = (ended.load(Ordering::Relaxed) - before) as f64;
            count / began.elapsed().as_secs_f64()
        };
        sleep(PHASE).await;
        for _ in 0..LOSSES {
            let before = rate(PHASE).await;
            redis.pause()?;
            let lost = Instant::now();
            while rate(TICK).await < before / 2.0 {}
            dips.push(lost.elapsed().as_secs_f64());
            sleep(PHASE.saturating_sub(lost.elapsed())).await;
            let without = rate(PHASE).await;
            redis.resume()?;
            sleep(PHASE).await;
            ratios.push(2.0 * without / (before + rate(PHASE).await));
        }
        anyhow::Ok(())
    };
    let seconds = PHASE.as_secs() * u64::from(2 + 5 * LOSSES);
    tokio::select! {
        ended = drive::closed(256, seconds * 2, call) => drop(ended?),
        lost = lose => lost?,
    }
    anyhow::ensure!(ratios.len() == LOSSES as usize, "the load ended too early");
    Ok((ratios, dips))
}
