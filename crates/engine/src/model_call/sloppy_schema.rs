//! Mends the slips that MCP servers have in the schemas of their tools. Vendors refuse a whole request for one of them.
//!
//! What cannot be mended is removed. The server checks the arguments anyway.

use serde_json::{Map, Value, json};

const TYPES: [&str; 7] = ["object", "array", "string", "integer", "number", "boolean", "null"];

/// Mends the schema of a tool's arguments.
pub(super) fn mend(schema: &mut Value) {
    let root = schema.clone();
    mend_within(schema, &root);
}

fn mend_within(schema: &mut Value, root: &Value) {
    let keywords = match schema {
        Value::Object(keywords) => keywords,
        Value::Bool(_) => return,
        // As in `{"properties": {"name": "string"}}`.
        other => {
            *other = type_named(other).map_or_else(|| json!({}), |name| json!({"type": name}));
            return;
        }
    };
    lift_required(keywords);
    keywords.retain(|keyword, argument| is_usable(keyword, argument, root));
    // OpenAI and Gemini insist on it.
    if keywords.get("type").is_some_and(|name| name == "array") {
        keywords.entry("items").or_insert_with(|| json!({}));
    }
}

/// Draft 3 has `"required": true` in a property, which many still write.
fn lift_required(keywords: &mut Map<String, Value>) {
    let properties = keywords.get("properties").and_then(Value::as_object).into_iter().flatten();
    let flagged = properties.filter(|(_, property)| property["required"] == true);
    let mut names: Vec<Value> = flagged.map(|(name, _)| name.as_str().into()).collect();
    if !names.is_empty() {
        names.extend(keywords.get("required").and_then(Value::as_array).into_iter().flatten().cloned());
        keywords.insert("required".to_owned(), names.into());
    }
}

/// Mends the argument of a keyword, and returns whether that has worked.
fn is_usable(keyword: &str, argument: &mut Value, root: &Value) -> bool {
    // Up to 2019, a tuple is a list of `items`. Without `$schema`, the draft is that of 2020.
    let has_tuples = || root["$schema"].as_str().is_some_and(|url| !url.contains("2020-12"));
    match (keyword, argument) {
        ("properties" | "patternProperties" | "$defs" | "definitions", Value::Object(schemas)) => {
            schemas.values_mut().for_each(|schema| mend_within(schema, root));
            true
        }
        ("anyOf" | "oneOf" | "allOf" | "prefixItems" | "items", Value::Array(schemas)) => {
            schemas.iter_mut().for_each(|schema| mend_within(schema, root));
            !schemas.is_empty() && (keyword != "items" || has_tuples())
        }
        ("items" | "additionalProperties" | "propertyNames" | "contains", schema) => {
            mend_within(schema, root);
            true
        }
        ("type", Value::Array(names)) => {
            let Some(known) = names.iter().map(type_named).collect::<Option<Vec<_>>>() else { return false };
            *names = known.into_iter().map(Value::from).collect();
            keep_distinct(names);
            !names.is_empty()
        }
        ("type", name) => {
            let Some(known) = type_named(name) else { return false };
            *name = known.into();
            true
        }
        ("required", Value::Array(names)) => {
            names.retain(Value::is_string);
            keep_distinct(names);
            true
        }
        ("enum", Value::Array(choices)) => !choices.is_empty(),
        // No other document is ever fetched. A name that is encoded or an anchor may well exist.
        ("$ref", Value::String(target)) => target.strip_prefix('#').is_some_and(|pointer| {
            !pointer.starts_with('/') || pointer.contains('%') || root.pointer(pointer).is_some()
        }),
        ("minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf", number) => {
            number.is_number()
        }
        ("minLength" | "maxLength" | "minItems" | "maxItems" | "minProperties" | "maxProperties", count) => {
            count.is_u64()
        }
        ("title" | "description" | "format" | "pattern", text) => text.is_string(),
        ("uniqueItems", flag) => flag.is_boolean(),
        ("examples", examples) => examples.is_array(),
        ("properties" | "patternProperties" | "$defs" | "definitions" | "$ref", _)
        | ("anyOf" | "oneOf" | "allOf" | "prefixItems" | "required" | "enum", _) => false,
        _ => true,
    }
}

/// The type that a name stands for, also in capitals or as Python calls it.
fn type_named(name: &Value) -> Option<&'static str> {
    Some(match name.as_str()?.to_ascii_lowercase().as_str() {
        "str" => "string",
        "int" => "integer",
        "float" | "double" => "number",
        "bool" => "boolean",
        "list" => "array",
        "dict" => "object",
        name => TYPES.into_iter().find(|known| *known == name)?,
    })
}

fn keep_distinct(names: &mut Vec<Value>) {
    let mut seen = hashbrown::HashSet::new();
    names.retain(|name| seen.insert(name.to_string()));
}

#[cfg(test)]
mod tests {
    use workflow::evaluate::check_is_schema;

    use super::*;

    fn mended(mut schema: Value) -> Value {
        mend(&mut schema);
        assert_eq!(check_is_schema(&schema), Ok(()), "{schema}");
        schema
    }

    #[test]
    fn slips_are_mended_or_removed() {
        for (property, expected) in [
            (json!("string"), json!({"type": "string"})),
            (json!(null), json!({})),
            (json!({"type": "Int", "minimum": "1", "description": null}), json!({"type": "integer"})),
            (json!({"type": ["str", "string", "null"]}), json!({"type": ["string", "null"]})),
            (json!({"type": "any", "enum": [], "required": false}), json!({})),
            (json!({"$ref": "#/$defs/absent"}), json!({})),
            (json!({"$ref": "https://example.com/a.json"}), json!({})),
            (json!({"type": "array", "items": [{"type": "number"}]}), json!({"type": "array", "items": {}})),
            (json!({"minimum": 0, "exclusiveMinimum": true}), json!({"minimum": 0})),
            (json!({"anyOf": [{"type": "dict", "properties": []}]}), json!({"anyOf": [{"type": "object"}]})),
        ] {
            assert_eq!(
                mended(json!({"properties": {"a": property}})),
                json!({"properties": {"a": expected}})
            );
        }
        let flagged = json!({"properties": {"a": {"required": true}, "b": {}}, "required": ["b", "a"]});
        assert_eq!(mended(flagged), json!({"properties": {"a": {}, "b": {}}, "required": ["a", "b"]}));
    }

    #[test]
    fn a_sound_schema_stays_as_it_is() {
        let schema = json!({"$schema": "http://json-schema.org/draft-07/schema#", "type": "object",
            "definitions": {"pair": {"type": "array", "items": [{"type": "number"}, true]}},
            "properties": {"type": {"$ref": "#/definitions/pair"}, "required": {"default": {"type": 1}}},
            "required": ["type"], "additionalProperties": false});
        assert_eq!(mended(schema.clone()), schema);
    }
}
