//! The MCP server. The protocol defines its messages; this is what nodes and routers have to agree on.

use ids::SessionId;
use serde_json::{Map, Value};

pub use crate::json_rpc::method;
use crate::{
    endpoint::{Describe, Endpoint},
    json_rpc::text,
    operations::Operation,
};

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&SERVE, &METADATA];

/// Takes one message of JSON-RPC.
pub const SERVE: Endpoint<(), Map<String, Value>, ()> = Endpoint::new(Operation::ServeMcp, |doc| {
    doc.summary("Send a message of the Model Context Protocol, revision 2026-07-28 or 2025-11-25")
        .description("Exposed workflows are tools. A message needs the right of what it does.")
        .idempotency_key()
        .response::<Map<String, Value>>(200, "The response, or a stream that ends with it")
        .media::<String>(200, "text/event-stream")
        .empty(202, "The notification or the response has been accepted")
        .errors::<Map<String, Value>>();
});

/// Tells a client where to sign in.
pub const METADATA: Endpoint<(), (), Map<String, Value>> = Endpoint::new(Operation::GetMcpMetadata, |doc| {
    doc.summary("Get the OAuth metadata of the MCP server (RFC 9728)")
        .description("It exists only if an issuer in `[auth.jwt]` is an https URL, or on loopback.");
});

/// The `resource` in the metadata of a server that is reached at `origin`.
#[must_use]
pub fn resource(origin: &str) -> String {
    format!("{origin}{}", SERVE.route().path)
}

/// How the names of the server's own tools begin.
pub const OWN_TOOLS: &str = "orchestra_";
/// Follows the id of a session in a `requestState`, and in the id of a request that the server sends.
pub const SEPARATOR: char = '.';

/// The session that a message is about, unless it starts one or concerns none.
#[must_use]
pub fn session(message: &[u8]) -> Option<SessionId> {
    let is_own_tool = || text(message, &["params", "name"]).is_some_and(|name| name.starts_with(OWN_TOOLS));
    let named = match method(message) {
        None => text(message, &["id"]),
        Some(method) if method.starts_with("tasks/") => text(message, &["params", "taskId"]),
        Some(_) if is_own_tool() => text(message, &["params", "arguments", "session"]),
        Some(_) => text(message, &["params", "requestState"]),
    };
    named?.split(SEPARATOR).next()?.parse().ok()
}

/// Where a message has its value, if it calls a tool: the input of a session, or the payload of a signal.
#[must_use]
pub fn value_path(message: &[u8]) -> &'static [&'static str] {
    match text(message, &["params", "name"]).as_deref().and_then(|name| name.strip_prefix(OWN_TOOLS)) {
        Some("start") => &["params", "arguments", "input"],
        Some("signal") => &["params", "arguments", "payload"],
        _ => &["params", "arguments"],
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_router_finds_the_session_of_a_message() {
        let id = SessionId::default().to_string();
        let call = |name: &str| json!({"method": "tools/call", "params": {"name": name, "arguments": {"session": id}}});
        for (message, is_found) in [
            (json!({"method": "tasks/get", "params": {"taskId": id}}), true),
            (
                json!({"method": "tools/call", "params": {"name": "pay", "requestState": format!("{id}.ab")}}),
                true,
            ),
            (json!({"id": format!("{id}.ab"), "result": {}}), true),
            (call("orchestra_get"), true),
            (call("pay"), false),
            (json!({"id": id, "method": "tools/list"}), false),
        ] {
            let text = format!(" {message:#}");
            assert_eq!(session(text.as_bytes()).is_some(), is_found, "{message}");
            // A router reads bodies that nobody has checked.
            (0..text.len()).for_each(|len| _ = session(&text.as_bytes()[..len]));
        }
    }
}
