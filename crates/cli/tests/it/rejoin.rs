//! Nodes that return after their removal, as a second copy, with a wrong clock or with an older release.

use std::time::Duration;

use chaos::api::Api;
use serde_json::{Value, json};
use testkit::{Cluster, NodeProcess, free_address, wait_until};

use crate::fixture::TIMEOUT;

/// Waits until a node reports that it is refused for this reason, and returns its status.
async fn refusal(cluster: &Cluster, number: usize, part: &str) -> Value {
    let what = format!("{part:?}");
    let refused = wait_until(&what, TIMEOUT, async || {
        let status = cluster.status(number).await.ok()?;
        status["refused"].as_str().is_some_and(|reason| reason.contains(part)).then_some(status)
    });
    let status = refused.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
    let ready = reqwest::get(format!("{}/health/ready", cluster.url(number))).await.unwrap();
    assert_eq!(ready.status(), 503);
    assert!(ready.text().await.unwrap().contains(part));
    status
}

fn terms(status: &Value) -> Vec<u64> {
    status["shards"].as_object().unwrap().values().map(|shard| shard["term"].as_u64().unwrap()).collect()
}

async fn completes(api: &Api, key: &str) {
    let id = api.start("w", key, &json!(1)).await.unwrap();
    let ended = wait_until("its end", TIMEOUT, async || {
        (api.get(&format!("/v1/sessions/{id}")).await.ok()?["status"] == "completed").then_some(())
    });
    ended.await.unwrap();
}

const QUICK: &str = "name: w\nsteps:\n  - {id: a, value: 'input'}\n";

#[tokio::test(flavor = "multi_thread")]
async fn removed_node_with_its_old_disk_does_not_disturb_the_cluster() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    let api = Api::new(&cluster.url(0)).unwrap();
    api.apply(QUICK).await.unwrap();
    // The node is down during its removal, so it cannot learn of it.
    cluster.kill(2).unwrap();
    cluster.remove(2).await.unwrap();
    cluster.until_healthy().await.unwrap();
    cluster.spawn(2).unwrap();
    let before = terms(&refusal(&cluster, 2, "was removed from the cluster").await);
    // For several election timeouts, its vote requests disturb nobody.
    for number in 0..20 {
        completes(&api, &format!("k-{number}")).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // It never became a candidate: any new term is one that the members have, for example after a transfer.
    let after = terms(&cluster.status(2).await.unwrap());
    let of_members = terms(&cluster.status(0).await.unwrap());
    for ((after, before), of_members) in after.into_iter().zip(before).zip(of_members) {
        assert!(after <= before.max(of_members), "term {after}: {}", cluster.log_tails());
    }
    assert_eq!(cluster.status(1).await.unwrap()["nodes"].as_array().unwrap().len(), 2);
    // With an empty directory it is a new node and may reuse its old name.
    cluster.kill(2).unwrap();
    cluster.wipe(2).unwrap();
    cluster.restart(2).await.unwrap();
    let back = wait_until("three members", TIMEOUT, async || {
        (cluster.status(0).await.ok()?["nodes"].as_array()?.len() == 3).then_some(())
    });
    back.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
}

#[tokio::test(flavor = "multi_thread")]
async fn second_copy_of_a_node_is_refused() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    let api = Api::new(&cluster.url(0)).unwrap();
    api.apply(QUICK).await.unwrap();
    assert_eq!(cluster.stop(2).await.unwrap(), Some(0));
    let copy = cluster.copy(2).unwrap();
    cluster.restart(2).await.unwrap();
    cluster.until_healthy().await.unwrap();
    // Each node's identity and addresses, without its release: that is known only once the node has reported it.
    let known = |status: Value| -> Vec<Value> {
        let nodes = status["nodes"].as_array().unwrap().iter();
        nodes
            .map(|node| json!([node["id"], node["name"], node["peer"], node["http"], node["grpc"]]))
            .collect()
    };
    let before = known(cluster.status(0).await.unwrap());
    cluster.spawn(copy).unwrap();
    refusal(&cluster, copy, "another process runs as node").await;
    completes(&api, "beside-a-copy").await;
    // The addresses on record are still those of the original node.
    assert_eq!(known(cluster.status(0).await.unwrap()), before);
    // Once the copy is gone, the original may return under its own start number, not under the copy's.
    cluster.kill(copy).unwrap();
    cluster.kill(2).unwrap();
    cluster.restart(2).await.unwrap();
    cluster.until_healthy().await.unwrap();
    // Once it has compared clocks with the others, they have recorded this start of it.
    cluster.until_clock_offset_is(2, 0).await.unwrap();
    cluster.kill(2).unwrap();
    // The others remember it across a restart.
    for number in 0..2 {
        cluster.kill(number).unwrap();
    }
    for number in 0..2 {
        cluster.spawn(number).unwrap();
    }
    cluster.spawn(copy).unwrap();
    refusal(&cluster, copy, "has already used start number").await;
    completes(&api, "after-a-copy").await;
    let condemned = temp.path().join(format!("node-{copy}/data/condemned"));
    let remembered = wait_until("the copy's data directory to be quarantined", TIMEOUT, async || {
        condemned.exists().then_some(())
    });
    remembered.await.unwrap();
    cluster.kill(copy).unwrap();
    // Otherwise enough restarts would give the copy a start number beyond any that the others have recorded.
    assert!(cluster.restart(copy).await.is_err());
    assert_eq!(cluster.count_in_logs("is quarantined and must not be reused"), 1, "{}", cluster.log_tails());
    cluster.restart(2).await.unwrap();
    cluster.until_healthy().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_that_would_lose_the_quorum_is_refused() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    let api = Api::new(&cluster.url(0)).unwrap();
    api.apply(QUICK).await.unwrap();
    cluster.kill(1).unwrap();
    let refused = cluster.remove(2).await.unwrap_err().to_string();
    assert!(refused.contains("only 1 of the 2 remaining voters responded"), "{refused}");
    completes(&api, "nobody-was-removed").await;
    cluster.restart(1).await.unwrap();
    cluster.until_healthy().await.unwrap();
    cluster.remove(2).await.unwrap();
    completes(&api, "one-was-removed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_removal_waits_for_a_slow_voter() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    cluster.pause(1).unwrap();
    let url = format!("{}/v1/cluster/remove", cluster.url(0));
    let removal = reqwest::Client::new().post(url).json(&json!({"node": "node-2", "force": true})).send();
    let removal = tokio::spawn(removal);
    // Longer than the timeout of a single request.
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert!(!removal.is_finished(), "{:?}", removal.await.unwrap().unwrap().text().await);
    cluster.resume(1).unwrap();
    let response = removal.await.unwrap().unwrap();
    assert!(response.status().is_success(), "{:?}\n{}", response.text().await, cluster.log_tails());
}

