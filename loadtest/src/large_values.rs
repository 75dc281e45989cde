//! Benchmarks of large values on one node: the time, memory and disk space that they take, and what they do to small
//! sessions.
//!
//! A value is 16 MiB of random text, which the node can neither compress nor pack. Starts over HTTP alternate with
//! writing and syncing the same bytes to a new file. Memory is the peak of a new node after its first value, less what
//! it had before. Small sessions run at 500 a second, first alone, and then beside ten values a second.

use std::{fs::File, io::Write as _, path::Path, sync::Arc, time::Duration};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use procfs::process::Process;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use testkit::{Loopback, SendAdmitted as _};
use tokio::time::Instant;

use crate::{
    cluster::{BenchCluster, CONFIG, Call},
    drive,
    edge::resident_bytes,
};

const VALUE_BYTES: u32 = 16 << 20;
/// Number of values that are timed, and of distinct ones whose space is measured.
const VALUES: u32 = 4;
/// Time between two values beside the small sessions, and for how many seconds they come. That makes 480 MiB.
const INTERVAL: Duration = Duration::from_millis(100);
const SECONDS: u32 = 3;
/// Number of values that may be on their way. A node that is slower gets fewer a second.
const IN_FLIGHT_MAX: usize = 8;
const SMALL_SESSIONS_PER_SECOND: f64 = 500.0;

/// The request that starts a session with a new value. Its text can be neither compressed nor packed as base64.
fn start_request(workflow: &str) -> Bytes {
    let mut text = vec![0; VALUE_BYTES as usize];
    StdRng::seed_from_u64(rand::random()).fill_bytes(&mut text);
    for byte in &mut text {
        // From `(` to `g`, with a space for the backslash.
        let printable = b'(' + *byte % 64;
        *byte = if printable == b'\\' { b' ' } else { printable };
    }
    let head = format!(r#"{{"workflow":"{workflow}","input":""#);
    [head.as_bytes(), text.as_slice(), br#""}"#.as_slice()].concat().into()
}

/// Sends a start, and returns the response without reading it.
async fn send(http: &reqwest::Client, url: &str, request: Bytes) -> anyhow::Result<reqwest::Response> {
    let response =
        http.post(url).header("content-type", "application/json").body(request).send_admitted().await?;
    let status = response.status();
    ensure!(status.is_success(), "a large start got {status}: {}", response.text().await?);
    Ok(response)
}

fn sessions_url(node: &BenchCluster) -> String {
    format!("{}/v1/sessions", node.cluster.url(0))
}

/// What a value costs a new node.
pub(crate) struct Costs {
    /// The time until a start is acknowledged, relative to that of writing and syncing its bytes to a new file.
    pub(crate) time_ratio: f64,
    /// By how much the peak of the node's resident memory grows with the first value, relative to its size.
    pub(crate) memory_ratio: f64,
}

pub(crate) async fn costs(directory: &Path) -> anyhow::Result<Costs> {
    let node = Arc::new(BenchCluster::start(directory, 1).await?);
    let (http, url, pid) = (reqwest::Client::new(), sessions_url(&node), node.pid()?);
    node.repeat(4, 200, Call::Complete("value")).await?;
    let before = resident_bytes(pid)?;
    send(&http, &url, start_request("one")).await?;
    let peak_kib =
        Process::new(pid.try_into()?)?.status()?.vmhwm.context("the node has no peak of memory")?;
    let memory_ratio = (f64::from(u32::try_from(peak_kib)?) * 1024.0 - before) / f64::from(VALUE_BYTES);

    let (files, mut written, mut acknowledged) = (tempfile::tempdir_in(directory)?, 0.0, 0.0);
    for number in 0..VALUES {
        let (request, path) = (start_request("one"), files.path().join(number.to_string()));
        let began = Instant::now();
        let mut file = File::create(path)?;
        file.write_all(&request)?;
        file.sync_all()?;
        written += began.elapsed().as_secs_f64();
        let began = Instant::now();
        send(&http, &url, request).await?;
        acknowledged += began.elapsed().as_secs_f64();
    }
    Ok(Costs { time_ratio: acknowledged / written, memory_ratio })
}

/// The p99 of small sessions beside large starts, relative to that without them; and the large starts per second.
pub(crate) async fn interference(directory: &Path) -> anyhow::Result<[f64; 2]> {
    let node = Arc::new(BenchCluster::start(directory, 1).await?);
    let (http, url, count) = (reqwest::Client::new(), sessions_url(&node), 10 * SECONDS);
    // Made beforehand, because that would take the processor from the node.
    let requests: Vec<Bytes> = (0..count).map(|_| start_request("one")).collect();
    node.repeat(4, 200, Call::Complete("value")).await?;
    let small = move |number: usize| {
        let node = Arc::clone(&node);
        async move { node.call(number, Call::Complete("value")).await }
    };
    let quiet = drive::idle(SECONDS.into());
    let (alone, ()) = drive::open(SMALL_SESSIONS_PER_SECOND, small.clone(), quiet).await?;
    let large = async {
        let (began, http, url) = (Instant::now(), &http, url.as_str());
        let starts = (0..count).zip(requests).map(|(number, request)| async move {
            tokio::time::sleep_until(began + INTERVAL * number).await;
            send(http, url, request).await.map(drop)
        });
        stream::iter(starts).buffer_unordered(IN_FLIGHT_MAX).try_collect::<()>().await?;
        anyhow::Ok(f64::from(count) / began.elapsed().as_secs_f64())
    };
    let (beside, rate) = drive::open(SMALL_SESSIONS_PER_SECOND, small, Box::pin(large)).await?;
    Ok([beside.percentile_ms(99.0) / alone.percentile_ms(99.0), rate])
}

/// The size of the state, relative to the distinct content. Each value is the input and the output of two sessions.
pub(crate) async fn stored_ratio(directory: &Path) -> anyhow::Result<f64> {
    // Each shard has its own chunks.
    let config = CONFIG.replace("shards = 4", "shards = 1");
    let mut node = BenchCluster::start_with(Box::new(Loopback), directory, 1, &config).await?;
    let (http, url) = (reqwest::Client::new(), format!("{}?wait_ms=60000", sessions_url(&node)));
    for _ in 0..VALUES {
        let request = start_request("value");
        for _ in 0..2 {
            let response = send(&http, &url, request.clone()).await?.bytes().await?;
            ensure!(response.len() >= VALUE_BYTES as usize, "a session did not return its value");
        }
    }
    // A node that stops flushes its state.
    node.cluster.stop(0).await?;
    let stored = u32::try_from(testkit::state_bytes(&node.cluster.directory(0))?)?;
    let ratio = f64::from(stored) / f64::from(VALUES * VALUE_BYTES);
    ensure!(ratio > 0.99, "the state has only {stored} bytes");
    Ok(ratio)
}
