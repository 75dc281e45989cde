//! A vendor's answer while it is being read, in any wire format: text, tool calls, finish reason and usage.

use std::time::Duration;

use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::{CallError, Completion, ToolCall, Turn, Usage, error};

/// Maximum size of an answer, in bytes. Reading stops as soon as it is exceeded.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the data to send back to a vendor, in bytes. If there is more, none is sent.
const VENDOR_DATA_BYTES_MAX: usize = 128 << 10;

/// Why a model stopped. Only [`FinishReason::Stop`] means a complete answer, and [`FinishReason::ToolCalls`]
/// if tools were offered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FinishReason {
    /// The answer is complete.
    Stop,
    /// The answer reached the token limit.
    Length,
    /// The vendor withheld the answer, or the rest of it.
    Filter,
    /// The model refused to answer.
    Refusal,
    /// The model calls tools.
    ToolCalls,
    /// The vendor paused a long turn.
    Pause,
    /// Prompt and answer exceed the model's context window.
    Context,
    /// An unknown reason, as the vendor names it.
    Other(String),
}

impl FinishReason {
    /// Parses a vendor's name for the reason. Many vendors use OpenAI's names; some have their own.
    pub(crate) fn parse(name: &str) -> Self {
        match name.to_ascii_lowercase().as_str() {
            "stop" | "eos" | "eos_token" | "end_turn" | "stop_sequence" | "complete" | "completed" => {
                Self::Stop
            }
            "length" | "max_tokens" | "max_output_tokens" | "model_length" => Self::Length,
            "content_filter" | "safety" | "recitation" | "blocklist" | "prohibited_content" | "spii"
            | "image_safety" | "sensitive" => Self::Filter,
            "refusal" => Self::Refusal,
            "tool_calls" | "function_call" | "tool_use" | "unexpected_tool_call" => Self::ToolCalls,
            "pause_turn" => Self::Pause,
            "model_context_window_exceeded" => Self::Context,
            _ => Self::Other(name.to_owned()),
        }
    }

    /// The error that it means; `None` for a complete answer.
    fn error(&self, refusal: &str) -> Option<CallError> {
        let permanent = |code, message: &str| Some(CallError::permanent(code, message));
        match self {
            Self::Stop => None,
            Self::Length => permanent(
                "answer_cut",
                "the answer was truncated at the token limit: raise the step's max_tokens, or ask for less",
            ),
            Self::Filter => permanent("answer_withheld", "the vendor's content filter blocked the answer"),
            Self::Refusal if refusal.is_empty() => permanent("model_refused", "the model refused to answer"),
            Self::Refusal => permanent("model_refused", &format!("the model refused to answer: {refusal}")),
            Self::ToolCalls => {
                permanent("unexpected_tool_call", "the model called a tool, but the step offers none")
            }
            Self::Pause => {
                Some(CallError::transient("paused", "the vendor paused the model before it finished", false))
            }
            Self::Context => {
                permanent("context_exceeded", "prompt and answer exceed the model's context window")
            }
            Self::Other(name) => {
                let message = format!("the model stopped for an unknown reason: {name:?}");
                Some(CallError::transient("ended_abnormally", message, false))
            }
        }
    }
}

/// A tool call being read. Its arguments are JSON and may come in pieces.
#[derive(Debug, Default)]
pub(crate) struct Call {
    /// The vendor's index of the call, if its pieces have one.
    pub(crate) index: Option<u64>,
    pub(crate) id: String,
    pub(crate) tool: String,
    pub(crate) arguments: String,
    pub(crate) vendor_data: Value,
}

impl Call {
    /// Approximate memory, in bytes. Even an empty call takes some.
    fn bytes(&self) -> usize {
        let vendor_data = if self.vendor_data.is_null() { 0 } else { self.vendor_data.to_string().len() };
        size_of::<Self>() + self.id.len() + self.tool.len() + self.arguments.len() + vendor_data
    }
}

