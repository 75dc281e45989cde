//! Wire formats, one per file: how requests are written, and how answers are read, streamed or not.
//!
//! The methods of [`Wire`] match on every variant, so that the compiler names what a new format has to decide.

mod anthropic;
mod embeddings;
mod gemini;
mod ollama;
mod openai;
mod responses;

use std::borrow::Cow;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value, from_str, json};

use crate::{
    File, Tool,
    answer::{Answer, Counts, count_at},
    dialect::{PastTurn, VendorRequest},
    error,
    relay::Parameter,
};

/// A wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wire {
    /// OpenAI's chat completions, which most vendors speak: `POST {base}/chat/completions`.
    OpenAi,
    /// OpenAI's responses: `POST {base}/responses`.
    Responses,
    /// Anthropic's messages: `POST {base}/messages`.
    Anthropic,
    /// Google's Gemini: `POST {base}/models/{model}:streamGenerateContent`.
    Gemini,
    /// Ollama's own: `POST {base}/api/chat`.
    Ollama,
}

impl Wire {
    /// The name that is stored in sessions. It must never change.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::OpenAi => "openai",
            Self::Responses => "openai-responses",
            Self::Anthropic => "anthropic",
            Self::Gemini => "gemini",
            Self::Ollama => "ollama",
        }
    }

    /// The path of a request, relative to the base URL.
    pub(crate) fn path(self, model: &str) -> String {
        match self {
            Self::OpenAi => "chat/completions".to_owned(),
            Self::Responses => "responses".to_owned(),
            Self::Anthropic => "messages".to_owned(),
            Self::Gemini => gemini::path(model),
            Self::Ollama => "api/chat".to_owned(),
        }
    }

    /// A query parameter that every request needs.
    pub(crate) fn query(self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::Gemini => Some(("alt", "sse")),
            Self::OpenAi | Self::Responses | Self::Anthropic | Self::Ollama => None,
        }
    }

    /// The headers for authentication and the API version.
    pub(crate) fn headers(self, key: Option<&str>) -> Vec<(&'static str, String)> {
        let mut headers = Vec::new();
        if let Some(key) = key {
            headers.push(match self {
                Self::OpenAi | Self::Responses | Self::Ollama => ("authorization", format!("Bearer {key}")),
                Self::Anthropic => ("x-api-key", key.to_owned()),
                Self::Gemini => ("x-goog-api-key", key.to_owned()),
            });
        }
        match self {
            Self::Anthropic => headers.push(("anthropic-version", anthropic::VERSION.to_owned())),
            Self::OpenAi | Self::Responses | Self::Gemini | Self::Ollama => {}
        }
        headers
    }

    /// The body of a request without its turns.
    pub(crate) fn fields(self, request: &VendorRequest<'_>) -> Value {
        match self {
            Self::OpenAi => openai::body(request),
            Self::Responses => responses::body(request),
            Self::Anthropic => anthropic::body(request),
            Self::Gemini => gemini::body(request),
            Self::Ollama => ollama::body(request),
        }
    }

    /// The field of a body that has the list of messages.
    pub(crate) fn list(self) -> &'static str {
        match self {
            Self::OpenAi | Self::Anthropic | Self::Ollama => "messages",
            Self::Responses => "input",
            Self::Gemini => "contents",
        }
    }

    /// What an earlier turn adds to that list.
    pub(crate) fn turn(self, turn: &PastTurn<'_>) -> Vec<Value> {
        match self {
            Self::OpenAi => openai::turn(turn),
            Self::Responses => responses::turn(turn),
            Self::Anthropic => anthropic::turn(turn),
            Self::Gemini => gemini::turn(turn),
            Self::Ollama => ollama::turn(turn),
        }
    }

    /// Adds a parameter of a client's own request to a body. Returns `false` if the format has no such parameter.
    pub(crate) fn set_parameter(self, body: &mut Value, parameter: Parameter<'_>) -> bool {
        match self {
            Self::OpenAi => openai::set_parameter(body, parameter),
            Self::Responses => responses::set_parameter(body, parameter),
            Self::Anthropic => anthropic::set_parameter(body, parameter),
            Self::Gemini => gemini::set_parameter(body, parameter),
            Self::Ollama => ollama::set_parameter(body, parameter),
        }
    }

    /// Whether a request can ask for any JSON object, without a schema.
    pub(crate) fn has_json_mode(self) -> bool {
        match self {
            Self::OpenAi | Self::Responses | Self::Gemini | Self::Ollama => true,
            Self::Anthropic => false,
        }
    }

    /// Whether a request can have this file.
    pub(crate) fn takes(self, file: &File) -> bool {
        let refused: &[&str] = match self {
            Self::OpenAi | Self::Responses | Self::Anthropic => &["image/heic", "image/heif"],
            Self::Gemini => &["image/gif"],
            Self::Ollama => &["application/pdf", "image/gif", "image/heic", "image/heif"],
        };
        !refused.contains(&file.media_type())
    }

    /// Whether the result of a tool can have files.
    pub(crate) fn has_files_in_results(self) -> bool {
        match self {
            Self::Responses | Self::Anthropic | Self::Gemini | Self::Ollama => true,
            Self::OpenAi => false,
        }
    }

    /// Whether streams consist of JSON lines instead of server-sent events.
    pub(crate) fn uses_json_lines(self) -> bool {
        match self {
            Self::Ollama => true,
            Self::OpenAi | Self::Responses | Self::Anthropic | Self::Gemini => false,
        }
    }

    /// Whether a turn is a list of parts, which have to go back in their order.
    pub(crate) fn has_ordered_parts(self) -> bool {
        match self {
            Self::Responses | Self::Anthropic | Self::Gemini => true,
            Self::OpenAi | Self::Ollama => false,
        }
    }

    /// Whether only usage can follow the finish reason. Gemini may send one with every chunk.
    pub(crate) fn has_final_finish_reason(self) -> bool {
        match self {
            Self::OpenAi | Self::Responses | Self::Anthropic | Self::Ollama => true,
            Self::Gemini => false,
        }
    }

    /// Reads a chunk of a stream.
    pub(crate) fn read(self, name: &str, json: &str, answer: &mut Answer) -> Result<(), serde_json::Error> {
        match json.trim() {
            "[DONE]" => answer.has_ended = true,
            "" => {}
            text if text.starts_with('{')
                && !error::may_be_in(text)
                && self.read_plain(name, json, answer) => {}
            _ => self.read_value(name, answer.parse(json.as_bytes())?, answer)?,
        }
        Ok(())
    }

    /// Reads a chunk that has no error straight into its type, which skips the many fields that nobody needs. Returns
    /// `false`, and leaves the answer as it is, if that takes [`Self::read_value`].
    fn read_plain(self, name: &str, json: &str, answer: &mut Answer) -> bool {
        match self {
            Self::OpenAi => from_str(json).map(|chunk| openai::read(chunk, answer)).is_ok(),
            Self::Responses => from_str(json).is_ok_and(|delta| responses::read_delta(name, &delta, answer)),
            Self::Anthropic => from_str(json).map(|piece| anthropic::read(name, piece, answer)).is_ok(),
            Self::Gemini => from_str(json).map(|piece| gemini::read_piece(piece, answer)).is_ok(),
            Self::Ollama => from_str(json).map(|line| ollama::read(line, answer)).is_ok(),
        }
    }

    /// Reads a chunk of a stream, or an unstreamed answer. Most vendors use the same format for both.
    pub(crate) fn read_value(
        self,
        name: &str,
        data: Value,
        answer: &mut Answer,
    ) -> Result<(), serde_json::Error> {
        if let Some(found) = error::in_body(&data) {
            answer.error.get_or_insert_with(|| found.during_answer());
            // The same chunk may have the last text and the usage, or be in no known form.
            let _ = self.read_content(name, data, answer);
            answer.has_ended = true;
            return Ok(());
        }
        self.read_content(name, data, answer)
    }

    fn read_content(self, name: &str, data: Value, answer: &mut Answer) -> Result<(), serde_json::Error> {
        match self {
            Self::OpenAi => openai::read(parse(data)?, answer),
            Self::Responses => responses::read(name, data, answer)?,
            Self::Anthropic => anthropic::read(name, parse(data)?, answer),
            Self::Gemini => gemini::read(data, answer)?,
            Self::Ollama => ollama::read(parse(data)?, answer),
        }
        Ok(())
    }
}

