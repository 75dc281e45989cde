//! Bedrock, Vertex and Azure. They speak known wire formats, at addresses and with credentials of their own.
//!
//! - **Invariant:** credentials are first looked for when a call needs them, and never if the provider has a key.
//! - **Invariant:** a machine's metadata service is asked last.

mod azure;
mod bedrock;
mod claude;
mod credentials;
mod embeddings;
mod signature;
mod vertex;

use std::sync::Arc;

use futures_util::FutureExt as _;
use reqwest::Url;
use serde_json::Value;

pub use self::{azure::Azure, bedrock::Bedrock, vertex::Vertex};
pub(crate) use self::{credentials::Credentials, embeddings::Embedder};
use crate::{CallError, Redactor, Secret, Wire};

/// Where in a cloud a provider is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cloud {
    /// Amazon Bedrock.
    Bedrock(Bedrock),
    /// Google's Vertex AI.
    Vertex(Vertex),
    /// Azure OpenAI, or Microsoft Foundry.
    Azure(Azure),
}

impl Cloud {
    /// Checks its settings, for a provider with this wire format, and with or without a base URL and a key.
    ///
    /// # Errors
    ///
    /// They cannot work, or have no effect. The message begins with the name of the setting.
    pub fn check(&self, wire: Wire, has_url: bool, has_key: bool) -> Result<(), String> {
        let (name, wires) = match self {
            Self::Bedrock(_) => ("bedrock", [Wire::Anthropic, Wire::OpenAi, Wire::Responses]),
            Self::Vertex(_) => ("vertex", [Wire::Anthropic, Wire::Gemini, Wire::OpenAi]),
            Self::Azure(_) => ("azure", [Wire::Anthropic, Wire::OpenAi, Wire::Responses]),
        };
        if !wires.contains(&wire) {
            let known = wires.map(Wire::name).join(", ");
            return Err(format!("wire: expected one of {known} with {name}; found {}", wire.name()));
        }
        let checked = match self {
            Self::Bedrock(bedrock) => bedrock.check(has_key),
            Self::Vertex(vertex) => vertex.check(),
            Self::Azure(azure) => azure.check(has_url, has_key),
        };
        checked.map_err(|error| format!("{name}.{error}"))
    }

    /// The base URL of a provider that has none of its own.
    #[must_use]
    pub fn base_url(&self, wire: Wire) -> String {
        let api = if wire == Wire::Anthropic { "anthropic" } else { "openai" };
        match self {
            Self::Bedrock(bedrock) => format!("https://{}/{api}/v1/", bedrock.host()),
            Self::Vertex(vertex) => format!("https://{}/v1/", vertex.host()),
            Self::Azure(azure) => format!("https://{}/{api}/v1/", azure.host(wire)),
        }
    }

    /// Its id in the table of list prices.
    #[must_use]
    pub fn vendor(&self) -> &'static str {
        match self {
            Self::Bedrock(_) => "aws",
            Self::Vertex(_) => "google",
            Self::Azure(_) => "azure",
        }
    }

    /// Gets credentials once, as a provider at `base_url` without a key would.
    ///
    /// # Errors
    ///
    /// There are none. The message says what was tried.
    pub async fn sign_in(&self, wire: Wire, base_url: &str, redactor: &Redactor) -> Result<(), CallError> {
        if self.ambient_key().is_some() {
            return Ok(());
        }
        let base = Url::parse(base_url)
            .map_err(|error| CallError::permanent("credentials", format!("invalid base_url: {error}")))?;
        self.credentials(wire, &base, redactor).current().await.map(drop)
    }

    /// The key that the cloud's own clients take from the environment, before they look for other credentials.
    pub(crate) fn ambient_key(&self) -> Option<Secret> {
        match self {
            Self::Bedrock(bedrock) => bedrock.ambient_key(),
            Self::Vertex(_) | Self::Azure(_) => None,
        }
    }

    /// The credentials of a provider without a key. Creating them contacts nothing.
    pub(crate) fn credentials(&self, wire: Wire, base: &Url, redactor: &Redactor) -> Arc<Credentials> {
        let host = base.host_str().unwrap_or_default();
        match self {
            Self::Bedrock(bedrock) => {
                let (bedrock, service) = (bedrock.clone(), bedrock.service(host));
                Credentials::new("AWS", redactor, move |_| bedrock.clone().issue(service).boxed())
            }
            Self::Vertex(_) => {
                let issuer = Arc::new(vertex::Issuer::default());
                Credentials::new("Google Cloud", redactor, move |anew| {
                    Arc::clone(&issuer).issue(anew).boxed()
                })
            }
            Self::Azure(azure) => {
                let (scope, for_secret) = (azure.scope(wire, host), redactor.clone());
                Credentials::new("Azure", redactor, move |_| {
                    azure::issue(scope.clone(), for_secret.clone()).boxed()
                })
            }
        }
    }

    /// The headers for a key.
    pub(crate) fn key_headers(&self, wire: Wire, key: &str) -> Vec<(&'static str, String)> {
        match (self, wire) {
            (Self::Azure(_), Wire::Anthropic) => {
                vec![("x-api-key", key.to_owned()), ("api-key", key.to_owned())]
            }
            (Self::Azure(_), _) => vec![("api-key", key.to_owned())],
            (Self::Vertex(_), Wire::Gemini) => vec![("x-goog-api-key", key.to_owned())],
            (Self::Bedrock(_) | Self::Vertex(_), _) => vec![("authorization", format!("Bearer {key}"))],
        }
    }

    /// The path of a request for an answer, relative to the base URL.
    pub(crate) fn path(&self, wire: Wire, model: &str) -> String {
        match self {
            Self::Vertex(vertex) => vertex.path(wire, model),
            Self::Bedrock(_) | Self::Azure(_) => wire.path(model),
        }
    }

    /// Changes the body of a request for an answer as the cloud needs it. Returns the header that goes with it.
    pub(crate) fn adapt(&self, wire: Wire, model: &str, body: &mut Value) -> Option<(&'static str, String)> {
        if wire != Wire::Anthropic {
            return None;
        }
        let version = match self {
            Self::Vertex(_) => {
                claude::adapt_to_vertex(body);
                return None;
            }
            Self::Bedrock(_) => claude::bedrock_version(model, body),
            Self::Azure(_) => claude::version(body),
        };
        Some(("anthropic-version", version.to_owned()))
    }
}