/// An answer being read.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    pub(crate) text: String,
    pub(crate) calls: Vec<Call>,
    /// Data that the vendor wants back unchanged, together with the results of the calls.
    vendor_data: Value,
    /// Size of all such data so far, including data that was dropped.
    vendor_data_bytes: usize,
    /// Whether the request offers tools. Only then may such data be needed.
    with_tools: bool,
    pub(crate) refusal: String,
    pub(crate) finish_reason: Option<FinishReason>,
    pub(crate) usage: Counts,
    /// Time from the request to the first chunk, if the answer is streamed.
    pub(crate) first_chunk: Option<Duration>,
    /// Whether the answer has ended, so that the rest of the stream is ignored.
    pub(crate) has_ended: bool,
    /// An error that the vendor reported during the answer, or instead of one.
    pub(crate) error: Option<CallError>,
}

/// What is needed to read the answer to a request.
#[derive(Debug, Default)]
pub(crate) struct RequestInfo {
    /// Size of the request's text, in bytes.
    pub(crate) bytes: usize,
    /// See [`Turn::origin`].
    pub(crate) origin: String,
}

/// Tokens as the vendor counts them. It may report them in parts; the latest value counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) sent: Option<u64>,
    pub(crate) received: Option<u64>,
    pub(crate) cached: Option<u64>,
    pub(crate) cache_written: Option<u64>,
    pub(crate) reasoning: Option<u64>,
}

impl Counts {
    /// Merges newly reported counts.
    pub(crate) fn update(&mut self, reported: Self) {
        for (known, reported) in [
            (&mut self.sent, reported.sent),
            (&mut self.received, reported.received),
            (&mut self.cached, reported.cached),
            (&mut self.cache_written, reported.cache_written),
            (&mut self.reasoning, reported.reasoning),
        ] {
            *known = reported.or(*known);
        }
    }
}

impl Answer {
    /// Records an error that a vendor reports as JSON. `null`, `false` and empty values are not errors: some
    /// vendors send them with every chunk.
    pub(crate) fn report(&mut self, value: Option<&Value>) {
        if let Some(found) = value.and_then(error::reported) {
            self.error.get_or_insert_with(|| found.during_answer());
        }
    }

    /// Whether it exceeds the maximum size of an answer.
    pub(crate) fn is_too_long(&self) -> bool {
        let calls: usize = self.calls.iter().map(Call::bytes).sum();
        self.text.len() + self.refusal.len() + calls > ANSWER_BYTES_MAX
    }

    /// Counts the size of data that the vendor wants back. Returns whether to keep the data.
    fn keeps(&mut self, bytes: usize) -> bool {
        self.vendor_data_bytes += bytes;
        if self.vendor_data_bytes > VENDOR_DATA_BYTES_MAX {
            self.vendor_data = Value::Null;
        }
        self.with_tools && self.vendor_data_bytes <= VENDOR_DATA_BYTES_MAX
    }

    /// Appends text to a field of the data that the vendor wants back.
    pub(crate) fn keep_text(&mut self, name: &str, text: &str) {
        if self.keeps(text.len()) {
            append(&mut self.vendor_data, name, text);
        }
    }

    /// Appends an item to a list in the data that the vendor wants back.
    pub(crate) fn keep_item(&mut self, name: &str, item: Value) {
        if self.keeps(item.to_string().len()) {
            match self.vendor_data.get_mut(name) {
                Some(Value::Array(items)) => items.push(item),
                _ => self.vendor_data[name] = vec![item].into(),
            }
        }
    }

    /// The last item of such a list.
    pub(crate) fn last_kept(&mut self, name: &str) -> Option<&mut Value> {
        self.vendor_data.get_mut(name)?.as_array_mut()?.last_mut()
    }

    /// Appends text to a field of the last item of such a list.
    pub(crate) fn keep_in_item(&mut self, name: &str, field: &str, text: &str) {
        if self.keeps(text.len())
            && let Some(item) = self.last_kept(name)
        {
            append(item, field, text);
        }
    }

    /// Finds the call that a piece belongs to, or adds it.
    ///
    /// Some vendors give all calls the same index, some give none, and some send a call's id only with its first
    /// piece.
    pub(crate) fn call(&mut self, index: Option<u64>, id: Option<String>) -> &mut Call {
        let id = id.unwrap_or_default();
        let is_same = |call: &Call| {
            (index.is_none() || call.index == index) && (id.is_empty() || call.id.is_empty() || call.id == id)
        };
        let place = self.calls.iter().rposition(is_same).unwrap_or(self.calls.len());
        if place == self.calls.len() {
            self.calls.push(Call { index, ..Call::default() });
        }
        let call = &mut self.calls[place];
        if !id.is_empty() {
            call.id = id;
        }
        call
    }

