//! What a model was asked and has answered, as the messages of OpenTelemetry's conventions for generative AI.
//!
//! Everything comes from the event that ends an attempt, because an observer cannot read rows. So a call has only what
//! was new in it, and the text of a value that is stored in chunks is out of reach.
//!
//! The form is that of release 1.41.0 of the conventions: JSON in a string, with a `finish_reason` in each answer.
//! Later ones want nested values, of which Phoenix shows no message, and Langfuse only the raw OTLP.

use bytes::Bytes;
use machine::{Call, EventData};
use providers::{Redactor, Role, Turn, parse_files, parse_messages};
use serde::Deserialize;
use serde_json::{Value as Json, json};

use crate::{
    attribute::{Attribute, Value},
    gen_ai::{self, has_request},
};

/// Maximum size of an attribute, in bytes. A full batch and one more span with all three stay below 1 MiB.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
/// Sizes to which texts are shortened, in bytes. The first with which the attribute fits is taken.
const TEXT_BYTES_MAX: [usize; 4] = [16 << 10, 4 << 10, 1 << 10, 128];

/// The JSON of the attributes of an attempt's calls.
#[derive(Debug, Default)]
pub(super) struct Content {
    system: Option<String>,
    input: Option<String>,
    /// What the last call with the request has answered.
    output: Option<String>,
    /// Size of the values of which nothing is exported.
    omitted_bytes: usize,
}

/// The fields of a stored transcript that are exported.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Transcript {
    system: String,
    messages: Json,
    files: Json,
    prompt: String,
    correction: String,
    reasoning: String,
    answer: String,
}

/// A part of a message, with its whole text.
enum Part {
    Text(String),
    Reasoning(String),
    ToolCall { id: String, name: String, arguments: String },
}

impl Content {
    /// The content of an event; `None` if it has no transcript, which is how agents keep their texts to themselves.
    pub(super) fn of(event: &EventData, redactor: &Redactor) -> Option<Self> {
        let (stored, last) =
            (event.transcript()?, event.report()?.calls.iter().rfind(|call| has_request(call))?);
        let mut builder = Builder { redactor, omitted_bytes: 0 };
        let transcript: Transcript =
            builder.inline(stored).and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default();
        let output = builder.output(event, last, &transcript);
        let system = builder.system(&transcript.system);
        let input = builder.input(transcript);
        Some(Self { system, input, output, omitted_bytes: builder.omitted_bytes })
    }

    /// The attributes of a call. Every model of a fallback chain was sent the same request.
    pub(super) fn attributes(&self, is_last: bool) -> impl Iterator<Item = Attribute<'_>> {
        let texts = [
            (gen_ai::SYSTEM_INSTRUCTIONS, self.system.as_deref()),
            (gen_ai::INPUT_MESSAGES, self.input.as_deref()),
            (gen_ai::OUTPUT_MESSAGES, self.output.as_deref().filter(|_| is_last)),
        ];
        let omitted = i64::try_from(self.omitted_bytes).ok().filter(|bytes| *bytes > 0);
        let texts = texts.into_iter().filter_map(|(name, text)| Some((name, Value::Text(text?))));
        texts.chain(omitted.map(|bytes| ("orchestra.omitted_bytes", Value::Number(bytes))))
    }
}

struct Builder<'a> {
    /// Events store answers with whatever secrets they have, and transcripts those in the base64 of text files.
    redactor: &'a Redactor,
    omitted_bytes: usize,
}

