//! Runs the benchmarks and compares the median of several runs with each target.

use std::{path::Path, sync::Arc};

use crate::{
    answers,
    cluster::{self, Call, Loss},
    edge, etcd, idle, instructions, layers, line, local, queues, recall, router, slo,
    target::{Bench, Target},
};

pub(crate) async fn run(runs: usize, only: &str, directory: &Path, kills: usize) -> anyhow::Result<()> {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    line(format!("{cores} cores, {} build, data below {}", build(), directory.display()));
    line(format!("{:<52} {:>12} {:>12} {:>22}  ", "benchmark", "target", "median", "min..max"));
    let wanted = |name: &str| name.contains(only);
    storage_layers(runs, only, directory)?;
    let bench = Bench { name: "recording an indicator, one core", unit: "ns", target: Target::AtMost(100.0) };
    if wanted(bench.name) {
        bench.report((0..runs).map(|_| slo::record()).collect());
    }
    let bench = Bench {
        name: "SLO report of 30 days, three nodes, 100 series",
        unit: "ms",
        target: Target::AtMost(200.0),
    };
    if wanted(bench.name) {
        bench.report((0..runs).map(|_| slo::report()).collect());
    }
    let bench = Bench {
        name: "one node, 3-step sessions, 256 clients",
        unit: "steps/s",
        target: Target::AtLeast(12_000.0),
    };
    if wanted(bench.name) {
        let mut samples = Vec::new();
        for _ in 0..runs {
            samples.push(local::throughput(directory, (256, 5), Arc::new(())).await?);
        }
        bench.report(samples);
    }
    let bench = Bench {
        name: "one node, with SLO tracking vs. without",
        unit: "ratio",
        target: Target::AtLeast(0.95),
    };
    if wanted(bench.name) {
        let mut samples = Vec::new();
        for _ in 0..runs {
            let without = local::throughput(directory, (256, 5), Arc::new(())).await?;
            let with = local::throughput(directory, (256, 5), Arc::new(slo::SloObserver::new())).await?;
            samples.push(with / without);
        }
        bench.report(samples);
    }
    let bench = Bench {
        name: "one node, one client, 3 steps (4 commits), p50",
        unit: "ms",
        target: Target::AtMost(3.0),
    };
    if wanted(bench.name) {
        let mut samples = Vec::new();
        for _ in 0..runs {
            samples.push(local::one_client_p50(directory, 300).await?);
        }
        bench.report(samples);
    }
    let bench = Bench {
        name: "restart, 100,000 sessions, until all shards are led",
        unit: "s",
        target: Target::AtMost(2.0),
    };
    if wanted(bench.name) {
        bench.report(local::restarts(directory, 100_000, runs).await?);
    }
    let bench = Bench {
        name: "bytes per step, 10,000 steps vs. 1,000 steps",
        unit: "ratio",
        target: Target::AtMost(1.05),
    };
    if wanted(bench.name) {
        bench.report(vec![layers::bytes_per_step(10_000) / layers::bytes_per_step(1_000)]);
    }
    reused_answers(runs, only, directory).await?;
    agent_memory(runs, only, directory).await?;
    untrusted_input(runs, only, directory).await?;
    task_queues(runs, only, directory).await?;
    routers(runs, only, directory).await?;
    telemetry(runs, only, directory).await?;
    with_workers(runs, only, directory, (1, "one node", 12_000.0, 3.0)).await?;
    with_workers(runs, only, directory, (3, "three nodes", 5_000.0, 6.0)).await?;
    etcd_reference(runs, only, directory).await?;
    instructions_per_step("instructions per step", Call::Complete("tasks"), only, directory).await?;
    instructions_per_step("instructions per step, streamed", Call::CompleteWithSdk("tasks"), only, directory)
        .await?;
    idle_costs(only, directory).await?;
    leader_changes(only, directory, kills).await
}

/// What applying and logging commands costs, without Raft and the network.
fn storage_layers(runs: usize, only: &str, directory: &Path) -> anyhow::Result<()> {
    let wanted = |name: &str| name.contains(only);
    let bench =
        Bench { name: "machine apply, one core", unit: "commands/s", target: Target::AtLeast(300_000.0) };
    if wanted(bench.name) {
        bench.report((0..runs).map(|_| layers::apply()).collect());
    }
    let bench = Bench {
        name: "apply to the database, 16 shards, one core",
        unit: "commands/s",
        target: Target::AtLeast(100_000.0),
    };
    if wanted(bench.name) {
        let samples: anyhow::Result<Vec<f64>> = (0..runs).map(|_| layers::apply_stored(directory)).collect();
        bench.report(samples?);
    }
    let bench = Bench {
        name: "log writer, 16 shards, 512 B, fsync",
        unit: "entries/s",
        target: Target::AtLeast(100_000.0),
    };
    if wanted(bench.name) {
        let mut samples = Vec::new();
        for _ in 0..runs {
            samples.push(layers::log_writer(directory)?);
        }
        bench.report(samples);
    }
    Ok(())
}

