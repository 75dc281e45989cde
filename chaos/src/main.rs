//! `chaos`: scenarios against real nodes on this machine. Exits with 1 if a run finds a violation.

use std::{io::Write as _, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::Context as _;
use chaos::{
    Shape, Transport, UNSUPPORTED, backlog,
    cluster::{self, Fault, figures, pressure, scale},
    crash, drill, link, majority, moves,
    mutants::{self, MutantResult},
    packets_per_second, poison,
    report::Report,
    scenario::Scenario,
    sizes,
    suite::{Suite, seeds},
    vendor, world,
};
use clap::{Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

#[derive(Debug, Parser)]
#[command(name = "chaos", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Kills a node at random moments under load.
    Crash {
        /// Seed for the timing of the kills.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Number of kills.
        #[arg(long, default_value_t = 20)]
        kills: u32,
    },
    /// Runs a scenario once, with a verdict, a report and a chart.
    Run {
        /// all, nodes, network, disks, clocks, certificates, upgrade, regions, geo, or a TOML file; or poison, a step
        /// that crashes every node that evaluates it (requires a debug build).
        scenario: String,
        /// Seed for the faults and their timing.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Size of the cluster; with regions, of each one that holds the first region's sessions.
        #[arg(long, value_parser = size, default_value = "3")]
        nodes: usize,
        /// Minimum seconds of fault injection. Every kind is injected at least once. From 120 s on, faults
        /// continue until 10,000 operations are reached, for at most twice the time.
        #[arg(long, default_value_t = 120)]
        seconds: u64,
        /// Directory for the report and its chart.
        #[arg(long)]
        out: Option<PathBuf>,
        /// Program of another release, which one region runs at times. `deploy/dev/previous.sh` builds one.
        #[arg(long, value_name = "FILE")]
        other_release: Option<PathBuf>,
    },
    /// Runs a scenario with many seeds and cluster sizes, with a summary page.
    Suite {
        /// all, nodes, network, disks, clocks, certificates, redis, upgrade, regions, geo, or a TOML file.
        #[arg(default_value = "all")]
        scenario: String,
        /// The same as an option.
        #[arg(long = "scenario", value_name = "SCENARIO", conflicts_with = "scenario")]
        named: Option<String>,
        /// Range of seeds: first..last.
        #[arg(long, value_parser = seeds, default_value = "1..20")]
        seeds: (u64, u64),
        /// Cluster sizes, comma-separated; by default 3 and 5 or, with regions, 3.
        #[arg(long, value_parser = size, value_delimiter = ',')]
        nodes: Vec<usize>,
        /// Minimum seconds of fault injection per run, as for `run`.
        #[arg(long, default_value_t = 120)]
        seconds: u64,
        /// Directory for the reports.
        #[arg(long, default_value = "chaos-reports")]
        out: PathBuf,
        /// Skip runs that have already passed.
        #[arg(long)]
        resume: bool,
        /// Program of another release, which one region runs at times. `deploy/dev/previous.sh` builds one.
        #[arg(long, value_name = "FILE")]
        other_release: Option<PathBuf>,
    },
    /// Runs a world with default settings through losses of regions, links, disks and power, or through an upgrade.
    World(world::Suite),
    /// Recomputes counts, cost, percentiles and downtime after each kind of fault, and compares them with all reports.
    Figures(figures::Options),
    /// Grows a cluster from 3 to 12 nodes and back under load, with kills during moves, a lost zone and a restore.
    Scale(scale::Options),
    /// Overloads nodes with default settings and 1 GiB of memory, denies them files, and fills their disks. Needs root.
    Pressure(pressure::Options),
    /// Takes a large PDF and many turns through leader kills, a takeover, a backup, an export and their removal.
    Sizes(sizes::Options),
    /// Runs a session with a long history, exports it, and compares its import event by event.
    Events(sizes::events::Options),
    /// Puts load on an existing cluster or world and checks what its clients see. Injects no faults: that is up to you.
    Check {
        /// URLs of the nodes, or of routers, comma-separated.
        #[arg(long, value_delimiter = ',', required = true)]
        endpoints: Vec<String>,
        /// A token with `admin = true`, if the cluster uses tokens.
        #[arg(long, env = "ORCHESTRA_TOKEN", hide_env_values = true)]
        token: Option<String>,
        /// Seed for the clients' operations.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Duration of the load, in seconds.
        #[arg(long, default_value_t = 60)]
        seconds: u64,
        /// File with CA certificates (PEM) to trust in addition to the system's.
        #[arg(long)]
        ca: Option<PathBuf>,
        /// Directory for the report and its chart.
        #[arg(long)]
        out: Option<PathBuf>,
    },
    /// Checks that builds with a deliberate bug are caught, and that the correct build passes the same run.
    ///
    /// Only a symptom of the bug counts, such as a lost write. After any other failure, the next seed is tried.
    Mutants {
        /// The build with the feature `mutants`; by default `orchestra-mutants` next to this program.
        #[arg(long)]
        program: Option<PathBuf>,
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Maximum number of seeds per mutant.
        #[arg(long, default_value_t = 5)]
        tries: u64,
        /// Run only mutants whose name contains this.
        #[arg(long, default_value = "")]
        only: String,
    },
    /// Injects a number of faults of chosen kinds into a cluster under load.
    Cluster {
        /// Seed for the faults and their timing.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Size of the cluster.
        #[arg(long, value_parser = size, default_value = "3")]
        nodes: usize,
        /// Number of faults, one after another.
        #[arg(long, default_value_t = 12)]
        faults: usize,
        /// Kinds of faults, comma-separated; by default those of the scenario `nodes`, and a full disk.
        #[arg(long, value_enum, value_delimiter = ',')]
        kinds: Vec<Fault>,
        /// Number of regions, for the kinds that need several.
        #[arg(long, value_parser = clap::value_parser!(u8).range(2..=3))]
        regions: Option<u8>,
    },
    /// Destroys a whole cluster between two backups, restores it with another size, and measures RTO and RPO.
    Drill {
        /// Seed for the timing of the backups and the loss.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Sessions before the first backup.
        #[arg(long, default_value_t = 2_000)]
        sessions: usize,
        /// Backups before the loss.
        #[arg(long, default_value_t = 3)]
        backups: usize,
        /// Size of the lost cluster.
        #[arg(long, default_value_t = 3)]
        nodes: usize,
        /// Size of the restored cluster.
        #[arg(long, default_value_t = 5)]
        nodes_after: usize,
    },
    /// Destroys the majority of a cluster under load, recovers a new cluster from the survivors, and checks
    /// that it has every session that a survivor returned to clients.
    Majority {
        /// Range of seeds, one run each: first..last.
        #[arg(long, value_parser = seeds, default_value = "1..1")]
        seeds: (u64, u64),
        /// Cluster sizes, comma-separated.
        #[arg(long, value_parser = size, value_delimiter = ',', default_value = "3")]
        nodes: Vec<usize>,
        /// Sessions before the loss.
        #[arg(long, default_value_t = 1_000)]
        sessions: usize,
    },
    /// Measures the throughput of the switch behind the network faults. On one core: `taskset -c 0 chaos switch`.
    Switch {
        /// Duration of the measurement, in seconds.
        #[arg(long, default_value_t = 5)]
        seconds: u64,
    },
    /// Measures how a standby follows its owner over an emulated link between two regions.
    Link {
        /// How the clusters connect, comma-separated.
        #[arg(long, value_enum, value_delimiter = ',', default_value = "tcp,quic,quic-cubic")]
        transports: Vec<Transport>,
        /// Round-trip time in milliseconds.
        #[arg(long, default_value_t = 80)]
        rtt: u64,
        /// Lost packets in percent.
        #[arg(long, default_value_t = 0.5)]
        loss: f64,
        /// Bandwidth in Mbit/s; 0 for no limit.
        #[arg(long, default_value_t = 100)]
        mbit: u64,
        /// Seconds of load for each way to connect.
        #[arg(long, default_value_t = 10)]
        seconds: u64,
        /// Steps per second; 0 for as many as possible.
        #[arg(long, default_value_t = 0.0)]
        steps: f64,
        /// Longest time in milliseconds that packets wait for a link that is busy; 0 for no limit.
        #[arg(long, default_value_t = 0)]
        queue: u64,
        /// Instead of a constant load, cut the standby off until it lacks this many megabytes, and measure how it
        /// receives them.
        #[arg(long)]
        backlog: Option<usize>,
    },
    /// Measures how soon sessions go on after an operator has moved them to another region.
    Moves {
        /// Round-trip time between the regions in milliseconds.
        #[arg(long, default_value_t = 80)]
        rtt: u64,
        /// Number of planned changes. After that, the owner is killed.
        #[arg(long, default_value_t = 5)]
        runs: usize,
    },
    /// Measures starts, chat messages, throughput and takeovers in a world with 80 ms between its regions.
    Targets(world::targets::Options),
    /// Runs a map of 100 items against vendors that fail in every way.
    Vendor {
        /// Seed for the faults.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
}

/// Parses a cluster size.
fn size(text: &str) -> Result<usize, String> {
    let most = cluster::NODES.end();
    let parsed = text.parse().ok().filter(|nodes| (1..=*most).contains(nodes));
    parsed.ok_or_else(|| format!("invalid cluster size {text:?}: expected 1 to {most} nodes"))
}

fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let mut terminated = signal(SignalKind::terminate())?;
    // On a signal, dropping the run ends its nodes and removes its mounts, namespaces and directories.
    tokio::select! {
        done = run(Cli::parse().command) => done,
        _ = tokio::signal::ctrl_c() => Ok(ExitCode::from(130)),
        _ = terminated.recv() => Ok(ExitCode::from(143)),
    }
}

fn print(text: &dyn std::fmt::Display) {
    // A closed pipe ends the output, not the run.
    let _ = writeln!(std::io::stdout(), "{text}");
}

async fn run(command: Command) -> anyhow::Result<ExitCode> {
    let verdict = match command {
        Command::Crash { seed, kills } => crash::run(&crash::Options { seed, kills }).await?,
        Command::Run { scenario, nodes, .. } if scenario == "poison" => poison::run(nodes).await?,
        Command::Run { scenario, seed, nodes, seconds, out, other_release } => {
            let scenario = scenario_between(&scenario, other_release)?;
            let faults = scenario.faults.len();
            let options = cluster::Options { scenario, seed, nodes, faults, seconds, mutant: None };
            let run = cluster::run(&options).await?;
            if let Some(out) = out {
                run.report.write(&out)?;
            }
            run.verdict
        }
        Command::Suite { scenario, named, seeds, nodes, seconds, out, resume, other_release } => {
            let scenario = scenario_between(&named.unwrap_or(scenario), other_release)?;
            let sizes = if scenario.regions > 0 { vec![3] } else { vec![3, 5] };
            let nodes = if nodes.is_empty() { sizes } else { nodes };
            let suite = Suite { scenario, seeds, nodes, seconds, out, resume };
            let reports = suite.run(|report| print(&summary(report))).await?;
            let failed = reports.iter().filter(|report| !report.passed).count();
            print(&format!(
                "{} runs, {failed} failed: {}",
                reports.len(),
                suite.out.join("report.md").display()
            ));
            return Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        Command::Mutants { program, seed, tries, only } => {
            let default = || Ok(std::env::current_exe()?.with_file_name("orchestra-mutants"));
            let program = program.map_or_else(default, anyhow::Ok)?;
            let on_result = |result: &MutantResult| print(&mutant_summary(result));
            let results = mutants::run(program, seed, tries, &only, on_result).await?;
            let passed = results.iter().all(MutantResult::passed);
            return Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        Command::Cluster { seed, nodes, faults, kinds, regions } => {
            let scenario = scenario_of(kinds, regions)?;
            let options = cluster::Options { scenario, seed, nodes, faults, seconds: 0, mutant: None };
            cluster::run(&options).await?.verdict
        }
        Command::Check { endpoints, token, seed, seconds, ca, out } => {
            let ca = ca.map(|path| std::fs::read(&path).with_context(|| path.display().to_string()));
            let check = cluster::Check { endpoints, token, ca: ca.transpose()?, seed, seconds };
            let run = cluster::check(&check).await?;
            if let Some(out) = out {
                run.report.write(&out)?;
            }
            run.verdict
        }
        Command::Drill { seed, sessions, backups, nodes, nodes_after } => {
            anyhow::ensure!(nodes > 0 && nodes_after > 0, "--nodes and --nodes-after must be at least 1");
            drill::run(&drill::Options { seed, sessions, backups, nodes, nodes_after }).await?
        }
        Command::Majority { seeds, nodes, sessions } => {
            return lose_majorities(seeds, &nodes, sessions).await;
        }
        Command::World(suite) => {
            let passed = suite.run(|verdict| print(verdict)).await?;
            return Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        Command::Switch { seconds } => {
            let rate = packets_per_second(Duration::from_secs(seconds.max(1))).await?.context(UNSUPPORTED)?;
            print(&format!(
                "{rate:.0} packets/s of 1,200 bytes, with the sender in the same process (target: 20,000)"
            ));
            return Ok(if rate >= 20_000.0 { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        Command::Link { transports, rtt, loss, mbit, seconds, steps, queue, backlog } => {
            anyhow::ensure!((0.0..100.0).contains(&loss), "--loss: expected 0 to 100 percent, found {loss}");
            let shape = Shape { rtt: ms(rtt), loss: loss / 100.0, mbit, queue: ms(queue) };
            for transport in transports {
                print(
                    &measure_link(transport, &shape, (seconds, steps), backlog)
                        .await?
                        .context(UNSUPPORTED)?,
                );
            }
            return Ok(ExitCode::SUCCESS);
        }
        Command::Moves { rtt, runs } => {
            let shape = Shape { rtt: ms(rtt), loss: 0.005, mbit: 0, queue: Duration::ZERO };
            print(&moves::measure(&shape, runs).await?.context(UNSUPPORTED)?);
            return Ok(ExitCode::SUCCESS);
        }
        Command::Targets(options) => Box::pin(world::targets::run(options)).await?,
        Command::Figures(options) => figures::run(options).await?,
        Command::Scale(options) => Box::pin(scale::run(options)).await?,
        Command::Pressure(options) => Box::pin(pressure::run(options)).await?,
        Command::Sizes(options) => sizes::run(options).await?,
        Command::Events(options) => sizes::events::run(options).await?,
        Command::Vendor { seed } => vendor::run(seed).await?,
    };
    print(&verdict);
    Ok(if verdict.passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn lose_majorities(
    (first, last): (u64, u64),
    sizes: &[usize],
    sessions: usize,
) -> anyhow::Result<ExitCode> {
    let mut failed = 0;
    for (seed, nodes) in (first..=last).flat_map(|seed| sizes.iter().map(move |nodes| (seed, *nodes))) {
        let verdict = majority::run(&majority::Options { seed, nodes, sessions }).await?;
        print(&verdict);
        failed += usize::from(!verdict.passed());
    }
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// How a standby follows its owner under load or, with `backlog`, catches up.
async fn measure_link(
    transport: Transport,
    shape: &Shape,
    (seconds, steps): (u64, f64),
    backlog: Option<usize>,
) -> anyhow::Result<Option<String>> {
    Ok(match backlog {
        Some(megabytes) => backlog::measure(transport, shape, megabytes).await?.map(|of| of.to_string()),
        None => {
            let load = Duration::from_secs(seconds.max(1));
            link::measure(transport, shape, load, steps).await?.map(|of| of.to_string())
        }
    })
}

/// A scenario, with upgrades of regions if there is another release.
fn scenario_between(source: &str, other_release: Option<PathBuf>) -> anyhow::Result<Scenario> {
    let scenario = Scenario::load(source)?;
    other_release.map_or(Ok(scenario.clone()), |other| scenario.with_release(other))
}

/// The scenario of `chaos cluster`.
fn scenario_of(kinds: Vec<Fault>, regions: Option<u8>) -> anyhow::Result<Scenario> {
    let mut scenario = if kinds.is_empty() {
        let mut nodes = Scenario::load("nodes")?;
        nodes.faults.push(Fault::DiskFull);
        nodes
    } else {
        Scenario::of("cluster", kinds)
    };
    if let Some(regions) = regions {
        anyhow::ensure!(scenario.regions > 0, "--regions: none of the kinds needs several regions");
        scenario.regions = regions.into();
    }
    Ok(scenario)
}

fn summary(report: &Report) -> String {
    let mut summary = format!(
        "{:<32} {:>6.0} s {:>7} operations {:>3} faults {:>4} leader changes  {}",
        report.stem(),
        report.seconds,
        report.operations,
        report.faults.len(),
        report.leader_changes(),
        if report.passed { "passed" } else { "FAILED" }
    );
    for violation in report.problems(3) {
        summary.push_str(&format!("\n    {}", violation.lines().next().unwrap_or_default()));
    }
    if !report.passed {
        summary.push_str(&format!("\n    repeat with: {}", report.again));
    }
    if let Some(kept) = &report.kept {
        summary.push_str(&format!("\n    data and logs: {}", kept.display()));
    }
    if !report.not_run.is_empty() {
        summary.push_str(&format!(
            "\n    NOT RUN (not supported on this machine): {}",
            report.not_run.join(", ")
        ));
    }
    summary
}

fn mutant_summary(result: &MutantResult) -> String {
    let outcome = match &result.catch {
        Some(mutants::Catch { seconds, symptom, control }) => format!(
            "caught with seed {} in {seconds:.0} s; the correct build {} the same run\n    {symptom}",
            control.seed,
            if control.passed { "passes" } else { "FAILS" }
        ),
        None => "NOT CAUGHT".to_owned(),
    };
    let mut text = format!("{:<22} {outcome}", result.mutant);
    for miss in result.misses.iter().filter(|miss| !miss.passed) {
        text.push_str(&format!("\n  no symptom of this bug: {}", summary(miss)));
    }
    if let Some(catch) = result.catch.as_ref().filter(|catch| !catch.control.passed) {
        text.push_str(&format!("\n  the correct build: {}", summary(&catch.control)));
    }
    text
}
