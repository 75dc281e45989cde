//! A request that can be sent any number of times, to any router, and its answer.

use std::fmt;

use anyhow::{Context as _, ensure};
use reqwest::{Client, Method, RequestBuilder};
use serde_json::Value;

use crate::launcher::NAMES;

#[derive(Debug, Clone)]
pub(super) struct Call {
    method: Method,
    path: String,
    body: Option<Value>,
    key: Option<String>,
    region: Option<usize>,
    token: Option<String>,
}

impl Call {
    fn new(method: Method, path: &str, body: Option<Value>) -> Self {
        Self { method, path: path.to_owned(), body, key: None, region: None, token: None }
    }

    pub(super) fn get(path: &str) -> Self {
        Self::new(Method::GET, path, None)
    }

    pub(super) fn post(path: &str, body: Value) -> Self {
        Self::new(Method::POST, path, Some(body))
    }

    pub(super) fn put(path: &str, body: Value) -> Self {
        Self::new(Method::PUT, path, Some(body))
    }

    pub(super) fn delete(path: &str) -> Self {
        Self::new(Method::DELETE, path, None)
    }

    /// The start of a session under an idempotency key.
    pub(super) fn start(key: &str, body: Value) -> Self {
        Self::post("/v1/sessions", body).key(key)
    }

    /// A start with the key that an SDK makes up in a region.
    pub(super) fn start_near(region: usize, key: &str, body: Value) -> Self {
        Self::start(&format!("nearest/{}/{key}", NAMES[region]), body)
    }

    pub(super) fn session(id: &str) -> Self {
        Self::get(&format!("/v1/sessions/{id}"))
    }

    pub(super) fn key(self, key: &str) -> Self {
        Self { key: Some(key.to_owned()), ..self }
    }

    /// Names the region that the call is for.
    pub(super) fn region(self, region: usize) -> Self {
        Self { region: Some(region), ..self }
    }

    /// Replaces the token of the administrator.
    pub(super) fn token(self, token: &str) -> Self {
        Self { token: Some(token.to_owned()), ..self }
    }

    /// Lets a start wait for the end of its session.
    pub(super) fn waiting(self) -> Self {
        Self { path: format!("{}?wait_ms=4000", self.path), ..self }
    }

    pub(super) fn is_read(&self) -> bool {
        self.method == Method::GET
    }

    pub(super) fn request(&self, http: &Client, url: &str) -> RequestBuilder {
        let mut request = http.request(self.method.clone(), format!("{url}{}", self.path));
        if let Some(body) = &self.body {
            request = request.json(body);
        }
        if let Some(key) = &self.key {
            request = request.header("idempotency-key", key);
        }
        if let Some(region) = self.region {
            request = request.header("orchestra-region", NAMES[region]);
        }
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        request
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, self.path)?;
        self.key.iter().try_for_each(|key| write!(f, " with the key {key}"))?;
        self.region.iter().try_for_each(|region| write!(f, " for {}", NAMES[*region]))
    }
}

/// A response that repeating the call would not change.
#[derive(Debug)]
pub(super) struct Answer {
    /// The call, as text.
    pub(super) to: String,
    pub(super) status: u16,
    pub(super) body: Value,
    /// Whether an earlier attempt has failed. That one may have had its effect, or may still have it.
    pub(super) is_repeated: bool,
}

impl Answer {
    pub(super) fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// The body of a success.
    pub(super) fn ok(self) -> anyhow::Result<Value> {
        ensure!(self.is_success(), "{self}");
        Ok(self.body)
    }

    /// Checks a deletion. A router repeats those by itself, so even a first attempt may find nothing left.
    pub(super) fn deleted(self) -> anyhow::Result<()> {
        if self.status == 404 { Ok(()) } else { self.ok().map(drop) }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is answered with {} {}", self.to, self.status, self.body)
    }
}

/// The string at a JSON pointer.
pub(super) fn text(value: &Value, pointer: &str) -> anyhow::Result<String> {
    let found = value.pointer(pointer).and_then(Value::as_str);
    found.map(str::to_owned).with_context(|| format!("{pointer} is missing in {value}"))
}
