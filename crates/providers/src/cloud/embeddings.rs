//! Embeddings at Vertex and Bedrock, where each family of models has a format of its own.

use reqwest::header::HeaderMap;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Cloud;
use crate::{
    BatchLimits, CallError, Embeddings,
    answer::{Counts, count_at},
};

/// The header in which Bedrock counts the tokens of any model.
const TOKENS_HEADER: &str = "x-amzn-bedrock-input-token-count";

/// How a model of a cloud is asked for vectors.
pub(crate) struct Embedder {
    format: Format,
    /// Relative to the base URL.
    pub(crate) path: String,
}

#[derive(Clone, Copy)]
enum Format {
    /// Vertex, for `text-embedding-005` and its like.
    Predict,
    /// Vertex, for Gemini and for open models.
    EmbedContent,
    Titan,
    Cohere,
}

impl Cloud {
    /// How a model is asked for vectors; `None` for the way of the wire format.
    pub(crate) fn embedder(&self, model: &str) -> Option<Embedder> {
        let has = |part: &str| model.contains(part);
        match self {
            Self::Vertex(vertex) => {
                let (format, method) = if has("gemini") || has("maas") {
                    (Format::EmbedContent, "embedContent")
                } else {
                    (Format::Predict, "predict")
                };
                Some(Embedder { format, path: format!("{}:{method}", vertex.resource("google", model)) })
            }
            Self::Bedrock(_) if has("titan-embed") || has("cohere.embed") => {
                let format = if has("cohere.embed") { Format::Cohere } else { Format::Titan };
                let id = model.replace('%', "%25").replace(':', "%3A").replace('/', "%2F");
                // Bedrock's own API is beside `/openai/v1/`.
                Some(Embedder { format, path: format!("../../model/{id}/invoke") })
            }
            Self::Bedrock(_) | Self::Azure(_) => None,
        }
    }
}

impl Embedder {
    pub(crate) fn limits(&self) -> BatchLimits {
        match self.format {
            Format::Predict => BatchLimits { texts: 250, tokens: 20_000 },
            Format::EmbedContent | Format::Titan => BatchLimits { texts: 1, ..BatchLimits::default() },
            Format::Cohere => BatchLimits { texts: 96, ..BatchLimits::default() },
        }
    }

    /// The body for texts that are within the limits.
    pub(crate) fn body(&self, texts: &[String]) -> Value {
        match self.format {
            Format::Predict => {
                json!({"instances": texts.iter().map(|text| json!({"content": text})).collect::<Vec<_>>()})
            }
            Format::EmbedContent => json!({"content": {"role": "user", "parts": [{"text": texts.first()}]}}),
            Format::Titan => json!({"inputText": texts.first()}),
            // The type is required. Queries and records are not told apart here, and have to be comparable.
            Format::Cohere => {
                json!({"texts": texts, "input_type": "search_document", "embedding_types": ["float"]})
            }
        }
    }

    /// Reads the vectors, in the order of the texts, and their tokens.
    pub(crate) fn read(
        &self,
        headers: &HeaderMap,
        body: &[u8],
        texts: &[String],
    ) -> Result<Embeddings, CallError> {
        let malformed = |reason: String| {
            CallError::transient("malformed_stream", format!("the response has {reason}"), true)
        };
        let read = serde_json::from_slice(body).and_then(|body: Value| self.vectors(&body));
        let (vectors, sent) = read.map_err(|error| malformed(format!("no vectors: {error}")))?;
        if vectors.len() != texts.len() {
            return Err(malformed(format!("{} vectors for {} texts", vectors.len(), texts.len())));
        }
        let sent = sent.or_else(|| headers.get(TOKENS_HEADER)?.to_str().ok()?.parse().ok());
        let counts = Counts { sent, received: Some(0), ..Counts::default() };
        Ok(Embeddings { vectors, usage: counts.usage(texts.iter().map(String::len).sum(), 0) })
    }

    fn vectors(&self, body: &Value) -> Result<(Vec<Vec<f32>>, Option<u64>), serde_json::Error> {
        let vector = |value: &Value| Vec::<f32>::deserialize(value);
        Ok(match self.format {
            Format::Predict => {
                let items = body["predictions"].as_array().map(Vec::as_slice).unwrap_or_default();
                let vectors = items.iter().map(|item| vector(&item["embeddings"]["values"]));
                let counts = items.iter().map(|item| count_at(item, &["/embeddings/statistics/token_count"]));
                (vectors.collect::<Result<_, _>>()?, counts.sum())
            }
            Format::EmbedContent => (
                vec![vector(&body["embedding"]["values"])?],
                count_at(body, &["/usageMetadata/promptTokenCount"]),
            ),
            Format::Titan => (vec![vector(&body["embedding"])?], count_at(body, &["/inputTextTokenCount"])),
            Format::Cohere => {
                let embeddings = &body["embeddings"];
                (Vec::deserialize(embeddings.get("float").unwrap_or(embeddings))?, None)
            }
        })
    }
}
