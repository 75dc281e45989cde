//! `cluster recover` says which shards the survivors lacked.

use std::{path::Path, process::Command};

use ids::{NodeId, RegionId};
use serde_json::{Value, json};
use storage::{Directory, Identity};
use testkit::{Cluster, binary};

fn recover(path: &Path, format: &str) -> String {
    let mut command = Command::new(binary().unwrap());
    command.args(["cluster", "recover", "--i-accept-loss", "--output", format, "--data-dir"]).arg(path);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_shard_that_no_survivor_had_received_is_named() {
    let temp = tempfile::tempdir().unwrap();
    let identity = Identity { cluster: 7, node: NodeId(2), region: RegionId(0), shards: 2, joined: true };
    let [text, report] = ["table", "json"].map(|format| {
        // A node that had just begun to join.
        let path = temp.path().join(format);
        drop(Directory::open(&path, &identity).unwrap());
        recover(&path, format)
    });
    assert!(text.contains("warning: no survivor had received shard 1"), "{text}");
    let report: Value = serde_json::from_str(&report).unwrap();
    assert!(report["warnings"][1].as_str().unwrap().contains("shard 1"), "{report}");
    assert_eq!(report["shards"][1]["incomplete"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_recovery_of_a_voter_warns_of_nothing() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 1, "").await.unwrap();
    cluster.stop(0).await.unwrap();
    let report: Value = serde_json::from_str(&recover(&temp.path().join("node-0/data"), "json")).unwrap();
    assert_eq!((&report["warnings"], &report["shards"][0]["incomplete"]), (&json!([]), &json!(false)));
}
