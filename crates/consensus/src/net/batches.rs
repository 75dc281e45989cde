//! Packs queued messages into batches that the transport accepts.

use prost::Message;
use tokio::sync::mpsc;

/// Maximum number of messages per batch.
const BATCH_LEN: usize = 512;
/// Size in bytes at which a batch is closed. Far below what a connection accepts, so that large messages that were
/// queued together do not break it.
const BATCH_BYTES: usize = 4 << 20;

/// The queued messages of one stream.
pub(super) struct Batches<T> {
    queue: mpsc::Receiver<T>,
    /// The message that did not fit into the last batch.
    next: Option<T>,
}

impl<T: Message> Batches<T> {
    pub(super) fn new(queue: mpsc::Receiver<T>) -> Self {
        Self { queue, next: None }
    }

    /// Waits for a message, and adds those queued behind it. `None` once the queue is closed and empty.
    pub(super) async fn next(&mut self) -> Option<Vec<T>> {
        let first = match self.next.take() {
            Some(message) => message,
            None => {
                let first = self.queue.recv().await?;
                // Other shards that were woken at the same instant are about to queue theirs.
                tokio::task::yield_now().await;
                first
            }
        };
        let mut bytes = first.encoded_len();
        let mut batch = vec![first];
        while batch.len() < BATCH_LEN
            && let Ok(message) = self.queue.try_recv()
        {
            bytes += message.encoded_len();
            if bytes > BATCH_BYTES {
                self.next = Some(message);
                break;
            }
            batch.push(message);
        }
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn batches_are_limited_in_messages_and_bytes() {
        let (sender, queue) = mpsc::channel(1_000);
        let large = vec![7_u8; 1 << 20];
        for _ in 0..10 {
            assert!(sender.try_send(large.clone()).is_ok());
        }
        for _ in 0..600 {
            assert!(sender.try_send(vec![1]).is_ok());
        }
        drop(sender);
        let (mut batches, mut count) = (Batches::new(queue), 0);
        while let Some(batch) = batches.next().await {
            let bytes: usize = batch.iter().map(Message::encoded_len).sum();
            assert!(
                bytes <= BATCH_BYTES && batch.len() <= BATCH_LEN,
                "{} messages, {bytes} bytes",
                batch.len()
            );
            count += batch.len();
        }
        assert_eq!(count, 610);
    }
}
