//! Handlers that call children, ask people and report their models: with budgets, retries, forks, a router and a lost
//! leader. Their programs are those of `conformance.json`.

use std::process::Command;

use futures_util::future::join_all;
use sdk::{
    api::{
        Budget, FromWorker, Hello, Outcome, StartSessionRequest, StartSessionsRequest, WaitSessionRequest,
        WorkerBatch, from_worker, outcome, session_service_client::SessionServiceClient,
        start_sessions_response::Result as Started, to_worker, worker_service_client::WorkerServiceClient,
    },
    client::{Client, Session, Verdict},
    worker::Options,
};
use serde_json::{Value, json};
use testkit::{Cluster, Daemon, NodeProcess, binary, free_address, wait_until};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;

use crate::{
    conformance::{connect, serve_programs, statuses_of_children, until_asked},
    fixture::{Fixture, TIMEOUT},
};

fn worker(url: &str) -> Options {
    let (endpoints, queues) = (vec![url.to_owned()], vec!["payments".into()]);
    Options { endpoints, name: "w".into(), queues, capacity: 8, ca: None, token: None }
}

fn program(ops: &Value) -> StartSessionRequest {
    StartSessionRequest { queue: "payments".into(), input_json: ops.to_string(), ..Default::default() }
}

async fn result(session: &Session) -> Result<Value, String> {
    let ended = tokio::time::timeout(TIMEOUT, session.result()).await.expect("the session ends");
    ended.map_err(|error| error.code().unwrap_or_else(|| panic!("{error:?}")).to_owned())
}

async fn post(client: &Client, session: &Session, action: &str, body: Value) -> Value {
    client.http("POST", &format!("/v1/sessions/{}/{action}", session.id()), Some(&body)).await.unwrap()
}

