//! The events of a session, and the stream that tells clients when to refresh.

use std::{borrow::Cow, ops::Not};

use ids::{Digest, Timestamp};
use schemars::{JsonSchema, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    endpoint::{Describe, Endpoint},
    operations::Operation,
    sessions::CONSISTENCIES,
    text::Text,
};

/// Maximum number of events per page.
pub const EVENTS_PAGE_MAX: usize = 500;

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&LIST, &VALUE, &FOLLOW_CHANGES];

/// Lists or streams the events of a session.
pub const LIST: Endpoint<EventsQuery, (), EventPage> = Endpoint::new(Operation::ListSessionEvents, |doc| {
    doc.summary("List events page by page, or stream them")
        .description("`Accept: text/event-stream` asks for a stream, which resumes after `Last-Event-ID`.")
        .response::<EventPage>(200, "Success")
        .media::<StreamedEvent>(200, "text/event-stream")
        .empty(204, "Streams only: the session has ended and the client already has every event");
});

/// Reads the value of one event.
pub const VALUE: Endpoint<(), (), Value> = Endpoint::new(Operation::GetEventValue, |doc| {
    doc.summary("Get the value of an event, whatever its size")
        .description("That is its input, output or payload. Event 0 has the input of the session.")
        .path("seq", json_schema!({"type": "integer", "minimum": 0}))
        .response::<Value>(200, "The value");
});

/// Streams hints that something has changed.
pub const FOLLOW_CHANGES: Endpoint<(), (), ()> = Endpoint::new(Operation::FollowChanges, |doc| {
    doc.summary("Stream a server-sent event whenever this node has applied changes")
        .description("The events are hints to refresh. There are at most two per second.")
        .empty(200, "The stream of events")
        .media::<ChangeHint>(200, "text/event-stream");
});

/// Selects a page of events.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EventsQuery {
    /// The sequence number of the first event to return.
    #[serde(default)]
    pub from: u64,
    /// The page size; values outside 1 to 500 are clamped. A page also ends once its values reach 1 MiB: read on
    /// from `next` until a page is empty or has `ended`.
    #[serde(default = "default_limit")]
    pub limit: usize,
    /// `linearizable` (the default), or `stale` to read what this node has, which may be out of date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = CONSISTENCIES))]
    pub consistency: Option<String>,
    /// Give null instead of an event's value above 256 KiB, and add `value_url` to its `data`. Also for streams.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[schemars(extend("default" = false))]
    pub links: bool,
}

impl Default for EventsQuery {
    fn default() -> Self {
        Self { from: 0, limit: default_limit(), consistency: None, links: false }
    }
}

fn default_limit() -> usize {
    EVENTS_PAGE_MAX
}

/// A page of events.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct EventPage {
    /// The events, oldest first.
    pub events: Vec<Event>,
    /// The sequence number of the next event.
    pub next: u64,
    /// Whether the session has ended and there are no more events.
    pub ended: bool,
}

/// An event of a session.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// Its sequence number within the session, counted from 0.
    pub seq: u64,
    /// When it was recorded.
    pub at: Text<Timestamp>,
    /// The kind of event.
    #[serde(rename = "type")]
    pub kind: Cow<'static, str>,
    /// The path of the step that it is about.
    pub step: Option<String>,
    /// The fields depend on the type. In the `report` of an agent, each of the `calls` has `answer`, what the model
    /// wrote if that could not be used; `adjustments`, a sentence for everything that was left out or moved into the
    /// prompt; and from feature level 5 on `charge`, its tokens, its cost and the source of its price.
    #[schemars(extend("type" = "object"))]
    pub data: Value,
    /// The hash over the event and the previous hash.
    pub hash: Text<Digest>,
}

/// One server-sent event of a session's stream.
#[derive(Debug, JsonSchema)]
pub struct StreamedEvent {
    /// To resume after with `Last-Event-ID`: the sequence number and, in a cluster with standbys, a hyphen and the
    /// start of the hash. If a takeover has lost that event, the stream sends the event `reset` and starts again.
    pub id: String,
    /// The kind of event.
    pub event: String,
    /// The `Event` as JSON.
    #[schemars(extend("contentMediaType" = "application/json"))]
    pub data: String,
}

/// One server-sent event that says that something has changed, not what.
#[derive(Debug, JsonSchema)]
pub struct ChangeHint {
    /// The kind of event.
    #[schemars(extend("const" = "changed"))]
    pub event: String,
    /// A number that differs from that of the previous message.
    pub data: String,
}
