//! A real shard without a running engine, so that a test decides the order in which its parts run.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::TcpListener,
    sync::Arc,
    time::Duration,
};

use consensus::{Group, Leadership, Node, NodeOptions, SystemClock};
use evaluator::{Evaluator, Limits};
use ids::{Attempt, Digest, Dispatch, RegionId, ScopeId, SessionId, ShardId, StartNumber, StepId};
use machine::{Admission, Command, Definition, Durability, Outcome, SessionLimits, StartSession, Work};
use providers::{
    BreakerOptions, CacheOptions, CallFuture, Link, Prices, Provider, ProviderOptions, Redactor, Request,
    Router, RouterOptions,
};
use tempfile::TempDir;

use crate::{Guard, Services, Workers, work::Context, workers::Timeouts};

const SHARD: ShardId = ShardId(0);

/// A node with one shard, which it leads.
pub(crate) struct Fixture {
    pub(crate) context: Arc<Context>,
    /// The definition of the sessions that it starts.
    definition: Digest,
    node: Node,
    _temp: TempDir,
}

impl Fixture {
    pub(crate) async fn start() -> Self {
        let temp = tempfile::tempdir().unwrap();
        let options = NodeOptions::standalone(temp.path(), 1);
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let node = Node::start(options, listener, Arc::new(SystemClock)).await.unwrap();
        let group = node.groups()[&SHARD].clone();
        group.leadership().wait_for(|role| matches!(role, Leadership::Here { .. })).await.unwrap();
        let workers = Workers::start(node.peers(), [group.clone()], node.clock(), Timeouts::default());
        let services = Services {
            router: Arc::new(router()),
            clock: node.clock(),
            workers: Arc::new(workers),
            evaluator: Arc::new(Evaluator::new(evaluator::Options::of_this_program(Limits::DEFAULT))),
            guard: Arc::new(Guard::open(temp.path(), group.node(), StartNumber(1), BTreeSet::new()).unwrap()),
            specs: Arc::default(),
            cache: Arc::default(),
            memory: Arc::new(memory::Memory::new(1 << 20, None, None)),
            groups: Arc::new(node.groups().clone()),
            sweep: Duration::MAX,
        };
        let context = Arc::new(Context::new(group, services));
        let mut fixture = Self { context, definition: Digest::default(), node, _temp: temp };
        fixture.definition = fixture.define("task").await;
        fixture
    }

    pub(crate) fn group(&self) -> &Group {
        &self.context.group
    }

    /// Stores a workflow of one task.
    pub(crate) async fn define(&self, name: &str) -> Digest {
        let source = format!("name: {name}\nsteps:\n  - {{id: a, task: {{queue: q, input: input}}}}\n");
        let definition: Arc<Definition> = Arc::new(workflow::compile("test", &source).unwrap());
        self.group().propose(Command::PutDefinition(Arc::clone(&definition))).await.unwrap();
        definition.hash
    }

    /// Starts a session, and returns the work of its task.
    pub(crate) async fn start_task(&self, unique: u128) -> Work {
        let session = SessionId::new(RegionId(0), SHARD, unique);
        let start = StartSession {
            session,
            tenant: "test".into(),
            workflow: "task".into(),
            definition: self.definition,
            input: "null".into(),
            labels: Vec::new(),
            limits: SessionLimits::default(),
            durability: Durability::Local,
            idempotency: None,
            admission: Admission::default(),
        };
        let outcome = self.group().propose(Command::StartSession(Arc::new(start))).await;
        assert_eq!(outcome, Ok(Outcome::Started { session, created: true }));
        let step = StepId::new(ScopeId(0), 0);
        Work { session, step, attempt: Attempt(1), dispatch: Dispatch(1), external: true }
    }

    pub(crate) async fn stop(self) {
        drop(self.context);
        self.node.stop().await;
    }
}

/// A vendor that never responds.
struct Silent;

impl Provider for Silent {
    fn complete<'a>(&'a self, _request: &'a Request) -> CallFuture<'a> {
        Box::pin(std::future::pending())
    }
}

fn router() -> Router {
    let provider =
        ProviderOptions { provider: Arc::new(Silent), concurrency: 1, breaker: BreakerOptions::default() };
    let link = Link { provider: "silent".into(), model: "m".into() };
    let options = RouterOptions {
        roles: BTreeMap::from([("default".to_owned(), vec![link])]),
        prices: Prices::default(),
        redactor: Redactor::default(),
        cache: CacheOptions::default(),
        shared: None,
        observer: None,
    };
    Router::new(BTreeMap::from([("silent".to_owned(), provider)]), options).unwrap()
}
