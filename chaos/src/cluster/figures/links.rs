//! The links between the nodes of a cluster on loopback. Each node reaches each peer through a relay of its own, so
//! that a partition needs no root.

use crate::{launcher::KnownHosts, relay::Relay};

/// The relays, each with the node that connects to it and the one that it leads to.
pub(super) struct Links(Vec<([usize; 2], Relay)>);

impl Links {
    /// Starts the relays, and adds their addresses to the configurations of the hosts, which must end within `[node]`.
    pub(super) async fn start(hosts: &mut KnownHosts) -> anyhow::Result<Self> {
        let (count, mut relays) = (hosts.nodes.len(), Vec::new());
        for from in 0..count {
            let mut peers = Vec::new();
            for to in (0..count).filter(|to| *to != from) {
                let relay = Relay::start(hosts.nodes[to].peer).await?;
                peers.push(format!("node-{to}={}", relay.address));
                relays.push(([from, to], relay));
            }
            hosts.nodes[from].config += &format!("peers = {peers:?}\n");
        }
        Ok(Self(relays))
    }

    /// Cuts all links of these nodes, in both directions, and restores the others.
    pub(super) fn isolate(&self, nodes: &[usize]) {
        for (ends, relay) in &self.0 {
            relay.set_cut(ends.iter().any(|end| nodes.contains(end)));
        }
    }

    pub(super) fn heal(&self) {
        self.isolate(&[]);
    }
}
