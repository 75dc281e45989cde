//! A replicated shard, as one node sees it.

mod batcher;
pub(crate) mod calls;
pub(crate) mod catch_up;
pub(crate) mod chunks;
pub(crate) mod consistency;
pub(crate) mod copies;
mod disk;
pub(crate) mod effects;
mod failover;
mod heartbeats;
pub(crate) mod history;
pub(crate) mod leadership;
pub(crate) mod members;
pub(crate) mod place;
mod predecessors;
pub(crate) mod progress;
mod reads;
pub(crate) mod relay;
mod remote;
pub(crate) mod repair;
pub(crate) mod replica;
pub(crate) mod retire;
mod start;
pub(crate) mod transfer;
pub(crate) mod watchers;

use std::{sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, Either};
use ids::{Epoch, NodeId, ShardId, Timestamp};
use machine::{Command, Effect, Outcome, Refusal};
use parking_lot::Mutex;
use storage::{StateDb, View};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use crate::{
    Clock as _, ClusterClock, ConsistencyCheck, Effects, Permission,
    group::{
        batcher::{COMMAND_BYTES_MAX, Proposal, ProposalResult, Proposed, ShardTime},
        calls::Calls,
        chunks::Route,
        copies::Copies,
        failover::Suspicion,
        place::MovingTo,
        predecessors::Predecessors,
        reads::Rounds,
        remote::{Remote, Served},
        replica::Replica,
    },
    mutants::{self, Mutant},
    net::Links,
    node::stop::Stop,
    raft::{Commits, Raft},
};

/// Timeout of a request to the leader, and for a new leader to become known here.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Who leads a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leadership {
    /// Another node leads, or no leader is known.
    Elsewhere {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// This node leads and has applied the first entry of its term, so it may act.
    Here {
        /// The leader's term.
        term: u64,
    },
    /// This node leads, but another cluster owns the shard, or may: only that cluster's entries are applied. Also
    /// while the shard [is gated](Group::is_gated).
    Standby {
        /// The leader's term.
        term: u64,
    },
}

/// Why a command has no outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Another node leads, or the leader has no quorum; the command was not proposed.
    #[error("another node leads this shard")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The shard's queue is full, or its leader admits no start; the command was not proposed.
    #[error("the node has more work than it can do; retry in {} s", .retry_after_ms.div_ceil(1_000))]
    Overloaded {
        /// When to retry, in milliseconds.
        retry_after_ms: u64,
    },
    /// Writes are stopped; the command was not proposed.
    #[error("writes are stopped: {reason}")]
    WritesStopped {
        /// The reason, such as a full disk.
        reason: String,
    },
    /// The command may or may not have been committed: retry with the same ids.
    #[error("the outcome is unknown: the leader changed or lost its quorum, or the node is stopping")]
    Unknown,
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopped,
    /// Another cluster owns the shard; the command was not proposed.
    #[error("another cluster owns this shard")]
    NotOwner,
}

/// A linearizable read failed, because the shard's leader is unknown or unavailable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the shard's leader is unavailable")]
pub struct ReadError {
    /// The leader, if known.
    pub leader: Option<NodeId>,
}

impl From<ReadError> for ProposeError {
    fn from(error: ReadError) -> Self {
        Self::NotLeader { leader: error.leader }
    }
}

/// A handle to a shard. It stays the same while replicas come to this node and leave it.
#[derive(Clone)]
pub struct Group {
    pub(crate) shard: ShardId,
    replica: watch::Sender<Arc<Replica>>,
    remote: Arc<Remote>,
    served: Arc<Served>,
    moving_to: MovingTo,
    links: Links,
    calls: watch::Sender<Calls>,
    /// See [`crate::NodeOptions::drain_time`].
    drain_time: Duration,
    /// A permit for each chunk that may be in flight.
    chunk_window: Arc<Semaphore>,
    leadership: watch::Receiver<Leadership>,
    rounds: Arc<Rounds>,
    predecessors: Arc<Mutex<Predecessors>>,
    suspicion: Arc<Mutex<Option<Suspicion>>>,
    effects: Effects,
    state: Arc<StateDb>,
    stopped: watch::Receiver<Option<Stop>>,
    acts: watch::Receiver<Permission>,
    clock: Arc<ClusterClock>,
    time: ShardTime,
    last_check: Arc<Mutex<Option<(ConsistencyCheck, Timestamp)>>>,
    /// Unless no other cluster is configured.
    copies: Option<Arc<Copies>>,
}

