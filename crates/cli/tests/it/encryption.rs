//! Encryption at rest on real nodes: turning it on, missing keys, and both rotations.

use std::{
    fs,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    path::{Path, PathBuf},
    process::{Command, Output},
    time::Duration,
};

use chaos::api::Api;
use keyring::MasterFile;
use serde_json::{Value, json};
use testkit::{Cluster, NodeProcess, free_address, wait_until};
use tokio::time::Instant;

use crate::{command_line::text, fixture::TIMEOUT, large_values::document};

const PLAIN: &str = "[node]\nshards = 2\ndisk_free_min_mib = 1\nflush_seconds = 1\nlog_entries_kept = 20\n";
const WAITS: &str = "name: waits\nsteps: [{id: go, wait: {signal: go}}]\n";
const KINDS: [&str; 7] = ["source", "input", "large", "label", "signal", "memory", "schedule"];

fn orchestra(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_orchestra")).args(args).output().unwrap()
}

/// A file with a new master key. Returns the table that names it, and the key's id.
pub(crate) fn master(file: &Path) -> (String, String) {
    let printed = text(&orchestra(&["keys", "generate", file.to_str().unwrap()]));
    let id = printed.trim().strip_prefix("wrote the master key ").unwrap_or_else(|| panic!("{printed}"));
    (format!("[encryption]\nmaster = 'file:{}'\n", file.display()), id.to_owned())
}

/// The files below a directory that contain a text.
pub(crate) fn revealing(directory: &Path, canary: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    // A running node may delete a file meanwhile.
    for path in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let bytes = fs::read(&path).unwrap_or_default();
        if path.is_dir() {
            found.extend(revealing(&path, canary));
        } else if bytes.windows(canary.len()).any(|part| part == canary.as_bytes()) {
            found.push(path);
        }
    }
    found
}

#[track_caller]
pub(crate) fn assert_hidden(directory: &Path, canary: &str) {
    let found = revealing(directory, canary);
    assert!(found.is_empty(), "{canary} is in {found:?}");
}

/// Waits until no node is encrypting or rotating, and returns the keys of each.
async fn settled(api: &Api) -> Vec<Value> {
    let mut last = Value::Null;
    let settled = wait_until("the keys to settle", TIMEOUT, async || {
        last = api.get("/v1/cluster/keys").await.ok()?;
        let nodes = last["nodes"].as_array()?;
        let is_settled = nodes.iter().all(|node| node["state"] == "encrypted" || node["state"] == "off");
        (is_settled && last["nodes_missing"] == json!([])).then(|| nodes.clone())
    });
    let settled = settled.await;
    settled.unwrap_or_else(|error| panic!("{error}: {last}"))
}

async fn assert_intact(api: &Api) {
    let verified = api.post("/v1/cluster/verify", &json!({"scrub": true})).await.unwrap();
    assert_eq!(verified["equal"], true, "{verified}");
}

/// Stores `PREFIX-KIND` in every kind of value. Returns a session that has completed with the signal's.
async fn write_canaries(api: &Api, prefix: &str) -> String {
    let [source, input, large, label, signal, memory, schedule] =
        KINDS.map(|kind| format!("{prefix}-{kind}"));
    api.apply(&format!("# {source}\n{WAITS}")).await.unwrap();
    api.start("waits", &rand::random::<u64>().to_string(), &json!([large, document(400_000)])).await.unwrap();
    let start = json!({"workflow": "waits", "input": input, "labels": {"of": label}});
    let id = api.post("/v1/sessions", &start).await.unwrap()["id"].as_str().unwrap().to_owned();
    api.post(&format!("/v1/sessions/{id}/signal"), &json!({"name": "go", "payload": signal})).await.unwrap();
    api.post("/v1/memory/notes/records", &json!({"records": [{"key": "k", "content": memory}]}))
        .await
        .unwrap();
    let body = json!({"cron": "0 0 1 1 *", "workflow": "waits", "input": schedule});
    let set = reqwest::Client::new().put(api.url("/v1/schedules/yearly")).json(&body).send().await;
    set.unwrap().error_for_status().unwrap();
    assert_output(api, &id, &signal).await;
    id
}