fn parse<T: DeserializeOwned>(data: Value) -> Result<T, serde_json::Error> {
    serde_json::from_value(data)
}

/// Tools in the format of OpenAI's chat completions, which other vendors have adopted.
fn functions(tools: &[Cow<'_, Tool>]) -> Option<Value> {
    let function = |tool: &Cow<'_, Tool>| {
        json!({"type": "function", "function": {"name": tool.name, "description": tool.description,
            "parameters": tool.arguments}})
    };
    (!tools.is_empty()).then(|| tools.iter().map(function).collect())
}

/// The token counts in the formats of OpenAI, under all names that its imitators and gateways use.
fn counts(usage: &Value) -> Counts {
    let cached = [
        "/prompt_tokens_details/cached_tokens",
        "/input_tokens_details/cached_tokens",
        "/prompt_cache_hit_tokens",
        "/cache_read_input_tokens",
        "/cached_tokens",
    ];
    let cache_written = [
        "/prompt_tokens_details/cache_write_tokens",
        "/input_tokens_details/cache_write_tokens",
        "/prompt_tokens_details/cache_creation_input_tokens",
        "/cache_creation_input_tokens",
    ];
    let reasoning = [
        "/completion_tokens_details/reasoning_tokens",
        "/output_tokens_details/reasoning_tokens",
        "/reasoning_tokens",
    ];
    Counts {
        sent: count_at(usage, &["/prompt_tokens", "/input_tokens"]),
        uncached: None,
        received: count_at(usage, &["/completion_tokens", "/output_tokens"]),
        cached: count_at(usage, &cached),
        cache_written: count_at(usage, &cache_written),
        reasoning: count_at(usage, &reasoning),
        total: count_at(usage, &["/total_tokens"]),
    }
}

/// Adds the fields of one object to another.
fn add(value: &mut Value, more: &Value) {
    if let (Some(fields), Some(more)) = (value.as_object_mut(), more.as_object()) {
        fields.extend(more.iter().map(|(name, value)| (name.clone(), value.clone())));
    }
}

/// Builds an object from the fields that are present.
fn fields<const N: usize>(fields: [(&str, Option<Value>); N]) -> Value {
    let given = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    Value::Object(given.collect::<Map<String, Value>>())
}
