//! A cluster of the previous release is upgraded, and then grows. `chaos scale` changes the size under faults.

use std::collections::{BTreeMap, BTreeSet};

use chaos::api::Api;
use serde_json::{Value, json};
use testkit::{Cluster, wait_until};

use crate::{
    fixture::TIMEOUT,
    upgrade::{Release, replace},
};

const KEY_SHARDS: usize = 4;
/// Of each kind. Enough that a hash over another number of shards would lose some.
const KEYS: usize = 12;
const WAITS: &str = "name: waits\nsteps:\n  - {id: gate, wait: {signal: go}}\n";
const RECALLS: &str =
    "name: recalls\nsteps:\n  - {id: a, memory: {namespace: 'user-{{ input }}', read: fact}}\n";

/// What the previous release has stored: for each number a session with a key, one with a lock, and a record.
struct Stored {
    keyed: Vec<String>,
    holders: Vec<String>,
}

fn locking(number: usize, if_locked: Option<&str>) -> Value {
    let mut start = json!({"workflow": "waits", "lock_key": format!("lock-{number}")});
    if let Some(if_locked) = if_locked {
        start["if_locked"] = if_locked.into();
    }
    start
}

async fn start(api: &Api, request: &Value) -> String {
    api.post("/v1/sessions", request).await.unwrap()["id"].as_str().unwrap().to_owned()
}

async fn until_completed(api: &Api, id: &str) -> Value {
    let path = format!("/v1/sessions/{id}");
    let completed = async || api.get(&path).await.ok().filter(|session| session["status"] == "completed");
    wait_until(&format!("{id} to complete"), TIMEOUT, completed).await.unwrap()
}

impl Stored {
    async fn write(api: &Api) -> Self {
        api.apply(WAITS).await.unwrap();
        api.apply(RECALLS).await.unwrap();
        let mut stored = Self { keyed: Vec::new(), holders: Vec::new() };
        for number in 0..KEYS {
            stored.keyed.push(api.start("waits", &format!("key-{number}"), &json!(number)).await.unwrap());
            stored.holders.push(start(api, &locking(number, None)).await);
            let records = json!({"records": [{"key": "fact", "content": format!("fact {number}")}]});
            api.post(&format!("/v1/memory/user-{number}/records"), &records).await.unwrap();
        }
        stored
    }

    async fn assert_found_at(&self, api: &Api) {
        for (number, id) in self.keyed.iter().enumerate() {
            assert_eq!(api.get(&format!("/v1/sessions/{id}")).await.unwrap()["input"], number);
            assert_eq!(api.start("waits", &format!("key-{number}"), &json!(number)).await.unwrap(), *id);
            let refused = api.post("/v1/sessions", &locking(number, Some("refuse"))).await.unwrap_err();
            assert!(refused.to_string().contains("409 Conflict"), "{refused}");
            let record = api.get(&format!("/v1/memory/user-{number}/record?key=fact")).await.unwrap();
            assert_eq!(record["content"], format!("fact {number}"));
        }
        let page = api.get("/v1/sessions?workflow=waits&limit=500").await.unwrap();
        let listed =
            page["sessions"].as_array().unwrap().iter().map(|session| session["id"].as_str().unwrap());
        let expected = self.keyed.iter().chain(&self.holders).map(String::as_str);
        assert_eq!(listed.collect::<BTreeSet<_>>(), expected.collect());
    }

    /// Old sessions end, their locks pass on, and new sessions read the old records.
    async fn assert_usable_through(&self, apis: &[Api]) {
        for (number, api) in apis.iter().cycle().take(KEYS).enumerate() {
            let next = start(api, &locking(number, None)).await;
            for id in [&self.keyed[number], &self.holders[number], &next] {
                api.post(&format!("/v1/sessions/{id}/signal"), &json!({"name": "go"})).await.unwrap();
                until_completed(api, id).await;
            }
            let recall = start(api, &json!({"workflow": "recalls", "input": number})).await;
            assert_eq!(until_completed(api, &recall).await["output"]["content"], format!("fact {number}"));
        }
    }
}

/// The voters of each shard.
async fn voters(cluster: &Cluster) -> BTreeMap<String, BTreeSet<u64>> {
    let status = cluster.status(0).await.unwrap();
    let shards = status["shards"].as_object().unwrap().iter();
    shards
        .map(|(number, shard)| (number.clone(), serde_json::from_value(shard["voters"].clone()).unwrap()))
        .collect()
}

async fn upgrade_and_grow(nodes: usize, grown: usize) {
    let Some(previous) = testkit::previous_binary() else { return };
    let temp = tempfile::tempdir().unwrap();
    let config = format!("[node]\nshards = {KEY_SHARDS}\ndrain_seconds = 1\n");
    let mut cluster =
        Cluster::start_on(Box::new(Release(previous)), temp.path(), nodes, &config).await.unwrap();
    let api = |cluster: &Cluster, node: usize| Api::new(&cluster.url(node)).unwrap();
    let stored = Stored::write(&api(&cluster, 0)).await;
    let before = voters(&cluster).await;
    for node in 0..nodes {
        replace(&mut cluster, node, None).await;
        stored.assert_found_at(&api(&cluster, node)).await;
    }
    // Until then, every node has to keep everything, or it could not return to the previous release.
    assert_eq!(cluster.status(0).await.unwrap()["placement"]["replicas"], Value::Null);

    cluster.finalize(0).await.unwrap();
    let recorded = async || cluster.status(0).await.ok()?["placement"]["replicas"].as_u64();
    assert_eq!(wait_until("the placement to be recorded", TIMEOUT, recorded).await.unwrap(), nodes as u64);
    cluster.until_settled().await.unwrap();
    assert_eq!(voters(&cluster).await, before, "finalizing moves nothing");

    for _ in nodes..grown {
        let added = cluster.add_stopped().unwrap();
        cluster.set_program(added, None);
        cluster.restart(added).await.unwrap();
    }
    cluster.until_settled().await.unwrap();
    let (after, status) = (voters(&cluster).await, cluster.status(0).await.unwrap());
    assert_eq!(
        (after.len(), &status["placement"]["key_shards"]),
        (2 * grown + 1, &json!(KEY_SHARDS)),
        "{status}"
    );
    assert!(after.values().all(|voters| voters.len() == nodes), "{status}");
    assert_eq!(
        after.values().flatten().collect::<BTreeSet<_>>().len(),
        grown,
        "each node has a share: {status}"
    );

    let apis: Vec<Api> = (0..grown).map(|node| api(&cluster, node)).collect();
    for api in &apis {
        stored.assert_found_at(api).await;
    }
    stored.assert_usable_through(&apis).await;
    let verified = apis[grown - 1].post("/v1/cluster/verify", &json!({"scrub": true})).await.unwrap();
    assert_eq!(verified["equal"], true, "{verified}");
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_of_the_previous_release_upgrade_and_grow() {
    Box::pin(upgrade_and_grow(3, 5)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn five_nodes_of_the_previous_release_upgrade_keep_five_replicas_and_grow() {
    Box::pin(upgrade_and_grow(5, 6)).await;
}
