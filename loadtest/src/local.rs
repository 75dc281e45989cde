//! A node's shards in this process, with real Raft and a log with fsync.

use std::{net::TcpListener, path::Path, sync::Arc};

use consensus::{Leadership, Node, NodeOptions, SystemClock};

const SHARDS: u16 = 4;

/// Starts a node that is a cluster of its own, and waits until it leads all shards.
pub(crate) async fn start_node(path: &Path) -> anyhow::Result<Node> {
    let options = NodeOptions::standalone(path, SHARDS);
    let node = Node::start(options, TcpListener::bind(("127.0.0.1", 0))?, Arc::new(SystemClock)).await?;
    for group in node.groups().values() {
        let mut leadership = group.leadership();
        leadership.wait_for(|lead| matches!(lead, Leadership::Here { .. })).await?;
    }
    Ok(node)
}
