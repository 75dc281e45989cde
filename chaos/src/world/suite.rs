//! The command `chaos world`: one run for each seed.

use std::path::PathBuf;

use anyhow::Context as _;
use futures_util::{StreamExt as _, stream};

use super::{Fault, Options};
use crate::{Verdict, cluster::Run, net::UNSUPPORTED, report, suite::seeds};

/// The arguments of the command.
#[derive(Debug, Clone, clap::Args)]
pub struct Suite {
    /// Seed for the faults, the regions that they hit, and the clients.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Range of seeds, one run each: first..last.
    #[arg(long, value_parser = seeds, conflicts_with = "seed")]
    seeds: Option<(u64, u64)>,
    /// Hosts in each region: 1 or 3.
    #[arg(long, value_parser = size, default_value = "1")]
    nodes: usize,
    /// The faults in their order, comma-separated; by default a crash and two others that the seed chooses.
    #[arg(long, value_enum, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Begin with this program of the previous release, and upgrade region by region before the first fault.
    /// `deploy/dev/previous.sh` builds it.
    #[arg(long, value_name = "FILE")]
    previous: Option<PathBuf>,
    /// Number of seeds that run at once.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=8), default_value_t = 1)]
    jobs: u8,
    /// Directory for the reports.
    #[arg(long)]
    out: Option<PathBuf>,
}

fn size(text: &str) -> Result<usize, String> {
    let parsed = text.parse().ok().filter(|nodes| [1, 3].contains(nodes));
    parsed.ok_or_else(|| format!("invalid cluster size {text:?}: expected 1 or 3 nodes"))
}

impl Suite {
    fn options(&self, seed: u64) -> Options {
        let faults =
            if self.faults.is_empty() { Fault::of_seed(seed, self.nodes) } else { self.faults.clone() };
        Options { seed, nodes: self.nodes, faults, previous: self.previous.clone() }
    }

    /// Runs all seeds, and returns whether all have passed.
    ///
    /// # Errors
    ///
    /// The machine does not support the runs, or a directory cannot be written.
    pub async fn run(&self, on_verdict: impl Fn(&Verdict)) -> anyhow::Result<bool> {
        let ((first, last), mut reports) = (self.seeds.unwrap_or((self.seed, self.seed)), Vec::new());
        let runs = (first..=last).map(async |seed| super::run(&self.options(seed)).await);
        let mut runs = stream::iter(runs).buffer_unordered(self.jobs.into());
        while let Some(run) = runs.next().await {
            let Run { verdict, report } = run?.context(UNSUPPORTED)?;
            on_verdict(&verdict);
            self.out.iter().try_for_each(|out| report.write(out))?;
            reports.push(report);
        }
        reports.sort_by_key(|report| report.seed);
        if let Some(out) = &self.out {
            std::fs::write(out.join("report.md"), report::page(&reports))?;
        }
        Ok(reports.iter().all(|report| report.passed))
    }
}
