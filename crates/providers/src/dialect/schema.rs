//! Schemas in the form in which a vendor enforces them while the model writes.
//!
//! Anthropic and OpenAI enforce only schemas whose objects allow no further properties, and only some keywords. Closing
//! an object keeps every answer valid. The constraints that are left out are still in the prompt, and the answer is
//! checked against the whole schema.
//!
//! - <https://platform.claude.com/docs/en/build-with-claude/structured-outputs/schema-rules>
//! - <https://platform.openai.com/docs/guides/structured-outputs>

use serde_json::{Map, Value};

use crate::Wire;

/// The formats of strings that both vendors know.
const FORMATS: [&str; 9] =
    ["date-time", "time", "date", "duration", "email", "hostname", "ipv4", "ipv6", "uuid"];
/// Keywords that say nothing about what is valid.
const ANNOTATIONS: [&str; 8] =
    ["$schema", "$comment", "default", "examples", "deprecated", "readOnly", "writeOnly", "discriminator"];
/// Constraints that OpenAI enforces, and Anthropic refuses.
const BOUNDS: [&str; 8] = [
    "minimum",
    "maximum",
    "exclusiveMinimum",
    "exclusiveMaximum",
    "multipleOf",
    "pattern",
    "minItems",
    "maxItems",
];

/// Whose rules apply.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rules {
    OpenAi,
    Anthropic,
}

/// The form of a schema that the vendor enforces. `None` if it takes schemas as they are, or if no such form leaves the
/// model its choices.
pub(super) fn strict(wire: Wire, schema: &Value) -> Option<Value> {
    match wire {
        Wire::OpenAi | Wire::Responses if schema["type"] == "object" => closed(Rules::OpenAi, schema),
        Wire::Anthropic => closed(Rules::Anthropic, schema),
        Wire::OpenAi | Wire::Responses | Wire::Gemini | Wire::Ollama => None,
    }
}

fn closed(rules: Rules, schema: &Value) -> Option<Value> {
    let mut kept = Map::new();
    for (name, value) in schema.as_object()? {
        let (name, value) = match name.as_str() {
            name @ ("properties" | "$defs" | "definitions") => {
                let each =
                    value.as_object()?.iter().map(|(name, of)| Some((name.clone(), closed(rules, of)?)));
                (name, Value::Object(each.collect::<Option<_>>()?))
            }
            "anyOf" | "oneOf" if !kept.contains_key("anyOf") => {
                let each = value.as_array()?.iter().map(|of| closed(rules, of));
                ("anyOf", Value::Array(each.collect::<Option<_>>()?))
            }
            "items" => ("items", closed(rules, value)?),
            // Neither vendor takes anything beside a reference.
            "title" | "description" if schema.get("$ref").is_some() => continue,
            name @ ("type" | "title" | "description" | "required" | "enum" | "const" | "$ref") => {
                (name, value.clone())
            }
            // A schema that allows further properties in so many words wants them.
            "additionalProperties" if value == false => ("additionalProperties", value.clone()),
            "format" if FORMATS.iter().any(|format| value == format) => ("format", value.clone()),
            "minItems" if value == 1 => ("minItems", value.clone()),
            name if BOUNDS.contains(&name) && rules == Rules::OpenAi => (name, value.clone()),
            "format" | "uniqueItems" | "minLength" | "maxLength" => continue,
            name if BOUNDS.contains(&name) || ANNOTATIONS.contains(&name) => continue,
            _ => return None,
        };
        kept.insert(name.to_owned(), value);
    }
    let is = |kind: &str| match &schema["type"] {
        Value::Array(kinds) => kinds.iter().any(|one| one == kind),
        one => one == kind,
    };
    let forms = ["type", "anyOf", "$ref"].into_iter().filter(|name| kept.contains_key(*name)).count();
    let is_literal = kept.contains_key("enum") || kept.contains_key("const");
    if forms > 1 || forms == 0 && !is_literal || is("array") && !kept.contains_key("items") {
        return None;
    }
    if is("object") {
        let properties = schema["properties"].as_object().filter(|properties| !properties.is_empty())?;
        let required = schema["required"].as_array().map(Vec::as_slice).unwrap_or_default();
        let is_described = |name: &Value| name.as_str().is_some_and(|name| properties.contains_key(name));
        // OpenAI has no optional properties, and a model that has to write one makes it up.
        if !required.iter().all(is_described) || rules == Rules::OpenAi && required.len() < properties.len() {
            return None;
        }
        kept.insert("additionalProperties".to_owned(), false.into());
    } else if kept.contains_key("properties") {
        return None;
    }
    Some(Value::Object(kept))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn with(property: &Value) -> Value {
        json!({"type": "object", "required": ["a"], "properties": {"a": property}})
    }

    #[test]
    fn objects_are_closed_and_lose_the_keywords_that_the_vendor_refuses() {
        let schema = with(&json!({"oneOf": [with(&json!({"type": "integer", "minimum": 1, "default": 2}))]}));
        for (wire, number) in [
            (Wire::OpenAi, json!({"type": "integer", "minimum": 1})),
            (Wire::Anthropic, json!({"type": "integer"})),
        ] {
            let mut inner = with(&number);
            inner["additionalProperties"] = false.into();
            let mut expected = with(&json!({"anyOf": [inner]}));
            expected["additionalProperties"] = false.into();
            assert_eq!(strict(wire, &schema), Some(expected), "{wire:?}");
        }
    }

    #[test]
    fn no_vendor_gets_the_length_of_a_string() {
        let schema = with(&json!({"type": "string", "minLength": 1, "maxLength": 9}));
        for wire in [Wire::OpenAi, Wire::Anthropic] {
            assert_eq!(
                strict(wire, &schema).unwrap()["properties"]["a"],
                json!({"type": "string"}),
                "{wire:?}"
            );
        }
    }

    #[test]
    fn a_schema_is_left_alone_if_the_model_would_lose_a_choice() {
        let text = json!({"type": "string"});
        for property in [
            json!({}),
            json!({"type": "object"}),
            json!({"type": "array"}),
            json!({"type": "object", "properties": {"b": text}, "required": ["b"], "additionalProperties": text}),
            json!({"type": "object", "properties": {"b": text}, "required": ["c"]}),
            json!({"allOf": [with(&text)]}),
        ] {
            for wire in [Wire::OpenAi, Wire::Anthropic] {
                assert_eq!(strict(wire, &with(&property)), None, "{wire:?}: {property}");
            }
        }
        let optional = json!({"type": "object", "properties": {"b": text}});
        assert!(strict(Wire::Responses, &optional).is_none() && strict(Wire::Anthropic, &optional).is_some());
    }
}
