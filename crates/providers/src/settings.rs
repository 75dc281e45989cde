//! What a configuration adds to the requests to a provider, and to those to each of its models.

use std::collections::BTreeMap;

use reqwest::header::{HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::Secret;

/// Headers that decide how a request is sent, or how its answer has to be read.
const RESERVED_HEADERS: [&str; 11] = [
    "accept-encoding",
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "expect",
    "host",
    "idempotency-key",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// Settings for all models of a provider.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The header that has the API key as it is; `None` for the usual way of the wire format.
    pub key_header: Option<String>,
    /// Further headers. See [`check_header`].
    pub headers: BTreeMap<String, Header>,
    /// When the vendor is asked to cache prompts.
    pub prompt_cache: PromptCache,
    /// For how long.
    pub prompt_cache_ttl: PromptCacheTtl,
    /// Settings of single models, which have precedence.
    pub models: BTreeMap<String, ModelSettings>,
}

/// Settings of one model.
#[derive(Debug, Clone, Default)]
pub struct ModelSettings {
    /// How much it reasons, unless the request says so.
    pub effort: Option<Effort>,
    /// Further fields of requests for an answer. See [`check_body`](crate::check_body).
    pub body: Map<String, Value>,
    /// Further headers.
    pub headers: BTreeMap<String, Header>,
    /// When the vendor is asked to cache prompts.
    pub prompt_cache: Option<PromptCache>,
    /// Whether requests with pictures skip it.
    pub refuses_pictures: bool,
    /// Whether requests with PDFs skip it.
    pub refuses_pdfs: bool,
}

/// The value of a header.
#[derive(Debug, Clone)]
pub enum Header {
    /// A text.
    Text(String),
    /// A secret, which is read for each request.
    Secret(Secret),
}

/// How much a model reasons before it answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Effort {
    /// Not at all.
    None,
    /// As little as the model can.
    Minimal,
    /// Little.
    Low,
    /// Moderately.
    Medium,
    /// Much.
    High,
    /// Very much.
    Xhigh,
    /// As much as the model can.
    Max,
}

impl Effort {
    /// Its name in workflows and settings, which is also OpenAI's.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Minimal => "minimal",
            Self::Low => "low",
            Self::Medium => "medium",
            Self::High => "high",
            Self::Xhigh => "xhigh",
            Self::Max => "max",
        }
    }

    /// Tokens of reasoning, for models that know no levels. All such models accept this range.
    pub(crate) fn budget(self) -> u32 {
        match self {
            Self::None => 0,
            Self::Minimal => 1_024,
            Self::Low => 2_048,
            Self::Medium => 8_192,
            Self::High => 16_384,
            Self::Xhigh | Self::Max => 24_576,
        }
    }
}

/// When a vendor that has to be asked is asked to cache prompts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PromptCache {
    /// If a request is likely to be continued: it has tools, or earlier answers.
    #[default]
    Auto,
    /// Also for the system message and the files of single calls.
    Always,
    /// Never.
    Off,
}

/// How long a vendor keeps a prompt after its last use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub enum PromptCacheTtl {
    /// Five minutes.
    #[default]
    #[serde(rename = "5m")]
    Minutes,
    /// An hour, for a higher price.
    #[serde(rename = "1h")]
    Hour,
}

/// Checks a header that a configuration adds, and its value unless that is a secret.
///
/// # Errors
///
/// HTTP does not allow the name or the value, or the header is not the configuration's to set.
pub fn check_header(name: &str, value: Option<&str>) -> Result<(), String> {
    let Ok(parsed) = HeaderName::from_bytes(name.as_bytes()) else {
        return Err(format!("expected the name of a header, such as x-team; found {name:?}"));
    };
    if RESERVED_HEADERS.contains(&parsed.as_str()) {
        return Err(format!("{name} cannot be configured: Orchestra decides it; remove it"));
    }
    if value.is_some_and(|value| HeaderValue::from_str(value).is_err()) {
        return Err(format!("the value of {name} has a line break or another control character"));
    }
    Ok(())
}
