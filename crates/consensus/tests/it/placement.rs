//! Clusters with more nodes than replicas.

use std::time::Duration;

use consensus::{ChangeError, Group, Member, Node, PlacementOptions, conformance};
use ids::{NodeId, RegionId, ScopeId, Seq, SessionId, ShardId};
use machine::{Command, Key, NodeKind, Outcome, Read as _};
use openraft::ChangeMembers;
use tokio::time::timeout;

use crate::{
    node::{definition_of, start_session},
    restartable::{Cluster, TIMEOUT, until},
};

const SHARD: ShardId = ShardId(1);

async fn cluster(nodes: usize, replicas: u16) -> Cluster {
    let options = PlacementOptions { replicas, replace_after: Duration::from_secs(5), ..Default::default() };
    let cluster = Cluster::start_with(nodes, 2, Some(options)).await;
    until_settled(&cluster).await;
    cluster
}

async fn until_settled(cluster: &Cluster) {
    until("the cluster has settled", || cluster.running().all(|node| node.placement().is_settled)).await;
}

fn session(unique: u128) -> SessionId {
    SessionId::new(RegionId(0), SHARD, unique)
}

async fn start_sessions(node: &Node, uniques: std::ops::Range<u128>) {
    let group = &node.groups()[&SHARD];
    node.propose(group, Command::PutDefinition(definition_of(NodeKind::Work))).await.unwrap();
    let starts = uniques.map(|unique| node.propose(group, start_session(unique)));
    for outcome in futures_util::future::join_all(starts).await {
        assert!(matches!(outcome, Ok(Outcome::Started { .. })), "{outcome:?}");
    }
}

async fn count_sessions(node: &Node) -> usize {
    let group = &node.groups()[&SHARD];
    node.read(group).await.unwrap();
    let view = group.view();
    let rows =
        view.scan(&Key::Session(session(0)), &Key::Scope(SessionId::default(), ScopeId(0)), usize::MAX);
    view.check().unwrap();
    rows.len()
}

fn find(cluster: &Cluster, is_hosted: bool) -> usize {
    (0..).find(|number| cluster.replica(*number, SHARD.0).is_hosted() == is_hosted).unwrap()
}

