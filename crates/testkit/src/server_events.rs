//! Reads server-sent events whose data is JSON.

use futures_util::TryStreamExt as _;
use serde_json::Value;
use sse_stream::{Sse, SseStream};

/// The events in the body of a response.
pub struct ServerEvents(SseStream<reqwest::Body>);

impl std::fmt::Debug for ServerEvents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerEvents").finish_non_exhaustive()
    }
}

impl ServerEvents {
    /// Sends a request for events.
    ///
    /// # Errors
    ///
    /// The server refuses it, or does not respond.
    pub async fn open(request: reqwest::RequestBuilder) -> anyhow::Result<Self> {
        let response = request.header("accept", "text/event-stream").send().await?.error_for_status()?;
        Ok(Self(SseStream::new(response.into())))
    }

    /// Sends a request for the events after the one with `last_id`, or for all events if that is empty.
    ///
    /// # Errors
    ///
    /// The server refuses it, or does not respond.
    pub async fn resume(request: reqwest::RequestBuilder, last_id: &str) -> anyhow::Result<Self> {
        Self::open(if last_id.is_empty() { request } else { request.header("last-event-id", last_id) }).await
    }

    /// Returns the id and the data of the next event; `None` at the end of the body.
    ///
    /// # Errors
    ///
    /// The connection breaks, the body is no stream of events, or the data is not JSON.
    pub async fn read(&mut self) -> anyhow::Result<Option<(String, Value)>> {
        while let Some(Sse { id, data, .. }) = self.0.try_next().await? {
            if let Some(data) = data {
                return Ok(Some((id.unwrap_or_default(), serde_json::from_str(&data)?)));
            }
        }
        Ok(None)
    }
}
