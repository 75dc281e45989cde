//! The slots of all nodes, whichever of the two releases they run.

use std::collections::BTreeMap;

use consensus::{Node, Peers};
use futures_util::future::join_all;
use ids::{NodeId, Timestamp};
use prost::Message as _;
use proto::peer::{answer, question};
use sla::{Cell, Maintenance, message, release_0_4};

use super::SPANS;

/// What the nodes that responded have measured below feature level 5.
#[derive(Debug)]
pub(crate) struct ClusterSlots {
    asked_at: Timestamp,
    nodes: BTreeMap<NodeId, message::Slots>,
}

impl ClusterSlots {
    /// Asks every node for all the slots that it keeps.
    pub(crate) async fn ask(node: &Node) -> Self {
        let (peers, asked_at) = (node.peers(), node.clock().wall());
        let requests = SPANS.map(|span| {
            let seconds = release_0_4::seconds(span).unwrap_or_default();
            let from = release_0_4::oldest_slot(span, asked_at);
            ask_measured(&peers, message::Wanted { seconds, from, gauges: false })
        });
        let mut responses = join_all(requests).await;
        let mut nodes = responses.pop().unwrap_or_default();
        for mut more in responses {
            nodes.retain(|node, all| more.remove(node).map(|more| all.slots.extend(more.slots)).is_some());
        }
        Self { asked_at, nodes }
    }

    pub(crate) fn includes(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    /// The cells of the cluster, with the probes that would have failed while all nodes were down. With the time at
    /// which the ledger began, they are in the ledger's terms.
    pub(crate) fn merge(&self, maintenance: &[Maintenance], ledger_since: Option<Timestamp>) -> Vec<Cell> {
        let (mut slots, presences): (Vec<_>, Vec<_>) =
            self.nodes.values().map(|node| (node.slots.clone(), node.presence.clone())).unzip();
        let mut outages = release_0_4::outages(&presences);
        // Later outages are gaps between ticks.
        outages.retain(|outage| ledger_since.is_none_or(|since| outage.from < since.0));
        slots.extend(SPANS.map(|span| {
            release_0_4::failed_probes(
                &outages,
                maintenance,
                span,
                release_0_4::oldest_slot(span, self.asked_at),
            )
        }));
        let cells = release_0_4::merge(&slots);
        match ledger_since {
            Some(since) => release_0_4::carried(cells, since),
            None => cells,
        }
    }
}

/// Asks every node for slots or gauges. Returns the responses that arrive in time.
pub(crate) async fn ask_measured(peers: &Peers, wanted: message::Wanted) -> BTreeMap<NodeId, message::Slots> {
    let read = |(node, response)| match response {
        answer::Body::Measured(slots) => Some((node, message::Slots::decode(slots).ok()?)),
        _ => None,
    };
    let body = question::Body::Measured(wanted.encode_to_vec().into());
    peers.ask_all(body).await.into_iter().filter_map(read).collect()
}