/// Checks a setting that becomes part of a host's name.
fn check_label(setting: &str, value: &str, example: &str) -> Result<(), String> {
    if value.is_empty() || !value.chars().all(|char| char.is_ascii_alphanumeric() || char == '-') {
        return Err(format!("{setting}: expected a name such as {example}; found {value:?}"));
    }
    Ok(())
}

/// Whether a region is named as AWS does it: `us-east-1` or `eusc-de-east-1`, where Google has `us-east1`.
fn is_aws_region(name: &str) -> bool {
    let Some((place, number)) = name.rsplit_once('-') else { return false };
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase());
    place.contains('-') && place.split('-').all(is_word) && number.parse::<u8>().is_ok()
}

/// Whether an environment variable has a value, or names a file with one.
fn is_set(variable: &str) -> bool {
    [variable.to_owned(), format!("{variable}_FILE")]
        .iter()
        .any(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bedrock(region: &str, mantle: bool) -> Cloud {
        Cloud::Bedrock(Bedrock { region: region.into(), profile: None, mantle })
    }

    fn vertex(location: &str) -> Cloud {
        Cloud::Vertex(Vertex { project: "p".into(), location: location.into() })
    }

    #[test]
    fn addresses_follow_from_the_place_and_the_wire_format() {
        let azure = Cloud::Azure(Azure { resource: Some("acme".into()), scope: None });
        for (cloud, wire, expected) in [
            (bedrock("eu-west-1", false), Wire::OpenAi, "bedrock-runtime.eu-west-1.amazonaws.com/openai"),
            (
                bedrock("cn-north-1", false),
                Wire::OpenAi,
                "bedrock-runtime.cn-north-1.amazonaws.com.cn/openai",
            ),
            (bedrock("us-east-1", true), Wire::Anthropic, "bedrock-mantle.us-east-1.api.aws/anthropic"),
            (vertex("global"), Wire::Gemini, "aiplatform.googleapis.com"),
            (vertex("eu"), Wire::Anthropic, "aiplatform.eu.rep.googleapis.com"),
            (vertex("us-east5"), Wire::Anthropic, "us-east5-aiplatform.googleapis.com"),
            (azure.clone(), Wire::Responses, "acme.openai.azure.com/openai"),
            (azure, Wire::Anthropic, "acme.services.ai.azure.com/anthropic"),
        ] {
            assert_eq!(cloud.check(wire, false, false), Ok(()));
            assert_eq!(cloud.base_url(wire), format!("https://{expected}/v1/"));
        }
    }

    #[test]
    fn models_of_vertex_are_named_in_all_of_googles_ways() {
        for (wire, model, expected) in [
            (Wire::Gemini, "g", "publishers/google/models/g:streamGenerateContent"),
            (Wire::Gemini, "google/g", "publishers/google/models/g:streamGenerateContent"),
            (Wire::Gemini, "models/g", "publishers/google/models/g:streamGenerateContent"),
            (Wire::Gemini, "endpoints/7", "endpoints/7:streamGenerateContent"),
            (Wire::Gemini, "projects/p/locations/eu/endpoints/7", "endpoints/7:streamGenerateContent"),
            (Wire::Anthropic, "c@1", "publishers/anthropic/models/c@1:streamRawPredict"),
            (Wire::OpenAi, "meta/l", "endpoints/openapi/chat/completions"),
        ] {
            assert_eq!(vertex("eu").path(wire, model), format!("projects/p/locations/eu/{expected}"));
        }
    }
}
