//! What only routes that misbehave on demand can show.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use api::{ApiError, error};
use axum::{
    Router,
    body::{Body, Bytes, to_bytes},
    http::{Request, header},
    response::{IntoResponse as _, Response},
};
use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::serve_batch;

/// Sends a batch with a request for each method.
async fn send(routes: Router, methods: &[&str]) -> Response {
    let batch: Value =
        methods.iter().map(|method| json!({"jsonrpc": "2.0", "id": method, "method": method})).collect();
    serve_batch(routes, Request::new(()).into_parts().0, batch.to_string().into()).await
}

/// A response whose pieces arrive one by one. It breaks off at an empty one.
fn in_pieces(content_type: &'static str, pieces: Vec<&'static str>) -> Response {
    let pieces = stream::iter(pieces).then(|piece| async move {
        sleep(Duration::from_millis(1)).await;
        if piece.is_empty() { Err(io::Error::other("lost")) } else { Ok(piece) }
    });
    ([(header::CONTENT_TYPE, content_type)], Body::from_stream(pieces)).into_response()
}

async fn answer_in_pieces(message: Bytes) -> Response {
    match api::mcp::method(&message).unwrap().as_str() {
        "a" => in_pieces("text/event-stream", vec!["data: a", "1\n", "\ndata: ", "a2\n\ndata:", " a3\n\n"]),
        "b" => in_pieces("text/event-stream", vec!["data: b1\n", "\n", ":\n\n", "data: b", "2\n\n"]),
        "broken" => in_pieces("text/event-stream", vec!["data: cut", ""]),
        "large" => in_pieces("application/json", vec!["lar", "ge"]),
        _ => "small".into_response(),
    }
}

#[tokio::test(start_paused = true)]
async fn events_stay_whole_wherever_the_pieces_of_their_streams_end() {
    let routes = Router::new().fallback(answer_in_pieces);
    let response = send(routes, &["small", "a", "broken", "b", "large", "small"]).await;
    assert_eq!(response.headers()[header::CONTENT_TYPE], "text/event-stream");
    let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
    let events = str::from_utf8(&body).unwrap().split("\n\n");
    let mut data: Vec<&str> = events.filter_map(|event| event.trim_start().strip_prefix("data: ")).collect();
    data.sort_unstable();
    assert_eq!(data, ["a1", "a2", "a3", "b1", "b2", "cut", "large", "small", "small"]);
}

#[tokio::test(start_paused = true)]
async fn a_refused_client_costs_a_single_request_and_an_unavailable_region_holds_up_no_other() {
    for (code, expected) in [
        (error::UNAUTHENTICATED, (401, 1)),
        (error::FORBIDDEN, (403, 1)),
        (error::RATE_LIMITED, (429, 1)),
        (error::REGION_UNAVAILABLE, (200, 3)),
    ] {
        let requests = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&requests);
        let routes = Router::new().fallback(move || {
            counted.fetch_add(1, Ordering::Relaxed);
            std::future::ready(ApiError::new(code, "no"))
        });
        let response = send(routes, &["a", "b", "c"]).await;
        assert_eq!((response.status().as_u16(), requests.load(Ordering::Relaxed)), expected);
    }
}
