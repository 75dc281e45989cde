//! Sessions from a client's point of view: started, signaled and awaited.

use std::{
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
    time::Duration,
};

use anyhow::{Context as _, bail};
use serde_json::{Value, json};
use testkit::SendAdmitted as _;
use tokio::time::Instant;

use super::scenario::{Scenario, Work};

/// Timeout of a session.
const SESSION_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a call waits for a session's end, in milliseconds.
const WAIT_MS: u64 = 20_000;

/// A client of all nodes.
pub(crate) struct Sessions {
    http: reqwest::Client,
    urls: Vec<String>,
    work: Vec<(Work, String)>,
    /// Part of every key, so that loads on the same cluster do not collide.
    unique: u64,
    number: AtomicU64,
    next_url: AtomicUsize,
}

impl Sessions {
    /// Applies the workflows of a scenario.
    pub(crate) async fn begin(urls: &[String], scenario: &Scenario) -> anyhow::Result<Self> {
        let http = reqwest::Client::builder().timeout(SESSION_TIMEOUT).tcp_nodelay(true).build()?;
        let text = |work: &Work| "x".repeat(work.payload_bytes);
        let sessions = Self {
            http,
            urls: urls.to_vec(),
            work: scenario.work.iter().map(|work| (work.clone(), text(work))).collect(),
            unique: rand::random(),
            number: AtomicU64::new(0),
            next_url: AtomicUsize::new(0),
        };
        for work in &scenario.work {
            let request = sessions.http.post(format!("{}/v1/workflows", sessions.urls[0]));
            let request = request.header("content-type", "application/yaml");
            send(request.body(work.source())).await.with_context(|| format!("apply {}", work.workflow()))?;
        }
        Ok(sessions)
    }

    /// Runs a session from start to end.
    pub(crate) async fn run(&self, work: usize) -> anyhow::Result<()> {
        let (work, text) = &self.work[work];
        let url = &self.urls[self.next_url.fetch_add(1, Ordering::Relaxed) % self.urls.len()];
        let key = format!("load-{:x}-{}", self.unique, self.number.fetch_add(1, Ordering::Relaxed));
        let body = json!({"workflow": work.workflow(), "input": {"text": text}});
        let started_at = Instant::now();
        // Repeating the start under the same key finds the session, and waits for its end.
        let start = |wait_ms: u64| {
            let request = self.http.post(format!("{url}/v1/sessions?wait_ms={wait_ms}"));
            send(request.header("idempotency-key", &key).json(&body))
        };
        if work.signals > 0 {
            let started = start(0).await?;
            let id = started["id"].as_str().context("the response has no id")?;
            for signal in 0..work.signals {
                let request = self.http.post(format!("{url}/v1/sessions/{id}/signal"));
                send(request.json(&json!({"name": format!("go-{signal}"), "payload": signal}))).await?;
            }
        }
        loop {
            let ended = start(WAIT_MS).await?;
            match ended["status"].as_str() {
                Some("completed") => return Ok(()),
                Some("running" | "waiting") if started_at.elapsed() < SESSION_TIMEOUT => {}
                status => bail!("unexpected session status {}", status.unwrap_or("(none)")),
            }
        }
    }

    /// The cluster's report on its objectives, over the last five minutes.
    pub(crate) async fn objectives(&self) -> anyhow::Result<Vec<Value>> {
        let report = send(self.http.get(format!("{}/v1/sla?window=5m", self.urls[0]))).await?;
        Ok(report["objectives"].as_array().cloned().unwrap_or_default())
    }
}

async fn send(request: reqwest::RequestBuilder) -> anyhow::Result<Value> {
    let response = request.send_admitted().await?;
    let status = response.status();
    if !status.is_success() {
        bail!("{status}: {}", response.text().await.unwrap_or_default());
    }
    Ok(response.json().await?)
}
