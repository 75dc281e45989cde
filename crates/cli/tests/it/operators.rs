//! What operators see and do in a cluster that has more nodes than replicas.

use std::collections::BTreeSet;

use api::cluster::{ClusterMember, ClusterStatus, Replicas};
use reqwest::StatusCode;
use serde_json::{Value, json};
use testkit::{Cluster, Zones, wait_until};
use tokio::process::Command;

use crate::{command_line::text, fixture::TIMEOUT};

/// Runs `orchestra cluster` at a node. Returns whether it has succeeded, and all its output.
async fn run(cluster: &Cluster, through: usize, arguments: &[&str]) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_orchestra"));
    command.arg("cluster").args(arguments).args(["--url", &cluster.url(through)]).kill_on_drop(true);
    let output = tokio::time::timeout(4 * TIMEOUT, command.output()).await;
    let output = output.unwrap_or_else(|_| panic!("{arguments:?} hangs\n{}", cluster.log_tails())).unwrap();
    (output.status.success(), text(&output))
}

async fn status(cluster: &Cluster, through: usize) -> ClusterStatus {
    serde_json::from_value(cluster.status(through).await.unwrap()).unwrap()
}

/// Waits until nothing moves, and every shard has `count` voters.
async fn until_voters(cluster: &Cluster, count: usize) -> ClusterStatus {
    let settled = wait_until("every shard to have its voters", 2 * TIMEOUT, async || {
        let status = status(cluster, 0).await;
        let has_voters = status.shards.values().all(|shard| shard.voters.len() == count);
        (has_voters && status.placement.as_ref()?.settled).then_some(status)
    });
    settled.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()))
}

fn number(node: &ClusterMember) -> usize {
    node.name.trim_start_matches("node-").parse().unwrap()
}

