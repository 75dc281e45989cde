//! A vendor's answer while it is being read, in any wire format: text, tool calls, finish reason and usage.

mod calls;
mod finish;
mod halves;
mod text;
mod usage;

use std::time::Duration;

use machine::limits;
use serde_json::Value;

pub(crate) use self::{
    calls::{Call, add_pieces},
    finish::FinishReason,
    usage::{Counts, Cutting, count_at, tokens},
};
use crate::{
    CallError, Completion, Delta, DeltaSink, EMPTY_ANSWER, Part, Request, ToolCall, Turn, Usage, Wire,
    dialect, error,
};

/// Maximum size of an answer, in bytes. Reading stops as soon as it is exceeded.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the data to send back to a vendor, in bytes. If there is more, none is sent.
const VENDOR_DATA_BYTES_MAX: usize = limits::TURN_BYTES_MAX;
/// Maximum size of the items that a stream repeats when they are done, in bytes.
const ITEMS_BYTES_MAX: usize = 8 << 20;

/// Maximum size of the reasoning of an answer, in bytes.
const REASONING_BYTES_MAX: usize = 8 << 20;
/// Bytes that a stream may have apart from what the model writes: keep-alives, and events that repeat others.
const OVERHEAD_BYTES_MAX: usize = 32 << 20;
/// Further bytes that it may have for each one that the model writes, because every token may have an event.
const FRAMING_BYTES_MAX: usize = 256;

/// An answer being read.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    text: String,
    pub(crate) calls: Vec<Call>,
    /// The order of reasoning, texts and calls.
    parts: Vec<Part>,
    /// Data that the vendor wants back unchanged, together with the results of the calls.
    vendor_data: Value,
    /// Size of all such data so far, including data that was dropped.
    vendor_data_bytes: usize,
    /// Size of the text of the model's reasoning, which is billed.
    pub(crate) reasoning_bytes: usize,
    /// Reasoning that has not been passed on yet.
    new_reasoning: String,
    /// Size of the text that has been passed on.
    passed_bytes: usize,
    /// Whether its texts may have stand-ins for halves of characters.
    has_halves: bool,
    /// The finished items of a stream, in case its last event does not repeat them.
    pub(crate) items: Vec<Value>,
    pub(crate) items_bytes: usize,
    /// Whether the request offers tools. Only then may such data be needed.
    with_tools: bool,
    pub(crate) refusal: String,
    pub(crate) finish_reason: Option<FinishReason>,
    pub(crate) usage: Counts,
    pub(crate) cutting: Cutting,
    /// Time from the request to the first chunk, if the answer is streamed.
    pub(crate) first_chunk: Option<Duration>,
    /// Whether the answer has ended, so that the rest of the stream is ignored.
    pub(crate) has_ended: bool,
    /// An error that the vendor reported during the answer, or instead of one.
    pub(crate) error: Option<CallError>,
}