fn is_deleted(group: &Group) -> bool {
    group.replica_progress().applied.is_none()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_grows_and_shrinks_without_losing_a_row() {
    let mut cluster = cluster(3, 3).await;
    start_sessions(cluster.node(0), 0..300).await;
    cluster.add().await;
    cluster.add().await;
    until_settled(&cluster).await;
    for node in cluster.running() {
        assert_eq!((node.groups().len(), count_sessions(node).await), (11, 300));
        assert!(
            node.groups()
                .values()
                .all(|group| group.voters().len() == 3 && group.latest().shard().machine_version == 5)
        );
        until("it has only its share", || node.groups().hosted().count() == 7).await;
        until("the rest is deleted", || {
            node.groups().values().all(|group| group.is_hosted() || is_deleted(group))
        })
        .await;
    }

    cluster.stop(0).await;
    cluster.restart(0).await;
    until_settled(&cluster).await;
    assert!(cluster.node(0).status().broken.is_empty());
    assert!(cluster.node(0).groups().values().all(|group| group.is_hosted() || is_deleted(group)));

    for number in [0, 1] {
        cluster.node(number).remove_node(NodeId(number as u64 + 1), false).await.unwrap();
        cluster.stop(number).await;
    }
    until_settled(&cluster).await;
    for node in cluster.running() {
        until("it has every shard", || node.groups().hosted().count() == 11).await;
        assert_eq!(count_sessions(node).await, 300);
    }
    let refused = cluster.node(2).remove_node(NodeId(4), false).await;
    assert!(
        matches!(&refused, Err(ChangeError::Refused(why)) if why.contains("too few replicas")),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founder_does_not_found_again_the_shards_that_it_has_deleted() {
    let options = PlacementOptions { replicas: 1, ..Default::default() };
    let mut cluster = Cluster::start_with(2, 6, Some(options)).await;
    let moved = || (1..6).find(|shard| is_deleted(cluster.replica(0, *shard)));
    until("the founder has deleted a replica", || moved().is_some()).await;
    let shard = moved().unwrap();
    cluster.stop(0).await;
    cluster.restart(0).await;
    let raft = conformance::raft(cluster.replica(0, shard));
    let voters = raft.with_raft_state(|state| state.membership_state.effective().voter_ids().count());
    assert_eq!(voters.await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_moves_although_all_its_voters_are_leaving() {
    let cluster = cluster(4, 2).await;
    let node = cluster.node(find(&cluster, false));
    start_sessions(node, 0..10).await;
    let voters = node.groups()[&SHARD].voters();
    for removed in
        futures_util::future::join_all(voters.iter().map(|id| node.begin_removal(*id, false))).await
    {
        removed.unwrap();
    }
    until("both are removed", || node.placement().nodes.len() == 2).await;
    assert_eq!(count_sessions(node).await, 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_replica_reads_its_writes_and_keeps_its_views() {
    let cluster = cluster(2, 1).await;
    let node = cluster.node(find(&cluster, false));
    let group = &node.groups()[&SHARD];
    start_sessions(node, 0..2).await;
    let (view, mut watch) = (group.view(), group.watch(session(1)));
    let before = view.session(session(1)).unwrap();

    let cancel = Command::Cancel { session: session(1), reason: String::new() };
    let canceled = async { tokio::join!(watch.appended(before.next_seq), node.propose(group, cancel)) };
    timeout(TIMEOUT, canceled).await.unwrap().1.unwrap();
    let after = group.latest().session(session(1)).unwrap();
    assert!(after.status.is_ended());
    assert_eq!(view.session(session(1)), Some(before.clone()));
    let events = (0..after.next_seq.0 + 9).filter(|seq| view.event(session(1), Seq(*seq)).is_some());
    assert!(events.eq(0..before.next_seq.0));
    view.check().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_cannot_be_reached_is_an_error() {
    let mut cluster = cluster(2, 1).await;
    let (host, other) = (find(&cluster, true), find(&cluster, false));
    start_sessions(cluster.node(other), 0..1).await;
    cluster.stop(host).await;
    let rows = cluster.replica(other, SHARD.0).latest();
    assert_eq!(rows.session(session(0)), None);
    assert!(matches!(rows.check(), Err(storage::Error::Unreachable { shard: SHARD })));
    assert!(cluster.node(other).read_all().await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_replicas_of_a_dead_node_are_made_anew_and_it_gets_others_when_it_returns() {
    let mut cluster = cluster(4, 3).await;
    start_sessions(cluster.node(1), 0..10).await;
    cluster.stop(0).await;
    let is_replaced = |group: &Group| group.voters() == [2, 3, 4].map(NodeId);
    until("its replicas are replaced", || cluster.node(1).groups().values().all(is_replaced)).await;
    start_sessions(cluster.node(1), 10..20).await;

    cluster.restart(0).await;
    until("it has its share", || cluster.node(1).placement().nodes[&NodeId(1)].replicas >= 6).await;
    until_settled(&cluster).await;
    assert_eq!(count_sessions(cluster.node(0)).await, 20);
}

/// Nodes 98 and 99 stand for founders that were lost and then removed.
#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_has_lost_its_founders_holds_up_no_earlier_shard_and_no_removal() {
    let cluster = cluster(2, 1).await;
    let node = cluster.node(0);
    start_sessions(node, 0..10).await;
    let (catalog, mut layout) = (cluster.replica(0, 0), node.layout().unwrap());
    let stranded = ShardId(layout.shards + 1);
    layout.founding = vec![[NodeId(1)].into(), [2, 98, 99].map(NodeId).into()];
    let members = catalog.members().into_iter();
    let members =
        members.map(|(id, of)| (id.0, Member { layout: Some(Box::new(layout.clone())), ..of.member }));
    let revision = ChangeMembers::<u64, Member>::SetNodes(members.collect());
    conformance::raft(catalog).change_membership(revision, true).await.unwrap();

    until("the earlier shard is open", || node.groups().len() == usize::from(stranded.0)).await;
    until_settled(&cluster).await;
    node.remove_node(NodeId(2), false).await.unwrap();
    until("the cluster has settled", || node.placement().is_settled).await;
    assert_eq!(node.placement().stranded, [stranded]);
    assert!(node.groups().get(&stranded).is_none());
    assert_eq!(count_sessions(node).await, 10);
}

/// Nodes 1 and 2 are a majority of the voters that node 2 remembers. One is stale, and the other is empty.
#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_replica_does_not_elect_a_stale_member() {
    let mut cluster = cluster(3, 3).await;
    cluster.stop(2).await;
    start_sessions(cluster.node(0), 0..1).await;
    cluster.add().await;
    cluster.add().await;
    for node in [3, 2] {
        cluster.node(0).remove_node(NodeId(node), false).await.unwrap();
    }
    until("the replica is deleted", || is_deleted(cluster.replica(1, SHARD.0))).await;
    for number in [0, 3, 4] {
        cluster.stop(number).await;
    }

    cluster.restart(2).await;
    let stale = cluster.replica(2, SHARD.0);
    let last_term = stale.progress().term + 20;
    while stale.progress().term < last_term {
        let raft = conformance::raft(stale);
        raft.trigger().elect(false).await.unwrap();
        let elected = raft.wait(Some(Duration::from_millis(150))).current_leader(3, "elected").await;
        assert!(elected.is_err(), "a member without the acknowledged session leads");
    }
}
