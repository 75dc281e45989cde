//! Mutation testing of the scenarios: builds with a deliberate bug must be caught, and the correct build must
//! pass the same run.

use std::path::PathBuf;

use anyhow::Context as _;

use crate::{
    Mutant,
    cluster::{self, Fault, Options},
    scenario::Scenario,
};

/// Every mutant, with the faults that expose it.
const MUTANTS: [(&str, &[Fault]); 9] = [
    ("skip-fsync", &[Fault::PowerCutAll, Fault::PowerCutAll, Fault::PowerCutAll]),
    ("acknowledge-early", &[Fault::KillLeader, Fault::IsolateLeader, Fault::KillAll]),
    ("apply-before-commit", &[Fault::IsolateLeader, Fault::KillLeader, Fault::IsolateLeader]),
    ("reply-before-apply", &[Fault::KillFollower, Fault::SlowNetwork, Fault::KillLeader]),
    // Results are stuck behind the cut link while another worker has the task.
    ("stale-dispatch", &[Fault::CutPair; 12]),
    ("reuse-node-id", &[Fault::LostDisk, Fault::LostDisk, Fault::LostDisk]),
    ("purge-too-far", &[Fault::KillFollower, Fault::KillLeader, Fault::KillAll]),
    ("read-before-apply", &[Fault::KillFollower, Fault::SlowNetwork, Fault::KillLeader]),
    ("read-without-quorum", &[Fault::IsolateLeader, Fault::MuteLeader, Fault::IsolateLeader]),
];

/// The result of a mutant.
#[derive(Debug, Clone, PartialEq)]
pub struct MutantResult {
    /// The name of the mutant.
    pub mutant: String,
    /// The seed that caught it and the duration of that run, in seconds; `None` if it was not caught.
    pub caught_by: Option<(u64, f64)>,
    /// The violation that exposed it.
    pub violation: String,
    /// Violations of the correct build with the same seed and faults; `None` if it passed.
    pub correct_build_failed: Option<String>,
}

/// Runs every mutant with several seeds until it is caught.
///
/// # Errors
///
/// A run cannot start.
pub async fn run(
    program: PathBuf,
    first_seed: u64,
    tries: u64,
    only: &str,
    on_result: impl Fn(&MutantResult),
) -> anyhow::Result<Vec<MutantResult>> {
    anyhow::ensure!(program.is_file(), "{} does not exist: run `make mutants`", program.display());
    let mut results = Vec::new();
    for (name, faults) in MUTANTS.iter().filter(|(name, _)| name.contains(only)) {
        let mut result = MutantResult {
            mutant: (*name).to_owned(),
            caught_by: None,
            violation: String::new(),
            correct_build_failed: None,
        };
        for seed in first_seed..first_seed + tries {
            let mut scenario = Scenario::of(name, faults.to_vec());
            if *name == "stale-dispatch" {
                // About every other attempt times out, so that the next one often overlaps with a late
                // result.
                scenario.slow_task_ms = (800, 1_800);
            }
            let mut options = Options {
                scenario,
                seed,
                nodes: 3,
                faults: faults.len(),
                seconds: 0,
                mutant: Some(Mutant { program: program.clone(), name: (*name).to_owned() }),
            };
            let report = cluster::run(&options).await.with_context(|| format!("mutant {name}"))?.report;
            // An inconclusive run does not count as caught.
            if report.violations.is_empty() {
                continue;
            }
            result.caught_by = Some((seed, report.seconds));
            result.violation = report.violations.first().cloned().unwrap_or_default();
            options.mutant = None;
            let correct = cluster::run(&options).await?.report;
            result.correct_build_failed = (!correct.passed).then(|| correct.problems(3).join("; "));
            break;
        }
        on_result(&result);
        results.push(result);
    }
    Ok(results)
}
