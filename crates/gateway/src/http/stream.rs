//! The stream of a session, as server-sent events.

use std::{convert::Infallible, future::ready, sync::Arc};

use api::{
    ApiError,
    sessions::parse_id,
    stream::{StreamItem, StreamQuery},
};
use axum::{
    extract::{Path, Query, State, rejection::QueryRejection},
    http::{HeaderMap, StatusCode},
    response::{IntoResponse as _, Response, Sse, sse},
};
use futures_util::{StreamExt as _, stream};

use super::{Tenant, UNBUFFERED, events::KEEP_ALIVE};
use crate::state::Gateway;

pub(super) async fn follow(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    query: Result<Query<StreamQuery>, QueryRejection>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let Query(query) = query?;
    // A browser that reconnects repeats the query, so the header is the later of the two.
    let last = headers.get("last-event-id").map(|last| String::from_utf8_lossy(last.as_bytes()).into_owned());
    let after = last.filter(|last| !last.is_empty()).or(query.after);
    let items = gateway.sessions.streams.stream(tenant, parse_id(&id)?, after.as_deref()).await?;
    if items.is_done() {
        // Without this status, a browser would reconnect forever.
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    // After an error the stream just ends, and the client resumes it.
    let events = items.items().filter_map(|item| ready(item.ok().as_ref().map(to_event)));
    // Some proxies pass on the head of a response only with its first bytes.
    let events = stream::iter([sse::Event::default().comment("open")]).chain(events).map(Ok::<_, Infallible>);
    Ok((UNBUFFERED, Sse::new(events).keep_alive(sse::KeepAlive::new().interval(KEEP_ALIVE))).into_response())
}

fn to_event(item: &StreamItem) -> sse::Event {
    let data = serde_json::to_string(item).unwrap_or_default();
    sse::Event::default().id(&item.id).event(&item.r#type).data(data)
}
