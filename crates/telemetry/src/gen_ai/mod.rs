//! Names of OpenTelemetry's semantic conventions for generative AI, and the metrics that use them.
//!
//! The conventions have a repository of their own
//! (<https://github.com/open-telemetry/semantic-conventions-genai>). Spans have the names of its release 0.1.0.
//! They are not stable, so only this module and `traces::content` contain their names.
//!
//! Metrics have the names and buckets of the release before it, 1.41.0 of the general conventions, because users' rules
//! select them. For the same reason, their provider is the configured name and not the well-known one.

mod call;
mod notes;
mod provider;
mod request;

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, histogram::Histogram},
    registry::Unit,
};
use providers::{FinishedCall, FinishedEmbedding, Link};
use sla::metrics::Registry;

pub use self::provider::TracedProvider;
pub(crate) use self::{
    call::{ModelCall, finish_reason},
    notes::has_request,
    request::Request,
};
use crate::attribute::{Attribute, Value};

/// Operation name of a model call.
const CHAT: &str = "chat";
/// Operation name of a session. Followed by the workflow's name, it forms the span name.
pub(crate) const INVOKE_WORKFLOW: &str = "invoke_workflow";
/// Attributes with the content of a model call, each as JSON.
pub(crate) const SYSTEM_INSTRUCTIONS: &str = "gen_ai.system_instructions";
pub(crate) const INPUT_MESSAGES: &str = "gen_ai.input.messages";
pub(crate) const OUTPUT_MESSAGES: &str = "gen_ai.output.messages";
/// The name of the conversation that a session belongs to. The conventions want no substitute for it.
const CONVERSATION_ID: &str = "gen_ai.conversation.id";

/// Attributes of a session's span.
pub(crate) fn session_attributes<'a>(
    workflow: &'a str,
    description: Option<&'a str>,
    conversation: Option<&'a str>,
) -> impl Iterator<Item = Attribute<'a>> {
    let texts = [
        ("gen_ai.operation.name", Some(INVOKE_WORKFLOW)),
        ("gen_ai.agent.name", Some(workflow)),
        ("gen_ai.agent.description", description),
        (CONVERSATION_ID, conversation),
    ];
    texts.into_iter().filter_map(|(name, text)| Some((name, Value::Text(text?))))
}

/// The attribute of a span whose operation has failed with this code.
pub(crate) fn error_type(code: &str) -> Attribute<'_> {
    ("error.type", Value::Text(code))
}

/// Attributes of a call as Prometheus labels.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CallLabels {
    gen_ai_operation_name: &'static str,
    gen_ai_provider_name: String,
    gen_ai_request_model: String,
    /// Empty for a successful call.
    error_type: &'static str,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, EncodeLabelSet)]
struct TokenLabels {
    gen_ai_operation_name: &'static str,
    gen_ai_provider_name: String,
    gen_ai_request_model: String,
    gen_ai_token_type: &'static str,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ModelLabels {
    provider: String,
    model: String,
}

type Histograms<Labels> = Family<Labels, Histogram, fn() -> Histogram>;

/// Metrics of model calls, with the names and buckets of the conventions.
#[derive(Debug, Clone)]
pub(crate) struct ModelCalls {
    seconds: Histograms<CallLabels>,
    first_chunk_seconds: Histograms<CallLabels>,
    tokens: Histograms<TokenLabels>,
    embedding_tokens: Family<ModelLabels, Counter>,
    embedding_microusd: Family<ModelLabels, Counter>,
}

