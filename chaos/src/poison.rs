//! A step that crashes every node that evaluates it must not take the cluster down.
//!
//! Debug builds exit when they evaluate variables that contain the text in `ORCHESTRA_TEST_POISON`. Crashed nodes
//! are restarted, as by a supervisor. The poisoned session must fail, all others must complete, and no node may
//! need more than four starts.

use std::{path::Path, time::Duration};

use anyhow::Context as _;
use futures_util::future::join_all;
use serde_json::{Value, json};
use testkit::{Cluster, HostSpec, Hosts, Loopback, SendAdmitted as _};
use tokio::time::Instant;

use crate::{
    Verdict,
    scratch::{self, keep_if_failed},
};

const POISON: &str = "end-the-node";
const WORKFLOW: &str = "\
name: poisoned
steps:
  - {id: wait, wait: {signal: go}}
  - {id: shout, value: \"input.text + '!'\"}
";
/// Sessions besides the poisoned one.
const OTHERS: usize = 12;
/// Maximum starts per node, including the first.
const STARTS_MAX: usize = 4;
/// Timeout for the end of all sessions.
const SESSIONS_TIMEOUT: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(100);

struct Poisoned(Loopback);

impl Hosts for Poisoned {
    fn place(&mut self, number: usize, directory: &Path) -> anyhow::Result<HostSpec> {
        let mut host = self.0.place(number, directory)?;
        host.env.push(("ORCHESTRA_TEST_POISON".to_owned(), POISON.to_owned()));
        Ok(host)
    }
}

/// Runs the scenario on a cluster of `nodes` nodes.
///
/// # Errors
///
/// The cluster does not start.
pub async fn run(nodes: usize) -> anyhow::Result<Verdict> {
    let temp = scratch::directory("poison")?;
    // The step has to be able to reach every node.
    let config = format!("[node]\nreplicas = {nodes}\n");
    let cluster = Cluster::start_on(Box::new(Poisoned(Loopback)), temp.path(), nodes, &config).await?;
    let http = reqwest::Client::builder().timeout(Duration::from_secs(5)).build()?;
    let url = cluster.url(0);
    let apply = http.post(format!("{url}/v1/workflows")).header("content-type", "application/yaml");
    apply.body(WORKFLOW).send().await?.error_for_status()?;
    let mut ids = Vec::new();
    for number in 0..=OTHERS {
        let text = if number == 0 { POISON.to_owned() } else { format!("other {number}") };
        let body = json!({"workflow": "poisoned", "input": {"text": text}});
        let started: Value =
            http.post(format!("{url}/v1/sessions")).json(&body).send_admitted().await?.json().await?;
        ids.push(started["id"].as_str().context("the response has no id")?.to_owned());
    }
    let mut sessions: Vec<Option<Value>> = vec![None; ids.len()];
    let mut supervised = Supervised { starts: vec![1; nodes], cluster };
    let mut violations = Vec::new();
    let until = Instant::now() + SESSIONS_TIMEOUT;
    while sessions.iter().any(Option::is_none) && violations.is_empty() {
        let urls = supervised.cluster.urls();
        let pending = ids.iter().zip(&mut sessions).filter(|(_, session)| session.is_none());
        let round = join_all(pending.map(|(id, session)| async { *session = ended(&http, &urls, id).await }));
        // Restart nodes while calls are pending: without a quorum, calls take seconds.
        violations.extend(supervised.supervise(round).await?);
        if Instant::now() >= until {
            let left = sessions.iter().filter(|session| session.is_none()).count();
            let logs = supervised.cluster.log_tails();
            violations.push(format!("{left} sessions are still running after {SESSIONS_TIMEOUT:?}\n{logs}"));
        }
        tokio::time::sleep(POLL).await;
    }
    for (number, session) in sessions.iter().enumerate() {
        let Some(session) = session else { continue };
        let (status, code) = (&session["status"], &session["error"]["code"]);
        let is_expected = if number == 0 { code == "poisoned" } else { status == "completed" };
        if !is_expected {
            violations.push(format!("session {} is {status}: {}", ids[number], session["error"]));
        }
    }
    let lines =
        vec![format!("{nodes} nodes, {OTHERS} other sessions; starts per node: {:?}", supervised.starts)];
    Ok(keep_if_failed(Verdict { lines, violations, kept: None }, temp))
}

/// A cluster whose nodes are restarted when they exit.
struct Supervised {
    cluster: Cluster,
    /// Starts per node, including the first.
    starts: Vec<usize>,
}

impl Supervised {
    /// Restarts nodes until `task` completes or a node has exited too often.
    async fn supervise<T>(&mut self, task: impl Future<Output = T>) -> anyhow::Result<Vec<String>> {
        let mut task = std::pin::pin!(task);
        loop {
            let violations = self.restart_exited()?;
            if !violations.is_empty() {
                return Ok(violations);
            }
            tokio::select! {
                _ = &mut task => return Ok(violations),
                () = tokio::time::sleep(POLL) => {}
            }
        }
    }

    /// Restarts nodes that have exited. Reports a node that has exited too often, and leaves it down.
    fn restart_exited(&mut self) -> anyhow::Result<Vec<String>> {
        let mut violations = Vec::new();
        for (node, starts) in self.starts.iter_mut().enumerate() {
            if !self.cluster.has_exited(node) {
                continue;
            }
            if *starts == STARTS_MAX {
                violations.push(format!("node {node} exited {STARTS_MAX} times"));
            } else {
                *starts += 1;
                self.cluster.spawn(node)?;
            }
        }
        Ok(violations)
    }
}

/// Signals a session to continue and reads it from the first node that responds. Returns `None` while it is
/// running.
async fn ended(http: &reqwest::Client, urls: &[String], id: &str) -> Option<Value> {
    for url in urls {
        // Nodes may be down and responses may be lost, so the signal has an idempotency key.
        let signal = http.post(format!("{url}/v1/sessions/{id}/signal")).header("idempotency-key", "go");
        let _ = signal.json(&json!({"name": "go"})).send().await;
        let Ok(response) = http.get(format!("{url}/v1/sessions/{id}")).send().await else { continue };
        let Ok(session) = response.json::<Value>().await else { continue };
        let status = session["status"].as_str().unwrap_or_default();
        return ["completed", "failed"].contains(&status).then_some(session);
    }
    None
}
