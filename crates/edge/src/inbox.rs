//! The messages between a worker and a node, as they arrive. A large one is read only when there is memory for it.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, Stream, StreamExt as _, future::BoxFuture};
use headroom::{FREE_BYTES, Lease, Pool};
use offload::offload;
use proto::pieces::{Divisible, Joiner, VALUE_BYTES_MAX};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

/// A message exists as it has arrived, decoded, and encoded for its next stop.
const COPIES: usize = 3;
/// While a message waits, the heartbeats behind it cannot arrive. An empty message stands in for them this often.
const SIGN_INTERVAL: Duration = Duration::from_millis(100);
/// After this time without memory, the connection ends. That frees what it holds, and its sender repeats the message.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Maximum time between two pieces of a message.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The memory of a large message. Whoever keeps a part of the message keeps this too.
pub type Memory = Option<Arc<Lease>>;

/// Joins the pieces of a stream into messages.
pub struct Inbox<S, M> {
    incoming: S,
    joiner: Joiner,
    pool: Pool,
    tenant: Arc<str>,
    /// A message or its first piece, the memory that it waits for, and since when.
    waiting: Option<(M, BoxFuture<'static, Lease>, Instant)>,
    /// That of the message whose pieces are arriving.
    lease: Option<Lease>,
    /// When the next sign of life or the next piece is due.
    due: Instant,
}

impl<S: Stream<Item = Result<M, Status>> + Unpin, M: Divisible> Inbox<S, M> {
    /// Large messages draw from `pool`, on the account of `tenant`.
    pub fn new(incoming: S, pool: Pool, tenant: &str) -> Self {
        let (joiner, due) = (Joiner::default(), Instant::now());
        Self { incoming, joiner, pool, tenant: tenant.into(), waiting: None, lease: None, due }
    }

    /// The next message; `None` at the end. It is empty while pieces or memory are missing. Nothing is lost if the
    /// future is dropped.
    pub async fn next(&mut self) -> Result<Option<(M, Memory)>, Status> {
        if self.waiting.is_none() {
            let is_joining = self.joiner.received() > 0;
            let message = if is_joining {
                let late = |_| Status::deadline_exceeded("the next piece of a message is overdue");
                timeout_at(self.due, self.incoming.next()).await.map_err(late)?
            } else {
                self.incoming.next().await
            };
            let Some(message) = message.transpose()? else { return Ok(None) };
            let len = message.piece().map_or_else(|| message.encoded_len(), |piece| piece.total as usize);
            if is_joining || len <= FREE_BYTES {
                return self.join(message).map(Some);
            }
            let (pool, tenant, now) = (self.pool.clone(), Arc::clone(&self.tenant), Instant::now());
            let lease = async move { pool.reserve(&tenant, COPIES * len.min(VALUE_BYTES_MAX)).await };
            (self.waiting, self.due) = (Some((message, lease.boxed(), now)), now + SIGN_INTERVAL);
        }
        if let Some((_, lease, since)) = &mut self.waiting {
            let Ok(lease) = timeout_at(self.due, lease).await else {
                if since.elapsed() >= WAIT_MAX {
                    return Err(Status::unavailable("there is no memory for a large message"));
                }
                self.due = Instant::now() + SIGN_INTERVAL;
                return Ok(Some((M::default(), None)));
            };
            self.lease = Some(lease);
        }
        self.waiting.take().map(|(message, ..)| self.join(message)).transpose()
    }

    fn join(&mut self, message: M) -> Result<(M, Memory), Status> {
        let is_piece = message.piece().is_some();
        let message = offload(self.joiner.received(), || self.joiner.join(message))?;
        if self.joiner.received() == 0 {
            return Ok((message, self.lease.take().map(Arc::new)));
        }
        if is_piece {
            self.due = Instant::now() + PAUSE_MAX;
        }
        Ok((message, None))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use headroom::{Headroom, Use};
    use proto::{
        api::{ToWorker, to_worker::Message},
        pieces::{self, PIECE_BYTES_MAX},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_large_message_waits_for_memory_and_its_sender_stays_alive() {
        let pool = Headroom::new(16 << 20).pool(Use::Requests);
        let large = ToWorker { message: Some(Message::Recorded("x".repeat(5 * PIECE_BYTES_MAX / 2))) };
        // Two messages of three pieces, and the beginning of a third.
        let sent = (0..3).flat_map(|_| pieces::split(large.clone(), PIECE_BYTES_MAX)).take(7);
        let mut inbox = Inbox::new(stream::iter(sent.map(Ok)).chain(stream::pending()), pool.clone(), "a");
        let mut receive = async |count: usize| {
            for _ in 1..count {
                assert!(inbox.next().await.unwrap().unwrap().0.message.is_none());
            }
            inbox.next().await.map(Option::unwrap)
        };
        let (first, memory) = receive(3).await.unwrap();
        assert!(first == large && memory.is_some());
        assert!(receive(20).await.unwrap().0.message.is_none() && pool.usage().waiting == 1);
        drop(memory);
        assert!(receive(3).await.unwrap().0 == large);
        assert_eq!(receive(2).await.unwrap_err().code(), tonic::Code::DeadlineExceeded);
        drop(inbox);
        assert_eq!(pool.usage().held, 0);
    }
}
