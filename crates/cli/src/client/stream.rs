//! Follows the stream of a session: the tokens of its agents, and the output of its workers.

use std::sync::atomic::Ordering;

use anyhow::{Context as _, anyhow};
use api::stream::{self, StreamItem, StreamQuery};
use futures_util::StreamExt as _;
use reqwest::StatusCode;
use serde::Deserialize as _;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::{Client, Problem, RECONNECT_DELAY, RECONNECT_TIMEOUT, Streamed, events::SILENCE_MAX};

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
            // A node of release 0.3 does not know the route. If the session is unknown, its events are too.
            if matches!(code, Some("not_found" | "404")) {
                return self.committed_answers(id, query.after.is_some(), show).await;
            }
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
        let (mut body, mut buffer) = (response.bytes_stream(), Vec::new());
        while let Ok(Some(Ok(piece))) = timeout(SILENCE_MAX, body.next()).await.map_err(|_| frozen()) {
            buffer.extend_from_slice(&piece);
            let mut start = 0;
            while let Some(len) = buffer[start..].windows(2).position(|pair| pair == b"\n\n") {
                let block = String::from_utf8_lossy(&buffer[start..start + len]);
                start += len + 2;
                let field =
                    |name: &str| block.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
                let Some((item_id, data)) = field("id:").zip(field("data:")) else { continue };
                let mut json: Value = serde_json::from_str(data).context("cannot parse an item")?;
                let item = StreamItem::deserialize(&json).context("cannot parse an item")?;
                if let Some(fields) = json.as_object_mut() {
                    fields.insert("id".to_owned(), item_id.into());
                }
                show(&item, &json);
                if item.r#type == "ended" {
                    return Ok(true);
                }
                query.after = Some(item_id.to_owned());
            }
            buffer.drain(..start);
        }
        Ok(false)
    }

    /// Makes items of a session's events: each answer of an agent as a whole, once it is committed. They have no ids.
    async fn committed_answers(
        &self,
        id: &str,
        has_items: bool,
        mut show: impl FnMut(&StreamItem, &Value),
    ) -> anyhow::Result<()> {
        let mut show = |item: StreamItem| show(&item, &serde_json::to_value(&item).unwrap_or_default());
        let reset = |reason: &'static str| StreamItem {
            reason: Some(reason.into()),
            ..StreamItem::new("reset", None)
        };
        let (mut is_outdated, mut status) = (has_items, None);
        let following = self.follow(id, 0, |item, _| {
            let Streamed::Event(event) = item else { return show(reset("takeover")) };
            if std::mem::take(&mut is_outdated) {
                show(reset("restarted"));
            }
            status = event.kind.strip_prefix("session_").map(str::to_owned);
            if event.kind != "step_completed" || event.data["report"].is_null() {
                return;
            }
            let output = &event.data["output"];
            let text = Some(output.as_str().map_or_else(|| output.to_string(), str::to_owned));
            let step = event.step.as_deref();
            show(StreamItem {
                kind: Some("text".into()),
                offset: Some(0),
                text,
                ..StreamItem::new("delta", step)
            });
            show(StreamItem { seq: Some(event.seq), ..StreamItem::new("committed", step) });
        });
        following.await?;
        show(StreamItem { status: status.map(Into::into), ..StreamItem::new("ended", None) });
        Ok(())
    }
}
