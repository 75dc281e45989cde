//! Reads a response as server-sent events, and notices a node that is frozen.

use std::time::Duration;

use futures_util::{Stream, stream};
use reqwest::Response;
use sse_stream::{Error, Sse, SseStream};
use tokio::time::{error::Elapsed, timeout};

/// A node sends a comment every 15 seconds, and a router answers within 20. One that is silent for longer is frozen.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(25);

/// The events of a response, until its connection is closed or lost. [`Error::Body`] means that the node is frozen.
pub(super) fn server_events(response: Response) -> impl Stream<Item = Result<Sse, Error>> + Unpin {
    // The timeout applies to bytes, because comments are no events.
    let chunks = stream::try_unfold(response, |mut response| async move {
        let chunk = timeout(SILENCE_MAX, response.chunk()).await?;
        Ok::<_, Elapsed>(chunk.ok().flatten().map(|chunk| (chunk, response)))
    });
    Box::pin(SseStream::from_bytes_stream(chunks))
}
