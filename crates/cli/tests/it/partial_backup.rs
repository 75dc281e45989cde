//! Backup, restore and recovery of clusters in which no node has all shards, and shards were appended.

use std::{collections::BTreeSet, path::Path, process::Command};

use chaos::api::Api;
use ids::SessionId;
use keyring::MasterFile;
use serde_json::{Value, json};
use testkit::{Cluster, binary, wait_until};

use crate::fixture::TIMEOUT;

const KEY_SHARDS: u16 = 2;
/// Two for each node, and shard 0.
const SHARDS: usize = 2 * NODES + 1;
const NODES: usize = 3;
const WAITS: &str = "name: w\nsteps:\n  - {id: gate, wait: {signal: go}}\n  - {id: last, value: input.n}\n";

/// Each shard is on one node only, so every node has something that no other has.
fn config() -> String {
    format!("[node]\nshards = {KEY_SHARDS}\nreplicas = 1\n")
}

/// Runs a command line that has to end with an exit code, and returns its output, or else its errors.
fn run(directory: &Path, code: i32, line: &str) -> String {
    let output =
        Command::new(binary().unwrap()).args(line.split(' ')).current_dir(directory).output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert_eq!(output.status.code(), Some(code), "{line}: {out}{err}");
    if code == 1 { err.into_owned() } else { out.into_owned() }
}

fn run_json(directory: &Path, line: &str) -> Value {
    serde_json::from_str(&run(directory, 0, &format!("{line} --output json"))).unwrap()
}

/// A waiting session.
struct Started {
    id: String,
    key: Option<String>,
    input: Value,
}

/// Starts a cluster in `old`, with sessions that have keys, and others on the appended shards of all nodes.
async fn start_cluster(directory: &Path, config: &str) -> (Cluster, Vec<Started>) {
    let cluster = Cluster::start(&directory.join("old"), NODES, config).await.unwrap();
    let apis: Vec<Api> = cluster.urls().iter().map(|url| Api::new(url).unwrap()).collect();
    apis[0].apply(WAITS).await.unwrap();
    let mut sessions = Vec::new();
    for n in 0..12 {
        // Random, so that the files of other nodes take several pieces although they are compressed.
        let text: String = (0..4_000).map(|_| format!("{:016x}", rand::random::<u64>())).collect();
        let (key, input) = (format!("k-{n}"), json!({"n": n, "text": text}));
        let id = apis[n % NODES].start("w", &key, &input).await.unwrap();
        sessions.push(Started { id, key: Some(key), input });
    }
    let mut appended = BTreeSet::new();
    let spread = wait_until("sessions on appended shards", TIMEOUT, async || {
        let (api, input) = (&apis[sessions.len() % NODES], json!({"n": sessions.len()}));
        let started = api.post("/v1/sessions", &json!({"workflow": "w", "input": input})).await.unwrap();
        let id = started["id"].as_str().unwrap().to_owned();
        appended.extend(Some(id.parse::<SessionId>().unwrap().shard()).filter(|shard| shard.0 >= KEY_SHARDS));
        sessions.push(Started { id, key: None, input });
        (appended.len() >= NODES).then_some(())
    });
    spread.await.unwrap();
    (cluster, sessions)
}

