//! The result of an MCP tool as the output of a step.

use std::{
    collections::HashSet,
    ops::{Bound, RangeBounds as _},
};

use serde_json::{Value, json};

use crate::error::Error;

/// Every integer of more than 64 bits is read as a float outside this range, whose ends are -2^63 and 2^64.
const INTEGERS: (Bound<f64>, Bound<f64>) =
    (Bound::Excluded(-9_223_372_036_854_775_808.0), Bound::Excluded(18_446_744_073_709_551_616.0));

/// Converts a `CallToolResult`.
///
/// Structured content replaces the text blocks, which only repeat it: servers send a list as one block per item, and as
/// no block if it is empty, so the blocks alone do not tell a list from its only item.
pub(super) fn from_result(mut result: Value) -> Result<Value, Error> {
    let blocks = if let Value::Array(blocks) = take(&mut result, "content") { blocks } else { Vec::new() };
    let mut parts: Vec<Value> = blocks.into_iter().map(from_block).collect();
    let structured = take(&mut result, "structuredContent");
    if result["isError"] == true {
        let text = parts.iter().filter_map(Value::as_str).collect::<Vec<_>>().join("\n");
        let message = match structured {
            _ if !text.is_empty() => text,
            Value::Null => "the tool has failed without a message".to_owned(),
            structured => structured.to_string(),
        };
        return Err(Error::permanent("tool_error", message));
    }
    if !structured.is_null() {
        check_numbers(&structured, &parts)?;
        parts.retain(|part| !part.is_string());
        parts.insert(0, structured);
    }
    Ok(if parts.len() == 1 { parts.remove(0) } else { Value::Array(parts) })
}

/// Refuses structured content in which an integer may have been rounded.
///
/// The MCP library has read a long integer as a float. Only the text, in which a server repeats the content, still
/// tells one from a float of that size.
fn check_numbers(structured: &Value, parts: &[Value]) -> Result<(), Error> {
    let mut large = Vec::new();
    collect_large(structured, &mut large);
    if large.is_empty() {
        return Ok(());
    }
    let is_separator = |char: char| !char.is_ascii_digit() && !"+-.eE".contains(char);
    let words = parts.iter().filter_map(Value::as_str).flat_map(|text| text.split(is_separator));
    let floats = words.filter_map(|word| workflow::json::parse(word.trim_end_matches('.').as_bytes()).ok());
    let floats: HashSet<u64> = floats.map(f64::to_bits).collect();
    let Some(number) = large.into_iter().find(|number| !floats.contains(&number.to_bits())) else {
        return Ok(());
    };
    let message = format!(
        "the structured content has a number near {number:e}, and an integer of that size does not fit in 64 bits: \
         return it as a string, or if it is a float, repeat it in the text of the result"
    );
    Err(Error::permanent("malformed_output", message))
}

fn collect_large(value: &Value, large: &mut Vec<f64>) {
    match value {
        Value::Number(number) if number.is_f64() => {
            large.extend(number.as_f64().filter(|float| !INTEGERS.contains(float)));
        }
        Value::Array(items) => items.iter().for_each(|item| collect_large(item, large)),
        Value::Object(fields) => fields.values().for_each(|field| collect_large(field, large)),
        _ => {}
    }
}

/// Text as a string, binary data as a file, and other blocks as they are.
fn from_block(mut block: Value) -> Value {
    let file = |source: &mut Value, field: &str| {
        let mut file =
            json!({"media_type": source["mimeType"].as_str().unwrap_or("application/octet-stream")});
        file["base64"] = take(source, field);
        file
    };
    if block["type"] == "text" {
        take(&mut block, "text")
    } else if block["type"] == "image" || block["type"] == "audio" {
        file(&mut block, "data")
    } else if block["resource"]["blob"].is_string() {
        file(&mut block["resource"], "blob")
    } else {
        block
    }
}

fn take(value: &mut Value, field: &str) -> Value {
    value.get_mut(field).map(Value::take).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_keep_their_structure_and_their_files() {
        let text = |text: &str| json!({"type": "text", "text": text});
        let image = json!({"type": "image", "mimeType": "image/png", "data": "AAAA"});
        let file = json!({"media_type": "image/png", "base64": "AAAA"});
        for (result, output) in [
            (json!({"content": [text("a")]}), json!("a")),
            (json!({"content": []}), json!([])),
            (json!({"content": [text("a"), image]}), json!(["a", file])),
            (json!({"content": [text("0")], "structuredContent": {"result": [0]}}), json!({"result": [0]})),
            (json!({"content": [text("{}"), image], "structuredContent": {}}), json!([{}, file])),
        ] {
            assert_eq!(from_result(result).unwrap(), output);
        }
        let failed = from_result(json!({"content": [text("no index")], "isError": true}));
        assert_eq!(failed, Err(Error::permanent("tool_error", "no index")));
    }
}
