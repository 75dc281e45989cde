//! Routes of workers outside the cluster, and of the queues that they serve.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use axum::extract::{Path, State};
use machine::{QueueLimit, limits::NAME_BYTES_MAX};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Body, Json, Tenant, parse};
use crate::{app::App, error::ApiError, sessions::whole_number};

/// Periods of rate limits: a second to a day.
const PERIOD_MS: RangeInclusive<u32> = 1_000..=86_400_000;
/// Highest rate limit. Nodes remember when each of these tasks was handed out.
const RATE_MAX: u32 = 1_000_000;

/// The tenant's entries under `what` from every node that responds, each with the node's id.
async fn collect(app: &App, tenant: &str, what: &str) -> Vec<(u64, Value)> {
    let mut found = Vec::new();
    for (node, mut list) in app.sessions.workers().list().await {
        let of_node = list[what].take();
        let entries = of_node.as_array().cloned().unwrap_or_default().into_iter();
        let of_tenant = entries.filter(|of| of["tenant"] == tenant).map(|mut of| {
            if let Some(of) = of.as_object_mut() {
                of.remove("tenant");
            }
            (node.0, of)
        });
        found.extend(of_tenant);
    }
    found
}

/// The connected workers.
pub(super) async fn workers(State(app): State<Arc<App>>, Tenant(tenant): Tenant) -> Json<Value> {
    let found = collect(&app, &tenant, "workers").await.into_iter();
    let workers: Vec<Value> = found
        .map(|(node, mut of)| {
            of["node"] = node.into();
            of
        })
        .collect();
    Json(json!({"workers": workers}))
}

/// Every queue with workers, tasks or a limit, with the number of waiting and running tasks, workers and slots.
pub(super) async fn queues(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
) -> Result<Json<Value>, ApiError> {
    #[derive(Default)]
    struct Queue {
        waiting: u64,
        running: u64,
        workers: u64,
        slots: u64,
        limit: Option<QueueLimit>,
        stranded: Vec<Value>,
    }
    let mut queues: BTreeMap<String, Queue> = BTreeMap::new();
    for (_, of) in collect(&app, &tenant, "queues").await {
        let queue = queues.entry(of["queue"].as_str().unwrap_or_default().to_owned()).or_default();
        queue.waiting += of["waiting"].as_u64().unwrap_or(0);
        queue.stranded.extend(of["stranded"].as_array().into_iter().flatten().cloned());
        queue.running += of["running"].as_u64().unwrap_or(0);
    }
    for (_, of) in collect(&app, &tenant, "workers").await {
        for name in of["queues"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            let queue = queues.entry(name.to_owned()).or_default();
            queue.workers += 1;
            queue.slots += of["capacity"].as_u64().unwrap_or(0);
        }
    }
    for (name, limit) in app.sessions.queue_limits(&tenant)? {
        queues.entry(name).or_default().limit = Some(limit);
    }
    let shown = |(name, of): (String, Queue)| {
        json!({"queue": name, "waiting": of.waiting, "running": of.running, "workers": of.workers,
            "slots": of.slots, "limit": of.limit.map(|limit| limit.tasks),
            "per_ms": of.limit.map(|limit| limit.per_ms).filter(|ms| *ms > 0), "stranded": of.stranded})
    };
    Ok(Json(json!({"queues": queues.into_iter().map(shown).collect::<Vec<_>>()})))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QueueBody {
    limit: Option<Value>,
    per_ms: Option<Value>,
}

/// Sets or removes the limit of a queue.
pub(super) async fn set_queue(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(queue): Path<String>,
    body: Body,
) -> Result<Json<Value>, ApiError> {
    let QueueBody { limit, per_ms } = parse(body)?;
    if queue.len() > NAME_BYTES_MAX {
        return Err(ApiError::invalid(format!(
            "name: expected at most {NAME_BYTES_MAX} bytes, found {}",
            queue.len()
        )));
    }
    let limit = match (limit, per_ms) {
        (None, None) => None,
        (None, Some(_)) => return Err(ApiError::invalid("per_ms: it needs a limit")),
        (Some(limit), None) => Some(QueueLimit { tasks: number("limit", &limit, 0..=u32::MAX)?, per_ms: 0 }),
        (Some(limit), Some(per_ms)) => Some(QueueLimit {
            tasks: number("limit", &limit, 0..=RATE_MAX)?,
            per_ms: number("per_ms", &per_ms, PERIOD_MS)?,
        }),
    };
    app.sessions.limit_queue(tenant, queue, limit).await?;
    Ok(Json(json!({})))
}

fn number(field: &str, value: &Value, range: RangeInclusive<u32>) -> Result<u32, ApiError> {
    let number = whole_number(value).and_then(|number| u32::try_from(number).ok());
    let invalid =
        || ApiError::invalid(format!("{field}: expected {} to {}, or null", range.start(), range.end()));
    number.filter(|number| range.contains(number)).ok_or_else(invalid)
}