impl Answer {
    /// Creates an empty answer.
    pub(crate) fn new(with_tools: bool) -> Self {
        Self { with_tools, ..Self::default() }
    }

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
        let parts = self.parts.len() * size_of::<Part>();
        self.text.len() + self.refusal.len() + calls + parts > ANSWER_BYTES_MAX
            || self.items_bytes > ITEMS_BYTES_MAX
    }

    /// Ends a stream that would otherwise never end, of which this many bytes have arrived.
    pub(crate) fn check_stream(&self, received: usize) -> Result<(), CallError> {
        let message = if self.reasoning_bytes > REASONING_BYTES_MAX {
            format!(
                "the model's reasoning is longer than {REASONING_BYTES_MAX} bytes: set the step's max_tokens"
            )
        } else if received > OVERHEAD_BYTES_MAX + FRAMING_BYTES_MAX.saturating_mul(self.billed_bytes()) {
            format!("the vendor has sent more than {OVERHEAD_BYTES_MAX} bytes that are no part of an answer")
        } else {
            return Ok(());
        };
        Err(CallError::permanent("answer_too_large", message))
    }

    /// About how much of it is in memory, here or with the receiver of its deltas.
    pub(crate) fn held_bytes(&self) -> usize {
        let written = self.billed_bytes() - self.reasoning_bytes.saturating_sub(ANSWER_BYTES_MAX);
        written + self.items_bytes + self.vendor_data_bytes.min(VENDOR_DATA_BYTES_MAX)
    }

    pub(crate) fn has_text(&self) -> bool {
        !self.text.is_empty()
    }

    /// Begins a text that is a part of its own.
    pub(crate) fn begin_text(&mut self, phase: Option<&str>) {
        // No vendor's name of a phase is longer, and the parts count towards the limit by their number.
        let phase = phase.map(|phase| phase.chars().take(64).collect());
        self.parts.push(Part::Text { bytes: 0, phase, signature: None });
    }

    /// Appends to the current text, or begins one.
    pub(crate) fn add_text(&mut self, text: &str) {
        self.text.push_str(text);
        match self.parts.last_mut() {
            _ if text.is_empty() => {}
            Some(Part::Text { bytes, signature: None, .. }) => *bytes += text.len(),
            _ => self.parts.push(Part::Text { bytes: text.len(), phase: None, signature: None }),
        }
    }

    /// Counts a piece of the model's reasoning, and keeps it until it is passed on.
    pub(crate) fn note_reasoning(&mut self, text: &str) {
        self.reasoning_bytes += text.len();
        self.new_reasoning.push_str(text);
    }

    /// Passes on what has arrived since the last call.
    pub(crate) fn pass_on(&mut self, on_delta: Option<DeltaSink<'_>>) {
        let new_reasoning = std::mem::take(&mut self.new_reasoning);
        let Some(on_delta) = on_delta else { return };
        let (reasoning, bytes) = self.passable(&new_reasoning);
        if !reasoning.is_empty() {
            on_delta(Delta::Reasoning(&reasoning));
        }
        self.new_reasoning.push_str(&new_reasoning[bytes..]);
        let (text, bytes) = self.passable(self.text.get(self.passed_bytes..).unwrap_or_default());
        if !text.is_empty() {
            on_delta(Delta::Text(&text));
        }
        self.passed_bytes += bytes;
    }

    /// Adds a text that a signature belongs to. It is never joined with another.
    pub(crate) fn add_signed_text(&mut self, text: &str, signature: String) {
        if self.keeps(signature.len()) {
            self.text.push_str(text);
            self.parts.push(Part::Text { bytes: text.len(), phase: None, signature: Some(signature) });
        } else {
            self.add_text(text);
        }
    }

    /// Removes the texts so far, and returns them with their phases.
    pub(crate) fn take_texts(&mut self) -> Vec<(String, Option<String>)> {
        let (text, mut start) = (std::mem::take(&mut self.text), 0);
        let texts = std::mem::take(&mut self.parts).into_iter().filter_map(|part| {
            let Part::Text { bytes, phase, .. } = part else { return None };
            start += bytes;
            Some((text.get(start - bytes..start)?.to_owned(), phase))
        });
        texts.collect()
    }

    /// Adds a call that the wire format itself tells apart from the others.
    pub(crate) fn add_call(&mut self, call: Call) {
        self.calls.push(call);
        self.parts.push(Part::Call);
    }

    /// Adds a block of reasoning to a list in the data that the vendor wants back.
    pub(crate) fn add_reasoning(&mut self, list: &str, block: Value) {
        if self.keep_item(list, block) {
            self.parts.push(Part::Reasoning);
        }
    }

    /// Counts the size of data that the vendor wants back. Returns whether to keep the data.
    pub(crate) fn keeps(&mut self, bytes: usize) -> bool {
        self.vendor_data_bytes += bytes;
        if self.vendor_data_bytes > VENDOR_DATA_BYTES_MAX {
            self.vendor_data = Value::Null;
        }
        self.with_tools && self.vendor_data_bytes <= VENDOR_DATA_BYTES_MAX
    }

    /// Sets a field of the data that the vendor wants back.
    pub(crate) fn keep_value(&mut self, name: &str, value: Value) {
        if self.keeps(value.to_string().len()) {
            self.vendor_data[name] = value;
        }
    }

    /// Appends text to a field of the data that the vendor wants back.
    pub(crate) fn keep_text(&mut self, name: &str, text: &str) {
        if self.keeps(text.len()) {
            append(&mut self.vendor_data, name, text);
        }
    }

    /// Appends an item to a list in the data that the vendor wants back. Returns whether it is kept.
    pub(crate) fn keep_item(&mut self, name: &str, item: Value) -> bool {
        let is_kept = item.is_object() && self.keeps(item.to_string().len());
        if is_kept {
            match self.vendor_data.get_mut(name) {
                Some(Value::Array(items)) => items.push(item),
                _ => self.vendor_data[name] = vec![item].into(),
            }
        }
        is_kept
    }

    /// The last item of such a list, which is an object.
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

    /// The size of what the model has written.
    fn billed_bytes(&self) -> usize {
        let calls = self.calls.iter().map(|call| call.tool.len() + call.arguments.len());
        self.text.len() + self.refusal.len() + self.reasoning_bytes + calls.sum::<usize>()
    }

    /// Tells the caller what the call has used so far.
    pub(crate) fn pass_on_usage(&self, request_bytes: usize, on_delta: Option<DeltaSink<'_>>) {
        on_delta.inspect(|on_delta| on_delta(Delta::Used(self.usage_so_far(request_bytes))));
    }

    /// The tokens so far. Until an answer has ended, the vendor may have counted only its first token.
    fn usage_so_far(&self, request_bytes: usize) -> Usage {
        let written = Counts::default().usage(0, self.billed_bytes()).tokens_out;
        let usage = self.usage.usage(request_bytes, self.billed_bytes());
        if self.finish_reason.is_some() || usage.tokens_out >= written {
            return usage;
        }
        Usage { tokens_out: written, estimated: true, ..usage }
    }

    /// Turns the answer into the result of the call. A failure has what was received, and the tokens that it cost.
    pub(crate) fn finish(mut self, wire: Wire, request: &Request) -> Result<Completion, CallError> {
        calls::remove_repetitions(&mut self.calls);
        self.mend(request);
        if self.billed_bytes() == 0
            && self.usage == Counts::default()
            && let Some(error) = self.error.take()
        {
            return Err(error);
        }
        let usage = self.usage_so_far(request.billed_bytes());
        let mut completion = Completion { usage, first_chunk: self.first_chunk, ..Completion::default() };
        let result = match self.ending(request, usage) {
            Ok(FinishReason::ToolCalls) => {
                if self.vendor_data_bytes > VENDOR_DATA_BYTES_MAX {
                    completion.adjustments.push(crate::REASONING_TOO_LONG.to_owned());
                }
                return Ok(Completion { tool_calls: Some(self.turn(wire, request)), ..completion });
            }
            Ok(reason) if request.relay.is_some() && (!request.json || reason == FinishReason::Length) => {
                return Ok(Completion {
                    text: self.text,
                    is_cut: reason == FinishReason::Length,
                    ..completion
                });
            }
            Ok(_) => self.final_text(request, &mut completion.adjustments),
            Err(error) => Err(error),
        };
        match result {
            Ok(text) => Ok(Completion { text, ..completion }),
            Err(mut error) => {
                let written = self.turn(wire, request).as_written();
                if !written.is_empty() {
                    error.details.get_or_insert_default().answer = Some(written);
                }
                Err(CallError { usage: Some(usage), ..error })
            }
        }
    }

    /// How the answer ended, if it is complete: with a stop, or with calls of the tools that were offered.
    fn ending(&mut self, request: &Request, usage: Usage) -> Result<FinishReason, CallError> {
        if self.is_too_long() {
            let message = format!("the answer is longer than {ANSWER_BYTES_MAX} bytes");
            return Err(CallError::permanent("answer_too_large", message));
        }
        if let Some(error) = self.error.take() {
            return Err(error);
        }
        // A stream that breaks off may have only a provisional count.
        let is_counted = self.usage.has_sent() && self.finish_reason.is_some();
        if is_counted && usage::is_cut(request, &usage, self.cutting) {
            let message = format!(
                "the server cut the prompt to {} tokens: give the model a larger context, or shorten the prompt",
                usage.tokens_in
            );
            return Err(CallError::permanent("context_exceeded", message));
        }
        let finish_reason = match self.finish_reason.take() {
            None => {
                return Err(CallError::transient(
                    "truncated",
                    "the answer ended without a finish reason",
                    true,
                ));
            }
            Some(_) if !self.refusal.is_empty() => FinishReason::Refusal,
            // Some vendors report a plain stop although the model calls tools.
            Some(FinishReason::Stop) if !self.calls.is_empty() => FinishReason::ToolCalls,
            Some(finish_reason) => finish_reason,
        };
        match finish_reason.error(&self.refusal) {
            _ if finish_reason == FinishReason::Length && request.relay.is_some() => Ok(finish_reason),
            Some(error) if !self.with_tools || finish_reason != FinishReason::ToolCalls => Err(error),
            _ => Ok(finish_reason),
        }
    }

    /// The answer without commentary and reasoning.
    fn final_text(&self, request: &Request, adjustments: &mut Vec<String>) -> Result<String, CallError> {
        let mut text = text::without_commentary(&self.text, &self.parts);
        if let Some(after) = text::after_reasoning(&text, request) {
            text = after.to_owned();
            adjustments.push("the answer began with reasoning in tags, which was left out".to_owned());
        }
        if !text.trim().is_empty() {
            return Ok(text);
        }
        let message = match self.text.trim().is_empty() && self.reasoning_bytes == 0 {
            true => "the answer is empty",
            false => "the answer is empty: there is only reasoning or commentary",
        };
        Err(CallError::transient(EMPTY_ANSWER, message, false))
    }

    fn turn(self, wire: Wire, request: &Request) -> Turn {
        let call = |Call { id, tool, arguments, vendor_data, .. }: Call| {
            let arguments = if arguments.trim().is_empty() { "{}".to_owned() } else { arguments };
            ToolCall { id, tool, arguments, vendor_data }
        };
        Turn {
            text: self.text,
            calls: self.calls.into_iter().map(call).collect(),
            origin: dialect::origin(wire, request),
            vendor_data: self.vendor_data,
            parts: if wire.has_ordered_parts() { self.parts } else { Vec::new() },
            correction: request.correction.clone(),
            results: Vec::new(),
            later: Vec::new(),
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

#[cfg(test)]
mod tests {
    use machine::FailureClass;

    use super::*;

    #[test]
    fn only_a_normal_stop_yields_an_answer() {
        let ended = |name: &str| {
            let finish_reason = Some(FinishReason::parse(name));
            let answer = Answer { text: "half".into(), finish_reason, ..Answer::default() };
            answer.finish(Wire::OpenAi, &Request::default()).map_err(|error| (error.code, error.class))
        };
        assert_eq!(ended("stop").unwrap().text, "half");
        assert!(ended("STOP").is_ok() && ended("end_turn").is_ok() && ended("eos").is_ok());
        for (name, code, class) in [
            ("length", "answer_cut", FailureClass::Permanent),
            ("MAX_TOKENS", "answer_cut", FailureClass::Permanent),
            ("content_filter", "answer_withheld", FailureClass::Permanent),
            ("guardrail_intervened", "answer_withheld", FailureClass::Permanent),
            ("IMAGE_PROHIBITED_CONTENT", "answer_withheld", FailureClass::Permanent),
            ("CONTINUATION", "answer_cut", FailureClass::Permanent),
            ("schema_enforcement_failed", "malformed_output", FailureClass::Transient),
            ("refusal", "model_refused", FailureClass::Permanent),
            ("tool_calls", "unexpected_tool_call", FailureClass::Permanent),
            ("pause_turn", "paused", FailureClass::Transient),
            ("insufficient_system_resource", "ended_abnormally", FailureClass::Transient),
        ] {
            assert_eq!(ended(name), Err((code, class)), "{name}");
        }
        assert_eq!(
            Answer::default().finish(Wire::OpenAi, &Request::default()).unwrap_err().code,
            "truncated"
        );
        let finish_reason = Some(FinishReason::Stop);
        let refused = Answer { refusal: "no".into(), finish_reason, ..Answer::default() };
        let error = refused.finish(Wire::OpenAi, &Request::default()).unwrap_err();
        assert!(error.message.contains("refused to answer: no"));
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
}
