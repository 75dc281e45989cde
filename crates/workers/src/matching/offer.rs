//! Offers of tasks to the nodes that workers are connected to.

use std::sync::Arc;

use consensus::AskError;
use ids::NodeId;
use machine::Work;
use proto::peer::{self, answer, question};

use super::{Lease, Line, Matching, Rank, Slot};
use crate::{Assignment, request::request, unsent};

/// The result of offering a task to a node.
pub enum OfferResult {
    /// A worker has it.
    Accepted(Lease),
    /// No worker of that node has a free slot, or room for a large task. The task is queued again.
    Declined,
    /// Unknown. Its dispatch must be raised before another worker gets it; until then, the lease prevents
    /// that.
    Unknown(Lease),
}

impl Matching {
    /// Assigns a task to a worker of the slot's node.
    pub async fn assign(
        self: &Arc<Self>,
        mut slot: Slot,
        assignment: Box<Assignment>,
        (work, rank): (Work, &Rank),
    ) -> OfferResult {
        let (id, key, is_large) = (assignment.id, (work.session, work.step), assignment.is_large());
        let (lease, more) = {
            let mut state = self.state.lock();
            let lease = self.lease(&mut state, id, &slot.queue, slot.node);
            slot.leased = true;
            (lease, state.queues.get(&slot.queue).is_some_and(|queue| !queue.entries.is_empty()))
        };
        match self.offer(slot.node, assignment, more).await {
            Ok(Some(worker)) => {
                let mut state = self.state.lock();
                let heartbeat = state.heartbeats.get(&slot.node);
                let incarnation = heartbeat.map_or(0, |heartbeat| heartbeat.incarnation);
                if let Some(leased) = state.leased.get_mut(&key).filter(|task| task.dispatch == id.dispatch) {
                    (leased.worker, leased.incarnation) = (worker, incarnation);
                    leased.lost_at = None;
                }
                let slots =
                    state.queues.get_mut(&slot.queue).and_then(|queue| queue.nodes.get_mut(&slot.node));
                if slots.is_some_and(|slots| slots.accept(is_large)) {
                    self.start_queued(state, &slot.queue);
                }
                OfferResult::Accepted(lease)
            }
            response @ (Ok(None) | Err(AskError::NotSent)) => {
                let mut state = self.state.lock();
                let queue = state.queues.entry(Arc::clone(&slot.queue)).or_default();
                let slots = queue.nodes.entry(slot.node).or_default();
                slots.decline(is_large);
                if response.is_err() {
                    // Until the node announces itself again.
                    slots.capacity = 0;
                }
                state.enqueue(&slot.queue, work, (slot.due, rank), Line::put_back);
                drop(state);
                drop(lease);
                OfferResult::Declined
            }
            Err(AskError::NoResponse) => {
                // The node may be gone. It gets no tasks until it announces itself again.
                let mut state = self.state.lock();
                let nodes = state.queues.get_mut(&slot.queue).map(|queue| &mut queue.nodes);
                if let Some(slots) = nodes.and_then(|nodes| nodes.get_mut(&slot.node)) {
                    slots.capacity = 0;
                }
                OfferResult::Unknown(lease)
            }
        }
    }

    /// Offers a task to the workers of a node. Returns the name of the worker that took it.
    async fn offer(
        &self,
        node: NodeId,
        assignment: Box<Assignment>,
        more: bool,
    ) -> Result<Option<Arc<str>>, AskError> {
        let me = self.peers.me();
        if node == me {
            return Ok(self.pool.assign(assignment, me, more));
        }
        let reserved = assignment.is_large().then(|| unsent::reserve(&assignment));
        if matches!(reserved, Some(None)) {
            return Ok(None);
        }
        let offer = peer::Offer {
            id: Some(assignment.id.message()),
            tenant: assignment.queue.tenant.clone(),
            queue: assignment.queue.queue.clone(),
            version: assignment.queue.version.clone(),
            path: assignment.path,
            attempt: assignment.attempt,
            input: assignment.input,
            timeout_ms: assignment.timeout_ms,
            traceparent: assignment.traceparent,
            saved: assignment.saved,
            journal: assignment.journal,
            renewal: assignment.renewal,
            idempotency_key: Some(assignment.idempotency_key),
            resources: assignment.resources,
            trial: assignment.is_trial,
            from: me.0,
            more,
        };
        match request(&self.peers, node, question::Body::Offer(offer)).await? {
            answer::Body::Offered(offered) => {
                Ok(Some(offered.worker).filter(|worker| !worker.is_empty()).map(Arc::from))
            }
            _ => Err(AskError::NoResponse),
        }
    }
}
