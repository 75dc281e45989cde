//! A client that repeats each call, at one node or router after another, until it has an answer.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use reqwest::{Method, RequestBuilder};
use serde_json::Value;
use tokio::time::Instant;

/// Timeout of one attempt. A large value takes seconds between regions.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout of all attempts. It outlasts every fault.
const DEADLINE: Duration = Duration::from_secs(120);
/// Pause after a failed attempt.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(in crate::cluster) struct Client {
    http: reqwest::Client,
    urls: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    requests: AtomicUsize,
}

impl Client {
    /// `urls` returns the nodes or routers that are in rotation.
    pub(in crate::cluster) fn new(
        urls: impl Fn() -> Vec<String> + Send + Sync + 'static,
        token: Option<&str>,
        ca: Option<&[u8]>,
    ) -> anyhow::Result<Self> {
        let http = testkit::client(token, ca)?.timeout(CALL_TIMEOUT).pool_max_idle_per_host(0).build()?;
        Ok(Self { http, urls: Box::new(urls), requests: AtomicUsize::new(0) })
    }

    /// A request to the next node or router.
    pub(super) fn request(&self, method: Method, path: &str) -> anyhow::Result<RequestBuilder> {
        let (urls, number) = ((self.urls)(), self.requests.fetch_add(1, Ordering::Relaxed));
        let url = urls.get(number % urls.len().max(1)).context("no node is in rotation")?;
        Ok(self.http.request(method, format!("{url}{path}")))
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        complete: impl Fn(RequestBuilder) -> RequestBuilder + Send + Sync,
    ) -> anyhow::Result<Value> {
        let until = Instant::now() + DEADLINE;
        loop {
            let attempt = async {
                let request = complete(self.request(method.clone(), path)?);
                let response = request.send().await?;
                let (status, text) = (response.status(), response.text().await?);
                // A region that has taken over may have yet to get the workflow.
                let is_temporary = status.is_server_error()
                    || [408, 421, 429].contains(&status.as_u16())
                    || (status.as_u16() == 404 && method == Method::POST);
                ensure!(!is_temporary, "{status} {text}");
                anyhow::Ok((status, text))
            };
            match attempt.await {
                Ok((status, text)) => {
                    ensure!(status.is_success(), "{method} {path}: {status} {text}");
                    return Ok(serde_json::from_str(&text)?);
                }
                Err(error) => ensure!(Instant::now() < until, "{method} {path}: {error:#}"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    pub(super) async fn apply(&self, source: String) -> anyhow::Result<()> {
        self.call(Method::POST, "/v1/workflows", |request| request.body(source.clone())).await.map(drop)
    }

    /// Starts a session under a key, and returns its id.
    pub(super) async fn start(&self, key: &str, body: &Value) -> anyhow::Result<String> {
        let complete = |request: RequestBuilder| request.header("idempotency-key", key).json(body);
        let started = self.call(Method::POST, "/v1/sessions", complete).await?;
        started["id"].as_str().map(str::to_owned).context("the response has no id")
    }

    async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.call(Method::GET, path, |request| request).await
    }

    /// All events of a session.
    pub(super) async fn events(&self, id: &str) -> anyhow::Result<Vec<Value>> {
        let mut events = Vec::new();
        loop {
            let page = self.get(&format!("/v1/sessions/{id}/events?from={}", events.len())).await?;
            let found = page["events"].as_array().context("the response has no events")?;
            events.extend_from_slice(found);
            if found.is_empty() {
                return Ok(events);
            }
        }
    }

    /// The ids of the sessions that name this one as their parent.
    pub(super) async fn children(&self, id: &str) -> anyhow::Result<Vec<String>> {
        let (mut children, mut cursor) = (Vec::new(), String::new());
        loop {
            let page = self.get(&format!("/v1/sessions?parent={id}{cursor}")).await?;
            let found = page["sessions"].as_array().context("the response has no sessions")?;
            children.extend(found.iter().filter_map(|child| child["id"].as_str().map(str::to_owned)));
            let Some(next) = page["next_cursor"].as_str() else { return Ok(children) };
            cursor = format!("&cursor={next}");
        }
    }
}
