//! The attributes of a model call's span.

use machine::{Call, EventData, Report};
use providers::Wire;
use serde::Deserialize;

use super::{
    CHAT, CONVERSATION_ID, Request, notes,
    provider::{TracedProvider, well_known},
};
use crate::attribute::{Attribute, Value};

/// A model call, and what is known around it.
pub(crate) struct ModelCall<'a> {
    pub(crate) call: &'a Call,
    pub(crate) report: &'a Report,
    pub(crate) request: &'a Request,
    pub(crate) role: Option<&'a str>,
    pub(crate) conversation: Option<&'a str>,
    /// The configured provider with the name that the call has.
    pub(crate) provider: Option<&'a TracedProvider>,
    /// The event that ends its attempt, if it is the last call with the step's request.
    pub(crate) outcome: Option<&'a EventData>,
}

impl<'a> ModelCall<'a> {
    /// Followed by the model's name, it forms the span name.
    pub(crate) fn operation(&self) -> &'static str {
        match (self.request, self.wire()) {
            (Request::Vectors, _) => "embeddings",
            (Request::Answer(_) | Request::Relayed, Some(Wire::Gemini)) => "generate_content",
            _ => CHAT,
        }
    }

    pub(crate) fn attributes(&self) -> Vec<Attribute<'a>> {
        let Self { call, request, role, conversation, provider, .. } = *self;
        let name = provider.and_then(|provider| provider.name).or_else(|| well_known(&call.provider));
        let mut attributes = vec![
            ("gen_ai.operation.name", Value::Text(self.operation())),
            ("gen_ai.provider.name", Value::Text(name.unwrap_or(call.provider.as_str()))),
            ("gen_ai.request.model", Value::Text(&call.model)),
            ("orchestra.provider", Value::Text(&call.provider)),
        ];
        attributes.extend(role.map(|role| ("gen_ai.agent.name", Value::Text(role))));
        if let Some(conversation) = conversation.filter(|_| !matches!(request, Request::Vectors)) {
            attributes.push((CONVERSATION_ID, Value::Text(conversation)));
        }
        let server = provider.and_then(|provider| provider.server.as_ref());
        if let Some((host, port)) = server.filter(|_| !matches!(request, Request::Reported)) {
            attributes.push(("server.address", Value::Text(host)));
            attributes.push(("server.port", Value::Number((*port).into())));
        }
        if let Request::Answer(settings) = request {
            attributes.append(&mut settings.attributes(call, self.wire()));
        }
        if matches!(request, Request::Answer(_) | Request::Relayed) {
            if notes::is_streamed(call) {
                attributes.push(("gen_ai.request.stream", Value::Flag(true)));
            }
            if notes::has_request(call) && notes::is_compacted(call) {
                attributes.push(("gen_ai.conversation.compacted", Value::Flag(true)));
            }
            if let Some(reason) = self.finish_reason() {
                attributes.push(("gen_ai.response.finish_reasons", Value::ListOfOne(reason)));
            }
            if let Some((key, value)) = provider.and_then(TracedProvider::vendor_attribute) {
                attributes.push((key, Value::Text(value)));
            }
        }
        let counts = self.counts().into_iter();
        attributes
            .extend(counts.map(|(name, count)| (name, Value::Number(count.try_into().unwrap_or(i64::MAX)))));
        attributes
    }

    fn wire(&self) -> Option<Wire> {
        self.provider.map(|provider| provider.wire)
    }

    fn finish_reason(&self) -> Option<&'static str> {
        if matches!(self.request, Request::Relayed) && self.call.failure.is_none() {
            return relayed_finish_reason(self.outcome?);
        }
        // An answer that the node has rejected may have been a text, or calls of tools.
        if matches!(self.outcome, Some(EventData::StepFailed { .. })) && self.call.failure.is_none() {
            return None;
        }
        Some(finish_reason(self.call, matches!(self.outcome, Some(EventData::ToolsCalled { .. }))))
    }

    /// Cost and tokens, as far as they are known.
    fn counts(&self) -> Vec<(&'static str, u64)> {
        let Self { call, report, .. } = *self;
        // Without charges, usage is known only for all calls together, and reported with the one that succeeded.
        let has_total = call.failure.is_none() && report.calls.iter().all(|call| call.charge.is_none());
        let charged = call.charge.map(|charge| (charge.usage, charge.token_details));
        let known = charged.or_else(|| has_total.then_some((report.usage, report.token_details)));
        let Some((usage, details)) = known else { return Vec::new() };
        let mut counts = vec![("orchestra.cost_microusd", usage.cost_microusd)];
        // The names of the conventions are for what the provider has counted.
        let (input, output) = if details.estimated {
            ("orchestra.estimated_input_tokens", "orchestra.estimated_output_tokens")
        } else {
            ("gen_ai.usage.input_tokens", "gen_ai.usage.output_tokens")
        };
        counts.push((input, usage.tokens_in));
        if !matches!(self.request, Request::Vectors) {
            counts.push((output, usage.tokens_out));
        }
        let parts = [
            ("gen_ai.usage.cache_read.input_tokens", details.cached),
            ("gen_ai.usage.cache_write.input_tokens", details.cache_written),
            ("gen_ai.usage.reasoning.output_tokens", details.reasoning),
        ];
        counts.extend(parts.into_iter().filter(|(_, count)| *count > 0 && !details.estimated));
        counts
    }
}

