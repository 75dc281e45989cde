//! The clients of a cluster under test.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::Context as _;
use ids::Timestamp;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};
use testkit::{
    Cluster,
    history::{Action, History, Outcome},
    wait_until,
};
use tokio::{task::JoinHandle, time::Instant};

use super::{Fault, memory, starts::Streams, workflows};
use crate::{report::Injected, scenario::Scenario};

/// Number of registers. A read returns the whole register; many registers keep each one short.
const REGISTERS: usize = 48;
/// Timeout for a scrub of all nodes.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a call. The result of a timed-out call is unknown.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(8);
/// A client that retries with the same idempotency key on all nodes must succeed within this time, whatever
/// happens to a single node.
pub(super) const DEADLINE: Duration = Duration::from_secs(15);

/// Maximum difference between a shard's clock and this machine's. A shard's clock slews towards the agreed time by
/// at most a tenth of real time, and the agreed time may be off by half a second.
const TIME_TOLERANCE_MS: u64 = 5_000;

/// The cluster that clients use.
pub(super) struct Target {
    pub(super) urls: Vec<String>,
    /// gRPC URLs of the same nodes, for workers and streamed starts; empty if the load must do without them.
    pub(super) grpc: Vec<String>,
    pub(super) token: Option<String>,
    /// CA certificates to trust in addition to the system's, as PEM.
    pub(super) ca: Option<Vec<u8>>,
    /// Whether the nodes share answers in Redis.
    pub(super) with_redis: bool,
    /// Whether sessions must survive the loss of a region.
    pub(super) is_geo: bool,
    /// A client that retries must succeed within this time.
    pub(super) deadline: Duration,
}

impl Target {
    pub(super) fn of(cluster: &Cluster) -> Self {
        let grpc = cluster.members().into_iter().map(|number| cluster.grpc_url(number)).collect();
        let (token, ca) = (cluster.token().map(str::to_owned), cluster.ca().map(<[u8]>::to_vec));
        Self { urls: cluster.urls(), grpc, token, ca, with_redis: false, is_geo: false, deadline: DEADLINE }
    }
}

/// State shared by all clients.
pub(super) struct Load {
    pub(super) history: History,
    pub(super) registers: Vec<String>,
    pub(super) seed: u64,
    /// Part of every key, so that runs against the same cluster do not collide.
    pub(super) unique: u64,
    pub(super) token: Option<String>,
    pub(super) ca: Option<Vec<u8>>,
    pub(super) http: reqwest::Client,
    pub(super) streams: Streams,
    urls: RwLock<Vec<String>>,
    /// Calls in flight, by URL of the node.
    calls: Mutex<BTreeMap<String, usize>>,
    /// gRPC URLs for workers.
    pub(super) grpc: RwLock<Vec<String>>,
    /// Number of workers that were aborted, usually in the middle of a task.
    pub(super) workers_aborted: AtomicU64,
    stopping: AtomicBool,
    next_value: AtomicU64,
    /// The acknowledged session of each key.
    acknowledged: Mutex<BTreeMap<String, String>>,
    violations: Mutex<Vec<String>>,
    injected: Mutex<Vec<Injected>>,
    began: Timestamp,
    pub(super) deadline: Duration,
    pub(super) with_redis: bool,
}

/// The wall clock of this machine, the reference for the nodes' clocks.
pub(super) fn wall() -> Timestamp {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Realtime);
    Timestamp(u64::try_from(now.tv_sec).unwrap_or_default() * 1_000_000 + now.tv_nsec.unsigned_abs() / 1_000)
}

impl Load {
    pub(super) async fn start(target: Target, seed: u64) -> anyhow::Result<Self> {
        // One connection per call, so that a connection that breaks with its node does not affect the next call.
        let http = testkit::client(target.token.as_deref(), target.ca.as_deref())?;
        let http = http.timeout(CALL_TIMEOUT).pool_max_idle_per_host(0).build()?;
        let workflows = workflows::sources(&target);
        let mut load = Self {
            history: History::default(),
            registers: Vec::new(),
            seed,
            unique: rand::random(),
            token: target.token,
            ca: target.ca,
            http,
            streams: Streams::default(),
            urls: RwLock::new(target.urls.clone()),
            calls: Mutex::default(),
            grpc: RwLock::new(target.grpc.clone()),
            workers_aborted: AtomicU64::new(0),
            stopping: AtomicBool::new(false),
            next_value: AtomicU64::new(1),
            acknowledged: Mutex::default(),
            violations: Mutex::default(),
            injected: Mutex::default(),
            began: wall(),
            deadline: target.deadline,
            with_redis: target.with_redis,
        };
        for (url, grpc_url) in target.urls.into_iter().zip(target.grpc) {
            load.add_stream(url, grpc_url);
        }
        for workflow in workflows {
            load.set_up("/v1/workflows", |request| {
                request.header("content-type", "application/yaml").body(workflow.clone())
            })
            .await?;
        }
        for register in 0..REGISTERS {
            let key = format!("register-{register}-{}", load.unique);
            let body = json!({"workflow": "chaos-register"});
            let created =
                load.set_up("/v1/sessions", |request| request.json(&body).header("idempotency-key", &key));
            load.registers.push(created.await?["id"].as_str().context("the response has no id")?.to_owned());
        }
        Ok(load)
    }

