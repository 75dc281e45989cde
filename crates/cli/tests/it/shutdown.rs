//! Draining and stopping a node whose peers cannot take over.

use std::process::Output;

use serde_json::{Value, json};
use testkit::{Cluster, binary, wait_until};
use tokio::process::Command;

use crate::fixture::TIMEOUT;

async fn drain(url: &str, seconds: &str) -> Output {
    let arguments = ["cluster", "drain", "--output", "json", "--url", url, "--timeout", seconds];
    Command::new(binary().unwrap()).args(arguments).output().await.unwrap()
}

/// Waits until a node responds, but reports that it is not ready.
async fn until_not_ready(url: &str) {
    let not_ready = wait_until("the node not to be ready", TIMEOUT, async || {
        reqwest::get(format!("{url}/health/ready")).await.ok().filter(|response| response.status() == 503)
    });
    not_ready.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_fails_if_no_other_node_takes_over() {
    let temp = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(temp.path(), 1, "[node]\nshards = 2\n").await.unwrap();
    let output = drain(&cluster.url(0), "0").await;
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{error}");
    assert!(error.contains("still leads 2 of the shards") && error.contains("--undo"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_waits_for_another_node_to_take_over() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 1, "").await.unwrap();
    let url = cluster.url(0);
    let add = async {
        until_not_ready(&url).await;
        cluster.add().await.unwrap();
    };
    let (output, ()) = tokio::join!(drain(&url, "120"), add);
    assert!(output.status.success(), "{output:?}\n{}", cluster.log_tails());
    let shown: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(shown, json!({"draining": true, "leads": 0}));
}

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_stops_a_node_that_waits_for_its_peers() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    // So that node 1 leads a shard, for which it knows no other leader after a restart.
    cluster.until_balanced().await.unwrap();
    for node in 0..3 {
        cluster.kill(node).unwrap();
    }
    // Node 1 will wait for a quorum, and node 2 for a cluster to join.
    cluster.wipe(2).unwrap();
    for node in [1, 2] {
        cluster.spawn(node).unwrap();
        until_not_ready(&cluster.url(node)).await;
        assert_eq!(cluster.stop(node).await.unwrap(), Some(0), "{}", cluster.log_tails());
    }
    assert_eq!(cluster.count_in_logs("stopped before becoming ready"), 2, "{}", cluster.log_tails());
}
