//! The workflows that ship with the binary.

use std::sync::LazyLock;

use machine::Feature;
use serde_json::json;

/// Name and source of every built-in workflow.
pub const BUILTIN: [(&str, &str); 1] = [("code", include_str!("../builtin/code.yaml"))];

/// The sources of [`BUILTIN`] below feature level 5, which has no loops that repair.
static WITHOUT_REPAIRS: LazyLock<[String; BUILTIN.len()]> = LazyLock::new(|| {
    BUILTIN.map(|(_, source)| {
        source.split_inclusive('\n').filter(|line| line.trim() != "repairs: true").collect()
    })
});

/// The source of a built-in workflow, for shards at a feature level.
///
/// ```
/// assert!(workflow::compile("code", workflow::builtin("code", 5).unwrap()).is_ok());
/// ```
#[must_use]
pub fn builtin(name: &str, level: u32) -> Option<&'static str> {
    let index = BUILTIN.iter().position(|(builtin, _)| *builtin == name)?;
    Some(if Feature::Ledger.is_in(level) { BUILTIN[index].1 } else { WITHOUT_REPAIRS[index].as_str() })
}

/// Whether a source is that of a built-in workflow, at any feature level.
#[must_use]
pub fn is_builtin(source: &str) -> bool {
    BUILTIN.iter().any(|(_, builtin)| *builtin == source)
        || WITHOUT_REPAIRS.iter().any(|older| older == source)
}

/// The source of a workflow with one step, a task for the workers of a queue. It has the name of the queue.
///
/// The input of the session is that of the task, and the worker's result is the output of the session.
///
/// ```
/// assert!(workflow::compile("task", &workflow::task("emails")).is_ok());
/// ```
#[must_use]
pub fn task(queue: &str) -> String {
    json!({"name": queue, "steps": [{"id": "task", "task": {"queue": queue, "input": "input"}}]}).to_string()
}
