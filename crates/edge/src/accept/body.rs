//! The body of a request: limits its pauses, and discards the rest of one that was answered early.
//!
//! Closing a socket with unread bytes resets the connection, and many clients read nothing before they have sent
//! everything. They would see a broken pipe instead of the refusal. After a small body, their next request would find
//! the connection closed. HTTP/2 can end a single stream, and needs no help.

use std::{
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::{
    body::{Body, Bytes, HttpBody},
    http::{Request, Version, header},
};
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use tokio::{runtime::Handle, time::timeout};
use tower_http::timeout::TimeoutBody;

/// How long a refused client may go on sending.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Prepares the body of a request for its handler.
pub(super) fn wrap(request: Request<Incoming>, pause_max: Duration) -> Request<Body> {
    if request.body().is_end_stream() {
        return request.map(Body::new);
    }
    let missing = request.body().size_hint().exact();
    let drains = request.version() <= Version::HTTP_11;
    // A client that expects `100 Continue` sends nothing until the body is read.
    let is_arriving = !request.headers().contains_key(header::EXPECT);
    request.map(|body| {
        let body = Body::new(TimeoutBody::new(pause_max, body));
        Body::new(RequestBody { body, missing, drains, is_arriving })
    })
}

struct RequestBody {
    body: Body,
    /// What the client has announced and not yet sent. `TimeoutBody` does not pass that on.
    missing: Option<u64>,
    /// Whether it is read to its end after it is dropped.
    drains: bool,
    is_arriving: bool,
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        self.is_arriving = matches!(frame, Some(Ok(_)));
        if let Some(Ok(frame)) = &frame {
            let len = frame.data_ref().map_or(0, Bytes::len) as u64;
            self.missing = self.missing.map(|missing| missing.saturating_sub(len));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.missing.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if self.drains
            && self.is_arriving
            && self.missing != Some(0)
            && let Ok(runtime) = Handle::try_current()
        {
            let mut body = std::mem::take(&mut self.body);
            runtime.spawn(async move {
                let drain = async {
                    while let Some(Ok(_)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
                    }
                };
                // Afterwards, the connection is closed.
                let _ = timeout(DRAIN_TIMEOUT, drain).await;
            });
        }
    }
}