async fn readiness(cluster: &Cluster, node: usize) -> (StatusCode, Value) {
    let response = reqwest::get(format!("{}/health/ready", cluster.url(node))).await.unwrap();
    (response.status(), response.json().await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn status_of_a_partial_cluster_shows_where_replicas_are() {
    let temp = tempfile::tempdir().unwrap();
    let cluster =
        Cluster::start_on(Box::new(Zones(3)), temp.path(), 4, "[node]\nshards = 2\n").await.unwrap();
    let placed = until_voters(&cluster, 3).await;
    let placement = placed.placement.as_ref().unwrap();
    assert_eq!((placement.replicas, placement.key_shards, placement.moves.len()), (Some(3), 2, 0));
    for node in &placed.nodes {
        assert_eq!(node.zone, format!("zone-{}", number(node) % 3));
        assert!(node.free_bytes > 0 && node.disk_bytes >= node.free_bytes, "{node:?}");
        let is_ready = async || (readiness(&cluster, number(node)).await.0 == StatusCode::OK).then_some(());
        wait_until("the node to be ready", TIMEOUT, is_ready).await.unwrap();
        let hosted = wait_until("the node to host only its own shards", TIMEOUT, async || {
            let shards = status(&cluster, number(node)).await.shards;
            let is_right = |(shard, of): (&String, &api::cluster::ShardStatus)| {
                of.hosted == (shard == "0" || of.voters.contains(&node.id))
            };
            shards.iter().all(is_right).then_some(())
        });
        hosted.await.unwrap();
    }
    let replicas = reqwest::get(format!("{}/v1/cluster/replicas", cluster.url(3))).await.unwrap();
    let replicas: Replicas = replicas.json().await.unwrap();
    assert_eq!(replicas.shards.len(), placed.shards.len());
    for shard in &replicas.shards[1..] {
        let holders: Vec<u64> = shard.replicas.iter().map(|replica| replica.node).collect();
        assert_eq!(holders, placed.shards[&shard.shard.to_string()].voters, "shard {}", shard.shard);
    }

    // Each node has its own view, and this one was not asked whether the cluster has settled.
    let settled = wait_until("this node to see the cluster settled", TIMEOUT, async || {
        let (done, shown) = run(&cluster, 3, &["status"]).await;
        (done && shown.contains("nothing is moving")).then_some(shown)
    });
    let shown = settled.await.unwrap();
    assert!(shown.contains("zone-2"), "{shown}");
    assert!(!shown.contains("digest") && run(&cluster, 3, &["status", "--all"]).await.1.contains("digest"));
    let (done, shown) = run(&cluster, 3, &["verify", "--scrub"]).await;
    assert!(done, "{shown}");
    let outsider = placed.nodes.iter().find(|node| !placed.shards["1"].voters.contains(&node.id)).unwrap();
    let (done, shown) = run(&cluster, 0, &["transfer-leader", "1", "--to", &outsider.name]).await;
    assert!(!done && shown.contains("has no vote in shard 1"), "{shown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_empties_a_node_and_needs_force_below_the_replicas() {
    let temp = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(temp.path(), 4, "[node]\nshards = 2\n").await.unwrap();
    let api = chaos::api::Api::new(&cluster.url(0)).unwrap();
    api.apply("name: w\nsteps:\n  - {id: a, wait: {signal: s}}\n").await.unwrap();
    let mut sessions = Vec::new();
    for key in 0..16 {
        sessions.push(api.start("w", &format!("k-{key}"), &json!(null)).await.unwrap());
    }
    // Asks the very node that leaves.
    let (done, shown) = run(&cluster, 3, &["remove", "node-3"]).await;
    assert!(done && shown.contains("removed"), "{shown}\n{}", cluster.log_tails());
    let left = until_voters(&cluster, 3).await;
    assert_eq!(left.nodes.iter().map(number).collect::<BTreeSet<_>>(), BTreeSet::from([0, 1, 2]));

    let (done, shown) = run(&cluster, 0, &["remove", "node-2"]).await;
    assert!(!done && shown.contains("replicas") && shown.contains("(conflict)"), "{shown}");
    assert!(status(&cluster, 0).await.nodes.iter().all(|node| !node.leaving));
    let (done, shown) = run(&cluster, 0, &["remove", "node-2", "--force"]).await;
    assert!(done, "{shown}\n{}", cluster.log_tails());
    assert_eq!(status(&cluster, 0).await.nodes.len(), 2);
    for id in sessions {
        assert_eq!(api.get(&format!("/v1/sessions/{id}")).await.unwrap()["status"], "waiting");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn number_of_replicas_goes_down_and_up() {
    let temp = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(temp.path(), 3, "[node]\nshards = 2\n").await.unwrap();
    for (replicas, reason) in [("0", "from 1 to 9"), ("10", "from 1 to 9"), ("4", "(conflict)")] {
        let (done, shown) = run(&cluster, 1, &["set-replicas", replicas]).await;
        assert!(!done && shown.contains(reason), "{shown}");
    }
    for replicas in [1, 3] {
        let (done, shown) = run(&cluster, 1, &["set-replicas", &replicas.to_string()]).await;
        assert!(done && shown.contains(&format!("replicas {replicas}")), "{shown}");
        until_voters(&cluster, replicas).await;
        let (done, shown) = run(&cluster, 2, &["verify"]).await;
        assert!(done, "{shown}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_stays_ready_when_a_shard_that_it_lacks_is_lost() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 2, "[node]\nshards = 2\nreplicas = 1\n").await.unwrap();
    let placed = until_voters(&cluster, 1).await;
    let is_first = |node: &&ClusterMember| placed.shards["0"].voters == [node.id];
    let survivor = number(placed.nodes.iter().find(is_first).unwrap());
    let until_lost = async |cluster: &Cluster| {
        let lost = wait_until("a shard without a quorum", TIMEOUT, async || {
            let shards = status(cluster, survivor).await.shards;
            let is_lost = shards.values().any(|shard| shard.quorum == Some(false) && !shard.hosted);
            (is_lost && shards.values().all(|shard| shard.quorum == Some(shard.hosted))).then_some(())
        });
        lost.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
    };
    cluster.kill(1 - survivor).unwrap();
    until_lost(&cluster).await;
    let (code, body) = readiness(&cluster, survivor).await;
    assert_eq!(code, StatusCode::OK, "{body}");
    let (done, shown) = run(&cluster, survivor, &["status"]).await;
    assert!(
        done && shown.contains("no quorum")
            && shown.contains("shards without a quorum")
            && shown.contains("do not respond"),
        "{shown}"
    );

    // After a restart, it knows nothing of that shard, and so no sum over all shards.
    cluster.kill(survivor).unwrap();
    cluster.spawn(survivor).unwrap();
    wait_until("the node to respond", TIMEOUT, async || cluster.status(survivor).await.ok()).await.unwrap();
    until_lost(&cluster).await;
    let (code, body) = readiness(&cluster, survivor).await;
    assert!(
        code == StatusCode::SERVICE_UNAVAILABLE && body["errors"].to_string().contains("shard "),
        "{body}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn node_of_the_previous_release_takes_a_removal() {
    let Some(previous) = testkit::previous_binary() else { return };
    let temp = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_on(Box::new(Previous(previous)), temp.path(), 3, "").await.unwrap();
    let (done, shown) = run(&cluster, 0, &["status"]).await;
    assert!(done && shown.contains("node-2"), "{shown}");
    let (done, shown) = run(&cluster, 0, &["remove", "node-2", "--force"]).await;
    assert!(done && shown.contains("removed"), "{shown}");
}

/// Hosts on which nodes run this program.
struct Previous(std::path::PathBuf);

impl testkit::Hosts for Previous {
    fn place(&mut self, number: usize, directory: &std::path::Path) -> anyhow::Result<testkit::HostSpec> {
        let host = testkit::Loopback.place(number, directory)?;
        Ok(testkit::HostSpec { program: Some(self.0.clone()), ..host })
    }
}