    /// Sends a setup request to one node after another until one accepts it.
    pub(super) async fn set_up(
        &self,
        path: &str,
        with: impl Fn(reqwest::RequestBuilder) -> reqwest::RequestBuilder,
    ) -> anyhow::Result<Value> {
        let (urls, mut last) = (self.urls(), String::new());
        let accepted = wait_until("a node to accept a setup request", self.deadline, async || {
            for url in &urls {
                match with(self.http.post(format!("{url}{path}"))).send().await {
                    Ok(response) if response.status().is_success() => return response.json().await.ok(),
                    Ok(response) => last = format!("{url}: {}", response.text().await.unwrap_or_default()),
                    Err(error) => last = error.to_string(),
                }
            }
            None
        });
        accepted.await.with_context(|| last)
    }

    pub(super) fn run(self: Arc<Self>, scenario: &Scenario) -> Vec<JoinHandle<()>> {
        let Scenario { register_clients, session_clients, .. } = *scenario;
        let registers =
            (0..register_clients).map(|client| tokio::spawn(Arc::clone(&self).use_registers(client)));
        let registers: Vec<_> = registers.collect();
        let sessions = (0..session_clients)
            .map(|client| tokio::spawn(Arc::clone(&self).start_sessions(register_clients + client)));
        let sizes = memory::SIZES.into_iter().filter(|_| self.with_redis);
        let memories = sizes.map(|size| tokio::spawn(Arc::clone(&self).use_memory(size)));
        let locks = scenario.locks.then(|| tokio::spawn(Arc::clone(&self).use_locks()));
        registers.into_iter().chain(sessions).chain(memories).chain(locks).collect()
    }

    pub(super) fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    pub(super) fn urls(&self) -> Vec<String> {
        self.urls.read().map(|urls| urls.clone()).unwrap_or_default()
    }

    /// Takes a node out of rotation before it leaves, as a load balancer does, and waits for its calls in flight.
    pub(super) async fn drain(&self, cluster: &Cluster, number: usize) {
        self.exclude(cluster, number);
        let url = cluster.url(number);
        let is_idle = || self.calls.lock().is_ok_and(|calls| calls.get(&url).is_none_or(|count| *count == 0));
        // Calls without a response by then have an unknown result.
        let _ = wait_until("pending calls", CALL_TIMEOUT, async || is_idle().then_some(())).await;
    }

    /// Takes a node out of rotation.
    pub(super) fn exclude(&self, cluster: &Cluster, number: usize) {
        for (known, url) in [(&self.urls, cluster.url(number)), (&self.grpc, cluster.grpc_url(number))] {
            if let Ok(mut known) = known.write() {
                known.retain(|other| *other != url);
            }
        }
    }

    /// Puts a node back into rotation.
    pub(super) fn include(&self, cluster: &Cluster, number: usize) {
        self.add_stream(cluster.url(number), cluster.grpc_url(number));
        for (known, url) in [(&self.urls, cluster.url(number)), (&self.grpc, cluster.grpc_url(number))] {
            if let Ok(mut known) = known.write()
                && !known.contains(&url)
            {
                known.push(url);
            }
        }
    }

    /// Records a fault, from `from` until now.
    pub(super) fn record_fault(&self, fault: Fault, from: Duration) {
        if let Ok(mut injected) = self.injected.lock() {
            injected.push(Injected {
                fault: format!("{fault:?}"),
                from_s: from.as_secs_f64(),
                to_s: self.history.now().as_secs_f64(),
            });
        }
    }

    /// The faults injected so far.
    pub(super) fn injected(&self) -> Vec<Injected> {
        self.injected.lock().map(|injected| injected.clone()).unwrap_or_default()
    }

