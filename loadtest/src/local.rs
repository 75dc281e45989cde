//! A whole node in this process, with real Raft, a log with fsync and a real engine. Unlike the program, it can run
//! without SLO tracking. The provider responds immediately.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::TcpListener,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{anyhow, bail};
use bytes::Bytes;
use consensus::{Clock, Leadership, Node, NodeOptions, Observer, SystemClock};
use engine::{Engine, Guard, Services};
use evaluator::Evaluator;
use ids::{NodeId, RegionId, SessionId, ShardId, StartNumber};
use machine::{Admission, Command, Definition, Durability, Outcome, SessionLimits, StartSession};
use providers::{
    BreakerOptions, CacheOptions, CallFuture, Completion, Link, Prices, Provider, ProviderOptions, Redactor,
    Request, Router, RouterOptions, Usage,
};
use tokio::sync::{Mutex, oneshot};
use workers::{Timeouts, Workers};

use crate::{cluster::INPUT, drive};

const SHARDS: u16 = 4;
const THREE_STEPS: &str = "name: three\nsteps:\n  - {id: a, agent: {role: x, prompt: 'one'}}\n  \
     - {id: b, agent: {role: x, prompt: 'two'}}\n  - {id: c, agent: {role: x, prompt: 'three'}}\n";

/// An in-process vendor that responds immediately.
struct ImmediateVendor;

impl Provider for ImmediateVendor {
    fn complete<'a>(&'a self, _request: &'a Request) -> CallFuture<'a> {
        Box::pin(async {
            Ok(Completion {
                text: "an answer of a usual size, a hundred bytes or so, as a model gives it".into(),
                usage: Usage { tokens_in: 20, tokens_out: 20, ..Usage::default() },
                ..Completion::default()
            })
        })
    }

    fn is_simulated(&self) -> bool {
        true
    }
}

type Waiting = Arc<Mutex<HashMap<SessionId, oneshot::Sender<()>>>>;

struct Local {
    node: Node,
    engines: Vec<Engine>,
    definition: Arc<Definition>,
    waiting: Waiting,
    next: AtomicU64,
}

fn start_command(id: SessionId, definition: &Definition) -> Command {
    Command::StartSession(Arc::new(StartSession {
        session: id,
        tenant: "bench".into(),
        workflow: definition.name.clone(),
        definition: definition.hash,
        input: Bytes::from_static(INPUT.as_bytes()),
        labels: vec![],
        limits: SessionLimits::default(),
        durability: Durability::Local,
        idempotency: None,
        admission: Admission::default(),
    }))
}

/// Starts a node that is a cluster of its own, and waits until it leads all shards.
pub(crate) async fn start_node(path: &Path, observer: Arc<dyn Observer>) -> anyhow::Result<Node> {
    let options = NodeOptions { observer, ..NodeOptions::standalone(path, SHARDS) };
    let node = Node::start(options, TcpListener::bind(("127.0.0.1", 0))?, Arc::new(SystemClock)).await?;
    for group in node.groups().values() {
        let mut leadership = group.leadership();
        leadership.wait_for(|lead| matches!(lead, Leadership::Here { .. })).await?;
    }
    Ok(node)
}

impl Local {
    async fn start(path: &Path, observer: Arc<dyn Observer>) -> anyhow::Result<Self> {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let node = start_node(path, observer).await?;
        let provider = ProviderOptions {
            provider: Arc::new(ImmediateVendor),
            concurrency: 4096,
            breaker: BreakerOptions::default(),
        };
        let link = Link { provider: "at-once".into(), model: "m".into() };
        let router = Arc::new(Router::new(
            BTreeMap::from([("at-once".to_owned(), provider)]),
            RouterOptions {
                roles: BTreeMap::from([("default".to_owned(), vec![link])]),
                prices: Prices::default(),
                redactor: Redactor::default(),
                cache: CacheOptions::default(),
                shared: None,
                observer: None,
            },
        )?);
        let definition = workflow::compile("bench", THREE_STEPS).map_err(|error| anyhow!("{error}"))?;
        let (definition, waiting) = (Arc::new(definition), Waiting::default());
        let mut engines = Vec::new();
        let groups = node.groups().values().cloned();
        let workers = Workers::start(node.peers(), groups, Arc::clone(&clock), Timeouts::default());
        let evaluator = Evaluator::new(evaluator::Options::of_this_program(evaluator::Limits::DEFAULT));
        let starts = StartNumber(node.status().starts);
        let services = Services {
            router,
            clock,
            workers: Arc::new(workers),
            evaluator: Arc::new(evaluator),
            guard: Arc::new(Guard::open(path, NodeId(1), starts, BTreeSet::new())?),
            specs: Arc::default(),
            cache: Arc::default(),
            memory: Arc::new(memory::Memory::new(1 << 20, None, None)),
            groups: Arc::new(node.groups().clone()),
            sweep: Duration::from_secs(3_600),
            files: Arc::default(),
            admission: Arc::default(),
            tenants: Arc::default(),
            tools: Arc::default(),
        };
        for group in node.groups().values() {
            engines.push(Engine::start(group.clone(), &services));
            let mut ended = group.effects().watch_ended();
            let waiting = Arc::clone(&waiting);
            tokio::spawn(async move {
                loop {
                    match ended.recv().await {
                        Ok(session) => {
                            let done = waiting.lock().await.remove(&session);
                            if let Some(done) = done {
                                // The receiver may be gone.
                                let _ = done.send(());
                            }
                        }
                        Err(tokio::sync::broadcast::error::RecvError::Lagged(_)) => {}
                        Err(tokio::sync::broadcast::error::RecvError::Closed) => return,
                    }
                }
            });
            group.propose(Command::PutDefinition(Arc::clone(&definition))).await?;
        }
        Ok(Self { node, engines, definition, waiting, next: AtomicU64::new(0) })
    }

    /// Runs a session to its end.
    async fn session(&self) -> anyhow::Result<()> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let shard = ShardId(u16::try_from(number % u64::from(SHARDS))?);
        let id = SessionId::new(RegionId(0), shard, rand::random());
        let (done, ended) = oneshot::channel();
        self.waiting.lock().await.insert(id, done);
        match self.node.groups()[&shard].propose(start_command(id, &self.definition)).await? {
            Outcome::Started { created: true, .. } => {}
            other => bail!("starting a session returned {other:?}"),
        }
        ended.await?;
        Ok(())
    }

    async fn stop(self) {
        drop(self.engines);
        self.node.stop().await;
    }
}

/// Steps per second with this many concurrent sessions, over this many seconds after a warm-up, with an observer
/// attached.
pub(crate) async fn throughput(
    directory: &Path,
    (clients, seconds): (usize, u64),
    observer: Arc<dyn Observer>,
) -> anyhow::Result<f64> {
    let temp = tempfile::tempdir_in(directory)?;
    let local = Arc::new(Local::start(temp.path(), observer).await?);
    let shared = Arc::clone(&local);
    let call = move |_, _| {
        let local = Arc::clone(&shared);
        async move { local.session().await }
    };
    let stats = drive::closed(clients, seconds, call).await?;
    if let Some(local) = Arc::into_inner(local) {
        local.stop().await;
    }
    Ok(3.0 * stats.per_second)
}
