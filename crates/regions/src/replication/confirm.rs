//! Learns what the standbys have of a shard, while somebody waits for that.

use std::{convert::Infallible, sync::Arc, time::Duration};

use api::standby::CopyState;
use consensus::Group;
use futures_util::future::join_all;
use ids::Timestamp;
use proto::peer::ProgressRequest;
use tokio::sync::watch;
use tonic::Status;

use crate::{
    link::{RejoinPolicy, from_cluster, lineage, within},
    partner::Partner,
};

/// How long the standbys go on to tell after the last call has waited for them.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Without a message for this long, the connection counts as broken.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Runs until the shard stops.
pub(crate) async fn run(partner: Arc<Partner>, group: Group) {
    let Some(mut waiting) = group.waiting_for_copies() else { return };
    while waiting.wait_for(|waiting| *waiting > 0).await.is_ok() {
        // All nodes: one that lags behind, or is cut off, knows less than another.
        let nodes = (0..partner.nodes.len()).map(|number| listen(&partner, number, &group));
        tokio::select! {
            _ = join_all(nodes) => {}
            () = idle(&mut waiting) => {}
        }
    }
}

/// Returns once nobody has waited for long.
async fn idle(waiting: &mut watch::Receiver<usize>) {
    while waiting.wait_for(|waiting| *waiting == 0).await.is_ok() {
        if tokio::time::timeout(IDLE_MAX, waiting.wait_for(|waiting| *waiting > 0)).await.is_err() {
            return;
        }
    }
}

async fn listen(partner: &Partner, number: usize, group: &Group) -> Infallible {
    loop {
        // Its cluster is known once it has described itself.
        let cluster = partner.known.lock().cluster_of(number);
        if let Some(cluster) = cluster {
            let Err(status) = record(partner, (cluster, number), group).await;
            tracing::debug!(shard = %group.shard(), reason = status.message(), "lost a standby; retrying");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn record(
    partner: &Partner,
    (cluster, number): (u128, usize),
    group: &Group,
) -> Result<Infallible, Status> {
    let mut node = partner.nodes[number].clone();
    let request = partner.request(ProgressRequest { shard: group.shard().0.into() });
    let silent = |_| Status::deadline_exceeded("it does not answer");
    let mut progress = within(SILENCE_MAX, node.progress(request)).await?;
    loop {
        let message = tokio::time::timeout(SILENCE_MAX, progress.message()).await.map_err(silent)??;
        let copy = message.ok_or_else(|| Status::unavailable("the stream has ended"))?;
        if !partner.check_clock(number, copy.clock, None) {
            return Err(Status::unavailable("the lease is older than the first comparison of the clocks"));
        }
        let is_known = partner.known.lock().cluster_of(number) == Some(cluster);
        if !is_known || !copy.cluster.is_empty() && copy.cluster != from_cluster(cluster) {
            return Err(Status::unavailable("another cluster has this address now"));
        }
        // Some of its shards may still follow, but it is about to set all of them aside.
        let may_rejoin = partner.rejoin != RejoinPolicy::Never;
        if may_rejoin && partner.known.lock().reporting(&CopyState::DIVERGED).contains(&cluster) {
            return Err(Status::unavailable("it has diverged"));
        }
        // A shard gets its owner before its first standby. So this copy predates a restore, and has other entries at
        // the same positions.
        if !group.standing().names_owner() {
            return Err(Status::failed_precondition("it is not a standby of this cluster"));
        }
        group.record_copy(cluster, lineage(copy.position, copy.epoch, copy.begin), Timestamp(copy.now));
    }
}
