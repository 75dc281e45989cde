//! Pauses an answer in the middle, so that a test can act while it is being streamed.

use std::convert::Infallible;

use axum::{
    body::{Body, to_bytes},
    response::Response,
};
use futures_util::{StreamExt as _, stream};
use tokio::sync::watch;

/// If the vendor is holding its streams, sends the second half of a response only once that ends.
pub(super) async fn halfway(response: Response, is_holding: &watch::Receiver<bool>) -> Response {
    if !*is_holding.borrow() {
        return response;
    }
    let (head, body) = response.into_parts();
    let mut first = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let (second, mut is_holding) = (first.split_off(first.len() / 2), is_holding.clone());
    let second = async move {
        // Fails if the vendor has stopped.
        drop(is_holding.wait_for(|is_holding| !is_holding).await);
        second
    };
    let halves = stream::iter([first]).chain(stream::once(second)).map(Ok::<_, Infallible>);
    Response::from_parts(head, Body::from_stream(halves))
}