async fn until_paused(client: &Client, session: &Session) -> Value {
    let paused = wait_until("the pause", TIMEOUT, async || {
        let read: Value = client.http("GET", &format!("/v1/sessions/{}", session.id()), None).await.ok()?;
        read["paused"].is_object().then_some(read)
    });
    paused.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn reported_calls_are_priced_and_bound_by_budgets() {
    let node = Fixture::start("[prices.m]\ninput_usd = 1\noutput_usd = 2\n").await;
    let url = format!("http://{}", node.grpc);
    let (calls, client) = (serve_programs(worker(&url)), connect(url));
    let usage = json!({"provider": "p", "model": "m", "input_tokens": 6, "output_tokens": 4});
    let model = json!({"run": "model", "usage": usage, "returns": "yes"});
    let start = async |ops: Value, tokens, on_exceeded: &str| {
        let budget = Some(Budget { tokens, on_exceeded: on_exceeded.into(), ..Budget::default() });
        client.start(StartSessionRequest { budget, ..program(&ops) }).await.unwrap()
    };
    let count = || std::mem::take(&mut *calls.lock().unwrap()).len();

    let stopped = start(json!([model, model, model]), 15, "").await;
    assert_eq!((result(&stopped).await, count()), (Err("limit_tokens".into()), 2));
    let (_, listed) = node.get(&format!("/v1/sessions/{}/calls", stopped.id())).await;
    let call = &listed["calls"][1];
    let shown = json!([call["step"], call["answer"], call["cost_microusd"], call["request"]["messages"]]);
    assert_eq!(shown, json!(["task/model#2", "yes", 14, model]));

    let paused = start(json!([{"call": [model, model, model]}]), 15, "pause").await;
    assert_eq!((&until_paused(&client, &paused).await["usage"]["tokens_in"], count()), (&json!(12), 2));
    post(&client, &paused, "resume", json!({"raise": {"tokens": 100}})).await;
    assert_eq!((result(&paused).await, count()), (Ok(json!([["yes", "yes", "yes"]])), 1));

    // The tenant has spent 50 tokens by now.
    let budget = json!({"tokens": 55, "on_exceeded": "stop"});
    client.http::<Value>("PUT", "/v1/budgets/default", Some(&budget)).await.unwrap();
    let stopped = start(json!([model, model]), 0, "").await;
    assert_eq!((result(&stopped).await, count()), (Err("limit_tenant_tokens".into()), 1));
    let metrics = reqwest::get(format!("{}/metrics", node.node.url())).await.unwrap().text().await.unwrap();
    let answers =
        metrics.lines().find(|line| line.starts_with("orchestra_model_answers") && line.contains("worker"));
    assert!(answers.is_some_and(|line| line.ends_with(" 6")), "{answers:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_forks_and_cancellations_treat_children_and_questions_rightly() {
    let node = Fixture::start("").await;
    let url = format!("http://{}", node.grpc);
    let (calls, client) = (serve_programs(worker(&url)), connect(url));

    // A retry calls a workflow that was missing, and then goes on with a child that has failed.
    let ops = json!([{"workflow": "late", "call": [{"run": "a"}, {"run": "b", "fails": 1}]}]);
    let session = client.start(program(&ops)).await.unwrap();
    assert_eq!(result(&session).await, Err("unknown_workflow".into()));
    let step =
        json!({"id": "t", "retry": {"max_attempts": 1}, "task": {"queue": "payments", "input": "input"}});
    client
        .http::<Value>("POST", "/v1/workflows", Some(&json!({"name": "late", "steps": [step]})))
        .await
        .unwrap();
    for expected in [Err("child_failed".to_owned()), Ok(json!([[1, 3]]))] {
        post(&client, &session, "retry", json!({})).await;
        assert_eq!(result(&session).await, expected);
    }
    assert_eq!(*calls.lock().unwrap(), ["a", "b", "b"]);

    // A fork has a question and a child of its own.
    let large = "x".repeat(3 << 20);
    let ops = json!([{"any": [{"call": [{"signal": "never"}]}, {"ask": "sure?", "value": large}]}]);
    let original = client.start(program(&ops)).await.unwrap();
    let asked = until_asked(&client, &original, "sure?").await;
    assert_eq!(node.get(asked["value_url"].as_str().unwrap()).await.1, large);
    let waiting = node.until(original.id(), &["waiting"]).await;
    let at = waiting["events"].as_u64().unwrap() - 1;
    let fork =
        client.session(post(&client, &original, "fork", json!({"at": at})).await["id"].as_str().unwrap());
    crate::children::until_children(&node, fork.id(), "waiting", 1).await;
    let digest = &until_asked(&client, &fork, "sure?").await["digest"];
    let wrong = json!({"decision": "approve", "digest": "0".repeat(64)});
    let (_, refusal) = node.post(&format!("/v1/sessions/{}/approve", fork.id()), &wrong).await;
    assert_eq!(refusal["code"], "approval_changed");
    post(&client, &fork, "approve", json!({"decision": "approve", "digest": digest})).await;
    assert!(result(&fork).await == Ok(json!([[1, ["approve", large, ""]]])));
    assert_eq!(statuses_of_children(&client, &fork).await, json!(["canceled"]));

    assert_eq!(statuses_of_children(&client, &original).await, json!(["waiting"]));
    original.cancel("enough").await.unwrap();
    assert_eq!(statuses_of_children(&client, &original).await, json!(["canceled"]));
    assert_eq!(node.get("/v1/inbox").await.1["approvals"], json!([]));
    let late = original.approve(asked["step"].as_str(), Verdict::Approve).await.unwrap_err();
    assert!(late.code().is_some(), "{late:?}");

    let refused = connect(node.node.url()).start(program(&json!([]))).await.unwrap_err();
    assert!(
        refused.to_string().ends_with(&format!("gRPC is served on port {}", node.grpc.port())),
        "{refused}"
    );
    let refused =
        client.http::<Value>("POST", "/v1/clock/skip", Some(&json!({"by_ms": 1}))).await.unwrap_err();
    assert_eq!(refused.code(), Some("not_supported"));
    use_batches(format!("http://{}", node.grpc)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_reaches_no_further_through_children_or_calls_of_http() {
    let roles = ["developer", "worker:payments"];
    let table = |index: usize| {
        format!("[[tokens]]\ntenant = \"a\"\ntoken_env = \"T{index}\"\nroles = [{:?}]\n", roles[index])
    };
    let env = [0, 1].map(|index| (format!("T{index}"), format!("secret-of-the-token-{index}")));
    let node = Fixture::with_env(&[0, 1].map(table).concat(), &env).await;
    let url = format!("http://{}", node.grpc);
    serve_programs(Options { token: Some(env[1].1.clone()), ..worker(&url) });
    let channel = Channel::from_shared(url.clone()).unwrap().connect_lazy();
    let [developer, of_worker] = env.map(|(_, token)| Client::with_token(channel.clone(), &token).unwrap());

    assert_eq!(developer.run::<Value>(program(&json!([{"call": []}]))).await.unwrap(), json!([[]]));
    let foreign = developer.run::<Value>(program(&json!([{"call": [], "workflow": "code"}]))).await;
    assert_eq!(foreign.unwrap_err().code(), Some("forbidden"));
    developer.http::<Value>("GET", "/v1/sessions", None).await.unwrap();
    for (client, code) in [(of_worker, "forbidden"), (connect(url), "unauthenticated")] {
        assert_eq!(client.http::<Value>("GET", "/v1/sessions", None).await.unwrap_err().code(), Some(code));
    }
    let outside = developer.http::<Value>("GET", "/metrics", None).await;
    assert_eq!(outside.unwrap_err().code(), Some("invalid_request"));
}

/// Starts sessions, does their tasks and waits for their ends, all in batches.
async fn use_batches(url: String) {
    let (requests, outgoing) = mpsc::unbounded_channel();
    let mut client = SessionServiceClient::connect(url.clone()).await.unwrap();
    let opened = client.start_sessions(UnboundedReceiverStream::new(outgoing)).await.unwrap();
    assert!(opened.metadata().contains_key("orchestra-batches"));
    let mut responses = opened.into_inner();
    let mut exchange = async |batch: Vec<StartSessionsRequest>| {
        let (count, mut all) = (batch.len(), Vec::new());
        requests.send(StartSessionsRequest { batch, ..Default::default() }).unwrap();
        while all.len() < count {
            let response = responses.message().await.unwrap().unwrap();
            all.extend(if response.batch.is_empty() { vec![response] } else { response.batch });
        }
        all.sort_by_key(|response| response.tag);
        let started = all.into_iter().map(|response| match response.result {
            Some(Started::Started(started)) => started,
            other => panic!("{other:?}"),
        });
        started.collect::<Vec<_>>()
    };
    let start = |tag: u64| {
        let start = Some(StartSessionRequest { queue: "echo".into(), ..program(&json!(tag)) });
        StartSessionsRequest { tag, start, ..Default::default() }
    };
    let started = exchange((0..50).map(start).collect()).await;

    let message = |message| FromWorker { message: Some(message) };
    let (name, instance, queues) = ("w".into(), "instance".into(), vec!["echo".into()]);
    let hello = Hello { name, instance, queues, capacity: 50, batches: true, ..Hello::default() };
    let (messages, outgoing) = mpsc::unbounded_channel();
    messages.send(message(from_worker::Message::Hello(hello))).unwrap();
    let mut worker = WorkerServiceClient::connect(url).await.unwrap();
    let mut orders = worker.work(UnboundedReceiverStream::new(outgoing)).await.unwrap().into_inner();
    let mut outcomes = Vec::new();
    while outcomes.len() < 50 {
        let order = orders.message().await.unwrap().unwrap();
        let orders = if let Some(to_worker::Message::Batch(batch)) = order.message {
            batch.messages
        } else {
            vec![order]
        };
        for order in orders {
            let Some(to_worker::Message::Task(task)) = order.message else { continue };
            let outcome =
                Outcome { task: task.id, result: Some(outcome::Result::OutputJson(task.input_json)) };
            outcomes.push(message(from_worker::Message::Outcome(outcome)));
        }
    }
    messages.send(message(from_worker::Message::Batch(WorkerBatch { messages: outcomes }))).unwrap();

    let waits = (0..).zip(started).map(|(tag, started)| {
        let wait = Some(WaitSessionRequest { id: started.id, wait_ms: 60_000 });
        StartSessionsRequest { tag, wait, ..Default::default() }
    });
    let outputs = exchange(waits.collect()).await.into_iter().map(|ended| ended.output_json);
    assert!(outputs.eq((0..50).map(|tag| tag.to_string())));
}

#[tokio::test(flavor = "multi_thread")]
async fn children_and_questions_outlast_the_leader_behind_a_router() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    let address = free_address().unwrap();
    let config = format!(
        "region = \"eu\"\nlisten = \"{address}\"\n[regions.eu]\nnumber = 0\nurls = {:?}\n",
        cluster.urls()
    );
    let router = NodeProcess::spawn_router(&temp.path().join("router"), address, &[], &config).unwrap();
    let (_, client) = (serve_programs(worker(&router.url())), connect(router.url()));
    let child = |n: u32| json!([{"call": [{"sleep": 40 * n}, {"run": format!("in {n}"), "returns": n}]}]);
    let asks = ["first", "second"].map(|prompt| json!([{"ask": prompt, "value": prompt}]));
    let branches: Vec<Value> = (0..20).map(child).chain(asks).collect();
    let session = client.start(program(&json!([{"branches": branches}]))).await.unwrap();
    let first = until_asked(&client, &session, "first").await;
    let second = until_asked(&client, &session, "second").await;
    // A page does not end between the questions of a task.
    let page: Value = client.http("GET", "/v1/inbox?limit=1", None).await.unwrap();
    assert_eq!(page["approvals"].as_array().unwrap().len(), 2, "{page}");
    let unclear = session.approve(None, Verdict::Approve).await.unwrap_err();
    assert_eq!(unclear.code(), Some("not_awaiting_approval"));

    let shard = session.id().parse::<ids::SessionId>().unwrap().shard().0;
    cluster.kill(cluster.until_leader(shard).await.unwrap()).unwrap();
    session.approve(first["step"].as_str(), Verdict::Approve).await.unwrap();
    let again = session.approve(first["step"].as_str(), Verdict::Reject("no")).await.unwrap_err();
    assert_eq!(again.code(), Some("already_decided"));
    let repeated = session.approve(None, Verdict::Approve).await.unwrap_err();
    assert_eq!(repeated.code(), Some("already_decided"));
    let [step, digest] = ["step", "digest"].map(|field| second[field].as_str().unwrap());
    session.decide(step, digest, Verdict::Edit(&json!(2))).await.unwrap();
    let answers = [json!([["approve", "first", ""]]), json!([["edit", 2, ""]]), json!(true)];
    let expected: Vec<Value> = (0..20).map(|n| json!([[n]])).chain(answers).collect();
    assert_eq!(result(&session).await, Ok(json!([expected])), "{}", cluster.log_tails());
    assert_eq!(statuses_of_children(&client, &session).await, json!(vec!["completed"; 20]));
    use_batches(router.url()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_for_tests_skips_to_the_timers_of_a_tree() {
    let temp = tempfile::tempdir().unwrap();
    let [http, grpc, peer] = [(); 3].map(|()| free_address().unwrap().to_string());
    let mut command = Command::new(binary().unwrap());
    command
        .args(["dev", "--skip-time", "--http", &http, "--grpc", &grpc, "--peer", &peer])
        .current_dir(temp.path());
    let log = std::fs::File::create(temp.path().join("log")).unwrap();
    let _node = Daemon::spawn(command.stdout(log.try_clone().unwrap()).stderr(log)).unwrap();
    let url = format!("http://{grpc}");
    let (_, client) = (serve_programs(worker(&url)), connect(url));
    let day = 86_400_000_u64;
    let ops = json!([{"sleep": day}, {"call": [{"run": "a", "takes": 200}, {"signal": "never", "timeout": 2 * day}]}]);
    let session = client.start(program(&ops)).await.unwrap();

    let skipped = std::cell::Cell::new(0);
    let ended = wait_until("the session", TIMEOUT, async || {
        let body = json!({"session": session.id()});
        // Two clients skip to the same timer once.
        for done in
            join_all([(); 2].map(|()| client.http::<Value>("POST", "/v1/clock/skip", Some(&body)))).await
        {
            skipped.set(skipped.get() + done.unwrap()["skipped_ms"].as_u64().unwrap());
        }
        let read: Value = client.http("GET", &format!("/v1/sessions/{}", session.id()), None).await.unwrap();
        read.get("output").filter(|output| !output.is_null()).cloned()
    });
    assert_eq!(ended.await.unwrap(), json!([[1, null]]));
    assert!(skipped.get().abs_diff(3 * day) < 60_000, "{}", skipped.get());
}
