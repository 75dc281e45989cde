//! The events of a session: page by page, or as server-sent events.

use std::{convert::Infallible, future::ready, sync::Arc, time::Duration};

use api::{
    ApiError,
    events::{Event, EventsQuery},
    sessions::{is_stale, parse_id},
};
use axum::{
    extract::{Path, Query, State, rejection::QueryRejection},
    http::{HeaderMap, HeaderValue, StatusCode},
    response::{IntoResponse as _, Response, Sse, sse},
};
use futures_util::{StreamExt as _, stream};
use ids::{Seq, SessionId};
use service::sessions::linked_event;

use super::{Tenant, UNBUFFERED, accepts, large};
use crate::state::Gateway;

/// Keep-alive interval of an idle stream.
pub(super) const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// Number of hexadecimal digits of the hash in the id of an event.
const HASH_DIGITS: usize = 8;

pub(super) async fn events(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    query: Result<Query<EventsQuery>, QueryRejection>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let Query(query) = query?;
    let id = parse_id(&id)?;
    let links = query.links;
    let linked = move |event: &Event| if links { linked_event(id, event) } else { None };
    if !accepts(&headers, "text/event-stream") {
        let stale = is_stale(query.consistency.as_deref())?;
        let mut page = gateway.sessions.list_events(&tenant, id, Seq(query.from), query.limit, stale).await?;
        for event in &mut page.events {
            if let Some(smaller) = linked(event) {
                *event = smaller;
            }
        }
        return large::whole(&gateway, id, &page);
    }
    let from = match headers.get("last-event-id") {
        Some(last) => resume(&gateway, &tenant, id, last).await?,
        None => Some(query.from),
    };
    // An empty id makes a browser forget the last one.
    let reset =
        from.is_none().then(|| Ok(sse::Event::default().id("").event("reset").data(r#"{"type":"reset"}"#)));
    let events = gateway.sessions.stream_events(tenant, id, Seq(from.unwrap_or(0)), true).await?;
    if events.is_done() {
        // Without this status, a browser that has all events would reconnect forever (WHATWG, server-sent events).
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    let keep_alive = sse::KeepAlive::new().interval(KEEP_ALIVE);
    let events = events.encode(move |event| {
        let data = gateway.sessions.render_text(id, linked(event).as_ref().unwrap_or(event)).ok()?;
        let message = sse::Event::default().id(event_id(&gateway, event)).event(&event.kind);
        Some(edge::upload::blocking(data.len(), || message.data(&data)))
    });
    // After an error the stream just ends, and the client resumes it.
    let events = events.scan((), |_, event| ready(event.ok().flatten().map(Ok::<_, Infallible>)));
    let stream = Sse::new(stream::iter(reset).chain(events)).keep_alive(keep_alive);
    Ok((UNBUFFERED, stream).into_response())
}

/// The id after which a client resumes: the sequence number. With standbys, also the start of the hash, because another
/// event may have that number after a takeover.
fn event_id(gateway: &Gateway, event: &Event) -> String {
    match gateway.regions.partner() {
        Some(_) => format!("{}-{:.HASH_DIGITS$}", event.seq, event.hash.to_string()),
        None => event.seq.to_string(),
    }
}

/// The number of the event after a client's last one; `None` if that was lost in a takeover.
async fn resume(
    gateway: &Gateway,
    tenant: &str,
    id: SessionId,
    last: &HeaderValue,
) -> Result<Option<u64>, ApiError> {
    let last = last.to_str().unwrap_or_default();
    let (seq, hash) = last.split_once('-').map_or((last, None), |(seq, hash)| (seq, Some(hash)));
    let seq: u64 = seq
        .parse()
        .map_err(|_| ApiError::invalid("Last-Event-ID: expected the id or the number of an event"))?;
    if let Some(hash) = hash
        && !gateway.sessions.has_event(tenant, id, Seq(seq), hash).await?
    {
        return Ok(None);
    }
    Ok(Some(seq.saturating_add(1)))
}
