//! Three nodes in this process, connected through relays that a test can cut.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use consensus::{Group, Leadership, Member, Node, NodeOptions, ProposeError, SystemClock, backup};
use futures_util::future::join_all;
use ids::{NodeId, RegionId, ShardId};
use machine::{Command, Outcome, Read as _};
use storage::Identity;
use tempfile::TempDir;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::{AbortHandle, JoinSet},
    time::{Instant, timeout},
};

use crate::node::{listener, options};

/// Long enough that a busy machine causes no election.
const HEARTBEAT: Duration = Duration::from_millis(300);
/// How long a leader accepts commands after a quorum last acknowledged it.
const LEASE: Duration = HEARTBEAT.saturating_mul(5);
const TIMEOUT: Duration = Duration::from_secs(30);

struct Cluster {
    nodes: Vec<Node>,
    /// Whether the first node is cut off from the others.
    is_cut: watch::Sender<bool>,
    /// The relays through which the second and the third node reach the first. One that is aborted refuses connections.
    to_first: Vec<AbortHandle>,
    _directory: TempDir,
}

impl Cluster {
    /// Starts three nodes with one shard. The first leads it, because it has the lowest id.
    async fn start(heartbeat: Duration) -> Self {
        let (directory, is_cut) = (tempfile::tempdir().unwrap(), watch::Sender::new(false));
        let listeners = [listener(), listener(), listener()];
        let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        let (mut nodes, mut to_first) = (Vec::new(), Vec::new());
        for (number, listener) in listeners.into_iter().enumerate() {
            let mut relayed = BTreeMap::new();
            for other in (0..3).filter(|other| (number == 0) != (*other == 0)) {
                let (relay, task) = relay(addresses[other], is_cut.subscribe()).await;
                to_first.extend((other == 0).then_some(task));
                relayed.insert(other.to_string(), relay.to_string());
            }
            let (node, peer) = (NodeId(number as u64 + 1), addresses[number].to_string());
            let options = NodeOptions {
                identity: Identity { cluster: 1, node, region: RegionId(0), shards: 1, joined: number > 0 },
                member: Member { name: number.to_string(), peer, ..Member::default() },
                join: vec![addresses[0].to_string()],
                moved: relayed,
                heartbeat,
                ..options(&directory.path().join(number.to_string()))
            };
            let node = Node::start(options, listener, Arc::new(SystemClock)).await.unwrap();
            until("the node has joined", || !node.is_joining()).await;
            nodes.push(node);
        }
        Self { nodes, is_cut, to_first, _directory: directory }
    }

    fn replica(&self, node: usize) -> &Group {
        &self.nodes[node].groups()[&ShardId(0)]
    }

    fn follows_first(&self) -> bool {
        let follows = |node| {
            self.replica(node).current_leadership() == Leadership::Elsewhere { leader: Some(NodeId(1)) }
        };
        self.replica(0).is_leader() && (1..3).all(follows)
    }

    async fn stop(self) {
        join_all(self.nodes.into_iter().map(Node::stop)).await;
    }
}

/// Listens on a free port and forwards to `to`. While it is cut, it closes every connection.
async fn relay(to: SocketAddr, is_cut: watch::Receiver<bool>) -> (SocketAddr, AbortHandle) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let task = tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut inbound, _)) = listener.accept().await {
            let mut is_cut = is_cut.clone();
            connections.spawn(async move {
                let forward = async {
                    let mut outbound = TcpStream::connect(to).await?;
                    tokio::io::copy_bidirectional(&mut inbound, &mut outbound).await
                };
                tokio::select! {
                    biased;
                    _ = is_cut.wait_for(|is_cut| *is_cut) => {}
                    _ = forward => {}
                }
            });
        }
    });
    (address, task.abort_handle())
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let polled = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, polled).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

