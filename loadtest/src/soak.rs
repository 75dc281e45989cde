//! Long-running benchmarks: sustained full load, a new node that copies a gibibyte, and backup and recovery.

use std::{collections::BTreeMap, fmt, path::Path, sync::Arc, time::Duration};

use anyhow::{Context as _, bail};
use serde_json::{Value, json};
use testkit::{Cluster, SendAdmitted as _};
use tokio::{task::JoinSet, time::Instant};

use crate::{
    cluster::{BenchCluster, CONFIG, Call},
    cpu,
    drive::{self, LoadStats},
    line,
    ratio::Ratio,
};

const CLIENTS: usize = 256;

/// The highest term of each shard. Terms only grow through elections and leadership transfers.
type Terms = BTreeMap<String, u64>;

async fn terms(cluster: &Cluster) -> anyhow::Result<Terms> {
    let mut terms = Terms::new();
    for number in cluster.members() {
        let status = cluster.status(number).await?;
        for (shard, replica) in status["shards"].as_object().into_iter().flatten() {
            let term = terms.entry(shard.clone()).or_default();
            *term = (*term).max(replica["term"].as_u64().unwrap_or_default());
        }
    }
    Ok(terms)
}

/// The result of sustained full load.
pub(crate) struct SoakResult {
    /// Number of elections, though all nodes were healthy.
    pub(crate) elections: u64,
    /// The rate afterwards relative to that of a new cluster.
    pub(crate) rate_ratio: f64,
}

/// Throughput under full load, and the processor time that it takes.
///
/// The load generator does the same work for every step, however old the nodes are. So it serves as a control: a slower
/// machine raises both times per step, and a slower node only its own.
struct Sample {
    steps_per_second: f64,
    /// Cores that the nodes keep busy.
    node_cores: f64,
    /// The part of `node_cores` that compacts their databases.
    compaction_cores: f64,
    /// Cores that the load generator keeps busy.
    generator_cores: f64,
}

impl Sample {
    /// Runs full load for a minute.
    async fn measure(loaded: &Arc<BenchCluster>) -> anyhow::Result<Self> {
        let generator = std::process::id();
        let (began, generator_before) = (Instant::now(), cpu::process_seconds(generator)?);
        let (nodes_before, compaction_before) = (loaded.cpu_seconds()?, loaded.compaction_seconds()?);
        let steps_per_second = 3.0 * loaded.sessions(CLIENTS, 60).await?.per_second;
        let seconds = began.elapsed().as_secs_f64();
        Ok(Self {
            steps_per_second,
            node_cores: (loaded.cpu_seconds()? - nodes_before) / seconds,
            compaction_cores: (loaded.compaction_seconds()? - compaction_before) / seconds,
            generator_cores: (cpu::process_seconds(generator)? - generator_before) / seconds,
        })
    }

    fn average(samples: &[Self]) -> Self {
        let average = |of: fn(&Self) -> f64| samples.iter().map(of).sum::<f64>() / samples.len() as f64;
        Self {
            steps_per_second: average(|sample| sample.steps_per_second),
            node_cores: average(|sample| sample.node_cores),
            compaction_cores: average(|sample| sample.compaction_cores),
            generator_cores: average(|sample| sample.generator_cores),
        }
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rate = self.steps_per_second;
        let [nodes, compaction, generator] =
            [self.node_cores, self.compaction_cores, self.generator_cores].map(|cores| cores * 1e6 / rate);
        write!(f, "{rate:.0} steps/s; CPU µs a step: nodes {nodes:.1}, load generator {generator:.1}, ")?;
        write!(
            f,
            "ratio {:.2} ({:.2} without compaction)",
            nodes / generator,
            (nodes - compaction) / generator
        )
    }
}

