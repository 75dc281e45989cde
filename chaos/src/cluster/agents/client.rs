//! A client that repeats each call, at one node or router after another, until it has an answer.

use std::{
    fmt,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use reqwest::{Method, RequestBuilder, StatusCode};
use serde_json::Value;
use tokio::time::Instant;

/// Timeout of one attempt. A large value takes seconds between regions.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout of all attempts. It outlasts every fault.
const DEADLINE: Duration = Duration::from_secs(120);
/// Pause after a failed attempt.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Nodes and routers take longer than this to give up on an attempt and send it again.
const PROMPT: Duration = Duration::from_millis(800);

/// The last response to a request.
pub(in crate::cluster) struct Answer {
    url: String,
    pub(in crate::cluster) status: StatusCode,
    text: String,
    /// Whether the first attempt got it without delay, so that no copy of the request can still be under way.
    pub(in crate::cluster) is_prompt: bool,
}

impl Answer {
    /// The body of a success.
    pub(in crate::cluster) fn json(&self) -> anyhow::Result<Value> {
        ensure!(self.status.is_success(), "{self}");
        Ok(serde_json::from_str(&self.text)?)
    }

    /// Whether it is an error with this code.
    pub(in crate::cluster) fn has_code(&self, code: &str) -> bool {
        serde_json::from_str::<Value>(&self.text).is_ok_and(|problem| problem["code"] == code)
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} {:.500}", self.url, self.status, self.text)
    }
}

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

    /// Repeats a request while its status says that the service is unavailable, or is one of `temporary`.
    pub(in crate::cluster) async fn send(
        &self,
        method: Method,
        path: &str,
        temporary: &[u16],
        complete: impl Fn(RequestBuilder) -> RequestBuilder + Send + Sync,
    ) -> anyhow::Result<Answer> {
        let (began, mut is_first) = (Instant::now(), true);
        loop {
            let attempt = async {
                let request = complete(self.request(method.clone(), path)?);
                let response = request.send().await?;
                let (url, status) = (response.url().to_string(), response.status());
                let (code, text) = (status.as_u16(), response.text().await?);
                let is_temporary = matches!(code, 408 | 421 | 429 | 501..) || temporary.contains(&code);
                ensure!(!is_temporary, "{status} {text}");
                anyhow::Ok((url, status, text))
            };
            match attempt.await {
                Ok((url, status, text)) => {
                    return Ok(Answer { url, status, text, is_prompt: is_first && began.elapsed() < PROMPT });
                }
                Err(error) => ensure!(began.elapsed() < DEADLINE, "{method} {path}: {error:#}"),
            }
            is_first = false;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        complete: impl Fn(RequestBuilder) -> RequestBuilder + Send + Sync,
    ) -> anyhow::Result<Value> {
        // A region that has taken over may have yet to get the workflow.
        let temporary: &[u16] = if method == Method::POST { &[404, 500] } else { &[500] };
        self.send(method, path, temporary, complete).await?.json()
    }

    pub(in crate::cluster) async fn apply(&self, source: String) -> anyhow::Result<()> {
        let complete =
            |request: RequestBuilder| request.header("content-type", "application/yaml").body(source.clone());
        self.call(Method::POST, "/v1/workflows", complete).await.map(drop)
    }

    /// Posts JSON, under an idempotency key if there is one.
    pub(in crate::cluster) async fn post(
        &self,
        path: &str,
        key: Option<&str>,
        body: &Value,
    ) -> anyhow::Result<Value> {
        let complete = |request: RequestBuilder| match key {
            Some(key) => request.header("idempotency-key", key).json(body),
            None => request.json(body),
        };
        self.call(Method::POST, path, complete).await
    }

    /// Starts a session under a key, and returns its id.
    pub(in crate::cluster) async fn start(&self, key: &str, body: &Value) -> anyhow::Result<String> {
        let started = self.post("/v1/sessions", Some(key), body).await?;
        started["id"].as_str().map(str::to_owned).context("the response has no id")
    }

    pub(in crate::cluster) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.call(Method::GET, path, |request| request).await
    }

    /// All events of a session.
    pub(in crate::cluster) async fn events(&self, id: &str) -> anyhow::Result<Vec<Value>> {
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
