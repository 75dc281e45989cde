//! What a task saves about a part, beside its result. Since feature level 4.

use alloc::string::String;

use crate::{Report, SavedResult, Usage, Value};

/// The details of a part. Its values are never stored in chunks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Part {
    /// One of the constants of this type, or empty.
    pub kind: String,
    /// What it was given.
    pub input: Option<Value>,
    /// How long it took, in milliseconds.
    pub duration_ms: u64,
    /// What a worker needs to raise its failure again.
    pub failure_data: Option<Value>,
    /// Its call of a model, without a transcript.
    pub report: Option<Report>,
}

impl Part {
    /// The kind of a call of a model.
    pub const MODEL: &'static str = "model";
    /// The kind of a call of a tool.
    pub const TOOL: &'static str = "tool";
    /// The kind of the result of a child, which the leader saves.
    pub const CHILD: &'static str = "child";

    /// Size of its values and texts, in bytes.
    #[must_use]
    pub fn content_len(&self) -> usize {
        let names = self.report.as_ref().map_or(0, |report| 2 * (report.provider.len() + report.model.len()));
        self.input.iter().chain(&self.failure_data).map(Value::len).sum::<usize>() + self.kind.len() + names
    }
}

impl SavedResult {
    /// The part's call of a model.
    #[must_use]
    pub fn report(&self) -> Option<&Report> {
        self.part.as_ref()?.report.as_ref()
    }
}

/// What these parts have used together.
pub(crate) fn usage(results: &[SavedResult]) -> Usage {
    let mut total = Usage::default();
    results.iter().filter_map(SavedResult::report).for_each(|report| total += report.usage);
    total
}
