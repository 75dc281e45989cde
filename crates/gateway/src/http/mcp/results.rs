//! Sessions as the results of tools.

use std::ops::Range;

use api::{ApiError, Result, error};
use futures_util::TryStreamExt as _;
use ids::SessionId;
use machine::{SessionRow, SessionStatus};
use serde_json::{Value, json};
use service::attended::Attended;
use workflow::payload;

use super::large::{Form, placeholder};

/// Maximum size of an output in a result, which has it twice.
const OUTPUT_BYTES_MAX: usize = 8 << 20;
/// Maximum size of an output that is parsed. A larger one is read while it is sent.
const PARSED_BYTES_MAX: usize = 64 << 10;

/// The result of a session that has ended.
pub(super) async fn ended(session: &mut Attended, row: &SessionRow) -> Result<Value> {
    let id = session.id;
    let mut result = match (row.status, &row.error) {
        (SessionStatus::Completed, _) => match session.output(PARSED_BYTES_MAX) {
            Err(large) if large.code == error::TOO_LARGE => Box::pin(of_large_output(session)).await?,
            output => of_output(output?),
        },
        (SessionStatus::Failed, Some(error)) => {
            text(format!("session {id} has failed: {}: {}", error.failure.code, error.failure.message), true)
        }
        _ => text(format!("session {id} was canceled"), true),
    };
    result["_meta"] = meta(id);
    Ok(result)
}

/// The result for a session that goes on. It is an error if the caller has asked for the output.
pub(super) fn pending(id: SessionId, waits: &[String], is_error: bool) -> Value {
    let waits = if waits.is_empty() { String::new() } else { format!(" ({})", waits.join("; ")) };
    let advice = "Do not start it again: orchestra_get returns its result.";
    let mut result = text(format!("Session {id} has not ended yet{waits}. {advice}"), is_error);
    result["_meta"] = meta(id);
    result
}

/// A refusal that the model may be able to do something about.
pub(super) fn refused(error: &ApiError) -> Value {
    text(error.to_string(), true)
}

pub(super) fn text(text: String, is_error: bool) -> Value {
    let mut result = json!({"content": [{"type": "text"}], "isError": is_error});
    result["content"][0]["text"] = text.into();
    result
}

fn meta(id: SessionId) -> Value {
    json!({"orchestra/session": id.to_string()})
}

fn of_output(mut output: Value) -> Value {
    let has_blocks =
        output["content"].as_array().is_some_and(|blocks| !blocks.is_empty() && blocks.iter().all(is_block));
    match output {
        Value::String(output) => text(output, false),
        Value::Object(ref fields) if has_blocks && fields.len() == 1 => {
            output["isError"] = false.into();
            output
        }
        Value::Object(_) => {
            let mut result = text(output.to_string(), false);
            result["structuredContent"] = output;
            result
        }
        _ => text(output.to_string(), false),
    }
}

/// Like [`of_output`], with placeholders.
async fn of_large_output(session: &mut Attended) -> Result<Value> {
    let (id, len) = (session.id, session.output_len()?);
    // A small one is here because it cannot be parsed, and so its client could not parse it either.
    if !(PARSED_BYTES_MAX + 1..=OUTPUT_BYTES_MAX).contains(&len) {
        return Ok(refused(&session.too_large()));
    }
    let mut chunks = session.stream_output()?;
    let head = chunks.try_next().await.map_err(|cause| ApiError::new(error::INTERNAL, cause.to_string()))?;
    let head: Vec<u8> =
        head.into_iter().flatten().filter(|byte| !byte.is_ascii_whitespace()).take(16).collect();
    if head.starts_with(br#"{"content":["#)
        && let Some(blocks) = session.search_output(find_blocks).await?
    {
        return Ok(json!({"content": placeholder(id, &Form::Part(blocks)), "isError": false}));
    }
    let whole = placeholder(id, &Form::Part(0..len));
    if head.starts_with(b"\"") {
        return Ok(text(whole, false));
    }
    let mut result = text(placeholder(id, &Form::Quoted), false);
    if head.starts_with(b"{") {
        result["structuredContent"] = whole.into();
    }
    Ok(result)
}

/// Where the list is, if an output has nothing but blocks of content.
fn find_blocks(output: &[u8]) -> Option<Range<usize>> {
    let list = payload::field(output, "content").filter(|_| payload::fields(output).count() == 1)?;
    let blocks = &output[list.clone()];
    let is_valid = |block: &[u8]| {
        workflow::footprint::check(block).is_ok()
            && serde_json::from_slice(block).is_ok_and(|block| is_block(&block))
    };
    let mut elements = payload::elements(blocks).peekable();
    (elements.peek().is_some() && elements.all(|block| is_valid(&blocks[block]))).then_some(list)
}

/// Whether a value is a block of content that clients accept.
fn is_block(block: &Value) -> bool {
    let has = |object: &Value, names: &[&str]| names.iter().all(|name| object[name].is_string());
    match block["type"].as_str() {
        Some("text") => has(block, &["text"]),
        Some("image" | "audio") => has(block, &["data", "mimeType"]),
        Some("resource_link") => has(block, &["uri", "name"]),
        Some("resource") => {
            has(&block["resource"], &["uri", "text"]) || has(&block["resource"], &["uri", "blob"])
        }
        _ => false,
    }
}
