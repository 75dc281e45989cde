//! Fault injection into real node processes, with a simulated model vendor. Runs stay on this machine, are
//! bounded in size and duration, and end with a verdict.
//!
//! | where | what |
//! |---|---|
//! | `cluster/` | faults of nodes and of whole regions under load, and the checks of the recorded history |
//! | `cluster/figures/` | an oracle for service levels and cost, after each kind of fault |
//! | `cluster/pressure/` | overload, a lack of files and a full disk, under a cap on memory |
//! | `cluster/scale/` | a cluster that grows and shrinks, with faults during its moves |
//! | `world/` | a world under `up`: its faults, its upgrade and its benchmark |
//! | `sizes/` | one large session |
//! | `launcher/` | starts the processes of regions that are set up by hand |
//! | `net/` | a switch in user space between TUN devices |
//! | `disk/` | a file system in memory that can lose power |
//! | `../scenarios/` | which faults a run injects |
//! | `../mutants/` | deliberate bugs, each with the test that has to notice it |
//!
//! - **Invariant:** a run whose faults had no effect fails.
//!
//! Every run checks that nothing acknowledged is lost, that reads and writes are linearizable, that replicas agree, and
//! that a client which retries succeeds in time. The heads of `cluster/agents/`, `cluster/retention/` and `world/` list
//! their further checks. If a fault or a final read times out, a run checks only for lost or reordered writes.

mod acknowledged;
pub mod api;
pub mod backlog;
mod certificates;
pub mod cluster;
pub mod crash;
mod disk;
pub mod drill;
mod launcher;
pub mod link;
pub mod majority;
pub mod moves;
pub mod mutants;
mod net;
mod noise;
mod pair;
pub mod poison;
pub use net::{UNSUPPORTED, packets_per_second};
pub use pair::{Shape, Transport};
mod relay;
pub mod report;
pub mod scenario;
mod scratch;
pub mod sizes;
mod standbys;
mod testbed;
pub use testbed::Mutant;
pub mod suite;
pub mod vendor;
pub mod world;

use std::path::PathBuf;

/// Number of violations that a verdict or a page shows before the last one.
const VIOLATIONS_SHOWN: usize = 20;

/// The first `shown` violations and the last one, with a count of those in between. The error that ended a run comes
/// last, and many violations must not hide it.
fn abridge(mut violations: Vec<String>, shown: usize) -> Vec<String> {
    let hidden = shown..violations.len().saturating_sub(1);
    if hidden.len() > 1 {
        let count = format!("({} more)", hidden.len());
        violations.splice(hidden, [count]);
    }
    violations
}

/// The result of a run.
#[derive(Debug, Default)]
pub struct Verdict {
    /// Statistics of the run, one per line.
    pub lines: Vec<String>,
    /// Violations found.
    pub violations: Vec<String>,
    /// Directory with the node's data and log, kept after a violation.
    pub kept: Option<PathBuf>,
}

impl Verdict {
    /// Adds the error of a check, if any, after the violations found so far.
    pub(crate) fn record_error(&mut self, checked: anyhow::Result<()>) {
        self.violations.extend(checked.err().map(|error| format!("{error:#}")));
    }

    /// Whether the run found no violation.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.violations.is_empty()
    }
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for line in &self.lines {
            writeln!(f, "{line}")?;
        }
        let violations = self.violations.iter().map(|violation| format!("VIOLATION: {violation}"));
        for line in abridge(violations.collect(), VIOLATIONS_SHOWN) {
            writeln!(f, "{line}")?;
        }
        if let Some(kept) = &self.kept {
            writeln!(f, "data and logs: {}", kept.display())?;
        }
        write!(f, "{}", if self.passed() { "PASSED" } else { "FAILED" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Report;

    #[test]
    fn many_violations_do_not_hide_an_error() {
        let mut verdict =
            Verdict { violations: (1..=30).map(|n| n.to_string()).collect(), ..Verdict::default() };
        verdict.record_error(Err(anyhow::anyhow!("timed out")));
        let end = "VIOLATION: 20\n(10 more)\nVIOLATION: timed out\nFAILED";
        assert!(verdict.to_string().ends_with(end), "{verdict}");

        let proves_little = vec!["no leadership change".to_owned()];
        let report = Report { violations: verdict.violations, proves_little, ..Report::default() };
        assert_eq!(report.problems(2), ["1", "2", "(28 more)", "timed out", "no leadership change"]);
        assert_eq!(report.problems(30)[..31], report.violations);
        let page = report::page(&[report]);
        assert!(page.contains("- 20\n- (10 more)\n- timed out\n- no leadership change\n"), "{page}");
    }
}
