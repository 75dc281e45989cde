//! Event streams through routers, over HTTP and gRPC, with a client that resumes them.
//!
//! The client has no timeout for a silent stream: ending one whose node is lost is up to the router.

use futures_util::future::try_join;
use sdk::api::{StreamEventsRequest, session_service_client::SessionServiceClient};
use serde_json::{Value, json};
use testkit::ServerEvents;

use crate::{
    launcher::NAMES,
    world::{
        call::{Call, text},
        load::Load,
        wait::until,
    },
};

pub(super) const KIND: &str = "sessions followed";

#[derive(Debug, Clone, Copy)]
enum Protocol {
    Sse,
    Grpc,
}

impl Protocol {
    /// What is counted when a stream goes on after a break.
    fn resumed(self) -> &'static str {
        match self {
            Self::Sse => "SSE streams resumed",
            Self::Grpc => "gRPC streams resumed",
        }
    }
}

/// A session has events for four seconds.
pub(super) fn workflow() -> Value {
    let step = |number: u32| json!({"id": format!("pause{number}"), "wait": {"for": "500ms"}});
    json!({"name": "slow", "steps": (0..8).map(step).collect::<Vec<_>>()})
}

/// Follows one session of a region after another until the load stops, at the routers of the other regions.
pub(super) async fn follow_sessions(load: &Load, region: usize) -> anyhow::Result<()> {
    for number in load.rounds() {
        let key = format!("followed-{region}-{number}");
        let id = load.start(region, &Call::start_near(region, &key, json!({"workflow": "slow"}))).await?;
        let sse = follow(load, region + 1, &id, Protocol::Sse);
        try_join(sse, follow(load, region + 2, &id, Protocol::Grpc)).await?;
        load.record(KIND);
    }
    Ok(())
}

/// Starts, follows and lists a session of a region, and asks no other router than this one.
pub(in crate::world) async fn check_reach(load: &Load, router: usize, region: usize) -> anyhow::Result<()> {
    let key = format!("reached-{}", rand::random::<u64>());
    let start = Call::start_near(region, &key, json!({"workflow": "slow"}));
    until(&format!("the router of {} to serve {}", NAMES[router], NAMES[region]), async || {
        let id = text(&load.attempt(router, &start).await?.ok()?, "/id")?;
        let (host, mut sse, mut grpc) = (load.choose(router), Stream::default(), Stream::default());
        try_join(sse.read_sse(load, host, &id), grpc.read_grpc(load, host, &id)).await?;
        let has_ended = sse.events.last().is_some_and(|(kind, _)| kind == "session_completed");
        anyhow::ensure!(has_ended && sse.events == grpc.events, "{:?} and {:?}", sse.events, grpc.events);
        let list = load.attempt(router, &Call::get("/v1/sessions?limit=1")).await?.ok()?;
        anyhow::ensure!(list["missing_regions"].is_null(), "a list lacks {}", list["missing_regions"]);
        Ok(())
    })
    .await
}

/// Follows a session to its end, and compares what the stream has shown with its history.
async fn follow(load: &Load, mut router: usize, id: &str, protocol: Protocol) -> anyhow::Result<()> {
    let (mut stream, mut is_broken) = (Stream::default(), false);
    until(&format!("the stream of {id} over {protocol:?} to deliver the last event"), async || {
        is_broken |= !stream.events.is_empty();
        // A router that is cut off reaches only its own region, so each attempt takes the next one.
        let host = load.choose(router);
        router += 1;
        let read = async {
            match protocol {
                Protocol::Sse => stream.read_sse(load, host, id).await,
                Protocol::Grpc => stream.read_grpc(load, host, id).await,
            }
        };
        let ended = load.while_up(host, Box::pin(read)).await;
        if stream.events.last().is_some_and(|(kind, _)| kind == "session_completed") {
            return Ok(());
        }
        ended.and_then(|()| Err(anyhow::anyhow!("it ended after {} events", stream.events.len())))
    })
    .await?;
    if is_broken {
        load.record(protocol.resumed());
    }
    let page = load.get(router, &format!("/v1/sessions/{id}/events")).await?;
    let history: Vec<_> = page["events"].as_array().into_iter().flatten().map(kind_and_hash).collect();
    let shown = stream.events;
    anyhow::ensure!(
        shown == history,
        "{id}: {protocol:?} has shown {shown:?}, but the events are {history:?}"
    );
    Ok(())
}

fn kind_and_hash(event: &Value) -> (String, String) {
    let text = |field: &str| event[field].as_str().unwrap_or_default().to_owned();
    (text("type"), text("hash"))
}

/// What a client has received, over all its connections.
#[derive(Default)]
struct Stream {
    /// The type and the hash of each event. That includes a `reset`, which no history contains.
    events: Vec<(String, String)>,
    last_id: String,
}

impl Stream {
    async fn read_sse(&mut self, load: &Load, host: usize, id: &str) -> anyhow::Result<()> {
        let request = load.http.get(format!("{}/v1/sessions/{id}/events", load.access.routers[host]));
        let mut events = ServerEvents::resume(request, &self.last_id).await?;
        while let Some((event_id, event)) = events.read().await? {
            self.events.push(kind_and_hash(&event));
            self.last_id = event_id;
        }
        Ok(())
    }

    async fn read_grpc(&mut self, load: &Load, host: usize, id: &str) -> anyhow::Result<()> {
        let from_seq = self.events.len() as u64;
        let mut request =
            tonic::Request::new(StreamEventsRequest { id: id.to_owned(), from_seq, follow: true });
        if let Some((_, hash)) = self.events.last() {
            request.metadata_mut().insert("orchestra-after-hash", hash.parse()?);
        }
        request.metadata_mut().insert("authorization", format!("Bearer {}", load.access.token).parse()?);
        let mut client = SessionServiceClient::new(load.endpoint(host)?.connect().await?);
        let mut events = client.stream_events(request).await?.into_inner();
        while let Some(event) = events.message().await? {
            self.events.push((event.r#type, event.hash));
        }
        Ok(())
    }
}
