//! What workers and clients have learned of `geo` sessions. No takeover may undo any of it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures_util::{StreamExt as _, future::join_all, stream};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::{READS_AT_ONCE, world::World};
use crate::{Verdict, api::Api, cluster::load::Load};

/// Pause between two keys that are sent to all routers.
const PACE: Duration = Duration::from_millis(250);
/// How long a task takes, so that faults interrupt some.
const TASK_TIME: Duration = Duration::from_millis(100);

/// A worker for every cluster, and a client that sends each key to all routers at once.
pub(super) struct Outside {
    seen: Arc<Mutex<Seen>>,
    _workers: JoinSet<()>,
    client: JoinSet<()>,
}

#[derive(Default)]
struct Seen {
    /// The sessions that anybody has seen under each key.
    sessions: BTreeMap<String, BTreeSet<String>>,
    /// How often each dispatch of a task has reached a worker.
    tasks: BTreeMap<String, usize>,
}

impl Outside {
    pub(super) fn start(world: &World, load: &Arc<Load>) -> anyhow::Result<Self> {
        let (seen, mut workers, mut client) = (Arc::<Mutex<Seen>>::default(), JoinSet::new(), JoinSet::new());
        for (number, holder) in world.deployment.holders.iter().enumerate() {
            let endpoints = holder.cluster.members().into_iter().map(|node| holder.cluster.grpc_url(node));
            let options = load.worker_options(format!("worker-{number}"), "q", endpoints.collect());
            workers.spawn(work(options, Arc::clone(load), Arc::clone(&seen)));
        }
        client.spawn(start_everywhere(world.apis()?, Arc::clone(load), Arc::clone(&seen)));
        Ok(Self { seen, _workers: workers, client })
    }

    /// Checks that every key still has the one session that was seen, and that no task was handed out twice. Call it
    /// after the load has stopped.
    pub(super) async fn judge(
        &mut self,
        world: &World,
        load: &Load,
        verdict: &mut Verdict,
    ) -> anyhow::Result<()> {
        self.client.join_next().await.transpose()?;
        let Seen { mut sessions, tasks } =
            std::mem::take(&mut *self.seen.lock().unwrap_or_else(PoisonError::into_inner));
        anyhow::ensure!(!tasks.is_empty(), "no worker got a task");
        for (key, id) in load.acknowledged() {
            sessions.entry(key).or_default().insert(id);
        }
        let apis = world.apis()?;
        let checks =
            sessions.iter().zip(apis.iter().cycle()).map(|((key, ids), api)| check_key(api, key, ids));
        let checks: Vec<_> = stream::iter(checks).buffer_unordered(READS_AT_ONCE).collect().await;
        verdict
            .violations
            .extend(checks.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")));
        let repeated = tasks.iter().filter(|(_, count)| **count > 1);
        verdict
            .violations
            .extend(repeated.map(|(task, count)| format!("{task} was handed out {count} times")));
        verdict.lines.push(format!(
            "keys started again {}, tasks of workers {}",
            sessions.len(),
            tasks.len()
        ));
        Ok(())
    }
}

async fn work(options: sdk::worker::Options, load: Arc<Load>, seen: Arc<Mutex<Seen>>) {
    let handler = move |task: sdk::worker::Task| {
        let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
        let key = task.input.as_str().unwrap_or_default().to_owned();
        seen.sessions.entry(key).or_default().insert(task.session.clone());
        *seen.tasks.entry(task.id.clone()).or_default() += 1;
        async move {
            tokio::time::sleep(TASK_TIME).await;
            Ok(Value::from(task.id))
        }
    };
    let ended = sdk::worker::run(options, handler, std::future::pending()).await;
    load.record_violation(format!("a worker gave up: {ended:?}"));
}

async fn start_everywhere(apis: Vec<Api>, load: Arc<Load>, seen: Arc<Mutex<Seen>>) {
    for number in (0_u64..).take_while(|_| !load.has_stopped()) {
        let key = format!("everywhere-{number}");
        let input = json!({"n": key});
        let started = join_all(apis.iter().map(|api| api.start("chaos-work", &key, &input))).await;
        for id in started.into_iter().flatten() {
            let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
            seen.sessions.entry(key.clone()).or_default().insert(id);
        }
        tokio::time::sleep(PACE).await;
    }
}

async fn check_key(api: &Api, key: &str, ids: &BTreeSet<String>) -> anyhow::Result<()> {
    for id in ids {
        let session = api.get(&format!("/v1/sessions/{id}")).await?;
        let again = api.start("chaos-work", key, &session["input"]).await?;
        anyhow::ensure!(again == *id, "key {key} now returns session {again} instead of {id}");
    }
    Ok(())
}
