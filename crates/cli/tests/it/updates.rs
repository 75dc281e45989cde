//! Updates, published values and the questions of a task, with a worker that the test plays message by message.

use reqwest::{Method, StatusCode};
use sdk::api::{
    Awaited, FromWorker, Hello, Outcome, Part, Question, Save, SavedResult, Task, TaskWaits, ToWorker,
    awaited, from_worker, outcome, saved_result, to_worker, worker_service_client::WorkerServiceClient,
};
use serde_json::{Value, json};
use testkit::wait_until;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::{
    fixture::{Fixture, TIMEOUT},
    roles::{channel, node_with, token, with_token},
};

pub(crate) struct Worker {
    messages: mpsc::UnboundedSender<FromWorker>,
    orders: tonic::Streaming<ToWorker>,
}

impl Worker {
    async fn connect(node: &Fixture, trials: bool) -> Self {
        let (messages, outgoing) = mpsc::unbounded_channel();
        let (name, instance, queues) = ("w".into(), "instance".into(), vec!["desk".into()]);
        let hello = Hello { name, instance, queues, capacity: 8, trials, ..Hello::default() };
        messages.send(FromWorker { message: Some(from_worker::Message::Hello(hello)) }).unwrap();
        let request = with_token(UnboundedReceiverStream::new(outgoing), &token("a", "root"));
        let orders = WorkerServiceClient::new(channel(node).await).work(request).await.unwrap().into_inner();
        Self { messages, orders }
    }

    pub(crate) fn send(&self, message: from_worker::Message) {
        self.messages.send(FromWorker { message: Some(message) }).unwrap();
    }

    pub(crate) async fn next(&mut self) -> to_worker::Message {
        self.send(from_worker::Message::Heartbeat(sdk::api::Heartbeat {}));
        let order = tokio::time::timeout(TIMEOUT, self.orders.message()).await.unwrap();
        order.unwrap().unwrap().message.unwrap()
    }

    pub(crate) async fn task(&mut self) -> Task {
        loop {
            if let to_worker::Message::Task(task) = self.next().await {
                return task;
            }
        }
    }

    /// Saves the first results of an assignment, each given by its kind, its subject and its output.
    pub(crate) async fn save(&mut self, task: &Task, parts: &[(&str, &Value, Value)]) {
        let result = |(kind, subject, output): &(&str, &Value, Value)| SavedResult {
            name: format!("{kind} {subject}"),
            result: Some(saved_result::Result::OutputJson(output.to_string())),
            part: Some(Part { kind: (*kind).into(), input_json: subject.to_string(), ..Part::default() }),
            ..SavedResult::default()
        };
        let (after, results) = (task.saved.len().try_into().unwrap(), parts.iter().map(result).collect());
        self.send(from_worker::Message::Save(Save {
            task: task.id.clone(),
            after,
            results,
            ..Save::default()
        }));
        loop {
            if let to_worker::Message::Saved(saved) = self.next().await {
                return assert_eq!(saved.refused, None);
            }
        }
    }

    pub(crate) fn end(&self, task: &Task, result: outcome::Result) {
        self.send(from_worker::Message::Outcome(Outcome { task: task.id.clone(), result: Some(result) }));
    }

    pub(crate) fn wait(&self, task: &Task, events: Vec<(&str, awaited::Event)>) {
        let wait = |(name, event): (&str, _)| Awaited { name: name.into(), for_ms: 0, event: Some(event) };
        self.end(task, outcome::Result::Waits(TaskWaits { waits: events.into_iter().map(wait).collect() }));
    }
}

fn say() -> awaited::Event {
    awaited::Event::Signal("#update/say".into())
}

pub(crate) fn question(role: &str) -> awaited::Event {
    awaited::Event::Question(Question { prompt: "Pay?".into(), value_json: "9".into(), role: role.into() })
}

/// The update that a task was last woken by.
pub(crate) fn received(task: &Task) -> Value {
    let result = task.saved.last().and_then(|saved| saved.result.as_ref());
    let Some(saved_result::Result::OutputJson(json)) = result else { panic!("{task:?}") };
    serde_json::from_str(json).unwrap()
}

pub(crate) fn desk() -> Value {
    json!({"name": "desk", "expose": "mcp", "steps": [{"id": "t", "task": {"queue": "desk"}}]})
}

async fn start() -> (Fixture, Worker) {
    start_with(false).await
}

/// A node, and a worker that takes the tasks of `trials` or does not.
pub(crate) async fn start_with(trials: bool) -> (Fixture, Worker) {
    let mut node =
        node_with(&[("a", "root", &["cluster-admin"]), ("a", "bob", &["approver", "finance"])]).await;
    node.set_token(Some(&token("a", "root")));
    let worker = Worker::connect(&node, trials).await;
    (node, worker)
}

async fn update(node: &Fixture, id: &str, key: &str, text: &str, wait_ms: u32) -> (u16, Value) {
    let request = node.request(Method::POST, &format!("/v1/sessions/{id}/update?wait_ms={wait_ms}"));
    let body = json!({"name": "say", "payload": text});
    let (status, body) = node.send(request.header("idempotency-key", key).json(&body)).await;
    (status.as_u16(), body)
}

