//! Starts over a stream, through the Rust SDK and with a generated client.

use std::{convert::Infallible, sync::Arc};

use axum::{body::Body, response::Response};
use futures_util::future::join_all;
use proto::api::{
    StartSessionRequest, StartSessionResponse, StartSessionsRequest, StartSessionsResponse,
    session_service_client::SessionServiceClient, start_sessions_response::Result as StartResult,
};
use reqwest::StatusCode;
use sdk::starter::Starter;
use serde_json::json;
use testkit::{NodeProcess, free_address, wait_until};
use tokio::{sync::mpsc, task::JoinHandle, time::timeout};
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::{
    Code, Result, Status, Streaming,
    transport::{Channel, Endpoint, Server, server::TcpIncoming},
};

use crate::fixture::{Fixture, TIMEOUT};

const ECHO: &str = "name: echo\nsteps:\n  - {id: a, value: input}\n";
const GATE: &str = "name: gate\nsteps:\n  - {id: a, wait: {signal: go}}\n";
/// Number of responses that [`stalled`] leaves unread, and the size of their outputs.
const UNREAD: u64 = 32;
const OUTPUT_BYTES: usize = 100 << 10;

fn endpoint(node: &Fixture) -> Endpoint {
    Endpoint::from_shared(format!("http://{}", node.grpc)).unwrap()
}

fn channel(node: &Fixture) -> Channel {
    endpoint(node).connect_lazy()
}

fn request(workflow: &str, input: u64) -> StartSessionRequest {
    StartSessionRequest {
        workflow_source: workflow.into(),
        input_json: input.to_string(),
        idempotency_key: format!("key-{input}"),
        wait_ms: 600_000,
        ..Default::default()
    }
}

async fn start(starter: &Starter, request: StartSessionRequest) -> Result<StartSessionResponse> {
    timeout(TIMEOUT, starter.start(request)).await.expect("a start got no response")
}

fn tagged(workflow: &str, tag: u64) -> StartSessionsRequest {
    StartSessionsRequest { tag, start: Some(request(workflow, tag)), ..Default::default() }
}

fn codes(error: &Status) -> (Code, &str) {
    (error.code(), error.metadata().get("orchestra-code").map_or("", |code| code.to_str().unwrap()))
}

/// Makes the node's first start, which waits. Returns the id of its session too.
async fn waiting(node: &Fixture) -> (Arc<Starter>, JoinHandle<Result<StartSessionResponse>>, String) {
    let starter = Arc::new(Starter::new(channel(node)));
    let shared = Arc::clone(&starter);
    let call = tokio::spawn(async move { start(&shared, request(GATE, 0)).await });
    let id = wait_until("the session to start", TIMEOUT, async || {
        node.get("/v1/sessions").await.1["sessions"][0]["id"].as_str().map(str::to_owned)
    });
    (starter, call, id.await.unwrap())
}

/// Opens the node's first stream, and returns once the responses are ready. None of them fits the client's window.
async fn stalled(node: &Fixture) -> Streaming<StartSessionsResponse> {
    let channel = endpoint(node).initial_stream_window_size(64 << 10).connect_lazy();
    let requests = tokio_stream::iter((0..UNREAD).map(|tag| tagged(GATE, tag)));
    let responses = SessionServiceClient::new(channel).start_sessions(requests).await.unwrap();
    let sessions = wait_until("the sessions to start", TIMEOUT, async || {
        let sessions =
            node.get(&format!("/v1/sessions?limit={UNREAD}")).await.1["sessions"].as_array().cloned();
        sessions.filter(|sessions| sessions.len() as u64 == UNREAD)
    });
    let signal = json!({"name": "go", "payload": "x".repeat(OUTPUT_BYTES)});
    for session in sessions.await.unwrap() {
        node.post(&format!("/v1/sessions/{}/signal", session["id"].as_str().unwrap()), &signal).await;
    }
    let line = format!("grpc_requests_total{{method=\"StartSessions\",code=\"Ok\"}} {UNREAD}\n");
    let ready = wait_until("the responses to be ready", TIMEOUT, async || {
        node.get("/metrics").await.1.as_str()?.contains(&line).then_some(())
    });
    ready.await.unwrap();
    responses.into_inner()
}

