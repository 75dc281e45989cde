//! Load defined by a scenario: sessions in an open or closed loop, their measurements, and a verdict.

mod result;
mod scenario;
mod sessions;
mod target;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{sync::mpsc, task::JoinSet, time::Instant};

use crate::line;
use result::{Measurements, Outcome, Sample};
use scenario::Scenario;
use sessions::Sessions;
use target::Target;

/// Maximum number of concurrent sessions in an open loop. Beyond that, the rate exceeds what the nodes can do.
const OPEN_MAX: usize = 4_096;
/// Capacity of the channel for samples.
const SAMPLES_LEN: usize = 1 << 16;

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// one, three, nine, workers, payload, fan-out, long, signals, mixed, soak, or a TOML file.
    #[arg(default_value = "three")]
    scenario: String,
    /// HTTP URLs of nodes on this machine, comma-separated; by default, a new cluster is started.
    #[arg(long, value_delimiter = ',')]
    url: Vec<String>,
    /// gRPC URLs of those nodes, comma-separated, for the worker of scenarios with tasks.
    #[arg(long, value_delimiter = ',', requires = "url")]
    grpc: Vec<String>,
    /// Size of the new cluster.
    #[arg(long, default_value_t = 1, conflicts_with = "url", value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    /// Directory for the data of the new cluster, on a real file system, not one in memory.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Override the scenario: concurrent sessions, in a closed loop.
    #[arg(long, conflicts_with = "rate")]
    clients: Option<usize>,
    /// Override the scenario: sessions started per second, in an open loop.
    #[arg(long)]
    rate: Option<f64>,
    /// Override the scenario: seconds to measure.
    #[arg(long)]
    seconds: Option<u64>,
    /// Override the scenario: seconds of warm-up.
    #[arg(long)]
    warm_up_seconds: Option<u64>,
    /// Seed for the order of sessions.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Directory for the result (JSON), its chart (SVG) and the histograms (an HDR interval log).
    #[arg(long)]
    out: Option<PathBuf>,
    /// Output format.
    #[arg(long, value_enum, default_value_t = Format::Table)]
    output: Format,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    Table,
    Json,
}

/// Runs a load. Returns whether it passed.
pub(crate) async fn run(args: RunArgs) -> anyhow::Result<bool> {
    let mut scenario = Scenario::load(&args.scenario)?;
    if let Some(clients) = args.clients {
        (scenario.clients, scenario.rate) = (clients, None);
    }
    scenario.rate = args.rate.or(scenario.rate);
    scenario.seconds = args.seconds.unwrap_or(scenario.seconds);
    scenario.warm_up_seconds = args.warm_up_seconds.unwrap_or(scenario.warm_up_seconds);
    scenario.check().context("scenario with the overrides from the command line")?;
    let target = if args.url.is_empty() {
        Target::start(&args.directory, usize::from(args.nodes)).await?
    } else {
        Target::existing(&args.url, &args.grpc, &scenario)?
    };
    let sessions = Arc::new(Sessions::begin(&target.urls, &scenario).await?);
    let measurements = drive(&scenario, &sessions, args.seed).await?;
    let objectives = sessions.objectives().await?;
    let outcome = Outcome::of(&scenario, &target.about, &measurements, objectives);
    if let Some(out) = &args.out {
        outcome
            .write(&scenario, out, &measurements)
            .with_context(|| format!("write to {}", out.display()))?;
    }
    match args.output {
        Format::Table => line(outcome.table()),
        Format::Json => line(serde_json::to_string_pretty(&outcome)?),
    }
    Ok(outcome.passed)
}

/// Runs a scenario on a new node for this many seconds, without a verdict.
pub(crate) async fn exercise(scenario: &str, directory: &Path, seconds: u64) -> anyhow::Result<()> {
    let scenario = Scenario { seconds, warm_up_seconds: 0, ..Scenario::load(scenario)? };
    let target = Target::start(directory, 1).await?;
    let sessions = Arc::new(Sessions::begin(&target.urls, &scenario).await?);
    drive(&scenario, &sessions, 1).await?;
    sessions.objectives().await.map(drop)
}

/// The measured time span.
#[derive(Clone, Copy)]
struct Window {
    begin: Instant,
    end: Instant,
}

async fn drive(scenario: &Scenario, sessions: &Arc<Sessions>, seed: u64) -> anyhow::Result<Measurements> {
    let begin = Instant::now() + Duration::from_secs(scenario.warm_up_seconds);
    let window = Window { begin, end: begin + Duration::from_secs(scenario.seconds) };
    #[expect(clippy::disallowed_methods, reason = "the histogram log records its start time")]
    let at = SystemTime::now() + Duration::from_secs(scenario.warm_up_seconds);
    let (samples, mut incoming) = mpsc::channel(SAMPLES_LEN);
    let collecting = async {
        let mut measurements = Measurements::new(scenario, at)?;
        while let Some((work, sample)) = incoming.recv().await {
            measurements.record(work, sample);
        }
        anyhow::Ok(measurements)
    };
    let progress = tokio::spawn(show(window, scenario.warm_up_seconds + scenario.seconds));
    let driving = async {
        match scenario.rate {
            Some(rate) => open(scenario, sessions, window, rate, seed, samples).await,
            None => closed(scenario, sessions, window, seed, samples).await,
        }
    };
    let (measurements, driven) = tokio::join!(collecting, driving);
    progress.abort();
    driven?;
    measurements
}

