//! Event streams of `geo` sessions. No takeover may undo an event that a stream has shown.

use std::{sync::Arc, time::Duration};

use serde_json::Value;
use tokio::task::JoinSet;

use super::world::World;
use crate::{Verdict, cluster::load::Load};

/// Number of registers that are followed.
const STREAMS: usize = 9;
/// Pause before a stream is resumed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Clients that follow registers through the routers, and resume their streams as browsers do.
pub(super) struct Streams(JoinSet<Stream>);

#[derive(Default)]
struct Stream {
    session: String,
    last_id: Option<String>,
    events: Vec<Value>,
}

impl Streams {
    pub(super) fn start(world: &World, load: &Arc<Load>) -> Self {
        let followed = load.registers.iter().take(STREAMS).zip(world.urls().into_iter().cycle());
        Self(followed.map(|(session, url)| follow(Arc::clone(load), url, session.clone())).collect())
    }

    /// Checks that each stream has shown the beginning of its session's history. Call it after the load has stopped.
    pub(super) async fn judge(self, world: &World, verdict: &mut Verdict) -> anyhow::Result<()> {
        let (apis, mut count) = (world.apis()?, 0);
        for Stream { session, events, .. } in self.0.join_all().await {
            anyhow::ensure!(!events.is_empty(), "the stream of {session} has shown nothing");
            let history = apis[0].events(&session).await?;
            let wrong = events.iter().enumerate().find(|(seq, event)| history.get(*seq) != Some(event));
            verdict.violations.extend(wrong.map(|(seq, event)| {
                format!("{session}: a stream has shown {event}, but event {seq} is {:?}", history.get(seq))
            }));
            count += events.len();
        }
        verdict.lines.push(format!("events in streams {count}"));
        Ok(())
    }
}

async fn follow(load: Arc<Load>, url: String, session: String) -> Stream {
    let mut stream = Stream { session, ..Stream::default() };
    while !load.has_stopped() {
        // Faults break the connection, and otherwise the timeout of calls does.
        let _ = stream.read(&load.http, &url).await;
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    stream
}

impl Stream {
    async fn read(&mut self, http: &reqwest::Client, url: &str) -> anyhow::Result<()> {
        let mut request = http.get(format!("{url}/v1/sessions/{}/events", self.session));
        if let Some(id) = &self.last_id {
            request = request.header("last-event-id", id);
        }
        let mut response = request.header("accept", "text/event-stream").send().await?.error_for_status()?;
        let mut text = String::new();
        while let Some(chunk) = response.chunk().await? {
            text.push_str(&String::from_utf8_lossy(&chunk));
            while let Some(end) = text.find("\n\n") {
                let message: String = text.drain(..end + 2).collect();
                let field =
                    |name: &str| message.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
                // A `reset` has data too, which no history contains.
                if let Some(data) = field("data:") {
                    self.events.push(serde_json::from_str(data).unwrap_or_else(|_| data.into()));
                    self.last_id = field("id:").map(str::to_owned);
                }
            }
        }
        Ok(())
    }
}
