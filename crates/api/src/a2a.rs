//! Workflows as agents of A2A. The protocol defines its messages; this is what nodes and routers have to agree on.

use ids::{SessionId, Timestamp};
use serde_json::{Map, Value, json};

pub use crate::json_rpc::method;
use crate::{
    cursor::{Place, cursor_of},
    endpoint::{Describe, Doc, Endpoint},
    json_rpc::text,
    operations::Operation,
};

type Object = Map<String, Value>;

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&CARD, &SERVE, &SERVE_WITH_SLASH];

/// Reads the card of an agent.
pub const CARD: Endpoint<(), (), Object> = Endpoint::new(Operation::GetAgentCard, |doc| {
    doc.summary("Get the agent card of a workflow with `expose: a2a`")
        .empty(304, "The card still has the ETag in `If-None-Match`");
});

/// Takes one request of JSON-RPC.
pub const SERVE: Endpoint<(), Object, ()> = Endpoint::new(Operation::ServeA2a, |doc| {
    describe_request(doc.summary("Send a request of A2A 1.0, in JSON-RPC, to a workflow with `expose: a2a`"));
});

/// Like [`SERVE`].
pub const SERVE_WITH_SLASH: Endpoint<(), Object, ()> = Endpoint::new(Operation::ServeA2aWithSlash, |doc| {
    describe_request(doc.summary("Send a request of A2A, for clients that end the URL with a slash"));
});

fn describe_request(doc: &mut Doc<'_>) {
    doc.description("It needs the header `A2A-Version: 1.0`, and the right of what it does.")
        .idempotency_key()
        .response::<Object>(200, "The response, or a stream of responses")
        .media::<String>(200, "text/event-stream")
        .errors::<Object>();
}

/// The task that a request is about, unless it starts one or concerns none.
#[must_use]
pub fn task(request: &[u8]) -> Option<SessionId> {
    of_message(request, ["taskId", "task_id"]).or_else(|| text(request, &["params", "id"]))?.parse().ok()
}

/// The id of the message that a request sends.
#[must_use]
pub fn message_id(request: &[u8]) -> Option<String> {
    of_message(request, ["messageId", "message_id"])
}

/// Protobuf's JSON has two names for a field.
fn of_message(request: &[u8], names: [&str; 2]) -> Option<String> {
    names.into_iter().find_map(|name| text(request, &["params", "message", name]))
}

/// The `supportedInterfaces` in the card of an agent that is reached at `origin`.
#[must_use]
pub fn interfaces(origin: &str, agent: &str) -> Value {
    let url = format!("{origin}{}", SERVE.route().path.replace("{name}", agent));
    json!([{"url": url, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}])
}

/// The place of a task in a list, which begins with the latest change.
#[must_use]
pub fn place(id: SessionId, changed: Timestamp) -> Place {
    (u64::MAX - changed.0, id)
}

/// The result of `ListTasks`. `next` is the place of its last task, if more follow.
#[must_use]
pub fn task_page(tasks: Vec<Value>, next: Option<Place>, (page_size, total): (usize, usize)) -> Value {
    let token = next.map(cursor_of).unwrap_or_default();
    let mut page = json!({"nextPageToken": token, "pageSize": page_size, "totalSize": total});
    page["tasks"] = tasks.into();
    page
}
