//! External workers: how they get tasks and return results.
//!
//! Every node has two parts. [`Matching`] works for the shards that the node leads: it queues steps that wait
//! for a worker, and leases assigned steps to the node that the worker is connected to. [`Pool`] holds the
//! workers connected to this node and their tasks. The parts of all nodes communicate through [`Peers`].
//!
//! - None of this is in the log. A new leader asks every node which tasks its workers have, adopts those, and
//!   raises the dispatch of all others before it assigns them again.
//! - **Invariant:** a (session, step, dispatch) is assigned at most once, even across leader changes. If it
//!   is unknown whether it was assigned, the dispatch is raised first.
//! - A worker is alive while its node hears from it; a node is alive while it announces itself. Lost tasks are
//!   assigned again under a new dispatch. That counts as a failed attempt only if it happens repeatedly.

mod matching;
mod pool;
mod task;

use std::{sync::Arc, time::Duration};

use consensus::{AskError, Clock, Group, Peers};
use futures_util::future::BoxFuture;
use ids::{Dispatch, NodeId, SessionId, ShardId, Timestamp};
use prost::Message as _;
use proto::peer::{self, Answer, Empty, Question, answer, question, running::Piece};
use serde_json::{Value, json};

pub(crate) use matching::{Ended, Lease, Matching, OfferResult, Placement, Rank, Slot, Start, resolution};
pub use pool::{Connection, Hello, Pool, ToWorker};
pub(crate) use task::short_text;
pub use task::{Assignment, QueueKey, TaskId, TaskResult};

use crate::engine::Running;

/// Timeout for a response from another node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeouts for workers and the nodes they are connected to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// A worker or node that is silent for this long loses its tasks.
    pub lease: Duration,
    /// How long a disconnected worker may take to come back with its tasks.
    pub reconnect: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self { lease: Duration::from_secs(10), reconnect: Duration::from_secs(3) }
    }
}

/// Load from external workers on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    /// Tasks that wait for a worker, in the shards that this node leads.
    pub waiting: usize,
    /// Workers connected to the node.
    pub workers: usize,
    /// Whether any worker is connected, or any task waits for or has one.
    pub is_used: bool,
}

