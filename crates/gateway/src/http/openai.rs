//! Routes of the OpenAI-compatible endpoint.

use std::{convert::Infallible, future::ready, sync::Arc};

use api::{
    ApiError, Right,
    openai::{Error, Object},
    sessions::parse_id,
};
use axum::{
    extract::{Path, RawQuery, State},
    http::{HeaderMap, HeaderValue, header},
    response::{IntoResponse as _, Response, Sse, sse},
};
use edge::{LargeFields, parse_apart};
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use ids::{SessionId, TraceContext};
use offload::offload;
use serde_json::{Value, json};
use service::openai::{Access, Chat};

use super::{
    Body, Caller, Json, Tenant, UNBUFFERED,
    attended::{arrival, event_stream, in_one_line},
    events::KEEP_ALIVE,
    large, parse,
};
use crate::{
    decoding,
    pipeline::{TracedSession, Waited},
    state::Gateway,
};

type Reply<T = Response> = Result<T, Error>;

pub(super) async fn chat(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    headers: HeaderMap,
    body: Body,
) -> Reply {
    let (arrival, (body, len)) = (arrival(&gateway, &caller, &headers)?, object_with_large_fields(body)?);
    let trace = arrival.trace;
    let chat = gateway.sessions.openai.chat(arrival, body, len).await?;
    decoding::release();
    let (id, waited) = (chat.id(), Waited::from_now());
    let response = match chat.is_streamed {
        true => chunks(chat).await,
        false => chat.completion().await.map(|completion| Json(completion).into_response()),
    };
    Ok(of_session(response, id, trace, waited))
}

/// The head of the response waits for the first chunk, so that an error before it has its status.
async fn chunks(chat: Chat) -> Reply {
    let mut chunks = Box::pin(chat.chunks()).await.boxed();
    let first = chunks.next().await.transpose()?;
    let texts = stream::iter(first).map(Ok).chain(chunks).map(|chunk| chunk.map(|chunk| chunk.to_string()));
    let texts = texts.chain(stream::iter([Ok("[DONE]".to_owned())])).scan(
        false,
        |has_failed, text: Reply<String>| {
            let is_over = std::mem::replace(has_failed, text.is_err());
            ready((!is_over).then(|| text.unwrap_or_else(|error| json!(error.body()).to_string())))
        },
    );
    Ok(event_stream(texts))
}

pub(super) async fn create_response(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    headers: HeaderMap,
    body: Body,
) -> Reply {
    let (arrival, body) = (arrival(&gateway, &caller, &headers)?, object(body)?);
    let trace = arrival.trace;
    let access = Access { refusal: caller.require(Right::SessionsRead).err(), charge: decoding::charge };
    let pending = Box::pin(gateway.sessions.openai.respond(arrival, body, access)).await?;
    decoding::release();
    let (id, waited) = (pending.id(), Waited::from_now());
    let response = match pending.is_streamed() {
        true => pending.events().await.map(named_events),
        false => pending.whole().await.map(|response| Json(response).into_response()),
    };
    Ok(of_session(response, id, trace, waited))
}

/// Sends each event under the name of its type.
fn named_events(events: BoxStream<'static, Value>) -> Response {
    let events = events.map(|event| {
        let named = sse::Event::default().event(event["type"].as_str().unwrap_or_default());
        Ok::<_, Infallible>(named.data(in_one_line(event.to_string())))
    });
    (UNBUFFERED, Sse::new(events).keep_alive(sse::KeepAlive::new().interval(KEEP_ALIVE))).into_response()
}

pub(super) async fn get_response(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    RawQuery(query): RawQuery,
) -> Reply<Json<Value>> {
    if query.is_some_and(|query| query.split('&').any(|pair| pair == "stream=true")) {
        let detail = "stream: only the request that creates a response gets its events; leave it out";
        let error = ApiError::new(api::error::UNSUPPORTED_PARAMETER, detail);
        return Err(Error { param: Some("stream".to_owned()), ..error.into() });
    }
    let id = parse_id(&id)?;
    Box::pin(gateway.sessions.openai.get_response(&tenant, id)).await.map(Json)
}

pub(super) async fn embeddings(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    headers: HeaderMap,
    body: Body,
) -> Reply {
    let (arrival, (body, len)) = (arrival(&gateway, &caller, &headers)?, object(body)?);
    let trace = arrival.trace;
    let embeddings = gateway.sessions.openai.embed(arrival, body, len).await?;
    decoding::release();
    let (id, waited) = (embeddings.id(), Waited::from_now());
    let list = embeddings.list().await;
    Ok(of_session(
        list.map(|text| ([(header::CONTENT_TYPE, "application/json")], text).into_response()),
        id,
        trace,
        waited,
    ))
}

pub(super) async fn models(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
) -> Reply<Json<Value>> {
    gateway.sessions.openai.list_models(&tenant).await.map(Json)
}

pub(super) async fn model(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<Json<Value>> {
    gateway.sessions.openai.get_model(&tenant, &name).await.map(Json)
}

/// A body, and the size of its text.
fn object(body: Body) -> Reply<(Object, usize)> {
    let body = body.map_err(ApiError::from)?;
    let len = body.len();
    Ok((offload(len, || large::charge_parsing(&body).and_then(|()| parse(Ok(body.clone()))))?, len))
}

/// Like [`object`]. Of a body that would take too much memory, the large fields are returned as texts.
fn object_with_large_fields(body: Body) -> Reply<((Object, LargeFields), usize)> {
    let body = body.map_err(ApiError::from)?;
    let len = body.len();
    let Err(large) = offload(len, || workflow::footprint::check(&body)) else {
        return object(Ok(body)).map(|(fields, len)| ((fields, LargeFields::new()), len));
    };
    if large.is_too_deep() {
        return Err(ApiError::from_footprint("body", &large).into());
    }
    // They are copied into the input.
    decoding::charge(len)?;
    Ok((offload(len, || parse_apart(&body))?, len))
}

/// Names the session in the header that OpenAI's clients keep of every response, also of an error.
fn of_session(response: Reply, id: SessionId, trace: Option<TraceContext>, waited: Waited) -> Response {
    let mut response = response.into_response();
    if let Ok(id) = HeaderValue::try_from(id.to_string()) {
        response.headers_mut().insert("x-request-id", id);
    }
    response.extensions_mut().insert(TracedSession(id, trace));
    response.extensions_mut().insert(waited);
    response
}
