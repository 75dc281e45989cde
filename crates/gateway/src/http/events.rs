//! The events of a session: page by page, or as server-sent events.

use std::{convert::identity, future::ready, io, sync::Arc, time::Duration};

use api::{
    ApiError,
    events::{Event, EventsQuery},
    sessions::{is_stale, parse_id},
};
use axum::{
    body::Body,
    extract::{Path, Query, State, rejection::QueryRejection},
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use futures_util::{Stream, StreamExt as _, stream};
use ids::{Seq, SessionId};
use service::large_values::{Chunks, Rendered, linked_event};
use tokio::time::timeout;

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
        let mut page =
            gateway.sessions.reads.list_events(&tenant, id, Seq(query.from), query.limit, stale).await?;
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
    let events = gateway.sessions.streams.stream_events(tenant, id, Seq(from.unwrap_or(0)), true).await?;
    if events.is_done() {
        // Without this status, a browser that has all events would reconnect forever (WHATWG, server-sent events).
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    let events = events.encode(move |event| {
        let data = gateway.sessions.large_values.render(id, linked(event).as_ref().unwrap_or(event));
        data.map(|data| message(&event_id(&gateway, event), &event.kind, data))
    });
    let events = events.map(|event| event.and_then(identity).unwrap_or_else(broken));
    // An empty id makes a browser forget the last one.
    let reset =
        from.is_none().then(|| message("", "reset", Rendered::Whole(br#"{"type":"reset"}"#.to_vec())));
    Ok(respond(stream::iter(reset).chain(events)))
}

/// A response with server-sent events.
pub(super) fn respond(messages: impl Stream<Item = Chunks> + Send + 'static) -> Response {
    let messages = stream::unfold(Box::pin(messages), |mut messages| async move {
        let next = timeout(KEEP_ALIVE, messages.next()).await;
        next.unwrap_or_else(|_| Some(piece(b":\n\n".to_vec()))).map(|next| (next, messages))
    });
    // After an error the stream just ends. The client drops an unfinished event, and resumes.
    let pieces = messages.flatten().take_while(|piece| ready(piece.is_ok()));
    let headers = [(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-cache")];
    (UNBUFFERED, headers, Body::from_stream(pieces)).into_response()
}

/// A server-sent event. One of axum would hold all of a large value for as long as its client takes to read it.
fn message(id: &str, kind: &str, data: Rendered) -> Chunks {
    with_data(format!("id: {id}\nevent: {kind}\ndata: ").into_bytes(), data)
}

/// Completes an event whose `head` ends with the name of its field `data`.
pub(super) fn with_data(head: Vec<u8>, data: Rendered) -> Chunks {
    match data {
        Rendered::Whole(text) => piece([&head[..], &text[..], &b"\n\n"[..]].concat()),
        Rendered::Streamed(chunks) => piece(head).chain(chunks).chain(piece(b"\n\n".to_vec())).boxed(),
    }
}

pub(super) fn piece(bytes: Vec<u8>) -> Chunks {
    stream::iter([Ok(bytes)]).boxed()
}

fn broken(error: ApiError) -> Chunks {
    stream::iter([Err(io::Error::other(error.detail))]).boxed()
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
        && !gateway.sessions.streams.has_event(tenant, id, Seq(seq), hash).await?
    {
        return Ok(None);
    }
    Ok(Some(seq.saturating_add(1)))
}
