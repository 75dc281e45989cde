//! A start that is repeated at another router is one session, whatever its kind of key. All of them complete.

use anyhow::ensure;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sdk::{api::StartSessionRequest, starter::Starter};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::world::{
    call::Call,
    load::{CALL_TIMEOUT, Load, region_of},
    wait::until,
};

/// The workflow with one task, whose output is its version.
pub(in crate::world) const WORKFLOW: &str = "work";
/// The queue of that task.
pub(super) const QUEUE: &str = "work";
/// The kinds of starts, as they are counted.
pub(super) const KINDS: [&str; 3] = ["starts with own keys", "starts with nearest keys", "streamed starts"];
const READS_AT_ONCE: usize = 8;

pub(in crate::world) fn workflow(version: u32) -> Value {
    json!({"name": WORKFLOW, "retry": {"max_attempts": 20, "backoff": "constant", "delay": "50ms"},
        "steps": [{"id": "task", "task": {"queue": QUEUE}}, {"id": "version", "value": version.to_string()}]})
}

/// Starts sessions from a region until the load stops. Then checks that all of them complete.
pub(super) async fn repeat_starts(load: &Load, region: usize) -> anyhow::Result<()> {
    let (body, mut ids, mut starters) = (json!({"workflow": WORKFLOW}), Vec::new(), Vec::new());
    for host in 0..load.access.routers.len() {
        starters.push(Starter::with_token(load.endpoint(host)?.connect_lazy(), &load.access.token)?);
    }
    for round in load.rounds() {
        let (key, kind) = (format!("key-{region}-{round}"), (region + round) % KINDS.len());
        let start = async |router: usize| match kind {
            0 => load.start(router, &Call::start(&key, body.clone())).await,
            1 => load.start(router, &Call::start_near(region, &key, body.clone())).await,
            _ => start_streamed(load, &starters, router, &key).await,
        };
        let id = start(region).await?;
        load.pause().await;
        let again = start(region + 1).await?;
        ensure!(id == again, "key {key} has started {id}, and {again} at another router");
        ensure!(kind != 1 || region_of(&id)? == region, "key {key} has started {id} in another region");
        ids.push(id);
        load.record(KINDS[kind]);
    }
    let completed = stream::iter(&ids).map(|id| load.until_completed(region, id));
    completed.buffer_unordered(READS_AT_ONCE).try_collect::<Vec<Value>>().await.map(drop)
}

async fn start_streamed(
    load: &Load,
    starters: &[Starter],
    mut router: usize,
    key: &str,
) -> anyhow::Result<String> {
    let request =
        StartSessionRequest { workflow: WORKFLOW.into(), idempotency_key: key.into(), ..Default::default() };
    until(&format!("`StartSessions` to start {key}"), async || {
        let starter = &starters[load.choose(router)];
        router += 1;
        Ok(timeout(CALL_TIMEOUT, starter.start(request.clone())).await??.id)
    })
    .await
}
