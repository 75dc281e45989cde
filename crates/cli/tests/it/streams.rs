//! Event streams that follow a running session, over gRPC and HTTP.

use proto::api::{StreamEventsRequest, session_service_client::SessionServiceClient};
use reqwest::Method;
use serde_json::json;
use tokio::time::timeout;

use crate::fixture::{Fixture, TIMEOUT};

/// A stream that no commit wakes still looks for events every 5 s, so it needs far more than [`TIMEOUT`] for these.
const SIGNALS: usize = 50;

#[tokio::test(flavor = "multi_thread")]
async fn commits_wake_the_streams_of_their_session() {
    let node = Fixture::start("").await;
    let workflow = json!({"name": "w", "steps": [{"id": "gate", "wait": {"signal": "end"}}]});
    let id = node.start_inline(&workflow, &json!({})).await;
    let mut client = SessionServiceClient::connect(format!("http://{}", node.grpc)).await.unwrap();
    let request = StreamEventsRequest { id: id.clone(), from_seq: 0, follow: true };
    let mut grpc = client.stream_events(request).await.unwrap().into_inner();
    let request = node.request(Method::GET, &format!("/v1/sessions/{id}/events"));
    let mut http = request.header("accept", "text/event-stream").send().await.unwrap();

    let mut received = String::new();
    let exchange = async {
        for sent in 1..=SIGNALS {
            let signal = json!({"name": "ping", "payload": sent});
            let (status, body) = node.post(&format!("/v1/sessions/{id}/signal"), &signal).await;
            assert!(status.is_success(), "{body}");
            while grpc.message().await.unwrap().unwrap().r#type != "signal_received" {}
            while received.matches("event: signal_received").count() < sent {
                received += &String::from_utf8_lossy(&http.chunk().await.unwrap().unwrap());
            }
        }
    };
    let finished = timeout(TIMEOUT, exchange).await;
    assert!(finished.is_ok(), "the streams lag:\n{received}\n{}", node.node.log_tail());
}