impl Group {
    /// The shard.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// The node that this replica is on.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.links.me().node
    }

    /// This node's replica, which is empty unless the node is a member of the shard.
    fn replica(&self) -> Arc<Replica> {
        Arc::clone(&self.replica.borrow())
    }

    /// The replica's Raft instance, for the messages of its peers and to shut it down.
    pub(crate) fn raft(&self) -> Raft {
        self.replica().raft.clone()
    }

    /// When followers learn of commits.
    pub(crate) fn commits(&self) -> Commits {
        self.replica().commits.clone()
    }

    /// The epoch of the last entry that this node knows.
    fn epoch(&self) -> Epoch {
        if self.reads_remotely() {
            return self.remote.row().unwrap_or_default().epoch;
        }
        self.replica.borrow().machine.epoch()
    }

    /// Who leads now.
    ///
    /// A copy: the channel is locked while a reference into it exists, and borrowing it twice on one thread would
    /// block forever once a writer waits in between.
    #[must_use]
    pub fn current_leadership(&self) -> Leadership {
        *self.leadership.borrow()
    }

    /// Whether this node leads the shard and may act.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.current_leadership(), Leadership::Here { .. })
    }

    /// Whether this node leads the shard, whichever cluster owns it.
    #[must_use]
    pub fn leads(&self) -> bool {
        !matches!(self.current_leadership(), Leadership::Elsewhere { .. })
    }

    fn permission(&self) -> Permission {
        *self.acts.borrow()
    }

    /// Whether this node may act if its cluster owns the shard; see [`crate::NodeOptions::acts`].
    #[must_use]
    pub fn may_act(&self) -> bool {
        self.permission().covers(self.epoch(), self.clock.boot())
    }

    /// Whether this node may act, and no other cluster can have taken over. Only then may it answer or begin a call.
    #[must_use]
    pub fn is_certain(&self) -> bool {
        self.permission().is_certain(self.epoch(), self.clock.boot())
    }

    /// Whether this cluster owns the shard, and this node may at least propose [`Command::World`].
    #[must_use]
    pub fn has_consent(&self) -> bool {
        self.is_owned() && self.permission().consents(self.epoch(), self.clock.boot())
    }

    /// Whether this cluster owns the shard, but this node has no consent to act for it.
    pub(crate) fn lacks_permission(&self) -> bool {
        self.is_owned() && !self.has_consent()
    }

    /// Whether this cluster owns the shard, as far as this node has applied its log.
    #[must_use]
    pub fn is_owned(&self) -> bool {
        if self.reads_remotely() {
            // Without the shard's row, only a cluster that has no partner can be sure.
            let cluster = self.links.me().cluster;
            return self.remote.row().map_or_else(|| !self.has_copies(), |row| row.is_owned_by(cluster));
        }
        self.replica.borrow().machine.is_owned()
    }

    /// Whether this replica has data below [`machine::MACHINE_VERSION_MIN`].
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        self.is_hosted() && self.replica.borrow().machine.is_outdated()
    }

    /// Whether this cluster has yet to raise the shard to [`machine::MACHINE_VERSION_MIN`]. Until it has, the shard
    /// takes only `Finalize` and `BeginEpoch`, and this node does not act as its leader.
    #[must_use]
    pub fn is_gated(&self) -> bool {
        self.is_outdated() && self.is_owned()
    }

    /// Refuses a command that the old rules of a gated shard might apply differently than its proposer expects.
    fn check_gate(&self, command: &Command) -> Result<(), ProposeError> {
        if self.is_gated() && !matches!(command, Command::Finalize { .. } | Command::BeginEpoch { .. }) {
            // Callers wait this out like an election.
            return Err(ProposeError::NotLeader { leader: None });
        }
        Ok(())
    }

    /// Who leads, as a receiver that is notified of changes.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// The shard's time, which decides when its timers are due. It may be far from the wall clock. `None` if
    /// another node leads, or if this one has proposed nothing in its term yet.
    #[must_use]
    pub fn now(&self) -> Option<Timestamp> {
        let Leadership::Here { term } = self.current_leadership() else { return None };
        self.time.now(term, self.clock.as_ref())
    }

    /// The effects of the shard.
    #[must_use]
    pub fn effects(&self) -> &Effects {
        &self.effects
    }

    /// Takes over the effects of a term's entries from now on, with a view of that moment. Work is either in the view
    /// or comes through the receiver, never both. An earlier receiver gets no more effects.
    ///
    /// The shard keeps applying entries while the view is read, which takes long if millions of sessions wait.
    #[must_use]
    pub fn take_effects(&self, term: u64) -> (View<'_>, mpsc::Receiver<Effect>) {
        self.effects.take(term, || self.state.view(self.shard))
    }

    /// Proposes a command through the shard's leader. Returns its outcome once it is applied here. Dropping the
    /// future does not withdraw the command, once the chunks of its large values are replicated.
    ///
    /// # Errors
    ///
    /// The outcome is unavailable. The error says whether the command may have been proposed nevertheless.
    pub async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        if !command.needs_chunks() {
            return self.propose_stored(command).await;
        }
        let propose = move |stored: Command| async move {
            self.propose_stored(stored).await.map(|outcome| (outcome, 0))
        };
        Box::pin(self.with_chunks(Route::Leader, command, propose)).await.map(|(outcome, _)| outcome)
    }

    /// Like [`Group::propose`], for a command whose values are in their stored form.
    pub(crate) async fn propose_stored(&self, command: Command) -> Result<Outcome, ProposeError> {
        let leadership = self.current_leadership();
        let leader = match leadership {
            Leadership::Here { .. } | Leadership::Standby { .. } => {
                return tokio::select! {
                    biased;
                    result = self.propose_stored_here(command) => result.map(|(outcome, _)| outcome),
                    () = self.until_cut_off() => Err(ProposeError::Unknown),
                };
            }
            Leadership::Elsewhere { leader } => leader.ok_or(ProposeError::NotLeader { leader })?,
        };
        // A leader of the previous release has no gate.
        self.check_gate(&command)?;
        if !self.is_hosted() {
            return Box::pin(self.propose_remotely(leader, &command)).await;
        }
        let (outcome, index) = Box::pin(self.links.propose(leader, self.shard, &command)).await?;
        // So that the caller's next read on this node sees the result.
        // The command is committed, even if this replica stops.
        self.until_visible(index).await;
        Ok(outcome)
    }

    /// Completes once no quorum has acknowledged this leader for two leases. Takes at least that long.
    async fn until_cut_off(&self) {
        let limit = 2 * leadership::LEASE_HEARTBEATS * self.links.heartbeat();
        loop {
            tokio::time::sleep(limit).await;
            if leadership::quorum_age(&self.replica().raft) >= limit {
                return;
            }
        }
    }

    /// Proposes a command if this node leads. Returns its outcome and the index of its entry. The command is queued
    /// by the call, whether or not the future is polled, unless it has large values: then the future first replicates
    /// their chunks. The index is 0 if they are refused without an entry.
    ///
    /// Unlike [`Group::propose`], this waits for as long as the entry may still be committed in this term, even without
    /// a quorum. So a caller that retries after reading the tables never has two attempts in flight.
    ///
    /// # Errors
    ///
    /// See [`Group::propose`].
    pub fn propose_here(
        &self,
        command: Command,
    ) -> impl Future<Output = Result<(Outcome, u64), ProposeError>> + use<> {
        if !command.needs_chunks() {
            return Either::Left(self.propose_stored_here(command));
        }
        let group = self.clone();
        let chunked: BoxFuture<'static, ProposalResult> = Box::pin(async move {
            group.with_chunks(Route::Here, command, |stored: Command| group.propose_stored_here(stored)).await
        });
        Either::Right(chunked)
    }

    /// Like [`Group::propose_here`], for a command whose values are in their stored form.
    fn propose_stored_here(&self, command: Command) -> impl Future<Output = ProposalResult> + use<> {
        let urgent = is_urgent(&command).then(|| self.replica().commits.clone());
        // At once, or the command would take up room in the future of every caller.
        let queued = self.queue_command(command);
        async move {
            let (outcome, index) = queued?.await.unwrap_or(Err(ProposeError::Unknown))?;
            if let Some(commits) = urgent {
                commits.expedite(index);
            }
            Ok((outcome, index))
        }
    }

    fn queue_command(&self, command: Command) -> Result<oneshot::Receiver<ProposalResult>, ProposeError> {
        let stopped = self.stopped.borrow().clone();
        if let Some(Stop { reason, .. }) = stopped.filter(|stop| stop.refuses(&command)) {
            return Err(ProposeError::WritesStopped { reason });
        }
        self.check_gate(&command)?;
        if mutants::is_on(Mutant::AcknowledgeEarly)
            && let Some(outcome) = self.acknowledge_early(&command)
        {
            let (reply, early) = oneshot::channel();
            let _ = reply.send(Ok((outcome, 0)));
            return Ok(early);
        }
        self.enqueue(Proposed::Command(command))
    }

    fn enqueue(&self, proposed: Proposed) -> Result<oneshot::Receiver<ProposalResult>, ProposeError> {
        let (reply, outcome) = oneshot::channel();
        let proposal = Proposal { bytes: proposed.bytes(), proposed, reply };
        if proposal.bytes > COMMAND_BYTES_MAX && matches!(proposal.proposed, Proposed::Command(_)) {
            let what = "the size of the request without its large values".to_owned();
            let refusal = Refusal::TooLarge { what, limit: COMMAND_BYTES_MAX as u64 };
            let _ = proposal.reply.send(Ok((Outcome::Refused(refusal), 0)));
            return Ok(outcome);
        }
        self.replica().proposals.try_send(proposal).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ProposeError::Overloaded { retry_after_ms: 100 },
            mpsc::error::TrySendError::Closed(_) => ProposeError::Stopped,
        })?;
        Ok(outcome)
    }

    /// Proposes a command and acknowledges it without waiting for the result.
    fn acknowledge_early(&self, command: &Command) -> Option<Outcome> {
        let outcome = match command {
            Command::Signal { .. } => Outcome::Done,
            _ => return None,
        };
        self.enqueue(Proposed::Command(command.clone())).ok().map(|_| outcome)
    }

    /// Number of commands queued on this node.
    #[must_use]
    pub fn waiting(&self) -> usize {
        let proposals = &self.replica().proposals;
        proposals.max_capacity() - proposals.capacity()
    }
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group").field("shard", &self.shard).finish_non_exhaustive()
    }
}

/// Whether followers must learn of a command at once, because they act on its rows without asking the leader.
fn is_urgent(command: &Command) -> bool {
    use Command::{ApplyWorkflow, ClearCache, Finalize, LimitQueue, LimitTenant, Tenant, Token};
    matches!(
        command,
        ApplyWorkflow { .. }
            | ClearCache { .. }
            | Finalize { .. }
            | LimitQueue { .. }
            | LimitTenant { .. }
            | Tenant { .. }
            | Token(_)
    )
}
