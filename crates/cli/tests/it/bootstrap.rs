//! Clusters are created only on request and only once, and recovered after the loss of a majority.

use std::{collections::BTreeSet, path::Path, process::Command};

use serde_json::{Value, json};
use testkit::{Cluster, NodeProcess, NodeSpec, binary, free_address, wait_until};

use crate::fixture::{Fixture, TIMEOUT};

#[test]
fn new_node_creates_a_cluster_only_on_request() {
    let temp = tempfile::tempdir().unwrap();
    let output = Command::new(binary().unwrap())
        .arg("node")
        .arg("--data-dir")
        .arg(temp.path().join("data"))
        .args(["--http", "127.0.0.1:0", "--grpc", "127.0.0.1:0", "--peer", "127.0.0.1:0"])
        .output()
        .unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("--found") && error.contains("--join"), "{error}");
    assert!(!temp.path().join("data/identity").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_on_a_slow_disk_is_ready_only_at_the_newest_feature_level() {
    if Command::new("strace").arg("--version").output().is_err() {
        return testkit::not_run("strace");
    }
    let slow_syncs = "strace --daemonize --follow-forks --seccomp-bpf --output=/dev/null --trace=fdatasync \
                      --inject=fdatasync:delay_enter=100ms";
    let temp = tempfile::tempdir().unwrap();
    let spec = NodeSpec {
        directory: temp.path().join("node"),
        http: free_address().unwrap(),
        grpc: free_address().unwrap(),
        peer: free_address().unwrap(),
        command: slow_syncs.split_whitespace().map(str::to_owned).collect(),
        program: None,
        name: String::new(),
        join: Vec::new(),
        config: "[node]\nshards = 1\n".to_owned(),
        env: Vec::new(),
    };
    let (mut node, url) = (NodeProcess::spawn(&spec).unwrap(), format!("http://{}", spec.http));
    let http = testkit::client(None, None).unwrap().build().unwrap();
    node.until_ready(&http, &url).await.unwrap();
    let status: Value = http.get(format!("{url}/v1/cluster")).send().await.unwrap().json().await.unwrap();
    assert_eq!(status["feature_level"], machine::MACHINE_VERSION, "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn founder_with_an_empty_disk_rejoins_its_cluster() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    let id = |status: &Value| status["cluster"].as_str().unwrap().to_owned();
    let before = id(&cluster.status(1).await.unwrap());
    cluster.kill(0).unwrap();
    let spec = NodeSpec {
        directory: temp.path().join("again"),
        http: free_address().unwrap(),
        grpc: free_address().unwrap(),
        peer: free_address().unwrap(),
        // Like in its service unit: with `found`, and with the addresses of its peers.
        command: Vec::new(),
        program: None,
        name: "node-0-again".to_owned(),
        join: (1..3).map(|number| cluster.peer(number).to_string()).collect(),
        config: "[node]\nfound = true\n".to_owned(),
        env: Vec::new(),
    };
    let node = NodeProcess::spawn(&spec).unwrap();
    let url = format!("http://{}/v1/cluster", spec.http);
    let joined = wait_until("the node to join a cluster", TIMEOUT, async || {
        let response = reqwest::get(&url).await.ok()?;
        response.json::<Value>().await.ok().filter(|status| status["cluster"].is_string())
    });
    assert_eq!(id(&joined.await.unwrap()), before, "{}", node.log_tail());
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_is_recovered_from_one_survivor_of_three() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    let http = reqwest::Client::new();
    let workflow = json!({"name": "w", "steps": [
        {"id": "a", "value": "input.n + 1"},
        {"id": "b", "wait": {"signal": "go"}},
    ]});
    let mut ids = Vec::new();
    for n in 0..20 {
        let body = json!({"workflow": workflow, "input": {"n": n}});
        let response = http.post(format!("{}/v1/sessions", cluster.url(0))).json(&body).send().await.unwrap();
        ids.push(response.json::<Value>().await.unwrap()["id"].as_str().unwrap().to_owned());
    }
    let session = async |url: &str, id: &str| -> Option<Value> {
        http.get(format!("{url}/v1/sessions/{id}?consistency=stale")).send().await.ok()?.json().await.ok()
    };
    for id in &ids {
        // The surviving node must have it, too.
        let waiting = wait_until("the session to wait", TIMEOUT, async || {
            session(&cluster.url(2), id).await.filter(|of| of["status"] == "waiting")
        });
        waiting.await.unwrap();
    }
    for node in 0..3 {
        cluster.kill(node).unwrap();
    }
    let data = temp.path().join("node-2/data");
    let recover = |more: &[&str]| {
        let mut command = Command::new(binary().unwrap());
        command.args(["cluster", "recover", "--output", "json", "--data-dir"]).arg(&data).args(more);
        command.output().unwrap()
    };
    let refused = recover(&[]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--i-accept-loss"));
    let tables = |of: &Path| {
        let files = std::fs::read_dir(of.join("state")).unwrap().map(|file| file.unwrap().file_name());
        files.filter(|name| name.to_string_lossy().ends_with(".sst")).collect::<BTreeSet<_>>()
    };
    let before = tables(&data);
    let done = recover(&["--i-accept-loss"]);
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    // Recovery writes nothing to the old data: had it failed, the old cluster could still have come back.
    assert_eq!(tables(&temp.path().join("node-2/data.lost")), before);
    assert!(!temp.path().join("node-2/data.recovering-state").exists());
    let report: Value = serde_json::from_slice(&done.stdout).unwrap();
    assert_ne!(report["cluster"], report["old_cluster"]);
    assert!(
        report["shards"].as_array().unwrap().iter().all(|of| of["position"].as_u64() > Some(0)),
        "{report}"
    );
    let (address, grpc) = (free_address().unwrap(), free_address().unwrap());
    let node = NodeProcess::start(&temp.path().join("node-2"), address, grpc, "").await.unwrap();
    for id in &ids {
        let signal =
            http.post(format!("{}/v1/sessions/{id}/signal", node.url())).json(&json!({"name": "go"}));
        assert!(signal.send().await.unwrap().status().is_success(), "{id}");
        let done = wait_until("the session to end", TIMEOUT, async || {
            session(&node.url(), id).await.filter(|of| of["status"] == "completed")
        });
        done.await.unwrap();
    }
    // The data from before the recovery belongs to the old cluster and cannot be opened again.
    let lost = temp.path().join("lost");
    std::fs::create_dir(&lost).unwrap();
    std::fs::rename(temp.path().join("node-2/data.lost"), lost.join("data")).unwrap();
    let (address, grpc) = (free_address().unwrap(), free_address().unwrap());
    let refused = NodeProcess::start(&lost, address, grpc, "").await.unwrap_err();
    assert!(format!("{refused:#}").contains("was recovered as cluster"), "{refused:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_starts_after_the_addresses_of_all_nodes_changed() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    for node in 0..3 {
        cluster.stop(node).await.unwrap();
    }
    drop(cluster);
    let peers: Vec<_> = (0..3).map(|_| free_address().unwrap()).collect();
    let all: Vec<String> =
        peers.iter().enumerate().map(|(number, peer)| format!("\"node-{number}={peer}\"")).collect();
    let mut nodes = Vec::new();
    for (number, peer) in peers.iter().enumerate() {
        let spec = NodeSpec {
            directory: temp.path().join(format!("node-{number}")),
            http: free_address().unwrap(),
            grpc: free_address().unwrap(),
            peer: *peer,
            command: Vec::new(),
            program: None,
            name: format!("node-{number}"),
            join: Vec::new(),
            config: format!("[node]\npeers = [{}]\n", all.join(", ")),
            env: Vec::new(),
        };
        nodes.push((NodeProcess::spawn(&spec).unwrap(), spec));
    }
    for (node, spec) in &nodes {
        let ready = format!("http://{}/health/ready", spec.http);
        let elected = wait_until("the node to be ready", TIMEOUT, async || {
            reqwest::get(&ready).await.ok().filter(|response| response.status().is_success())
        });
        elected.await.unwrap_or_else(|error| panic!("{error}\n{}", node.log_tail()));
    }
    // From now on the cluster itself knows the new addresses.
    let status = format!("http://{}/v1/cluster", nodes[0].1.http);
    let known = wait_until("the new addresses to be known", TIMEOUT, async || {
        let status: Value = reqwest::get(&status).await.ok()?.json().await.ok()?;
        peers.iter().all(|peer| status.to_string().contains(&peer.to_string())).then_some(())
    });
    known.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn session_input_must_match_the_declared_inputs() {
    let node = Fixture::start("").await;
    let workflow = json!({"name": "w",
        "inputs": {"task": {"type": "string"}, "times": {"type": "integer", "default": 2}},
        "steps": [{"id": "a", "value": "[input.task, input.times]"}]});
    let start = async |input: Value| {
        node.post("/v1/sessions?wait_ms=20000", &json!({"workflow": workflow, "input": input})).await
    };
    let (_, done) = start(json!({"task": "t"})).await;
    assert_eq!(done["output"], json!(["t", 2]), "{done}");
    for (input, expected) in [
        (json!({}), "input.task: missing; expected a string"),
        (json!({"task": 1}), "input.task: expected a string, found 1"),
        (json!({"task": "t", "time": 1}), "unknown input `time`"),
    ] {
        let (status, problem) = start(input).await;
        assert_eq!((status.as_u16(), &problem["code"]), (400, &json!("invalid_request")), "{problem}");
        assert!(problem["detail"].as_str().unwrap().contains(expected), "{problem}");
    }
    // The built-in workflow only takes a task.
    let (_, done) =
        node.post("/v1/sessions?wait_ms=60000", &json!({"workflow": "code", "input": {"task": "t"}})).await;
    assert_eq!(done["status"], "completed", "{done}");
}
