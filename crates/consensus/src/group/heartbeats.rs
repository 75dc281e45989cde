//! Sends the heartbeats of all shards that a node leads at the same instants, so that they share packets and wake-ups.
//! With a timer of Raft for each shard, they would drift apart.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::raft::Raft;

/// Sends a heartbeat at every multiple of `period` after `epoch` while the replica leads. Ends when it stops.
pub(super) async fn send(raft: Raft, epoch: Instant, period: Duration) {
    let mut ticks = interval_at(epoch, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut server = raft.server_metrics();
    loop {
        let leads = server.borrow_and_update().state.is_leader();
        let is_running = if leads {
            ticks.tick().await;
            raft.trigger().heartbeat().await.is_ok()
        } else {
            server.changed().await.is_ok()
        };
        if !is_running {
            return;
        }
    }
}
