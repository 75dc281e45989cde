//! Embeddings. They are sessions too, so that budgets and quotas apply, and are kept only for a short time.

use std::sync::Arc;

use api::{ApiError, error, openai::Object};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use ids::SessionId;
use machine::limits;
use offload::offload;
use serde::Serialize;
use serde_json::{Value, json};

use super::{OpenAi, Result, call::Call, refusal, single_step, take, take_labels, take_model, wrong};
use crate::attended::Arrival;

/// A request for embeddings whose session has started.
#[derive(Debug)]
pub struct Embeddings {
    call: Call,
    /// As the client has named it.
    model: String,
    is_base64: bool,
}

#[derive(Serialize)]
struct List {
    object: &'static str,
    data: Vec<Item>,
    model: String,
    usage: Value,
    orchestra: Value,
}

#[derive(Serialize)]
struct Item {
    object: &'static str,
    index: usize,
    embedding: Vector,
}

/// Not a `Value`, which would take eight times the memory, and write a float with the digits of a double.
#[derive(Serialize)]
#[serde(untagged)]
enum Vector {
    Base64(String),
    Floats(Vec<f32>),
}

impl OpenAi {
    /// Checks a request for embeddings, and starts its session. `len` is the size of its text.
    pub async fn embed(
        self: &Arc<Self>,
        mut arrival: Arrival,
        mut body: Object,
        len: usize,
    ) -> Result<Embeddings> {
        let model = take_model(&mut body)?;
        let agent = json!({"role": self.embedding_model(&model)?, "embed": "input"});
        let encoding: Option<String> = take(&mut body, "encoding_format", "float or base64")?;
        let is_base64 = match encoding.as_deref() {
            None | Some("float") => false,
            Some("base64") => true,
            Some(_) => return Err(wrong("encoding_format", "float or base64")),
        };
        take_labels(&mut body, &mut arrival)?;
        let texts = offload(len, || providers::parse_texts(body.into())).map_err(refusal)?;
        let work = (single_step("embeddings", &agent, 1, false), json!({"input": texts}).into());
        Ok(Embeddings { call: Call::start(self, arrival, work).await?, model, is_base64 })
    }
}

impl Embeddings {
    /// The id of its session.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.call.session.id
    }

    /// Waits for the vectors, and returns the JSON text of the response.
    pub async fn list(mut self) -> Result<Vec<u8>> {
        let row = self.call.completed().await?;
        let (usage, orchestra) = self.call.usage(&row)?;
        let usage = json!({"prompt_tokens": usage["prompt_tokens"], "total_tokens": usage["total_tokens"]});
        let item = |(index, base64): (usize, String)| {
            let embedding =
                if self.is_base64 { Vector::Base64(base64) } else { Vector::Floats(floats(&base64)?) };
            Some(Item { object: "embedding", index, embedding })
        };
        let output = self.call.session.output(limits::LARGE_VALUE_BYTES_MAX)?;
        let text = offload(row.usage.bytes.try_into().unwrap_or(usize::MAX), || {
            let vectors: Vec<String> = serde_json::from_value(output).ok()?;
            let data = vectors.into_iter().enumerate().map(item).collect::<Option<_>>()?;
            serde_json::to_vec(&List { object: "list", data, model: self.model.clone(), usage, orchestra })
                .ok()
        });
        Ok(text.ok_or_else(|| ApiError::new(error::INTERNAL, "the stored vectors cannot be read"))?)
    }
}

fn floats(base64: &str) -> Option<Vec<f32>> {
    Some(STANDARD.decode(base64).ok()?.as_chunks::<4>().0.iter().copied().map(f32::from_le_bytes).collect())
}
