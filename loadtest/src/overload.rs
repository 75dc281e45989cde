//! A node with default settings under too much load: what it still completes, and how much memory it takes.

use std::{
    cell::RefCell,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use clap::{Args, value_parser};
use ids::Timestamp;
use reqwest::{Client, StatusCode};
use serde_json::{Value, json};
use testkit::{Cgroup, Cluster, Heavy, HeavyLoads, SendAdmitted as _, WithLogs as _, ended_sessions_of};

use crate::{
    bench, drive, line,
    report::{Bench, Report, Target},
};

const WORKFLOW: &str = "timed";
/// With this many expressions, a session costs the node far more than its start costs the load, which shares the cores.
const STEPS: usize = 60;
/// The time limit of a session. Without admission, nearly all of them exceed it.
const DURATION: &str = "3s";
const CLIENTS: usize = 64;
const BATCHES_PER_SECOND: f64 = 50.0;
/// Sessions that end within this time after the first one are not counted.
const WARM_UP_SECONDS: u32 = 4;
const FACTORS: [f64; 2] = [3.0, 10.0];
const SHARE_MIN: f64 = 0.9;
const CAP_MIB: u32 = 1_024;
/// For how long the vendor and the site hold back their answers to a heavy load.
const HOLD: Duration = Duration::from_secs(8);
/// Timeout of a request, of all starts of a load, and of the ends of its sessions.
const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, Args)]
pub(crate) struct OverloadArgs {
    /// Directory for data, on a real file system, not one in memory.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Seconds for which each rate is measured, after a warm-up.
    #[arg(long, default_value_t = 15, value_parser = value_parser!(u32).range(1..=3_600))]
    seconds: u32,
    /// Run only benchmarks whose name contains this, such as `completions` or `memory`.
    #[arg(long, default_value = "")]
    only: String,
}

/// Returns whether all targets are met.
pub(crate) async fn run(OverloadArgs { directory, seconds, only }: OverloadArgs) -> anyhow::Result<bool> {
    line(format!("{} build; a new node with default settings for each load\n", bench::build()));
    let mut report = Report::new(std::io::stdout(), &only);
    let names = FACTORS.map(|factor| format!("completions at {factor} times capacity"));
    let shares =
        names.each_ref().map(|name| Bench::new(name, "of those at capacity", Target::AtLeast(SHARE_MIN)));
    let base = Bench::new("completions at capacity", "sessions/s", Target::Reference);
    if report.selects(&[base, shares[0], shares[1]]) {
        let capacity = Box::pin(capacity(&directory, seconds)).await?;
        report.add(Bench::new("capacity", "sessions/s", Target::Reference), [capacity]);
        let at_capacity = Box::pin(completions(&directory, capacity, seconds)).await?;
        ensure!(at_capacity > 0.0, "no session has completed at capacity");
        report.add(base, [at_capacity]);
        for (factor, share) in FACTORS.into_iter().zip(shares) {
            let completed = Box::pin(completions(&directory, factor * capacity, seconds)).await?;
            report.add(share, [completed / at_capacity]);
        }
    }
    for load in Heavy::ALL {
        let names = ["peak", "processes killed"].map(|figure| format!("memory, {load:?}: {figure}"));
        let peak = Bench::new(&names[0], "MiB", Target::AtMost(CAP_MIB.into()));
        let kills = Bench::new(&names[1], "under a cap of 1 GiB", Target::AtMost(0.0));
        if report.selects(&[peak, kills]) {
            let measured = Box::pin(memory(&directory, load)).await.with_context(|| format!("{load:?}"))?;
            report.add(peak, [measured.peak_mib.into()]);
            report.add(kills, [measured.kills.into()]);
        }
    }
    report.finish()
}

/// A new node that has the workflow.
struct Node {
    http: Client,
    url: String,
    _cluster: Cluster,
    _temp: tempfile::TempDir,
}

impl Node {
    async fn start(directory: &Path) -> anyhow::Result<Self> {
        let temp = tempfile::tempdir_in(directory)?;
        let cluster = Box::pin(Cluster::start(temp.path(), 1, "[node]\nshards = 0\n")).await?;
        let (http, url) = (Client::builder().timeout(TIMEOUT).build()?, cluster.url(0));
        let step = |number| json!({"id": format!("s{number}"), "value": format!("input + {number}")});
        let steps: Vec<Value> = (0..STEPS).map(step).collect();
        let workflow = json!({"name": WORKFLOW, "limits": {"duration": DURATION}, "steps": steps});
        http.post(format!("{url}/v1/workflows")).json(&workflow).send().await?.error_for_status()?;
        Ok(Self { http, url, _cluster: cluster, _temp: temp })
    }

    /// The sessions per second that have completed in this many seconds after the warm-up.
    async fn completed(&self, seconds: u32) -> anyhow::Result<f64> {
        let sessions = ended_sessions_of(&self.http, &self.url, WORKFLOW, TIMEOUT).await?;
        completions_per_second(&sessions.into_values().collect::<Vec<_>>(), seconds)
    }
}