/// Puts full load on healthy nodes for at least two minutes, then compares them with new ones.
pub(crate) async fn full_load(
    directory: &Path,
    nodes: usize,
    minutes: u64,
    retention: &str,
) -> anyhow::Result<SoakResult> {
    let mut loaded = Arc::new(BenchCluster::start(directory, nodes).await?);
    loaded.set_retention(retention).await?;
    // Wait for the initial leadership transfers, which are not elections under load.
    loaded.cluster.until_balanced().await?;
    let before = terms(&loaded.cluster).await?;
    let mut samples = Vec::new();
    for minute in 1..=minutes {
        let sample = Sample::measure(&loaded).await?;
        let now = terms(&loaded.cluster).await?;
        let changes =
            if now == before { String::new() } else { format!("; terms {now:?}, before {before:?}") };
        line(format!("minute {minute}: {sample}{changes}"));
        samples.push(sample);
    }
    let after = terms(&loaded.cluster).await?;
    let elections = before.iter().map(|(shard, term)| after[shard].abs_diff(*term)).sum();
    let rates: Vec<f64> = samples.iter().map(|sample| sample.steps_per_second).collect();
    let (second, last) = (rates[1], rates[rates.len() - 1]);
    let steps = 60.0 * rates.iter().sum::<f64>();
    if !verify(&loaded.cluster).await? {
        bail!("replicas differ");
    }
    line(format!(
        "full load on {nodes} nodes: {minutes} min, {CLIENTS} clients, {:.1} million steps, elections {elections}, \
         replicas identical; {second:.0} steps/s in the second minute and {last:.0} in the last",
        steps / 1e6
    ));
    for (when, window) in ["from the second on", "at the end"].into_iter().zip(ends(&samples)) {
        line(format!("{} min {when}: {}", window.len(), Sample::average(window)));
    }
    let rate_ratio = against_new(&mut loaded, directory, nodes, retention).await?;
    Ok(SoakResult { elections, rate_ratio })
}

/// The first and the last sixth of a run, without its first minute.
fn ends<T>(minutes: &[T]) -> [&[T]; 2] {
    let minutes = &minutes[1..];
    let window = minutes.len().div_ceil(6);
    [&minutes[..window], &minutes[minutes.len() - window..]]
}

/// Measures a cluster and a new one in turns. Returns the mean ratio of their rates.
///
/// The rates of two minutes that lie an hour apart cannot be compared on a machine whose speed varies.
async fn against_new(
    loaded: &mut Arc<BenchCluster>,
    directory: &Path,
    nodes: usize,
    retention: &str,
) -> anyhow::Result<f64> {
    set_paused(loaded, true)?;
    let mut new = Arc::new(BenchCluster::start(directory, nodes).await?);
    new.set_retention(retention).await?;
    new.sessions(CLIENTS, 60).await?;
    set_paused(&mut new, true)?;
    // Many short turns cancel out more of the variation. But several nodes elect leaders after every pause and compact
    // meanwhile, which short turns would leave uncounted.
    let (pairs, sessions) = if nodes == 1 { (60, 20_000) } else { (6, 100_000) };
    let (mut old_turns, mut new_turns) = (Vec::new(), Vec::new());
    for pair in 0..pairs {
        for is_new in [pair % 2 == 0, pair % 2 == 1] {
            let (cluster, turns) =
                if is_new { (&mut new, &mut new_turns) } else { (&mut *loaded, &mut old_turns) };
            // A paused node does nothing in the background, such as compacting, at the expense of the other cluster.
            set_paused(cluster, false)?;
            cluster.cluster.until_balanced().await?;
            turns.push(cluster.turn(CLIENTS, sessions, Call::Complete("tasks")).await?);
            set_paused(cluster, true)?;
        }
    }
    let ratio = Ratio::speedup(&old_turns, &new_turns);
    line(format!(
        "their rate relative to that of new nodes: {ratio} ({pairs} turns of {sessions} sessions each)"
    ));
    Ok(ratio.mean)
}

fn set_paused(loaded: &mut Arc<BenchCluster>, paused: bool) -> anyhow::Result<()> {
    let cluster = &mut Arc::get_mut(loaded).context("the load is still running")?.cluster;
    for number in cluster.members() {
        if paused { cluster.pause(number)? } else { cluster.resume(number)? }
    }
    Ok(())
}

async fn verify(cluster: &Cluster) -> anyhow::Result<bool> {
    let url = format!("{}/v1/cluster/verify", cluster.url(0));
    let response = reqwest::Client::new().post(url).json(&json!({"scrub": false})).send().await?;
    let result: Value = response.error_for_status()?.json().await?;
    Ok(result["equal"] == true)
}

