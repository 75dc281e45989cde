//! Workflow definitions: every node shows the latest one, and they are removed once nothing refers to them.

use std::collections::BTreeSet;

use ids::{Digest, SessionId, ShardId};
use machine::{Key, Read as _, limits::WORKFLOW_VERSIONS_MAX};
use reqwest::{Method, StatusCode};
use serde_json::json;
use storage::{StateDb, StateOptions};
use testkit::{Cluster, wait_until};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::fixture::{Fixture, TIMEOUT};

#[tokio::test(flavor = "multi_thread")]
async fn unreferenced_definitions_are_removed() {
    let fixture = Fixture::with_node("sweep_seconds = 1\n").await;
    let level = fixture.request(Method::PUT, "/v1/log").json(&json!({"level": "warn,engine=info"}));
    assert_eq!(fixture.send(level).await.0, StatusCode::OK);
    let brief = |name: &str, value: &str| json!({"name": name, "retention": "1s", "steps": [{"id": "a", "value": value}]});
    let mut versions = Vec::new();
    for value in (2..=WORKFLOW_VERSIONS_MAX + 2).rev() {
        let (status, applied) = fixture.post("/v1/workflows", &brief("named", &value.to_string())).await;
        assert!(status.is_success(), "{applied}");
        versions.push(applied["definition"].clone());
    }
    let of_passing = ShardId(1);
    let start_passing = async |unique: u8| {
        let id = format!("ses_00001_{unique:020}");
        let body = json!({"workflow": brief("passing", "3"), "id": id});
        let (status, started) = fixture.post("/v1/sessions", &body).await;
        assert_eq!(status, StatusCode::CREATED, "{started}");
        id
    };
    let passing = start_passing(1).await;
    let waits = json!({"name": "waits", "steps": [{"id": "a", "wait": {"signal": "go"}}]});
    let waiting = fixture.start_inline(&waits, &json!(null)).await;
    let of_waiting = waiting.parse::<SessionId>().unwrap().shard();

    // Removed: the first version of the named workflow, and the definition of the session whose retention is over.
    let gone = wait_until("definitions to be removed", TIMEOUT, async || {
        let log = std::fs::read_to_string(fixture.directory().join("log")).unwrap();
        let removed = |shard: ShardId| {
            let of = format!("shard={shard} ");
            log.lines().any(|line| line.contains("removed unreferenced definitions") && line.contains(&of))
        };
        (removed(ShardId(0)) && removed(of_passing)).then_some(())
    });
    gone.await.unwrap_or_else(|error| panic!("{error}\n{}", fixture.node.log_tail()));
    let (status, _) = fixture.get(&format!("/v1/sessions/{passing}")).await;
    assert_eq!(status, StatusCode::NOT_FOUND);

    // A removed definition can be used again.
    let again = start_passing(2).await;
    fixture.until(&again, &["completed"]).await;
    let (status, named) = fixture.get("/v1/workflows/named").await;
    assert_eq!(status, StatusCode::OK, "{named}");
    assert!(named["source"].as_str().unwrap().contains("\"2\""), "{named}");
    let (status, described) = fixture.get(&format!("/v1/sessions/{waiting}")).await;
    assert_eq!((status, &described["status"]), (StatusCode::OK, &json!("waiting")), "{described}");
    let digest = |text: &serde_json::Value| text.as_str().unwrap().parse::<Digest>().unwrap();
    let mut expected: BTreeSet<_> = versions[1..].iter().map(|kept| (ShardId(0), digest(kept))).collect();
    expected.insert((of_waiting, digest(&described["definition"])));

    let Fixture { temp, node, vendor: _vendor, .. } = fixture;
    assert_eq!(node.stop(TIMEOUT).await.unwrap(), Some(0));
    let options = StateOptions { block_cache_bytes: 1 << 20, cached_rows: 16 };
    let db = StateDb::open(&temp.path().join("data/state"), options).unwrap();
    let kept = (0..4).map(ShardId).flat_map(|shard| {
        let (from, to) = (Key::Definition(Digest([0; 32])), Key::Workflow(String::new(), String::new()));
        let rows = db.view(shard).scan(&from, &to, 100).into_iter();
        rows.filter_map(move |(key, _)| match key {
            Key::Definition(definition) => Some((shard, definition)),
            _ => None,
        })
        .collect::<Vec<_>>()
    });
    let kept: BTreeSet<(ShardId, Digest)> = kept.collect();
    assert!(kept.is_superset(&expected), "{kept:?} without one of {expected:?}");
    // The definition of the session just started may be there, or already removed with it.
    assert!(kept.len() <= expected.len() + 1, "{kept:?} beyond {expected:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lags_shows_the_latest_version_of_a_workflow() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    cluster.until_balanced().await.unwrap();
    let leader = cluster.until_leader(0).await.unwrap();
    let follower = cluster.members().into_iter().find(|node| *node != leader).unwrap();
    let apply = async |url: String, step: &str| {
        let workflow = json!({"name": "named", "steps": [{"id": step, "value": "1"}]});
        let applied = reqwest::Client::new().post(format!("{url}/v1/workflows")).json(&workflow).send().await;
        applied.unwrap().error_for_status().unwrap();
    };
    apply(cluster.url(follower), "old_step").await;
    cluster.pause(follower).unwrap();
    // Enough for catching up to take longer than a request.
    for number in 0..20 {
        apply(cluster.url(leader), &format!("step_{number}")).await;
    }
    apply(cluster.url(leader), "new_step").await;
    // The request waits in the socket, so that the node gets it before it has caught up.
    let address = cluster.url(follower).replace("http://", "");
    let mut connection = TcpStream::connect(&address).await.unwrap();
    let request = format!("GET /v1/workflows/named HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    connection.write_all(request.as_bytes()).await.unwrap();
    cluster.resume(follower).unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).await.unwrap();
    assert!(response.contains("new_step"), "{response}\n{}", cluster.log_tails());
}
