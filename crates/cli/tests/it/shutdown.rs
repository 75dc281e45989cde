//! Draining and stopping a node: when its peers cannot take over, when requests wait, and when its parent dies.

use std::{
    os::unix::process::ExitStatusExt as _,
    process::{Output, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use axum::{
    Router,
    http::{Method, Uri},
};
use proto::api::{StreamEventsRequest, session_service_client::SessionServiceClient};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, setsid, waitpid};
use serde_json::{Value, json};
use testkit::{Cluster, Daemon, NodeProcess, binary, free_address, wait_until};
use tokio::{net::TcpListener, process::Command};
use tokio_stream::StreamExt as _;
use tonic::Code;

use crate::fixture::{Fixture, TIMEOUT, any_port};

async fn drain(url: &str, seconds: &str) -> Output {
    let arguments = ["cluster", "drain", "--output", "json", "--url", url, "--timeout", seconds];
    Command::new(binary().unwrap()).args(arguments).output().await.unwrap()
}

#[track_caller]
fn assert_fails(output: &Output, reason: &str) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains(reason), "{output:?}");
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
    assert_fails(&drain(&cluster.url(0), "0").await, "still leads 2 of the shards");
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
    let node = &cluster.status(0).await.unwrap()["node"];
    assert_eq!(shown, json!({"node": node, "draining": true, "leads": 0}));
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_ends_a_waiting_drain() {
    let node = Fixture::start("").await;
    let url = node.node.url();
    let undo = async {
        until_not_ready(&url).await;
        node.post("/v1/cluster/drain", &json!({"undo": true})).await
    };
    let (output, _) = tokio::join!(drain(&url, "120"), undo);
    assert_fails(&output, "is no longer draining");
    assert_eq!(node.get("/v1/cluster").await.1["draining"], false);
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_through_a_load_balancer_affects_one_node() {
    let nodes = [Fixture::start("").await, Fixture::start("").await];
    let (urls, requests) = (nodes.each_ref().map(|node| node.node.url()), Arc::new(AtomicUsize::new(0)));
    let forward = async move |method: Method, path: Uri| {
        let url = &urls[requests.fetch_add(1, Ordering::Relaxed) % urls.len()];
        let request = reqwest::Client::new().request(method, format!("{url}{path}")).json(&json!({}));
        request.send().await.unwrap().bytes().await.unwrap()
    };
    let listener = TcpListener::bind(any_port()).await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, Router::new().fallback(forward)).into_future());

    assert_fails(&drain(&url, "120").await, "load balancer");
    for (node, is_draining) in nodes.iter().zip([true, false]) {
        assert_eq!(node.get("/v1/cluster").await.1["draining"], is_draining);
    }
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

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_answers_the_requests_that_wait() {
    let node = Fixture::start("").await;
    let workflow = json!({"name": "gate", "steps": [{"id": "go", "wait": {"signal": "go"}}]});
    let start =
        node.request(Method::POST, "/v1/sessions?wait_ms=3600000").json(&json!({"workflow": workflow}));
    let start = tokio::spawn(start.send());
    let id = wait_until("the session to start", TIMEOUT, async || {
        node.get("/v1/sessions").await.1["sessions"][0]["id"].as_str().map(str::to_owned)
    });
    let id = id.await.unwrap();
    let mut client = SessionServiceClient::connect(format!("http://{}", node.grpc)).await.unwrap();
    let follow = StreamEventsRequest { id: id.clone(), from_seq: 0, follow: true };
    let events = client.stream_events(follow).await.unwrap().into_inner();

    assert_eq!(node.node.stop(TIMEOUT).await.unwrap(), Some(0));
    let started: Value = start.await.unwrap().unwrap().json().await.unwrap();
    assert_eq!((&started["id"], &started["status"]), (&json!(id), &json!("waiting")));
    let end = events.filter_map(Result::err).next().await.expect("an error, as the session has not ended");
    assert!(end.code() == Code::Unavailable && end.message().contains("stopping"), "{end}");
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_processes_end_with_their_parent() {
    let pid = |id: u32| Pid::from_raw(id.cast_signed()).unwrap();
    // The parent is this test, run again in a process of its own.
    if let Ok(http) = std::env::var("PAUSED_NODE_ADDRESS") {
        // Like a login: whichever process adopts the children is in another session.
        setsid().unwrap();
        // Like Redis, it ignores SIGHUP.
        let mut sleep = std::process::Command::new("nohup");
        let daemon =
            Daemon::spawn(sleep.args(["sleep", "600"]).stdout(Stdio::null()).stderr(Stdio::null())).unwrap();
        let node = NodeProcess::start(".".as_ref(), http.parse().unwrap(), any_port(), "").await.unwrap();
        let ids = [node.pid(), daemon.pid()];
        std::fs::write("pids", json!(ids).to_string()).unwrap();
        for id in ids {
            kill_process(pid(id), Signal::STOP).unwrap();
            waitpid(Some(pid(id)), WaitOptions::UNTRACED).unwrap();
        }
        return kill_process(getpid(), Signal::KILL).unwrap();
    }
    let temp = tempfile::tempdir().unwrap();
    let mut parent = Command::new(std::env::current_exe().unwrap());
    parent.arg("paused_processes_end_with_their_parent").current_dir(temp.path());
    parent.env("PAUSED_NODE_ADDRESS", free_address().unwrap().to_string());
    let output = parent.output().await.unwrap();
    assert_eq!(output.status.signal(), Some(Signal::KILL.as_raw()), "{output:?}");

    let ids: [u32; 2] = serde_json::from_slice(&std::fs::read(temp.path().join("pids")).unwrap()).unwrap();
    for (name, id) in ["the node", "the daemon"].into_iter().zip(ids) {
        // A zombie has no executable either.
        let has_ended = async || std::fs::read_link(format!("/proc/{id}/exe")).err();
        if let Err(error) = wait_until(&format!("{name} to end"), TIMEOUT, has_ended).await {
            kill_process(pid(id), Signal::KILL).unwrap();
            panic!("{error}");
        }
    }
}
