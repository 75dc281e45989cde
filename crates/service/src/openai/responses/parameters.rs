//! The parameters of a response, as those of a chat completion. What is not translated keeps its name, so the chat
//! completion takes or refuses it.

use api::openai::{Error, Object};
use serde_json::{Value, json};

use super::messages::{self, Origin};
use crate::openai::{Result, take, unsupported, wrong};

/// The hints that only responses have. Without those about a long input, it is refused instead of shortened.
const HINTS: [&str; 7] = [
    "truncation",
    "context_management",
    "image",
    "max_tool_calls",
    "background_options",
    "storage_routing",
    "access_programs",
];
const REASONING_HINTS: [&str; 4] = ["summary", "generate_summary", "context", "mode"];
/// How the path of a parameter begins in a chat completion, and in a response.
const NAMES: [(&str, &str); 6] = [
    ("max_completion_tokens", "max_output_tokens"),
    ("reasoning_effort", "reasoning.effort"),
    ("response_format.json_schema", "text.format"),
    ("response_format", "text.format"),
    ("verbosity", "text.verbosity"),
    ("messages", "input"),
];
/// The parameters that a response repeats.
const REPEATED: [&str; 12] = [
    "instructions",
    "max_output_tokens",
    "metadata",
    "parallel_tool_calls",
    "previous_response_id",
    "reasoning",
    "store",
    "temperature",
    "text",
    "tool_choice",
    "tools",
    "top_p",
];
/// Maximum size of one of them, in bytes. A larger one is not repeated, as it would be held throughout the call.
const REPEATED_BYTES_MAX: usize = 128 << 10;

/// What the response repeats of its request. Clients require some of it.
pub(super) fn repeated(body: &Object) -> Object {
    let field = |name: &str| {
        let value = match (body.get(name).filter(|value| !value.is_null()), name) {
            (Some(value), _) => (value.to_string().len() <= REPEATED_BYTES_MAX).then(|| value.clone())?,
            (None, "metadata") => json!({}),
            (None, "parallel_tool_calls") => json!(true),
            (None, "tool_choice") => json!("auto"),
            (None, "tools") => json!([]),
            (None, _) => return None,
        };
        Some((name.to_owned(), value))
    };
    REPEATED.into_iter().filter_map(field).collect()
}

/// Takes the items out of a request.
pub(super) fn take_input(body: &mut Object) -> Result<Vec<Value>> {
    match body.shift_remove("input").unwrap_or_default() {
        Value::Null => Ok(Vec::new()),
        Value::Array(items) => Ok(items),
        text @ Value::String(_) => Ok(vec![Value::from_iter([("role", json!("user")), ("content", text)])]),
        _ => Err(wrong("input", "a string or a list of items")),
    }
}

/// Rewrites a request from which its conversation has been taken.
pub(super) fn translate(body: &mut Object) -> Result<()> {
    if body.contains_key("messages") {
        return Err(wrong("messages", "`input` instead"));
    }
    body.retain(|name, value| !value.is_null() && !HINTS.contains(&name.as_str()));
    if take(body, "background", "true or false")?.unwrap_or(false) {
        return Err(unsupported("background"));
    }
    // All its other values concern items that no response here has.
    let include: Vec<String> = take(body, "include", "a list of strings")?.unwrap_or_default();
    if include.iter().any(|name| name == "message.output_text.logprobs") {
        return Err(unsupported("include"));
    }
    let mut reasoning: Object = take(body, "reasoning", "an object")?.unwrap_or_default();
    let mut text: Object = take(body, "text", "an object")?.unwrap_or_default();
    for (name, value) in [
        ("max_completion_tokens", body.shift_remove("max_output_tokens")),
        ("reasoning_effort", reasoning.shift_remove("effort")),
        ("verbosity", text.shift_remove("verbosity")),
        ("response_format", text.shift_remove("format").map(|format| nested(format, "json_schema"))),
    ] {
        body.extend(value.map(|value| (name.to_owned(), value)));
    }
    reasoning.retain(|name, _| !REASONING_HINTS.contains(&name.as_str()));
    for (parent, left) in [("reasoning", reasoning), ("text", text)] {
        if let Some((name, _)) = left.iter().find(|(_, value)| !value.is_null()) {
            return Err(unsupported(&format!("{parent}.{name}")));
        }
    }
    nest_functions(body.get_mut("tools"));
    if let Some(choice) = body.get_mut("tool_choice") {
        nest_functions(choice.get_mut("tools"));
        *choice = nested(nested(choice.take(), "function"), "allowed_tools");
    }
    Ok(())
}

