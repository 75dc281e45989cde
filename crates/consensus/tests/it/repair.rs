//! Nodes that start with a damaged replica.

use std::{path::Path, sync::mpsc, time::Duration};

use bytes::Bytes;
use ids::ShardId;
use machine::{Command, Read as _};
use storage::{Done, LogDb, LogOptions, ShardLog, StateDb, StateOptions};

use crate::restartable::{Cluster, until};

const DAMAGED: ShardId = ShardId(1);
const GARBAGE: Bytes = Bytes::from_static(b"not a record");

fn change_log(path: &Path, change: impl FnOnce(&ShardLog, Done)) {
    let options = LogOptions { tail_bytes: 1 << 20, queue_len: 16, batch_bytes: 1 << 20, sync: true };
    let (db, (sender, written)) = (LogDb::open(&path.join("log"), options).unwrap(), mpsc::channel());
    change(&db.shard(DAMAGED).unwrap(), Box::new(move |result| sender.send(result).unwrap()));
    written.recv().unwrap().unwrap();
}

fn open_state(path: &Path) -> StateDb {
    StateDb::open(&path.join("state"), StateOptions { block_cache_bytes: 1 << 20, cached_rows: 16 }).unwrap()
}

async fn until_reported(cluster: &Cluster, number: usize, shard: u16, text: &str) {
    until(text, || cluster.replica(number, shard).broken().is_some_and(|reason| reason.contains(text))).await;
}

/// The damaged node and one that is behind are a majority, but neither has the last acknowledged entry.
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_replica_elects_no_leader_that_lacks_what_it_acknowledged() {
    let mut cluster = Cluster::start(3, 2).await;
    cluster.stop(2).await;
    let acknowledged = cluster.write(0, 1).await;
    cluster.stop(1).await;
    cluster.stop(0).await;
    change_log(&cluster.path(0), |log, done| log.append(vec![(log.durable(), GARBAGE)], done));

    cluster.restart(0).await;
    cluster.restart(2).await;
    cluster.write(0, 0).await;
    until_reported(&cluster, 0, 1, "waiting for node 2").await;
    assert!(!cluster.replica(0, 1).leads() && !cluster.replica(2, 1).leads());
    assert!(cluster.replica(0, 1).latest().shard().position >= acknowledged, "nothing is discarded yet");

    cluster.restart(1).await;
    until("the replica is repaired", || cluster.node(0).status().broken.is_empty()).await;
    assert!(cluster.replica(0, 1).latest().shard().position >= acknowledged);
    cluster.stop(1).await;
    assert!(cluster.write(0, 1).await > acknowledged, "the replica counts again");
    cluster.stop(0).await;
    cluster.restart(0).await;
    assert!(cluster.node(0).status().broken.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_rows_are_replaced_from_the_only_other_node() {
    let mut cluster = Cluster::start(2, 2).await;
    let acknowledged = cluster.write(1, 1).await;
    cluster.stop(1).await;
    open_state(&cluster.path(1)).reset_applied(DAMAGED, &GARBAGE).unwrap();
    cluster.restart(1).await;
    until("the replica is repaired", || cluster.node(1).status().broken.is_empty()).await;
    assert!(cluster.write(1, 1).await > acknowledged);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_has_lost_its_end_silences_every_replica_across_restarts() {
    let mut cluster = Cluster::start(2, 2).await;
    let acknowledged = cluster.write(1, 1).await;
    let ends = cluster.path(1).join("log-ends");
    let is_recorded = || {
        let line = format!("\n1 {}\n", cluster.replica(1, 1).progress().applied.unwrap());
        std::fs::read_to_string(&ends).is_ok_and(|text| text.contains(&line))
    };
    until("the end of the log is recorded", is_recorded).await;
    cluster.stop(0).await;
    cluster.stop(1).await;
    change_log(&cluster.path(1), |log, done| log.truncate(log.durable() - 2, done));

    for _ in 0..2 {
        cluster.restart(1).await;
        // The votes of the other shard were in the same file.
        until_reported(&cluster, 1, 0, "was on disk before").await;
        cluster.stop(1).await;
    }
    cluster.restart(1).await;
    cluster.restart(0).await;
    until("the replicas are repaired", || cluster.node(1).status().broken.is_empty()).await;
    assert!(cluster.write(1, 1).await > acknowledged);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_replica_of_a_shard_is_kept() {
    let mut cluster = Cluster::start(1, 2).await;
    let acknowledged = cluster.write(0, 1).await;
    cluster.stop(0).await;
    let applied = open_state(&cluster.path(0)).applied(DAMAGED).unwrap().unwrap();
    open_state(&cluster.path(0)).reset_applied(DAMAGED, &GARBAGE).unwrap();
    cluster.restart(0).await;
    cluster.write(0, 0).await;
    until_reported(&cluster, 0, 1, "kept as it is").await;
    cluster.stop(0).await;

    open_state(&cluster.path(0)).reset_applied(DAMAGED, &applied).unwrap();
    cluster.restart(0).await;
    assert!(cluster.write(0, 1).await > acknowledged);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_suspect_replica_with_the_furthest_log_does_not_block_elections() {
    let mut cluster = Cluster::start(2, 2).await;
    let acknowledged = cluster.write(0, 1).await;
    let leader = usize::from(cluster.replica(1, 1).leads());
    cluster.stop(1 - leader).await;
    // The entry reaches only the leader's log.
    let proposed = cluster.node(leader).propose(cluster.replica(leader, 1), Command::FireTimers);
    drop(tokio::time::timeout(Duration::from_millis(500), proposed).await);
    cluster.stop(leader).await;
    std::fs::write(cluster.path(leader).join("repair-1"), "another log has lost its end").unwrap();

    cluster.restart(0).await;
    cluster.restart(1).await;
    until("the replica is repaired", || cluster.node(leader).status().broken.is_empty()).await;
    assert!(cluster.write(leader, 1).await > acknowledged);
}