async fn propose(group: &Group) -> Result<Outcome, ProposeError> {
    timeout(TIMEOUT, group.propose(Command::FireTimers)).await.expect("every command gets a reply")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_off_leader_replies_to_commands_before_and_after_its_lease_ends() {
    let cluster = Cluster::start(HEARTBEAT).await;
    let leader = cluster.replica(0);
    until("the first node leads", || leader.is_leader()).await;
    assert_eq!(propose(leader).await, Ok(Outcome::Fired { more: false }));

    cluster.is_cut.send_replace(true);
    let refused = Err(ProposeError::NotLeader { leader: None });
    let within_lease = propose(leader);
    let after_lease = async {
        until("the lease has ended", || leader.quorum_age().is_some_and(|age| age > LEASE)).await;
        // Raft refuses the first. The second waits for the entry that is still in flight, so the batcher refuses it.
        [propose(leader).await, propose(leader).await]
    };
    let (within_lease, after_lease) = tokio::join!(within_lease, after_lease);
    assert_eq!(within_lease, Err(ProposeError::Unknown));
    assert_eq!(after_lease, [refused.clone(), refused]);
    assert!(leader.linearize().await.is_err(), "its rows may be stale");

    let successor = || (1..3).map(|node| cluster.replica(node)).find(|replica| replica.is_leader());
    until("another node leads", || successor().is_some()).await;
    assert_eq!(propose(successor().unwrap()).await, Ok(Outcome::Fired { more: false }));

    cluster.is_cut.send_replace(false);
    until_writable(leader).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_knows_that_its_predecessor_has_served_no_read_since_the_cut() {
    let cluster = Cluster::start(HEARTBEAT).await;
    until("all nodes follow the first", || cluster.follows_first()).await;
    let last_read = Instant::now();
    assert_eq!(cluster.replica(0).linearize().await, Ok(()));
    cluster.is_cut.send_replace(true);

    let successor = || (1..3).map(|node| cluster.replica(node)).find(|replica| replica.is_leader());
    until("another node leads", || successor().is_some()).await;
    let successor = successor().unwrap();
    assert_eq!(successor.linearize().await, Ok(()));
    // No voter elects another leader while it hears from the first.
    let silence = successor.predecessors_silence();
    assert!((HEARTBEAT..last_read.elapsed()).contains(&silence), "{silence:?}");

    cluster.is_cut.send_replace(false);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_refuses_connections_is_replaced_within_its_lease() {
    let heartbeat = Duration::from_secs(1);
    let cluster = Cluster::start(heartbeat).await;
    let leader = cluster.replica(0);
    until("all nodes follow the first", || cluster.follows_first()).await;

    cluster.to_first.iter().for_each(AbortHandle::abort);
    cluster.is_cut.send_replace(true);
    let since = Instant::now();
    let successor = || (1..3).map(|node| cluster.replica(node)).find(|replica| replica.is_leader());
    until("another node leads", || successor().is_some()).await;
    assert!(since.elapsed() < 5 * heartbeat, "it took {:?}", since.elapsed());
    assert_eq!(propose(successor().unwrap()).await, Ok(Outcome::Fired { more: false }));
    assert!(leader.linearize().await.is_err(), "its lease does not let it serve stale rows");

    cluster.is_cut.send_replace(false);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_that_are_refused_one_after_another_keep_a_healthy_leader() {
    let cluster = Cluster::start(HEARTBEAT).await;
    until("all nodes follow the first", || cluster.follows_first()).await;
    let terms = || (0..3).map(|node| cluster.replica(node).progress().term).max();
    let before = terms();
    for relay in &cluster.to_first {
        relay.abort();
        // The voter has all its turns within two heartbeats. The log stays as it is, so that it could win.
        let since = Instant::now();
        while since.elapsed() < LEASE {
            assert_eq!(cluster.replica(0).linearize().await, Ok(()));
        }
        assert_eq!(terms(), before);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_checkpoint_waits_for_an_election_and_fails_without_a_quorum() {
    let cluster = Cluster::start(HEARTBEAT).await;
    until("all nodes follow the first", || cluster.follows_first()).await;
    let leader = cluster.replica(0);
    until_writable(leader).await;
    let acknowledged = leader.view().shard().position;

    cluster.is_cut.send_replace(true);
    until("the cut takes effect", || leader.quorum_age().is_none_or(|age| age > 2 * HEARTBEAT)).await;
    let directory = tempfile::tempdir().unwrap();
    let checkpoint = async |node: usize| {
        let to = directory.path().join(node.to_string());
        timeout(TIMEOUT, cluster.nodes[node].checkpoint(&to)).await.expect("a checkpoint gives up in time")
    };
    let (minority, majority) = tokio::join!(checkpoint(0), checkpoint(1));
    assert!(matches!(minority, Err(backup::Error::NoLeader(ShardId(0)))), "{minority:?}");
    assert!(majority.unwrap().shards[0].position >= acknowledged);

    cluster.is_cut.send_replace(false);
    cluster.stop().await;
}

/// Waits until a replica takes commands again. Leadership moves back to it meanwhile, so attempts may fail.
async fn until_writable(replica: &Group) {
    let attempts = async {
        while propose(replica).await.is_err() {
            tokio::time::sleep(HEARTBEAT).await;
        }
    };
    timeout(TIMEOUT, attempts).await.expect("the node takes commands again");
}
