//! What a model was asked, and how it reasoned: the transcript in the report of an attempt.
//!
//! It has only what the session does not store anyway. The request is in the first transcript of a step, because later
//! attempts and turns repeat it. Tool calls, their results and plain answers are in events.

use bytes::Bytes;
use ids::Seq;
use machine::{Read as _, StepDetail, limits};
use providers::{Delta, RedactedObject, Request};
use serde_json::{Value, json};
use workflow::Agent;

use crate::job::{Job, StepRows};

/// Maximum size of the reasoning in a transcript, in bytes.
const REASONING_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a transcript, in bytes. It leaves room for the answer in the same command.
const TRANSCRIPT_BYTES_MAX: usize = limits::LARGE_VALUE_BYTES_MAX - 4 * limits::TURN_BYTES_MAX;

/// A transcript that is being written.
pub(super) struct Transcript {
    json: RedactedObject,
    has_request: bool,
}

/// Begins the transcript of this attempt; `None` if it gets none.
pub(super) fn begin(job: &Job, agent: &Agent, rows: &StepRows<'_>) -> Option<Transcript> {
    let router = &job.context.services.router;
    if agent.no_transcript || !router.has_transcripts() {
        return None;
    }
    let answered =
        if let StepDetail::Turn { answered, .. } = rows.row.detail { Some(answered) } else { None };
    let failed = rows.row.failed.filter(|_| job.work.attempt.0 > 1);
    let has_transcript = |seq: Seq| {
        rows.view.event(job.work.session, seq).is_some_and(|event| event.data.transcript().is_some())
    };
    let has_request = !answered.into_iter().chain(failed).any(has_transcript);
    Some(Transcript { json: router.redactor().object(), has_request })
}

impl Transcript {
    /// Adds the values of `messages` and `files` as they are, so that they have the chunks of where they came from.
    pub(super) fn add_given(&mut self, messages: &Value, files: &Value) {
        if self.has_request {
            self.json.value("messages", messages);
            self.json.value("files", files);
        }
    }

    /// Says which exchanges of a conversation the model was sent. Every attempt decides that anew.
    pub(super) fn add_conversation(&mut self, reference: &Value) {
        self.json.value("conversation", reference);
    }

    pub(super) fn add_request(&mut self, request: &Request) {
        self.add_text("correction", &request.correction);
        if !self.has_request {
            return;
        }
        self.add_text("system", &request.system);
        // Readers know by this field that the transcript has the request.
        self.json.text("prompt", &request.prompt);
        if !request.tools.is_empty() {
            let tools = request.tools.iter();
            let tools = tools.map(|tool| {
                json!({"name": tool.name, "description": tool.description,
                "arguments": tool.arguments})
            });
            self.json.value("tools", &tools.collect::<Value>());
        }
        if let Some(schema) = &request.schema {
            self.json.value("schema", schema);
        }
        self.json.value("max_tokens", &json!((request.max_tokens > 0).then_some(request.max_tokens)));
        self.json.value("temperature", &json!(request.temperature));
        self.json.value("effort", &json!(request.effort));
    }

    /// Its JSON; `None` if it is too large. `answer` is empty if the event has it.
    pub(super) fn finish(mut self, reasoning: &Reasoning, answer: &str) -> Option<Bytes> {
        self.add_text("reasoning", &reasoning.text);
        self.add_text("answer", answer);
        Some(self.json.finish()).filter(|json| json.len() <= TRANSCRIPT_BYTES_MAX).map(Bytes::from)
    }

    fn add_text(&mut self, name: &str, text: &str) {
        if !text.is_empty() {
            self.json.text(name, text);
        }
    }
}

/// The reasoning of the last model that wrote anything.
#[derive(Debug, Default)]
pub(super) struct Reasoning {
    text: String,
    is_cut: bool,
    /// Whether another call has begun, which may still fail without a word.
    is_outdated: bool,
}

impl Reasoning {
    pub(super) fn push(&mut self, delta: &Delta<'_>) {
        if matches!(delta, Delta::Restart) {
            self.is_outdated = true;
        } else if self.is_outdated {
            *self = Self::default();
        }
        match delta {
            Delta::Reasoning(_) if self.is_cut => {}
            Delta::Reasoning(text) if self.text.len() + text.len() > REASONING_BYTES_MAX => {
                // At the end of a word, so that no beginning of a secret remains.
                self.text.push_str(&text[..text.floor_char_boundary(REASONING_BYTES_MAX - self.text.len())]);
                self.text.truncate(self.text.rfind(char::is_whitespace).unwrap_or(0));
                self.text.push_str("\n[the rest is left out]");
                self.is_cut = true;
            }
            Delta::Reasoning(text) => self.text.push_str(text),
            Delta::Text(_) | Delta::Restart | Delta::Used(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(deltas: &[Delta<'_>]) -> String {
        let mut reasoning = Reasoning::default();
        for delta in deltas {
            reasoning.push(delta);
        }
        reasoning.text
    }

    #[test]
    fn the_reasoning_is_that_of_the_last_model_that_wrote() {
        assert_eq!(kept(&[Delta::Reasoning("a"), Delta::Reasoning("b"), Delta::Restart]), "ab");
        assert_eq!(kept(&[Delta::Reasoning("a"), Delta::Restart, Delta::Reasoning("b")]), "b");
        assert_eq!(kept(&[Delta::Reasoning("a"), Delta::Restart, Delta::Text("b")]), "");
        let long = format!("a {}", "é".repeat(REASONING_BYTES_MAX));
        assert_eq!(kept(&[Delta::Reasoning(&long), Delta::Reasoning("b")]), "a\n[the rest is left out]");
    }
}
