//! Embeddings: vectors of texts, in each wire format that has them.
//!
//! - <https://platform.openai.com/docs/api-reference/embeddings>
//! - <https://ai.google.dev/api/embeddings>
//! - <https://docs.ollama.com/api/embed>

use serde::Deserialize;
use serde_json::{Value, json};

use super::{Wire, gemini};
use crate::{
    CallError, Embeddings,
    answer::{Counts, count_at, tokens},
};

impl Wire {
    /// Whether vendors with this wire format can turn texts into vectors.
    #[must_use]
    pub fn has_embeddings(self) -> bool {
        match self {
            Self::OpenAi | Self::Responses | Self::Gemini | Self::Ollama => true,
            Self::Anthropic => false,
        }
    }

    /// The path of a request for vectors, relative to the base URL.
    pub(crate) fn embeddings_path(self, model: &str) -> String {
        match self {
            Self::OpenAi | Self::Responses | Self::Anthropic => "embeddings".to_owned(),
            Self::Gemini => format!("{}:batchEmbedContents", gemini::resource(model)),
            Self::Ollama => "api/embed".to_owned(),
        }
    }

    pub(crate) fn embeddings_body(self, model: &str, texts: &[String]) -> Value {
        match self {
            Self::OpenAi | Self::Responses | Self::Anthropic | Self::Ollama => {
                json!({"model": model, "input": texts})
            }
            Self::Gemini => {
                let model = gemini::resource(model);
                let request = |text| json!({"model": model, "content": {"parts": [{"text": text}]}});
                json!({"requests": texts.iter().map(request).collect::<Vec<_>>()})
            }
        }
    }

    /// Reads the vectors, in the order of the texts, and their tokens.
    pub(crate) fn read_embeddings(self, body: &[u8], texts: &[String]) -> Result<Embeddings, CallError> {
        let read = match self {
            Self::OpenAi | Self::Responses | Self::Anthropic => {
                serde_json::from_slice(body).map(|OpenAi { mut data, usage }| {
                    data.sort_by_key(|item| item.index);
                    let vectors: Vec<Vec<f32>> = data.into_iter().map(|item| item.embedding).collect();
                    (vectors, count_at(&usage, &["/prompt_tokens", "/total_tokens"]))
                })
            }
            Self::Gemini => serde_json::from_slice(body).map(|Gemini { embeddings, usage }| {
                (
                    embeddings.into_iter().map(|item| item.values).collect(),
                    count_at(&usage, &["/promptTokenCount"]),
                )
            }),
            Self::Ollama => serde_json::from_slice(body)
                .map(|Ollama { embeddings, prompt_eval_count }| (embeddings, prompt_eval_count)),
        };
        let malformed = |message: String| CallError::transient("malformed_stream", message, true);
        let (vectors, sent) = read.map_err(|error| {
            // Gateways report a refusal with status 200.
            let reported =
                serde_json::from_slice(body).ok().and_then(|body: Value| crate::error::in_body(&body));
            match reported {
                Some(reported) => reported.during_answer(),
                None => malformed(format!("the response has no vectors: {error}")),
            }
        })?;
        if vectors.len() != texts.len() {
            return Err(malformed(format!(
                "the response has {} vectors for {} texts",
                vectors.len(),
                texts.len()
            )));
        }
        let counts = Counts { sent, received: Some(0), ..Counts::default() };
        Ok(Embeddings { vectors, usage: counts.usage(texts.iter().map(String::len).sum(), 0) })
    }
}

#[derive(Deserialize)]
struct OpenAi {
    data: Vec<OpenAiItem>,
    #[serde(default)]
    usage: Value,
}

#[derive(Deserialize)]
struct OpenAiItem {
    /// Some compatible vendors leave it out and keep the order.
    #[serde(default)]
    index: u32,
    embedding: Vec<f32>,
}

#[derive(Deserialize)]
struct Gemini {
    embeddings: Vec<GeminiItem>,
    #[serde(default, rename = "usageMetadata")]
    usage: Value,
}

#[derive(Deserialize)]
struct GeminiItem {
    values: Vec<f32>,
}

#[derive(Deserialize)]
struct Ollama {
    embeddings: Vec<Vec<f32>>,
    #[serde(default, deserialize_with = "tokens")]
    prompt_eval_count: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn embeddings(wire: Wire, body: &Value) -> Result<Embeddings, CallError> {
        wire.read_embeddings(body.to_string().as_bytes(), &["12345678".to_owned(), "1234".to_owned()])
    }

    #[test]
    fn the_tokens_of_embeddings_are_read_or_estimated() {
        let (data, values) = (json!({"embedding": [1]}), json!({"values": [1]}));
        for (wire, body, expected) in [
            (Wire::OpenAi, json!({"data": [data, data], "usage": {"prompt_tokens": 7}}), (7, false)),
            (Wire::Ollama, json!({"embeddings": [[1], [1]], "prompt_eval_count": 7}), (7, false)),
            (Wire::Gemini, json!({"embeddings": [values, values]}), (3, true)),
        ] {
            let usage = embeddings(wire, &body).unwrap().usage;
            assert_eq!(((usage.tokens_in, usage.estimated), usage.tokens_out), (expected, 0), "{wire:?}");
        }
    }

    #[test]
    fn vectors_are_read_in_the_order_of_the_texts() {
        let read = |wire: Wire, body: Value| embeddings(wire, &body).map(|read| read.vectors);
        let expected = Ok(vec![vec![1.0, 0.5], vec![2.0, 0.25]]);
        let data = json!([{"index": 1, "embedding": [2, 0.25]}, {"index": 0, "embedding": [1, 0.5]}]);
        assert_eq!(read(Wire::OpenAi, json!({"data": data})), expected);
        let values = json!([{"values": [1, 0.5]}, {"values": [2, 0.25]}]);
        assert_eq!(read(Wire::Gemini, json!({"embeddings": values})), expected);
        assert_eq!(read(Wire::Ollama, json!({"embeddings": [[1, 0.5], [2, 0.25]]})), expected);
        let error = read(Wire::Ollama, json!({"embeddings": [[1]]})).unwrap_err();
        let refusal = json!({"error": {"code": 400, "message": "too many inputs"}});
        assert_eq!(read(Wire::OpenAi, refusal).unwrap_err().code, "refused");
        assert_eq!(error.message, "the response has 1 vectors for 2 texts");
    }
}