fn completions_per_second(sessions: &[Value], seconds: u32) -> anyhow::Result<f64> {
    let end = |session: &Value| session["ended_at"].as_str().and_then(Timestamp::parse);
    let first = sessions.iter().filter_map(end).min().context("no session has ended")?;
    let from = first.plus_millis(1_000 * u64::from(WARM_UP_SECONDS));
    let window = from..from.plus_millis(1_000 * u64::from(seconds));
    let completed = sessions.iter().filter(|session| session["status"] == "completed");
    let count = completed.filter_map(end).filter(|end| window.contains(end)).count();
    Ok(f64::from(u32::try_from(count)?) / f64::from(seconds))
}

/// For how long a load runs. The first session needs up to a second more to end.
fn load_seconds(seconds: u32) -> u64 {
    (WARM_UP_SECONDS + seconds + 1).into()
}

/// The sessions per second that a node completes for clients that wait for each.
async fn capacity(directory: &Path, seconds: u32) -> anyhow::Result<f64> {
    let node = Node::start(directory).await?;
    let (http, url) = (node.http.clone(), format!("{}/v1/sessions?wait_ms=20000", node.url));
    let call = move |_, _| {
        let sent = http.post(&url).json(&json!({"workflow": WORKFLOW, "input": 1})).send_admitted();
        async move {
            sent.await?.error_for_status()?.bytes().await?;
            anyhow::Ok(())
        }
    };
    drive::closed(CLIENTS, load_seconds(seconds), call).await?;
    let capacity = node.completed(seconds).await?;
    ensure!(capacity > 0.0, "no session has completed within its limit of {DURATION}");
    Ok(capacity)
}

/// The sessions per second that a node completes while it is offered this many. A refused start is not repeated.
async fn completions(directory: &Path, offered: f64, seconds: u32) -> anyhow::Result<f64> {
    let node = Node::start(directory).await?;
    let (http, url) = (node.http.clone(), format!("{}/v1/sessions/batch", node.url));
    // Batches keep the cost of the load low. Their size is whole, so their rate makes up the difference.
    #[expect(clippy::cast_possible_truncation, reason = "a small whole number")]
    let size = (offered / BATCHES_PER_SECOND).ceil() as u16;
    let body = json!({"sessions": vec![json!({"workflow": WORKFLOW, "input": 1}); size.into()]}).to_string();
    let call = move |_| {
        let sent = http.post(&url).header("content-type", "application/json").body(body.clone()).send();
        async move {
            let response = sent.await?;
            let (status, text) = (response.status(), response.text().await?);
            ensure!(status.is_success() || status == StatusCode::TOO_MANY_REQUESTS, "{status}: {text}");
            anyhow::Ok(())
        }
    };
    drive::open(offered / f64::from(size), call, drive::idle(load_seconds(seconds))).await?;
    node.completed(seconds).await
}

struct Memory {
    peak_mib: u32,
    kills: u32,
}

/// Runs a heavy load to its end, or to that of the node. It must not save memory by failing sessions.
async fn memory(directory: &Path, load: Heavy) -> anyhow::Result<Memory> {
    let (temp, loads) = (tempfile::tempdir_in(directory)?, HeavyLoads::start().await?);
    let groups: Arc<[Cgroup]> = Arc::new([Cgroup::with_memory(CAP_MIB)?]);
    let cluster = Cluster::start_on(Box::new(Arc::clone(&groups)), temp.path(), 1, &loads.config()).await?;
    let (http, url, accepted) =
        (Client::builder().timeout(TIMEOUT).build()?, cluster.url(0), RefCell::default());
    let complete = async {
        tokio::time::timeout(TIMEOUT, loads.run(load, (&http, &url), HOLD, &accepted)).await??;
        let sessions = ended_sessions_of(&http, &url, Heavy::WORKFLOW, TIMEOUT).await?;
        ensure!(!sessions.is_empty(), "the load has started no session");
        let other = sessions.values().find(|session| session["status"] != "completed");
        ensure!(other.is_none(), "a session has not completed: {}", json!(other));
        anyhow::Ok(())
    };
    let is_killed = async || groups[0].kills().is_ok_and(|kills| kills > 0).then_some(());
    let either = async {
        tokio::select! {
            completed = complete => completed,
            killed = testkit::wait_until("the end of the load", 2 * TIMEOUT, is_killed) => killed,
        }
    };
    let (ended, peak_mib) = Cgroup::peak_mib(&groups, Box::pin(either)).await;
    let kills = groups[0].kills()?;
    if kills == 0 {
        ended.with_logs(|| cluster.log_tails())?;
    }
    Ok(Memory { peak_mib, kills })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_completions_within_the_window_count() {
        let ends = [("failed", 0), ("completed", 3), ("completed", 4), ("failed", 5), ("completed", 6)];
        let sessions = ends.map(|(status, second)| {
            json!({"status": status, "ended_at": Timestamp(0).plus_millis(1_000 * second).to_string()})
        });
        assert_eq!(completions_per_second(&sessions, 2).unwrap().to_string(), "0.5");
    }
}
