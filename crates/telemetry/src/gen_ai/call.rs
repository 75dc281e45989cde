//! The attributes of a model call's span.

use machine::{Call, Report};
use providers::{NO_STREAM_NOTE, Wire};
use workflow::{Format, Task};

use super::{
    CHAT,
    provider::{TracedProvider, well_known},
};
use crate::attribute::{Attribute, Value};

/// What a step asks of models.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    /// An answer, with its `gen_ai.output.type` if the step asks for one.
    Answer(Option<&'static str>),
    Vectors,
    /// Unknown, as a worker makes the calls.
    Reported,
}

impl Request {
    pub(crate) fn of(task: &Task) -> Self {
        match task {
            Task::Memory(_) => Self::Vectors,
            Task::Agent(agent) => match agent.output {
                Format::Vectors => Self::Vectors,
                Format::Json | Format::Schema(_) => Self::Answer(Some("json")),
                Format::Text | Format::Code | Format::Message => Self::Answer(None),
            },
            _ => Self::Reported,
        }
    }
}

/// A model call, and what is known around it.
pub(crate) struct ModelCall<'a> {
    pub(crate) call: &'a Call,
    pub(crate) report: &'a Report,
    pub(crate) request: Request,
    pub(crate) role: Option<&'a str>,
    /// The configured provider with the name that the call has.
    pub(crate) provider: Option<&'a TracedProvider>,
    /// Whether its attempt has ended with calls of tools.
    pub(crate) calls_tools: bool,
}

impl<'a> ModelCall<'a> {
    /// Followed by the model's name, it forms the span name.
    pub(crate) fn operation(&self) -> &'static str {
        match (self.request, self.provider.map(|provider| provider.wire)) {
            (Request::Vectors, _) => "embeddings",
            (Request::Answer(_), Some(Wire::Gemini)) => "generate_content",
            _ => CHAT,
        }
    }

    pub(crate) fn attributes(&self) -> Vec<Attribute<'a>> {
        let Self { call, request, role, provider, .. } = *self;
        let name = provider.and_then(|provider| provider.name).or_else(|| well_known(&call.provider));
        let mut attributes = vec![
            ("gen_ai.operation.name", Value::Text(self.operation())),
            ("gen_ai.provider.name", Value::Text(name.unwrap_or(call.provider.as_str()))),
            ("gen_ai.request.model", Value::Text(&call.model)),
            ("orchestra.provider", Value::Text(&call.provider)),
        ];
        attributes.extend(role.map(|role| ("gen_ai.agent.name", Value::Text(role))));
        attributes.extend(call.failure.as_ref().map(|failure| super::error_type(&failure.code)));
        let server = provider.and_then(|provider| provider.server.as_ref());
        if let Some((host, port)) = server.filter(|_| request != Request::Reported) {
            attributes.push(("server.address", Value::Text(host)));
            attributes.push(("server.port", Value::Number((*port).into())));
        }
        if let Request::Answer(output) = request {
            attributes.extend(output.map(|output| ("gen_ai.output.type", Value::Text(output))));
            if !call.adjustments.iter().any(|note| note == NO_STREAM_NOTE) {
                attributes.push(("gen_ai.request.stream", Value::Flag(true)));
            }
            let reason = finish_reason(call, self.calls_tools);
            attributes.push(("gen_ai.response.finish_reasons", Value::ListOfOne(reason)));
        }
        let counts = self.counts().into_iter();
        attributes
            .extend(counts.map(|(name, count)| (name, Value::Number(count.try_into().unwrap_or(i64::MAX)))));
        attributes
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
        if self.request != Request::Vectors {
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

#[cfg(test)]
mod tests {
    use machine::{Failure, FailureClass, TokenDetails, Usage};
    use serde_json::{Value as Json, json};

    use super::*;

    fn attributes(call: &Call, request: Request, token_details: TokenDetails) -> Json {
        let url = "https://key@generativelanguage.googleapis.com/v1beta/";
        let provider = TracedProvider::new(Wire::Gemini, url, Some("google"));
        let usage = Usage { tokens_in: 9, tokens_out: 4, cost_microusd: 7 };
        let report = &Report { usage, token_details, ..Report::default() };
        let provider = (call.provider == "main").then_some(&provider);
        let call = ModelCall { call, report, request, role: None, provider, calls_tools: false };
        call.attributes().into_iter().map(|(name, value)| (name, value.to_json())).collect()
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
        assert_eq!(attributes(&call("main"), Request::Answer(Some("json")), details), expected);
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
        assert_eq!(attributes(&call("x-ai"), Request::Reported, estimated), expected);
        let vectors = attributes(&call("own"), Request::Vectors, TokenDetails::default());
        assert_eq!(vectors["gen_ai.provider.name"], "own");
        assert!(vectors["gen_ai.usage.output_tokens"].is_null(), "{vectors}");
        let whole = Call { adjustments: vec![NO_STREAM_NOTE.to_owned()], ..call("own") };
        assert!(attributes(&whole, Request::Answer(None), estimated)["gen_ai.request.stream"].is_null());
    }

    #[test]
    fn a_failure_has_the_reason_for_which_the_model_stopped() {
        for (code, reason) in
            [("answer_cut", "length"), ("answer_withheld", "content_filter"), ("timeout", "error")]
        {
            let failure = Some(Failure::new(FailureClass::Permanent, code, String::new()));
            let failed = Call { failure, ..call("main") };
            let found = attributes(&failed, Request::Answer(None), TokenDetails::default());
            assert_eq!(found["gen_ai.response.finish_reasons"], json!([reason]));
            assert_eq!(found["error.type"], code);
        }
    }
}