    /// The time range in which events may have happened, by this machine's clock. Returns `None` for an existing
    /// cluster, which may follow another clock.
    pub(super) fn times(&self) -> Option<(String, String)> {
        if self.grpc.read().is_ok_and(|grpc| grpc.is_empty()) {
            return None;
        }
        let to = wall().plus_millis(TIME_TOLERANCE_MS);
        let from = Timestamp(self.began.0.saturating_sub(TIME_TOLERANCE_MS * 1000));
        Some((from.to_string(), to.to_string()))
    }

    pub(super) fn record_session(&self, key: String, id: String) {
        if let Ok(mut acknowledged) = self.acknowledged.lock() {
            acknowledged.insert(key, id);
        }
    }

    pub(super) fn acknowledged(&self) -> BTreeMap<String, String> {
        self.acknowledged.lock().map(|map| map.clone()).unwrap_or_default()
    }

    pub(super) fn violations(&self) -> Vec<String> {
        self.violations.lock().map(|list| list.clone()).unwrap_or_default()
    }

    pub(super) fn record_violation(&self, violation: String) {
        if let Ok(mut violations) = self.violations.lock() {
            violations.push(violation);
        }
    }

    /// Chooses a node for a call, and counts the call as in flight.
    pub(super) fn choose(&self, random: &mut StdRng) -> Chosen<'_> {
        // Hold the read lock while counting: `drain` either removes the node first, or sees the call.
        let urls = self.urls.read().unwrap_or_else(PoisonError::into_inner);
        let url = urls[random.random_range(0..urls.len())].clone();
        if let Ok(mut calls) = self.calls.lock() {
            *calls.entry(url.clone()).or_default() += 1;
        }
        Chosen { load: self, url }
    }

    async fn use_registers(self: Arc<Self>, client: u64) {
        let mut random = StdRng::seed_from_u64(self.seed ^ client);
        while !self.stopping.load(Ordering::SeqCst) {
            let register = self.registers[random.random_range(0..self.registers.len())].clone();
            let Chosen { url, .. } = &self.choose(&mut random);
            let called = self.history.now();
            let (action, outcome) = if random.random_bool(0.6) {
                let value = self.next_value.fetch_add(1, Ordering::Relaxed);
                (Action::Append(value), self.append(url, &register, value).await)
            } else {
                (Action::Read, self.read(url, &register, Duration::ZERO).await)
            };
            self.history.record(client, &register, action, called, outcome);
            tokio::time::sleep(Duration::from_millis(random.random_range(0..20))).await;
        }
    }

    async fn append(&self, url: &str, register: &str, value: u64) -> Outcome {
        let request = self.http.post(format!("{url}/v1/sessions/{register}/signal"));
        match request.json(&json!({"name": "append", "payload": value})).send().await {
            Ok(response) => match outcome_of(response.status()) {
                None => Outcome::Ok(Vec::new()),
                Some(outcome) => {
                    outcome(format!("{} {}", response.status(), response.text().await.unwrap_or_default()))
                }
            },
            Err(error) => outcome_of_error(&error),
        }
    }

    /// Reads a register page by page. Registers only grow, so the last page completes a consistent read. Each page
    /// is retried for up to `retry_for` while the node is unavailable.
    pub(super) async fn read(&self, url: &str, register: &str, retry_for: Duration) -> Outcome {
        let (mut values, mut next) = (Vec::new(), 0u64);
        loop {
            let path = format!("{url}/v1/sessions/{register}/events?from={next}");
            let page: Value = match send_with_retries(&self.http, &path, retry_for).await {
                Ok(response) if response.status().is_success() => match response.json().await {
                    Ok(page) => page,
                    Err(error) => return Outcome::Unknown(error.to_string()),
                },
                Ok(response) => return Outcome::Unknown(response.status().to_string()),
                Err(error) => return outcome_of_error(&error),
            };
            let events = page["events"].as_array().map_or(&[][..], Vec::as_slice);
            let signals = events.iter().filter(|event| event["type"] == "signal_received");
            values.extend(signals.filter_map(|event| event["data"]["payload"].as_u64()));
            next = page["next"].as_u64().unwrap_or(next);
            // These events are too small to end a page by their size.
            if events.len() < 500 {
                return Outcome::Ok(values);
            }
        }
    }

    pub(super) async fn has_ended(&self, url: &str, id: &str) -> bool {
        let session = self.get(url, &format!("/v1/sessions/{id}?consistency=stale")).await;
        let status = session.map(|session| session["status"].as_str().unwrap_or_default().to_owned());
        status.is_ok_and(|status| ["completed", "failed", "canceled"].contains(&status.as_str()))
    }

    /// Compares all replicas and reads every stored row. Returns the cluster's response.
    pub(super) async fn verify(&self, url: &str, region: Option<&str>) -> anyhow::Result<Value> {
        let request = self.http.post(format!("{url}/v1/cluster/verify")).timeout(VERIFY_TIMEOUT);
        let response = in_region(request, region).json(&json!({"scrub": true})).send().await?;
        Ok(response.error_for_status()?.json().await?)
    }

    /// The regions behind a router, or a single `None` for a node.
    pub(super) async fn regions(&self, url: &str) -> Vec<Option<String>> {
        let list = self.get_with_retries(url, "/v1/regions").await.unwrap_or_default();
        let name = |region: &Value| region["name"].as_str().map(str::to_owned);
        list["regions"].as_array().map_or_else(|| vec![None], |regions| regions.iter().map(name).collect())
    }

    /// Cancels the registers, which would otherwise wait forever.
    pub(super) async fn clean_up(&self) -> anyhow::Result<()> {
        for register in &self.registers {
            let url = self.urls().first().cloned().context("no node in rotation")?;
            let response = self.http.post(format!("{url}/v1/sessions/{register}/cancel")).send().await?;
            response.error_for_status()?;
        }
        Ok(())
    }

    pub(super) async fn get(&self, url: &str, path: &str) -> anyhow::Result<Value> {
        let response = self.http.get(format!("{url}{path}")).send().await?;
        Ok(response.error_for_status()?.json().await?)
    }

    /// Like [`Load::get`], but retries for up to [`DEADLINE`] while the node is unavailable.
    pub(super) async fn get_with_retries(&self, url: &str, path: &str) -> anyhow::Result<Value> {
        let response = send_with_retries(&self.http, &format!("{url}{path}"), DEADLINE).await?;
        Ok(response.error_for_status()?.json().await?)
    }
}

