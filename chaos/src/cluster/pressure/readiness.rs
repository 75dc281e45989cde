//! Asks a node again and again whether it is ready, and compares that with whether it can write.

use std::{sync::Arc, time::Duration};

use reqwest::{Client, StatusCode};
use serde_json::{Value, json};
use testkit::StartAnswer;

use crate::cluster::load::{CALL_TIMEOUT, Load};

/// The workflow of one step, which the faults apply.
pub(super) const PROBE: &str = "pressure-probe";
const INTERVAL: Duration = Duration::from_millis(200);
/// Writes may resume between two questions, so only this many contradictions in a row are a violation.
const CONTRADICTIONS_MAX: u32 = 5;

/// Runs until the load stops.
pub(super) async fn watch(load: Arc<Load>, url: String) {
    // Unlike that of the load, this client keeps its connection, so it reaches a node that has no free file.
    let http = match Client::builder().timeout(CALL_TIMEOUT).build() {
        Ok(http) => http,
        Err(error) => return load.record_violation(format!("cannot watch {url}: {error}")),
    };
    let (is_alone, mut contradictions) = (load.urls().len() == 1, 0);
    while !load.has_stopped() {
        let is_wrong = is_ready_without_writes(&http, &url, is_alone).await.unwrap_or(false);
        contradictions = if is_wrong { contradictions + 1 } else { 0 };
        if contradictions == CONTRADICTIONS_MAX {
            let now = load.history.now();
            load.record_violation(format!("at {now:.1?}, {url} cannot write, but its readiness is 200"));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn is_ready_without_writes(http: &Client, url: &str, is_alone: bool) -> anyhow::Result<bool> {
    let status: Value = http.get(format!("{url}/v1/cluster")).send().await?.json().await?;
    let mut cannot_write = !status["writes_stopped"].is_null();
    // In a cluster, the refusal may be that of another node.
    if is_alone && !cannot_write {
        cannot_write = probe(http, url).await? == StartAnswer::WritesStopped;
    }
    Ok(cannot_write && is_ready(http, url).await?)
}

/// Starts a small session.
pub(super) async fn probe(http: &Client, url: &str) -> anyhow::Result<StartAnswer> {
    StartAnswer::of(http.post(format!("{url}/v1/sessions")).json(&json!({"workflow": PROBE}))).await
}

pub(super) async fn is_ready(http: &Client, url: &str) -> anyhow::Result<bool> {
    let response = http.get(format!("{url}/health/ready")).send().await?;
    let status = response.status();
    response.bytes().await?;
    Ok(status == StatusCode::OK)
}
