//! What the tasks of a session have saved, so that code can be replayed against it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{endpoint::Endpoint, operations::Operation};

/// Reads the saved results of a session's tasks.
pub const READ: Endpoint<JournalQuery, (), JournalPage> = Endpoint::new(Operation::GetJournal, |doc| {
    doc.summary("Read the tasks of a session that have saved results, as a worker would get them").description(
        "A page with `task` has the latest results of that task. The pages without one that follow have earlier ones.",
    );
});

/// Selects a page of saved results.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JournalQuery {
    /// The `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// Consecutive results of one task.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct JournalPage {
    /// Present on the first page of each task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<JournalTask>,
    /// Oldest first. It may be empty.
    pub saved: Vec<JournalResult>,
    /// The `cursor` for the next page; null on the last page.
    pub next_cursor: Option<String>,
}

/// A task that has saved results.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JournalTask {
    /// The id of its step.
    pub step: String,
    /// Its queue.
    pub queue: String,
    /// The status of its step.
    pub status: String,
    /// Its latest attempt, counted from 1.
    pub attempt: u32,
    /// The key for its side effects.
    pub idempotency_key: String,
    /// Its input as JSON text.
    pub input_json: String,
}

/// The result of a part or a wait.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct JournalResult {
    /// Its stored name.
    pub name: String,
    /// `model`, `tool`, `signal` or empty.
    pub kind: String,
    /// Its output as JSON text. A wait whose time ran out has neither this nor a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_json: Option<String>,
    /// Why it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<JournalFailure>,
    /// The data of the failure as JSON text; empty for none.
    pub failure_json: String,
}

/// The failure of a part or a child.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JournalFailure {
    /// A machine-readable code.
    pub code: String,
    /// A human-readable message.
    pub message: String,
    /// Whether a retry would fail again.
    pub permanent: bool,
}
