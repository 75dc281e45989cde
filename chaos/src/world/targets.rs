//! Measures a world with default settings against its targets. Each region has one host, 80 ms from the others.

use std::time::Duration;

use anyhow::Context as _;
use futures_util::{FutureExt as _, future::try_join_all};
use serde_json::json;
use testkit::ServerEvents;
use tokio::time::Instant;

use super::{
    call::Call,
    clients::{chat_workflow, message},
    hosts::{Hosts, ROUND_TRIP},
    load::Load,
    moves, status, vendor,
};
use crate::{Verdict, launcher::NAMES, net::UNSUPPORTED, scratch};

/// What an acknowledgement may take beyond one round trip.
const MARGIN: Duration = Duration::from_millis(10);
const TAKEOVER_TARGET: Duration = Duration::from_secs(5);
/// The least share of the throughput of `local` sessions that the default must reach.
const THROUGHPUT_TARGET: f64 = 0.8;
/// Number of measurements of each latency in each region.
const SAMPLES: usize = 40;
/// Number of times that the throughputs are measured, in alternation.
const ROUNDS: usize = 3;
/// The share of packets that is lost while no takeover may happen, and the number of clients meanwhile.
const STEADY: (f64, usize) = (0.005, 30);

/// The arguments of the command.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Options {
    /// Seconds of each measurement of throughput.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=600), default_value_t = 10)]
    seconds: u64,
    /// Number of clients for those. They must keep the processors busy while their sessions wait for other regions.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..), default_value_t = 600)]
    clients: u16,
    /// Seconds of load and packet loss in which no owner may change. The target is an hour.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=86_400), default_value_t = 60)]
    steady_seconds: u64,
}

/// Runs the benchmark. A target that is missed counts as a violation.
///
/// # Errors
///
/// The machine does not support it, or its directory cannot be written.
pub async fn run(options: Options) -> anyhow::Result<Verdict> {
    let temp = scratch::directory("targets")?;
    let mut hosts = Hosts::prepare(temp.path(), 1, 1).await?.context(UNSUPPORTED)?;
    let (load, mut verdict) = (Load::new(hosts.access(), 1)?, Verdict::default());
    let measured = measure(options, &mut hosts, &load, &mut verdict).boxed_local().await;
    drop(hosts);
    let is_complete = measured.is_ok();
    verdict.record_error(measured);
    Ok(if is_complete { verdict } else { scratch::keep_if_failed(verdict, temp) })
}

fn report(verdict: &mut Verdict, line: String, is_met: bool) {
    if is_met { verdict.lines.push(line) } else { verdict.violations.push(line) }
}

async fn measure(
    options: Options,
    hosts: &mut Hosts,
    load: &Load,
    verdict: &mut Verdict,
) -> anyhow::Result<()> {
    hosts.found(None).await?;
    status::until_no_problems(load).await?;
    let steps: Vec<_> = ["a", "b", "c"].iter().map(|id| json!({"id": id, "value": "1"})).collect();
    for workflow in [chat_workflow(), json!({"name": "small", "steps": steps})] {
        load.must(0, &Call::post("/v1/workflows", workflow)).await?;
    }
    for region in 0..NAMES.len() {
        measure_latencies(load, region, verdict).await?;
    }

    for (region, name) in NAMES.iter().enumerate() {
        let took = take_over(hosts, load, region).boxed_local().await?;
        let line = format!("takeover of {name}: {took:.1?}; target {TAKEOVER_TARGET:?}");
        report(verdict, line, took <= TAKEOVER_TARGET);
    }

    let ((loss, clients), seconds) = (STEADY, options.steady_seconds);
    let before = status::until_owners(load, None).await?;
    hosts.set_loss(loss);
    let rate = throughput(load, None, clients, seconds).await?;
    hosts.set_loss(0.0);
    let after = status::until_owners(load, None).await?;
    let changes: u64 = before.iter().zip(&after).map(|(before, after)| after.epoch - before.epoch).sum();
    let percent = 100.0 * loss;
    let line = format!(
        "takeovers in {seconds} s of {rate:.0} sessions/s with {percent} % loss: {changes}; target 0"
    );
    report(verdict, line, changes == 0);

    let (mut default, mut local) = (0.0, 0.0);
    for _ in 0..ROUNDS {
        default += throughput(load, None, options.clients.into(), options.seconds).await? / ROUNDS as f64;
        local +=
            throughput(load, Some("local"), options.clients.into(), options.seconds).await? / ROUNDS as f64;
    }
    let share = default / local;
    let line = format!(
        "sessions/s: {default:.0}, and {local:.0} if `local`: {share:.2}; target {THROUGHPUT_TARGET}"
    );
    report(verdict, line, share >= THROUGHPUT_TARGET);
    Ok(())
}

