//! The benchmarks of `loadtest bench` and their targets.

use std::{
    io::Stdout,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    answers,
    cluster::{self, BenchCluster, Loss},
    edge, growth, idle, large_values, line, lists, neighbours, queues, reads, recall,
    report::{
        Bench, Report,
        Target::{AtLeast, AtMost, Reference},
    },
    router, tokens,
};

/// Most runs of a benchmark of sizes, each of which writes hundreds of megabytes or takes several seconds.
const SIZES_RUNS_MAX: usize = 3;

#[derive(Debug, clap::Args)]
pub(crate) struct BenchArgs {
    /// Runs per benchmark.
    #[arg(long, default_value = "5")]
    runs: NonZeroUsize,
    /// Run only benchmarks whose name contains this, and those that are measured together with them.
    #[arg(long, default_value = "")]
    only: String,
    /// Directory for data, on a real file system, not one in memory.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Number of leader kills in the failover benchmark.
    #[arg(long, default_value = "100")]
    kills: NonZeroUsize,
}

/// Runs the selected benchmarks. Returns whether no target was missed.
pub(crate) async fn run(args: BenchArgs) -> anyhow::Result<bool> {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let directory = &args.directory;
    line(format!("{cores} cores, {} build, data below {}", build(), directory.display()));
    let mut suite = Suite { report: Report::new(std::io::stdout(), &args.only), runs: args.runs.get() };
    suite.reused_answers(directory).await?;
    suite.agent_memory(directory).await?;
    suite.connections(directory).await?;
    suite.task_queues(directory).await?;
    Box::pin(suite.sizes(directory)).await?;
    Box::pin(suite.streams(directory)).await?;
    Box::pin(suite.lists(directory)).await?;
    Box::pin(suite.reads(directory)).await?;
    suite.routers(directory).await?;
    Box::pin(suite.quotas(directory)).await?;
    suite.telemetry(directory).await?;
    suite.with_workers(directory, (1, "one node", 12_000.0, 3.0)).await?;
    suite.with_workers(directory, (3, "three nodes", 5_000.0, 6.0)).await?;
    suite.idle_costs(directory).await?;
    suite.leader_changes(directory, args.kills.get()).await?;
    suite.report.finish()
}

pub(crate) fn build() -> &'static str {
    if cfg!(debug_assertions) { "DEBUG (not representative)" } else { "release" }
}

struct Suite {
    report: Report<Stdout>,
    runs: usize,
}

impl Suite {
    /// Takes a sample in each run, if the benchmark is selected.
    async fn measure(
        &mut self,
        bench: Bench<'_>,
        sample: impl AsyncFn() -> anyhow::Result<f64>,
    ) -> anyhow::Result<()> {
        if self.report.selects(&[bench]) {
            self.repeat([bench], async || Ok([sample().await?])).await?;
        }
        Ok(())
    }

