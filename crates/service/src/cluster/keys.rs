//! Lists and rotates the keys of all nodes.

use std::time::Duration;

use api::{
    Text,
    keys::{DataKey, KeyList, NodeKeys, RotateKeys},
};
use bytes::Bytes;
use ids::Timestamp;
use prost::Message as _;
use proto::peer::{Answer, Empty, Question, answer, question};

use super::Cluster;

/// How long a node may take to list its keys.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long it may take to rotate one, for which it may have to ask a service.
const ROTATE_TIMEOUT: Duration = Duration::from_secs(20);

impl Cluster {
    /// The keys of every node that responds.
    pub async fn keys(&self) -> KeyList {
        self.ask_for_keys(question::Body::Keys(Empty {}), LIST_TIMEOUT).await
    }

    /// Rotates a key on every encrypted node that responds.
    pub async fn rotate_keys(&self, request: RotateKeys) -> KeyList {
        self.ask_for_keys(question::Body::RotateKeys(request.master), ROTATE_TIMEOUT).await
    }

    async fn ask_for_keys(&self, body: question::Body, timeout: Duration) -> KeyList {
        let (peers, request) =
            (self.node().peers(), Bytes::from(Question { body: Some(body) }.encode_to_vec()));
        let requests = peers.nodes().into_iter().map(|node| {
            let (peers, request) = (peers.clone(), request.clone());
            async move { (node, peers.ask(node, request, timeout).await) }
        });
        let mut list = KeyList { nodes: Vec::new(), nodes_missing: Vec::new() };
        for (node, response) in futures_util::future::join_all(requests).await {
            match response.ok().and_then(decode) {
                Some(keys) => list.nodes.push(keys),
                None => list.nodes_missing.push(node.0),
            }
        }
        list
    }

    /// The keys of this node, after it has rotated the one that is asked for.
    pub(super) async fn local_keys(&self, rotation: Option<RotateKeys>) -> answer::Body {
        let node = self.node();
        let mut described = NodeKeys::off(node.identity().node.0);
        if let Some(keys) = node.keys() {
            let rotated = match rotation {
                Some(RotateKeys { master: true }) => keys.rotate_master_key().await,
                Some(RotateKeys { master: false }) => keys.rotate_data_key(node.clock().as_ref()).await,
                None => Ok(()),
            };
            let (listing, progress) = (keys.listing(), keys.progress());
            let state = match listing.keys.len() {
                _ if listing.has_plaintext => "encrypting",
                1 => "encrypted",
                _ => "rotating",
            };
            let data_key = |(id, seconds): (u32, u64)| DataKey {
                id,
                created_at: Text(Timestamp(seconds.saturating_mul(1_000_000))),
            };
            described = NodeKeys {
                node: described.node,
                state: state.into(),
                master: Some(listing.master),
                data_keys: listing.keys.into_iter().map(data_key).collect(),
                values: progress.values.map(|(all, _)| all),
                values_left: progress.values.map(|(_, left)| left),
                problem: progress.problem,
                error: rotated.err().map(|error| error.to_string()),
            };
        }
        answer::Body::Keys(serde_json::to_vec(&described).unwrap_or_default().into())
    }
}

fn decode(response: Bytes) -> Option<NodeKeys> {
    match Answer::decode(response).ok()?.body? {
        answer::Body::Keys(json) => serde_json::from_slice(&json).ok(),
        _ => None,
    }
}