    /// Creates an empty answer.
    pub(crate) fn new(with_tools: bool) -> Self {
        Self { with_tools, ..Self::default() }
    }

    /// Turns the complete answer into the result of the call.
    pub(crate) fn finish(mut self, request: &RequestInfo) -> Result<Completion, CallError> {
        let usage = self.token_usage(request.bytes);
        let failed = |error: CallError| Err(CallError { usage: Some(usage), ..error });
        if self.is_too_long() {
            let message = format!("the answer is longer than {ANSWER_BYTES_MAX} bytes");
            return failed(CallError::permanent("answer_too_large", message));
        }
        if let Some(error) = self.error.take() {
            return failed(error);
        }
        let finish_reason = match self.finish_reason.take() {
            None => {
                let message = "the answer ended without a finish reason";
                return failed(CallError::transient("truncated", message, true));
            }
            Some(_) if !self.refusal.is_empty() => FinishReason::Refusal,
            // Some vendors report a plain stop although the model calls tools.
            Some(FinishReason::Stop) if !self.calls.is_empty() => FinishReason::ToolCalls,
            Some(finish_reason) => finish_reason,
        };
        let first_chunk = self.first_chunk;
        if self.with_tools && finish_reason == FinishReason::ToolCalls {
            let tool_calls = Some(self.turn(request));
            return Ok(Completion { text: String::new(), tool_calls, usage, first_chunk });
        }
        match finish_reason.error(&self.refusal) {
            Some(error) => failed(error),
            None => Ok(Completion { text: self.text, tool_calls: None, usage, first_chunk }),
        }
    }

    fn turn(self, request: &RequestInfo) -> Turn {
        let call = |Call { id, tool, arguments, vendor_data, .. }: Call| {
            let arguments = if arguments.trim().is_empty() { "{}".to_owned() } else { arguments };
            ToolCall { id, tool, arguments, vendor_data }
        };
        let calls = self.calls.into_iter().map(call).collect();
        Turn {
            text: self.text,
            calls,
            origin: request.origin.clone(),
            vendor_data: self.vendor_data,
            results: Vec::new(),
        }
    }

    /// The vendor's token counts. Missing ones are estimated at about four bytes per token.
    fn token_usage(&self, request_bytes: usize) -> Usage {
        let Counts { sent, received, cached, cache_written, reasoning } = self.usage;
        let estimate = |bytes: usize| (bytes as u64).div_ceil(4);
        let calls = self.calls.iter().map(|call| call.tool.len() + call.arguments.len());
        let answer_bytes = self.text.len() + calls.sum::<usize>();
        Usage {
            tokens_in: sent.unwrap_or_else(|| estimate(request_bytes)),
            tokens_out: received.unwrap_or_else(|| estimate(answer_bytes)),
            cached: cached.unwrap_or(0),
            cache_written: cache_written.unwrap_or(0),
            reasoning: reasoning.unwrap_or(0),
            estimated: sent.is_none() || received.is_none(),
        }
    }
}

fn append(object: &mut Value, name: &str, text: &str) {
    match object.get_mut(name) {
        Some(Value::String(before)) => before.push_str(text),
        // Indexing turns null into an object.
        _ => object[name] = text.into(),
    }
}

/// Parses a token count. Vendors write 12, 12.0, "12" or null; anything else is ignored.
pub(crate) fn tokens<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    Ok(count(&Value::deserialize(deserializer)?))
}

