//! HTTP calls of the scenarios: one call per operation, without hidden retries, except
//! that a start waits while a busy node refuses it.

use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::{Value, json};
use testkit::SendAdmitted as _;

/// Timeout of a call. The result of a timed-out call is unknown.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A client of one node.
#[derive(Debug, Clone)]
pub struct Api {
    http: reqwest::Client,
    url: String,
}

impl Api {
    /// Creates a client of the node at `url`.
    ///
    /// # Errors
    ///
    /// The HTTP client cannot be created.
    pub fn new(url: &str) -> anyhow::Result<Self> {
        Self::with_token(url, None)
    }

    /// Creates a client that sends a token.
    ///
    /// # Errors
    ///
    /// The token is not a valid header value.
    pub fn with_token(url: &str, token: Option<&str>) -> anyhow::Result<Self> {
        let http = testkit::client(token, None)?.timeout(CALL_TIMEOUT).build()?;
        Ok(Self { http, url: url.to_owned() })
    }

    /// Creates a client whose calls may take longer than usual.
    ///
    /// # Errors
    ///
    /// The HTTP client cannot be created.
    pub fn with_timeout(url: &str, timeout: Duration) -> anyhow::Result<Self> {
        Ok(Self { http: testkit::client(None, None)?.timeout(timeout).build()?, url: url.to_owned() })
    }

    /// The URL of a path.
    #[must_use]
    pub fn url(&self, path: &str) -> String {
        format!("{}{path}", self.url)
    }

    /// Applies a workflow.
    ///
    /// # Errors
    ///
    /// The node rejects the request or does not respond.
    pub async fn apply(&self, source: &str) -> anyhow::Result<()> {
        let request = self.http.post(format!("{}/v1/workflows", self.url)).body(source.to_owned());
        let response = request.header("content-type", "application/yaml").send().await?;
        if !response.status().is_success() {
            bail!("apply: {}", response.text().await?);
        }
        Ok(())
    }

    /// Starts a session under an idempotency key and returns its id.
    ///
    /// # Errors
    ///
    /// The node rejects the request, or the result is unknown: retry with the same key.
    pub async fn start(&self, workflow: &str, key: &str, input: &Value) -> anyhow::Result<String> {
        let request = self.http.post(format!("{}/v1/sessions", self.url)).header("idempotency-key", key);
        let response = request.json(&json!({"workflow": workflow, "input": input})).send_admitted().await?;
        if !response.status().is_success() {
            bail!("start: {} {}", response.status(), response.text().await?);
        }
        let body: Value = response.json().await?;
        body["id"].as_str().map(str::to_owned).context("the response has no id")
    }

    /// Sends a GET request.
    ///
    /// # Errors
    ///
    /// The node rejects the request or does not respond.
    pub async fn get(&self, path: &str) -> anyhow::Result<Value> {
        let response = self.http.get(format!("{}{path}", self.url)).send().await?;
        if !response.status().is_success() {
            bail!("{path}: {} {}", response.status(), response.text().await?);
        }
        Ok(response.json().await?)
    }

    /// Sends a GET request. Returns `None` for what does not exist.
    ///
    /// # Errors
    ///
    /// The node rejects the request or does not respond.
    pub async fn find(&self, path: &str) -> anyhow::Result<Option<Value>> {
        let response = self.http.get(format!("{}{path}", self.url)).send().await?;
        if response.status() == reqwest::StatusCode::NOT_FOUND {
            return Ok(None);
        }
        Ok(Some(response.error_for_status()?.json().await?))
    }

    /// Posts JSON.
    ///
    /// # Errors
    ///
    /// The node rejects the request or does not respond.
    pub async fn post(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        let response = self.http.post(format!("{}{path}", self.url)).json(body).send().await?;
        if !response.status().is_success() {
            bail!("{path}: {} {}", response.status(), response.text().await?);
        }
        Ok(response.json().await?)
    }

    /// Sends a DELETE request.
    ///
    /// # Errors
    ///
    /// The node rejects the request or does not respond.
    pub async fn delete(&self, path: &str) -> anyhow::Result<()> {
        let response = self.http.delete(format!("{}{path}", self.url)).send().await?;
        if !response.status().is_success() {
            bail!("{path}: {} {}", response.status(), response.text().await?);
        }
        Ok(())
    }

    /// Reads all events of a session.
    ///
    /// # Errors
    ///
    /// The node rejects the request or does not respond.
    pub async fn events(&self, id: &str) -> anyhow::Result<Vec<Value>> {
        let (mut events, mut next) = (Vec::new(), 0);
        loop {
            let page = self.get(&format!("/v1/sessions/{id}/events?from={next}")).await?;
            let found = page["events"].as_array().cloned().unwrap_or_default();
            if found.is_empty() {
                return Ok(events);
            }
            next = page["next"].as_u64().context("the response has no `next`")?;
            events.extend(found);
        }
    }
}
