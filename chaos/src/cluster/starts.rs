//! Clients that start sessions. Each attempt is an HTTP call or goes over a gRPC stream, at random, so a retry may
//! reach another node by another protocol.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::Context as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use sdk::{api::StartSessionRequest, starter::Starter};
use serde_json::{Value, json};
use testkit::{
    history::{Action, Outcome},
    wait_until,
};
use tonic::{
    Code,
    transport::{Certificate, ClientTlsConfig, Endpoint},
};

use super::load::{CALL_TIMEOUT, Load, outcome_of, outcome_of_error};

const WORKFLOW: &str = "chaos-work";

/// The id of the acknowledged session, or the outcome of an attempt that got none.
type Attempt = Result<String, Outcome>;

/// A stream of starts to each node, which all clients share.
#[derive(Default)]
pub(super) struct Streams {
    /// By the HTTP URL of the node. A starter outlives the restarts of its node, and has to reconnect by itself.
    starters: Mutex<BTreeMap<String, Arc<Starter>>>,
    /// Number of starts that a stream has acknowledged.
    pub(super) acknowledged: AtomicU64,
}

impl Load {
    /// Lets clients stream starts to a node.
    pub(super) fn add_stream(&self, url: String, grpc_url: String) {
        match self.starter(grpc_url) {
            Ok(starter) => {
                let mut starters = self.streams.starters.lock().unwrap_or_else(PoisonError::into_inner);
                starters.entry(url).or_insert_with(|| Arc::new(starter));
            }
            Err(error) => self.record_violation(format!("cannot configure a stream to {url}: {error:#}")),
        }
    }

