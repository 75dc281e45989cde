//! Finds out who sends a request, and ends the streams of those whose credential is no longer valid.

use std::{
    net::IpAddr,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use api::ApiError;
use auth::{Authenticated, Certificate, Failure, Presented, Tokens};
use axum::http::{Extensions, HeaderMap};
use edge::origin::Edge;
use http_body::{Body, Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep};

/// How often a stream asks whether its credential is still valid.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Authenticates a request from the client at `address`.
pub(crate) async fn authenticate(
    (tokens, edge): (&Tokens, &Edge),
    headers: &HeaderMap,
    connection: &Extensions,
    address: Option<IpAddr>,
) -> Result<Authenticated, Failure> {
    let certificate = edge::client_certificate(connection)
        .map(|verified| Certificate { names: &verified.names, fingerprint: &verified.fingerprint });
    // Loopback is shared by all on this machine, and a trusted proxy that names no client by all behind it.
    let is_limited =
        address.is_some_and(|address| !address.to_canonical().is_loopback() && !edge.is_proxy(address));
    let address = address.unwrap_or_else(|| IpAddr::from([0_u8; 4]));
    let authorization = auth::authorization(headers);
    tokens.authenticate(Presented { authorization, certificate, address, is_limited }).await
}

/// The body of a stream, which fails once its credential is expired, revoked or replaced.
pub(crate) struct WhileValid<B: Body> {
    body: B,
    tokens: Tokens,
    caller: Authenticated,
    next_check: Pin<Box<Sleep>>,
    into_error: fn(ApiError) -> B::Error,
}

impl<B: Body> WhileValid<B> {
    pub(crate) fn new(
        body: B,
        tokens: &Tokens,
        caller: &Authenticated,
        into_error: fn(ApiError) -> B::Error,
    ) -> Self {
        let next_check = Box::pin(sleep(CHECK_INTERVAL));
        Self { body, tokens: tokens.clone(), caller: caller.clone(), next_check, into_error }
    }
}

impl<B: Body + Unpin> Body for WhileValid<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        // Polled again after the reset, so that an idle stream is woken for the next check.
        while self.next_check.as_mut().poll(context).is_ready() {
            if !self.tokens.is_valid(&self.caller) {
                return Poll::Ready(Some(Err((self.into_error)(ApiError::unauthenticated()))));
            }
            self.next_check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
        }
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
