//! A real shard without an engine, so that a test decides when tasks start and end.

use std::{net::TcpListener, sync::Arc, time::Duration};

use consensus::{Group, Leadership, Node, NodeOptions, SystemClock};
use ids::{Attempt, Digest, Dispatch, RegionId, ScopeId, SessionId, ShardId, StepId};
use machine::{Admission, Command, Durability, Outcome, Priority, SessionLimits, StartSession, Work};
use prost::Message as _;
use proto::peer::{Answer, Question};
use tempfile::TempDir;

use crate::{QueueKey, Rank, Timeouts, Workers};

const SHARD: ShardId = ShardId(0);
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// A node with one shard, which it leads.
pub(crate) struct Fixture {
    pub(crate) workers: Arc<Workers>,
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
        // The workers of tests send no heartbeats, and none of them reconnects.
        let timeouts = Timeouts { lease: Duration::from_hours(1), reconnect: Duration::ZERO };
        let shares = Arc::new(shares::Shares::new(&node, None));
        let workers =
            Arc::new(Workers::start(node.peers(), node.groups().clone(), node.clock(), timeouts, shares));
        serve(&node, &workers);
        let source = "name: task\nsteps:\n  - {id: a, task: {queue: q, input: input}}\n";
        let definition = Arc::new(workflow::compile("test", source).unwrap());
        group.propose(Command::PutDefinition(Arc::clone(&definition))).await.unwrap();
        Self { workers, definition: definition.hash, node, _temp: temp }
    }

    pub(crate) fn group(&self) -> &Group {
        &self.node.groups()[&SHARD]
    }

    /// Starts a session, and returns the work of its task.
    pub(crate) async fn start_task(&self, unique: u128) -> Work {
        let session = SessionId::new(RegionId(0), SHARD, unique);
        let start = StartSession {
            session,
            tenant: "test".into(),
            workflow: "task".into(),
            version: 0,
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
        drop(self.workers);
        self.node.stop().await;
    }
}

/// The queue of the fixture's tasks, and their rank in it.
pub(crate) fn queue() -> (Arc<QueueKey>, Rank) {
    let rank = Rank { priority: Priority::Normal, key: "".into(), weight: 1 };
    (Arc::new(QueueKey::new("test".into(), "q".into())), rank)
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
