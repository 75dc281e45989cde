//! Reports of runs: JSON, a chart of faults against throughput and latency, and a summary page.

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use testkit::{
    history::{Operation, Outcome},
    plot::{Chart, Line, Picture, Span},
};

use crate::{VIOLATIONS_SHOWN, abridge};

/// An injected fault with its time span.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Injected {
    /// The fault.
    pub fault: String,
    /// Start, in seconds from the start of the run.
    pub from_s: f64,
    /// End or healing, in seconds from the start of the run.
    pub to_s: f64,
}

/// One second of a run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Second {
    /// Successful operations.
    pub ok: u64,
    /// Operations that failed or have an unknown result.
    pub other: u64,
    /// Median duration of the operations, in milliseconds.
    pub p50_ms: f64,
    /// Longest duration of the operations, in milliseconds.
    pub max_ms: f64,
}

/// The parameters and results of a run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The scenario.
    pub scenario: String,
    /// The seed.
    pub seed: u64,
    /// Initial size of the cluster.
    pub nodes: usize,
    /// The deliberate bug of the build, if any.
    pub mutant: Option<String>,
    /// SHA-256 of the nodes' program.
    pub program: String,
    /// Requested minimum of fault injection, in seconds.
    pub seconds_asked: u64,
    /// The command that repeats the run.
    pub again: String,
    /// Whether the run is conclusive and found no violation.
    pub passed: bool,
    /// Violations found.
    pub violations: Vec<String>,
    /// Why the run is inconclusive, if it is: faults without effect, too few operations.
    pub proves_little: Vec<String>,
    /// Faults of the scenario that this machine does not support, and `RedisVectorSets` if its Redis has none.
    pub not_run: Vec<String>,
    /// Directory with data, logs and history of a failed run.
    pub kept: Option<PathBuf>,
    /// Duration of the run, in seconds.
    pub seconds: f64,
    /// Number of client operations.
    pub operations: u64,
    /// Share of the operations that overlapped with a fault.
    pub during_faults: f64,
    /// Number of leadership changes, over all shards. Runs with several regions do not count them.
    pub leaders_moved: Option<u64>,
    /// Number of snapshots installed.
    pub snapshots: u64,
    /// The injected faults.
    pub faults: Vec<Injected>,
    /// Figures per second.
    pub series: Vec<Second>,
}

/// Groups operations by the second in which they returned.
pub(crate) fn series(operations: &[Operation]) -> Vec<Second> {
    let mut times: Vec<Vec<f64>> = Vec::new();
    let mut seconds: Vec<Second> = Vec::new();
    for operation in operations {
        let at = usize::try_from(operation.returned.as_secs()).unwrap_or_default();
        if seconds.len() <= at {
            seconds.resize(at + 1, Second::default());
            times.resize(at + 1, Vec::new());
        }
        match operation.outcome {
            Outcome::Ok(_) => seconds[at].ok += 1,
            _ => seconds[at].other += 1,
        }
        times[at].push((operation.returned - operation.called).as_secs_f64() * 1000.0);
    }
    for (second, mut times) in seconds.iter_mut().zip(times) {
        times.sort_by(f64::total_cmp);
        second.p50_ms = times.get(times.len() / 2).copied().unwrap_or_default();
        second.max_ms = times.last().copied().unwrap_or_default();
    }
    seconds
}

/// Share of the operations that overlapped with a fault.
pub(crate) fn share_during(operations: &[Operation], faults: &[Injected]) -> f64 {
    let overlaps = |operation: &&Operation| {
        let (called, returned) = (operation.called.as_secs_f64(), operation.returned.as_secs_f64());
        faults.iter().any(|fault| called <= fault.to_s && returned >= fault.from_s)
    };
    #[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
    let share = operations.iter().filter(overlaps).count() as f64 / operations.len().max(1) as f64;
    share
}

impl Report {
    /// The number of leadership changes, or `n/a` if they were not counted.
    #[must_use]
    pub fn leader_changes(&self) -> String {
        self.leaders_moved.map_or_else(|| "n/a".to_owned(), |count| count.to_string())
    }