/// Both parts of a node.
#[derive(Debug)]
pub struct Workers {
    peers: Peers,
    pub(crate) matching: Arc<Matching>,
    pool: Arc<Pool>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Workers {
    /// Starts both parts. They stop when this is dropped.
    #[must_use]
    pub fn start(
        peers: Peers,
        groups: impl IntoIterator<Item = Group>,
        clock: Arc<dyn Clock>,
        timeouts: Timeouts,
    ) -> Self {
        let pool = Arc::new(Pool::new(peers.clone(), timeouts));
        let matching = Arc::new(Matching::new(peers.clone(), Arc::clone(&pool), groups, clock, timeouts));
        pool.connect_matching(&matching);
        let tasks = vec![
            tokio::spawn(pool::announce(Arc::clone(&pool))),
            tokio::spawn(pool::expire_workers(Arc::clone(&pool))),
            tokio::spawn(pool::share_limits(Arc::clone(&pool), Arc::clone(&matching))),
            tokio::spawn(matching::expire_leases(Arc::clone(&matching))),
        ];
        Self { peers, matching, pool, tasks }
    }

    /// The workers connected to this node.
    #[must_use]
    pub fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    /// Handles a request from another node, or from this one. `running` returns the work of a session on this
    /// node.
    pub async fn answer(
        &self,
        body: question::Body,
        running: impl FnOnce(SessionId) -> Vec<Running>,
    ) -> answer::Body {
        match body {
            question::Body::Running(session) => {
                let pieces = session.parse().map(running).unwrap_or_default().into_iter().map(|work| Piece {
                    step: work.step.to_string(),
                    dispatch: work.dispatch.0,
                    started_at: work.started_at.map(|at| at.0),
                    detail: work.detail,
                    progress: work.progress,
                });
                answer::Body::Running(peer::Running { pieces: pieces.collect() })
            }
            body => self.answer_body(body).await,
        }
    }

    async fn answer_body(&self, body: question::Body) -> answer::Body {
        let done = answer::Body::Done(Empty {});
        match body {
            question::Body::Announce(announce) => {
                self.matching.announced(announce);
                done
            }
            question::Body::Offer(offer) => answer::Body::Offered(self.pool.offered(offer)),
            question::Body::Finished(finished) => self.matching.finished(finished).await,
            question::Body::Save(save) => self.matching.save_for(save).await,
            question::Body::Lost(tasks) => self.matching.lost(&tasks),
            question::Body::Present(tasks) => self.matching.present(&tasks),
            question::Body::InHand(shard) => answer::Body::InHand(self.pool.tasks_of_shard(shard)),
            question::Body::Claims(_) => answer::Body::Claims(self.pool.claims()),
            question::Body::Revoke(id) => {
                self.pool.revoke(&id);
                done
            }
            question::Body::Free(free) => {
                self.matching.freed(&free);
                done
            }
            question::Body::Progress(progress) => {
                self.matching.progress(progress);
                done
            }
            question::Body::List(_) => {
                let both = json!({"workers": self.pool.list(), "queues": self.matching.list()});
                answer::Body::List(both.to_string().into())
            }
            // The layers above answer these.
            question::Body::Running(_)
            | question::Body::Measured(_)
            | question::Body::Replicas(_)
            | question::Body::Cache(_) => done,
        }
    }

    /// Returns the load from external workers on this node.
    #[must_use]
    pub fn load(&self) -> Load {
        let (waiting, tasks) = self.matching.load();
        let workers = self.pool.len();
        Load { waiting, workers, is_used: tasks > 0 || workers > 0 }
    }

    /// Number of tasks that wait in a queue without workers, in the shards that this node leads.
    #[must_use]
    pub fn stranded(&self) -> usize {
        self.matching.stranded()
    }

    /// The workers and queues of all reachable nodes, one human-readable list per node.
    pub async fn list(&self) -> Vec<(NodeId, Value)> {
        let lists = self.peers.nodes().into_iter().map(|node| async move {
            let response = request(&self.peers, node, question::Body::List(Empty {})).await;
            let Ok(answer::Body::List(list)) = response else { return None };
            Some((node, serde_json::from_slice(&list).ok()?))
        });
        futures_util::future::join_all(lists).await.into_iter().flatten().collect()
    }

    /// The work of a session in progress, according to its shard's leader. `None` if the leader cannot be reached.
    pub async fn running_at_leader(&self, session: SessionId) -> Option<Vec<Running>> {
        let body = question::Body::Running(session.to_string());
        let response = request_leader(&self.peers, session.shard(), body).await;
        let Ok(answer::Body::Running(running)) = response else { return None };
        let read = |piece: Piece| {
            Some(Running {
                step: piece.step.parse().ok()?,
                dispatch: Dispatch(piece.dispatch),
                started_at: piece.started_at.map(Timestamp),
                detail: piece.detail,
                progress: piece.progress,
            })
        };
        Some(running.pieces.into_iter().filter_map(read).collect())
    }

    /// The steps of a session that wait for a worker or have one, as this node knows them.
    pub(crate) fn running(&self, session: SessionId) -> Vec<Running> {
        self.matching.running(session)
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// Sends a request to a node, and waits for the response.
pub(crate) fn request(
    peers: &Peers,
    node: NodeId,
    body: question::Body,
) -> BoxFuture<'_, Result<answer::Body, AskError>> {
    let message = Question { body: Some(body) }.encode_to_vec();
    // On the heap: most tasks stay on one node, and their futures are copied several times.
    Box::pin(async move {
        let answer = peers.ask(node, message.into(), REQUEST_TIMEOUT).await?;
        Answer::decode(answer).ok().and_then(|answer| answer.body).ok_or(AskError::NoResponse)
    })
}

/// Sends a request to the leader of a shard.
async fn request_leader(
    peers: &Peers,
    shard: ShardId,
    body: question::Body,
) -> Result<answer::Body, AskError> {
    let leader = peers.leader(shard).ok_or(AskError::NotSent)?;
    request(peers, leader, body).await
}
