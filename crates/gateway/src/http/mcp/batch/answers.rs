//! Joins the answers to the messages of a batch into one response.

use std::{future::ready, io, sync::Arc};

use api::{ApiError, CODES, error};
use axum::{
    body::{Body, to_bytes},
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use edge::responses::{LARGE_BYTES, may_be_large};
use futures_util::{
    FutureExt as _, StreamExt as _,
    stream::{self, BoxStream},
};
use serde_json::Value;
use service::large_values::{Chunks, Rendered};
use tokio::sync::Mutex;

use crate::http::{attended::in_one_line, events, json_rpc::Error, large};

/// The response to one element of a batch. Its body has not been read.
pub(super) struct Answer {
    pub(super) place: usize,
    /// `None` for a notification or a response, to which JSON-RPC has no reply.
    pub(super) id: Option<Value>,
    pub(super) response: Response,
}

/// Responds with a list in the order of the batch, or with events as soon as an answer is a stream or is large.
pub(super) async fn join(mut answers: BoxStream<'static, Answer>) -> Response {
    let (mut replies, mut refusal) = (Vec::<(usize, String)>::new(), None::<Response>);
    while let Some(Answer { place, id, response }) = answers.next().await {
        match id {
            Some(id) if is_streamed(&response) => {
                let earlier = stream::iter(replies).map(|(_, reply)| event(reply));
                let later = stream::iter([Answer { place, id: Some(id), response }]).chain(answers);
                return events::respond(earlier.chain(later.flat_map_unordered(None, as_events)));
            }
            Some(id) => replies.push((place, reply(id, response).await)),
            None if response.status() == StatusCode::ACCEPTED => {}
            None => refusal = refusal.or(Some(response)),
        }
    }
    if replies.is_empty() {
        return refusal.unwrap_or_else(|| StatusCode::ACCEPTED.into_response());
    }
    replies.sort_by_key(|(place, _)| *place);
    let replies: Vec<String> = replies.into_iter().map(|(_, reply)| reply).collect();
    large::json(Rendered::Whole(format!("[{}]", replies.join(",")).into_bytes()))
}

fn is_streamed(response: &Response) -> bool {
    response.status() == StatusCode::OK && may_be_large(response)
}

/// The reply to a request. A refusal by HTTP becomes an error of JSON-RPC, which also says when to retry.
async fn reply(id: Value, response: Response) -> String {
    let (head, body) = response.into_parts();
    let body = to_bytes(body, LARGE_BYTES).await.unwrap_or_default();
    if head.status == StatusCode::OK && !body.is_empty() {
        return String::from_utf8_lossy(&body).into_owned();
    }
    let mut reply: Value = serde_json::from_slice(&body).unwrap_or_default();
    if reply["jsonrpc"] != "2.0" {
        let code = CODES.iter().copied().find(|code| reply["code"] == code.name);
        let detail =
            reply["detail"].as_str().unwrap_or("the response was lost; the request may have been applied");
        let error = Error::from(ApiError::new(code.unwrap_or(error::UNAVAILABLE), detail));
        reply = error.message(&id);
    }
    reply["id"] = id;
    let seconds =
        head.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    if let (Some(seconds), Some(Value::Object(data))) = (seconds, reply.pointer_mut("/error/data")) {
        data.insert("retry_after_ms".to_owned(), seconds.saturating_mul(1_000).into());
    }
    reply.to_string()
}

fn event(reply: String) -> Chunks {
    events::with_data(b"data: ".to_vec(), Rendered::Whole(in_one_line(reply).into_bytes()))
}

/// The events of an answer. Each has to be read to its end before the next.
fn as_events(Answer { id, response, .. }: Answer) -> BoxStream<'static, Chunks> {
    let Some(id) = id else { return stream::empty().boxed() };
    if !is_streamed(&response) {
        return stream::once(reply(id, response).map(event)).boxed();
    }
    let has_events =
        response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == "text/event-stream");
    let pieces = pieces(response.into_body());
    if has_events {
        return split_events(pieces);
    }
    stream::iter([events::with_data(b"data: ".to_vec(), Rendered::Streamed(pieces))]).boxed()
}

/// The pieces of a body. If it breaks off, they just end, so that the other answers go on.
fn pieces(body: Body) -> Chunks {
    let pieces = body.into_data_stream().take_while(|piece| ready(piece.is_ok()));
    pieces.map(|piece| piece.map(Vec::from).map_err(io::Error::other)).fuse().boxed()
}

/// Cuts a node's stream after each piece that ends a line, since its events have one line. None is held as a whole.
fn split_events(pieces: Chunks) -> BoxStream<'static, Chunks> {
    let events = stream::unfold(Arc::new(Mutex::new(pieces)), |pieces| async move {
        let mut rest = Arc::clone(&pieces).lock_owned().await;
        let first = rest.next().await?.ok()?;
        let event = stream::unfold(Some((first, rest)), |state| async move {
            let (mut piece, mut rest) = state?;
            let next = if piece.ends_with(b"\n") { None } else { rest.next().await.and_then(Result::ok) };
            // The empty line may be in the next piece, or lost. Without it, this event would swallow another.
            while next.is_none() && !piece.ends_with(b"\n\n") {
                piece.push(b'\n');
            }
            Some((Ok::<_, io::Error>(piece), next.map(|next| (next, rest))))
        });
        Some((event.boxed(), pieces))
    });
    events.boxed()
}
