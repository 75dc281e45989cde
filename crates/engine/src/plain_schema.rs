//! Recognizes values that match a plain JSON Schema, such as the arguments of most tools, without another process.
//!
//! - **Invariant:** it accepts only what the evaluator accepts. Everything else goes there, so no message changes.
//! - **Invariant:** its time is linear in the sizes of the schema and the value.

use hashbrown::HashSet;
use serde_json::{Map, Value};

const DEPTH_MAX: usize = 8;
/// Maximum length of an `enum`, which is searched for each value.
const CHOICES_MAX: usize = 64;
const TYPES: [&str; 7] = ["object", "array", "string", "integer", "number", "boolean", "null"];

/// Whether the value certainly matches. `false` says nothing.
pub(crate) fn accepts(schema: &Value, value: &Value) -> bool {
    is_plain(schema, DEPTH_MAX) && is_match(schema, value)
}

/// Whether all of a schema is well-formed, and has only keywords that [`is_match`] knows.
fn is_plain(schema: &Value, depth: usize) -> bool {
    let Some(keywords) = schema.as_object().filter(|_| depth > 0) else { return false };
    keywords.iter().all(|(keyword, argument)| match (keyword.as_str(), argument) {
        ("title" | "description", Value::String(_)) | ("additionalProperties", Value::Bool(_)) => true,
        ("type", Value::String(name)) => TYPES.contains(&name.as_str()),
        ("required", Value::Array(names)) => are_distinct_texts(names),
        ("enum", Value::Array(choices)) => {
            (1..=CHOICES_MAX).contains(&choices.len()) && are_distinct_texts(choices)
        }
        ("properties", Value::Object(properties)) => properties.values().all(|of| is_plain(of, depth - 1)),
        ("items", _) => is_plain(argument, depth - 1),
        _ => false,
    })
}

fn are_distinct_texts(values: &[Value]) -> bool {
    let mut seen = HashSet::new();
    values.iter().all(|value| value.as_str().is_some_and(|text| seen.insert(text)))
}

fn is_match(schema: &Value, value: &Value) -> bool {
    schema["type"].as_str().is_none_or(|name| has_type(value, name))
        && schema["enum"].as_array().is_none_or(|choices| choices.contains(value))
        && match value {
            Value::Object(fields) => has_matching_fields(schema, fields),
            Value::Array(items) => {
                schema.get("items").is_none_or(|of| items.iter().all(|item| is_match(of, item)))
            }
            _ => true,
        }
}

fn has_matching_fields(schema: &Value, fields: &Map<String, Value>) -> bool {
    let mut required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let is_open = schema["additionalProperties"].as_bool().unwrap_or(true);
    required.all(|name| fields.contains_key(name))
        && fields
            .iter()
            .all(|(name, field)| schema["properties"].get(name).map_or(is_open, |of| is_match(of, field)))
}

fn has_type(value: &Value, name: &str) -> bool {
    match name {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "integer" => value.is_i64() || value.is_u64(),
        "number" => value.is_number(),
        "boolean" => value.is_boolean(),
        _ => value.is_null(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use workflow::evaluate::check_schema;

    use super::*;

    fn values() -> Vec<Value> {
        let simple =
            [json!(null), json!(true), json!(-1), json!(1.5), json!("a"), json!("c"), json!([]), json!({})];
        let around =
            |of: Value| [json!([of]), json!({"x": of}), json!({"y": of}), json!({"x": "a", "y": of}), of];
        simple.into_iter().flat_map(around).collect()
    }

    #[test]
    fn plain_schemas_accept_what_the_library_accepts() {
        let simple = TYPES.map(|name| json!({"type": name}));
        for of in simple.into_iter().chain([json!({}), json!({"enum": ["a", "b"], "description": "d"})]) {
            let schemas = [
                json!({"items": of}),
                json!({"type": "object", "properties": {"x": of}, "required": ["x"]}),
                json!({"properties": {"x": of}, "additionalProperties": false}),
                json!({"required": ["y"], "additionalProperties": true}),
                of,
            ];
            for schema in schemas {
                for value in values() {
                    let expected = check_schema(&schema, &value).is_ok();
                    assert_eq!(accepts(&schema, &value), expected, "{value} under {schema}");
                }
            }
        }
    }

    #[test]
    fn other_schemas_are_left_to_the_library_even_where_the_value_does_not_reach() {
        let deep = (0..DEPTH_MAX).fold(json!({}), |of, _| json!({"items": of}));
        for of in [
            json!({"minLength": 2}),
            json!({"$ref": "#"}),
            json!({"type": "text"}),
            json!({"required": ["x", "x"]}),
            json!({"description": 1}),
            json!({"items": [{}]}),
            json!({"additionalProperties": {"type": "string"}}),
            json!(false),
            deep,
        ] {
            let schema = json!({"properties": {"z": of}});
            assert!(values().iter().all(|value| !accepts(&schema, value)), "{schema}");
        }
    }
}
