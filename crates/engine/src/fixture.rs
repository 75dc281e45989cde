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
use prost::Message as _;
use proto::peer::{Answer, Question};
use providers::{
    BreakerOptions, CacheOptions, CallFuture, Link, Prices, Provider, ProviderOptions, Redactor, Request,
    Router, RouterOptions,
};
use tempfile::TempDir;
use workers::{Timeouts, Workers};

use crate::{CallRecorder, Guard, Services, job::Context};

const SHARD: ShardId = ShardId(0);
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// A node with one shard, which it leads.
pub(crate) struct Fixture {
    pub(crate) context: Arc<Context>,
    /// The definition of the sessions that it starts.
    pub(crate) definition: Digest,
    node: Node,
    pub(crate) temp: TempDir,
}

impl Fixture {
    pub(crate) async fn start() -> Self {
        let temp = tempfile::tempdir().unwrap();
        let options = NodeOptions::standalone(temp.path(), 1);
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let node = Node::start(options, listener, Arc::new(SystemClock)).await.unwrap();
        let group = node.groups()[&SHARD].clone();
        group.leadership().wait_for(|role| matches!(role, Leadership::Here { .. })).await.unwrap();
        // The workers of tests send no heartbeats, and none of them reconnects.
        let timeouts = Timeouts { lease: Duration::from_hours(1), reconnect: Duration::ZERO };
        let shares = Arc::new(shares::Shares::new(&node, None));
        let workers =
            Arc::new(Workers::start(node.peers(), node.groups().clone(), node.clock(), timeouts, shares));
        serve(&node, &workers);
        let services = Services {
            router: Arc::new(router()),
            clock: node.clock(),
            workers,
            evaluator: Arc::new(Evaluator::new(evaluator::Options::of_this_program(Limits::DEFAULT))),
            guard: Arc::new(Guard::open(temp.path(), group.node(), StartNumber(1), BTreeSet::new()).unwrap()),
            recorder: Arc::new(CallRecorder::open(temp.path(), node.groups().clone(), node.clock()).unwrap()),
            specs: Arc::default(),
            cache: Arc::default(),
            memory: Arc::new(memory::Memory::new(1 << 20, None, None)),
            groups: node.groups().clone(),
            key_shards: node.identity().shards,
            mesh: None,
            sweep: Duration::MAX,
            files: Arc::default(),
            admission: Arc::default(),
            backlog: Arc::default(),
            step_memory: Arc::default(),
            tenants: Arc::default(),
            tools: Arc::default(),
        };
        let context = Arc::new(Context::new(group, services));
        let mut fixture = Self { context, definition: Digest::default(), node, temp };
        fixture.definition = fixture.define("task").await;
        fixture
    }

    pub(crate) fn group(&self) -> &Group {
        &self.context.group
    }

    /// The recorder that the node would have if it crashed now, and started again.
    pub(crate) fn recorder_after_crash(&self) -> Arc<CallRecorder> {
        Arc::new(CallRecorder::open(self.temp.path(), self.node.groups().clone(), self.node.clock()).unwrap())
    }

    /// Raises the shard to the feature level of this release.
    pub(crate) async fn finalize(&self) {
        self.group().propose(Command::Finalize { machine_version: machine::MACHINE_VERSION }).await.unwrap();
    }

    /// Stores a workflow of one task.
    pub(crate) async fn define(&self, name: &str) -> Digest {
        self.define_step(name, "{id: a, task: {queue: q, input: input}}").await
    }

    /// Stores a workflow of one step.
    pub(crate) async fn define_step(&self, name: &str, step: &str) -> Digest {
        let source = format!("name: {name}\nsteps:\n  - {step}\n");
        let definition: Arc<Definition> = Arc::new(workflow::compile("test", &source).unwrap());
        self.group().propose(Command::PutDefinition(Arc::clone(&definition))).await.unwrap();
        definition.hash
    }

    /// Starts a session, and returns the work of its task.
    pub(crate) async fn start_task(&self, unique: u128) -> Work {
        self.start_with_input(unique, "null".to_owned()).await
    }

    /// Starts a session with this JSON text as its input, and returns the work of its task.
    pub(crate) async fn start_with_input(&self, unique: u128, input: String) -> Work {
        let session = SessionId::new(RegionId(0), SHARD, unique);
        let start = StartSession {
            session,
            tenant: "test".into(),
            workflow: "task".into(),
            version: 0,
            definition: self.definition,
            input: input.into(),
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

    /// Cancels the session of a task. Without an engine, nothing recalls the task.
    pub(crate) async fn cancel(&self, work: Work) {
        self.group().propose(Command::Cancel { session: work.session, reason: String::new() }).await.unwrap();
    }

    pub(crate) async fn stop(self) {
        drop(self.context);
        self.node.stop().await;
    }
}

/// Waits until a condition holds.
pub(crate) async fn until(what: &str, condition: impl Fn() -> bool) {
    testkit::wait_until(what, TIMEOUT, async || condition().then_some(())).await.unwrap();
}

/// Answers the requests that the parts of `workers` send to each other.
fn serve(node: &Node, workers: &Arc<Workers>) {
    let workers = Arc::clone(workers);
    node.set_request_handler(move |request| {
        let (workers, body) = (Arc::clone(&workers), Question::decode(request).unwrap().body.unwrap());
        Box::pin(async move {
            Answer { body: Some(workers.answer(body, |_| Vec::new()).await) }.encode_to_vec().into()
        })
    });
}

/// A vendor that never responds.
struct Silent;

impl Provider for Silent {
    fn complete<'a>(&'a self, _request: &'a Request) -> CallFuture<'a> {
        Box::pin(std::future::pending())
    }
}

fn router() -> Router {
    router_of(Arc::new(Silent))
}

/// A router whose only role, `default`, has this provider.
pub(crate) fn router_of(provider: Arc<dyn Provider>) -> Router {
    let provider = ProviderOptions { provider, concurrency: 1, breaker: BreakerOptions::default() };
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
