//! Sessions that were acknowledged before a loss of nodes. Those that must have survived are checked to run
//! to their end, exactly once.

use std::{
    collections::BTreeMap,
    process::Command,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::bail;
use rand::{rngs::StdRng, seq::IteratorRandom as _};
use serde_json::{Value, json};
use testkit::{
    binary,
    history::{Action, History, Outcome},
    wait_until,
};
use tokio::{task::JoinHandle, time::Instant};

use crate::api::Api;

/// Timeout for a session's end.
const SESSION_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for starting the sessions before a loss.
const LOAD_TIMEOUT: Duration = Duration::from_secs(600);
/// Pause of a client after a failed call: a node that is down refuses at once.
const PAUSE: Duration = Duration::from_millis(20);
/// Number of surviving sessions that are run to their end.
const SAMPLE: usize = 50;
/// Name of the workflow.
pub(crate) const NAME: &str = "kept";
/// A completed step, then one that waits: a surviving session can continue.
const WORKFLOW: &str = "name: kept\ndurability: local\nsteps:\n  - {id: first, value: 'input.n'}\n  \
     - {id: gate, wait: {signal: go}}\n  - {id: last, value: 'steps.gate.output'}\n";

/// An acknowledged session.
#[derive(Debug, Clone)]
pub(crate) struct Acknowledged {
    pub(crate) at: Instant,
    pub(crate) id: String,
}

/// Acknowledged sessions by idempotency key.
pub(crate) type Sessions = BTreeMap<String, Acknowledged>;

#[derive(Default)]
struct Load {
    history: Arc<History>,
    /// Pause of a client between sessions.
    pace: Duration,
    stop: AtomicBool,
    acknowledged: Mutex<Sessions>,
}

/// Clients that start sessions until they are stopped.
pub(crate) struct Clients {
    load: Arc<Load>,
    clients: Vec<JoinHandle<()>>,
}

impl Clients {
    /// Starts `count` clients, spread over the nodes. Each pauses for `pace` between two sessions.
    pub(crate) async fn start(apis: &[Api], count: usize, pace: Duration) -> anyhow::Result<Self> {
        apis[0].apply(WORKFLOW).await?;
        let load = Arc::new(Load { pace, ..Load::default() });
        let client =
            |client: usize| tokio::spawn(Arc::clone(&load).client(client, apis[client % apis.len()].clone()));
        Ok(Self { clients: (0..count).map(client).collect(), load })
    }

    /// Waits until that many sessions have been acknowledged.
    pub(crate) async fn wait_for(&self, sessions: usize) -> anyhow::Result<()> {
        let count = || self.load.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).len();
        let what = format!("{sessions} acknowledged sessions");
        wait_until(&what, LOAD_TIMEOUT, async || (count() >= sessions).then_some(())).await
    }

    /// The most recently acknowledged sessions, with their keys.
    pub(crate) fn newest(&self, count: usize) -> Vec<(String, Acknowledged)> {
        let all = self.load.acknowledged.lock().unwrap_or_else(PoisonError::into_inner);
        let mut newest: Vec<_> = all.iter().collect();
        newest.sort_by_key(|(_, session)| std::cmp::Reverse(session.at));
        newest.into_iter().take(count).map(|(key, session)| (key.clone(), session.clone())).collect()
    }

    /// The calls of the clients.
    pub(crate) fn history(&self) -> Arc<History> {
        Arc::clone(&self.load.history)
    }

    /// Signals the clients to stop, without waiting.
    pub(crate) fn signal_stop(&self) {
        self.load.stop.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.load.stop.load(Ordering::SeqCst)
    }

    /// Stops the clients and returns the acknowledged sessions.
    pub(crate) async fn stop(self) -> anyhow::Result<Sessions> {
        self.signal_stop();
        for client in self.clients {
            client.await?;
        }
        Ok(std::mem::take(&mut *self.load.acknowledged.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}

impl Load {
    async fn client(self: Arc<Self>, client: usize, api: Api) {
        for n in 0.. {
            if self.stop.load(Ordering::SeqCst) {
                return;
            }
            let key = format!("{client}-{n}");
            let called = self.history.now();
            let started = api.start(NAME, &key, &json!({"n": key})).await;
            let outcome = match &started {
                Ok(_) => Outcome::Ok(Vec::new()),
                Err(error) => Outcome::Unknown(error.to_string()),
            };
            self.history.record(client as u64, &key, Action::Start(key.clone()), called, outcome);
            match started {
                Ok(id) => {
                    let acknowledged = Acknowledged { at: Instant::now(), id };
                    self.acknowledged
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .insert(key, acknowledged);
                    tokio::time::sleep(self.pace).await;
                }
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    }
}

/// Checks that an acknowledged session is still the one started under its key. Returns `None` if it does not
/// exist.
pub(crate) async fn find(
    api: &Api,
    key: &str,
    session: &Acknowledged,
) -> anyhow::Result<Option<Result<(), String>>> {
    let path = format!("/v1/sessions/{}", session.id);
    let what = format!("an answer about {}", session.id);
    let found = wait_until(&what, SESSION_TIMEOUT, async || api.find(&path).await.ok()).await?;
    let is_same = |found: &Value| found["input"]["n"] == json!(key);
    let problem = |found: Value| format!("{}: not the session started with key {key}: {found}", session.id);
    Ok(found.map(|found| if is_same(&found) { Ok(()) } else { Err(problem(found)) }))
}

/// Checks a sample of surviving sessions: each still belongs to its key and runs to its end.
pub(crate) async fn check_survivors(
    api: &Api,
    survivors: impl Iterator<Item = (&String, &Acknowledged)>,
    random: &mut StdRng,
) -> anyhow::Result<Vec<String>> {
    let mut violations = Vec::new();
    for (key, session) in survivors.sample(random, SAMPLE) {
        let again = api.start(NAME, key, &json!({"n": key})).await?;
        if again != session.id {
            violations.push(format!("key {key} now returns session {again} instead of {}", session.id));
        }
        api.post(&format!("/v1/sessions/{}/signal", session.id), &json!({"name": "go", "payload": key}))
            .await
            .ok();
        let ended = wait_until(&format!("the end of {}", session.id), SESSION_TIMEOUT, async || {
            let ended: Value = api.get(&format!("/v1/sessions/{}", session.id)).await.ok()?;
            (ended["status"] != "running" && ended["status"] != "waiting").then_some(ended)
        })
        .await?;
        if ended["status"] != "completed" || ended["output"] != json!(key) {
            violations.push(format!("{}: {ended}", session.id));
        }
    }
    Ok(violations)
}

/// Runs the `orchestra` command line and returns its output.
pub(crate) fn orchestra(arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(binary()?).args(arguments).output()?;
    if !output.status.success() {
        bail!("orchestra {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