/// Cost of an answer from the cache, and of the loss of Redis.
async fn reused_answers(runs: usize, only: &str, directory: &Path) -> anyhow::Result<()> {
    let bench =
        Bench { name: "answer of 4 KiB from the cache, p99", unit: "us", target: Target::AtMost(20.0) };
    if bench.name.contains(only) {
        let mut samples = Vec::new();
        for _ in 0..runs {
            samples.push(answers::from_memory().await?);
        }
        bench.report(samples);
    }
    let bench =
        Bench { name: "answer of 4 KiB found in Redis, p99", unit: "us", target: Target::AtMost(1_000.0) };
    if bench.name.contains(only) {
        let mut samples = Vec::new();
        for _ in 0..runs {
            samples.push(answers::from_redis().await?);
        }
        bench.report(samples);
    }
    let bench = Bench {
        name: "agents' sessions without Redis vs. with it",
        unit: "ratio",
        target: Target::AtLeast(0.99),
    };
    if bench.name.contains(only) {
        let (ratios, dips) = answers::without_redis(directory).await?;
        bench.report(ratios);
        let name = "time until half of the usual rate, after its loss";
        Bench { name, unit: "s", target: Target::AtMost(2.0) }.report(dips);
    }
    Ok(())
}

/// Single tasks, and fairness between lock keys.
async fn task_queues(runs: usize, only: &str, directory: &Path) -> anyhow::Result<()> {
    let benches = [
        ("queues, empty tasks, 256 clients", "tasks/s", Target::AtLeast(6_000.0)),
        ("queues, from start to result, one client, p50", "ms", Target::AtMost(4.0)),
        ("queues, 1,000 keys, first task of the median key", "s", Target::AtMost(1.8)),
        ("queues, 1,000 keys, first task of the last key", "s", Target::AtMost(3.8)),
        ("queues, 1,000 keys, 8 slots, 25 ms a task", "tasks/s", Target::AtLeast(304.0)),
    ];
    if !benches.iter().any(|(name, ..)| name.contains(only)) {
        return Ok(());
    }
    let mut samples = Vec::new();
    for _ in 0..runs {
        let queues::Fairness { first_pickups: firsts, tasks_per_second } =
            queues::fairness(directory).await?;
        let node = Arc::new(cluster::BenchCluster::start(directory, 1).await?);
        let p50 = node.tasks(1, 3).await?.percentile_ms(50.0);
        let rate = node.tasks(256, 5).await?.per_second;
        samples.push([rate, p50, firsts[firsts.len() / 2], firsts[firsts.len() - 1], tasks_per_second]);
    }
    for (number, (name, unit, target)) in benches.into_iter().enumerate() {
        Bench { name, unit, target }.report(samples.iter().map(|run| run[number]).collect());
    }
    Ok(())
}

/// Writes and searches of agent memory.
async fn agent_memory(runs: usize, only: &str, directory: &Path) -> anyhow::Result<()> {
    let writes = Bench {
        name: "agent memory, records written, 64 at once",
        unit: "records/s",
        target: Target::AtLeast(15_000.0),
    };
    if writes.name.contains(only) {
        let mut samples = Vec::new();
        for _ in 0..runs {
            samples.push(recall::writes(directory, 16, machine::limits::MEMORIES_PER_COMMAND).await?);
        }
        writes.report(samples);
    }
    let [p50, rate, redis_p50, found] = [
        ("agent memory, search of 10,000 records, p50", "ms", Target::AtMost(1.0)),
        ("agent memory, searches of 10,000 records", "searches/s", Target::AtLeast(3_000.0)),
        ("agent memory, search with vectors in Redis, p50", "ms", Target::AtMost(2.0)),
        ("agent memory, its share of the ten best records", "ratio", Target::AtLeast(0.95)),
    ]
    .map(|(name, unit, target)| Bench { name, unit, target });
    if ![&p50, &rate, &redis_p50, &found].iter().any(|bench| bench.name.contains(only)) {
        return Ok(());
    }
    let memory = recall::Filled::start(directory, true).await?;
    let (mut exact, mut shared) = ([Vec::new(), Vec::new()], Vec::new());
    for _ in 0..runs {
        exact[0].push(memory.search_p50(false).await?);
        exact[1].push(memory.searches(16).await?);
    }
    let [latencies, rates] = exact;
    p50.report(latencies);
    rate.report(rates);
    if !memory.has_redis() {
        line(format!(
            "{:<52} NOT RUN: `deploy/dev/redis.sh` installs a Redis with vector sets",
            redis_p50.name
        ));
        return Ok(());
    }
    for _ in 0..runs {
        shared.push(memory.search_p50(true).await?);
    }
    redis_p50.report(shared);
    found.report(vec![memory.share_found().await?]);
    Ok(())
}

