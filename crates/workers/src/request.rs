//! Requests between the pools and the leaders of all nodes.

use std::time::Duration;

use consensus::{AskError, Peers};
use futures_util::future::BoxFuture;
use ids::{NodeId, ShardId};
use prost::Message as _;
use proto::peer::{Answer, Question, answer, question};

/// Timeout for a response from another node.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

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
    let message = Question { body: Some(body) }.encode_to_vec();
    // On the heap: most tasks stay on one node, and their futures are copied several times.
    Box::pin(async move {
        let answer = peers.ask(node, message.into(), timeout).await?;
        Answer::decode(answer).ok().and_then(|answer| answer.body).ok_or(AskError::NoResponse)
    })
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