fn nest_functions(tools: Option<&mut Value>) {
    for tool in tools.and_then(Value::as_array_mut).into_iter().flatten() {
        *tool = match tool["type"].as_str() {
            Some("function") | None => nested(tool.take(), "function"),
            // So its refusal names the type, and not one of its settings.
            Some(other) => json!({"type": other}),
        };
    }
}

/// A chat completion has the fields of an object of some types within a field that is named after the type.
fn nested(mut value: Value, kind: &str) -> Value {
    if value["type"] != kind {
        return value;
    }
    if let Some(fields) = value.as_object_mut() {
        fields.shift_remove("type");
    }
    Value::from_iter([("type", json!(kind)), (kind, value)])
}

/// Makes the refusal of a chat completion name the parameter that the client has sent.
pub(super) fn renamed(mut error: Error, origins: &[Origin]) -> Error {
    let Some(path) = error.param.take() else { return error };
    let of_message = || {
        let (index, within) = path.strip_prefix("messages[")?.split_once(']')?;
        Some(messages::path(*origins.get(index.parse::<usize>().ok()?)?, within))
    };
    let of_parameter =
        || NAMES.iter().find_map(|(old, new)| Some(format!("{new}{}", path.strip_prefix(*old)?)));
    let name = of_message().or_else(of_parameter).unwrap_or_else(|| path.replacen("].function", "]", 1));
    if let Some(reason) = error.error.detail.strip_prefix(&path) {
        error.error.detail = format!("{name}{reason}");
    }
    Error { param: Some(name), ..error }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::openai::refusal;

    fn translated(body: Value) -> Result<Value> {
        let mut body: Object = serde_json::from_value(body).unwrap();
        translate(&mut body)?;
        Ok(body.into())
    }

    #[test]
    fn parameters_become_those_of_a_chat_completion() {
        let (flat, named) = (json!({"type": "function", "name": "look"}), json!({"name": "look"}));
        let function = json!({"type": "function", "function": named});
        let request = json!({"include": ["reasoning.encrypted_content"], "truncation": "auto", "background": false,
            "max_output_tokens": 9, "reasoning": {"effort": "none", "context": "all_turns"}, "top_p": 0.5,
            "text": {"verbosity": "low", "format": {"type": "json_schema", "name": "a", "schema": {}}},
            "tools": [flat], "tool_choice": {"type": "allowed_tools", "mode": "auto", "tools": [flat]}});
        let expected = json!({"max_completion_tokens": 9, "reasoning_effort": "none", "top_p": 0.5, "verbosity": "low",
            "response_format": {"type": "json_schema", "json_schema": {"name": "a", "schema": {}}},
            "tools": [function],
            "tool_choice": {"type": "allowed_tools", "allowed_tools": {"mode": "auto", "tools": [function]}}});
        assert_eq!(translated(request).unwrap(), expected);
        assert_eq!(translated(json!({"tool_choice": flat})).unwrap(), json!({"tool_choice": function}));
    }

    #[test]
    fn a_refusal_names_the_parameter_that_was_sent() {
        for (request, parameter) in [
            (json!({"background": true}), "background"),
            (json!({"include": ["message.output_text.logprobs"]}), "include"),
            (json!({"conversation": "a"}), "conversation"),
            (json!({"reasoning": {"efort": "low"}}), "reasoning.efort"),
            (json!({"reasoning": {"effort": "huge"}}), "reasoning.effort"),
            (json!({"max_output_tokens": 0}), "max_output_tokens"),
            (json!({"text": {"format": {"type": "json_schema"}}}), "text.format.schema"),
            (json!({"tools": [{"filters": {}, "type": "web_search"}]}), "tools[0].type"),
            (json!({"tools": [{"type": "function"}]}), "tools[0].name"),
            (json!({}), "input[3].role"),
        ] {
            let parsed = translated(request).and_then(|mut chat| {
                chat["messages"] = json!([{"role": "king"}]);
                providers::parse_chat(chat).map_err(refusal)
            });
            let error = renamed(parsed.unwrap_err(), &[Some(3)]);
            assert_eq!(error.param.as_deref(), Some(parameter));
            assert!(error.error.detail.starts_with(&format!("{parameter}: ")), "{error:?}");
        }
    }
}
