//! Follows the stream of a session: the tokens of its agents, and the output of its workers.

use std::sync::atomic::Ordering;

use anyhow::{Context as _, anyhow};
use api::stream::{self, StreamItem, StreamQuery};
use futures_util::StreamExt as _;
use reqwest::StatusCode;
use serde::Deserialize as _;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Client, Problem, RECONNECT_DELAY, RECONNECT_TIMEOUT,
    server_events::{SILENCE_MAX, server_events},
};

/// Errors that are over once an election, a takeover or a burst is.
const PASSING: [&str; 6] =
    ["standby", "unavailable", "region_unavailable", "geo_pending", "overloaded", "rate_limited"];

impl Client {
    /// Follows a session's stream after an item, until the session ends. Reconnects after lost connections. `show` also
    /// gets the JSON of each item as it came, with its id.
    pub(crate) async fn stream(
        &self,
        id: &str,
        after: Option<String>,
        mut show: impl FnMut(&StreamItem, &Value),
    ) -> anyhow::Result<()> {
        let (mut query, mut until) = (StreamQuery { after }, Instant::now() + RECONNECT_TIMEOUT);
        loop {
            let error = match self.stream_once(id, &mut query, &mut show).await {
                Ok(true) => return Ok(()),
                Ok(false) => {
                    until = Instant::now() + RECONNECT_TIMEOUT;
                    sleep(RECONNECT_DELAY).await;
                    continue;
                }
                Err(error) => error,
            };
            let problem = error.downcast_ref::<Problem>();
            let code = problem.map(|problem| problem.code.as_str());
            if code.is_some_and(|code| !PASSING.contains(&code)) || Instant::now() >= until {
                return Err(error);
            }
            sleep(problem.and_then(|problem| problem.retry_after).unwrap_or(RECONNECT_DELAY)).await;
        }
    }

    /// Returns whether the session has ended; `false` if a working connection was lost.
    async fn stream_once(
        &self,
        id: &str,
        query: &mut StreamQuery,
        show: &mut impl FnMut(&StreamItem, &Value),
    ) -> anyhow::Result<bool> {
        // A frozen node still accepts connections.
        let frozen = || {
            let error = anyhow!("{} does not answer", self.base());
            self.current.fetch_add(1, Ordering::Relaxed);
            error
        };
        let request = self.call(&stream::FOLLOW).path(id).query(query).header("accept", "text/event-stream");
        let response = timeout(SILENCE_MAX, request.response()).await.map_err(|_| frozen())??;
        if response.status() == StatusCode::NO_CONTENT {
            return Ok(true);
        }
        let mut messages = server_events(response);
        while let Some(message) = messages.next().await {
            if let Err(sse_stream::Error::Body(_)) = message {
                self.current.fetch_add(1, Ordering::Relaxed);
                break;
            }
            let message = message.context("cannot parse an item")?;
            let Some((item_id, data)) = message.id.zip(message.data) else { continue };
            let mut json: Value = serde_json::from_str(&data).context("cannot parse an item")?;
            let item = StreamItem::deserialize(&json).context("cannot parse an item")?;
            if let Some(fields) = json.as_object_mut() {
                fields.insert("id".to_owned(), item_id.as_str().into());
            }
            show(&item, &json);
            if item.r#type == "ended" {
                return Ok(true);
            }
            query.after = Some(item_id);
        }
        Ok(false)
    }
}
