//! `[evaluation]`: resource limits for evaluating the texts of workflows.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Limits for evaluating a template, an expression, a schema or a workflow.
///
/// The node evaluates plain texts (paths, literals, and templates of them) itself. All others run in separate
/// processes under these limits. A text that exceeds them fails its step with `evaluation_failed`. The limits
/// grow with variables of 2 MiB or more, which one further process handles.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Evaluation {
    /// Memory per evaluation in MiB, 8 to 4,096. Default: 64.
    pub memory_mib: u64,
    /// CPU time per evaluation in milliseconds, 10 to 60,000. Default: 1,000.
    pub cpu_ms: u64,
    /// Concurrent evaluations, 1 to 64. Default: 0, which means one per core, up to 4, and fewer on a small node.
    /// Tenants take turns, and one further process is for a tenant that has none.
    pub processes: usize,
}

impl Default for Evaluation {
    fn default() -> Self {
        Self { memory_mib: 64, cpu_ms: 1_000, processes: 0 }
    }
}

impl Evaluation {
    pub(super) fn check(&self) -> Result<(), String> {
        if !(8..=4_096).contains(&self.memory_mib)
            || !(10..=60_000).contains(&self.cpu_ms)
            || self.processes > 64
        {
            return Err(format!(
                "[evaluation] needs memory_mib from 8 to 4096, cpu_ms from 10 to 60000 and at most 64 processes; found \
                 {self:?}"
            ));
        }
        Ok(())
    }

    /// Converts the limits to the evaluator's options.
    pub(crate) fn options(&self) -> evaluator::Options {
        let limits =
            evaluator::Limits { memory: self.memory_mib << 20, cpu: Duration::from_millis(self.cpu_ms) };
        let mut options = evaluator::Options::of_this_program(limits);
        // At least two if there are cores for them, so that one slow text does not hold up all others.
        let fitting = usize::try_from(headroom::scaled(4).max(2)).unwrap_or(usize::MAX);
        options.children = if self.processes > 0 { self.processes } else { options.children.min(fitting) };
        options
    }
}
