//! Event streams of `geo` sessions. No takeover may undo an event that a stream has shown.

use std::{sync::Arc, time::Duration};

use serde_json::Value;
use testkit::ServerEvents;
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
    last_id: String,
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
        if let Err(error) = stream.read(&load.http, &url).await
            && error.is::<serde_json::Error>()
        {
            load.record_violation(format!("{}: an event is not JSON: {error}", stream.session));
            break;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    stream
}

impl Stream {
    async fn read(&mut self, http: &reqwest::Client, url: &str) -> anyhow::Result<()> {
        let request = http.get(format!("{url}/v1/sessions/{}/events", self.session));
        let mut events = ServerEvents::resume(request, &self.last_id).await?;
        // A `reset` has data too, which no history contains.
        while let Some((id, event)) = events.read().await? {
            self.events.push(event);
            self.last_id = id;
        }
        Ok(())
    }
}
