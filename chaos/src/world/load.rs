//! What all clients share: their way to the routers, and counts of what they have done.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    net::SocketAddr,
    time::Duration,
};

use anyhow::Context as _;
use reqwest::{Client, Method, RequestBuilder};
use serde_json::Value;
use testkit::{
    free_address,
    history::{Action, History, Outcome},
};

use super::wait::until;
use crate::launcher::NAMES;

/// Timeout of one attempt of a call.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(8);

/// The state of the clients. Routers are numbered like their regions.
pub(super) struct Load {
    pub(super) http: Client,
    pub(super) routers: [SocketAddr; 3],
    /// The acknowledged starts, each with the time of all its attempts.
    pub(super) history: History,
    /// The router that is down. Clients avoid it, as a load balancer would.
    pub(super) lost_router: Cell<Option<usize>>,
    /// Grows when a loss begins and when its takeovers are done, so it is odd in between.
    pub(super) loss_phase: Cell<u32>,
    pub(super) has_stopped: Cell<bool>,
    counts: RefCell<BTreeMap<&'static str, u64>>,
}

impl Load {
    pub(super) fn new() -> anyhow::Result<Self> {
        Ok(Self {
            http: testkit::client(None, None)?.build()?,
            routers: [free_address()?, free_address()?, free_address()?],
            history: History::default(),
            lost_router: Cell::new(None),
            loss_phase: Cell::new(0),
            has_stopped: Cell::new(false),
            counts: RefCell::default(),
        })
    }

    /// The routers that are up.
    pub(super) fn live_routers(&self) -> Vec<usize> {
        (0..NAMES.len()).filter(|router| self.lost_router.get() != Some(*router)).collect()
    }

    /// The router that a client of `router` uses now: that one, or the next. Numbers wrap around.
    pub(super) fn choose(&self, router: usize) -> usize {
        let is_lost = self.lost_router.get() == Some(router % NAMES.len());
        (router + usize::from(is_lost)) % NAMES.len()
    }

    pub(super) fn url(&self, router: usize) -> String {
        format!("http://{}", self.routers[self.choose(router)])
    }

    /// A single attempt of a call.
    pub(super) fn request(&self, router: usize, method: Method, path: &str) -> RequestBuilder {
        self.http.request(method, format!("{}{path}", self.url(router))).timeout(CALL_TIMEOUT)
    }

    /// Repeats a call while routers or regions are unavailable. Any other refusal is an error.
    pub(super) async fn call(
        &self,
        router: usize,
        method: Method,
        path: &str,
        complete: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> anyhow::Result<Value> {
        let what = format!("an answer to {method} {path}");
        let answered = until(&what, async || {
            let response = complete(self.request(router, method.clone(), path)).send().await?;
            let (status, text) = (response.status(), response.text().await?);
            let is_temporary = status.is_server_error() || [421, 429].contains(&status.as_u16());
            anyhow::ensure!(!is_temporary, "{status} {text}");
            Ok((status, text))
        });
        let (status, text) = answered.await?;
        anyhow::ensure!(status.is_success(), "{method} {path}: {status} {text}");
        serde_json::from_str(&text).with_context(|| format!("{method} {path}: {text}"))
    }

    pub(super) async fn get(&self, router: usize, path: &str) -> anyhow::Result<Value> {
        self.call(router, Method::GET, path, |request| request).await
    }

    pub(super) async fn post(&self, router: usize, path: &str, body: &Value) -> anyhow::Result<Value> {
        self.call(router, Method::POST, path, |request| request.json(body)).await
    }

    pub(super) async fn put(&self, router: usize, path: &str, body: &Value) -> anyhow::Result<Value> {
        self.call(router, Method::PUT, path, |request| request.json(body)).await
    }

    /// Starts a session under a key, in the given region or in the one that the router chooses. Returns its id.
    pub(super) async fn start(
        &self,
        router: usize,
        region: Option<usize>,
        key: &str,
        body: &Value,
    ) -> anyhow::Result<String> {
        let called = self.history.now();
        let started = self.call(router, Method::POST, "/v1/sessions", |request| {
            let request = request.header("idempotency-key", key).json(body);
            match region {
                Some(region) => request.header("orchestra-region", NAMES[region]),
                None => request,
            }
        });
        let started = started.await.with_context(|| format!("start {key}"))?;
        let action = Action::Start(key.to_owned());
        self.history.record(self.choose(router) as u64, key, action, called, Outcome::Ok(Vec::new()));
        started["id"].as_str().map(str::to_owned).context("the response has no id")
    }

    /// Waits until a session has completed, and returns it.
    pub(super) async fn until_completed(&self, router: usize, id: &str) -> anyhow::Result<Value> {
        let (path, what) = (format!("/v1/sessions/{id}"), format!("the end of {id}"));
        let ended = until(&what, async || {
            let session = self.get(router, &path).await?;
            anyhow::ensure!(!session["ended_at"].is_null(), "its steps are {}", session["steps"]);
            Ok(session)
        });
        let session = ended.await?;
        anyhow::ensure!(session["status"] == "completed", "{id} has not completed: {session}");
        Ok(session)
    }

    /// Counts a success of the given kind.
    pub(super) fn record(&self, kind: &'static str) {
        *self.counts.borrow_mut().entry(kind).or_default() += 1;
    }

    pub(super) fn count(&self, kind: &str) -> u64 {
        self.counts.borrow().get(kind).copied().unwrap_or_default()
    }

    /// All counts, in one line.
    pub(super) fn summary(&self) -> String {
        let counts = self.counts.borrow();
        counts.iter().map(|(kind, count)| format!("{kind} {count}")).collect::<Vec<_>>().join(", ")
    }
}