/// Costs of templates written by tenants and of idle or slow connections.
async fn untrusted_input(runs: usize, only: &str, directory: &Path) -> anyhow::Result<()> {
    let bench = Bench {
        name: "template rendered in a child process, p50",
        unit: "us",
        target: Target::AtMost(150.0),
    };
    if bench.name.contains(only) {
        let mut samples = Vec::new();
        for _ in 0..runs {
            samples.push(edge::rendering().await?);
        }
        bench.report(samples);
    }
    let ratio = Bench {
        name: "API p99 with 9,900 slow connections vs. without",
        unit: "ratio",
        target: Target::AtMost(2.0),
    };
    if ratio.name.contains(only) {
        let (p99_ratio, memory) = edge::slow_connections(directory).await?;
        ratio.report(vec![p99_ratio]);
        let bench =
            Bench { name: "node memory with these connections", unit: "MiB", target: Target::AtMost(300.0) };
        bench.report(vec![memory]);
    }
    let bench = Bench {
        name: "memory per listener, 2,000 listeners of events",
        unit: "KiB",
        target: Target::AtMost(32.0),
    };
    if bench.name.contains(only) {
        bench.report(vec![edge::listeners(directory).await?]);
    }
    Ok(())
}

/// Cost of a router.
async fn routers(runs: usize, only: &str, directory: &Path) -> anyhow::Result<()> {
    let bench = Bench { name: "a router adds to a read, p99", unit: "ms", target: Target::AtMost(1.0) };
    if bench.name.contains(only) {
        let mut samples = Vec::new();
        for _ in 0..runs {
            samples.push(router::overhead(directory).await?);
        }
        bench.report(samples);
    }
    Ok(())
}

/// Cost of full telemetry.
async fn telemetry(runs: usize, only: &str, directory: &Path) -> anyhow::Result<()> {
    for (name, share) in [
        ("one node, full telemetry vs. none", 1.0),
        ("one node, full telemetry, 10 % of traces, vs. none", 0.1),
    ] {
        let bench = Bench { name, unit: "ratio", target: Target::AtLeast(0.95) };
        if !name.contains(only) {
            continue;
        }
        let mut samples = Vec::new();
        for _ in 0..runs {
            samples.push(cluster::telemetry(directory, share).await?);
        }
        bench.report(samples);
    }
    Ok(())
}

/// Benchmarks of node processes, each with a worker over gRPC.
async fn with_workers(
    runs: usize,
    only: &str,
    directory: &Path,
    (nodes, title, steps, p50): (usize, &str, f64, f64),
) -> anyhow::Result<()> {
    let throughput = Bench {
        name: &format!("{title}, 3 worker tasks, 256 clients, gRPC"),
        unit: "steps/s",
        target: Target::AtLeast(steps),
    };
    let latency = Bench {
        name: &format!("{title}, one client, 3 worker tasks, p50"),
        unit: "ms",
        target: Target::AtMost(p50),
    };
    let commits = Bench {
        name: &format!("{title}, single commits, 256 clients, gRPC"),
        unit: "commits/s",
        target: Target::AtLeast(9_000.0),
    };
    let dispatch = Bench {
        name: &format!("{title}, start to first task at 70 % of peak, p99"),
        unit: "ms",
        target: Target::AtMost(50.0),
    };
    if dispatch.name.contains(only) {
        let mut samples = Vec::new();
        for _ in 0..runs {
            samples.push(cluster::dispatch_p99(directory, nodes, 0.7).await?);
        }
        dispatch.report(samples);
    }
    if ![&throughput, &latency, &commits].iter().any(|bench| bench.name.contains(only)) {
        return Ok(());
    }
    let loaded = Arc::new(cluster::BenchCluster::start(directory, nodes).await?);
    let (mut steps, mut p50, mut single) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..runs {
        if latency.name.contains(only) {
            p50.push(loaded.sessions(1, 3).await?.percentile_ms(50.0));
        }
        if throughput.name.contains(only) {
            steps.push(3.0 * loaded.sessions(256, 5).await?.per_second);
        }
        if commits.name.contains(only) {
            single.push(loaded.commits(256, 5).await?.per_second);
        }
    }
    for (bench, samples) in [(throughput, steps), (latency, p50), (commits, single)] {
        if !samples.is_empty() {
            bench.report(samples);
        }
    }
    Ok(())
}

