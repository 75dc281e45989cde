//! Follows the events of a session.

use std::{sync::atomic::Ordering, time::Duration};

use anyhow::{Context as _, bail};
use api::events::{self, Event, EventsQuery};
use futures_util::StreamExt as _;
use reqwest::StatusCode;
use serde::Deserialize as _;
use serde_json::Value;

use super::{
    Client, Problem, RECONNECT_DELAY, RECONNECT_TIMEOUT,
    server_events::{SILENCE_MAX, server_events},
};
use crate::output::warn;

const CONNECTED_AFTER: Duration = Duration::from_secs(1);

/// An item in a stream of events.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Streamed<'a> {
    Event(&'a Event),
    /// Another region has taken over without the last events. The stream begins again with the first one.
    Reset,
}

/// Where a stream of events resumes.
struct Cursor {
    /// Number of the first event, until there is an id.
    from: u64,
    last_id: Option<String>,
}

impl Client {
    /// Follows a session's events, starting with number `from`, until it ends. Reconnects after lost connections.
    /// `event` also gets the JSON of each item as it came.
    pub(crate) async fn follow(
        &self,
        id: &str,
        from: u64,
        mut event: impl FnMut(Streamed<'_>, &Value),
    ) -> anyhow::Result<()> {
        let mut until = tokio::time::Instant::now() + RECONNECT_TIMEOUT;
        // The others are over once an election or a takeover is.
        let is_final = |problem: &Problem| {
            !["standby", "unavailable", "region_unavailable", "geo_pending"].contains(&problem.code.as_str())
        };
        let mut cursor = Cursor { from, last_id: None };
        loop {
            match self.follow_once(id, &mut cursor, &mut event).await {
                Ok(true) => return Ok(()),
                Ok(false) => until = tokio::time::Instant::now() + RECONNECT_TIMEOUT,
                Err(error) if tokio::time::Instant::now() >= until => return Err(error),
                Err(error) if error.downcast_ref::<Problem>().is_some_and(is_final) => return Err(error),
                Err(_) => {}
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    /// Returns whether the session has ended; `false` if a working connection was lost.
    async fn follow_once(
        &self,
        id: &str,
        cursor: &mut Cursor,
        event: &mut impl FnMut(Streamed<'_>, &Value),
    ) -> anyhow::Result<bool> {
        let query = EventsQuery { from: cursor.from, ..EventsQuery::default() };
        let mut request =
            self.call(&events::LIST).path(id).query(&query).header("accept", "text/event-stream");
        if let Some(last) = &cursor.last_id {
            request = request.header("last-event-id", last);
        }
        let Ok(response) = tokio::time::timeout(SILENCE_MAX, request.response()).await else {
            let base = self.base();
            self.current.fetch_add(1, Ordering::Relaxed);
            bail!("{base} does not answer");
        };
        let response = response?;
        let began = tokio::time::Instant::now();
        // The session has ended, and there are no further events.
        if response.status() == StatusCode::NO_CONTENT {
            return Ok(true);
        }
        let (mut messages, mut received) = (server_events(response), false);
        // A session that was retried goes on after its failure. The node closes the stream after the last event.
        let mut has_ended = false;
        while let Some(message) = messages.next().await {
            if let Err(sse_stream::Error::Body(_)) = message {
                // A frozen node still accepts connections.
                self.current.fetch_add(1, Ordering::Relaxed);
                return Ok(false);
            }
            let message = message.context("cannot parse an event")?;
            let Some(data) = message.data else { continue };
            let value = super::parse_response(data.as_bytes()).context("cannot parse an event")?;
            if value["type"] == "reset" {
                event(Streamed::Reset, &value);
                warn("another region has taken over without the last events: starting again");
                *cursor = Cursor { from: 0, last_id: None };
                continue;
            }
            let parsed = Event::deserialize(&value).context("cannot parse an event")?;
            event(Streamed::Event(&parsed), &value);
            received = true;
            cursor.last_id = message.id;
            let kind = &*parsed.kind;
            has_ended = match kind {
                "session_completed" | "session_canceled" => return Ok(true),
                "session_retried" => false,
                _ => has_ended || kind == "session_failed",
            };
        }
        // A stream that was open for a while had a working connection, however long ago its last event was.
        if received || began.elapsed() > CONNECTED_AFTER {
            Ok(has_ended)
        } else {
            bail!("lost the connection to {}", self.base())
        }
    }
}