    fn starter(&self, grpc_url: String) -> anyhow::Result<Starter> {
        let mut endpoint = Endpoint::from_shared(grpc_url)?
            .connect_timeout(CALL_TIMEOUT)
            .http2_keep_alive_interval(Duration::from_secs(1))
            .keep_alive_timeout(CALL_TIMEOUT);
        if let Some(ca) = &self.ca {
            let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca));
            endpoint = endpoint.tls_config(tls.timeout(CALL_TIMEOUT))?;
        }
        Ok(match &self.token {
            Some(token) => Starter::with_token(endpoint.connect_lazy(), token)?,
            None => Starter::new(endpoint.connect_lazy()),
        })
    }

    /// Runs one session after another until the load stops.
    pub(super) async fn start_sessions(self: Arc<Self>, client: u64) {
        let mut random = StdRng::seed_from_u64(self.seed ^ client);
        let mut n = 0;
        while !self.has_stopped() {
            let key = format!("key-{client}-{n}-{}", self.unique);
            n += 1;
            let Some(id) = self.start_session(client, &key, &mut random).await else { continue };
            self.record_session(key, id.clone());
            while !self.has_stopped() && !self.has_ended(&self.choose(&mut random).url, &id).await {
                tokio::time::sleep(Duration::from_millis(30)).await;
            }
        }
    }

    /// Starts a session: retries with the same key, on any node, until it is acknowledged.
    async fn start_session(&self, client: u64, key: &str, random: &mut StdRng) -> Option<String> {
        let began = self.history.now();
        // Sessions that start within the same second ask the same question.
        let input = json!({"n": key, "topic": began.as_secs()});
        loop {
            let (chosen, called) = (self.choose(random), self.history.now());
            let attempt = if random.random_bool(0.5)
                && let Some(attempt) = self.start_by_stream(&chosen.url, key, &input).await
            {
                self.streams.acknowledged.fetch_add(attempt.is_ok().into(), Ordering::Relaxed);
                attempt
            } else {
                self.start_by_call(&chosen.url, key, &input).await
            };
            let outcome = attempt.clone().err().unwrap_or(Outcome::Ok(Vec::new()));
            self.history.record(client, key, Action::Start(key.to_owned()), called, outcome);
            let deadline = self.deadline;
            match attempt {
                Ok(id) => return Some(id),
                Err(outcome) if self.history.now() - began > deadline => {
                    self.record_violation(format!(
                        "client {client} did not start session {key} within {deadline:?}: {outcome:?}"
                    ));
                    return None;
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }

    /// Repeats an acknowledged start over the stream to a node, if there is one. Fails unless the stream has survived
    /// or reconnected, and names the same session.
    pub(super) async fn repeat_start(&self, url: &str, key: &str, session: &Value) -> anyhow::Result<()> {
        let mut last = None;
        let repeated = wait_until("a stream to repeat the start", self.deadline, async || {
            let attempt = self.start_by_stream(url, key, &session["input"]).await.transpose();
            attempt.map_err(|outcome| last = Some(outcome)).ok()
        });
        if let Some(id) = repeated.await.with_context(|| format!("{url}: {last:?}"))? {
            anyhow::ensure!(session["id"] == id, "{url} started another session for the key: {id}");
        }
        Ok(())
    }

    async fn start_by_call(&self, url: &str, key: &str, input: &Value) -> Attempt {
        let request = self.http.post(format!("{url}/v1/sessions")).header("idempotency-key", key);
        let sent = request.json(&json!({"workflow": WORKFLOW, "input": input})).send().await;
        let response = sent.map_err(|error| outcome_of_error(&error))?;
        if let Some(outcome) = outcome_of(response.status()) {
            return Err(outcome(response.text().await.unwrap_or_default()));
        }
        let body: Value = response.json().await.map_err(|error| outcome_of_error(&error))?;
        let id = body["id"].as_str().map(str::to_owned);
        id.ok_or_else(|| Outcome::Unknown("the response has no id".to_owned()))
    }

    /// Returns `None` if the node's gRPC address is unknown.
    async fn start_by_stream(&self, url: &str, key: &str, input: &Value) -> Option<Attempt> {
        let starter = Arc::clone(self.streams.starters.lock().ok()?.get(url)?);
        let request = StartSessionRequest {
            workflow: WORKFLOW.to_owned(),
            input_json: input.to_string(),
            idempotency_key: key.to_owned(),
            ..Default::default()
        };
        Some(match tokio::time::timeout(CALL_TIMEOUT, starter.start(request)).await {
            Ok(Ok(session)) => Ok(session.id),
            Ok(Err(status)) => Err(match status.code() {
                Code::ResourceExhausted => Outcome::Failed(status.message().to_owned()),
                Code::Unavailable => Outcome::Unknown(status.message().to_owned()),
                // The API tells clients to retry after only those two, and the request is valid.
                _ => {
                    self.record_violation(format!("the streamed start of {key} failed for good: {status}"));
                    Outcome::Unknown(status.message().to_owned())
                }
            }),
            Err(_) => Err(Outcome::Unknown("a streamed start timed out".to_owned())),
        })
    }
}

#[cfg(test)]
mod tests {
    use testkit::Cluster;
    use tonic::{
        service::Routes,
        transport::{Server, server::TcpIncoming},
    };

    use super::*;
    use crate::{cluster::load::Target, crash::node_config};

    /// One node. No session has to finish, so its vendor does not exist.
    async fn node(directory: &std::path::Path) -> Cluster {
        let config = node_config(&["http://127.0.0.1:1".to_owned()], 5_000);
        Cluster::start(directory, 1, &config).await.unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_that_lacks_the_stream_is_a_violation() {
        let temp = tempfile::tempdir().unwrap();
        let cluster = node(temp.path()).await;
        // A gRPC server without services answers every call with UNIMPLEMENTED.
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let grpc = vec![format!("http://{}", incoming.local_addr().unwrap())];
        tokio::spawn(Server::builder().add_routes(Routes::default()).serve_with_incoming(incoming));
        let load = Load::start(Target { grpc, ..Target::of(&cluster) }, 1).await.unwrap();

        let attempt = load.start_by_stream(&cluster.urls()[0], "a", &json!({})).await;
        let violations = load.violations();
        let [violation] = &violations[..] else { panic!("{attempt:?}, {violations:?}") };
        assert!(violation.starts_with("the streamed start of a failed for good"), "{violation}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_repeated_start_must_name_the_same_session() {
        let temp = tempfile::tempdir().unwrap();
        let cluster = node(temp.path()).await;
        let load = Load::start(Target::of(&cluster), 1).await.unwrap();
        let (url, input) = (&cluster.urls()[0], json!({"n": "a", "topic": 0}));
        let session = json!({"id": load.start_by_call(url, "a", &input).await.unwrap(), "input": input});

        load.repeat_start(url, "a", &session).await.unwrap();
        // An unused key stands in for one that the node has lost.
        let error = load.repeat_start(url, "b", &session).await.unwrap_err();
        assert!(error.to_string().contains("started another session"), "{error:#}");
    }
}
