//! A load of sessions with a large value, an answer that is streamed, and children.
//!
//! One client runs one such session after another, because the disks of the nodes are in memory.
//!
//! | checked in every run | by |
//! |---|---|
//! | the joined stream equals the committed answer | `streams.rs` |
//! | no child starts twice | `children.rs` |
//! | a large value comes back as it was sent; no chunk is missing or left over | `chunks.rs` |

mod children;
pub(super) mod chunks;
mod client;
mod streams;
pub(super) mod teller;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use anyhow::{Context as _, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;
use tokio::{sync::Notify, task::JoinSet, time::timeout};

pub(super) use self::client::{Answer, Client};
use self::streams::Transcript;
use crate::noise;

/// Size of the large value of each session: a little more than a command holds itself.
const DOCUMENT_BYTES: usize = 300_000;
/// Number of children of each session.
const CHILDREN: usize = 4;
/// How long the client follows a session before it starts the next one. The rest is read in the end.
const FOLLOW_MAX: Duration = Duration::from_secs(10);
/// Timeout for the end of each stream, once the faults are over.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Number of sessions that are checked at once.
const CHECKS_AT_ONCE: usize = 8;

const PARENT: &str = "\
name: chaos-agent
steps:
  - id: tell
    retry: {max_attempts: 50, backoff: constant, delay: 50ms}
    agent: {role: teller, prompt: 'story {{ input.n }}', cache: false}
  - id: leaves
    map:
      items: '[1, 2, 3]'
      steps:
        - {id: leaf, child: {workflow: chaos-leaf, input: \"{'n': item}\"}}
  - {id: copy, child: {workflow: chaos-copy, input: input}}
";
const LEAF: &str = "\
name: chaos-leaf
steps:
  - {id: nap, wait: {for: 100ms}}
  - {id: same, value: input.n}
";
/// It is removed while faults go on. By then it shares chunks with its parent, and has one of its own.
const COPY: &str = "\
name: chaos-copy
retention: 1s
steps:
  - {id: longer, value: \"input.document + '!'\"}
  - {id: same, value: input.document}
";

/// The running load.
pub(super) struct Agents {
    client: Arc<Client>,
    seed: u64,
    stopped: Arc<Notify>,
    running: JoinSet<anyhow::Result<Vec<Session>>>,
}

/// An acknowledged session.
struct Session {
    number: usize,
    id: String,
    transcript: Transcript,
}

/// What the checked sessions had.
#[derive(Debug, Default)]
pub(super) struct Counts {
    sessions: usize,
    children: usize,
    deltas: usize,
    resets: usize,
}

impl Counts {
    /// A run proves nothing about what its load did not do.
    fn check(&self) -> anyhow::Result<()> {
        ensure!(self.sessions > 0, "no session with a large value was checked");
        ensure!(self.children > 0, "no child was listed");
        // An answer that is read after its commit is a single delta.
        ensure!(self.deltas > self.sessions, "no token arrived before its answer was committed");
        Ok(())
    }
}

impl std::fmt::Display for Counts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { sessions, children, deltas, resets } = self;
        write!(f, "large values {sessions}, children {children}, streamed deltas {deltas}, resets {resets}")
    }
}

impl Agents {
    /// Applies the workflows, and starts sessions with a pause of `pace` between them.
    pub(super) async fn start(
        client: Client,
        seed: u64,
        pace: Duration,
        durability: &str,
    ) -> anyhow::Result<Self> {
        for workflow in [LEAF, COPY, PARENT] {
            client.apply(format!("durability: {durability}\n{workflow}")).await?;
        }
        let (client, stopped) = (Arc::new(client), Arc::new(Notify::new()));
        let mut running = JoinSet::new();
        running.spawn(run_sessions(Arc::clone(&client), seed, pace, Arc::clone(&stopped)));
        Ok(Self { client, seed, stopped, running })
    }

    /// Lets the client start no further session.
    pub(super) fn stop(&self) {
        self.stopped.notify_one();
    }

    /// Stops the load, and checks its sessions except for `orphans`. The error is the first violation.
    pub(super) async fn judge(self, orphans: &BTreeSet<String>) -> anyhow::Result<Counts> {
        self.stop();
        let Self { client, seed, mut running, .. } = self;
        let mut sessions = running.join_next().await.context("the client is gone")???;
        sessions.retain(|session| !orphans.contains(&session.id));
        let checks = sessions.iter_mut().map(|session| Box::pin(session.check(&client, seed)));
        let children: Vec<usize> = stream::iter(checks).buffered(CHECKS_AT_ONCE).try_collect().await?;
        let count = |kind: &str| sessions.iter().map(|session| session.transcript.count(kind)).sum::<usize>();
        let counts = Counts {
            sessions: sessions.len(),
            children: children.iter().sum(),
            deltas: count("delta"),
            resets: count("reset"),
        };
        counts.check()?;
        Ok(counts)
    }
}

async fn run_sessions(
    client: Arc<Client>,
    seed: u64,
    pace: Duration,
    stopped: Arc<Notify>,
) -> anyhow::Result<Vec<Session>> {
    let mut sessions = Vec::new();
    loop {
        let number = sessions.len();
        let input = json!({"n": number, "document": noise::text(seed, number, DOCUMENT_BYTES)});
        let body = json!({"workflow": "chaos-agent", "input": input});
        let id = client.start(&format!("agent-{number}"), &body).await?;
        let mut transcript = Transcript::default();
        let followed = async {
            let _ = timeout(FOLLOW_MAX, transcript.follow(&client, &id)).await;
            tokio::time::sleep(pace).await;
        };
        let is_stopped = tokio::select! {
            () = followed => false,
            () = stopped.notified() => true,
        };
        sessions.push(Session { number, id, transcript });
        if is_stopped {
            return Ok(sessions);
        }
    }
}

impl Session {
    /// Returns the number of its children that are still there.
    async fn check(&mut self, client: &Client, seed: u64) -> anyhow::Result<usize> {
        let Self { number, id, transcript } = self;
        let id = id.as_str();
        let checked = async {
            let followed = timeout(SETTLE_TIMEOUT, transcript.follow(client, id)).await;
            followed.context("its stream does not end")?;
            let events = client.events(id).await?;
            let last = events.last().context("it has no events")?;
            ensure!(last["type"] == "session_completed", "it has ended with {last}");
            transcript.check(&events)?;
            chunks::check_value(&noise::text(seed, *number, DOCUMENT_BYTES), &events)?;
            let listed = client.children(id).await?;
            children::check(&events, &listed, CHILDREN)?;
            anyhow::Ok(listed.len())
        };
        checked.await.with_context(|| id.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use testkit::{Cluster, free_address, wait_until};

    use super::*;
    use crate::api::Api;

    #[test]
    fn a_run_without_any_part_of_this_load_fails() {
        let counts = |sessions, children, deltas| Counts { sessions, children, deltas, resets: 0 };
        counts(2, 6, 3).check().unwrap();
        for idle in [counts(0, 0, 0), counts(2, 0, 30), counts(2, 6, 2)] {
            assert!(idle.check().is_err(), "{idle}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn large_values_streams_and_children_pass_their_checks_on_one_node() {
        let temp = tempfile::tempdir().unwrap();
        let vendor = teller::start(free_address().unwrap()).await.unwrap();
        let config = format!("[node]\nshards = 2\n{}{}", vendor.config(), teller::SETTINGS);
        let mut cluster = Cluster::start(temp.path(), 1, &config).await.unwrap();
        let (urls, api) = (cluster.urls(), Api::new(&cluster.url(0)).unwrap());
        let client = Client::new(move || urls.clone(), None, None).unwrap();
        let agents = Agents::start(client, 1, Duration::from_millis(300), "local").await.unwrap();
        // By the fourth session, a child of the first has been removed.
        let started = wait_until("four sessions", Duration::from_secs(60), async || {
            let page = api.get("/v1/sessions?workflow=chaos-agent").await.ok()?;
            (page["sessions"].as_array()?.len() >= 4).then_some(())
        });
        started.await.unwrap();

        let counts = agents.judge(&BTreeSet::new()).await.unwrap();
        assert!(counts.resets > 0 && counts.children < counts.sessions * CHILDREN, "{counts}");
        cluster.stop(0).await.unwrap();
        chunks::check_nodes(&[cluster.directory(0)]).unwrap();
    }
}
