//! Where traces go, and which ones.

use std::time::Duration;

use reqwest::{Url, header::HeaderMap};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How traces are exported.
#[derive(Debug, Clone, PartialEq)]
pub struct TraceExport {
    /// Over HTTP, with the whole path.
    pub url: Url,
    /// The transport.
    pub protocol: TraceProtocol,
    /// Headers of every request. Their values are secret.
    pub headers: HeaderMap,
    /// Time limit for exporting a batch, including retries.
    pub timeout: Duration,
    /// Attributes of the node. Later ones replace earlier ones.
    pub resource: Vec<(String, String)>,
    /// Fraction of the traces that are exported.
    pub share: f64,
    /// How much say a client has in sampling.
    pub client_flag: ClientFlag,
    /// How the spans of steps are named.
    pub span_names: SpanNames,
    /// Whether the spans of model calls have the request and the answer.
    pub content: bool,
}

/// What the flag `sampled` in a client's `traceparent` means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientFlag {
    /// Without it, a trace is not exported. With it, the share applies.
    Required,
    /// It decides alone.
    Decides,
    /// The share decides alone.
    Ignored,
}

/// How spans travel to the receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TraceProtocol {
    /// OTLP over HTTP, in protobuf.
    #[serde(rename = "http/protobuf")]
    Http,
    /// OTLP over gRPC.
    #[serde(rename = "grpc")]
    Grpc,
}

/// Naming scheme for the spans of steps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum SpanNames {
    /// `step NAME` and `task NAME`.
    #[default]
    Orchestra,
    /// `oao.step.NUMBER` and `oao.tool.NAME`.
    Oao,
}
