//! Benchmarks of idle or slow connections.

use std::{path::Path, time::Duration};

use anyhow::Context as _;
use futures_util::future::join_all;
use hdrhistogram::Histogram;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use testkit::Cluster;
use tokio::{io::AsyncWriteExt as _, net::TcpStream, time::Instant};

/// Concurrent slow connections: the limit of a node, less some for the API's own clients.
const SLOW: usize = 9_900;
const SLOW_SECONDS: u64 = 60;
const LISTENERS: usize = 2_000;
/// Connections opened at once.
const BATCH: usize = 200;

#[expect(clippy::cast_precision_loss, reason = "nanoseconds far below 2^53")]
fn micros(nanos: u64) -> f64 {
    nanos as f64 / 1e3
}

/// Raises this process's limit of open files as far as allowed.
pub(crate) fn raise_open_file_limit() -> anyhow::Result<()> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).context("raise the file limit")
}

/// Memory of the node, in bytes.
fn memory_of(cluster: &Path) -> anyhow::Result<f64> {
    let pid = std::fs::read_to_string(cluster.join("node-0/data/pid"))?;
    resident_bytes(pid.trim().parse()?)
}

/// Memory of a process, in bytes.
pub(crate) fn resident_bytes(pid: u32) -> anyhow::Result<f64> {
    let statm = std::fs::read_to_string(format!("/proc/{pid}/statm"))?;
    let pages: f64 = statm.split(' ').nth(1).context("read the memory usage of the node")?.parse()?;
    Ok(pages * 4096.0)
}

/// The p99 of an API read, in microseconds.
async fn api_p99(url: &str, span: Duration) -> anyhow::Result<f64> {
    let http = reqwest::Client::new();
    let (mut took, until) = (Histogram::<u64>::new(3)?, Instant::now() + span);
    while Instant::now() < until {
        let began = Instant::now();
        let response = http.get(format!("{url}/v1/sessions?limit=5")).send().await?;
        anyhow::ensure!(response.status().is_success(), "the API returned {}", response.status());
        response.bytes().await?;
        took.record(u64::try_from(began.elapsed().as_nanos())?)?;
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(micros(took.value_at_quantile(0.99)))
}

/// The effect of slow connections on a node: the API's p99 relative to before, and the node's memory in MiB.
pub(crate) async fn slow_connections(directory: &Path) -> anyhow::Result<(f64, f64)> {
    raise_open_file_limit()?;
    let temp = tempfile::tempdir_in(directory)?;
    let cluster = Cluster::start(temp.path(), 1, "").await?;
    let url = cluster.url(0);
    let before = api_p99(&url, Duration::from_secs(5)).await?;
    let address = url.trim_start_matches("http://").to_owned();
    // Each sends part of a request head, and reconnects whenever the node closes the connection.
    let slow = tokio::spawn(async move {
        let one = |place: usize| {
            let address = address.clone();
            async move {
                tokio::time::sleep(Duration::from_millis(place as u64 / 4)).await;
                loop {
                    if let Ok(mut stream) = TcpStream::connect(&address).await {
                        // Errors are expected: the node closes these connections.
                        let _ = stream.write_all(b"GET /v1/sessions HTTP/1.1\r\nHo").await;
                        let mut rest = [0; 1];
                        let _ = tokio::io::AsyncReadExt::read(&mut stream, &mut rest).await;
                    }
                    tokio::time::sleep(Duration::from_millis(500)).await;
                }
            }
        };
        join_all((0..SLOW).map(one)).await
    });
    tokio::time::sleep(Duration::from_secs(5)).await;
    let p99 = api_p99(&url, Duration::from_secs(SLOW_SECONDS)).await;
    let memory = memory_of(temp.path())?;
    slow.abort();
    Ok((p99? / before, memory / 1_048_576.0))
}

/// The memory that each event listener costs a node, in KiB.
pub(crate) async fn listeners(directory: &Path) -> anyhow::Result<f64> {
    raise_open_file_limit()?;
    let temp = tempfile::tempdir_in(directory)?;
    let config = format!("[http]\nwaiting_per_tenant = {}\n", LISTENERS + 10);
    let cluster = Cluster::start(temp.path(), 1, &config).await?;
    let (url, http) = (cluster.url(0), reqwest::Client::new());
    let workflow = json!({"name": "w", "steps": [{"id": "a", "wait": {"signal": "go"}}]});
    let body = json!({"workflow": workflow});
    let started = http.post(format!("{url}/v1/sessions")).json(&body).send().await?;
    let started: serde_json::Value = started.json().await?;
    let id = started["id"].as_str().context("the response has no id")?;
    let events = format!("{url}/v1/sessions/{id}/events");
    api_p99(&url, Duration::from_secs(2)).await?;
    let before = memory_of(temp.path())?;
    let mut open = Vec::new();
    for _ in 0..LISTENERS / BATCH {
        let batch = (0..BATCH).map(|_| http.get(&events).header("accept", "text/event-stream").send());
        for response in join_all(batch).await {
            let response = response?;
            anyhow::ensure!(response.status().is_success(), "a listener got status {}", response.status());
            open.push(response);
        }
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let after = memory_of(temp.path())?;
    drop(open);
    #[expect(clippy::cast_precision_loss, reason = "2,000")]
    Ok((after - before) / 1024.0 / LISTENERS as f64)
}
