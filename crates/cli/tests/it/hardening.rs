//! Protection against slow clients, cross-site requests and unauthorized access.

use std::{
    io,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use reqwest::{Method, StatusCode};
use serde_json::json;
use testkit::{binary, free_address, wait_until};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::Instant,
};

use crate::fixture::{Fixture, TIMEOUT};

/// Sends bytes and waits until the node closes the connection; returns the response and the time taken.
async fn until_ended(address: &str, bytes: &[u8]) -> (String, Duration) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    let began = Instant::now();
    let mut response = Vec::new();
    match tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response)).await.expect("the connection ends")
    {
        Ok(_) => {}
        Err(error) => assert_eq!(error.kind(), io::ErrorKind::ConnectionReset),
    }
    (String::from_utf8_lossy(&response).into_owned(), began.elapsed())
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_and_slow_connections_are_closed() {
    let node = Fixture::start("[http]\nhead_seconds = 1\nbody_seconds = 1\nidle_seconds = 2\n").await;
    let url = node.node.url();
    let http = url.strip_prefix("http://").unwrap();
    let head = format!("POST /v1/sessions HTTP/1.1\r\nHost: {http}\r\nContent-Type: application/json\r\n");
    let (response, took) = until_ended(http, &head.as_bytes()[..20]).await;
    assert!(
        response.is_empty() && took >= Duration::from_millis(900),
        "half a head: {response:?} after {took:?}"
    );
    let (_, took) = until_ended(http, b"").await;
    assert!(took >= Duration::from_millis(1_900), "nothing: after {took:?}");
    let body = format!("{head}Content-Length: 100\r\n\r\n{{");
    let (response, took) = until_ended(http, body.as_bytes()).await;
    assert!(took >= Duration::from_millis(900), "half a body: {response:?} after {took:?}");
    assert!(response.is_empty() || response.starts_with("HTTP/1.1 4"), "{response}");
    let health = format!("GET /health HTTP/1.1\r\nHost: {http}\r\n\r\n");
    let (response, took) = until_ended(http, health.as_bytes()).await;
    assert!(
        response.starts_with("HTTP/1.1 200") && took >= Duration::from_millis(1_900),
        "{response} after {took:?}"
    );
    let (_, took) = until_ended(&node.grpc.to_string(), b"PRI * HTTP/2").await;
    assert!(took >= Duration::from_millis(900), "half a preface: after {took:?}");
    // A request that takes longer than any of these timeouts is not cut off.
    let waits = json!({"name": "w", "steps": [{"id": "a", "wait": {"for": "4s"}}]});
    let (status, body) = node.post("/v1/sessions?wait_ms=20000", &json!({"workflow": waits})).await;
    assert_eq!((status, &body["status"]), (StatusCode::CREATED, &json!("completed")));
}