impl Builder<'_> {
    /// The JSON of a stored value, unless it is a manifest.
    fn inline<'v>(&mut self, stored: &'v Bytes) -> Option<&'v [u8]> {
        if machine::is_chunked(stored) {
            self.omitted_bytes += machine::value_len(stored);
            return None;
        }
        Some(&stored[..])
    }

    fn text(&self, text: &str) -> Option<Part> {
        (!text.is_empty()).then(|| Part::Text(self.redactor.redact(text)))
    }

    fn content(&self, content: &providers::Content) -> Option<Part> {
        match content {
            providers::Content::Text(text) => self.text(text),
            providers::Content::File(file) => Some(Part::Text(format!("[{} left out]", file.media_type()))),
        }
    }

    fn system(&mut self, system: &str) -> Option<String> {
        let part = self.text(system)?;
        self.fitted(|bytes_max| json!([part.json(bytes_max)]))
    }

    fn input(&mut self, transcript: Transcript) -> Option<String> {
        let mut messages: Vec<(&str, Vec<Part>)> = Vec::new();
        for message in parse_messages(transcript.messages).unwrap_or_default() {
            let role = match message.role {
                Role::System => "system",
                Role::User => "user",
                Role::Assistant => "assistant",
            };
            messages.push((role, message.content.iter().filter_map(|part| self.content(part)).collect()));
        }
        let files = parse_files(transcript.files).unwrap_or_default();
        let files = files.iter().filter_map(|file| self.content(file));
        messages.push(("user", files.chain(self.text(&transcript.prompt)).collect()));
        messages.push(("user", self.text(&transcript.correction).into_iter().collect()));
        messages.retain(|(_, parts)| !parts.is_empty());
        if messages.is_empty() {
            return None;
        }
        self.fitted(|bytes_max| {
            let messages = messages.iter();
            messages.map(|(role, parts)| json!({"role": role, "parts": list(parts, bytes_max)})).collect()
        })
    }

    fn output(&mut self, event: &EventData, call: &Call, transcript: &Transcript) -> Option<String> {
        let (mut parts, unusable) = (Vec::new(), call.answer.as_deref().unwrap_or_default());
        // After a failure, the reasoning may be that of an earlier model, and the event's answer that of the cache.
        if call.failure.is_none() && !transcript.reasoning.is_empty() {
            parts.push(Part::Reasoning(self.redactor.redact(&transcript.reasoning)));
        }
        match event {
            _ if call.failure.is_some() => parts.extend(self.text(unusable)),
            EventData::ToolsCalled { answer, .. } => {
                let turn: Turn = self
                    .inline(answer)
                    .and_then(|json| serde_json::from_slice(json).ok())
                    .unwrap_or_default();
                parts.extend(self.text(&turn.text));
                parts.extend(turn.calls.into_iter().map(|call| Part::ToolCall {
                    arguments: self.redactor.redact(&call.arguments),
                    id: call.id,
                    name: call.tool,
                }));
            }
            EventData::StepCompleted { output: Some(output), .. } if transcript.answer.is_empty() => {
                let text = self.inline(output).map(readable).unwrap_or_default();
                parts.extend(self.text(&text));
            }
            _ => parts.extend(self.text(&transcript.answer).or_else(|| self.text(unusable))),
        }
        let finish_reason = gen_ai::finish_reason(call, matches!(event, EventData::ToolsCalled { .. }));
        if parts.is_empty() {
            return None;
        }
        self.fitted(|bytes_max| {
            json!([{"role": "assistant", "parts": list(&parts, bytes_max), "finish_reason": finish_reason}])
        })
    }

    /// The JSON of an attribute with the longest texts that fit. Cutting the JSON itself would make it unreadable.
    fn fitted(&mut self, build: impl Fn(usize) -> Json) -> Option<String> {
        let mut largest = 0;
        for bytes_max in TEXT_BYTES_MAX {
            let json = build(bytes_max).to_string();
            if json.len() <= ATTRIBUTE_BYTES_MAX {
                return Some(json);
            }
            largest = largest.max(json.len());
        }
        self.omitted_bytes += largest;
        None
    }
}

impl Part {
    fn json(&self, bytes_max: usize) -> Json {
        match self {
            Self::Text(text) => json!({"type": "text", "content": machine::excerpt(text, bytes_max)}),
            Self::Reasoning(text) => {
                json!({"type": "reasoning", "content": machine::excerpt(text, bytes_max)})
            }
            Self::ToolCall { id, name, arguments } => {
                let text = machine::excerpt(arguments, bytes_max);
                let parsed: Option<Json> = serde_json::from_str(&text).ok();
                let (id, arguments) =
                    (Some(id).filter(|id| !id.is_empty()), parsed.unwrap_or_else(|| text.into()));
                json!({"type": "tool_call", "id": id, "name": name, "arguments": arguments})
            }
        }
    }
}

fn list(parts: &[Part], bytes_max: usize) -> Json {
    parts.iter().map(|part| part.json(bytes_max)).collect()
}

/// An output as a text: a string itself, and anything else as JSON.
fn readable(json: &[u8]) -> String {
    serde_json::from_slice(json).unwrap_or_else(|_| String::from_utf8_lossy(json).into_owned())
}

#[cfg(test)]
mod tests {
    use ids::{Attempt, Dispatch, Timestamp};
    use machine::{Failure, FailureClass, Report};

    use super::*;

    const SECRET: &str = "sk-0123456789abcdef0123456789abcdef";

    fn stored(json: &Json) -> Bytes {
        json.to_string().into()
    }

    /// The manifest of a value of 300,000 bytes.
    fn manifest() -> Bytes {
        [&[0_u8; 37][..], &300_000_u32.to_be_bytes()[..]].concat().into()
    }

    /// The attributes of the last call of a step that has completed, or of an earlier one.
    fn attributes(transcript: Option<Bytes>, output: Bytes, call: Call, is_last: bool) -> Json {
        let report = Some(Box::new(Report { calls: vec![call], transcript, ..Report::default() }));
        let (attempt, dispatch, started_at) = (Attempt(1), Dispatch(1), Timestamp(1));
        let event = EventData::StepCompleted { attempt, dispatch, started_at, output: Some(output), report };
        let redactor = Redactor::default();
        redactor.learn(SECRET);
        let content = Content::of(&event, &redactor).unwrap_or_default();
        let parsed = content.attributes(is_last).map(|(name, value)| match value {
            Value::Text(text) => {
                assert!(text.len() <= ATTRIBUTE_BYTES_MAX, "{name} has {} bytes", text.len());
                (name, serde_json::from_str::<Json>(text).unwrap())
            }
            other => (name, other.to_json()),
        });
        parsed.collect()
    }