/// Why the model stopped.
pub(crate) fn finish_reason(call: &Call, calls_tools: bool) -> &'static str {
    match call.failure.as_ref().map(|failure| failure.code.as_str()) {
        None if calls_tools => "tool_call",
        None => "stop",
        Some("answer_cut") => "length",
        Some("answer_withheld") => "content_filter",
        Some(_) => "error",
    }
}

/// A client's own request also completes its step with calls of tools, or at the token limit. Only the output says so,
/// and that is out of reach if it is stored in chunks.
fn relayed_finish_reason(outcome: &EventData) -> Option<&'static str> {
    #[derive(Deserialize)]
    struct Message {
        finish_reason: String,
    }
    let EventData::StepCompleted { output: Some(output), .. } = outcome else { return None };
    let message: Message = serde_json::from_slice(output).ok()?;
    match message.finish_reason.as_str() {
        "stop" => Some("stop"),
        "length" => Some("length"),
        "tool_calls" => Some("tool_call"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use machine::{Failure, FailureClass, TokenDetails, Usage};
    use providers::NO_STREAM_NOTE;
    use serde_json::{Value as Json, json};
    use workflow::{Agent, Format, Task};

    use super::*;

    fn attributes(call: &Call, request: &Request, token_details: TokenDetails) -> Json {
        let url = "https://key@generativelanguage.googleapis.com/v1beta/";
        let provider = TracedProvider::new(Wire::Gemini, url, Some("google"));
        let usage = Usage { tokens_in: 9, tokens_out: 4, cost_microusd: 7 };
        let report = &Report { usage, token_details, ..Report::default() };
        let provider = (call.provider == "main").then_some(&provider);
        let call =
            ModelCall { call, report, request, role: None, conversation: None, provider, outcome: None };
        call.attributes().into_iter().map(|(name, value)| (name, value.to_json())).collect()
    }

    fn answer(output: Format) -> Request {
        Request::new(Task::Agent(Box::new(Agent { output, ..Agent::default() })))
    }

    fn call(provider: &str) -> Call {
        Call { provider: provider.into(), model: "m".into(), ..Call::default() }
    }

    #[test]
    fn an_answer_has_the_attributes_of_the_conventions() {
        let details = TokenDetails { cache_written: 3, ..TokenDetails::default() };
        let expected = json!({
            "gen_ai.operation.name": "generate_content",
            "gen_ai.provider.name": "gcp.gemini",
            "gen_ai.request.model": "m",
            "gen_ai.request.stream": true,
            "gen_ai.output.type": "json",
            "gen_ai.response.finish_reasons": ["stop"],
            "gen_ai.usage.input_tokens": 9,
            "gen_ai.usage.output_tokens": 4,
            "gen_ai.usage.cache_write.input_tokens": 3,
            "server.address": "generativelanguage.googleapis.com",
            "server.port": 443,
            "orchestra.provider": "main",
            "orchestra.cost_microusd": 7,
        });
        assert_eq!(attributes(&call("main"), &answer(Format::Json), details), expected);
    }

    #[test]
    fn a_span_claims_only_what_is_known() {
        let estimated = TokenDetails { estimated: true, ..TokenDetails::default() };
        let expected = json!({
            "gen_ai.operation.name": "chat",
            "gen_ai.provider.name": "x_ai",
            "gen_ai.request.model": "m",
            "orchestra.provider": "x-ai",
            "orchestra.cost_microusd": 7,
            "orchestra.estimated_input_tokens": 9,
            "orchestra.estimated_output_tokens": 4,
        });
        assert_eq!(attributes(&call("x-ai"), &Request::Reported, estimated), expected);
        let vectors = attributes(&call("own"), &Request::Vectors, TokenDetails::default());
        assert_eq!(vectors["gen_ai.provider.name"], "own");
        assert!(vectors["gen_ai.usage.output_tokens"].is_null(), "{vectors}");
        let whole = Call { adjustments: vec![NO_STREAM_NOTE.to_owned()], ..call("own") };
        assert!(attributes(&whole, &answer(Format::Text), estimated)["gen_ai.request.stream"].is_null());
    }

    #[test]
    fn a_failure_has_the_reason_for_which_the_model_stopped() {
        for (code, reason) in
            [("answer_cut", "length"), ("answer_withheld", "content_filter"), ("timeout", "error")]
        {
            let failure = Some(Failure::new(FailureClass::Permanent, code, String::new()));
            let failed = Call { failure, ..call("main") };
            let found = attributes(&failed, &answer(Format::Text), TokenDetails::default());
            assert_eq!(found["gen_ai.response.finish_reasons"], json!([reason]));
        }
    }
}
