//! What the endpoints of OpenAI, MCP and A2A share: their clients wait for a session, often on a stream.

use std::{collections::BTreeMap, convert::Infallible};

use api::ApiError;
use auth::Principal;
use axum::{
    http::HeaderMap,
    response::{IntoResponse as _, Response, Sse, sse},
};
use futures_util::{Stream, StreamExt as _};
use ids::TRACE_LABEL;
use service::attended::Arrival;

use super::{UNBUFFERED, events::KEEP_ALIVE, sessions::idempotency_key};
use crate::{rights, state::Gateway};

/// What the head of a request says about the session that it starts.
pub(super) fn arrival(
    gateway: &Gateway,
    caller: &Principal,
    headers: &HeaderMap,
) -> Result<Arrival, ApiError> {
    Ok(Arrival {
        tenant: caller.tenant.clone(),
        idempotency_key: idempotency_key(headers)?,
        labels: BTreeMap::new(),
        trace: headers.get(TRACE_LABEL).and_then(|value| value.to_str().ok()?.parse().ok()),
        is_outside_home_region: headers.contains_key(api::headers::AWAY),
        starter: rights::starter(gateway, caller),
    })
}

/// Sends each JSON text as a server-sent event.
pub(super) fn event_stream(texts: impl Stream<Item = String> + Send + 'static) -> Response {
    let events = texts.map(|text| Ok::<_, Infallible>(sse::Event::default().data(in_one_line(text))));
    (UNBUFFERED, Sse::new(events).keep_alive(sse::KeepAlive::new().interval(KEEP_ALIVE))).into_response()
}

/// Escapes the line breaks of Unicode that JSON allows in a string. Clients that use Python's `splitlines` end a line
/// there.
pub(super) fn in_one_line(json: String) -> String {
    ['\u{85}', '\u{2028}', '\u{2029}'].into_iter().fold(json, |json, line_break| {
        match json.contains(line_break) {
            true => json.replace(line_break, &format!("\\u{:04x}", u32::from(line_break))),
            false => json,
        }
    })
}