    fn answered(transcript: &Json, output: &Json) -> Json {
        attributes(Some(stored(transcript)), stored(output), Call::default(), true)
    }

    fn text(content: &str) -> Json {
        json!({"type": "text", "content": content})
    }

    #[test]
    fn a_request_and_its_answer_become_messages_without_secrets() {
        let transcript = json!({
            "messages": [{"role": "assistant", "content": "Hello."}],
            "files": {"media_type": "application/pdf", "base64": "JVBERi0xLjQK"},
            "system": "Be brief.", "prompt": "Which key?", "correction": "Again.", "reasoning": "Hm.",
        });
        let parts = json!([{"type": "reasoning", "content": "Hm."}, text("It is [redacted]")]);
        let expected = json!({
            "gen_ai.system_instructions": [text("Be brief.")],
            "gen_ai.input.messages": [
                {"role": "assistant", "parts": [text("Hello.")]},
                {"role": "user", "parts": [text("[application/pdf left out]"), text("Which key?")]},
                {"role": "user", "parts": [text("Again.")]},
            ],
            "gen_ai.output.messages": [{"role": "assistant", "parts": parts, "finish_reason": "stop"}],
        });
        assert_eq!(answered(&transcript, &json!(format!("It is {SECRET}"))), expected);
    }

    #[test]
    fn an_answer_is_exported_as_it_was_written_and_only_with_its_own_call() {
        let transcript = json!({"answer": "[ 1 ]"});
        let output = &answered(&transcript, &json!([1]))[gen_ai::OUTPUT_MESSAGES];
        assert_eq!(output[0]["parts"], json!([text("[ 1 ]")]));
        let of = |call, is_last| attributes(Some(stored(&transcript)), stored(&json!([1])), call, is_last);
        assert_eq!(of(Call::default(), false), json!({}));
        let failure = Some(Failure::new(FailureClass::Transient, "timeout", String::new()));
        let broken_off = Call { failure, answer: Some("[ 2".into()), ..Call::default() };
        let expected = json!([{"role": "assistant", "parts": [text("[ 2")], "finish_reason": "error"}]);
        assert_eq!(of(broken_off, true)[gen_ai::OUTPUT_MESSAGES], expected);
    }

    #[test]
    fn the_check_of_a_provider_does_not_take_the_place_of_the_last_call() {
        let failure = Some(Failure::new(FailureClass::Transient, "timeout", String::new()));
        let calls = vec![
            Call { failure, answer: Some("[ 2".into()), ..Call::default() },
            Call { adjustments: vec![providers::PROBE_NOTE.to_owned()], ..Call::default() },
        ];
        let report =
            Some(Box::new(Report { calls, transcript: Some(stored(&json!({}))), ..Report::default() }));
        let (attempt, dispatch, started_at) = (Attempt(1), Dispatch(1), Timestamp(1));
        let event = EventData::StepCompleted { attempt, dispatch, started_at, output: None, report };
        let output = Content::of(&event, &Redactor::default()).unwrap().output.unwrap();
        let expected = json!([{"role": "assistant", "parts": [text("[ 2")], "finish_reason": "error"}]);
        assert_eq!(serde_json::from_str::<Json>(&output).unwrap(), expected);
    }

    #[test]
    fn a_call_without_a_transcript_has_no_content() {
        assert_eq!(attributes(None, stored(&json!("private")), Call::default(), true), json!({}));
    }

    #[test]
    fn manifests_are_counted_and_not_exported() {
        let both = attributes(Some(manifest()), manifest(), Call::default(), true);
        assert_eq!(both, json!({"orchestra.omitted_bytes": 600_000}));
        let request = attributes(Some(manifest()), stored(&json!("Yes.")), Call::default(), true);
        assert_eq!(request[gen_ai::OUTPUT_MESSAGES][0]["parts"], json!([text("Yes.")]));
    }

    #[test]
    fn texts_are_shortened_until_their_attribute_fits() {
        let of = |count: usize, bytes: usize| {
            let messages = vec![json!({"role": "user", "content": "x".repeat(bytes)}); count];
            answered(&json!({"messages": messages}), &json!("Yes."))
        };
        for (count, bytes_max) in [(1, 16 << 10), (10, 4 << 10)] {
            let expected = text(&machine::excerpt(&"x".repeat(20_000), bytes_max));
            assert_eq!(of(count, 20_000)[gen_ai::INPUT_MESSAGES][count - 1]["parts"][0], expected);
        }
        let countless = of(2_000, 1);
        assert!(countless[gen_ai::INPUT_MESSAGES].is_null() && countless["orchestra.omitted_bytes"].is_u64());
    }
}
