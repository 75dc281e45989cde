//! Traces, as an OTLP receiver sees them.

mod gen_ai;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use axum::{
    body::Bytes,
    http::{HeaderMap, StatusCode},
};
use chaos::api::Api;
use opentelemetry_proto::tonic::{
    collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse},
    common::v1::any_value::Value as Any,
};
use prost::Message as _;
use providers::simulated::{Options, Rule};
use serde_json::{Value, json};
use testkit::{Cluster, wait_until};
use tokio::task::AbortHandle;

use crate::fixture::{Fixture, TIMEOUT};

const WORKFLOW: &str = "\
name: traced
steps:
  - {id: write, agent: {role: executor, prompt: 'write {{ input }}'}}
  - {id: build, task: {queue: q, input: input}}
";
const SESSIONS: usize = 9;
/// The trace context of a client that traces itself.
const CLIENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
const CLIENT_OF_GRPC: &str = "00-5bf92f3577b34da6a3ce929d0e0e4737-10f067aa0ba902b8-01";

#[derive(Debug, Clone)]
struct Span {
    trace: String,
    id: String,
    parent: String,
    name: String,
    node: String,
    attributes: BTreeMap<String, String>,
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn text(value: Option<Any>) -> String {
    match value {
        Some(Any::StringValue(text)) => text,
        Some(Any::IntValue(number)) => number.to_string(),
        Some(Any::DoubleValue(number)) => format!("{number:?}"),
        Some(Any::BoolValue(flag)) => flag.to_string(),
        Some(Any::ArrayValue(list)) => {
            list.values.into_iter().map(|item| text(item.value)).collect::<Vec<_>>().join(",")
        }
        other => format!("{other:?}"),
    }
}

/// Starts an OTLP receiver; returns its URL and the spans it receives.
async fn receiver() -> (String, Arc<Mutex<Vec<Span>>>) {
    let received: Arc<Mutex<Vec<Span>>> = Arc::default();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let heard = Arc::clone(&received);
    let handler = move |body: Bytes| async move {
        let request = ExportTraceServiceRequest::decode(body).unwrap();
        let mut received = heard.lock().unwrap();
        for of in request.resource_spans {
            let attributes = of.resource.unwrap().attributes.into_iter();
            let mut named = attributes.filter(|attribute| attribute.key == "service.instance.id");
            let node = text(named.next().unwrap().value.unwrap().value);
            for span in of.scope_spans.into_iter().flat_map(|of| of.spans) {
                assert!(span.start_time_unix_nano <= span.end_time_unix_nano, "{span:?}");
                let attributes = span.attributes.into_iter();
                received.push(Span {
                    trace: hex(&span.trace_id),
                    id: hex(&span.span_id),
                    parent: hex(&span.parent_span_id),
                    name: span.name,
                    node: node.clone(),
                    attributes: attributes.map(|of| (of.key, text(of.value.unwrap().value))).collect(),
                });
            }
        }
        (StatusCode::OK, ExportTraceServiceResponse::default().encode_to_vec())
    };
    let routes = axum::Router::new().route("/v1/traces", axum::routing::post(handler));
    tokio::spawn(async move { axum::serve(listener, routes).await });
    (url, received)
}

/// Starts a worker that returns its input; returns it and the trace contexts that it receives.
fn start_worker(cluster: &Cluster) -> (AbortHandle, Arc<Mutex<Vec<String>>>) {
    let given: Arc<Mutex<Vec<String>>> = Arc::default();
    let options = sdk::worker::Options {
        endpoints: cluster.members().into_iter().map(|number| cluster.grpc_url(number)).collect(),
        name: "traced".into(),
        queues: vec!["q".into()],
        capacity: 8,
        ca: None,
        token: None,
    };
    let contexts = Arc::clone(&given);
    let handler = move |task: sdk::worker::Task| {
        contexts.lock().unwrap().push(task.traceparent.clone());
        async move { Ok(task.input) }
    };
    (tokio::spawn(sdk::worker::run(options, handler, std::future::pending())).abort_handle(), given)
}

/// Starts a session over gRPC in the client's trace, signals it and tries to retry it; returns its id.
async fn start_over_grpc(url: String) -> String {
    let channel = tonic::transport::Channel::from_shared(url).unwrap().connect().await.unwrap();
    let mut client = proto::api::session_service_client::SessionServiceClient::new(channel.clone());
    let start = proto::api::StartSessionRequest {
        workflow: "traced".into(),
        input_json: "2".into(),
        idempotency_key: "over-grpc".into(),
        ..Default::default()
    };
    let repeated = start.clone();
    let mut start = tonic::Request::new(start);
    start.metadata_mut().insert("traceparent", CLIENT_OF_GRPC.parse().unwrap());
    let id = client.start_session(start).await.unwrap().into_inner().id;
    sdk::starter::Starter::new(channel).start_in_trace(repeated, CLIENT_OF_GRPC.into()).await.unwrap();
    let signal = proto::api::SignalSessionRequest { id: id.clone(), name: "s".into(), ..Default::default() };
    client.signal_session(signal).await.unwrap();
    // The session is still running, so there is nothing to retry.
    let retry = proto::api::RetrySessionRequest { id: id.clone(), ..Default::default() };
    client.retry_session(retry).await.unwrap_err();
    id
}

/// Checks that every call, even a refused one, has a span in its client's trace, below the client's span.
fn check_calls_of_grpc(spans: &[Span]) {
    let calls =
        [("StartSessions", "0"), ("StartSession", "0"), ("SignalSession", "0"), ("RetrySession", "9")];
    for (method, code) in calls {
        let name = format!("orchestra.v1.SessionService/{method}");
        let found: Vec<&Span> = spans.iter().filter(|span| span.name == name).collect();
        assert_eq!(found.len(), 1, "{name}: {found:?}");
        assert_eq!((&*found[0].trace, &*found[0].parent), (&CLIENT_OF_GRPC[3..35], &CLIENT_OF_GRPC[36..52]));
        assert_eq!(found[0].attributes["rpc.grpc.status_code"], code);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_one_connected_trace_across_nodes() {
    let (otlp, received) = receiver().await;
    let temp = tempfile::tempdir().unwrap();
    // By default, a leader that stalls for a second is replaced, and its steps would have more spans, or fewer.
    let node = "[node]\nshards = 4\nheartbeat_ms = 1000\n";
    let config = format!("{node}[simulated]\nenabled = true\n[traces]\notlp = \"{otlp}\"\n");
    let mut cluster = Cluster::start(temp.path(), 3, &config).await.unwrap();
    cluster.until_balanced().await.unwrap();
    let apis: Vec<Api> = cluster.urls().iter().map(|url| Api::new(url).unwrap()).collect();
    apis[0].apply(WORKFLOW).await.unwrap();
    let mut sessions = Vec::new();
    for number in 0..SESSIONS {
        sessions
            .push(apis[number % 3].start("traced", &format!("key-{number}"), &json!(number)).await.unwrap());
    }
    let of_client = reqwest::Client::new()
        .post(apis[1].url("/v1/sessions"))
        .header("traceparent", CLIENT)
        .json(&json!({"workflow": "traced", "input": 1}))
        .send();
    let of_client: Value = of_client.await.unwrap().json().await.unwrap();
    sessions.push(of_client["id"].as_str().unwrap().to_owned());
    let of_grpc = start_over_grpc(cluster.grpc_url(2)).await;
    // Only now, so that the session cannot end before it gets its signal.
    let (working, given) = start_worker(&cluster);
    for id in sessions.iter().chain([&of_grpc]) {
        let ended = wait_until("a session's end", TIMEOUT, async || {
            (apis[0].get(&format!("/v1/sessions/{id}")).await.ok()?["status"] == "completed").then_some(())
        });
        ended.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
    }
    // Nodes export their remaining spans when they stop.
    for number in cluster.members() {
        assert_eq!(cluster.stop(number).await.unwrap(), Some(0), "{}", cluster.log_tails());
    }
    // The worker's nodes are gone, so do not wait for it to stop.
    working.abort();
    let spans = received.lock().unwrap().clone();
    let mut nodes_of_traces = BTreeSet::new();
    for id in &sessions {
        let is_root = |span: &&Span| {
            span.name == "invoke_workflow traced" && span.attributes.get("orchestra.session") == Some(id)
        };
        let roots: Vec<&Span> = spans.iter().filter(is_root).collect();
        assert_eq!(roots.len(), 1, "{id}: {roots:?}");
        let root = roots[0];
        let trace: Vec<&Span> = spans.iter().filter(|span| span.trace == root.trace).collect();
        let ids: BTreeSet<&str> = trace.iter().map(|span| span.id.as_str()).collect();
        assert_eq!(ids.len(), trace.len(), "{id}: a span was exported twice");
        for span in &trace {
            let of_client = *id == sessions[SESSIONS] && span.parent == "00f067aa0ba902b7";
            let is_top = span.id == root.id && span.parent.trim_start_matches('0').is_empty();
            assert!(
                ids.contains(span.parent.as_str()) || is_top || of_client,
                "{id}: {span:?} has no parent"
            );
        }
        let count = |name: &str| trace.iter().filter(|span| span.name == name).count();
        for name in ["POST /v1/sessions", "step write", "chat simulated", "task build"] {
            assert_eq!(count(name), 1, "{id}: {name} in {trace:#?}");
        }
        for name in ["quorum", "apply"] {
            // One for the start and one for the end of each step; the session ends with its last step.
            assert_eq!(count(name), 3, "{id}: {name} in {trace:#?}");
        }
        assert!(count("dispatch") >= 1, "{id}: {trace:#?}");
        let chat = trace.iter().find(|span| span.name == "chat simulated").unwrap();
        assert_eq!(chat.attributes["gen_ai.agent.name"], "executor");
        assert!(chat.attributes["gen_ai.usage.output_tokens"].parse::<u64>().unwrap() > 0);
        nodes_of_traces.insert(trace.iter().map(|span| span.node.as_str()).collect::<BTreeSet<_>>().len());
        let work = trace.iter().find(|span| span.name == "task build").unwrap();
        let expected = format!("00-{}-{}-01", work.trace, work.id);
        assert!(given.lock().unwrap().contains(&expected), "the worker did not receive {expected}");
    }
    assert!(nodes_of_traces.contains(&2), "no trace has spans of more than one node: {nodes_of_traces:?}");
    let of_client = spans.iter().filter(|span| span.trace == "4bf92f3577b34da6a3ce929d0e0e4736").count();
    assert!(of_client >= 8, "the client's trace continues: {of_client} spans");
    check_calls_of_grpc(&spans);
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_have_the_same_attributes_in_both_naming_schemes() {
    let schemes = [("orchestra", ["step write", "task build"]), ("oao", ["oao.step.0", "oao.tool.build"])];
    for (scheme, names) in schemes {
        let (otlp, received) = receiver().await;
        let temp = tempfile::tempdir().unwrap();
        let config =
            format!("simulated.enabled = true\n[traces]\notlp = \"{otlp}\"\nspan_names = \"{scheme}\"\n");
        let cluster = Cluster::start(temp.path(), 1, &config).await.unwrap();
        let (working, _) = start_worker(&cluster);
        let api = Api::new(&cluster.url(0)).unwrap();
        api.apply(WORKFLOW).await.unwrap();
        api.start("traced", "key", &json!(1)).await.unwrap();
        let steps = wait_until("the spans of both steps", TIMEOUT, async || {
            let mut spans = received.lock().unwrap().clone();
            spans.retain(|span| span.attributes.contains_key("orchestra.step"));
            (spans.len() >= 2).then_some(spans)
        });
        let steps = steps.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
        working.abort();
        let steps = <[Span; 2]>::try_from(steps).unwrap();
        assert_eq!(steps.each_ref().map(|span| &span.name), names);
        let expected = [
            json!({"orchestra.step": "0.0", "orchestra.step.name": "write", "orchestra.attempt": "1"}),
            json!({"orchestra.step": "0.1", "orchestra.step.name": "build", "orchestra.attempt": "1",
                   "messaging.destination.name": "q"}),
        ];
        assert_eq!(steps.map(|span| json!(span.attributes)), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn model_calls_have_their_content_only_if_the_node_and_the_agent_allow_it() {
    let text = |content: &str| json!([{"type": "text", "content": content}]);
    for (setting, transcript) in [("content = true", true), ("content = true", false), ("", true)] {
        let (otlp, received) = receiver().await;
        let rules = vec![Rule { contains: "sent on Monday".into(), reply: "On its way.".into() }];
        let extra = format!("[traces]\notlp = \"{otlp}\"\n{setting}\n");
        let node = Fixture::with_vendor(Options::default(), rules, &extra).await;
        let steps = json!([{"id": "r", "value": "'sent on Monday'"}]);
        let agent = json!({"role": "r", "system": "Be brief.", "prompt": "Where is {{ input.n }}?",
            "tools": [{"name": "orders", "description": "Finds.", "steps": steps}], "transcript": transcript});
        let workflow = json!({"name": "w", "steps": [{"id": "a", "agent": agent}]});
        node.start_inline(&workflow, &json!({"n": "7"})).await;
        let calls = wait_until("the spans of both turns", TIMEOUT, async || {
            let mut spans = received.lock().unwrap().clone();
            spans.retain(|span| span.name.starts_with("chat "));
            <[Span; 2]>::try_from(spans).ok()
        });
        let calls = calls.await.unwrap_or_else(|error| panic!("{error}\n{}", node.node.log_tail()));
        let reasons = calls.each_ref().map(|span| span.attributes["gen_ai.response.finish_reasons"].as_str());
        assert_eq!(reasons, ["tool_call", "stop"]);
        assert_eq!(calls[0].attributes["server.address"], "127.0.0.1");
        let [first, second] = calls.map(|span| {
            ["gen_ai.system_instructions", "gen_ai.input.messages", "gen_ai.output.messages"].map(|name| {
                span.attributes.get(name).map(|json| serde_json::from_str::<Value>(json).unwrap())
            })
        });
        if setting.is_empty() || !transcript {
            assert!(first.iter().chain(&second).all(Option::is_none), "{first:?} {second:?}");
            continue;
        }
        let [system, input, output] = first.map(Option::unwrap);
        assert_eq!(system, text("Be brief."));
        assert_eq!(input, json!([{"role": "user", "parts": text("Where is 7?")}]));
        let call = output[0]["parts"].as_array().unwrap().last().unwrap();
        assert_eq!(output[0]["finish_reason"], "tool_call");
        assert_eq!(
            json!([call["type"], call["name"], call["arguments"]]),
            json!(["tool_call", "orders", {}])
        );
        let answer = json!([{"role": "assistant", "parts": text("On its way."), "finish_reason": "stop"}]);
        assert_eq!(second, [None, None, Some(answer)]);
    }
}

/// Callers who may not see a session leave no span in its trace.
#[tokio::test(flavor = "multi_thread")]
async fn unauthorized_requests_add_no_spans_to_a_session_trace() {
    let (otlp, received) = receiver().await;
    let (mut extra, mut env) = (format!("[traces]\notlp = \"{otlp}\"\n"), Vec::new());
    for tenant in ["acme", "other"] {
        extra.push_str(&format!("[[tokens]]\ntenant = \"{tenant}\"\ntoken_env = \"TRACED_{tenant}\"\n"));
        env.push((format!("TRACED_{tenant}"), format!("token-of-{tenant}-0123456789")));
    }
    let mut node = Fixture::with_env(&extra, &env).await;
    node.set_token(Some("token-of-acme-0123456789"));
    let waits = json!({"name": "waits", "steps": [{"id": "a", "wait": {"signal": "go"}}]});
    let id = node.start_inline(&waits, &json!(null)).await;
    let path = format!("/v1/sessions/{id}/cancel");
    for (tenant, status) in
        [("other", StatusCode::NOT_FOUND), ("nobody", StatusCode::UNAUTHORIZED), ("acme", StatusCode::OK)]
    {
        node.set_token(Some(&format!("token-of-{tenant}-0123456789")));
        let request = node.request(reqwest::Method::POST, &path).json(&json!({}));
        assert_eq!(node.send(request).await.0, status, "{tenant}");
    }
    let cancels = || {
        let spans = received.lock().unwrap().clone();
        let status = |span: Span| span.attributes.get("http.response.status_code").cloned();
        let of_route = spans.into_iter().filter(|span| span.name.ends_with("/cancel"));
        of_route.filter_map(status).collect::<Vec<_>>()
    };
    // Spans arrive in the order of their requests: once the last one is there, any earlier one would be too.
    let exported = wait_until("the tenant's own request", TIMEOUT, async || {
        Some(cancels()).filter(|statuses| statuses.contains(&"200".to_owned()))
    });
    assert_eq!(exported.await.unwrap(), ["200"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_that_refuses_spans_is_logged_once() {
    const REFUSALS: usize = 2;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let extra = format!("[traces]\notlp = \"http://{}/?key=hidden\"\n", listener.local_addr().unwrap());
    let requests = Arc::new(AtomicUsize::new(0));
    let handler = move |headers: HeaderMap, _: Bytes| async move {
        let expected = [("authorization", "Bearer hidden"), ("content-type", "application/x-protobuf")];
        let is_valid =
            expected.iter().all(|(name, value)| headers.get(*name).is_some_and(|given| given == value));
        let is_refused = requests.fetch_add(1, Ordering::Relaxed) < REFUSALS || !is_valid;
        if is_refused { StatusCode::UNAUTHORIZED } else { StatusCode::OK }
    };
    let routes = axum::Router::new().route("/v1/traces", axum::routing::post(handler));
    tokio::spawn(async move { axum::serve(listener, routes).await });
    let env = [
        ("ORCHESTRA_LOG".into(), "warn,telemetry::traces=info".into()),
        ("OTEL_EXPORTER_OTLP_HEADERS".into(), "authorization=Bearer%20hidden".into()),
    ];
    let node = Fixture::with_env(&extra, &env).await;

    let workflow = json!({"name": "value", "steps": [{"id": "a", "value": "input"}]});
    let resumed = wait_until("exports to resume", TIMEOUT, async || {
        node.start_inline(&workflow, &json!(null)).await;
        Some(node.node.log_tail()).filter(|log| log.contains("resumed exporting traces"))
    });
    let log = resumed.await.unwrap_or_else(|error| panic!("{error}\n{}", node.node.log_tail()));
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("cannot export traces")).collect();
    assert!(matches!(warnings[..], [warning] if warning.contains("status code: 401")), "{log}");
    assert!(!log.contains("hidden"), "{log}");
    let metrics = node.request(reqwest::Method::GET, "/metrics").send().await.unwrap().text().await.unwrap();
    let dropped = |reason: &str| {
        let series = format!("orchestra_spans_dropped_total{{reason=\"{reason}\"}} ");
        metrics.lines().find_map(|line| line.strip_prefix(&series)?.parse::<usize>().ok())
    };
    assert!(dropped("export_failed") >= Some(REFUSALS) && dropped("queue_full") == Some(0), "{metrics}");
}

#[test]
fn config_check_validates_the_exporter_variables() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("orchestra.toml");
    std::fs::write(&file, "[traces]\notlp = \"http://127.0.0.1:4318\"\n").unwrap();
    let cases: [(&[_], _); 5] = [
        (&[("TIMEOUT", "5s")], Some("OTEL_EXPORTER_OTLP_TIMEOUT: expected a number of milliseconds")),
        (&[("HEADERS", "hidden")], Some("OTEL_EXPORTER_OTLP_HEADERS: item 1 is not a header")),
        // The variable for traces takes precedence, unless it is empty.
        (&[("TRACES_TIMEOUT", "5000"), ("TIMEOUT", "5s")], None),
        (&[("TRACES_TIMEOUT", "0"), ("TIMEOUT", "5000")], Some("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT: ")),
        (&[("TRACES_TIMEOUT", ""), ("TIMEOUT", "5s")], Some("OTEL_EXPORTER_OTLP_TIMEOUT: ")),
    ];
    for (variables, expected) in cases {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_orchestra"));
        command.env_clear();
        command.envs(variables.iter().map(|(name, value)| (format!("OTEL_EXPORTER_OTLP_{name}"), value)));
        let output = command.args(["config", "check"]).arg(&file).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.success(), expected.is_none(), "{variables:?}: {error}");
        assert!(error.contains(expected.unwrap_or_default()) && !error.contains("hidden"), "{error}");
    }
}