impl ModelCalls {
    pub(crate) fn new() -> Self {
        let seconds: fn() -> Histogram =
            || Histogram::new(std::iter::successors(Some(0.01), |edge| Some(edge * 2.0)).take(14));
        let tokens: fn() -> Histogram =
            || Histogram::new(std::iter::successors(Some(1.0), |edge| Some(edge * 4.0)).take(14));
        Self {
            seconds: Family::new_with_constructor(seconds),
            first_chunk_seconds: Family::new_with_constructor(seconds),
            tokens: Family::new_with_constructor(tokens),
            embedding_tokens: Family::default(),
            embedding_microusd: Family::default(),
        }
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register_with_unit(
            "gen_ai_client_operation_duration",
            "Duration of model calls",
            Unit::Seconds,
            self.seconds.clone(),
        );
        registry.register_with_unit(
            "gen_ai_client_operation_time_to_first_chunk",
            "Time from the request to the first chunk of a streamed response",
            Unit::Seconds,
            self.first_chunk_seconds.clone(),
        );
        registry.register(
            "gen_ai_client_token_usage",
            "Tokens per model call, as counted by the provider",
            self.tokens.clone(),
        );
    }

    /// Registers the metrics of embeddings, which have no names in the conventions and so take the node's prefix.
    pub(crate) fn register_embeddings(&self, registry: &mut Registry) {
        registry.register(
            "model_embedding_tokens",
            "Tokens of the texts that this node had turned into vectors, for steps, the API and records",
            self.embedding_tokens.clone(),
        );
        registry.register(
            "model_embedding_cost_microusd",
            "Cost of the texts that this node had turned into vectors, in millionths of a US dollar; also part of orchestra_model_cost_microusd_total",
            self.embedding_microusd.clone(),
        );
    }

    /// Counts the tokens and the cost of vectors.
    pub(crate) fn embedded(&self, call: &FinishedEmbedding<'_>) {
        let labels = ModelLabels { provider: call.link.provider.clone(), model: call.link.model.clone() };
        self.embedding_tokens.get_or_create(&labels).inc_by(call.usage.tokens_in);
        self.embedding_microusd.get_or_create(&labels).inc_by(call.usage.cost_microusd);
    }

    /// Creates the series of a model that may be called, so that its first call counts as an increase.
    pub(crate) fn create_series(&self, link: &Link) {
        drop(self.seconds.get_or_create(&labels(&link.provider, &link.model, "")));
    }

    /// Counts a call that has ended.
    pub(crate) fn called(&self, call: &FinishedCall<'_>) {
        let error_type = call.result.as_ref().err().map_or("", |error| error.code);
        let labels = labels(call.provider, call.model, error_type);
        self.seconds.get_or_create(&labels).observe(call.took.as_secs_f64());
        let (usage, first_chunk) = match call.result {
            Ok(completion) => (Some(completion.usage), completion.first_chunk),
            Err(error) => (error.usage, None),
        };
        if let Some(first_chunk) = first_chunk {
            self.first_chunk_seconds.get_or_create(&labels).observe(first_chunk.as_secs_f64());
        }
        // The conventions exclude estimated counts.
        let Some(usage) = usage.filter(|usage| !usage.estimated) else { return };
        for (gen_ai_token_type, tokens) in [("input", usage.tokens_in), ("output", usage.tokens_out)] {
            let labels = TokenLabels {
                gen_ai_operation_name: CHAT,
                gen_ai_provider_name: call.provider.to_owned(),
                gen_ai_request_model: call.model.to_owned(),
                gen_ai_token_type,
            };
            #[expect(clippy::cast_precision_loss, reason = "counts far below 2^53")]
            self.tokens.get_or_create(&labels).observe(tokens as f64);
        }
    }
}

fn labels(provider: &str, model: &str, error_type: &'static str) -> CallLabels {
    CallLabels {
        gen_ai_operation_name: CHAT,
        gen_ai_provider_name: provider.to_owned(),
        gen_ai_request_model: model.to_owned(),
        error_type,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_have_the_names_that_replace_earlier_ones() {
        let names: Vec<&str> = session_attributes("w", None, None).map(|(name, _)| name).collect();
        assert_eq!(names, ["gen_ai.operation.name", "gen_ai.agent.name"]);
    }
}
