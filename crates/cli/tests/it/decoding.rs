//! Requests that are within their limit in bytes, but would take far more memory once decoded.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use proto::{
    api::{self, memory_service_client::MemoryServiceClient, session_service_client::SessionServiceClient},
    envelope::{self, Kind},
};
use reqwest::{Method, StatusCode};
use serde_json::json;
use testkit::wait_until;
use tokio::{io::AsyncWriteExt as _, net::TcpStream};

use crate::fixture::{Fixture, TIMEOUT};

const NAMES_THE_LIMIT: &str = "bytes of memory, and the limit";

/// The events of an exported history.
#[derive(Clone, PartialEq, prost::Message)]
struct History {
    #[prost(bytes = "vec", repeated, tag = "4")]
    events: Vec<Vec<u8>>,
}

fn nested_lists(bytes: usize) -> String {
    format!("[{}0]", "[[[[0]]]],".repeat(bytes / 10))
}

#[tokio::test(flavor = "multi_thread")]
async fn dense_requests_are_refused_before_they_are_decoded() {
    let node = Fixture::start("").await;
    let history = envelope::seal(Kind::History, &History { events: vec![Vec::new(); 1_000_000] });
    let import =
        json!({"format": "orchestra-history/1", "workflow": "", "history": STANDARD.encode(history)});
    for (path, body) in [
        ("/v1/sessions", format!(r#"{{"queue": "q", "input": {}}}"#, nested_lists(250_000))),
        ("/v1/sessions/import", format!(r#"{{"session": {}}}"#, nested_lists(7_000_000))),
        ("/v1/sessions/import", import.to_string()),
    ] {
        let request = node.request(Method::POST, path).header("content-type", "application/json").body(body);
        let (status, problem) = node.send(request).await;
        assert_eq!(status, StatusCode::PAYLOAD_TOO_LARGE, "{path}: {problem}");
        assert!(problem["detail"].as_str().unwrap().contains(NAMES_THE_LIMIT), "{path}: {problem}");
    }

    let url = format!("http://{}", node.grpc);
    let write =
        api::WriteRecordsRequest { namespace: "n".into(), records: vec![api::NewRecord::default(); 100_000] };
    let refused =
        MemoryServiceClient::connect(url.clone()).await.unwrap().write_records(write).await.unwrap_err();
    assert!(refused.message().contains(NAMES_THE_LIMIT), "{refused}");
    let input_json = nested_lists(250_000);
    let start = api::StartSessionRequest { queue: "q".into(), input_json, ..Default::default() };
    let refused = SessionServiceClient::connect(url).await.unwrap().start_session(start).await.unwrap_err();
    assert!(refused.message().contains(NAMES_THE_LIMIT), "{refused}");

    let (status, body) = node.post("/v1/sessions", &json!({"queue": "q", "input": vec![0; 130_000]})).await;
    assert_eq!(status, StatusCode::CREATED, "a dense value within its limit is accepted: {body}");
}

#[tokio::test(flavor = "multi_thread")]
async fn many_large_requests_at_once_are_refused_and_small_ones_are_served() {
    let node = Fixture::start("").await;
    let address = node.node.url().trim_start_matches("http://").to_owned();
    // Each would take 10 MiB, and lacks its last byte.
    let body = format!(r#"{{"queue": "q", "input": [{}0]"#, "0,".repeat(95_000));
    let head = format!("POST /v1/sessions HTTP/1.1\r\nhost: {address}\r\ncontent-type: application/json\r\n");
    let unfinished = format!("{head}content-length: {}\r\n\r\n{body}", body.len() + 1);
    let large = async || {
        let request = node.request(Method::POST, "/v1/sessions").header("content-type", "application/json");
        // A node that refuses a request may close the connection before it is sent.
        request.body(format!("{body}}}")).send().await.ok()
    };
    let mut uploads = Vec::new();
    let refused = wait_until("a large request to be refused", TIMEOUT, async || {
        for _ in 0..20 {
            let mut upload = TcpStream::connect(&address).await.ok()?;
            if upload.write_all(unfinished.as_bytes()).await.is_ok() && uploads.len() < 150 {
                uploads.push(upload);
            }
        }
        large().await.filter(|response| response.status() == StatusCode::TOO_MANY_REQUESTS)?.text().await.ok()
    });
    let problem = refused.await.unwrap();
    assert!(problem.contains("have used up their share of the memory"), "{problem}");
    assert_eq!(node.post("/v1/sessions", &json!({"queue": "q"})).await.0, StatusCode::CREATED);

    drop(uploads);
    let accepted = async || large().await.filter(|response| response.status() == StatusCode::CREATED);
    wait_until("a large request to be accepted", TIMEOUT, accepted).await.unwrap();
}
