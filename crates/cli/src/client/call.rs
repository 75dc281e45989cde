//! Typed requests to the endpoints of the API.

use std::{marker::PhantomData, time::Duration};

use anyhow::{Context as _, anyhow};
use api::{Endpoint, operations::Route};
use bytes::Bytes;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use reqwest::{
    Method, RequestBuilder, Response, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{Client, Problem, RECONNECT_DELAY, RECONNECT_TIMEOUT, checked};
use crate::output::warn;

/// How long to keep retrying before the user learns why.
const SILENCE: Duration = Duration::from_secs(2);
/// Characters that would end a segment of a path, or change its meaning.
const SEGMENT: &AsciiSet = &CONTROLS.add(b' ').add(b'/').add(b'\\').add(b'?').add(b'#').add(b'%');

/// A request to an endpoint, which can be sent several times.
#[must_use]
pub(crate) struct Call<'a, Query, Body, Output> {
    client: &'a Client,
    route: Route,
    parameters: Vec<String>,
    query: String,
    headers: Vec<(&'static str, String)>,
    body: Option<(&'static str, Bytes)>,
    timeout: Option<Duration>,
    types: PhantomData<fn(Query, Body) -> Output>,
}

/// A successful response.
#[derive(Debug)]
pub(crate) struct Reply<T> {
    pub(crate) body: T,
    /// The response as it came, for `--output json`. It may have fields of a later release.
    pub(crate) json: Value,
}

impl<T: DeserializeOwned> Reply<T> {
    pub(crate) fn from_json(json: Value) -> anyhow::Result<Self> {
        Ok(Self { body: T::deserialize(&json).context("cannot read the response")?, json })
    }

    /// Takes the items of a list out of the response as it came.
    pub(crate) fn take_json_list(&mut self, field: &str) -> Vec<Value> {
        self.json[field].as_array_mut().map(std::mem::take).unwrap_or_default()
    }

    async fn read(response: Response) -> anyhow::Result<Self> {
        if response.status() == StatusCode::NO_CONTENT {
            return Self::from_json(Value::Null);
        }
        let text = response.bytes().await.context("cannot read the response")?;
        Self::from_json(super::parse_response(&text).context("cannot read the response")?)
    }
}

impl Client {
    /// Begins a request.
    pub(crate) fn call<Query, Body, Output>(
        &self,
        endpoint: &Endpoint<Query, Body, Output>,
    ) -> Call<'_, Query, Body, Output> {
        Call {
            client: self,
            route: endpoint.route(),
            parameters: Vec::new(),
            query: String::new(),
            headers: Vec::new(),
            body: None,
            timeout: None,
            types: PhantomData,
        }
    }
}

impl<Query: Serialize, Body: Serialize, Output> Call<'_, Query, Body, Output> {
    /// Sets the next parameter of the path.
    pub(crate) fn path(mut self, value: impl ToString) -> Self {
        self.parameters.push(utf8_percent_encode(&value.to_string(), SEGMENT).to_string());
        self
    }

    pub(crate) fn query(mut self, query: &Query) -> Self {
        self.query = serde_urlencoded::to_string(query).expect("a query has only plain fields");
        self
    }

    pub(crate) fn header(mut self, name: &'static str, value: impl ToString) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }

    pub(crate) fn idempotency_key(self, key: &str) -> Self {
        self.header("idempotency-key", key)
    }

    fn has_nearest_key(&self) -> bool {
        self.headers.iter().any(|(_, value)| api::headers::region_in_key(value.as_bytes()).is_some())
    }

    pub(crate) fn body(self, body: &Body) -> Self {
        self.bytes("application/json", serde_json::to_vec(body).expect("a body is JSON"))
    }

    /// Sets a body that is encoded already.
    pub(crate) fn bytes(mut self, content_type: &'static str, body: impl Into<Bytes>) -> Self {
        self.body = Some((content_type, body.into()));
        self
    }

    /// Limits how long each attempt may take.
    pub(crate) fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Builds the request for the node in use.
    pub(crate) fn request(&self) -> anyhow::Result<RequestBuilder> {
        let mut parameters = self.parameters.iter();
        let segments = self.route.path.split('/').map(|segment| match segment.starts_with('{') {
            true => parameters.next().expect("each parameter of the path is set").as_str(),
            false => segment,
        });
        let mut target = segments.collect::<Vec<_>>().join("/");
        if !self.query.is_empty() {
            target.extend(["?", &self.query]);
        }
        let mut request = self.client.request(self.route.method.clone(), &target)?;
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        if let Some((content_type, body)) = &self.body {
            request = request.header(CONTENT_TYPE, *content_type).body(body.clone());
        } else if self.route.method == Method::POST {
            // Some proxies refuse a POST that states no length.
            request = request.header(CONTENT_LENGTH, 0);
        }
        if let Some(timeout) = self.timeout {
            request = request.timeout(timeout);
        }
        Ok(request)
    }

    /// Sends the request, and returns a successful response before its body has arrived.
    pub(crate) async fn response(&self) -> anyhow::Result<Response> {
        checked(self.client.execute(self.request()?).await?).await
    }

    /// Sends the request, and reads the response as text.
    pub(crate) async fn text(&self) -> anyhow::Result<String> {
        self.response().await?.text().await.context("cannot read the response")
    }
}

impl<Query: Serialize, Body: Serialize, Output: DeserializeOwned> Call<'_, Query, Body, Output> {
    /// Sends the request once.
    pub(crate) async fn send(&self) -> anyhow::Result<Reply<Output>> {
        Reply::read(self.response().await?).await
    }

    /// Sends a request again for as long as an overloaded node refuses it, which has no effect.
    pub(crate) async fn send_when_admitted(&self) -> anyhow::Result<Reply<Output>> {
        let mut has_warned = false;
        loop {
            let error = match self.send().await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            let Some(pause) = overload_pause(&error) else { return Err(error) };
            if !std::mem::replace(&mut has_warned, true) {
                warn(&format!("waiting: {error}"));
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Sends a request, and retries it while the node is unavailable or overloaded. Only for idempotent requests.
    pub(crate) async fn send_with_retries(&self) -> anyhow::Result<Reply<Output>> {
        let began = tokio::time::Instant::now();
        let mut has_warned = false;
        loop {
            let error = match self.client.execute(self.request()?).await {
                Ok(response) => {
                    // The region in the key takes no requests, and may have the session already.
                    let is_moved = response.status() == StatusCode::MISDIRECTED_REQUEST
                        && self.has_nearest_key()
                        && !response.headers().contains_key(api::headers::LIVES_IN);
                    let is_unavailable = response.status() == StatusCode::SERVICE_UNAVAILABLE || is_moved;
                    match checked(response).await {
                        Ok(response) => return Reply::read(response).await,
                        // No longer a `Problem`, for which callers may wait longer.
                        Err(problem) if is_unavailable => anyhow!("{problem}"),
                        Err(problem) if overload_pause(&problem).is_some() => problem,
                        Err(problem) => return Err(problem),
                    }
                }
                Err(error) => error,
            };
            if began.elapsed() >= RECONNECT_TIMEOUT {
                return Err(error);
            }
            if began.elapsed() >= SILENCE && !std::mem::replace(&mut has_warned, true) {
                warn(&format!("{error:#}; still trying"));
            }
            tokio::time::sleep(overload_pause(&error).unwrap_or(RECONNECT_DELAY)).await;
        }
    }

    /// Like [`Self::send_with_retries`], but also waits for as long as limits ask for.
    pub(crate) async fn send_when_allowed(&self) -> anyhow::Result<Reply<Output>> {
        let mut has_warned = false;
        loop {
            let error = match self.send_with_retries().await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let Some(pause) = error.downcast_ref().and_then(|problem: &Problem| problem.retry_after) else {
                return Err(error);
            };
            if !std::mem::replace(&mut has_warned, true) {
                warn(&format!("waiting: {error}"));
            }
            tokio::time::sleep(pause).await;
        }
    }
}

/// How long to leave a node alone, if it has refused a request because it is overloaded.
fn overload_pause(error: &anyhow::Error) -> Option<Duration> {
    let problem: &Problem = error.downcast_ref()?;
    problem.retry_after.filter(|_| problem.code == api::error::OVERLOADED.name)
}
