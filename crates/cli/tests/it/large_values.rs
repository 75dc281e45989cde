//! Large values on their way in and out: HTTP, gRPC, routers and the command line.

use std::time::Duration;

use futures_util::TryStreamExt as _;
use proto::api::{self, session_service_client::SessionServiceClient};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::{NodeProcess, free_address, wait_until};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::{
    command_line::{run, text},
    fixture::{Fixture, TIMEOUT},
};

const ECHO: &str = "name: echo\nsteps: [{id: a, value: input}]\n";

/// A text with escapes, in which no two places are alike.
pub(crate) fn document(bytes: usize) -> String {
    (0..bytes / 16).map(|line| format!("\"ö\" {line:010}")).collect::<Vec<_>>().join("\n")
}

/// Starts a router in front of a node.
pub(crate) async fn router(node: &Fixture) -> NodeProcess {
    let (address, url) = (free_address().unwrap(), node.node.url());
    let region = node.get("/health/active").await.1["region"].clone();
    let config = format!(
        "region = \"eu\"\nlisten = \"{address}\"\n[regions.eu]\nnumber = {region}\nurls = [{url:?}]\n"
    );
    let router = NodeProcess::spawn_router(&node.directory().join("router"), address, &[], &config).unwrap();
    let is_ready = async || {
        let response = reqwest::get(format!("{}/health/ready", router.url())).await.ok()?;
        response.status().is_success().then_some(())
    };
    wait_until("the router", TIMEOUT, is_ready).await.unwrap();
    router
}

fn echo() -> Value {
    json!({"name": "echo", "steps": [{"id": "a", "value": "input"}]})
}

