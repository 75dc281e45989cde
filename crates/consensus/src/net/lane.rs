//! Requests and responses over one stream: requests are sent in order, responses arrive in any order. Queued
//! requests go out as one message, so that the heartbeats of all shards that are due together cost one
//! packet.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::stream;
use parking_lot::Mutex;
use proto::peer::{Request, Requests, request, response};
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
    task::AbortHandle,
    time::Instant,
};
use tonic::Code;

use super::{
    batches::Batches,
    header,
    links::{CallerIdentity, Client, Peer, Refusal, Refusals},
};

/// Maximum number of queued requests. Further ones are refused.
const QUEUE_LEN: usize = 16_384;

/// Why a request has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// It was not sent.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The connection was lost after it was sent.
    #[error("the connection was lost before the response arrived")]
    Broken,
    /// No response arrived in time.
    #[error("timed out waiting for the response")]
    Timeout,
}

type Pending = Arc<Mutex<HashMap<u64, oneshot::Sender<response::Body>>>>;

/// A stream of requests to one peer. It opens on first use, and again after a failure.
pub(crate) struct Lane {
    name: &'static str,
    me: Arc<CallerIdentity>,
    peer: Arc<Peer>,
    runtime: Handle,
    refused: Refusals,
    /// A stream without a response for this long, although a request is pending, is closed.
    silence_max: Duration,
    open: Mutex<Option<Open>>,
    last_id: AtomicU64,
}

struct Open {
    queue: mpsc::Sender<Request>,
    pending: Pending,
    last_response: Arc<Mutex<Instant>>,
    task: AbortHandle,
}

impl Lane {
    pub(crate) fn new(
        name: &'static str,
        me: Arc<CallerIdentity>,
        peer: Arc<Peer>,
        runtime: Handle,
        refused: Refusals,
        silence_max: Duration,
    ) -> Self {
        Self {
            name,
            me,
            peer,
            runtime,
            refused,
            silence_max,
            open: Mutex::default(),
            last_id: AtomicU64::new(0),
        }
    }

    /// Sends a request and waits for the response.
    pub(crate) async fn call(
        &self,
        shard: u16,
        body: request::Body,
        timeout: Duration,
    ) -> Result<response::Body, CallError> {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let (sender, receiver) = oneshot::channel();
        let (pending, last_response) = {
            let mut slot = self.open.lock();
            if slot.as_ref().is_none_or(|open| open.task.is_finished()) {
                *slot = Some(self.open());
            }
            let Some(open) = slot.as_ref() else { return Err(CallError::Broken) };
            open.pending.lock().insert(id, sender);
            let request = Request { id, shard: u32::from(shard), body: Some(body) };
            if open.queue.try_send(request).is_err() {
                open.pending.lock().remove(&id);
                return Err(CallError::NotSent("the send queue is full, or the peer is unreachable".into()));
            }
            (Arc::clone(&open.pending), Arc::clone(&open.last_response))
        };
        let sent_at = Instant::now();
        // Forgets the request if the caller stops waiting.
        let forget = Forget { pending: &pending, id };
        let response = tokio::time::timeout(timeout, receiver).await;
        drop(forget);
        match response {
            Ok(Ok(body)) => Ok(body),
            Ok(Err(_)) => Err(CallError::Broken),
            Err(_) => {
                let since = (*last_response.lock()).max(sent_at);
                if since.elapsed() >= self.silence_max || last_response.lock().elapsed() >= self.silence_max {
                    self.close(&pending);
                }
                Err(CallError::Timeout)
            }
        }
    }

    /// Closes the stream, unless it was already replaced.
    fn close(&self, pending: &Pending) {
        let mut slot = self.open.lock();
        if slot.as_ref().is_some_and(|open| Arc::ptr_eq(&open.pending, pending))
            && let Some(open) = slot.take()
        {
            tracing::debug!(lane = self.name, peer = %self.peer.id, "no response from peer; reconnecting");
            open.task.abort();
            open.pending.lock().clear();
        }
    }

    fn open(&self) -> Open {
        let (queue, receiver) = mpsc::channel(QUEUE_LEN);
        let (pending, last_response) = (Pending::default(), Arc::new(Mutex::new(Instant::now())));
        let run = run(
            Arc::clone(&self.me),
            Arc::clone(&self.peer),
            receiver,
            Arc::clone(&pending),
            Arc::clone(&last_response),
            Arc::clone(&self.refused),
        );
        let (name, peer, unanswered) = (self.name, self.peer.id, Arc::clone(&pending));
        let (refused, disconnections) = (Arc::clone(&self.refused), self.peer.disconnections.clone());
        let task = self.runtime.spawn(async move {
            if let Err(error) = run.await {
                if error.code() == Code::AlreadyExists {
                    let reason = error.message().to_owned();
                    let outdated = error.metadata().contains_key(header::OUTDATED);
                    let refusal = Refusal { reason: reason.clone(), outdated };
                    if refused.lock().insert(peer, refusal).is_none() {
                        tracing::error!(%peer, reason, "peer refused this node");
                    }
                }
                tracing::debug!(lane = name, %peer, error = %error.message(), "connection to peer failed");
            }
            // Dropping the senders tells all waiting callers that no response will arrive.
            unanswered.lock().clear();
            // Nobody listens while the node starts or stops.
            let _ = disconnections.send(peer);
        });
        Open { queue, pending, last_response, task: task.abort_handle() }
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        let open = self.open.lock().take();
        if let Some(open) = open {
            open.task.abort();
        }
    }
}

struct Forget<'a> {
    pending: &'a Pending,
    id: u64,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.pending.lock().remove(&self.id);
    }
}

async fn run(
    me: Arc<CallerIdentity>,
    peer: Arc<Peer>,
    queue: mpsc::Receiver<Request>,
    pending: Pending,
    last_response: Arc<Mutex<Instant>>,
    refused: Refusals,
) -> Result<(), tonic::Status> {
    let mut client: Client = peer.connect().await?;
    let messages = stream::unfold(Batches::new(queue), |mut queue| async move {
        queue.next().await.map(|requests| (Requests { requests }, queue))
    });
    let mut incoming = client.lane(me.request(peer.id, messages)).await?.into_inner();
    refused.lock().remove(&peer.id);
    while let Some(message) = incoming.message().await? {
        *last_response.lock() = Instant::now();
        for response in message.responses {
            let caller = pending.lock().remove(&response.id);
            if let (Some(caller), Some(body)) = (caller, response.body) {
                // The caller may be gone.
                let _ = caller.send(body);
            }
        }
    }
    Ok(())
}
