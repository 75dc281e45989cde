//! The result of an MCP tool as the output of a step.

use serde_json::{Value, json};

use crate::error::Error;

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
        parts.retain(|part| !part.is_string());
        parts.insert(0, structured);
    }
    Ok(if parts.len() == 1 { parts.remove(0) } else { Value::Array(parts) })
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