type Samples = mpsc::Sender<(usize, Sample)>;

/// Runs a session and sends its sample, unless it ended during the warm-up. A session that was due in the window
/// but ends after it still counts, with its duration or failure.
async fn run_one(sessions: &Sessions, work: usize, due: Instant, window: Window, samples: &Samples) {
    let result = sessions.run(work).await;
    let ended = Instant::now();
    if ended >= window.begin {
        let sample = Sample {
            at: ended - window.begin,
            took: ended - due,
            failed: result.err().map(|error| format!("{error:#}")),
        };
        // The receiver outlives all senders.
        let _ = samples.send((work, sample)).await;
    }
}

async fn closed(
    scenario: &Scenario,
    sessions: &Arc<Sessions>,
    window: Window,
    seed: u64,
    samples: Samples,
) -> anyhow::Result<()> {
    let mut tasks = JoinSet::new();
    for client in 0..scenario.clients as u64 {
        let (sessions, samples, mut mix) =
            (Arc::clone(sessions), samples.clone(), Mix::new(scenario, seed ^ client));
        tasks.spawn(async move {
            while Instant::now() < window.end {
                run_one(&sessions, mix.next(), Instant::now(), window, &samples).await;
            }
        });
    }
    drop(samples);
    while let Some(ended) = tasks.join_next().await {
        ended?;
    }
    Ok(())
}

/// Starts sessions on schedule. Durations count from the time when a session was due, so a stall affects every
/// session due during it.
async fn open(
    scenario: &Scenario,
    sessions: &Arc<Sessions>,
    window: Window,
    rate: f64,
    seed: u64,
    samples: Samples,
) -> anyhow::Result<()> {
    let (mut mix, mut tasks) = (Mix::new(scenario, seed), JoinSet::new());
    let started_at = Instant::now();
    for number in 0u32.. {
        let due = started_at + Duration::from_secs_f64(f64::from(number) / rate);
        if due >= window.end {
            break;
        }
        tokio::time::sleep_until(due).await;
        while let Some(ended) = tasks.try_join_next() {
            ended?;
        }
        anyhow::ensure!(
            tasks.len() < OPEN_MAX,
            "{OPEN_MAX} sessions in flight after {:.0} s: the nodes cannot sustain {rate} per second",
            started_at.elapsed().as_secs_f64()
        );
        let (sessions, samples, work) = (Arc::clone(sessions), samples.clone(), mix.next());
        tasks.spawn(async move { run_one(&sessions, work, due, window, &samples).await });
    }
    drop(samples);
    while let Some(ended) = tasks.join_next().await {
        ended?;
    }
    Ok(())
}

/// Draws kinds of work according to their shares.
struct Mix {
    random: StdRng,
    shares: Vec<u32>,
}

impl Mix {
    fn new(scenario: &Scenario, seed: u64) -> Self {
        let shares = scenario.work.iter().map(|work| work.share).collect();
        Self { random: StdRng::seed_from_u64(seed), shares }
    }

    fn next(&mut self) -> usize {
        let mut left = self.random.random_range(0..self.shares.iter().sum());
        for (work, share) in self.shares.iter().enumerate() {
            match left.checked_sub(*share) {
                Some(rest) => left = rest,
                None => return work,
            }
        }
        0
    }
}

/// Shows the progress of the load on a terminal.
async fn show(window: Window, seconds: u64) {
    let bar = ProgressBar::new(seconds);
    if let Ok(style) = ProgressStyle::with_template("{msg} {wide_bar} {pos}/{len} s") {
        bar.set_style(style);
    }
    loop {
        let now = Instant::now();
        bar.set_message(if now < window.begin { "warming up" } else { "measuring" });
        let left = window.end.saturating_duration_since(now).as_secs();
        bar.set_position(seconds.saturating_sub(left));
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_mixed_according_to_its_shares() {
        let scenario = Scenario::load("payload").unwrap_or_else(|error| panic!("{error:#}"));
        let mut mix = Mix::new(&scenario, 1);
        let mut counts = [0u32; 3];
        for _ in 0..13_000 {
            counts[mix.next()] += 1;
        }
        for (count, expected) in counts.into_iter().zip([8_000, 4_000, 1_000]) {
            assert!(count.abs_diff(expected) < 300, "{counts:?}");
        }
    }
}
