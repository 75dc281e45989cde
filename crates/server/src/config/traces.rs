//! `[traces]`: trace export.

use serde::{Deserialize, Serialize};
use telemetry::traces::{SpanNames, TraceExport, TraceProtocol};

use super::{Config, otel::Variables};

/// Trace export to an OTLP receiver. What is not set here comes from OpenTelemetry's environment variables. Headers
/// that the receiver requires, such as one with a token, go into `OTEL_EXPORTER_OTLP_HEADERS` (`name=value,...`).
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Traces {
    /// URL of the receiver, such as `http://127.0.0.1:4318`. Over HTTP, `/v1/traces` is added unless the path ends with
    /// it, and a query, such as a key, is kept.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub otlp: String,
    /// Protocol of the receiver. Default: `grpc` for port 4317, otherwise `http/protobuf`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<TraceProtocol>,
    /// Fraction of sessions that are traced, 0 to 1. Default: 1. Configure every node alike: the trace id decides,
    /// which follows from the session id unless the client sends one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<f64>,
    /// Naming scheme for the spans of steps. Default: `orchestra`.
    pub span_names: SpanNames,
    /// Whether the spans of model calls have the request and the answer, for all tenants. Calls without a transcript
    /// never do. Default: false. The attributes are `gen_ai.system_instructions`, `gen_ai.input.messages` and
    /// `gen_ai.output.messages`.
    pub content: bool,
}

impl Config {
    /// How traces are exported, if at all, and a warning for every `OTEL_*` variable that is not followed.
    ///
    /// # Errors
    ///
    /// `[traces]` is invalid, or a variable that its receiver needs.
    pub(crate) fn trace_export(&self) -> Result<(Option<TraceExport>, Vec<String>), String> {
        let file = self.traces.clone().unwrap_or_default();
        if let Some(share) = file.share.filter(|share| !(0.0..=1.0).contains(share)) {
            return Err(format!("traces.share: expected 0 to 1, found {share}"));
        }
        Variables::from_env().resolve(&file)
    }

    /// `[traces]` with what the environment and the defaults add to it.
    pub(super) fn effective_traces(&self) -> Option<Traces> {
        let Ok((Some(export), _)) = self.trace_export() else { return self.traces.clone() };
        let of_file = self.traces.as_ref().map(|file| file.otlp.clone()).filter(|otlp| !otlp.is_empty());
        Some(Traces {
            otlp: of_file.unwrap_or_else(|| export.url.into()),
            protocol: Some(export.protocol),
            share: Some(export.share),
            span_names: export.span_names,
            content: export.content,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_trace_receivers_are_rejected() {
        let refused = |text: &str| Config::parse(text).unwrap().check().unwrap_err().to_string();
        assert!(refused("[traces]\notlp = \"collector:4317\"").contains("http://"));
        assert!(refused("[traces]\notlp = \"http://c\"\nshare = 2").contains("0 to 1"));
        assert!(refused("[traces]\notlp = \"http://c:port\"").contains("invalid port"));
    }
}
