//! The types of fields, such as `list[str]`, as JSON Schemas.

use serde_json::{Map, Value, json};
use workflow::yaml::Node;

/// The schema of a type's name, or of a mapping with `type`.
pub(super) fn schema(node: &Node) -> Value {
    let name = if node.is_mapping() { node.get("type") } else { node };
    if node.is_mapping() && (!name.exists() || name.is_mapping()) {
        return fields(node.entries().iter().map(|(name, field)| (&**name, field)));
    }
    let found = name.scalar("a type such as str, int or list[str]", |name| named(&name.replace(' ', ""), 0));
    let mut schema = found.unwrap_or_else(|| json!({}));
    if !node.is_mapping() {
        return schema;
    }
    let members = node.get("schema").or(node.get("properties"));
    if members.exists() {
        schema = fields(members.entries().iter().map(|(name, field)| (&**name, field)));
    } else if node.get("fields").exists() {
        let named =
            node.get("fields").items().iter().filter_map(|field| Some((field.get("name").text()?, field)));
        schema = fields(named);
    }
    if node.get("items").exists() {
        schema["items"] = self::schema(node.get("items"));
    }
    if node.get("enum").exists() {
        schema["enum"] = node.get("enum").json();
    }
    if let Some(description) = node.get("description").text() {
        schema["description"] = description.into();
    }
    schema
}

fn fields<'n>(fields: impl Iterator<Item = (&'n str, &'n Node)>) -> Value {
    closed(fields.map(|(name, field)| (name.to_owned(), schema(field))).collect())
}

/// The schema of an object that has all these fields.
pub(super) fn closed(properties: Map<String, Value>) -> Value {
    json!({"type": "object", "required": properties.keys().collect::<Vec<_>>(), "properties": properties})
}

fn named(name: &str, depth: usize) -> Option<Value> {
    let inner = |prefix: &str| name.strip_prefix(prefix)?.strip_suffix(']').filter(|_| depth < 16);
    if let Some(item) = inner("list[") {
        return Some(json!({"type": "array", "items": named(item, depth + 1)?}));
    }
    if let Some((_, value)) = inner("dict[").and_then(|inner| inner.split_once(',')) {
        return Some(json!({"type": "object", "additionalProperties": named(value, depth + 1)?}));
    }
    let kind = match name {
        "str" | "string" => "string",
        "int" | "integer" => "integer",
        "float" | "number" => "number",
        "bool" | "boolean" => "boolean",
        "list" | "array" => "array",
        "dict" | "object" => "object",
        _ => return None,
    };
    Some(json!({"type": kind}))
}
