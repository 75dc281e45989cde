//! A leader that gives its shard away on purpose, while it has calls in flight.

use consensus::CallInFlight;
use ids::NodeId;

use crate::restartable::{Cluster, until};

/// Makes the first node lead a shard, and begins a call there.
async fn call(cluster: &Cluster, shard: u16) -> CallInFlight {
    loop {
        cluster.write(0, shard).await;
        if let Some(call) = cluster.replica(0, shard).begin_call() {
            return call;
        }
        cluster.replica(0, shard).transfer_leadership(Some(NodeId(1))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn balancing_leaves_a_busy_shard_where_it_is_and_lets_it_go_on() {
    let cluster = Cluster::start(2, 2).await;
    let (call, busy) = (call(&cluster, 1).await, cluster.replica(0, 1));
    until("calls are held back", || busy.begin_call().is_none()).await;
    until("calls begin again", || busy.begin_call().is_some()).await;
    drop(call);
    until("the preferred node leads", || cluster.replica(1, 1).is_leader()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_holds_the_calls_of_all_shards_back_until_it_is_undone() {
    let cluster = Cluster::start(2, 2).await;
    let calls = [call(&cluster, 0).await, call(&cluster, 1).await];
    let (node, shards) = (cluster.node(0), [cluster.replica(0, 0), cluster.replica(0, 1)]);
    let undo = async {
        until("calls are held back", || shards.iter().all(|shard| shard.begin_call().is_none())).await;
        node.undrain();
    };
    tokio::join!(node.drain(), undo);
    until("calls begin again", || shards.iter().all(|shard| shard.begin_call().is_some())).await;

    node.drain().await;
    assert!(shards.iter().all(|shard| shard.is_leader()));
    drop(calls);
    until("the other node leads", || shards.iter().all(|shard| !shard.leads())).await;
}
