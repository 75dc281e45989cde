//! Data of releases before 0.4 passes the gate at the start of a node. `fixtures/create-cluster.sh` shows what the
//! three nodes of release 0.3 hold.

use std::{collections::BTreeSet, path::Path};

use chaos::api::Api;
use ids::ShardId;
use machine::Read as _;
use reqwest::StatusCode;
use serde_json::json;
use storage::{LogDb, LogOptions, StateDb, StateOptions};
use testkit::{NodeProcess, NodeSpec, free_address, wait_until};

use crate::{data_compatibility::unpack, fixture::TIMEOUT};

const FIXTURE: &str = "0.3.0-cluster";

/// The three nodes, at new addresses.
fn specs(directory: &Path) -> [NodeSpec; 3] {
    let peers = [(); 3].map(|()| free_address().unwrap());
    let moved = [0, 1, 2].map(|number| format!("node-{number}={}", peers[number]));
    [0, 1, 2].map(|number| NodeSpec {
        directory: directory.join(format!("node-{number}")),
        http: free_address().unwrap(),
        grpc: free_address().unwrap(),
        peer: peers[number],
        command: Vec::new(),
        program: None,
        name: format!("node-{number}"),
        join: Vec::new(),
        config: format!("[node]\ndisk_free_min_mib = 1\npeers = {moved:?}\n"),
        env: Vec::new(),
    })
}

async fn until_ready(node: &mut NodeProcess) -> Api {
    let url = node.url();
    node.until_ready(&reqwest::Client::new(), &url).await.unwrap();
    Api::new(&url).unwrap()
}

async fn level(api: &Api) -> u64 {
    api.get("/v1/cluster").await.unwrap()["feature_level"].as_u64().unwrap()
}

async fn assert_replicas_agree(api: &Api) {
    let verified = api.post("/v1/cluster/verify", &json!({"scrub": true})).await.unwrap();
    assert_eq!(verified["equal"], true, "{verified}");
}

/// Approves whatever the inbox lists, until every session whose start was acknowledged has completed.
async fn finish_sessions(api: &Api, directory: &Path) {
    let sessions = std::fs::read_to_string(directory.join("sessions")).unwrap();
    assert!(sessions.lines().count() >= 70, "{sessions}");
    for (id, input) in sessions.lines().map(|line| line.split_once(' ').unwrap()) {
        let ended = wait_until(id, TIMEOUT, async || {
            for approval in api.get("/v1/inbox").await.ok()?["approvals"].as_array()? {
                let path = format!("/v1/sessions/{}/approve", approval["session"].as_str()?);
                api.post(&path, &json!({"digest": approval["digest"]})).await.ok()?;
            }
            api.get(&format!("/v1/sessions/{id}")).await.ok().filter(|session| !session["ended_at"].is_null())
        });
        let (session, input) = (ended.await.unwrap(), input.parse::<u64>().unwrap());
        assert_eq!(session["output"], json!([input, 2 * input, 3 * input]), "{session}");
    }
}

/// Otherwise all replicas would replay the same entries, and agree under any rules.
#[test]
fn the_logs_and_states_of_the_three_nodes_end_at_different_entries() {
    let temp = unpack(FIXTURE);
    let ends = [0, 1, 2].map(|number| {
        let data = temp.path().join(format!("node-{number}/data"));
        let options = LogOptions { tail_bytes: 1 << 20, queue_len: 64, batch_bytes: 1 << 20, sync: false };
        let log = LogDb::open(&data.join("log"), options).unwrap();
        let options = StateOptions { block_cache_bytes: 8 << 20, cached_rows: 1_024 };
        let state = StateDb::open_read_only(&data.join("state"), options).unwrap();
        [0, 1].map(ShardId).map(|shard| {
            let last = log.shard(shard).unwrap().state().unwrap().last.unwrap();
            (last, state.view(shard).shard().position)
        })
    });
    for shard in 0..2 {
        let (logs, states): (BTreeSet<_>, BTreeSet<_>) = ends.iter().map(|node| node[shard].clone()).unzip();
        assert!(
            logs.len() > 1 && states.len() > 1,
            "shard {shard}: {} logs, states at {states:?}",
            logs.len()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_nodes_of_release_0_3_pass_the_gate_and_agree() {
    let temp = unpack(FIXTURE);
    let mut nodes = specs(temp.path()).map(|spec| NodeProcess::spawn(&spec).unwrap());
    for node in &mut nodes {
        assert_eq!(level(&until_ready(node).await).await, 4);
    }
    let api = until_ready(&mut nodes[2]).await;
    assert_replicas_agree(&api).await;
    finish_sessions(&api, temp.path()).await;
    assert_replicas_agree(&api).await;
    api.post("/v1/cluster/finalize", &json!({})).await.unwrap();
    assert_eq!(level(&api).await, u64::from(machine::MACHINE_VERSION));
    assert_replicas_agree(&api).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_waits_at_the_gate_for_a_majority_but_not_for_all() {
    let temp = unpack(FIXTURE);
    let [first, _, last] = specs(temp.path());
    let alone = NodeProcess::spawn(&first).unwrap();
    let get = async |path: &str| reqwest::get(format!("{}{path}", alone.url())).await.ok();
    let is_live = async || get("/health/live").await?.error_for_status().ok();
    wait_until("its liveness", TIMEOUT, is_live).await.unwrap();
    let readiness = get("/health/ready").await.unwrap();
    assert_eq!(readiness.status(), StatusCode::SERVICE_UNAVAILABLE);
    let errors = readiness.text().await.unwrap();
    assert!(errors.contains("feature level 4"), "{errors}");
    assert_eq!(alone.stop(TIMEOUT).await.unwrap(), Some(0));

    let mut nodes = [first, last].map(|spec| NodeProcess::spawn(&spec).unwrap());
    let api = until_ready(&mut nodes[1]).await;
    assert_eq!(level(&api).await, 4);
    finish_sessions(&api, temp.path()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_raises_the_level_through_leaders_of_the_previous_release() {
    let Some(previous) = testkit::previous_binary() else { return };
    let temp = unpack(FIXTURE);
    let [first, second, last] = specs(temp.path());
    let spawn_older =
        |spec| NodeProcess::spawn(&NodeSpec { program: Some(previous.clone()), ..spec }).unwrap();
    let mut older = [first, second].map(spawn_older);
    let api = until_ready(&mut older[0]).await;
    assert_eq!(level(&api).await, 3);
    let mut newer = NodeProcess::spawn(&last).unwrap();
    assert_eq!(level(&until_ready(&mut newer).await).await, 4);
    finish_sessions(&api, temp.path()).await;
    assert_replicas_agree(&api).await;
}