async fn assert_output(api: &Api, id: &str, expected: &str) {
    let completed = wait_until("the session to complete", TIMEOUT, async || {
        api.get(&format!("/v1/sessions/{id}")).await.ok().filter(|session| session["status"] == "completed")
    });
    assert_eq!(completed.await.unwrap()["output"], expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn canaries_are_in_no_file_and_a_node_without_its_key_names_it() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 1, PLAIN).await.unwrap();
    let (api, data) = (Api::new(&cluster.url(0)).unwrap(), cluster.directory(0).join("data"));
    let before = write_canaries(&api, "canary-before").await;
    for kind in KINDS {
        assert!(!revealing(&data, &format!("canary-before-{kind}")).is_empty(), "{kind} cannot be found");
    }
    api.post("/v1/backups", &json!({})).await.unwrap();
    let refused = text(&orchestra(&["keys", "rotate", "--url", &cluster.url(0)]));
    assert!(refused.contains("no node is encrypted"), "{refused}");
    cluster.stop(0).await.unwrap();

    let (table, id) = master(&temp.path().join("master.key"));
    cluster.set_config(0, &format!("{PLAIN}{table}"));
    cluster.restart(0).await.unwrap();
    let api = Api::new(&cluster.url(0)).unwrap();
    let after = write_canaries(&api, "canary-after").await;
    let listed = orchestra(&["keys", "list", "--wait", "--url", &cluster.url(0)]);
    assert!(listed.status.success() && text(&listed).contains("encrypted"), "{}", text(&listed));
    api.post("/v1/backups", &json!({})).await.unwrap();
    cluster.kill(0).unwrap();
    assert_hidden(&data, "canary-");

    let (other, _) = master(&temp.path().join("other.key"));
    for table in ["", other.as_str()] {
        cluster.set_config(0, &format!("{PLAIN}{table}"));
        let error = cluster.restart(0).await.unwrap_err().to_string();
        assert!(error.contains(&format!("the master key {id} is needed")), "{error}");
    }
    // With both, the node moves to the new one, and then needs no other.
    let former = format!("former_masters = ['file:{}']\n", temp.path().join("master.key").display());
    for tables in [format!("{other}{former}"), other] {
        cluster.set_config(0, &format!("{PLAIN}{tables}"));
        cluster.restart(0).await.unwrap();
        let api = Api::new(&cluster.url(0)).unwrap();
        assert_output(&api, &before, "canary-before-signal").await;
        assert_output(&api, &after, "canary-after-signal").await;
        cluster.kill(0).unwrap();
    }

    keyring::RING_FILES.iter().for_each(|name| fs::remove_file(data.join("state").join(name)).unwrap());
    let error = cluster.restart(0).await.unwrap_err().to_string();
    assert!(error.contains("is encrypted, but its data keys"), "{error}");
    assert!(!data.join("state/keys.json").exists(), "a new key must not hide the loss");
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_release_0_3_is_encrypted_in_place_once_it_has_passed_the_gate() {
    let temp = tempfile::tempdir().unwrap();
    let archive =
        Path::new(&std::env::var("CARGO_MANIFEST_DIR").unwrap()).join("tests/fixtures/data-0.3.0.tar.gz");
    assert!(
        Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(temp.path()).status().unwrap().success()
    );
    let (data, (table, _)) = (temp.path().join("data"), master(&temp.path().join("master.key")));
    let canaries = ["steps.go.output", "Parcels to Norway"];
    assert!(canaries.iter().all(|canary| !revealing(&data, canary).is_empty()));
    let start = async |config: &str| {
        NodeProcess::start(temp.path(), free_address().unwrap(), free_address().unwrap(), config).await
    };
    let error = start(&table).await.unwrap_err().to_string();
    assert!(error.contains("encryption needs feature level 4"), "{error}");
    assert_eq!(fs::read_to_string(data.join("LAYOUT")).unwrap(), "1\n", "release 0.3 can still open it");

    start("").await.unwrap().stop(TIMEOUT).await.unwrap();
    let node = start(&table).await.unwrap();
    assert_eq!(settled(&Api::new(&node.url()).unwrap()).await[0]["state"], "encrypted");
    canaries.iter().for_each(|canary| assert_hidden(&data, canary));

    // From this start on, plaintext is refused.
    node.kill().unwrap();
    let node = start(&table).await.unwrap();
    let api = Api::new(&node.url()).unwrap();
    assert_intact(&api).await;
    let record = api.get("/v1/memory/support/record?key=delivery").await.unwrap();
    assert_eq!(record["content"], "Parcels to Norway take four days.");
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_and_plain_nodes_share_a_cluster_and_a_survivor_is_recovered() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 2, PLAIN).await.unwrap();
    let api = Api::new(&cluster.url(0)).unwrap();
    let session = write_canaries(&api, "canary").await;
    let file = temp.path().join("master.key");
    let config = format!("{PLAIN}{}", master(&file).0);
    let new = cluster.add_stopped().unwrap();
    cluster.set_config(new, &config);
    cluster.restart(new).await.unwrap();
    cluster.until_healthy().await.unwrap();
    assert_hidden(&cluster.directory(new).join("data"), "canary-");
    cluster.stop(1).await.unwrap();
    cluster.set_config(1, &config);
    cluster.restart(1).await.unwrap();
    settled(&api).await;

    assert!(orchestra(&["keys", "rotate", "--url", &cluster.url(0)]).status.success());
    let mut keys: Vec<_> =
        settled(&api).await.iter().map(|node| node["data_keys"][0]["id"].as_u64()).collect();
    keys.sort_unstable();
    assert_eq!(keys, [None, Some(2), Some(2)]);
    assert_intact(&api).await;
    cluster.kill(1).unwrap();
    assert_eq!(orchestra(&["keys", "list", "--url", &cluster.url(0)]).status.code(), Some(4));

    [0, new].into_iter().for_each(|number| cluster.kill(number).unwrap());
    let (data, key) = (cluster.directory(new).join("data"), format!("file:{}", file.display()));
    let recover = ["cluster", "recover", "--i-accept-loss", "--data-dir", data.to_str().unwrap()];
    assert!(text(&orchestra(&recover)).contains("is needed"));
    let recovered = orchestra(&[recover.as_slice(), &["--master", key.as_str()]].concat());
    assert!(recovered.status.success(), "{}", text(&recovered));
    assert_hidden(&data, "canary-");
    cluster.set_join(new, Vec::new());
    cluster.restart(new).await.unwrap();
    assert_output(&Api::new(&cluster.url(new)).unwrap(), &session, "canary-signal").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_key_is_replaced_when_it_is_old() {
    let temp = tempfile::tempdir().unwrap();
    let config = format!("{PLAIN}{}rotate_every = '1s'\n", master(&temp.path().join("master.key")).0);
    let cluster = Cluster::start(temp.path(), 1, &config).await.unwrap();
    let api = Api::new(&cluster.url(0)).unwrap();
    let is_retired = async || {
        let oldest = api.get("/v1/cluster/keys").await.ok()?["nodes"][0]["data_keys"][0]["id"].as_u64()?;
        (oldest > 1).then_some(())
    };
    wait_until("the first key to be destroyed", TIMEOUT, is_retired).await.unwrap();
}

fn number_from_env(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

/// `make chaos NAME=key-rotation` runs this with 100 moments of each rotation.
#[tokio::test(flavor = "multi_thread")]
async fn kill_9_during_either_rotation_loses_nothing() {
    let moments = number_from_env("ROTATION_KILLS").unwrap_or(2);
    let seed = number_from_env("ROTATION_SEED").unwrap_or_else(rand::random);
    println!("seed {seed}");
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("master.key");
    let config = format!("{PLAIN}{}rewrite_mib_per_second = 4\n", master(&file).0);
    let mut cluster = Cluster::start(temp.path(), 1, &config).await.unwrap();
    let mut api = Api::new(&cluster.url(0)).unwrap();
    let first = write_canaries(&api, "canary").await;
    let mut acknowledged = Vec::new();
    // How long a rotation takes that nothing interrupts, for the data key and for the master key.
    let mut durations = [Duration::ZERO; 2];
    for round in 0..2 * (moments + 1) {
        let is_master = round % 2 == 1;
        let expected = is_master.then(|| MasterFile::new(&file).add_key().unwrap());
        let (request, began) = (json!({"master": is_master}), Instant::now());
        let rotate = api.post("/v1/cluster/keys/rotate", &request);
        if round < 2 {
            assert_eq!(rotate.await.unwrap()["nodes"][0]["error"], Value::Null);
            settled(&api).await;
            durations[usize::from(is_master)] = began.elapsed();
        } else {
            let share = BuildHasherDefault::<DefaultHasher>::default().hash_one((seed, round)) % 1_000;
            let delay = durations[usize::from(is_master)] * u32::try_from(share).unwrap() / 1_000;
            let kill = async {
                tokio::time::sleep(delay).await;
                cluster.kill(0).unwrap();
            };
            let load = async {
                for input in (0..20).map(|number| format!("canary-{round}-{number}")) {
                    let Ok(id) = api.start("waits", &input.replace("canary", "key"), &json!(input)).await
                    else {
                        break;
                    };
                    acknowledged.push((id, input));
                }
            };
            let _ = tokio::join!(rotate, kill, load);
            cluster
                .restart(0)
                .await
                .unwrap_or_else(|error| panic!("round {round}, after {delay:?}: {error}"));
            api = Api::new(&cluster.url(0)).unwrap();
        }
        let keys = settled(&api).await;
        if let Some(expected) = expected {
            assert_eq!(keys[0]["master"], expected, "round {round}");
            // Later starts show that the former master key is not needed any more.
            let lines = fs::read_to_string(&file).unwrap();
            fs::write(&file, lines.split_inclusive('\n').take(2).collect::<String>()).unwrap();
        }
        assert_intact(&api).await;
    }
    // A node can open values of a retired key until it stops.
    cluster.kill(0).unwrap();
    cluster.restart(0).await.unwrap();
    let api = Api::new(&cluster.url(0)).unwrap();
    assert_intact(&api).await;
    assert_output(&api, &first, "canary-signal").await;
    for (id, input) in acknowledged {
        assert_eq!(api.get(&format!("/v1/sessions/{id}")).await.unwrap()["input"], input);
    }
    assert_hidden(&cluster.directory(0).join("data"), "canary-");
}
