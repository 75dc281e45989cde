//! Requests of the layers above to the nodes of the region, including this one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use ids::{NodeId, ShardId};
use machine::Command;
use prost::Message as _;
use proto::peer::{Answer, Empty, Question, answer, question, request, response};

use crate::{
    Group, Leadership, Node, ProposeError, ScrubReport,
    group::consistency,
    net::{Links, Service},
};

/// Timeout for a node's response to a request that goes to all.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for another node to read all its rows.
const SCRUB_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Why a request has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    /// The request did not reach the node.
    #[error("the request did not reach the node")]
    NotSent,
    /// The request may have reached the node.
    #[error("the node did not respond")]
    NoResponse,
}

/// Sends requests to the nodes of the region. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    pub(crate) service: Arc<Service>,
    pub(crate) links: Links,
}

impl Peers {
    /// This node.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.service.identity.node
    }

    /// All nodes, this one included.
    #[must_use]
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        let groups = self.service.groups.read();
        // With a layout, shard 0 has all nodes.
        let shards =
            if groups.catalog().is_some_and(|catalog| catalog.layout().is_some()) { 1 } else { groups.len() };
        let members = groups.values().take(shards).flat_map(|group| group.members().into_keys());
        members.chain([self.me()]).collect()
    }

    /// Who leads a shard, if known.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        let groups = self.service.groups.read();
        match groups.get(&shard)?.current_leadership() {
            Leadership::Here { .. } | Leadership::Standby { .. } => Some(self.me()),
            Leadership::Elsewhere { leader } => leader,
        }
    }

    /// Makes a node read every row of all its shards. This may take long.
    ///
    /// # Errors
    ///
    /// The node does not respond.
    pub async fn scrub(&self, node: NodeId) -> Result<Vec<ScrubReport>, AskError> {
        if node == self.me() {
            let shards = self.service.groups.read().hosted().map(Group::shard).collect();
            return Ok(consistency::scrub(&self.service.state, shards).await);
        }
        let body = request::Body::Scrub(Empty {});
        match self.links.forward(node, ShardId(0), body, SCRUB_TIMEOUT).await {
            Ok(response::Body::Scrubbed(scrubbed)) => {
                let report = |shard: proto::peer::scrubbed::Shard| ScrubReport {
                    shard: ShardId(u16::try_from(shard.shard).unwrap_or(u16::MAX)),
                    rows: shard.rows,
                    problem: Some(shard.problem).filter(|problem| !problem.is_empty()),
                };
                Ok(scrubbed.shards.into_iter().map(report).collect())
            }
            Ok(_) | Err(_) => Err(AskError::NoResponse),
        }
    }

    /// Sends a request to every node, including this one. Returns the responses that arrive in time.
    pub async fn ask_all(&self, body: question::Body) -> BTreeMap<NodeId, answer::Body> {
        let request = Bytes::from(Question { body: Some(body) }.encode_to_vec());
        let responses = self.nodes().into_iter().map(|node| {
            let request = request.clone();
            async move {
                let response = self.ask(node, request, REQUEST_TIMEOUT).await.ok()?;
                Some((node, Answer::decode(response).ok()?.body?))
            }
        });
        join_all(responses).await.into_iter().flatten().collect()
    }

    /// Sends a request to a node, which may be this one.
    ///
    /// # Errors
    ///
    /// There is no response. The error says whether the node may have received the request nevertheless.
    pub async fn ask(&self, node: NodeId, payload: Bytes, timeout: Duration) -> Result<Bytes, AskError> {
        if node == self.me() {
            let handler = self.service.request_handler.read().clone().ok_or(AskError::NotSent)?;
            return tokio::time::timeout(timeout, handler(payload)).await.map_err(|_| AskError::NoResponse);
        }
        match self.links.forward(node, ShardId(0), request::Body::Ask(payload), timeout).await {
            Ok(response::Body::Answer(payload)) => Ok(payload),
            Err(crate::net::CallError::NotSent(_)) => Err(AskError::NotSent),
            Ok(response::Body::Problem(_)) => Err(AskError::NotSent),
            Ok(_) | Err(_) => Err(AskError::NoResponse),
        }
    }
}

impl Node {
    /// Sets what admits the commands that other nodes propose through this one. Its result is kept until the command
    /// has an outcome.
    pub fn set_command_gate(
        &self,
        gate: impl Fn(&Group, &Command) -> Result<Box<dyn Send>, ProposeError> + Send + Sync + 'static,
    ) {
        *self.service.command_gate.write() = Some(Arc::new(gate));
    }
}

impl std::fmt::Debug for Peers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Peers").field("me", &self.me()).finish_non_exhaustive()
    }
}
