//! The workflows that ship with the binary.

use serde_json::json;

/// Name and source of every built-in workflow.
pub const BUILTIN: [(&str, &str); 1] = [("code", include_str!("../builtin/code.yaml"))];

/// The source of a built-in workflow.
///
/// ```
/// assert!(workflow::compile("code", workflow::builtin("code").unwrap()).is_ok());
/// ```
#[must_use]
pub fn builtin(name: &str) -> Option<&'static str> {
    BUILTIN.iter().find(|(builtin, _)| *builtin == name).map(|(_, source)| *source)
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