#[tokio::test(flavor = "multi_thread")]
async fn cross_site_requests_and_wrong_content_types_are_refused() {
    let node = Fixture::start("[http]\nhosts = [\"orchestra.example\"]\n").await;
    let drain = |name: &str, value: &str| {
        let request =
            node.request(Method::POST, "/v1/cluster/drain").header("content-type", "application/json");
        node.send(request.header(name, value).body(r#"{"undo": true}"#))
    };
    for (name, value) in
        [("host", "evil.example"), ("origin", "https://evil.example"), ("sec-fetch-site", "cross-site")]
    {
        let (status, problem) = drain(name, value).await;
        assert_eq!((status, &problem["code"]), (StatusCode::FORBIDDEN, &json!("forbidden")), "{name}");
    }
    assert_eq!(drain("host", "orchestra.example").await.0, StatusCode::OK, "by the name of its proxy");
    let plain = node.request(Method::POST, "/v1/sessions").header("content-type", "text/plain").body("{}");
    let (status, problem) = node.send(plain).await;
    assert_eq!((status, &problem["code"]), (StatusCode::UNSUPPORTED_MEDIA_TYPE, &json!("unsupported_type")));
}

#[tokio::test(flavor = "multi_thread")]
async fn open_streams_per_tenant_are_limited() {
    let node = Fixture::start("[http]\nwaiting_per_tenant = 2\n").await;
    let stream = || node.request(Method::GET, "/v1/changes").send();
    let (first, second) = (stream().await.unwrap(), stream().await.unwrap());
    assert!(first.status().is_success() && second.status().is_success());
    let refused = stream().await.unwrap();
    assert_eq!(refused.status(), StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(refused.headers()["retry-after"], "1");
    let workflow = json!({"name": "w", "steps": [{"id": "a", "value": "1"}]});
    let (status, _) = node.post("/v1/sessions?wait_ms=1000", &json!({"workflow": workflow})).await;
    assert_eq!(status, StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(node.post("/v1/sessions", &json!({"workflow": workflow})).await.0, StatusCode::CREATED);
    drop(first);
    let again = wait_until("a stream to be closed", TIMEOUT, async || {
        stream().await.ok().filter(|response| response.status().is_success())
    });
    again.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_need_permission_and_have_bounded_cardinality() {
    let metrics_at = free_address().unwrap();
    let tokens = [("acme", "", "ACME"), ("ops", "metrics = true\n", "OPS")];
    let (mut extra, mut env) = (format!("[metrics]\nlisten = \"{metrics_at}\"\n"), Vec::new());
    for (tenant, more, name) in tokens {
        extra.push_str(&format!("[[tokens]]\ntenant = \"{tenant}\"\ntoken_env = \"TEST_{name}\"\n{more}"));
        env.push((format!("TEST_{name}"), format!("token-of-{tenant}-0123456789")));
    }
    let mut node = Fixture::with_env(&extra, &env).await;
    assert_eq!(node.get("/metrics").await.0, StatusCode::UNAUTHORIZED);
    node.set_token(Some("token-of-acme-0123456789"));
    assert_eq!(node.get("/metrics").await.0, StatusCode::FORBIDDEN);
    for number in 0..50 {
        let method = Method::from_bytes(format!("M{number}").as_bytes()).unwrap();
        node.request(method, "/v1/sessions").send().await.unwrap();
    }
    node.set_token(Some("token-of-ops-0123456789"));
    let text = node.request(Method::GET, "/metrics").send().await.unwrap().text().await.unwrap();
    assert!(!text.contains("method=\"M1\"") && text.contains("method=\"other\""), "{text}");
    assert!(!text.contains("acme"), "{text}");
    let own = reqwest::get(format!("http://{metrics_at}/metrics")).await.unwrap();
    assert!(own.status().is_success());
    let other_path = reqwest::get(format!("http://{metrics_at}/v1/sessions")).await.unwrap();
    assert_eq!(other_path.status(), StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_parameters_get_problem_documents_and_grpc_limits_streams() {
    let node = Fixture::start("").await;
    // A bad query is answered with a problem document, like any other error.
    for path in ["/v1/sla?windows=1h", "/v1/sla/history"] {
        let response = node.request(Method::GET, path).send().await.unwrap();
        assert_eq!(response.status(), StatusCode::BAD_REQUEST, "{path}");
        assert_eq!(response.headers()["content-type"], "application/problem+json", "{path}");
    }
    let workflow = json!({"name": "w", "steps": [{"id": "a", "wait": {"signal": "go"}}]});
    let id = node.start_inline(&workflow, &json!(null)).await;
    for key in ["k".repeat(129).into_bytes(), "é".as_bytes().to_vec(), Vec::new()] {
        let request =
            node.request(Method::POST, &format!("/v1/sessions/{id}/signal")).header("idempotency-key", key);
        let (status, problem) = node.send(request.json(&json!({"name": "go"}))).await;
        assert_eq!(
            (status, &problem["code"]),
            (StatusCode::BAD_REQUEST, &json!("invalid_request")),
            "{problem}"
        );
    }
    // The gRPC server announces its limit of streams per connection (RFC 9113, 6.5.2: setting 3).
    let mut grpc = TcpStream::connect(node.grpc).await.unwrap();
    grpc.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    let mut head = [0; 9];
    grpc.read_exact(&mut head).await.unwrap();
    assert_eq!(head[3], 4, "its settings come first");
    let mut settings = vec![0; usize::from(head[1]) * 256 + usize::from(head[2])];
    grpc.read_exact(&mut settings).await.unwrap();
    let streams = settings.chunks(6).find(|setting| setting[..2] == [0, 3]).unwrap();
    assert_eq!(streams[2..], 1_024_u32.to_be_bytes());
}

#[test]
fn duplicate_token_values_are_refused() {
    let temp = tempfile::tempdir().unwrap();
    let config = temp.path().join("config.toml");
    let token = |tenant: &str| format!("[[tokens]]\ntenant = \"{tenant}\"\ntoken_env = \"TEST_{tenant}\"\n");
    std::fs::write(&config, token("a") + &token("b")).unwrap();
    let output = Command::new(binary().unwrap())
        .args(["node", "--found", "--config"])
        .arg(&config)
        .arg("--data-dir")
        .arg(temp.path().join("data"))
        .args(["--http", "127.0.0.1:0", "--grpc", "127.0.0.1:0", "--peer", "127.0.0.1:0"])
        .envs([("TEST_a", "the-same-0123456789"), ("TEST_b", "the-same-0123456789")])
        .output()
        .unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("equals one of tenant a"), "{error}");
    assert!(!error.contains("the-same"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directory_is_private_whatever_the_umask() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path().join("data");
    let script = "umask 000; exec \"$0\" node --found --until-stdin-closes --data-dir \"$1\" --http 127.0.0.1:0 --grpc 127.0.0.1:0 --peer 127.0.0.1:0";
    let mut node = Command::new("sh")
        .args(["-c", script])
        .arg(binary().unwrap())
        .arg(&data)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let started = wait_until("the node to start", TIMEOUT, async || data.join("pid").exists().then_some(()));
    started.await.unwrap();
    check_private(&data);
    node.kill().unwrap();
    node.wait().unwrap();
    // A directory that an earlier release left accessible to others is made private.
    std::fs::set_permissions(&data, std::fs::Permissions::from_mode(0o755)).unwrap();
    let identity = storage::Identity {
        cluster: 1,
        node: ids::NodeId(1),
        region: ids::RegionId(0),
        shards: 1,
        joined: false,
    };
    drop(storage::Directory::open(&data, &identity).unwrap());
    assert_eq!(std::fs::metadata(&data).unwrap().permissions().mode() & 0o777, 0o700);
}

fn check_private(path: &Path) {
    let metadata = std::fs::metadata(path).unwrap();
    let mode = metadata.permissions().mode() & 0o777;
    assert_eq!(mode & 0o077, 0, "{}: {mode:o}", path.display());
    if metadata.is_dir() {
        for entry in std::fs::read_dir(path).unwrap() {
            check_private(&entry.unwrap().path());
        }
    }
}
