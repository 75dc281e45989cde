//! The list of a server's tools. A slip in one entry does not affect the others.

use std::{collections::HashSet, time::Duration};

use rmcp::{
    Peer, RoleClient,
    model::{ClientRequest, ListToolsRequest, PaginatedRequestParams},
};
use serde_json::{Map, Value, json};

use super::errors::{self, REFUSED};
use crate::error::Error;

/// For how long a list is used if its server asks for less. Many say zero, and an agent needs it once for each tool.
const AGE_MIN: Duration = Duration::from_secs(1);
/// For how long a list is used if its server allows more, or says nothing.
const AGE_MAX: Duration = Duration::from_secs(30);
const PAGES_MAX: usize = 100;
/// Maximum number of names that an error lists.
const LISTED_MAX: usize = 20;
/// The field of a tool that has the schema of its structured content, or null.
const OUTPUT: &str = "output";

/// Requests all pages, and tells for how long they may be used. The library's own method refuses a page for a single
/// entry.
pub(super) async fn fetch(server: &Peer<RoleClient>) -> Result<(Value, Duration), Error> {
    let mut life = AGE_MAX;
    let (mut tools, mut cursors, mut cursor) = (Map::new(), HashSet::new(), None);
    for _ in 0..PAGES_MAX {
        let request = ListToolsRequest::with_param(PaginatedRequestParams::default().with_cursor(cursor));
        let page = server.send_request(ClientRequest::ListToolsRequest(request)).await;
        let page = page.map_err(|error| errors::from_request(&error))?;
        let mut page = serde_json::to_value(page).unwrap_or_default();
        mend(&mut page);
        let Some(entries) = page["tools"].as_array() else {
            return Err(Error::permanent(REFUSED, "the MCP server's answer to `tools/list` has no `tools`"));
        };
        for entry in entries {
            let mut tool = json!({"description": entry["description"], "arguments": entry["inputSchema"]});
            tool[OUTPUT] = entry["outputSchema"].clone();
            tools.insert(entry["name"].as_str().unwrap_or_default().to_owned(), tool);
        }
        life = page["ttlMs"].as_u64().map_or(life, Duration::from_millis).clamp(AGE_MIN, life);
        cursor = page["nextCursor"].as_str().map(str::to_owned);
        // Some servers end with a cursor that leads to a page that they have sent.
        if cursor.clone().is_none_or(|cursor| !cursors.insert(cursor)) {
            return Ok((Value::Object(tools), life));
        }
    }
    Err(Error::permanent(REFUSED, format!("the MCP server's list of tools has more than {PAGES_MAX} pages")))
}

/// Reduces the entries of a page to what is used of them, in the types that the specification requires.
pub(super) fn mend(page: &mut Value) {
    let Some(entries) = page.get_mut("tools").and_then(Value::as_array_mut) else { return };
    entries.retain(|entry| entry["name"].is_string());
    for entry in entries {
        let schema = Some(entry["inputSchema"].take()).filter(Value::is_object).unwrap_or_else(|| json!({}));
        let output = entry["outputSchema"].take();
        let description = [&entry["description"], &entry["title"], &entry["annotations"]["title"]];
        let description = description.into_iter().find_map(Value::as_str).unwrap_or_default();
        *entry = json!({"name": entry["name"], "description": description, "inputSchema": schema});
        if output.is_object() {
            entry["outputSchema"] = output;
        }
    }
}

/// The schema of a tool's structured content, if it declares one.
pub(super) fn output_schema(list: &Value, tool: &str) -> Option<Value> {
    Some(&list[tool][OUTPUT]).filter(|schema| schema.is_object()).cloned()
}

/// What agents need of a list. A worker's list is stored with every session that asks for it.
pub(super) fn without_output_schemas(list: &Value) -> Value {
    let tools = list.as_object().into_iter().flatten().map(|(name, tool)| {
        (name.clone(), json!({"description": tool["description"], "arguments": tool["arguments"]}))
    });
    Value::Object(tools.collect())
}

/// The description of a tool and the schema of its arguments, from what [`super::Connection::list`] has returned.
///
/// # Errors
///
/// The list has no such tool.
pub fn describe(list: &Value, tool: &str) -> Result<(String, Value), Error> {
    let found = find(list, tool)?;
    let mut schema = Value::Object(found["arguments"].as_object().cloned().unwrap_or_default());
    schema["type"] = json!("object");
    // Some vendors refuse an object schema without `properties`.
    if !schema["properties"].is_object() {
        schema["properties"] = json!({});
    }
    Ok((found["description"].as_str().unwrap_or_default().to_owned(), schema))
}

pub(super) fn find<'a>(list: &'a Value, tool: &str) -> Result<&'a Value, Error> {
    list.get(tool).ok_or_else(|| {
        let names = list.as_object().into_iter().flat_map(Map::keys).take(LISTED_MAX);
        let names: Vec<&str> = names.map(String::as_str).collect();
        Error::permanent(
            "tool_unknown",
            format!("the MCP server has no tool `{tool}`; it has: {}", names.join(", ")),
        )
    })
}