/// Names the region that a router has to ask, if there is one.
pub(super) fn in_region(request: reqwest::RequestBuilder, region: Option<&str>) -> reqwest::RequestBuilder {
    region.into_iter().fold(request, |request, region| request.header("orchestra-region", region))
}

/// Sends a GET request, and repeats it for up to `retry_for` while the response is 503. Returns the last response.
async fn send_with_retries(
    http: &reqwest::Client,
    url: &str,
    retry_for: Duration,
) -> reqwest::Result<reqwest::Response> {
    let until = Instant::now() + retry_for;
    loop {
        let response = http.get(url).send().await?;
        if response.status() != reqwest::StatusCode::SERVICE_UNAVAILABLE || Instant::now() >= until {
            return Ok(response);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The node chosen for a call. Dropping it ends the call's time in flight.
pub(super) struct Chosen<'a> {
    load: &'a Load,
    pub(super) url: String,
}

impl Drop for Chosen<'_> {
    fn drop(&mut self) {
        if let Ok(mut calls) = self.load.calls.lock()
            && let Some(count) = calls.get_mut(&self.url)
        {
            *count -= 1;
        }
    }
}

/// Maps the status of a write to its result; `None` if it succeeded.
pub(super) fn outcome_of(status: reqwest::StatusCode) -> Option<fn(String) -> Outcome> {
    match status.as_u16() {
        200..300 => None,
        // Refused before it was proposed.
        400..500 | 507 => Some(Outcome::Failed),
        _ => Some(Outcome::Unknown),
    }
}

pub(super) fn outcome_of_error(error: &reqwest::Error) -> Outcome {
    if error.is_connect() { Outcome::Failed(error.to_string()) } else { Outcome::Unknown(error.to_string()) }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
        net::TcpListener,
    };

    use super::*;

    /// The status that `send_with_retries` returns from a server that responds with `statuses`, and then with 200.
    async fn final_status(statuses: &'static [u16], retry_for: Duration) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(async move {
            for status in statuses.iter().chain(&[200]) {
                let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
                while !lines.next_line().await.unwrap().unwrap().is_empty() {}
                let response = format!("HTTP/1.1 {status} \r\nconnection: close\r\n\r\n");
                lines.get_mut().write_all(response.as_bytes()).await.unwrap();
            }
        });
        let http = testkit::client(None, None).unwrap().build().unwrap();
        send_with_retries(&http, &url, retry_for).await.unwrap().status().as_u16()
    }

    #[tokio::test]
    async fn only_unavailable_nodes_are_retried_and_only_until_the_deadline() {
        assert_eq!(final_status(&[503, 503], DEADLINE).await, 200);
        assert_eq!(final_status(&[503], Duration::ZERO).await, 503);
        assert_eq!(final_status(&[503, 500], DEADLINE).await, 500);
        assert_eq!(final_status(&[404], DEADLINE).await, 404);
    }
}
