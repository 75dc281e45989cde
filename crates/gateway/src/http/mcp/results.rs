//! Sessions as the results of tools.

use api::{ApiError, Result, error};
use ids::SessionId;
use machine::{SessionRow, SessionStatus};
use serde_json::{Value, json};
use service::attended::Attended;

/// Maximum size of an output in a result, which has it twice.
const OUTPUT_BYTES_MAX: usize = 8 << 20;

/// The result of a session that has ended.
pub(super) fn ended(session: &Attended, row: &SessionRow) -> Result<Value> {
    let id = session.id;
    let mut result = match (row.status, &row.error) {
        (SessionStatus::Completed, _) => match session.output(OUTPUT_BYTES_MAX) {
            Err(large) if large.code == error::TOO_LARGE => refused(&large),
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