/// Input size per session, in bytes. Inline values may have up to 256 KiB.
const INPUT_BYTES: usize = 200 << 10;
/// Duration of the baseline measurement.
const QUIET_SECONDS: u64 = 20;
/// How long the nodes must compact nothing before the baseline, and the timeout for that.
const IDLE_SECONDS: u64 = 5;
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Number of full backups, one after the other. A single one is too short to tell its effect on the p99 from
/// occasional slowness of the disk.
const BACKUPS: u32 = 5;
/// Writes per second: normal load, which does not saturate the machine.
const RATE: f64 = 200.0;
/// Timeout of a request that starts a session.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The p99 of writes in milliseconds: before, and while a new node copies this many MiB.
pub(crate) async fn intake(directory: &Path, mib: usize) -> anyhow::Result<(f64, f64)> {
    // The fourth node gets every shard.
    let config = format!("{CONFIG}replicas = 4\n");
    let mut loaded = BenchCluster::start_with(Box::new(testkit::Loopback), directory, 3, &config).await?;
    let (http, urls) = (reqwest::Client::new(), Arc::<[String]>::from(loaded.cluster.urls()));
    fill(&http, &urls, (mib << 20) / INPUT_BYTES).await?;
    let quiet = baseline(&loaded, &http, &urls).await?;
    let join = async {
        loaded.cluster.add().await?;
        loaded.cluster.until_healthy().await?;
        Ok(())
    };
    let (busy, took) = write_during(&http, &urls, join).await?;
    let [before, during] = [&quiet, &busy].map(|writes| writes.percentile_ms(99.0));
    line(format!(
        "a new node received {mib} MiB in {:.1} s; p99 of writes at {RATE}/s: {before:.2} ms before \
         ({} writes), {during:.2} ms during the transfer ({} writes)",
        took.as_secs_f64(),
        quiet.latencies.len(),
        busy.latencies.len()
    ));
    Ok((before, during))
}

/// The cost of a backup and of restoring it.
pub(crate) struct BackupCost {
    pub(crate) p99_before_ms: f64,
    pub(crate) p99_during_ms: f64,
    pub(crate) restore_s: f64,
    /// Seconds from the start of the recovery to the first commit, after two of three nodes are lost.
    pub(crate) recover_s: f64,
}

/// Backs up three nodes with this many sessions under writes and loses them. Then restores the backup, and
/// recovers another cluster from the data of one lost node.
pub(crate) async fn backup(directory: &Path, sessions: u64) -> anyhow::Result<BackupCost> {
    let loaded = Arc::new(BenchCluster::start(directory, 3).await?);
    let filling = Instant::now();
    loaded.fill(CLIENTS, sessions).await?;
    line(format!("{sessions} sessions in {:.0} s", filling.elapsed().as_secs_f64()));
    let (http, urls) = (reqwest::Client::new(), Arc::<[String]>::from(loaded.cluster.urls()));
    let temp = tempfile::tempdir_in(directory)?;
    let store = temp.path().join("store").display().to_string();
    let quiet = baseline(&loaded, &http, &urls).await?;
    let back_up = async |to: &str| run(&["backup", "create", "--to", to, "--url", &urls[0]]).await;
    let full_backups = async {
        // Each goes to a new store, so that everything is copied.
        for number in 1..BACKUPS {
            back_up(&format!("{store}-{number}")).await?;
        }
        back_up(&store).await
    };
    let (busy, took) = write_during(&http, &urls, full_backups).await?;
    let [p99_before_ms, p99_during_ms] = [&quiet, &busy].map(|writes| writes.percentile_ms(99.0));
    let (first, counted) = (took / BACKUPS, busy.latencies.len());
    let began = Instant::now();
    back_up(&store).await?;
    let second = began.elapsed();
    let lost = Arc::into_inner(loaded).context("the load is still running")?.kill();
    let data = temp.path().join("new/node-0/data");
    let began = Instant::now();
    run(&["backup", "restore", "--from", &store, "--data-dir", &data.display().to_string()]).await?;
    let restored = began.elapsed();
    let cluster = Cluster::start(&temp.path().join("new"), 1, CONFIG).await?;
    start(&http, &cluster.url(0), &json!(0)).await?;
    let restore_s = began.elapsed().as_secs_f64();
    drop(cluster);
    let survivor = temp.path().join("left/node-0");
    std::fs::create_dir_all(&survivor)?;
    std::fs::rename(lost.path().join("node-0/data"), survivor.join("data"))?;
    let began = Instant::now();
    let data = survivor.join("data").display().to_string();
    run(&["cluster", "recover", "--i-accept-loss", "--data-dir", &data]).await?;
    let cluster = Cluster::start(&temp.path().join("left"), 1, CONFIG).await?;
    start(&http, &cluster.url(0), &json!(0)).await?;
    let recover_s = began.elapsed().as_secs_f64();
    line(format!(
        "backup of {sessions} sessions in {:.1} s (mean of {BACKUPS}), an incremental one in {:.1} s; \
         p99 of writes at {RATE}/s: {p99_before_ms:.2} ms before, {p99_during_ms:.2} ms during the backups \
         ({counted} writes); restored in {:.1} s, first commit after {restore_s:.1} s; recovered from one of \
         three nodes, first commit after {recover_s:.1} s",
        first.as_secs_f64(),
        second.as_secs_f64(),
        restored.as_secs_f64()
    ));
    Ok(BackupCost { p99_before_ms, p99_during_ms, restore_s, recover_s })
}

