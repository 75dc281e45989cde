//! The events of a session: page by page, or as server-sent events.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    extract::{Path, Query, State, rejection::QueryRejection},
    http::{HeaderMap, HeaderValue, StatusCode},
    response::{IntoResponse as _, Response, Sse, sse},
};
use futures_util::{Stream, StreamExt as _, stream};
use ids::{Seq, SessionId};
use serde::Deserialize;
use serde_json::json;

use super::{Json, Tenant, UNBUFFERED, accepts, consistency::is_stale, sessions::parse_id};
use crate::{
    app::App,
    error::{self, ApiError},
    limits::WaitPermit,
    sessions::{EVENTS_PAGE_MAX, Event, Updates},
};

/// Keep-alive interval of an idle stream.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// Number of hexadecimal digits of the hash in the id of an event.
const HASH_DIGITS: usize = 8;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EventsQuery {
    #[serde(default)]
    from: u64,
    #[serde(default = "default_events")]
    limit: usize,
    consistency: Option<String>,
}

fn default_events() -> usize {
    EVENTS_PAGE_MAX
}

pub(super) async fn events(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    query: Result<Query<EventsQuery>, QueryRejection>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let Query(query) = query?;
    let id = parse_id(&id)?;
    if !accepts(&headers, "text/event-stream") {
        let (from, limit) = (Seq(query.from), query.limit);
        let page = match is_stale(query.consistency.as_deref())? {
            true => app.sessions.read_events(&tenant, id, from, limit, false).await?,
            false => app.sessions.events(&tenant, id, from, limit, true).await?,
        };
        let page = json!({"events": page.events, "next": page.next.0, "ended": page.ended});
        return Ok(Json(page).into_response());
    }
    let from = match headers.get("last-event-id") {
        Some(last) => resume(&app, &tenant, id, last).await?,
        None => Some(query.from),
    };
    // An empty id makes a browser forget the last one.
    let reset =
        from.is_none().then(|| Ok(sse::Event::default().id("").event("reset").data(r#"{"type":"reset"}"#)));
    let from = from.unwrap_or(0);
    let permit = app.wait_limit.acquire(&tenant)?;
    // The first page shows whether the session exists.
    let first = app.sessions.events(&tenant, id, Seq(from), 1, true).await?;
    if first.events.is_empty() && first.ended {
        // Without this status, a browser that has all events would reconnect forever (WHATWG, server-sent events).
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    let keep_alive = sse::KeepAlive::new().interval(KEEP_ALIVE);
    let updates = app.sessions.watch(id)?;
    let events = stream::iter(reset).chain(follow(app, tenant, id, Seq(from), updates, permit));
    let stream = Sse::new(events).keep_alive(keep_alive);
    Ok((UNBUFFERED, stream).into_response())
}

/// The id after which a client resumes: the sequence number. With standbys, also the start of the hash, because another
/// event may have that number after a takeover.
fn event_id(app: &App, event: &Event) -> String {
    match app.partner {
        Some(_) => format!("{}-{:.HASH_DIGITS$}", event.seq, event.hash.to_string()),
        None => event.seq.to_string(),
    }
}

/// The number of the event after a client's last one; `None` if that was lost in a takeover.
async fn resume(app: &App, tenant: &str, id: SessionId, last: &HeaderValue) -> Result<Option<u64>, ApiError> {
    let last = last.to_str().unwrap_or_default();
    let (seq, hash) = last.split_once('-').map_or((last, None), |(seq, hash)| (seq, Some(hash)));
    let seq: u64 = seq
        .parse()
        .map_err(|_| ApiError::invalid("Last-Event-ID: expected the id or the number of an event"))?;
    if let Some(hash) = hash {
        let page = app.sessions.events(tenant, id, Seq(seq), 1, true).await?;
        if !page.events.iter().any(|event| event.hash.to_string().starts_with(hash)) {
            return Ok(None);
        }
    }
    Ok(Some(seq.saturating_add(1)))
}

struct Follow {
    app: Arc<App>,
    tenant: String,
    id: SessionId,
    next: Seq,
    updates: Updates,
    ready: Vec<sse::Event>,
    ended: bool,
    _permit: WaitPermit,
}

/// Streams a session's events until it ends.
fn follow(
    app: Arc<App>,
    tenant: String,
    id: SessionId,
    next: Seq,
    updates: Updates,
    permit: WaitPermit,
) -> impl Stream<Item = Result<sse::Event, Infallible>> {
    let state = Follow { app, tenant, id, next, updates, ready: Vec::new(), ended: false, _permit: permit };
    stream::unfold(state, |mut state| async move {
        loop {
            if let Some(event) = state.ready.pop() {
                return Some((Ok(event), state));
            }
            if state.ended || *state.app.stopping.borrow() {
                return None;
            }
            let sessions = &state.app.sessions;
            let page =
                match sessions.events(&state.tenant, state.id, state.next, EVENTS_PAGE_MAX, false).await {
                    // No other region has them yet.
                    Err(error) if error.code == error::NOT_COPIED => {
                        state.updates.wait(state.next, state.app.stopping.clone()).await;
                        continue;
                    }
                    page => page.ok()?,
                };
            (state.next, state.ended) = (page.next, page.ended);
            state.ready = page
                .events
                .iter()
                .rev()
                .map(|event| {
                    let data = serde_json::to_string(event).unwrap_or_default();
                    sse::Event::default().id(event_id(&state.app, event)).event(event.kind).data(data)
                })
                .collect();
            if state.ready.is_empty() && !state.ended {
                state.updates.wait(state.next, state.app.stopping.clone()).await;
            }
        }
    })
}
