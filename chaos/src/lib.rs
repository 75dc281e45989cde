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

/// The result of a run.
#[derive(Debug)]
pub struct Verdict {
    /// Statistics of the run, one per line.
    pub lines: Vec<String>,
    /// Violations found.
    pub violations: Vec<String>,
    /// Directory with the node's data and log, kept after a violation.
    pub kept: Option<PathBuf>,
}

impl Verdict {
    /// A verdict with a single violation and no statistics.
    pub(crate) fn from_violation(violation: String) -> Self {
        Self { lines: Vec::new(), violations: vec![violation], kept: None }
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
        for violation in self.violations.iter().take(20) {
            writeln!(f, "VIOLATION: {violation}")?;
        }
        if let Some(kept) = &self.kept {
            writeln!(f, "data and logs: {}", kept.display())?;
        }
        write!(f, "{}", if self.passed() { "PASSED" } else { "FAILED" })
    }
}
