//! Mutation testing of the scenarios: builds with a deliberate bug must be caught, and the correct build must
//! pass the same run.

use std::path::PathBuf;

use anyhow::Context as _;

use crate::{
    Mutant,
    cluster::{self, Fault, Options},
    report::Report,
    scenario::Scenario,
};

/// Parts of the messages that prove a bug. A failed run alone does not: it may have timed out on a busy machine.
type Symptoms = &'static [&'static str];

const LOST_WRITE: Symptoms = &["was acknowledged, but is missing", "not a prefix of", "nodes disagree"];
const STALE_READ: Symptoms = &["was called, but follows it"];
const STALE_RESULT: Symptoms = &["output of dispatch"];
/// The error of openraft when a node restarts.
const LOG_GAP: Symptoms = &["Cannot re-apply logs"];

/// Every mutant, with its symptoms and the faults that expose it.
const MUTANTS: [(&str, Symptoms, &[Fault]); 9] = [
    ("skip-fsync", LOST_WRITE, &[Fault::PowerCutAll, Fault::PowerCutAll, Fault::PowerCutAll]),
    ("acknowledge-early", LOST_WRITE, &[Fault::KillLeader, Fault::IsolateLeader, Fault::KillAll]),
    ("apply-before-commit", LOST_WRITE, &[Fault::IsolateLeader, Fault::KillLeader, Fault::IsolateLeader]),
    ("reply-before-apply", STALE_READ, &[Fault::KillFollower, Fault::SlowNetwork, Fault::KillLeader]),
    // Results are stuck behind the cut link while another worker has the task.
    ("stale-dispatch", STALE_RESULT, &[Fault::CutPair; 12]),
    ("reuse-node-id", LOST_WRITE, &[Fault::LostDisk, Fault::LostDisk, Fault::LostDisk]),
    ("purge-too-far", LOG_GAP, &[Fault::KillFollower, Fault::KillLeader, Fault::KillAll]),
    ("read-before-apply", STALE_READ, &[Fault::KillFollower, Fault::SlowNetwork, Fault::KillLeader]),
    ("read-without-quorum", STALE_READ, &[Fault::IsolateLeader, Fault::MuteLeader, Fault::IsolateLeader]),
];

/// The result of a mutant.
#[derive(Debug, Clone, PartialEq)]
pub struct MutantResult {
    /// The name of the mutant.
    pub mutant: String,
    /// The runs that showed none of its symptoms. They may have failed for other reasons.
    pub misses: Vec<Report>,
    /// The run that caught it, if any.
    pub catch: Option<Catch>,
}

/// A run that showed a symptom of its mutant.
#[derive(Debug, Clone, PartialEq)]
pub struct Catch {
    /// Duration of the run, in seconds.
    pub seconds: f64,
    /// The line of its violations that has the symptom.
    pub symptom: String,
    /// The run of the correct build with the same seed and faults.
    pub control: Report,
}

impl MutantResult {
    /// Whether the mutant was caught by a run that the correct build passes.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.catch.as_ref().is_some_and(|catch| catch.control.passed)
    }
}

/// Runs every mutant whose name contains `only` with several seeds, until it is caught.
///
/// # Errors
///
/// No mutant has such a name, a run cannot start, or its data cannot be removed.
pub async fn run(
    program: PathBuf,
    first_seed: u64,
    tries: u64,
    only: &str,
    on_result: impl Fn(&MutantResult),
) -> anyhow::Result<Vec<MutantResult>> {
    let chosen: Vec<_> = MUTANTS.into_iter().filter(|(name, ..)| name.contains(only)).collect();
    let names = MUTANTS.map(|(name, ..)| name).join(", ");
    anyhow::ensure!(!chosen.is_empty(), "--only: `{only}` matches no mutant; choose from {names}");
    anyhow::ensure!(program.is_file(), "{} does not exist: run `make chaos NAME=mutants`", program.display());
    let mut results = Vec::new();
    for (name, symptoms, faults) in chosen {
        let mut result = MutantResult { mutant: name.to_owned(), misses: Vec::new(), catch: None };
        for seed in first_seed..first_seed + tries {
            let mut scenario = Scenario::of(name, faults.to_vec());
            if name == "stale-dispatch" {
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
                mutant: Some(Mutant { program: program.clone(), name: name.to_owned() }),
            };
            let report = cluster::run(&options).await.with_context(|| format!("mutant {name}"))?.report;
            let Some(symptom) = find_symptom(&report.violations, symptoms) else {
                result.misses.push(report);
                continue;
            };
            // This failure is expected, so nobody needs its data.
            if let Some(kept) = &report.kept {
                std::fs::remove_dir_all(kept).with_context(|| format!("cannot remove {}", kept.display()))?;
            }
            options.mutant = None;
            // No other command has exactly this scenario.
            let control = Report { again: report.again, ..cluster::run(&options).await?.report };
            result.catch = Some(Catch { seconds: report.seconds, symptom: symptom.to_owned(), control });
            break;
        }
        on_result(&result);
        results.push(result);
    }
    Ok(results)
}

/// The first line with one of the symptoms. An error has many lines: it includes the ends of the nodes' logs.
fn find_symptom(violations: &[String], symptoms: Symptoms) -> Option<&str> {
    let mut lines = violations.iter().flat_map(|violation| violation.lines());
    lines.find(|line| symptoms.iter().any(|symptom| line.contains(symptom)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;
    use testkit::{
        checks,
        history::{Action, Operation, Outcome, appends_are_linearizable},
    };

    use super::*;

    #[test]
    fn only_its_own_symptoms_catch_a_mutant() {
        // An append, then a read that does not see it.
        let calls = [(Action::Append(7), 1), (Action::Read, 2)].map(|(action, second)| {
            let (at, outcome) = (Duration::from_secs(second), Outcome::Ok(Vec::new()));
            Operation { client: 0, on: "r".into(), action, called: at, returned: at, outcome }
        });
        let read = Operation { outcome: Outcome::Ok(vec![7]), ..calls[1].clone() };
        let late = json!({"type": "step_completed", "step": "a", "data": {"output": "s/a/1", "dispatch": 2}});
        let exited = |log: &str| vec![format!("the node exited with exit status: 1:\n{log}")];
        for (violations, expected) in [
            (appends_are_linearizable("r", &calls, &[]), Some(LOST_WRITE)),
            (appends_are_linearizable("r", &calls, &[7]), Some(STALE_READ)),
            (appends_are_linearizable("r", &[read], &[]), Some(LOST_WRITE)),
            (checks::outputs_match_their_dispatch("s", &[late]), Some(STALE_RESULT)),
            (exited("error: shard 0: Cannot re-apply logs"), Some(LOG_GAP)),
            (exited("error: address already in use"), None),
            (vec!["cannot read register r: 503 Service Unavailable".to_owned()], None),
        ] {
            for (name, symptoms, _) in MUTANTS {
                let is_caught = find_symptom(&violations, symptoms).is_some();
                assert_eq!(is_caught, expected == Some(symptoms), "{name}: {violations:?}");
            }
        }
    }

    #[tokio::test]
    async fn an_unknown_name_is_answered_with_the_known_ones() {
        let error = run(PathBuf::new(), 1, 1, "fsnyc", |_| {}).await.unwrap_err().to_string();
        assert!(error.starts_with("--only: `fsnyc` matches no mutant; choose from skip-fsync, "), "{error}");
    }
}