fn start(region: usize, durability: Option<&str>) -> Call {
    let key = format!("{:032x}", rand::random::<u128>());
    Call::start_near(region, &key, json!({"workflow": "small", "durability": durability}))
}

/// Measures starts and chat messages at the router of a region, one at a time. The targets apply to the medians.
async fn measure_latencies(load: &Load, region: usize, verdict: &mut Verdict) -> anyhow::Result<()> {
    let (name, acknowledged) = (NAMES[region], ROUND_TRIP + MARGIN);
    let [mut starts, mut openings, mut messages, mut tokens] = [const { Vec::new() }; 4];
    for sample in 0..SAMPLES {
        let began = Instant::now();
        let id = load.start(region, &start(region, None)).await?;
        starts.push(began.elapsed());
        load.until_completed(region, &id).await?;

        let user = format!("{name}-{sample}");
        openings.push(chat(load, region, &user, "first").await?.0);
        let (sent, token) = chat(load, region, &user, "second").await?;
        messages.push(sent);
        tokens.push(token);
    }
    for (what, mut times, target) in [
        ("start", starts, acknowledged),
        ("first message of a conversation", openings, acknowledged),
        ("further message", messages, acknowledged),
        ("its first token", tokens, acknowledged + vendor::LATENCY),
    ] {
        times.sort_unstable();
        let (median, longest) = (times[SAMPLES / 2], times[SAMPLES - 1]);
        let line = format!("{name}, {what}: {median:.0?}, at most {longest:.0?}; target {target:?}");
        report(verdict, line, median <= target);
    }
    Ok(())
}

/// Sends a message and follows its answer. Returns the times until the acknowledgement and until the first token.
async fn chat(load: &Load, region: usize, user: &str, text: &str) -> anyhow::Result<(Duration, Duration)> {
    let began = Instant::now();
    let id = load.start(region, &message(region, user, &format!("{user}-{text}"))).await?;
    let acknowledged = began.elapsed();
    let mut items =
        ServerEvents::open(load.http.get(format!("{}/v1/sessions/{id}/stream", load.url(region)))).await?;
    while items.read().await?.with_context(|| format!("the stream of {id} has no token"))?.1["type"]
        != "delta"
    {}
    let first_token = began.elapsed();
    load.until_completed(region, &id).await?;
    Ok((acknowledged, first_token))
}

/// Loses a region, and brings it back. Returns the time until another one has acknowledged a start for it.
async fn take_over(hosts: &mut Hosts, load: &Load, region: usize) -> anyhow::Result<Duration> {
    let (lost, began) = (hosts.in_region(region), Instant::now());
    // A lost region is silent. Refused connections would let the witness replace its leader at once.
    hosts.isolate(region);
    load.down.borrow_mut().extend(lost.clone());
    hosts.kill(lost.clone()).await?;
    load.start(region + 1, &start(region, None)).await?;
    let took = began.elapsed();

    hosts.heal();
    lost.into_iter().try_for_each(|host| hosts.start(host))?;
    load.down.borrow_mut().clear();
    status::until_no_problems(load).await?;
    moves::move_back(load, region).await?;
    status::until_no_problems(load).await?;
    Ok(took)
}

/// The sessions per second that clients in all regions complete, each one after another.
async fn throughput(
    load: &Load,
    durability: Option<&str>,
    clients: usize,
    seconds: u64,
) -> anyhow::Result<f64> {
    let began = Instant::now();
    let complete = async |client: usize| {
        let (region, mut completed) = (client % NAMES.len(), 0_u32);
        while began.elapsed().as_secs() < seconds {
            let start = start(region, durability).waiting();
            while load.must(region, &start).await?["status"] != "completed" {
                anyhow::ensure!(began.elapsed().as_secs() < seconds + 60, "{start} does not complete");
            }
            completed += 1;
        }
        anyhow::Ok(completed)
    };
    let completed: u32 = try_join_all((0..clients).map(&complete)).await?.into_iter().sum();
    Ok(f64::from(completed) / began.elapsed().as_secs_f64())
}
