//! Reads the earlier responses that a request refers to.

use std::{collections::BTreeMap, sync::Arc};

use api::{
    ApiError, error,
    openai::{Error, is_reference, session_of_item},
};
use engine::values::Values;
use ids::{Seq, SessionId};
use machine::{OutputRef, SessionStatus, limits::LARGE_VALUE_BYTES_MAX};
use offload::offload;
use serde_json::{Value, json};
use workflow::{Exposure, footprint, payload};

use super::output;
use crate::{
    attended::Attended,
    errors,
    large_values::{outline::unreadable, read_within},
    openai::{Chat, OpenAi, Result, call::Call, wrong},
};

const PREVIOUS: &str = "previous_response_id";
/// Maximum number of responses whose items one request refers to.
const RESPONSES_MAX: usize = 1_000;
/// What is read exists as text, parsed, and in the input of the new session.
const COPIES: usize = 3;

/// The terms on which a request may read earlier responses.
#[derive(Debug)]
pub struct Access {
    /// Why its caller may not read sessions, unless it may.
    pub refusal: Option<ApiError>,
    /// Charges the request for more memory.
    pub charge: fn(usize) -> api::Result<()>,
}

pub(super) struct Stored {
    openai: Arc<OpenAi>,
    tenant: String,
    access: Access,
    /// How much has been added to the request.
    pub(super) bytes: usize,
}

impl Stored {
    pub(super) fn new(openai: Arc<OpenAi>, tenant: String, access: Access) -> Self {
        Self { openai, tenant, access, bytes: 0 }
    }

    /// The messages that a response has answered, and its output.
    pub(super) async fn conversation(&mut self, id: &str) -> Result<(Vec<Value>, Vec<Value>)> {
        let Some(chat) = self.find(id.parse().ok(), PREVIOUS).await? else {
            let error =
                wrong(PREVIOUS, "the id of a response that has completed, and is not past its retention");
            return Err(Error { code: Some("previous_response_not_found".to_owned()), ..error });
        };
        let input = self.input(&chat.call.session)?;
        self.add(input.len() + chat.call.session.output_len()?)?;
        let messages = offload(input.len(), || {
            let text = &input[payload::field(&input, "messages").unwrap_or_default()];
            (self.access.charge)(footprint::check(text).map_err(|_| too_large())?)?;
            let expected = "a response of a model, or of a workflow with the input `messages`";
            serde_json::from_slice::<Vec<Value>>(text).map_err(|_| wrong(PREVIOUS, expected))
        })?;
        Ok((messages, items(&chat)?))
    }

    /// Puts the item in the place of each reference.
    pub(super) async fn replace_references(&mut self, input: &mut [Value]) -> Result<()> {
        let mut outputs: BTreeMap<SessionId, (Vec<Value>, usize)> = BTreeMap::new();
        for (index, item) in input.iter_mut().enumerate() {
            let is_referring = is_reference(item["type"].as_str(), item["role"].is_string());
            let Some(id) = item["id"].as_str().filter(|_| is_referring) else { continue };
            // The reasoning of one of OpenAI's own responses, which would be left out anyway.
            if id.starts_with("rs_") {
                *item = json!({"type": "reasoning"});
                continue;
            }
            let path = format!("input[{index}].id");
            let session = session_of_item(id).ok_or_else(|| unknown_item(&path))?;
            if let Some((_, len)) = outputs.get(&session) {
                self.add(*len)?;
            } else if outputs.len() == RESPONSES_MAX {
                let expected = format!(
                    "references to at most {RESPONSES_MAX} responses; send the items themselves instead"
                );
                return Err(wrong("input", &expected));
            } else {
                let chat = self.find(Some(session), &path).await?.ok_or_else(|| unknown_item(&path))?;
                let len = chat.call.session.output_len()?;
                self.add(len)?;
                outputs.insert(session, (items(&chat)?, len));
            }
            let found = outputs[&session].0.iter().find(|found| found["id"] == id);
            *item = found.cloned().ok_or_else(|| unknown_item(&path))?;
        }
        Ok(())
    }

    /// The call of a response that has completed; `None` if the tenant has no such response.
    async fn find(&self, id: Option<SessionId>, parameter: &str) -> Result<Option<Chat>> {
        if let Some(refusal) = &self.access.refusal {
            let detail = format!("{parameter}: it reads an earlier response, so {}", refusal.detail);
            return Err(Error {
                param: Some(parameter.to_owned()),
                ..ApiError::new(refusal.code, detail).into()
            });
        }
        let Some(id) = id else { return Ok(None) };
        let mut session = match self.openai.attended.attend(Exposure::OpenAi, &self.tenant, id).await {
            Err(error) if error.code == error::NOT_FOUND => return Ok(None),
            attended => attended?,
        };
        if session.row().await?.status != SessionStatus::Completed {
            return Ok(None);
        }
        Chat::new(Call::resume(&self.openai, session), None).map(Some)
    }

    /// The text of a session's input.
    fn input(&self, session: &Attended) -> api::Result<Vec<u8>> {
        let (row, definition) = session.read()?;
        let rows = self.openai.shards.group_of(session.id)?.latest();
        let text = offload(row.usage.bytes.try_into().unwrap_or(usize::MAX), || {
            let values = Values::new(&rows, session.id, &definition);
            read_within(&values, OutputRef::Event(Seq(0)), LARGE_VALUE_BYTES_MAX)
        });
        rows.check().map_err(errors::storage)?;
        text.map_err(unreadable)?.ok_or_else(too_large)
    }

    /// Counts what is added to the request. A short reference may stand for a long item, and may be repeated.
    fn add(&mut self, bytes: usize) -> api::Result<()> {
        self.bytes += bytes;
        if self.bytes > LARGE_VALUE_BYTES_MAX {
            Err(too_large())
        } else {
            (self.access.charge)(COPIES * bytes)
        }
    }
}

fn items(chat: &Chat) -> Result<Vec<Value>> {
    let (answer, finish_reason) = chat.message()?;
    Ok(output::items(chat.id(), answer, output::ending(&finish_reason)))
}

fn unknown_item(path: &str) -> Error {
    let detail = format!(
        "{path}: no response has this item, or it is past its retention; send the item itself, as clients do with \
         `store: false`"
    );
    Error { param: Some(path.to_owned()), ..ApiError::new(error::NOT_FOUND, detail).into() }
}

fn too_large() -> ApiError {
    let detail = format!(
        "input: the earlier responses exceed the limit of {LARGE_VALUE_BYTES_MAX} bytes, or have too many JSON \
         elements; begin a new conversation"
    );
    ApiError::new(error::TOO_LARGE, detail)
}