#[tokio::test(flavor = "multi_thread")]
async fn large_values_come_back_whole_over_http() {
    let node = Fixture::start("").await;
    let router = router(&node).await;
    let input = json!({"text": document(5 << 20), "dense": vec![[0]; 100_000]});
    let body = format!("{:#}", json!({"workflow": echo(), "input": input}));
    let mut ids = Vec::new();
    for (base, status) in [(node.node.url(), StatusCode::CREATED), (router.url(), StatusCode::OK)] {
        let request = reqwest::Client::new().post(format!("{base}/v1/sessions?wait_ms=60000"));
        let request = request.header("content-type", "application/json").header("idempotency-key", "k");
        let (found, started) = node.send(request.body(body.clone())).await;
        assert!(found == status && started["output"] == input, "{found}: {}", started["detail"]);
        ids.push(started["id"].as_str().unwrap().to_owned());
    }
    assert_eq!(ids[0], ids[1]);
    let url = format!("/v1/sessions/{}", ids[0]);
    let (_, session) = node.get(&url).await;
    assert!(session["input"] == input && session["output"] == input);
    assert!(node.get(&format!("{url}/events/0/value")).await.1 == input);
    assert_eq!(node.get(&format!("{url}/events/99/value")).await.0, StatusCode::NOT_FOUND);
    let (_, page) = node.get(&format!("{url}/events")).await;
    assert!(page["next"] == 1 && page["events"][0]["data"]["input"] == input);
    let stream = node.request(Method::GET, &format!("{url}/events")).header("accept", "text/event-stream");
    let stream = stream.send().await.unwrap().text().await.unwrap();
    let first = stream.lines().find_map(|line| line.strip_prefix("data: ")).unwrap();
    assert!(first.parse::<Value>().unwrap() == page["events"][0]);

    let inputs = [json!(document(2 << 20)), json!(7)];
    let starts = inputs.each_ref().map(|input| json!({"input": input, "workflow": echo()}));
    let (_, batch) = node.post("/v1/sessions/batch", &json!({"sessions": starts})).await;
    for (place, input) in inputs.iter().enumerate() {
        let id = batch["results"][place]["body"]["id"].as_str().unwrap_or_else(|| panic!("{batch}"));
        assert!(node.until(id, &["completed"]).await["output"] == *input);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn links_stand_for_large_values_over_http() {
    let node = Fixture::start("").await;
    for (input, is_large) in [(json!(document(2 << 20)), true), (json!("small"), false)] {
        let id = node.start_inline(&echo(), &input).await;
        node.until(&id, &["completed"]).await;
        let url = format!("/v1/sessions/{id}");
        let (_, session) = node.get(&format!("{url}?links=true")).await;
        let events = format!("{url}/events?links=true");
        let (_, page) = node.get(&events).await;
        let started = &page["events"][0]["data"];
        for (value, link) in [
            (&session["input"], &session["input_url"]),
            (&session["output"], &session["output_url"]),
            (&started["input"], &started["value_url"]),
        ] {
            assert_eq!((value.is_null(), link.is_string()), (is_large, is_large));
            match link.as_str() {
                Some(link) => assert!(node.get(link).await.1 == input),
                None => assert_eq!(*value, input),
            }
        }
        let stream = node.request(Method::GET, &events).header("accept", "text/event-stream");
        let stream = stream.send().await.unwrap().text().await.unwrap();
        assert!(stream.len() < 10_000 && stream.contains("session_completed"), "{} bytes", stream.len());
        assert_eq!(stream.contains("value_url"), is_large);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_signal_is_approved_by_its_digest_and_edited() {
    let node = Fixture::start("").await;
    let steps =
        json!([{"id": "get", "wait": {"signal": "go"}}, {"id": "check", "wait": {"approval": "get"}}]);
    let id = node.start_inline(&json!({"name": "w", "steps": steps}), &json!({})).await;
    let (url, payload) = (format!("/v1/sessions/{id}"), json!(document(3 << 20)));
    let signal = json!({"name": "go", "payload": payload});
    assert_eq!(node.post(&format!("{url}/signal"), &signal).await.0, StatusCode::OK);
    let waiting = async || node.get("/v1/inbox").await.1["approvals"].get(0).cloned();
    let shown = wait_until("the approval", TIMEOUT, waiting).await.unwrap();
    assert!(node.get(shown["value_url"].as_str().unwrap()).await.1 == payload);
    let edit = json!({"decision": "edit", "digest": shown["digest"], "value": [payload]});
    let (status, problem) = node.post(&format!("{url}/approve"), &edit).await;
    assert_eq!(status, StatusCode::OK, "{problem}");
    assert!(node.until(&id, &["completed"]).await["output"] == edit["value"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_default_grpc_client_reads_large_values_by_their_urls() {
    let node = Fixture::start("").await;
    let router = router(&node).await;
    let input_json = json!(document(5 << 20)).to_string();
    for url in [format!("http://{}", node.grpc), router.url()] {
        let mut client = SessionServiceClient::connect(url).await.unwrap();
        let start = api::StartSessionRequest {
            workflow_source: ECHO.into(),
            input_json: input_json.clone(),
            wait_ms: 60_000,
            ..Default::default()
        };
        let api::StartSessionResponse { id, output_url, .. } =
            client.start_session(start).await.unwrap().into_inner();
        let session = client.get_session(api::GetSessionRequest { id: id.clone(), stale: false }).await;
        let session: Value = session.unwrap().into_inner().json.parse().unwrap();
        let events = api::StreamEventsRequest { id: id.clone(), ..Default::default() };
        let first =
            client.stream_events(events).await.unwrap().into_inner().message().await.unwrap().unwrap();
        assert_eq!(first.data_json.parse::<Value>().unwrap()["value_url"], session["input_url"]);
        for url in [output_url, session["input_url"].as_str().unwrap().to_owned()] {
            let pieces = client.read_value(api::ReadValueRequest { id: id.clone(), url }).await.unwrap();
            let text: Vec<u8> =
                pieces.into_inner().map_ok(|piece| piece.data.to_vec()).try_concat().await.unwrap();
            assert!(text == input_json.as_bytes());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_is_still_sending_can_read_its_refusal() {
    let (node, [token, _]) = Fixture::with_tenants().await;
    let router = router(&node).await;
    for base in [node.node.url(), router.url()] {
        let address = base.trim_start_matches("http://");
        for (token, framing, mebibytes, expected) in [
            (&*token, "content-length: 1000000000\r\n\r\n", 16, "67108864"),
            (&*token, "transfer-encoding: chunked\r\n\r\n10000000\r\n", 66, "67108864"),
            ("wrong", "content-length: 60000000\r\n\r\n", 16, "unauthenticated"),
        ] {
            let mut socket = TcpStream::connect(address).await.unwrap();
            let head = format!(
                "POST /v1/sessions HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
                 content-type: application/json\r\n{framing}"
            );
            socket.write_all(head.as_bytes()).await.unwrap();
            // As most clients do, it reads nothing before it has written.
            socket.write_all(&vec![b' '; mebibytes << 20]).await.unwrap();
            let mut response = Vec::new();
            while !String::from_utf8_lossy(&response).contains(expected) {
                let read = timeout(Duration::from_secs(20), socket.read_buf(&mut response)).await;
                assert!(matches!(read, Ok(Ok(1..))), "{base}: {}", String::from_utf8_lossy(&response));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_goes_through_the_command_line_byte_for_byte() {
    let node = Fixture::start("").await;
    let pdf = [&b"%PDF-1.7\n\xff\0"[..], document(2 << 20).as_bytes()].concat();
    let write = |name: &str, content: &[u8]| std::fs::write(node.directory().join(name), content).unwrap();
    write("scan", &pdf);
    write("echo.yaml", ECHO.as_bytes());
    write("input.json", br#"{"question": "why?"}"#);
    let files = ["--file", "echo.yaml", "--file", "document=scan", "--input", "@input.json"];
    let started = run(&node, &[&["start", "--wait", "--output", "json"][..], &files[..]].concat());
    assert!(started.status.success(), "{}", String::from_utf8_lossy(&started.stderr));
    let session: Value = serde_json::from_slice(&started.stdout).unwrap();
    assert_eq!(session["output"]["question"], "why?");
    assert_eq!(session["output"]["document"]["media_type"], "application/pdf");
    let id = session["id"].as_str().unwrap();
    let saved = run(&node, &["sessions", "save", id, "copy.pdf", "--at", "/document"]);
    assert!(saved.status.success(), "{}", text(&saved));
    assert!(std::fs::read(node.directory().join("copy.pdf")).unwrap() == pdf);
    let piped = run(&node, &["sessions", "save", id, "-", "--at", "/document"]);
    assert!(piped.stdout == pdf && !node.directory().join("-").exists());
    let missing = run(&node, &["sessions", "save", id, "copy.pdf", "--at", "/nothing"]);
    assert!(text(&missing).contains("no such part"), "{}", text(&missing));
}

/// Opens connections that read no more of their responses than the first bytes.
async fn stalled_readers(node: &Fixture, path: &str, accept: &str, count: usize) -> Vec<TcpStream> {
    let (url, mut sockets) = (node.node.url(), Vec::new());
    let address = url.trim_start_matches("http://");
    for _ in 0..count {
        let mut socket = TcpStream::connect(address).await.unwrap();
        let head = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\naccept: {accept}\r\n\r\n");
        socket.write_all(head.as_bytes()).await.unwrap();
        let mut first = [0; 2_000];
        timeout(TIMEOUT, socket.read_exact(&mut first)).await.unwrap().unwrap();
        assert!(first.starts_with(b"HTTP/1.1 200"));
        sockets.push(socket);
    }
    sockets
}

/// A number in the status of the node's process.
pub(crate) fn process_status(node: &Fixture, name: &str) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.node.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_readers_hold_neither_threads_nor_values() {
    const READERS: usize = 32;
    let node = Fixture::start("").await;
    // More than the buffers of two sockets take.
    let id = node.start_inline(&echo(), &json!("x".repeat(16 << 20))).await;
    // Idle threads stay as long as periodic work goes round among them, so their number says nothing. But readers that
    // held threads would need new ones in every round.
    let (path, mut values) = (format!("/v1/sessions/{id}/events/0/value"), Vec::new());
    loop {
        let threads = process_status(&node, "Threads:");
        values.extend(stalled_readers(&node, &path, "*/*", READERS).await);
        if process_status(&node, "Threads:") < threads + READERS / 2 {
            break;
        }
        assert!(values.len() < 6 * READERS, "{} readers hold more than {threads} threads", values.len());
    }

    let before = process_status(&node, "VmRSS:");
    let _events =
        stalled_readers(&node, &format!("/v1/sessions/{id}/events"), "text/event-stream", READERS).await;
    let kibibytes = process_status(&node, "VmRSS:").saturating_sub(before);
    assert!(kibibytes < READERS * (6 << 10), "{kibibytes} KiB");
}
