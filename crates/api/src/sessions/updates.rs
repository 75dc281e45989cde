//! Requests to a running session that its handler answers, and the values that it publishes.

use std::collections::BTreeMap;

use machine::limits::UPDATE_NAME_BYTES_MAX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{WAIT_MS_MAX, responses::present};
use crate::{endpoint::Endpoint, operations::Operation};

/// Sends an update, and waits for its reply.
pub const UPDATE: Endpoint<UpdateQuery, UpdateRequest, Updated> = Endpoint::new(
    Operation::UpdateSession,
    |doc| {
        let conflict = "The handler has refused the update (update_refused), or the session has ended without a \
                        reply (already_ended)";
        doc.summary("Send the handler of a session a request, and wait for its reply")
            .description(
                "The update is kept until the handler receives it. A repetition with the same idempotency key \
                 sends nothing, and gets the same reply for as long as the session is kept.",
            )
            .idempotency_key()
            .response::<Updated>(200, "The reply")
            .response::<Updated>(202, "No reply yet: repeat the request with its `key` as the idempotency key")
            .problem(409, conflict);
    },
);

/// Reads what the handlers of a session have published.
pub const PUBLISHED: Endpoint<(), (), Published> = Endpoint::new(Operation::GetPublished, |doc| {
    doc.summary("Get the values that a session has published with `task.set`, without waking its handler");
});

/// How long an update waits.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UpdateQuery {
    /// How long to wait for the reply, in milliseconds.
    #[serde(default = "default_wait_ms")]
    #[schemars(range(max = WAIT_MS_MAX))]
    pub wait_ms: u64,
}

const fn default_wait_ms() -> u64 {
    30_000
}

/// A request to the handler of a session.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UpdateRequest {
    /// The name under which the handler takes it.
    #[schemars(length(min = 1, max = UPDATE_NAME_BYTES_MAX))]
    pub name: String,
    /// The value that the handler receives.
    #[serde(default)]
    pub payload: Value,
}

/// What has become of an update.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Updated {
    /// The idempotency key of the request, or one that was made up for it.
    pub key: String,
    /// `replied` or `pending`.
    pub status: String,
    /// What the handler has replied. Absent while the update is pending.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub reply: Option<Value>,
}

/// What a session has published.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Published {
    /// The latest value of each name. They stay after the session has ended.
    pub values: BTreeMap<String, Value>,
}