async fn run(arguments: &[&str]) -> anyhow::Result<()> {
    let output = tokio::process::Command::new(testkit::binary()?).args(arguments).output().await?;
    if !output.status.success() {
        bail!("{}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

/// Writes at a fixed rate while the nodes do nothing else.
async fn baseline(
    loaded: &BenchCluster,
    http: &reqwest::Client,
    urls: &Arc<[String]>,
) -> anyhow::Result<LoadStats> {
    // Compactions of the data that was just written would raise the baseline, and so the target.
    let waited = until_idle(|| loaded.compaction_seconds()).await.context("wait for compactions to end")?;
    line(format!("compactions ended after {} s", waited.as_secs()));
    Ok(write_during(http, urls, drive::idle(QUIET_SECONDS)).await?.0)
}

/// Waits until a count of processor seconds stops growing. Returns for how long it kept growing.
async fn until_idle(used: impl Fn() -> anyhow::Result<f64>) -> anyhow::Result<Duration> {
    let began = Instant::now();
    while began.elapsed() < IDLE_TIMEOUT {
        let (waited, before) = (began.elapsed(), used()?);
        drive::idle(IDLE_SECONDS).await?;
        if used()? <= before {
            return Ok(waited);
        }
    }
    bail!("still busy after {IDLE_TIMEOUT:?}")
}

/// Writes at a fixed rate while `work` runs. Also returns how long that took.
async fn write_during(
    http: &reqwest::Client,
    urls: &Arc<[String]>,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<(LoadStats, Duration)> {
    let (http, urls) = (http.clone(), Arc::clone(urls));
    let write = move |number: usize| {
        let (http, url) = (http.clone(), urls[number % urls.len()].clone());
        async move { start(&http, &url, &json!(number)).await.with_context(|| format!("write {number}")) }
    };
    let began = Instant::now();
    drive::open(RATE, write, async { work.await.map(|()| began.elapsed()) }).await
}

async fn fill(http: &reqwest::Client, urls: &Arc<[String]>, sessions: usize) -> anyhow::Result<()> {
    let mut tasks = JoinSet::new();
    for part in 0..8 {
        let (http, urls) = (http.clone(), Arc::clone(urls));
        tasks.spawn(async move {
            for number in (part..sessions).step_by(8) {
                // Random text, because it hardly compresses.
                let text: String =
                    (0..INPUT_BYTES).map(|_| char::from(rand::random_range(b'0'..=b'z'))).collect();
                let text = text.replace('\\', "/");
                start(&http, &urls[number % urls.len()], &json!(text)).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(())
}

async fn start(http: &reqwest::Client, url: &str, input: &Value) -> anyhow::Result<()> {
    let body = json!({"workflow": "one", "input": input});
    let response =
        http.post(format!("{url}/v1/sessions")).timeout(START_TIMEOUT).json(&body).send_admitted().await?;
    let status = response.status();
    if !status.is_success() {
        bail!("cannot start a session: {status}: {}", response.text().await.unwrap_or_default());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_of_a_run_leave_out_its_first_minute() {
        let hour: Vec<u32> = (0..60).collect();
        assert_eq!(ends(&hour), [&hour[1..11], &hour[50..]]);
        assert_eq!(ends(&[9, 1, 3]), [[1], [3]]);
        assert_eq!(ends(&[9, 1]), [[1], [1]]);
    }

    #[tokio::test(start_paused = true)]
    async fn baseline_waits_until_the_nodes_are_idle() {
        let busy_for = |seconds: f64| {
            let began = Instant::now();
            until_idle(move || Ok(began.elapsed().as_secs_f64().min(seconds)))
        };
        assert_eq!(busy_for(0.0).await.unwrap().as_secs(), 0);
        assert_eq!(busy_for(12.0).await.unwrap().as_secs(), 15);
        assert_eq!(busy_for(f64::INFINITY).await.unwrap_err().to_string(), "still busy after 600s");
    }

    #[test]
    fn average_times_weigh_steps_not_minutes() {
        let minute = |steps_per_second| Sample {
            steps_per_second,
            node_cores: 1.0,
            compaction_cores: 0.125,
            generator_cores: 0.25,
        };
        assert_eq!(
            Sample::average(&[minute(10_000.0), minute(30_000.0)]).to_string(),
            "20000 steps/s; CPU µs a step: nodes 50.0, load generator 12.5, ratio 4.00 (3.50 without compaction)"
        );
    }
}
