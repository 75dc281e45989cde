//! Changes of the members that are interrupted or cannot finish, and nodes that are behind.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use consensus::{
    Change, FinalizeError, Group, Member, Node, NodeOptions, Observer, SyncError, SystemClock, backup,
    conformance,
};
use ids::{NodeId, ShardId, Timestamp};
use machine::Command;
use openraft::EntryPayload;
use storage::MetadataEntry;
use tokio::time::timeout;

use crate::{
    node::listener,
    restartable::{Cluster, TIMEOUT, until},
};

/// Ends the node that has begun to remove another, which the others then have to finish.
async fn interrupt_removal(mut cluster: Cluster, node: NodeId) {
    assert!(cluster.replica(0, 2).members().contains_key(&node));
    cluster.stop(0).await;
    let has_left = |group: &Group| !group.members().contains_key(&node);
    until("the node has left every shard", || cluster.node(1).groups().values().all(has_left)).await;
}

/// A leader of 0.4 removes a voter in two steps. This is the first.
#[tokio::test(flavor = "multi_thread")]
async fn a_removal_that_is_interrupted_in_a_joint_configuration_finishes() {
    let cluster = Cluster::start(4, 3).await;
    until("the first node leads", || cluster.replica(0, 0).is_leader()).await;
    let leader = cluster.replica(0, 0);
    leader.propose_here(Command::FireTimers).await.unwrap();
    let nodes: BTreeMap<u64, Member> =
        leader.members().into_iter().map(|(node, membership)| (node.0, membership.member)).collect();
    let joint = openraft::Membership::new(vec![[1, 2, 3, 4].into(), [1, 2, 3].into()], nodes).unwrap();
    conformance::raft(leader).append_membership(joint, EntryPayload::Blank, []).await.unwrap();
    interrupt_removal(cluster, NodeId(4)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_that_is_interrupted_between_shards_finishes() {
    let (cluster, node) = (Cluster::start(4, 3).await, NodeId(4));
    until("the first node leads", || cluster.replica(0, 0).is_leader()).await;
    let (_, before) = cluster.replica(0, 0).propose_here(Command::FireTimers).await.unwrap();
    let change = Change::Remove { node };
    let first_shard_changed = async {
        while cluster.replica(0, 0).progress().applied.unwrap() <= before {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        () = first_shard_changed => {}
        result = cluster.node(0).change_members(&change) => panic!("it was not interrupted: {result:?}"),
    }
    interrupt_removal(cluster, node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_without_progress_fails_and_names_the_node() {
    let (temp, silent) = (tempfile::tempdir().unwrap(), listener());
    let options =
        NodeOptions { heartbeat: Duration::from_millis(10), ..NodeOptions::standalone(temp.path(), 1) };
    let node = Node::start(options, listener(), Arc::new(SystemClock)).await.unwrap();
    let peer = silent.local_addr().unwrap().to_string();
    let add =
        Change::Add { node: NodeId(2), member: Member { name: "new".into(), peer, ..Member::default() } };
    let error =
        timeout(TIMEOUT, node.change_members(&add)).await.expect("a deadline").unwrap_err().to_string();
    assert!(error.contains("node 2 has made no progress with shard 0"), "{error}");
    assert!(!node.groups()[&ShardId(0)].members()[&NodeId(2)].voter);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_new_disk_replaces_its_former_self_if_the_cluster_has_a_roster() {
    let mut cluster = Cluster::start(3, 2).await;
    let written = cluster.write(0, 1).await;
    cluster.replace_disk(2).await;
    let is_refused =
        || cluster.node(2).status().join_failure.is_some_and(|reason| reason.contains("is taken"));
    until("the name is taken", is_refused).await;

    let members = cluster.replica(0, 0).members().into_values();
    cluster.node(0).set_roster(&members.map(|membership| membership.member.peer).collect::<Vec<_>>());
    until("the node has joined", || !cluster.node(2).is_joining()).await;
    let members = cluster.node(1).confirmed_members().await.unwrap();
    assert!(members.into_keys().eq([1, 2, 103].map(NodeId)));
    cluster.stop(0).await;
    assert!(cluster.write(2, 1).await > written);
}

/// Keeps a node from applying entries while it is set.
#[derive(Debug, Default)]
struct Brake(AtomicBool);

impl Observer for Brake {
    fn observe(&self, _: Option<&machine::ObservedSession<'_>>, _: machine::Observation<'_>) {}
    fn probed(&self, _: NodeId, _: bool, _: Timestamp) {}
    fn compared(&self, _: NodeId, _: bool, _: Timestamp) {}
    fn applying(&self, _: ShardId) {
        while self.0.load(Ordering::SeqCst) {
            tokio::task::block_in_place(|| std::thread::park_timeout(Duration::from_millis(10)));
        }
    }
    fn committed(&self, _: ShardId, _: usize, _: Duration) {}
    fn changes(&self, _: Timestamp) -> Vec<MetadataEntry> {
        Vec::new()
    }
    fn restore(&self, _: Vec<MetadataEntry>) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_has_not_joined_while_its_vote_is_only_in_its_log() {
    let (mut cluster, brake) = (Cluster::start(3, 1).await, Arc::new(Brake(true.into())));
    let members = cluster.replica(0, 0).members().into_values();
    cluster.node(0).set_roster(&members.map(|membership| membership.member.peer).collect::<Vec<_>>());
    cluster.replace_disk_with(2, Arc::<Brake>::clone(&brake)).await;
    until("its log makes it a voter", || cluster.node(2).is_member()).await;
    let joined = || until("the node has joined", || !cluster.node(2).is_joining());
    let too_early = timeout(Duration::from_secs(1), joined()).await;
    brake.0.store(false, Ordering::SeqCst);
    assert!(too_early.is_err(), "the next leader could still discard the entry");
    joined().await;
}

/// Like a follower that is cut off just after the leader has told it how far to apply.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_stays_behind_neither_backs_up_nor_trusts_its_members() {
    let (mut cluster, brake) = (Cluster::start(2, 1).await, Arc::new(Brake::default()));
    cluster.stop(1).await;
    cluster.restart_with(1, Arc::<Brake>::clone(&brake)).await;
    cluster.write(1, 0).await;
    until("the first node leads", || cluster.replica(0, 0).is_leader()).await;
    brake.0.store(true, Ordering::SeqCst);
    cluster.write(0, 0).await;

    let (follower, to) = (cluster.node(1), cluster.path(1).join("checkpoint"));
    let all =
        async { tokio::join!(follower.checkpoint(&to), follower.finalize(), follower.confirmed_members()) };
    let results = timeout(TIMEOUT, Box::pin(all)).await;
    brake.0.store(false, Ordering::SeqCst);
    let ((checkpoint, finalized, members), stalled) =
        (results.expect("deadlines"), SyncError::Stalled(ShardId(0)));
    assert!(matches!(checkpoint, Err(backup::Error::Behind(_))), "{checkpoint:?}");
    assert_eq!((finalized, members), (Err(FinalizeError::Unconfirmed(stalled)), Err(stalled)));
    assert_eq!(follower.confirmed_members().await.unwrap().len(), 2);
}
