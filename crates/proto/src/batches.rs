//! Several messages as one. For a client in Python or JavaScript, a message costs much more than its bytes do.

use prost::Message;

use crate::{
    api::{FromWorker, NodeBatch, ToWorker, from_worker, to_worker},
    pieces::PIECE_BYTES_MAX,
};

/// What a message takes in a batch beside its own bytes, and the batch itself, at most.
const FRAME_BYTES: usize = 8;

/// Joins consecutive messages into batches that need no pieces. One that is left alone stays as it is.
pub fn pack<M: Message>(messages: Vec<M>, join: impl Fn(Vec<M>) -> M) -> Vec<M> {
    if messages.len() < 2 {
        return messages;
    }
    let (mut batches, mut bytes) = (Vec::<Vec<M>>::new(), 0);
    for message in messages {
        let len = message.encoded_len() + FRAME_BYTES;
        match batches.last_mut().filter(|_| bytes + len <= PIECE_BYTES_MAX) {
            Some(batch) => batch.push(message),
            None => {
                batches.push(vec![message]);
                bytes = FRAME_BYTES;
            }
        }
        bytes += len;
    }
    batches.into_iter().map(|batch| <[M; 1]>::try_from(batch).map_or_else(&join, |[only]| only)).collect()
}

/// The messages for a worker, in batches if it understands them.
#[must_use]
pub fn to_worker(messages: Vec<to_worker::Message>, takes_batches: bool) -> Vec<ToWorker> {
    let messages = messages.into_iter().map(|message| ToWorker { message: Some(message) }).collect();
    let join = |messages| ToWorker { message: Some(to_worker::Message::Batch(NodeBatch { messages })) };
    if takes_batches { pack(messages, join) } else { messages }
}

/// The messages in a worker's batch, or else the message itself.
pub fn from_worker(message: FromWorker) -> impl Iterator<Item = Option<from_worker::Message>> {
    let (single, batch) = match message.message {
        Some(from_worker::Message::Batch(batch)) if !batch.messages.is_empty() => (None, batch.messages),
        message => (Some(message), Vec::new()),
    };
    single.into_iter().chain(batch.into_iter().map(|inner| inner.message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_keep_the_order_and_need_no_pieces() {
        let sizes = [1, PIECE_BYTES_MAX / 2, 2, PIECE_BYTES_MAX / 2, 2 * PIECE_BYTES_MAX, 3, 4];
        let packed = to_worker(sizes.map(|len| to_worker::Message::Recorded("x".repeat(len))).into(), true);
        let lens = |message: &ToWorker| match &message.message {
            Some(to_worker::Message::Batch(batch)) => {
                batch.messages.iter().map(Message::encoded_len).collect()
            }
            _ => vec![message.encoded_len()],
        };
        let packed: Vec<Vec<usize>> = packed.iter().map(lens).collect();
        assert_eq!(packed.iter().map(Vec::len).collect::<Vec<_>>(), [3, 1, 1, 2]);
        assert!(
            packed.concat().iter().zip(sizes).all(|(len, size)| (size..size + FRAME_BYTES).contains(len))
        );
    }
}
