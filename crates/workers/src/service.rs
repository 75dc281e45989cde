//! Starts both parts of a node, and answers the requests of other nodes.

use std::{sync::Arc, time::Duration};

use consensus::{Clock, Groups, Peers};
use ids::{Dispatch, NodeId, SessionId, Timestamp};
use proto::peer::{self, Empty, answer, question, running::Piece};
use shares::Shares;

use crate::{
    Listing, Matching, Pool, Running, Streams, Timeouts, matching, pool,
    request::{REQUEST_TIMEOUT, request, request_leader, request_within},
    streams::POLL_WAIT,
    transfers::{self, Received, Transfers},
};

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
    /// The queues and leases of the shards that this node leads.
    pub matching: Arc<Matching>,
    pool: Arc<Pool>,
    shares: Arc<Shares>,
    transfers: Arc<Transfers>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Workers {
    /// Starts both parts, and the renewal of the node's shares. They stop when this is dropped.
    #[must_use]
    pub fn start(
        peers: Peers,
        groups: Groups,
        clock: Arc<dyn Clock>,
        timeouts: Timeouts,
        shares: Arc<Shares>,
    ) -> Self {
        let pool = Arc::new(Pool::new(peers.clone(), timeouts, Arc::clone(&shares)));
        let local = Arc::<Pool>::clone(&pool);
        let matching =
            Arc::new(Matching::new(peers.clone(), local, groups, clock, timeouts, Arc::clone(&shares)));
        pool.connect_matching(&matching);
        shares.install(&pool);
        let transfers = Arc::<Transfers>::default();
        let tasks = vec![
            tokio::spawn(transfers::expire(Arc::clone(&transfers))),
            tokio::spawn(pool::pin_sessions(Arc::clone(&pool))),
            tokio::spawn(pool::announce(Arc::clone(&pool))),
            tokio::spawn(pool::expire_workers(Arc::clone(&pool))),
            tokio::spawn(pool::share_limits(Arc::clone(&pool), Arc::clone(&matching))),
            tokio::spawn(matching::expire_leases(Arc::clone(&matching))),
            tokio::spawn(Arc::clone(&matching.streams).expire()),
            tokio::spawn(Arc::clone(&shares).run()),
        ];
        Self { peers, matching, pool, shares, transfers, tasks }
    }

    /// The region's shares of the limits that count all regions together.
    #[must_use]
    pub fn shares(&self) -> &Arc<Shares> {
        &self.shares
    }

    /// Number of a tenant's workers that are connected to this node.
    #[must_use]
    pub fn connected(&self, tenant: &str) -> u64 {
        self.pool.count(tenant)
    }

    /// The workers connected to this node.
    #[must_use]
    pub fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    /// What agents and workers write in the shards that this node leads.
    #[must_use]
    pub fn streams(&self) -> &Arc<Streams> {
        &self.matching.streams
    }

    /// Asks the leader what a session's steps have written. `None` if it cannot be reached.
    pub async fn poll_stream(
        &self,
        session: SessionId,
        poll: peer::StreamPoll,
    ) -> Option<peer::StreamPieces> {
        let leader = self.peers.leader(session.shard())?;
        if leader == self.peers.me() {
            return Some(self.streams().poll(&poll).await);
        }
        let timeout = if poll.is_final { REQUEST_TIMEOUT } else { POLL_WAIT + REQUEST_TIMEOUT };
        match request_within(&self.peers, leader, question::Body::Stream(poll), timeout).await {
            Ok(answer::Body::Stream(pieces)) => Some(pieces),
            _ => None,
        }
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
            question::Body::Transfer(transfer) => {
                let body = match self.transfers.add(transfer) {
                    Received::Request(body) => *body,
                    Received::Answer(answer) => return answer,
                };
                Box::pin(self.answer_body(body)).await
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
            question::Body::Output(output) => {
                self.matching.output(&output);
                done
            }
            question::Body::List(_) => self.listing(None),
            question::Body::ListAfter(after) => self.listing(after.parse().ok()),
            // The layers above answer these.
            question::Body::Running(_)
            | question::Body::Transfer(_)
            | question::Body::Measured(_)
            | question::Body::Unsent(_)
            | question::Body::Replicas(_)
            | question::Body::Examine(_)
            | question::Body::ProbeFor(_)
            | question::Body::Keys(_)
            | question::Body::RotateKeys(_)
            | question::Body::Checkpoint(_)
            | question::Body::Stream(_)
            | question::Body::Witness(_)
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

    fn listing(&self, after: Option<SessionId>) -> answer::Body {
        // First, so that the queues have the tasks of each of them.
        let shards = Some(self.matching.led_shards());
        let listing = Listing { workers: self.pool.list(), queues: self.matching.list(after), shards };
        answer::Body::List(serde_json::to_vec(&listing).unwrap_or_default().into())
    }

    /// The workers and queues of all reachable nodes, with the stranded sessions that follow `after`, and the numbers
    /// of the other nodes.
    pub async fn list(&self, after: Option<SessionId>) -> (Vec<(NodeId, Listing)>, Vec<u64>) {
        let mut silent = self.peers.nodes();
        let listings = self.gather(after, REQUEST_TIMEOUT).await;
        for (node, _) in &listings {
            silent.remove(node);
        }
        (listings, silent.into_iter().map(|node| node.0).collect())
    }

    /// The workers and queues of the nodes that respond in time.
    pub async fn list_within(&self, timeout: Duration) -> Vec<(NodeId, Listing)> {
        self.gather(None, timeout).await
    }

    async fn gather(&self, after: Option<SessionId>, timeout: Duration) -> Vec<(NodeId, Listing)> {
        let lists = self.peers.nodes().into_iter().map(|node| async move {
            let body = match after {
                Some(after) => question::Body::ListAfter(after.to_string()),
                None => question::Body::List(Empty {}),
            };
            let response = request(&self.peers, node, body);
            let response = tokio::time::timeout(timeout, response).await;
            let Ok(Ok(answer::Body::List(list))) = response else { return None };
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
    pub fn running(&self, session: SessionId) -> Vec<Running> {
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