/// Checks that every session is listed as affected, is found by its key, and can be finished.
async fn check_sessions(cluster: &Cluster, report: &Value, sessions: &[Started]) {
    let affected = report["affected_sessions"].as_array().unwrap();
    let affected: BTreeSet<&str> = affected.iter().map(|session| session["id"].as_str().unwrap()).collect();
    assert_eq!(affected, sessions.iter().map(|session| session.id.as_str()).collect());
    let urls = cluster.urls();
    for (Started { id, key, input }, url) in sessions.iter().zip(urls.iter().cycle()) {
        let (api, path) = (Api::new(url).unwrap(), format!("/v1/sessions/{id}"));
        if let Some(key) = key {
            assert_eq!(api.start("w", key, input).await.unwrap(), *id);
        }
        api.post(&format!("{path}/signal"), &json!({"name": "go"})).await.unwrap();
        let ended = async || api.get(&path).await.ok().filter(|session| session["status"] == "completed");
        assert_eq!(wait_until("the end of the session", TIMEOUT, ended).await.unwrap()["output"], input["n"]);
    }
    let placement = &cluster.status(0).await.unwrap()["placement"];
    assert_eq!((&placement["key_shards"], &placement["replicas"]), (&json!(KEY_SHARDS), &json!(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_backup_in_parts_is_restored_onto_another_number_of_nodes() {
    let temp = tempfile::tempdir().unwrap();
    let (at, master) = (temp.path(), temp.path().join("master"));
    MasterFile::new(master.clone()).add_key().unwrap();
    let config = format!("{}[encryption]\nmaster = \"file:{}\"\n", config(), master.display());
    let (cluster, sessions) = start_cluster(at, &config).await;
    let created = run_json(at, &format!("backup create --to store --url {}", cluster.url(1)));
    for number in 0..NODES {
        let checkpoints = cluster.directory(number).join("data/checkpoints");
        assert_eq!(checkpoints.read_dir().unwrap().count(), 0, "{}", checkpoints.display());
    }
    drop(cluster);
    let path = at.join("store/backups").join(created["id"].as_str().unwrap()).join("manifest.json");
    let manifest: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    let count = |field: &str| manifest[field].as_array().unwrap().len();
    assert_eq!((count("parts"), count("shards")), (NODES, SHARDS), "{manifest}");
    run(at, 0, "backup verify --from store --master file:master");

    let restore = "backup restore --from store --master file:master --data-dir new/node-0/data";
    let mut forged = manifest.clone();
    forged["shards"][3]["digest"] = json!("0");
    std::fs::write(&path, forged.to_string()).unwrap();
    assert!(run(at, 4, "backup verify --from store --master file:master").contains("shard 3 does not match"));
    assert!(run(at, 1, restore).contains("shard 3 does not match"));
    std::fs::write(&path, manifest.to_string()).unwrap();

    let report = run_json(at, restore);
    assert!(at.join("new/node-0/data/state/keys.json").exists(), "the new state is encrypted");
    let cluster = Cluster::start(&at.join("new"), 2, &config).await.unwrap();
    check_sessions(&cluster, &report, &sessions).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_fails_while_a_shard_is_unreachable() {
    let temp = tempfile::tempdir().unwrap();
    let at = temp.path();
    let (mut cluster, _) = start_cluster(at, &config()).await;
    let first = cluster.until_leader(0).await.unwrap();
    let create = format!("backup create --to store --url {}", cluster.url(first));
    let other = (first + 1) % NODES;
    cluster.kill(other).unwrap();
    let refusal = run(at, 1, &create);
    assert!(refusal.contains("no node could make a checkpoint of shard"), "{refusal}");
    assert_eq!(run_json(at, "backup list --from store")["backups"], json!([]));

    cluster.restart(other).await.unwrap();
    cluster.until_healthy().await.unwrap();
    run(at, 0, &create);
    run(at, 0, "backup verify --from store");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scheduled_backup_has_the_shards_of_all_nodes() {
    let temp = tempfile::tempdir().unwrap();
    let at = temp.path();
    let (mut cluster, sessions) = start_cluster(at, &config()).await;
    let first = cluster.until_leader(0).await.unwrap();
    let store = at.join("store");
    cluster.stop(first).await.unwrap();
    cluster.set_config(first, &format!("{}[backup]\nto = {store:?}\nevery_minutes = 1\n", config()));
    cluster.restart(first).await.unwrap();
    let made = async || (cluster.count_in_logs("created backup") > 0).then_some(());
    wait_until("a scheduled backup", 2 * TIMEOUT, made).await.unwrap();
    drop(cluster);

    let report = run_json(at, "backup restore --from store --data-dir new/node-0/data");
    let cluster = Cluster::start(&at.join("new"), 1, &config()).await.unwrap();
    check_sessions(&cluster, &report, &sessions).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_takes_each_shard_from_its_survivor_and_refuses_to_lose_one() {
    let temp = tempfile::tempdir().unwrap();
    let at = temp.path();
    let (mut cluster, sessions) = start_cluster(at, &config()).await;
    for number in 0..NODES {
        cluster.kill(number).unwrap();
    }
    drop(cluster);
    // The founder has deleted replicas, which must not count as survivors.
    let recover = "cluster recover --i-accept-loss --data-dir old/node-0/data --from old/node-1/data";
    let refusal = run(at, 1, recover);
    assert!(refusal.contains("no survivor has a replica of these shards"), "{refusal}");

    testkit::copy_directory(&at.join("old/node-1/data"), &at.join("alone")).unwrap();
    let alone = run_json(at, "cluster recover --i-accept-loss --data-dir alone --allow-empty-shards");
    assert!(alone["warnings"].to_string().contains("all its data is lost"), "{alone}");

    let report = run_json(at, &format!("{recover} --from old/node-2/data"));
    assert_eq!((&report["warnings"], report["shards"].as_array().unwrap().len()), (&json!([]), SHARDS));
    std::fs::create_dir_all(at.join("new/node-0")).unwrap();
    std::fs::rename(at.join("old/node-0/data"), at.join("new/node-0/data")).unwrap();
    let cluster = Cluster::start(&at.join("new"), 2, &config()).await.unwrap();
    check_sessions(&cluster, &report, &sessions).await;
}
