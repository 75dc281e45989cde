//! URLs instead of large values, for clients that read a session often. No value is read for them.

use api::{events::Event, sessions::Session};
use ids::SessionId;
use machine::OutputRef;
use serde_json::Value;

use super::{output, source};

/// The URL of the value that a placeholder stands for.
fn url(id: SessionId, value: &Value) -> Option<String> {
    Some(match source(value)? {
        OutputRef::Event(seq) => format!("/v1/sessions/{id}/events/{}/value", seq.0),
        _ => output::path(id),
    })
}

/// Replaces a large input or output by its URL.
pub fn link_session(session: &mut Session) {
    let id = session.summary.id.0;
    if let Some(url) = url(id, &session.input) {
        (session.input, session.input_url) = (Value::Null, Some(url));
    }
    if let Some(url) = url(id, &session.output) {
        (session.output, session.output_url) = (Value::Null, Some(url));
    }
}

/// The event with null for its large value, and with `value_url`; `None` if it has no such value.
#[must_use]
pub fn linked_event(id: SessionId, event: &Event) -> Option<Event> {
    let (name, url) =
        event.data.as_object()?.iter().find_map(|(name, value)| Some((name, url(id, value)?)))?;
    let mut linked = event.clone();
    linked.data[name] = Value::Null;
    linked.data["value_url"] = url.into();
    Some(linked)
}
