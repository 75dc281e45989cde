//! Benchmarks of what the dashboard reads: a page among a million sessions, and a session with 10,000 steps.

use std::{path::Path, sync::Arc};

use anyhow::{Context as _, ensure};
use proto::api;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::cluster::{BenchCluster, Call};

const SESSIONS: u64 = 1_000_000;
/// The number of sessions that each rare filter matches. They are the oldest, so a search passes all others.
const RARE: usize = 10;
const STEPS: usize = 10_000;
const PAGE: usize = 50;
const FAILS: &str = "name: fails\nsteps: [{id: a, value: input.missing}]\n";
const MANY: &str =
    "name: many\nsteps: [{id: a, map: {items: input, parallel: 64, steps: [{id: b, value: item}]}}]\n";

/// A node with a million sessions.
pub(crate) struct Million {
    node: Arc<BenchCluster>,
    http: reqwest::Client,
    /// The id of the session with many steps.
    long: String,
}

impl Million {
    pub(crate) async fn start(directory: &Path) -> anyhow::Result<Self> {
        let node = Arc::new(BenchCluster::start(directory, 1).await?);
        for source in [FAILS, MANY] {
            node.apply(source).await?;
        }
        let start = |workflow: &str, input: Value, wait_ms| api::StartSessionRequest {
            workflow: workflow.into(),
            input_json: input.to_string(),
            labels: [("group".into(), workflow.into())].into(),
            wait_ms,
            ..Default::default()
        };
        for _ in 0..RARE {
            node.start_session(0, start("fails", json!({}), 10_000)).await?;
            node.start_session(0, start("timer", json!({}), 0)).await?;
        }
        node.repeat(256, SESSIONS, Call::CompleteWithSdk("value")).await?;
        let long = node.start_session(0, start("many", (0..STEPS).collect(), 25_000)).await?;
        ensure!(long.status == "completed", "the session with many steps is {}", long.status);
        Ok(Self { node, http: reqwest::Client::new(), long: long.id })
    }

    /// Milliseconds for a page of a common workflow, for the slowest of the rare filters, and for the steps and the
    /// profile of the long session.
    pub(crate) async fn times(&self) -> anyhow::Result<[f64; 3]> {
        let common = self.list("workflow=value&status=completed", PAGE).await?;
        let mut rare = 0.0_f64;
        for filter in ["workflow=fails", "label=group=fails", "status=failed", "status=waiting"] {
            rare = rare.max(self.list(filter, RARE).await?);
        }
        let began = Instant::now();
        let steps = self.get(&format!("/v1/sessions/{}/steps", self.long)).await?;
        self.get(&format!("/v1/sessions/{}/profile", self.long)).await?;
        let long = began.elapsed().as_secs_f64() * 1e3;
        ensure!(steps["steps"].as_array().map(Vec::len) == Some(STEPS + 1), "steps are missing");
        Ok([common, rare, long])
    }

    /// Milliseconds until a page is full or the list has ended, however many requests that takes.
    async fn list(&self, filter: &str, expected: usize) -> anyhow::Result<f64> {
        let (began, mut found, mut cursor) = (Instant::now(), 0, String::new());
        while found < PAGE {
            let page = self.get(&format!("/v1/sessions?limit={PAGE}&{filter}{cursor}")).await?;
            found += page["sessions"].as_array().context("no page of sessions")?.len();
            let Some(next) = page["next_cursor"].as_str() else { break };
            cursor = format!("&cursor={next}");
        }
        ensure!(found == expected, "{filter} has found {found} sessions instead of {expected}");
        Ok(began.elapsed().as_secs_f64() * 1e3)
    }

    async fn get(&self, path: &str) -> anyhow::Result<Value> {
        let response = self.http.get(format!("{}{path}", self.node.cluster.url(0))).send().await?;
        Ok(response.error_for_status()?.json().await?)
    }
}
