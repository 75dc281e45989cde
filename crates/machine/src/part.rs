//! What a task saves about a part, beside its result. Since feature level 4.

use alloc::{string::String, vec::Vec};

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
    /// What has happened in it, in order. Since feature level 5.
    pub items: Vec<PartItem>,
    /// What a part of the kinds [`Part::WITH_SUBJECT`] is about. Since feature level 5.
    pub subject: String,
}

/// An answer of a model, a call of a tool or its result, without the wrapping of a framework.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PartItem {
    /// One of the constants of this type.
    pub kind: String,
    /// The name of the agent.
    pub agent: String,
    /// Identifies a call of a model; 0 for none.
    pub call: u64,
    /// The name of the tool.
    pub tool: String,
    /// Pairs the call of a tool with its result.
    pub tool_call: String,
    /// The answer, the arguments or the result.
    pub text: String,
    /// Whether the result is an error.
    pub failed: bool,
    /// Whether the session's stream leaves it out.
    pub hidden: bool,
}

impl PartItem {
    /// The kind of a model's answer.
    pub const ANSWER: &'static str = "answer";
    /// The kind of a model's request to run a tool.
    pub const TOOL_CALLED: &'static str = "tool_called";
    /// The kind of the result of a tool.
    pub const TOOL_RESULT: &'static str = "tool_result";

    /// Size of its texts, in bytes.
    #[must_use]
    pub fn content_len(&self) -> usize {
        self.kind.len() + self.agent.len() + self.tool.len() + self.tool_call.len() + self.text.len()
    }
}

impl Part {
    /// The kind of a call of a model.
    pub const MODEL: &'static str = "model";
    /// The kind of a call of a tool.
    pub const TOOL: &'static str = "tool";
    /// The kind of the result of a child, which the leader saves.
    pub const CHILD: &'static str = "child";
    /// The kind of the first result of a turn, which the leader saves. Its input says which exchanges are its history.
    pub const CONVERSATION: &'static str = "conversation";
    /// The kind of a result that becomes the state of the session's conversation.
    pub const STATE: &'static str = "state";
    /// The kind of the result that says what a turn adds to its conversation when it completes.
    pub const TURN: &'static str = "turn";
    /// The kind of the reply to an update, whose id is its subject.
    pub const REPLY: &'static str = "reply";
    /// The same for the reason why an update is refused.
    pub const REFUSAL: &'static str = "refusal";
    /// The kind of a value that is published under its subject.
    pub const PUBLISHED: &'static str = "published";
    /// The kind of a result that closes the task's question whose name is its subject.
    pub const WITHDRAWAL: &'static str = "withdrawal";
    /// The kind of a number that becomes the session's score whose name is its subject.
    pub const SCORE: &'static str = "score";
    /// The kinds that have a subject.
    pub const WITH_SUBJECT: [&'static str; 5] =
        [Self::REPLY, Self::REFUSAL, Self::PUBLISHED, Self::WITHDRAWAL, Self::SCORE];

    /// Size of its values and texts, in bytes.
    #[must_use]
    pub fn content_len(&self) -> usize {
        let names = self.report.as_ref().map_or(0, |report| 2 * (report.provider.len() + report.model.len()));
        let values: usize = self.input.iter().chain(&self.failure_data).map(Value::len).sum();
        let items: usize = self.items.iter().map(PartItem::content_len).sum();
        values + self.kind.len() + self.subject.len() + names + items
    }
}

impl SavedResult {
    /// The part's call of a model.
    #[must_use]
    pub fn report(&self) -> Option<&Report> {
        self.part.as_ref()?.report.as_ref()
    }

    /// What has happened in the part.
    #[must_use]
    pub fn items(&self) -> &[PartItem] {
        self.part.as_ref().map(|part| part.items.as_slice()).unwrap_or_default()
    }
}

/// What these parts have used together.
pub(crate) fn usage(results: &[SavedResult]) -> Usage {
    let mut total = Usage::default();
    results.iter().filter_map(SavedResult::report).for_each(|report| total += report.usage);
    total
}
