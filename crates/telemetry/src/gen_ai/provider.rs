//! The well-known values of `gen_ai.provider.name`, by which receivers find a model's price.

use providers::Wire;
use reqwest::Url;

/// Each well-known name, and what the table of prices and the frameworks of workers call that vendor.
const NAMES: [(&str, &[&str]); 17] = [
    ("anthropic", &[]),
    ("aws.bedrock", &["aws", "bedrock", "bedrock_converse"]),
    ("azure.ai.inference", &[]),
    ("azure.ai.openai", &["azure"]),
    ("cohere", &[]),
    ("deepseek", &[]),
    ("gcp.gemini", &["google-gla"]),
    ("gcp.gen_ai", &["google", "google_genai"]),
    ("gcp.vertex_ai", &["google-vertex", "google_vertexai"]),
    ("groq", &[]),
    ("ibm.watsonx.ai", &[]),
    ("mistral", &["mistralai"]),
    ("moonshot_ai", &["moonshotai"]),
    ("ollama", &[]),
    ("openai", &[]),
    ("perplexity", &[]),
    ("x_ai", &["x-ai", "xai"]),
];

/// A configured provider, as spans describe it.
#[derive(Debug, Clone)]
pub struct TracedProvider {
    /// `None` if no well-known name applies.
    pub(super) name: Option<&'static str>,
    /// Host and port.
    pub(super) server: Option<(String, u16)>,
    pub(super) wire: Wire,
}

impl TracedProvider {
    /// `vendor` is its id in the table of prices.
    #[must_use]
    pub fn new(wire: Wire, base_url: &str, vendor: Option<&str>) -> Self {
        let url = Url::parse(base_url).ok();
        let host = url.as_ref().and_then(Url::host_str).unwrap_or_default().trim_matches(['[', ']']);
        let name = match vendor {
            Some("google") if host == "generativelanguage.googleapis.com" => Some("gcp.gemini"),
            Some("google") if host.contains("aiplatform.") => Some("gcp.vertex_ai"),
            Some("azure") if wire == Wire::Anthropic => Some("anthropic"),
            Some("azure") if url.as_ref().is_some_and(|url| url.path().starts_with("/models")) => {
                Some("azure.ai.inference")
            }
            Some(vendor) => well_known(vendor),
            None if wire == Wire::Ollama => Some("ollama"),
            None if host.ends_with(".ml.cloud.ibm.com") => Some("ibm.watsonx.ai"),
            None => None,
        };
        let port = url.as_ref().and_then(Url::port_or_known_default);
        Self { name, server: port.map(|port| (host.to_owned(), port)), wire }
    }

    /// Name and value of what the conventions for its vendor add to a call for an answer.
    pub(super) fn vendor_attribute(&self) -> Option<(&'static str, &'static str)> {
        match (self.name?, self.wire) {
            ("openai", Wire::OpenAi) => Some(("openai.api.type", "chat_completions")),
            ("openai", Wire::Responses) => Some(("openai.api.type", "responses")),
            ("azure.ai.inference", _) => {
                Some(("azure.resource_provider.namespace", "Microsoft.CognitiveServices"))
            }
            _ => None,
        }
    }
}

/// The well-known name of a vendor. A worker may follow its id with a dot and the name of an API.
pub(super) fn well_known(vendor: &str) -> Option<&'static str> {
    let find = |id: &str| NAMES.iter().find(|(name, ids)| *name == id || ids.contains(&id));
    find(vendor).or_else(|| find(vendor.split_once('.')?.0)).map(|(name, _)| *name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vendors_have_their_well_known_names() {
        for (wire, url, vendor, expected) in [
            (Wire::OpenAi, "http://proxy/", Some("openai"), Some("openai")),
            (Wire::OpenAi, "https://api.x.ai/v1", Some("x-ai"), Some("x_ai")),
            (Wire::Gemini, "https://generativelanguage.googleapis.com/", Some("google"), Some("gcp.gemini")),
            (Wire::Anthropic, "https://eu-aiplatform.googleapis.com/", Some("google"), Some("gcp.vertex_ai")),
            (Wire::Gemini, "http://proxy/", Some("google"), Some("gcp.gen_ai")),
            (Wire::Anthropic, "http://proxy/", Some("aws"), Some("aws.bedrock")),
            (Wire::OpenAi, "https://a.openai.azure.com/openai/v1", Some("azure"), Some("azure.ai.openai")),
            (
                Wire::OpenAi,
                "https://a.services.ai.azure.com/models",
                Some("azure"),
                Some("azure.ai.inference"),
            ),
            (Wire::Ollama, "http://127.0.0.1:11434", None, Some("ollama")),
            (Wire::OpenAi, "https://openrouter.ai/api/v1", Some("openrouter"), None),
            (Wire::OpenAi, "http://vllm:8000/v1", None, None),
        ] {
            assert_eq!(TracedProvider::new(wire, url, vendor).name, expected, "{url}");
        }
        let reported = ["openai.chat", "azure.ai.inference", "own"].map(well_known);
        assert_eq!(reported, [Some("openai"), Some("azure.ai.inference"), None]);
    }

    #[test]
    fn only_a_vendor_itself_has_its_attributes() {
        let azure = ("azure.resource_provider.namespace", "Microsoft.CognitiveServices");
        for (wire, vendor, expected) in [
            (Wire::OpenAi, "openai", Some(("openai.api.type", "chat_completions"))),
            (Wire::Responses, "openai", Some(("openai.api.type", "responses"))),
            (Wire::OpenAi, "azure", Some(azure)),
            (Wire::OpenAi, "groq", None),
        ] {
            let provider = TracedProvider::new(wire, "http://proxy/models", Some(vendor));
            assert_eq!(provider.vendor_attribute(), expected, "{vendor}");
        }
    }
}