fn count(value: &Value) -> Option<u64> {
    const MAX: f64 = 9_007_199_254_740_992.0;
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked to be in 0..2^53")]
    let round = |number: f64| (0.0..MAX).contains(&number).then(|| number.round() as u64);
    match value {
        Value::Number(number) => number.as_u64().or_else(|| number.as_f64().and_then(round)),
        Value::String(text) => text.trim().parse().ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use machine::FailureClass;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_normal_stop_yields_an_answer() {
        let ended = |name: &str| {
            let finish_reason = Some(FinishReason::parse(name));
            let answer = Answer { text: "half".into(), finish_reason, ..Answer::default() };
            answer.finish(&RequestInfo::default()).map_err(|error| (error.code, error.class))
        };
        assert_eq!(ended("stop").unwrap().text, "half");
        assert!(ended("STOP").is_ok() && ended("end_turn").is_ok() && ended("eos").is_ok());
        for (name, code, class) in [
            ("length", "answer_cut", FailureClass::Permanent),
            ("MAX_TOKENS", "answer_cut", FailureClass::Permanent),
            ("content_filter", "answer_withheld", FailureClass::Permanent),
            ("refusal", "model_refused", FailureClass::Permanent),
            ("tool_calls", "unexpected_tool_call", FailureClass::Permanent),
            ("pause_turn", "paused", FailureClass::Transient),
            ("insufficient_system_resource", "ended_abnormally", FailureClass::Transient),
        ] {
            assert_eq!(ended(name), Err((code, class)), "{name}");
        }
        assert_eq!(Answer::default().finish(&RequestInfo::default()).unwrap_err().code, "truncated");
        let finish_reason = Some(FinishReason::Stop);
        let refused = Answer { refusal: "no".into(), finish_reason, ..Answer::default() };
        let error = refused.finish(&RequestInfo::default()).unwrap_err();
        assert!(error.message.contains("refused to answer: no"));
    }

    #[test]
    fn tool_call_pieces_are_matched_by_index_or_id() {
        let read = |pieces: &[(Option<u64>, &str, &str)]| {
            let mut answer = Answer::default();
            for (index, id, arguments) in pieces {
                let id = (!id.is_empty()).then(|| (*id).to_owned());
                answer.call(*index, id).arguments.push_str(arguments);
            }
            answer.calls.into_iter().map(|call| (call.id, call.arguments)).collect::<Vec<_>>()
        };
        let two = vec![("a".to_owned(), "12".to_owned()), ("b".to_owned(), "34".to_owned())];
        assert_eq!(
            read(&[(Some(0), "a", "1"), (Some(0), "", "2"), (Some(1), "b", "3"), (Some(1), "", "4")]),
            two
        );
        // All calls have index 0, and every piece has its call's id.
        assert_eq!(
            read(&[(Some(0), "a", "1"), (Some(0), "a", "2"), (Some(0), "b", "3"), (Some(0), "b", "4")]),
            two
        );
        assert_eq!(read(&[(None, "a", "1"), (None, "", "2"), (None, "b", "3"), (None, "", "4")]), two);
    }

    #[test]
    fn every_part_of_a_call_counts_towards_the_limit() {
        let long = "x".repeat(ANSWER_BYTES_MAX);
        for calls in [
            vec![Call { id: long.clone(), ..Call::default() }],
            vec![Call { tool: long.clone(), ..Call::default() }],
            vec![Call { vendor_data: long.into(), ..Call::default() }],
            (0..10_000).map(|_| Call::default()).collect(),
        ] {
            assert!(Answer { calls, ..Answer::default() }.is_too_long());
        }
        assert!(!Answer { calls: vec![Call::default()], ..Answer::default() }.is_too_long());
    }

    #[test]
    fn missing_token_counts_are_estimated_and_marked() {
        let finish_reason = Some(FinishReason::Stop);
        let mut answer = Answer { text: "x".repeat(41), finish_reason, ..Answer::default() };
        let usage = answer.token_usage(400);
        assert_eq!((usage.tokens_in, usage.tokens_out, usage.estimated), (100, 11, true));
        answer.usage.update(Counts { sent: Some(7), received: Some(1), ..Counts::default() });
        answer.usage.update(Counts { received: Some(9), reasoning: Some(4), ..Counts::default() });
        let usage = answer.finish(&RequestInfo { bytes: 400, ..RequestInfo::default() }).unwrap().usage;
        assert_eq!((usage.tokens_in, usage.tokens_out, usage.reasoning, usage.estimated), (7, 9, 4, false));
    }

    #[test]
    fn token_counts_are_parsed_from_numbers_and_strings() {
        for (value, expected) in [
            (json!(12), Some(12)),
            (json!(12.0), Some(12)),
            (json!("12"), Some(12)),
            (json!(null), None),
            (json!(-1), None),
            (json!({}), None),
        ] {
            assert_eq!(count(&value), expected, "{value}");
        }
    }
}