pub(crate) async fn until_asked(node: &Fixture, count: usize) -> Vec<Value> {
    let asked = wait_until("the inbox", TIMEOUT, async || {
        let (_, inbox) = node.get("/v1/inbox").await;
        inbox["approvals"].as_array().filter(|approvals| approvals.len() == count).cloned()
    });
    asked.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_has_one_reply_even_after_the_end_of_its_session() {
    let (node, mut worker) = start().await;
    let id = &node.start_inline(&desk(), &json!({})).await;
    assert_eq!(update(&node, id, "1", "hello", 0).await, (202, json!({"key": "1", "status": "pending"})));
    assert_eq!(update(&node, id, "1", "other", 0).await.1["code"], "idempotency_key_reused");
    let forged = node.post(&format!("/v1/sessions/{id}/signal"), &json!({"name": "#update/say"})).await;
    assert_eq!(forged.0, StatusCode::BAD_REQUEST);

    let task = worker.task().await;
    worker.wait(&task, vec![("ask", question("")), ("say", say())]);
    let task = worker.task().await;
    let first = received(&task);
    assert_eq!(first["payload"], "hello");
    until_asked(&node, 1).await;
    let (status, ask) = (json!("status"), json!("ask"));
    let parts = [
        ("withdrawal", &ask, json!(true)),
        ("published", &status, json!("open")),
        ("reply", &first["id"], json!(null)),
    ];
    let (replied, ()) = tokio::join!(update(&node, id, "1", "hello", 60_000), worker.save(&task, &parts));
    assert_eq!(replied, (200, json!({"key": "1", "status": "replied", "reply": null})));
    until_asked(&node, 0).await;

    worker.wait(&task, vec![("say#2", say())]);
    let refuse = async {
        let task = worker.task().await;
        worker.save(&task, &[("refusal", &received(&task)["id"], json!("too rude"))]).await;
        task
    };
    let ((code, refused), task) = tokio::join!(update(&node, id, "2", "go away", 60_000), refuse);
    assert_eq!(json!([code, refused["code"], refused["detail"]]), json!([409, "update_refused", "too rude"]));
    assert_eq!(update(&node, id, "3", "wait", 0).await.0, 202);
    worker.end(&task, outcome::Result::OutputJson("1".into()));
    assert_eq!(update(&node, id, "3", "wait", 60_000).await.1["code"], "already_ended");

    assert_eq!(update(&node, id, "1", "hello", 0).await, replied);
    assert_eq!(update(&node, id, "4", "late", 0).await.1["code"], "already_ended");
    assert_eq!(
        node.get(&format!("/v1/sessions/{id}/published")).await.1,
        json!({"values": {"status": "open"}})
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_people_with_its_role_decide_a_question() {
    let (mut node, mut worker) = start().await;
    let path = format!("/v1/sessions/{}/approve", node.start_inline(&desk(), &json!({})).await);
    let task = worker.task().await;
    worker.wait(&task, vec![("ask", question("finance"))]);
    assert_eq!(until_asked(&node, 1).await[0]["by"]["role"], "finance");
    assert_eq!(node.post(&path, &json!({})).await.0, StatusCode::FORBIDDEN);
    node.set_token(Some(&token("a", "bob")));
    assert_eq!(node.post(&path, &json!({})).await.0, StatusCode::OK);
}

/// Calls a tool of the node's MCP server, and returns the result.
async fn call_tool(node: &Fixture, name: &str, mut params: Value) -> Value {
    let version = "2026-07-28";
    params["name"] = name.into();
    params["arguments"] = json!({});
    params["_meta"] = json!({"io.modelcontextprotocol/protocolVersion": version,
        "io.modelcontextprotocol/clientCapabilities": {"elicitation": {"form": {}}}});
    let request = node.request(Method::POST, "/mcp").header("accept", "application/json, text/event-stream");
    let request = request
        .header("mcp-protocol-version", version)
        .header("mcp-method", "tools/call")
        .header("mcp-name", name);
    let body = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
    let (_, mut response) = node.send(request.json(&body)).await;
    assert!(response["result"].is_object(), "{response}");
    response["result"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_answer_to_a_form_counts_while_the_task_works_on_another() {
    let (node, mut worker) = start().await;
    assert!(node.post("/v1/workflows", &desk()).await.0.is_success());
    let ask = async {
        let task = worker.task().await;
        worker.wait(&task, vec![("a", question("")), ("b", question(""))]);
    };
    let (forms, ()) = tokio::join!(call_tool(&node, "desk", json!({})), ask);
    let first = until_asked(&node, 2).await.remove(0);
    let path = format!("/v1/sessions/{}/approve", first["session"].as_str().unwrap());
    assert_eq!(node.post(&path, &json!({"digest": first["digest"]})).await.0, StatusCode::OK);
    let task = worker.task().await;

    let accept = json!({"action": "accept"});
    let answers =
        json!({"requestState": forms["requestState"], "inputResponses": {"t/a": accept, "t/b": accept}});
    let finish = async {
        until_asked(&node, 0).await;
        worker.end(&task, outcome::Result::OutputJson("1".into()));
    };
    let (result, ()) = tokio::join!(call_tool(&node, "desk", answers), finish);
    assert_eq!(result["resultType"], "complete");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_approval_whose_condition_is_not_evaluated_is_not_asked_for() {
    let node = Fixture::start("").await;
    // The pause holds back the evaluation of `when`.
    let workflow = json!({"name": "w", "limits": {"steps": 1, "on_exceeded": "pause"}, "steps": [
        {"id": "amount", "value": "1"},
        {"id": "check", "when": "steps.amount.output > 50", "wait": {"approval": "amount"}},
    ]});
    let id = node.start_inline(&workflow, &json!({})).await;
    node.until(&id, &["waiting"]).await;
    let (_, described) = node.get(&format!("/v1/sessions/{id}/describe")).await;
    let step = &described["coming"][0];
    assert!(
        step["step"] == "check" && step["approval"] != true && step.get("digest").is_none(),
        "{described}"
    );
}