/// The instructions of a step against the budget of each layer.
async fn instructions_per_step(title: &str, call: Call, only: &str, directory: &Path) -> anyhow::Result<()> {
    if !title.contains(only) {
        return Ok(());
    }
    let Some(counts) = instructions::per_step(directory, call).await? else {
        line(format!("{title:<52} NOT RUN: Valgrind is not installed (Debian: valgrind)"));
        return Ok(());
    };
    let layers =
        instructions::LAYERS.iter().zip(counts).map(|(layer, count)| (layer.name, layer.budget, count));
    let budget = instructions::LAYERS.iter().map(|layer| layer.budget).sum();
    for (layer, budget, count) in layers.chain([("all", budget, counts.iter().sum())]) {
        let name = format!("{title}: {layer}");
        Bench { name: &name, unit: "instructions", target: Target::AtMost(budget) }.report(vec![count]);
    }
    Ok(())
}

/// Memory and restart time with many sessions and workers that do nothing.
async fn idle_costs(only: &str, directory: &Path) -> anyhow::Result<()> {
    let bench =
        Bench { name: "1,000,000 idle sessions, memory each", unit: "B", target: Target::AtMost(1024.0) };
    if bench.name.contains(only) {
        let idle::IdleSessions { bytes_each, restart_s } = idle::sessions(directory).await?;
        bench.report(vec![bytes_each]);
        let name = "1,000,000 idle sessions, restart after kill -9";
        Bench { name, unit: "s", target: Target::AtMost(5.0) }.report(vec![restart_s]);
    }
    let bench = Bench { name: "10,000 idle workers, memory", unit: "MiB", target: Target::AtMost(1024.0) };
    if bench.name.contains(only) {
        bench.report(vec![idle::workers(directory).await?]);
    }
    Ok(())
}

/// Measures etcd on the same machine, in the same run.
async fn etcd_reference(runs: usize, only: &str, directory: &Path) -> anyhow::Result<()> {
    let name = "etcd: three nodes, single puts, 256 clients, gRPC";
    if !name.contains(only) {
        return Ok(());
    }
    let Some(etcd) = etcd::Etcd::start(directory).await? else {
        line(format!("{name:<52} NOT RUN: etcd is not installed (Debian: etcd-server)"));
        return Ok(());
    };
    let mut samples = Vec::new();
    for _ in 0..runs {
        samples.push(etcd.puts(256, 5, cluster::INPUT).await?.per_second);
    }
    Bench { name, unit: "puts/s", target: Target::Reference }.report(samples);
    Ok(())
}

async fn leader_changes(only: &str, directory: &Path, kills: usize) -> anyhow::Result<()> {
    for (loss, what, median, p99) in [(Loss::Killed, "killed", 0.5, 0.8), (Loss::Frozen, "frozen", 1.0, 1.5)]
    {
        let name = format!("three nodes, leader {what}, until the next commit");
        if name.contains(only) {
            let mut samples = cluster::failovers(directory, loss, kills).await?;
            Bench { name: &name, unit: "s", target: Target::AtMost(median) }.report(samples.clone());
            samples.sort_by(f64::total_cmp);
            let name = format!("three nodes, leader {what}, p99");
            let slowest = samples[(samples.len() * 99).div_ceil(100) - 1];
            Bench { name: &name, unit: "s", target: Target::AtMost(p99) }.report(vec![slowest]);
        }
    }
    let planned = Bench {
        name: "three nodes, leadership transfer, longest commit",
        unit: "ms",
        target: Target::AtMost(100.0),
    };
    if planned.name.contains(only) {
        planned.report(cluster::transfers(directory, 40).await?);
    }
    Ok(())
}

pub(crate) fn build() -> &'static str {
    if cfg!(debug_assertions) { "DEBUG (not representative)" } else { "release" }
}