#[tokio::test(flavor = "multi_thread")]
async fn starts_on_one_stream_are_independent() {
    let node = Fixture::start("").await;
    let (starter, first, id) = waiting(&node).await;
    join_all((1..=300).map(async |input| {
        assert_eq!(start(&starter, request(ECHO, input)).await.unwrap().output_json, input.to_string());
    }))
    .await;

    let reused = start(&starter, request(ECHO, 0)).await.unwrap_err();
    assert_eq!(codes(&reused), (Code::FailedPrecondition, "idempotency_key_reused"));
    let large = StartSessionRequest { input_json: " ".repeat(4 << 20) + "301", ..request(ECHO, 301) };
    assert_eq!(start(&starter, large).await.unwrap().output_json, "301");
    let quoted = StartSessionRequest { durability: "x".repeat(1 << 20), ..request(ECHO, 302) };
    assert_eq!(start(&starter, quoted).await.unwrap_err().message().len(), 4 << 10);

    node.post(&format!("/v1/sessions/{id}/signal"), &json!({"name": "go", "payload": 1})).await;
    let first = first.await.unwrap().unwrap();
    assert_eq!((first.id, &*first.status), (id, "completed"));
    let (_, metrics) = node.get("/metrics").await;
    for count in [r#"code="Ok"} 301"#, r#"code="FailedPrecondition"} 1"#] {
        let line = format!("grpc_requests_total{{method=\"StartSessions\",{count}\n");
        assert!(metrics.as_str().unwrap().contains(&line), "no {line} in {metrics}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_stream_gets_all_its_responses() {
    let node = Fixture::start("").await;
    let requests = tokio_stream::iter((0..200).map(|tag| tagged(ECHO, tag)));
    let responses = SessionServiceClient::new(channel(&node)).start_sessions(requests).await.unwrap();
    let tags = responses.into_inner().map(|response| {
        let response = response.unwrap();
        assert!(matches!(response.result, Some(StartResult::Started(_))), "{response:?}");
        response.tag
    });
    let mut tags: Vec<u64> = timeout(TIMEOUT, tags.collect()).await.unwrap();
    tags.sort_unstable();
    assert_eq!(tags, (0..200).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_stream_refuses_further_starts() {
    let node = Fixture::start("[http]\nwaiting_per_tenant = 2000\n").await;
    let requests = tokio_stream::iter((0..1_026).map(|tag| tagged(GATE, tag)));
    let responses = SessionServiceClient::new(channel(&node)).start_sessions(requests).await;
    let mut responses = responses.unwrap().into_inner();
    for tag in [1_024, 1_025] {
        let response = timeout(TIMEOUT, responses.message()).await.unwrap().unwrap().unwrap();
        let Some(StartResult::Error(error)) = &response.result else { panic!("{response:?}") };
        assert_eq!((response.tag, &*error.code, error.retry_after_ms), (tag, "overloaded", 100), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_oversized_message_breaks_only_its_stream() {
    let node = Fixture::start("").await;
    let mut client = SessionServiceClient::new(channel(&node));
    // Not a starter, which would hide a broken stream by opening another.
    let (requests, queue) = mpsc::channel(1);
    let other = timeout(TIMEOUT, client.start_sessions(ReceiverStream::new(queue))).await.unwrap().unwrap();

    let large = StartSessionsRequest { traceparent: " ".repeat(66 << 20), ..tagged(ECHO, 1) };
    let call = async { client.start_sessions(tokio_stream::once(large)).await?.into_inner().message().await };
    let error = timeout(TIMEOUT, call).await.unwrap().unwrap_err();
    assert_eq!(codes(&error), (Code::InvalidArgument, "too_large"), "{error}");

    requests.send(tagged(ECHO, 1)).await.unwrap();
    let response = timeout(TIMEOUT, other.into_inner().message()).await.unwrap().unwrap().unwrap();
    assert!(
        matches!(&response.result, Some(StartResult::Started(session)) if session.created),
        "{response:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_starts_and_starters_no_longer_count_as_waiting() {
    // For a stream and one start.
    let node = Fixture::start("[http]\nwaiting_per_tenant = 2\n").await;
    let (starter, first, _) = waiting(&node).await;
    let other = Starter::new(channel(&node));
    for starter in [&*starter, &other] {
        let refused = start(starter, request(ECHO, 1)).await.unwrap_err();
        assert_eq!(codes(&refused), (Code::ResourceExhausted, "overloaded"));
    }
    first.abort();
    let admitted =
        wait_until("room on the stream", TIMEOUT, async || start(&starter, request(ECHO, 1)).await.ok());
    admitted.await.unwrap();
    drop(starter);
    wait_until("room for another stream", TIMEOUT, async || start(&other, request(ECHO, 1)).await.ok())
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_count_as_waiting() {
    let node = Fixture::start(&format!("[http]\nwaiting_per_tenant = {}\n", UNREAD + 1)).await;
    let responses = stalled(&node).await;
    // Not a single stream, because the few responses in the buffers of HTTP/2 no longer count.
    let open_streams = async || {
        let open =
            async |_| SessionServiceClient::new(channel(&node)).start_sessions(tokio_stream::pending()).await;
        timeout(TIMEOUT, join_all((0..UNREAD / 2).map(open))).await.unwrap()
    };
    let refused = open_streams().await.into_iter().find_map(Result::err).expect("no stream was refused");
    assert_eq!(codes(&refused), (Code::ResourceExhausted, "overloaded"));

    let responses: Vec<_> = timeout(TIMEOUT, responses.map(Result::unwrap).collect()).await.unwrap();
    assert_eq!(responses.len() as u64, UNREAD);
    for response in responses {
        let Some(StartResult::Started(session)) = response.result else { panic!("{response:?}") };
        assert!(session.output_json.len() > OUTPUT_BYTES, "{session:?}");
    }
    for stream in open_streams().await {
        stream.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_do_not_keep_a_node_from_stopping() {
    let node = Fixture::start("").await;
    let _responses = stalled(&node).await;
    assert_eq!(node.node.stop(TIMEOUT).await.unwrap(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_start_counts_towards_the_rate_limit() {
    for limit in ["per_tenant_per_minute", "per_address_per_minute"] {
        let node = Fixture::start(&format!("[limits]\n{limit} = 10\n")).await;
        let starter = Starter::new(channel(&node));
        let results = join_all((0..40).map(|input| start(&starter, request(ECHO, input)))).await;
        assert!(results[0].is_ok(), "{limit}: {results:?}");
        let refused =
            results.into_iter().find_map(Result::err).unwrap_or_else(|| panic!("{limit} refused no start"));
        assert_eq!(codes(&refused), (Code::ResourceExhausted, "rate_limited"));
        assert!(refused.metadata().contains_key("retry-after"), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_belong_to_the_tenant_of_the_stream() {
    let (mut node, [owner, other]) = Fixture::with_tenants().await;
    let refused = start(&Starter::new(channel(&node)), request(ECHO, 0)).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
    let starter = Starter::with_token(channel(&node), &owner).unwrap();
    let id = start(&starter, request(ECHO, 0)).await.unwrap().id;
    assert!(!format!("{starter:?}").contains(&owner));
    for (token, status) in [(owner, StatusCode::OK), (other, StatusCode::NOT_FOUND)] {
        node.set_token(Some(&token));
        assert_eq!(node.get(&format!("/v1/sessions/{id}")).await.0, status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_node_answers_its_starts() {
    let node = Fixture::start("").await;
    let (starter, first, id) = waiting(&node).await;
    assert_eq!(node.node.stop(TIMEOUT).await.unwrap(), Some(0));
    assert_eq!(first.await.unwrap().unwrap().id, id);
    assert_eq!(start(&starter, request(ECHO, 1)).await.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_can_be_repeated_after_a_crash() {
    let node = Fixture::start("").await;
    let (starter, first, id) = waiting(&node).await;
    node.node.kill().unwrap();
    let lost = first.await.unwrap().unwrap_err();
    assert_eq!(lost.code(), Code::Unavailable, "{lost}");

    let config = std::fs::read_to_string(node.temp.path().join("config.toml")).unwrap();
    let _node =
        NodeProcess::start(node.temp.path(), free_address().unwrap(), node.grpc, &config).await.unwrap();
    let repeated = start(&starter, StartSessionRequest { wait_ms: 0, ..request(GATE, 0) }).await.unwrap();
    assert_eq!((repeated.id, repeated.created), (id, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_a_proxy_cuts_short_is_unavailable() {
    // The response ends without a status: between messages, and within the header of one.
    for body in ["", "\0\0"] {
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let channel = Channel::from_shared(format!("http://{}", incoming.local_addr().unwrap())).unwrap();
        let proxy =
            tower::service_fn(
                move |_| async move { Ok::<Response, Infallible>(Response::new(Body::from(body))) },
            );
        tokio::spawn(Server::builder().serve_with_incoming(proxy, incoming));
        let error = start(&Starter::new(channel.connect_lazy()), request(ECHO, 0)).await.unwrap_err();
        assert_eq!(error.code(), Code::Unavailable, "{body:?}: {error}");
    }
}
