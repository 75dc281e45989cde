//! Starts of every kind, each repeated at another router.

use std::time::Duration;

use anyhow::Context as _;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use ids::SessionId;
use reqwest::{Method, StatusCode};
use sdk::{api::StartSessionRequest, starter::Starter};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Endpoint;

use super::{
    load::{CALL_TIMEOUT, Load},
    wait::until,
};
use crate::launcher::NAMES;

/// The workflow with one task, whose output is its version.
pub(super) const WORKFLOW: &str = "work";
/// The queue of that task.
pub(super) const QUEUE: &str = "work";
/// The kinds of starts, as they are counted.
pub(super) const KINDS: [&str; 3] = ["starts with own keys", "starts with nearest keys", "streamed starts"];
/// Pause of a client between two sessions.
const PACE: Duration = Duration::from_millis(500);
/// A start that takes longer has waited for a region that is down.
const START_MAX: Duration = Duration::from_secs(2);
const READS_AT_ONCE: usize = 8;

pub(super) fn workflow(version: u32) -> Value {
    json!({"name": WORKFLOW, "durability": "geo",
        "retry": {"max_attempts": 20, "backoff": "constant", "delay": "50ms"},
        "steps": [{"id": "task", "task": {"queue": QUEUE}}, {"id": "version", "value": version.to_string()}]})
}

/// The name of the region in the id of a session.
fn region_name(id: &str) -> anyhow::Result<&'static str> {
    let number = id.parse::<SessionId>().map_err(|error| anyhow::anyhow!("{id}: {error}"))?.region().0;
    let name = usize::from(number).checked_sub(1).and_then(|region| NAMES.get(region).copied());
    name.with_context(|| format!("{id} is of no region"))
}

/// Starts sessions at a router until the load stops. Then checks that all of them complete.
pub(super) async fn repeat_starts(load: &Load, router: usize) -> anyhow::Result<()> {
    let (body, mut ids, mut starters) = (json!({"workflow": WORKFLOW}), Vec::new(), Vec::new());
    for address in load.routers {
        starters.push(Starter::new(Endpoint::from_shared(format!("http://{address}"))?.connect_lazy()));
    }
    while !load.has_stopped.get() {
        let (mut key, kind) = (format!("key-{router}-{}", ids.len()), (router + ids.len()) % KINDS.len());
        let (id, again) = match kind {
            2 => {
                let id = start_streamed(load, &starters, router, &key).await?;
                (id, start_streamed(load, &starters, load.choose(router) + 1, &key).await?)
            }
            _ => {
                if kind == 1 {
                    key = format!("nearest/{}/{key}", nearest(load, router).await?);
                }
                let id = load.start(router, None, &key, &body).await?;
                (id, load.start(load.choose(router) + 1, None, &key, &body).await?)
            }
        };
        anyhow::ensure!(id == again, "key {key} has started {id}, and {again} at another router");
        let is_in_its_region = kind != 1 || key.starts_with(&format!("nearest/{}/", region_name(&id)?));
        anyhow::ensure!(is_in_its_region, "key {key} has started {id} in another region");
        ids.push(id);
        load.record(KINDS[kind]);
        sleep(PACE).await;
    }
    let completed = stream::iter(&ids).map(|id| load.until_completed(router, id));
    completed.buffer_unordered(READS_AT_ONCE).try_collect::<Vec<Value>>().await.map(drop)
}

/// Asks a router for the nearest region as an SDK does: with a key that names none.
async fn nearest(load: &Load, router: usize) -> anyhow::Result<String> {
    until("a router to name the nearest region", async || {
        let request =
            load.request(router, Method::POST, "/v1/sessions").header("idempotency-key", "nearest//ask");
        let response = request.json(&json!({"workflow": WORKFLOW})).send().await?;
        anyhow::ensure!(response.status() == StatusCode::MISDIRECTED_REQUEST, "status {}", response.status());
        let name = response.headers().get("orchestra-nearest").context("no header orchestra-nearest")?;
        Ok(name.to_str()?.to_owned())
    })
    .await
}

async fn start_streamed(
    load: &Load,
    starters: &[Starter],
    router: usize,
    key: &str,
) -> anyhow::Result<String> {
    let request =
        StartSessionRequest { workflow: WORKFLOW.into(), idempotency_key: key.into(), ..Default::default() };
    until(&format!("`StartSessions` to start {key}"), async || {
        Ok(timeout(CALL_TIMEOUT, starters[load.choose(router)].start(request.clone())).await??.id)
    })
    .await
}

/// Starts a `local` session without a key, in one attempt. Returns the name of its region, and the time it took.
async fn start_without_key(load: &Load, router: usize) -> anyhow::Result<(&'static str, Duration)> {
    let body = json!({"workflow": {"name": "near", "steps": [{"id": "one", "value": "1"}]}});
    let began = Instant::now();
    let response = load.request(router, Method::POST, "/v1/sessions").json(&body).send().await;
    let started: Value = response.context("start without a key")?.json().await?;
    let id = started["id"].as_str().with_context(|| format!("start without a key: {started}"))?;
    Ok((region_name(id)?, began.elapsed()))
}

/// Checks that a start without a key stays in the region of its router, which must be healthy.
pub(super) async fn check_own_region(load: &Load, router: usize) -> anyhow::Result<()> {
    let (own, (region, _)) = (NAMES[router], start_without_key(load, router).await?);
    anyhow::ensure!(region == own, "the router of {own} has sent a start without a key to {region}");
    Ok(())
}

/// Checks that a start without a key does not wait at a router that knows its own region to be down.
pub(super) async fn check_no_wait(load: &Load, router: usize) -> anyhow::Result<()> {
    let (own, (_, took)) = (NAMES[router], start_without_key(load, router).await?);
    anyhow::ensure!(
        took <= START_MAX,
        "a start without a key took {took:.1?} while {own} was known to be down"
    );
    Ok(())
}
