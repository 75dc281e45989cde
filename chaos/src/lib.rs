//! Fault injection into real node processes, with a simulated model vendor. Runs stay on this machine, are
//! bounded in size and duration, and end with a verdict.

mod acknowledged;
pub mod api;
pub mod backlog;
mod certificates;
pub mod cluster;
pub mod crash;
mod disk;
pub mod drill;
pub mod link;
pub mod majority;
pub mod moves;
pub mod mutants;
mod net;
mod pair;
pub mod poison;
pub use net::packets_per_second;
pub use pair::{Shape, Transport};
pub mod report;
pub mod scenario;
mod scratch;
mod testbed;
pub use testbed::Mutant;
pub mod suite;
pub mod vendor;

use std::path::PathBuf;

/// Number of violations that a verdict prints before its last one.
const VIOLATIONS_SHOWN: usize = 20;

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
        // Errors come last, and must not be hidden by many violations.
        let hidden = VIOLATIONS_SHOWN..self.violations.len().saturating_sub(1);
        for (at, violation) in self.violations.iter().enumerate() {
            if !hidden.contains(&at) {
                writeln!(f, "VIOLATION: {violation}")?;
            } else if at == hidden.start {
                writeln!(f, "({} more)", hidden.len())?;
            }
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

    #[test]
    fn many_violations_do_not_hide_an_error() {
        let mut verdict =
            Verdict { violations: (1..=30).map(|n| n.to_string()).collect(), ..Verdict::default() };
        verdict.record_error(Err(anyhow::anyhow!("timed out")));
        let end = "VIOLATION: 20\n(10 more)\nVIOLATION: timed out\nFAILED";
        assert!(verdict.to_string().ends_with(end), "{verdict}");
    }
}
