//! Requests between the pools and the leaders of all nodes.

use std::time::Duration;

use consensus::{AskError, Peers};
use futures_util::future::BoxFuture;
use ids::{NodeId, ShardId};
use offload::offload;
use prost::Message as _;
use proto::{
    peer::{Answer, Question, QuestionPiece, answer, question},
    pieces::{self, PIECE_BYTES_MAX, WHOLE_BYTES_MAX},
};

/// Timeout for a response from another node.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Further time for a long request, whose value has to be replicated.
const TIMEOUT_PER_MIB: Duration = Duration::from_secs(1);

/// Sends a request to a node, and waits for the response.
pub(crate) fn request(
    peers: &Peers,
    node: NodeId,
    body: question::Body,
) -> BoxFuture<'_, Result<answer::Body, AskError>> {
    request_within(peers, node, body, REQUEST_TIMEOUT)
}

/// Like [`request`], with a timeout of its own.
pub(crate) fn request_within(
    peers: &Peers,
    node: NodeId,
    body: question::Body,
    timeout: Duration,
) -> BoxFuture<'_, Result<answer::Body, AskError>> {
    let question = Question { body: Some(body) };
    let message = offload(question.encoded_len(), || question.encode_to_vec());
    // On the heap: most tasks stay on one node, and their futures are copied several times.
    Box::pin(async move {
        let timeout = timeout + TIMEOUT_PER_MIB * u32::try_from(message.len() >> 20).unwrap_or(0);
        // Only large values make a message this long, so every node understands its pieces. Other requests get their
        // turns between them.
        if message.len() <= WHOLE_BYTES_MAX {
            return ask(peers, node, message, timeout).await;
        }
        let (id, total) = (rand::random::<u64>(), message.len());
        for (index, piece) in pieces::divide(message.into()).enumerate() {
            let offset = index * PIECE_BYTES_MAX;
            let is_last = offset + piece.data.len() == total;
            let transfer = QuestionPiece { id, offset: offset as u64, piece: Some(piece) };
            let message = Question { body: Some(question::Body::Transfer(transfer)) }.encode_to_vec();
            if is_last {
                return ask(peers, node, message, timeout).await;
            }
            let answer = ask(peers, node, message, REQUEST_TIMEOUT + TIMEOUT_PER_MIB).await;
            if !matches!(answer, Ok(answer::Body::Done(_))) {
                break;
            }
        }
        // Without its last piece, a request has no effect.
        Err(AskError::NotSent)
    })
}

async fn ask(
    peers: &Peers,
    node: NodeId,
    message: Vec<u8>,
    timeout: Duration,
) -> Result<answer::Body, AskError> {
    let answer = peers.ask(node, message.into(), timeout).await?;
    Answer::decode(answer).ok().and_then(|answer| answer.body).ok_or(AskError::NoResponse)
}

/// Sends a request to the leader of a shard.
pub(crate) async fn request_leader(
    peers: &Peers,
    shard: ShardId,
    body: question::Body,
) -> Result<answer::Body, AskError> {
    let leader = peers.leader(shard).ok_or(AskError::NotSent)?;
    request(peers, leader, body).await
}