/// A new node becomes a voter only after it has caught up, and is ready only then.
///
/// With one of three nodes away, a fourth that counted earlier would block every write.
#[tokio::test(flavor = "multi_thread")]
async fn new_node_becomes_a_voter_after_catching_up() {
    let temp = tempfile::tempdir().unwrap();
    let config = "[node]\nshards = 1\nreplicas = 4\nintake_mib_per_second = 1\n";
    let mut cluster = Cluster::start(temp.path(), 3, config).await.unwrap();
    let api = Api::new(&cluster.url(0)).unwrap();
    api.apply("name: w\nsteps:\n  - {id: a, wait: {signal: s}}\n").await.unwrap();
    // Few entries, but large ones.
    for number in 0..40 {
        api.start("w", &format!("large-{number}"), &json!("x".repeat(200_000))).await.unwrap();
    }
    cluster.kill(1).unwrap();
    let (stop, mut stopped) = tokio::sync::oneshot::channel::<()>();
    let writes = tokio::spawn(async move {
        let (mut slowest, mut number) = (Duration::ZERO, 0);
        while stopped.try_recv().is_err() {
            let began = tokio::time::Instant::now();
            api.start("w", &format!("small-{number}"), &json!(1)).await.unwrap();
            (slowest, number) = (slowest.max(began.elapsed()), number + 1);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        (slowest, number)
    });
    let added = cluster.add().await.unwrap();
    let status = cluster.status(added).await.unwrap();
    assert_eq!(status["shards"]["0"]["voters"].as_array().unwrap().len(), 4, "{status}");
    assert_eq!(cluster.count_in_logs("was removed"), 0, "a learner is a member\n{}", cluster.log_tails());
    stop.send(()).unwrap();
    let (slowest, number) = writes.await.unwrap();
    assert!(number > 20 && slowest < Duration::from_secs(4), "{number} writes, the slowest took {slowest:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_clock_does_not_fire_timers_early() {
    let Some(env) = testkit::skewed_clock("+3600s") else { return };
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 2, "").await.unwrap();
    let wrong = cluster.add_with_env(&env).await.unwrap();
    cluster.until_healthy().await.unwrap();
    let compared = wait_until("the clocks to be compared", TIMEOUT, async || {
        let offset = cluster.status(wrong).await.ok()?["clock_offset_ms"].as_i64()?;
        (offset.abs_diff(-3_600_000) < 1_000).then_some(())
    });
    compared.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
    let (http, api) = (reqwest::Client::new(), Api::new(&cluster.url(wrong)).unwrap());
    let start = async |shard: u16, unique: u128, span: &str| {
        let id = ids::SessionId::new(ids::RegionId(0), ids::ShardId(shard), unique).to_string();
        let waits = json!({"name": "waits", "steps": [{"id": "a", "wait": {"for": span}}]});
        let body = json!({"workflow": waits, "id": id});
        let response = http.post(format!("{}/v1/sessions", cluster.url(0))).json(&body).send().await.unwrap();
        assert!(response.status().is_success(), "{}", response.text().await.unwrap());
        id
    };
    for shard in 0..4u16 {
        let transfer = async |to: usize| {
            let done = wait_until("leadership to be transferred", TIMEOUT, async || {
                let body = json!({"shard": shard, "to": format!("node-{to}")});
                let url = format!("{}/v1/cluster/transfer-leader", cluster.url(0));
                http.post(url).json(&body).send().await.ok()?;
                (cluster.leader(shard).await == Some(to)).then_some(())
            });
            done.await.unwrap();
        };
        transfer(0).await;
        let long = start(shard, 1, "10m").await;
        transfer(wrong).await;
        let short = start(shard, 2, "300ms").await;
        let fired = wait_until("the short timer to fire", TIMEOUT, async || {
            (api.get(&format!("/v1/sessions/{short}")).await.ok()?["status"] == "completed").then_some(())
        });
        fired.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
        let session = api.get(&format!("/v1/sessions/{long}")).await.unwrap();
        assert_eq!(session["status"], "waiting", "{session}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn timers_fire_when_the_shard_clock_is_ahead_of_the_wall_clock() {
    let Some(env) = testkit::skewed_clock("+3600s") else { return };
    let temp = tempfile::tempdir().unwrap();
    let (http, grpc) = (free_address().unwrap(), free_address().unwrap());
    let run = async |env: &[(String, String)]| {
        let node =
            NodeProcess::start_with_env(temp.path(), http, grpc, "[node]\nshards = 1\n", env).await.unwrap();
        let api = Api::new(&node.url()).unwrap();
        api.apply("name: w\nsteps:\n  - {id: a, wait: {for: 200ms}}\n").await.unwrap();
        let id = api.start("w", &format!("{}-variables", env.len()), &json!(1)).await.unwrap();
        let ended = wait_until("the timer to fire", TIMEOUT, async || {
            let session = api.get(&format!("/v1/sessions/{id}")).await.ok()?;
            (session["status"] == "completed").then_some(session)
        });
        let session = ended.await.unwrap_or_else(|error| panic!("{error}\n{}", node.log_tail()));
        let suffix = format!("_{}", node.pid());
        node.kill().unwrap();
        for file in std::fs::read_dir("/dev/shm").unwrap() {
            let name = file.unwrap().file_name().to_string_lossy().into_owned();
            assert!(!(name.contains("faketime") && name.ends_with(&suffix)), "{name} was left behind");
        }
        session["created_at"].as_str().unwrap().to_owned()
    };
    // Without peers to compare clocks with, the shard's clock stays ahead after the wall clock is corrected.
    let ahead = run(&env).await;
    let later = run(&[]).await;
    assert!(later > ahead, "{later}: the shard's clock went back, so this test proves nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_of_the_previous_release_interoperate() {
    let Some(previous) = testkit::previous_binary() else { return };
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 1, "").await.unwrap();
    cluster.kill(0).unwrap();
    cluster.wipe(0).unwrap();
    cluster.set_program(0, Some(previous));
    cluster.restart(0).await.unwrap();
    let newer = cluster.add().await.unwrap();
    cluster.until_healthy().await.unwrap();
    let response = reqwest::get(format!("{}/v1/cluster/replicas", cluster.url(newer))).await.unwrap();
    let replicas: Value = response.json().await.unwrap();
    let nodes = |field: &str| replicas[field].as_array().map(Vec::len);
    assert_eq!((nodes("nodes_older"), nodes("nodes_missing")), (Some(0), Some(0)), "{replicas}");
    assert_eq!(replicas["shards"][0]["replicas"].as_array().map(Vec::len), Some(2), "{replicas}");
    for node in [0, newer] {
        // On a busy machine, the older node may take seconds to learn that the new one is a member.
        let url = format!("{}/health/ready", cluster.url(node));
        let is_ready = async || reqwest::get(&url).await.ok()?.status().is_success().then_some(());
        let ready = wait_until("the node to be ready", TIMEOUT, is_ready).await;
        ready.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
    }
}

/// A node of an older release is not admitted once an upgrade is final.
///
/// It would apply commands by its own rules, and its state would differ from that of the others.
#[tokio::test(flavor = "multi_thread")]
async fn older_release_cannot_join_after_finalize() {
    let Some(previous) = testkit::previous_binary() else { return };
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    cluster.finalize(0).await.unwrap();
    let old = cluster.add().await.unwrap();
    cluster.kill(old).unwrap();
    cluster.remove_by_name(old).await.unwrap();
    cluster.wipe(old).unwrap();
    cluster.set_program(old, Some(previous));
    cluster.spawn(old).unwrap();
    let refused = wait_until("the old node to log the reason", TIMEOUT, async || {
        (cluster.count_in_logs("start a newer one") > 0).then_some(())
    });
    refused.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
    assert_eq!(cluster.status(0).await.unwrap()["nodes"].as_array().unwrap().len(), 3);
    // With this release, the same directory is admitted.
    cluster.kill(old).unwrap();
    cluster.set_program(old, None);
    cluster.spawn(old).unwrap();
    let joined = wait_until("four members", TIMEOUT, async || {
        (cluster.status(0).await.ok()?["nodes"].as_array()?.len() == 4).then_some(())
    });
    joined.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
}
