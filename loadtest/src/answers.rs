//! Benchmarks of answers that are used again.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use hdrhistogram::Histogram;
use providers::{
    BreakerOptions, CacheOptions, CallFuture, Caller, Completion, Link, Prices, Provider, ProviderOptions,
    Redactor, Request, Reuse, Router, RouterOptions, simulated,
};
use redis_tier::{Certificates, Options, Redis};
use testkit::{Loopback, RedisServer, free_address, wait_until};
use tokio::time::{Instant, sleep};

use crate::{
    cluster::{BenchCluster, CONFIG, Call},
    drive,
};

/// Size of a prompt and of an answer, in bytes.
const SIZE: usize = 4 << 10;
const ROUNDS: usize = 20_000;
/// An agent whose answer is looked up in Redis, is not there, and is stored.
const AGENT: &str =
    "name: agent\nsteps:\n  - {id: a, agent: {role: default, prompt: '{{ session.id }}', cache: true}}\n";
/// Number of times that Redis is lost.
const LOSSES: u32 = 10;
/// How long Redis is there, and how long it is away each time before the rate counts.
const PHASE: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(100);

struct Vendor;

impl Provider for Vendor {
    fn complete<'a>(&'a self, _request: &'a Request) -> CallFuture<'a> {
        let text = "x".repeat(SIZE);
        let answer = Completion { text, ..Completion::default() };
        Box::pin(async { Ok(answer) })
    }
}

/// Time to answer a request from the memory of the node: p99 in microseconds.
pub(crate) async fn from_memory() -> anyhow::Result<f64> {
    let (provider, breaker) = (Arc::new(Vendor), BreakerOptions::default());
    let provider = ProviderOptions { provider, concurrency: 1, breaker };
    let link = Link { provider: "vendor".into(), model: "m".into() };
    let options = RouterOptions {
        roles: BTreeMap::from([("default".to_owned(), vec![link])]),
        prices: Prices::default(),
        redactor: Redactor::default(),
        cache: CacheOptions { bytes: 64 << 20, answer_bytes_max: 1 << 20, shared_max_age: None },
        shared: None,
        observer: None,
    };
    let router = Router::new(BTreeMap::from([("vendor".to_owned(), provider)]), options)?;
    let reuse =
        Reuse { scope: String::new(), max_age: Duration::from_secs(3_600), read: true, expected: true };
    let request = Request { prompt: "x".repeat(SIZE), ..Request::default() };
    let first = router.ask("default", request.clone(), Caller::default(), Some(&reuse)).await;
    if let (Ok(answer), Some(vacancy)) = (first.result, first.vacancy) {
        vacancy.keep(answer);
    }
    p99(async || {
        let answer = router.ask("default", request.clone(), Caller::default(), Some(&reuse)).await;
        anyhow::ensure!(answer.report.cached.is_some(), "the answer is not in the cache");
        Ok(())
    })
    .await
}

/// Time to find an answer in a Redis on this machine: p99 in microseconds.
pub(crate) async fn from_redis() -> anyhow::Result<f64> {
    let server = RedisServer::start(&[]).await?;
    let location = format!("redis://{}", server.address()).parse()?;
    let (timeout, certificates) = (Duration::from_secs(1), Certificates::default());
    let redis = Redis::start(Options { location, timeout, certificates });
    let stored = async || {
        redis.store("answer".into(), vec![b'x'; SIZE], Duration::from_secs(3_600));
        redis.find("answer").await
    };
    wait_until("the answer to be in Redis", Duration::from_secs(30), stored).await?;
    p99(async || {
        anyhow::ensure!(redis.find("answer").await.is_some(), "the answer is not in Redis");
        Ok(())
    })
    .await
}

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

async fn p99(mut call: impl AsyncFnMut() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let mut took = Histogram::<u64>::new(3)?;
    for _ in 0..ROUNDS {
        let began = Instant::now();
        call().await?;
        took.record(u64::try_from(began.elapsed().as_nanos())?)?;
    }
    #[expect(clippy::cast_precision_loss, reason = "nanoseconds far below 2^53")]
    Ok(took.value_at_quantile(0.99) as f64 / 1e3)
}