    /// Why the run failed: its first `shown` violations, the last one, and the reasons why it is inconclusive.
    #[must_use]
    pub fn problems(&self, shown: usize) -> Vec<String> {
        [abridge(self.violations.clone(), shown), self.proves_little.clone()].concat()
    }

    /// File name of the report, without extension.
    #[must_use]
    pub fn stem(&self) -> String {
        let mutant = self.mutant.as_ref().map(|mutant| format!("-{mutant}")).unwrap_or_default();
        format!("{}-{}-nodes-seed-{}{mutant}", self.scenario, self.nodes, self.seed)
    }

    /// Writes the JSON, the chart and the page to a directory.
    ///
    /// # Errors
    ///
    /// A write fails.
    pub fn write(&self, directory: &Path) -> anyhow::Result<()> {
        fs::create_dir_all(directory)?;
        let stem = directory.join(self.stem());
        fs::write(stem.with_extension("json"), serde_json::to_vec_pretty(self)?)?;
        fs::write(stem.with_extension("svg"), self.svg())?;
        fs::write(stem.with_extension("md"), page(std::slice::from_ref(self)))?;
        Ok(())
    }

    /// Renders faults against throughput and latency, as SVG.
    #[must_use]
    pub fn svg(&self) -> String {
        let line = |color: &'static str, pick: fn(&Second) -> f64| Line {
            color,
            points: (0u32..)
                .zip(&self.series)
                .map(|(at, second)| (f64::from(at) + 0.5, pick(second)))
                .collect(),
        };
        #[expect(clippy::cast_precision_loss, reason = "counts of one second")]
        let rates = vec![line("#284", |second| second.ok as f64), line("#c82", |second| second.other as f64)];
        let times = vec![line("#284", |second| second.p50_ms), line("#c82", |second| second.max_ms)];
        let verdict = if self.passed { "passed" } else { "FAILED" };
        let span = |fault: &Injected| Span { label: fault.fault.clone(), from: fault.from_s, to: fault.to_s };
        let picture = Picture {
            title: format!("{} nodes, scenario {}, seed {}: {verdict}", self.nodes, self.scenario, self.seed),
            seconds: self.seconds,
            spans: self.faults.iter().map(span).collect(),
            charts: vec![
                Chart { title: "operations per second".to_owned(), lines: rates },
                Chart { title: "latency in ms: median, maximum".to_owned(), lines: times },
            ],
        };
        picture.svg()
    }
}

/// Renders a summary of many runs, as Markdown.
#[must_use]
pub fn page(reports: &[Report]) -> String {
    let failed = reports.iter().filter(|report| !report.passed).count();
    let mut page = format!(
        "# Chaos: {} runs, {failed} failed\n\n\
         | scenario | nodes | seed | seconds | operations | during faults | faults | \
         leader changes | verdict |\n\
         |---|---|---|---|---|---|---|---|---|\n",
        reports.len()
    );
    for report in reports {
        let verdict = if report.passed { "passed" } else { "**FAILED**" };
        let _ = writeln!(
            page,
            "| [{}]({}.svg) | {} | {} | {:.0} | {} | {:.0} % | {} | {} | {verdict} |",
            report.scenario,
            report.stem(),
            report.nodes,
            report.seed,
            report.seconds,
            report.operations,
            100.0 * report.during_faults,
            report.faults.len(),
            report.leader_changes(),
        );
    }
    for report in reports.iter().filter(|report| !report.passed) {
        let _ = writeln!(page, "\n## {}\n", report.stem());
        for violation in report.problems(VIOLATIONS_SHOWN) {
            let _ = writeln!(page, "- {violation}");
        }
        let _ = writeln!(page, "\nRepeat with: `{}`", report.again);
        if let Some(kept) = &report.kept {
            let _ = writeln!(page, "\nData, logs and history: `{}`", kept.display());
        }
    }
    let not_run = reports.iter().flat_map(|report| &report.not_run);
    let mut not_run: Vec<&str> = not_run.map(String::as_str).collect();
    not_run.sort_unstable();
    not_run.dedup();
    if !not_run.is_empty() {
        let _ = writeln!(page, "\n**Not run** (not supported on the machine): {}", not_run.join(", "));
    }
    page
}