    /// Takes a sample for each of the benchmarks in each run.
    async fn repeat<const N: usize>(
        &mut self,
        benches: [Bench<'_>; N],
        sample: impl AsyncFn() -> anyhow::Result<[f64; N]>,
    ) -> anyhow::Result<()> {
        let mut runs = Vec::new();
        for _ in 0..self.runs {
            runs.push(sample().await?);
        }
        for (number, bench) in benches.into_iter().enumerate() {
            self.report.add(bench, runs.iter().map(|run| run[number]));
        }
        Ok(())
    }

    /// Cost of the loss of Redis.
    async fn reused_answers(&mut self, directory: &Path) -> anyhow::Result<()> {
        let rate = Bench::new("agents' sessions without Redis vs. with it", "ratio", AtLeast(0.99));
        let dip = Bench::new("time until half of the usual rate, after its loss", "s", AtMost(2.0));
        if self.report.selects(&[rate, dip]) {
            let (ratios, dips) = answers::without_redis(directory).await?;
            self.report.add(rate, ratios);
            self.report.add(dip, dips);
        }
        Ok(())
    }

    /// Writes and searches of agent memory.
    async fn agent_memory(&mut self, directory: &Path) -> anyhow::Result<()> {
        let writes = Bench::new("agent memory, records written, 64 at once", "records/s", AtLeast(15_000.0));
        let batch = machine::limits::MEMORIES_PER_COMMAND;
        self.measure(writes, async || recall::writes(directory, 16, batch).await).await?;
        let p50 = Bench::new("agent memory, search of 10,000 records, p50", "ms", AtMost(1.0));
        let rate = Bench::new("agent memory, searches of 10,000 records", "searches/s", AtLeast(3_000.0));
        let redis_p50 = Bench::new("agent memory, search with vectors in Redis, p50", "ms", AtMost(2.0));
        let found = Bench::new("agent memory, its share of the ten best records", "ratio", AtLeast(0.95));
        if !self.report.selects(&[p50, rate, redis_p50, found]) {
            return Ok(());
        }
        let memory = recall::Filled::start(directory).await?;
        self.repeat([p50, rate], async || Ok([memory.search_p50(false).await?, memory.searches(16).await?]))
            .await?;
        if memory.has_redis() {
            self.repeat([redis_p50], async || Ok([memory.search_p50(true).await?])).await?;
            self.report.add(found, [memory.share_found().await?]);
        } else {
            for bench in [redis_p50, found] {
                self.report.skip(bench, "`deploy/dev/redis.sh` installs a Redis with vector sets");
            }
        }
        Ok(())
    }

    /// Costs of idle or slow connections.
    async fn connections(&mut self, directory: &Path) -> anyhow::Result<()> {
        let p99 = Bench::new("API p99 with 9,900 slow connections vs. without", "ratio", AtMost(2.0));
        let memory = Bench::new("node memory with these connections", "MiB", AtMost(300.0));
        if self.report.selects(&[p99, memory]) {
            let (ratio, mib) = edge::slow_connections(directory).await?;
            self.report.add(p99, [ratio]);
            self.report.add(memory, [mib]);
        }
        let bench = Bench::new("memory per listener, 2,000 listeners of events", "KiB", AtMost(32.0));
        if self.report.selects(&[bench]) {
            self.report.add(bench, [edge::listeners(directory).await?]);
        }
        Ok(())
    }

    /// Single tasks, and fairness between lock keys.
    async fn task_queues(&mut self, directory: &Path) -> anyhow::Result<()> {
        let benches = [
            Bench::new("queues, empty tasks, 256 clients", "tasks/s", AtLeast(6_000.0)),
            Bench::new("queues, from start to result, one client, p50", "ms", AtMost(4.0)),
            Bench::new("queues, 1,000 keys, first task of the median key", "s", AtMost(1.8)),
            Bench::new("queues, 1,000 keys, first task of the last key", "s", AtMost(3.8)),
            Bench::new("queues, 1,000 keys, 8 slots, 25 ms a task", "tasks/s", AtLeast(304.0)),
        ];
        if !self.report.selects(&benches) {
            return Ok(());
        }
        self.repeat(benches, async || {
            let queues::Fairness { first_pickups: firsts, tasks_per_second } =
                queues::fairness(directory).await?;
            let node = Arc::new(BenchCluster::start(directory, 1).await?);
            let p50 = node.tasks(1, 3).await?.percentile_ms(50.0);
            let rate = node.tasks(256, 5).await?.per_second;
            Ok([rate, p50, firsts[firsts.len() / 2], firsts[firsts.len() - 1], tasks_per_second])
        })
        .await
    }

    /// Costs of large values and of long sessions.
    async fn sizes(&mut self, directory: &Path) -> anyhow::Result<()> {
        let runs = self.runs;
        self.runs = runs.min(SIZES_RUNS_MAX);
        let benches = [
            Bench::new("sizes, 16 MiB acknowledged vs. written and synced", "ratio", AtMost(3.0)),
            Bench::new("sizes, node memory for 16 MiB vs. that size", "ratio", AtMost(2.0)),
        ];
        if self.report.selects(&benches) {
            self.repeat(benches, async || {
                let costs = large_values::costs(directory).await?;
                Ok([costs.time_ratio, costs.memory_ratio])
            })
            .await?;
        }
        let benches = [
            Bench::new("sizes, p99 of small steps beside 16 MiB vs. alone", "ratio", AtMost(2.0)),
            Bench::new("sizes, values of 16 MiB meanwhile, 10/s offered", "values/s", AtLeast(9.0)),
        ];
        if self.report.selects(&benches) {
            self.repeat(benches, async || large_values::interference(directory).await).await?;
        }
        let bench = Bench::new("sizes, stored bytes vs. distinct content", "ratio", AtMost(1.2));
        if self.report.selects(&[bench]) {
            self.report.add(bench, [large_values::stored_ratio(directory).await?]);
        }
        let names =
            ["turns", "items", "parts"].map(|what| format!("sizes, processor time of 10 times the {what}"));
        let benches = names.each_ref().map(|name| Bench::new(name, "ratio", AtMost(12.0)));
        if self.report.selects(&benches) {
            self.repeat(benches, async || growth::ratios(directory).await).await?;
        }
        self.runs = runs;
        Ok(())
    }

    /// How soon a client has a token.
    async fn streams(&mut self, directory: &Path) -> anyhow::Result<()> {
        let benches = [
            Bench::new("streams, token to a client of the leader, p50", "ms", AtMost(5.0)),
            Bench::new("streams, token to a client of another node, p50", "ms", AtMost(5.0)),
        ];
        if !self.report.selects(&benches) {
            return Ok(());
        }
        let streaming = tokens::Streaming::start(directory).await?;
        self.repeat(benches, async || streaming.medians().await).await
    }

    /// How soon the dashboard has a list, or a long session.
    async fn lists(&mut self, directory: &Path) -> anyhow::Result<()> {
        let benches = [
            Bench::new("lists, a million sessions, common match", "ms", AtMost(1_000.0)),
            Bench::new("lists, a million sessions, rare match", "ms", AtMost(1_000.0)),
            Bench::new("lists, 10,000 steps and their profile", "ms", AtMost(1_000.0)),
        ];
        if !self.report.selects(&benches) {
            return Ok(());
        }
        let million = lists::Million::start(directory).await?;
        self.repeat(benches, async || million.times().await).await
    }

    /// Whether a busy node is slower to read one session.
    async fn reads(&mut self, directory: &Path) -> anyhow::Result<()> {
        let benches = [
            Bench::new("reads, one of a million running sessions, p50", "ms", Reference),
            Bench::new("reads, the same vs. one of a thousand", "ratio", AtMost(1.5)),
        ];
        if !self.report.selects(&benches) {
            return Ok(());
        }
        let nodes = reads::Nodes::start(directory).await?;
        self.repeat(benches, async || nodes.medians().await).await
    }

    /// Cost of a router.
    async fn routers(&mut self, directory: &Path) -> anyhow::Result<()> {
        let bench = Bench::new("a router adds to a read, p99", "ms", AtMost(1.0));
        self.measure(bench, async || router::overhead(directory).await).await
    }

    /// What a tenant far beyond its quota costs another one.
    async fn quotas(&mut self, directory: &Path) -> anyhow::Result<()> {
        let benches = [
            Bench::new("quotas, p99 beside 20 times a quota vs. alone", "ratio", AtMost(1.5)),
            Bench::new("quotas, starts admitted meanwhile vs. the quota", "ratio", AtMost(1.02)),
        ];
        if !self.report.selects(&benches) {
            return Ok(());
        }
        self.repeat(benches, async || neighbours::interference(directory).await).await
    }

    /// Cost of full telemetry.
    async fn telemetry(&mut self, directory: &Path) -> anyhow::Result<()> {
        for (name, share) in [
            ("one node, full telemetry vs. none", 1.0),
            ("one node, full telemetry, 10 % of traces, vs. none", 0.1),
        ] {
            let bench = Bench::new(name, "ratio", AtLeast(0.95));
            self.measure(bench, async || cluster::telemetry(directory, share).await).await?;
        }
        Ok(())
    }

    /// Benchmarks of node processes, each with a worker over gRPC.
    async fn with_workers(
        &mut self,
        directory: &Path,
        (nodes, title, steps, p50): (usize, &str, f64, f64),
    ) -> anyhow::Result<()> {
        let name = format!("{title}, start to first task at 70 % of peak, p99");
        let bench = Bench::new(&name, "ms", AtMost(50.0));
        self.measure(bench, async || cluster::dispatch_p99(directory, nodes, 0.7).await).await?;
        let [latency, throughput, commits] = [
            "one client, 3 worker tasks, p50",
            "3 worker tasks, 256 clients, gRPC",
            "single commits, 256 clients, gRPC",
        ]
        .map(|work| format!("{title}, {work}"));
        let benches = [
            Bench::new(&latency, "ms", AtMost(p50)),
            Bench::new(&throughput, "steps/s", AtLeast(steps)),
            Bench::new(&commits, "commits/s", AtLeast(9_000.0)),
        ];
        if !self.report.selects(&benches) {
            return Ok(());
        }
        let loaded = Arc::new(BenchCluster::start(directory, nodes).await?);
        self.repeat(benches, async || {
            Ok([
                loaded.sessions(1, 3).await?.percentile_ms(50.0),
                3.0 * loaded.sessions(256, 5).await?.per_second,
                loaded.commits(256, 5).await?.per_second,
            ])
        })
        .await
    }

    /// Memory and restart time with many sessions and workers that do nothing.
    async fn idle_costs(&mut self, directory: &Path) -> anyhow::Result<()> {
        let memory = Bench::new("1,000,000 idle sessions, memory each", "B", AtMost(1024.0));
        let restart = Bench::new("1,000,000 idle sessions, restart after kill -9", "s", AtMost(5.0));
        if self.report.selects(&[memory, restart]) {
            let idle::IdleSessions { bytes_each, restart_s } = idle::sessions(directory).await?;
            self.report.add(memory, [bytes_each]);
            self.report.add(restart, [restart_s]);
        }
        let bench = Bench::new("10,000 idle workers, memory", "MiB", AtMost(1024.0));
        if self.report.selects(&[bench]) {
            self.report.add(bench, [idle::workers(directory).await?]);
        }
        Ok(())
    }

    /// How long a shard commits nothing after it loses its leader, or while it transfers leadership.
    async fn leader_changes(&mut self, directory: &Path, kills: usize) -> anyhow::Result<()> {
        for (loss, what, median, p99) in
            [(Loss::Killed, "killed", 0.5, 0.8), (Loss::Frozen, "frozen", 1.0, 1.5)]
        {
            let names =
                ["until the next commit", "p99"].map(|end| format!("three nodes, leader {what}, {end}"));
            let median = Bench::new(&names[0], "s", AtMost(median));
            let p99 = Bench::new(&names[1], "s", AtMost(p99));
            if self.report.selects(&[median, p99]) {
                let mut samples = cluster::failovers(directory, loss, kills).await?;
                samples.sort_by(f64::total_cmp);
                let slowest = samples[(samples.len() * 99).div_ceil(100) - 1];
                self.report.add(median, samples);
                self.report.add(p99, [slowest]);
            }
        }
        let bench = Bench::new("three nodes, leadership transfer, longest commit", "ms", AtMost(100.0));
        if self.report.selects(&[bench]) {
            self.report.add(bench, cluster::transfers(directory, 40).await?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unknown_name_is_an_error_that_lists_the_benchmarks() {
        let (runs, kills) = (NonZeroUsize::MIN, NonZeroUsize::MIN);
        let args = BenchArgs { runs, only: "fail-over".into(), directory: "/nonexistent".into(), kills };
        let error = Box::pin(run(args)).await.unwrap_err().to_string();
        let lines: Vec<&str> = error.lines().map(str::trim).collect();
        assert_eq!(
            lines[0],
            r#"--only: no benchmark has "fail-over" in its name; use part of one of these:"#
        );
        for name in [
            "queues, empty tasks, 256 clients",
            "a router adds to a read, p99",
            "three nodes, leader killed, p99",
        ] {
            assert!(lines.contains(&name), "{name} is missing from {error}");
        }
    }
}
