//! Workflows as agents of A2A. `make suite NAME=clients` tries them with the official client, through a router.

use reqwest::{Method, RequestBuilder, StatusCode};
use serde_json::{Value, json};
use testkit::{ServerEvents, wait_until};

use crate::{
    fixture::{Fixture, TIMEOUT},
    roles::{node_with, token},
};

const WORKFLOWS: [&str; 9] = [
    "{name: echo, expose: a2a, steps: [{id: a, value: input}]}",
    "{name: hidden, expose: mcp, steps: [{id: a, value: input}]}",
    "{name: greet, expose: a2a, inputs: {who: {type: string}}, steps: [{id: a, value: \"'Hi ' + input.who\"}]}",
    "{name: file, expose: a2a, inputs: {document: {type: object}}, steps: [{id: a, value: input.document}]}",
    "{name: ask, expose: a2a, steps: [{id: a, wait: {signal: first}}, {id: b, wait: {signal: second}}]}",
    "{name: pay, expose: a2a, steps: [{id: a, value: input}, {id: b, wait: {approval: a}}, \
     {id: c, value: steps.b.output}]}",
    "{name: parent, expose: a2a, steps: [{id: a, child: {workflow: pay, input: input}}]}",
    "{name: once, steps: [{id: a, wait: {signal: go}}]}",
    "{name: twice, expose: a2a, steps: [{id: a, child: {workflow: once, input: input}}, \
     {id: b, child: {workflow: once, input: input}}]}",
];
const CARD: &str = "/a2a/greet/.well-known/agent-card.json";

/// A node with the workflows in the tenants `a` and `b`.
struct Agents(Fixture);

impl Agents {
    async fn start() -> Self {
        let mut node = node_with(&[
            ("a", "ann", &["developer", "approver"]),
            ("a", "dev", &["developer"]),
            ("a", "launcher", &["launcher"]),
            ("b", "bob", &["developer", "approver"]),
        ])
        .await;
        for holder in [token("b", "bob"), token("a", "ann")] {
            node.set_token(Some(&holder));
            for source in WORKFLOWS {
                let request = node.request(Method::POST, "/v1/workflows").header("content-type", "text/yaml");
                let (status, body) = node.send(request.body(source)).await;
                assert!(status.is_success(), "{body}");
            }
        }
        Self(node)
    }

    fn act_as(&mut self, tenant: &str, name: &str) {
        self.0.set_token(Some(&token(tenant, name)));
    }

    fn request(&self, agent: &str, method: &str, params: &Value) -> RequestBuilder {
        let request = self.0.request(Method::POST, &format!("/a2a/{agent}")).header("a2a-version", "1.0");
        request.json(&json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}))
    }

    async fn result(&self, agent: &str, method: &str, params: &Value) -> Value {
        let (_, mut response) = self.0.send(self.request(agent, method, params)).await;
        assert!(response["result"].is_object(), "{response}");
        response["result"].take()
    }

    async fn code(&self, agent: &str, method: &str, params: &Value) -> Value {
        self.0.send(self.request(agent, method, params)).await.1["error"]["code"].take()
    }

    async fn send(&self, agent: &str, params: &Value) -> Value {
        self.result(agent, "SendMessage", params).await["task"].take()
    }
}

fn message(id: &str, part: Value) -> Value {
    json!({"message": {"messageId": id, "role": "ROLE_USER", "parts": [part]}})
}

fn answer(task: &Value, id: &str, part: Value) -> Value {
    let mut params = message(id, part);
    params["message"]["taskId"] = task["id"].clone();
    params
}

fn state(task: &Value) -> &str {
    task["status"]["state"].as_str().unwrap().trim_start_matches("TASK_STATE_")
}

fn asked(task: &Value) -> &Value {
    assert_eq!(state(task), "INPUT_REQUIRED", "{task}");
    &task["status"]["message"]["parts"][1]["data"]
}

fn output(task: &Value) -> &Value {
    assert_eq!(state(task), "COMPLETED", "{task}");
    &task["artifacts"][0]["parts"][0]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_card_names_only_an_accepted_host_and_is_private() {
    let Agents(node) = Agents::start().await;
    let own = format!("{}/a2a/greet", node.node.url());
    for (host, scheme, url) in [
        ("other.example", "http", own.as_str()),
        ("localhost:8443", "https", "https://localhost:8443/a2a/greet"),
    ] {
        let request = node.request(Method::GET, CARD).header("x-forwarded-host", host);
        let response = request.header("x-forwarded-proto", scheme).send().await.unwrap();
        assert!(response.headers()["cache-control"].to_str().unwrap().starts_with("private"));
        let card: Value = response.json().await.unwrap();
        assert_eq!(card["supportedInterfaces"][0]["url"], url);
        assert_eq!(card["capabilities"]["pushNotifications"], false);
    }
    assert_eq!(node.get(&CARD.replace("greet", "hidden")).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn parts_are_inputs_and_a_repeated_message_starts_nothing() {
    let mut agents = Agents::start().await;
    let hello = message("1", json!({"text": "Ann"}));
    let task = agents.send("greet", &hello).await;
    assert_eq!(output(&task), &json!({"text": "Hi Ann"}));
    let again = agents.send("greet/", &hello).await;
    assert_eq!((&again["id"], &again["contextId"]), (&task["id"], &task["contextId"]));

    let data = agents.send("echo", &message("2", json!({"data": {"count": 5.0}}))).await;
    assert_eq!(output(&data)["data"], json!({"count": 5}));
    let file = json!({"raw": "aGk=", "mediaType": "text/plain", "filename": "hi.txt"});
    assert_eq!(output(&agents.send("file", &message("3", file.clone())).await), &file);
    assert_eq!(agents.code("greet", "SendMessage", &message("4", file)).await, -32005);

    agents.act_as("a", "dev");
    assert_ne!(agents.send("greet", &hello).await["id"], task["id"], "the id belongs to its sender");
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_have_the_codes_of_the_specification() {
    let mut agents = Agents::start().await;
    let task = agents.send("echo", &message("1", json!({"text": "x"}))).await;
    let (named, late) = (json!({"id": task["id"]}), answer(&task, "2", json!({"text": "y"})));
    let mut elsewhere = late.clone();
    elsewhere["message"]["contextId"] = "another".into();
    for (agent, method, params, code) in [
        ("echo", "GetTask", &json!({"id": "none"}), -32001),
        ("greet", "GetTask", &named, -32001),
        ("echo", "CancelTask", &named, -32002),
        ("echo", "CreateTaskPushNotificationConfig", &named, -32003),
        ("echo", "SubscribeToTask", &named, -32004),
        ("echo", "SendMessage", &late, -32004),
        ("echo", "message/send", &late, -32601),
        ("echo", "SendMessage", &elsewhere, -32602),
        ("echo", "SendMessage", &message("3", json!({"text": "x", "url": "y"})), -32602),
        ("hidden", "SendMessage", &message("3", json!({"text": "x"})), -32602),
        ("echo", "ListTasks", &json!({"pageSize": 101}), -32602),
    ] {
        assert_eq!(agents.code(agent, method, params).await, code, "{method} {params}");
    }
    let unversioned = json!({"jsonrpc": "2.0", "id": 1, "method": "GetTask", "params": named});
    assert_eq!(agents.0.post("/a2a/echo", &unversioned).await.1["error"]["code"], -32009);

    agents.act_as("b", "bob");
    assert_eq!(agents.code("echo", "GetTask", &named).await, -32001);
    assert_eq!(agents.result("echo", "ListTasks", &json!({})).await["totalSize"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_data_from_an_approver_decides_the_approval_of_a_child() {
    let mut agents = Agents::start().await;
    let task = agents.send("parent", &message("1", json!({"data": {"amount": 900}}))).await;
    let other = agents.send("parent", &message("2", json!({"data": {"amount": 900}}))).await;
    assert_eq!(asked(&task)["value"], json!({"amount": 900}));
    let name = asked(&task)["approval"].as_str().unwrap();
    let decide = |name: &str| {
        answer(&task, "3", json!({"data": {"approval": name, "decision": "edit", "value": {"amount": 20}}}))
    };
    let unseen = format!("{}{}", &name[..name.len() - 64], "0".repeat(64));
    for wrong in [
        answer(&task, "3", json!({"text": "approve"})),
        answer(&task, "3", json!({"data": {"decision": "approve"}})),
        decide(&unseen),
        decide(asked(&other)["approval"].as_str().unwrap()),
    ] {
        assert_eq!(agents.code("parent", "SendMessage", &wrong).await, -32602, "{wrong}");
    }
    agents.act_as("a", "dev");
    assert_eq!(agents.code("parent", "SendMessage", &decide(name)).await, -32000);
    agents.act_as("a", "launcher");
    let blind = agents.send("pay", &message("4", json!({"data": {"amount": 900}}))).await;
    assert!(asked(&blind).is_null(), "the value needs the right to read: {blind}");

    agents.act_as("a", "ann");
    for _ in 0..2 {
        assert_eq!(output(&agents.send("parent", &decide(name)).await)["data"], json!({"amount": 20}));
    }
    assert_eq!(state(&agents.result("parent", "CancelTask", &json!({"id": other["id"]})).await), "CANCELED");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_answer_is_not_the_next_one_and_a_subscriber_sees_the_end() {
    let agents = Agents::start().await;
    let task = agents.send("ask", &message("1", json!({"text": "Go"}))).await;
    assert_eq!(asked(&task)["signal"], "first");
    let subscription = agents.request("ask", "SubscribeToTask", &json!({"id": task["id"]}));
    let mut events = ServerEvents::open(subscription).await.unwrap();
    assert_eq!(state(&events.read().await.unwrap().unwrap().1["result"]["task"]), "INPUT_REQUIRED");
    for _ in 0..2 {
        let next = agents.send("ask", &answer(&task, "2", json!({"text": "One"}))).await;
        assert_eq!(asked(&next)["signal"], "second");
    }
    agents.send("ask", &answer(&task, "3", json!({"data": {"signal": "second", "payload": "Two"}}))).await;
    let mut results = Vec::new();
    while let Some((_, mut event)) = events.read().await.unwrap() {
        results.push(event["result"].take());
    }
    let [.., artifact, last] = &results[..] else { panic!("{results:?}") };
    assert_eq!(artifact["artifactUpdate"]["artifact"]["parts"], json!([{"text": "Two"}]));
    assert_eq!(state(&last["statusUpdate"]), "COMPLETED");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_answer_to_a_child_does_not_reach_the_next_child() {
    let agents = Agents::start().await;
    let (node, task) = (&agents.0, agents.send("twice", &message("1", json!({"text": "Go"}))).await);
    let list = format!("/v1/sessions?parent={}", task["id"].as_str().unwrap());
    let until_child_asks = async |number: usize| {
        let asking = wait_until("a child that asks", TIMEOUT, async || {
            let children = node.get(&list).await.1["sessions"].take();
            let task = agents.result("twice", "GetTask", &json!({"id": task["id"]})).await;
            let has_begun = children.as_array().unwrap().len() == number;
            (has_begun && state(&task) == "INPUT_REQUIRED").then_some(children)
        });
        asking.await.unwrap()
    };
    let signal = format!("/v1/sessions/{}/signal", until_child_asks(1).await[0]["id"].as_str().unwrap());
    let keyed = |request: RequestBuilder| request.header("idempotency-key", "k");
    let one = answer(&task, "2", json!({"text": "One"}));

    // The child has seen the key, so the attempt ends before the task stores it, as when a node dies.
    let other = node.request(Method::POST, &signal).json(&json!({"name": "other", "payload": 0}));
    assert!(node.send(keyed(other)).await.0.is_success());
    let (_, failed) = node.send(keyed(agents.request("twice", "SendMessage", &one))).await;
    assert_eq!(failed["error"]["data"][0]["reason"], "IDEMPOTENCY_KEY_REUSED", "{failed}");
    assert!(node.post(&signal, &json!({"name": "go", "payload": "One"})).await.0.is_success());
    until_child_asks(2).await;

    let (_, repeated) = node.send(keyed(agents.request("twice", "SendMessage", &one))).await;
    assert_eq!(asked(&repeated["result"]["task"])["signal"], "go");
    let ended = agents.send("twice", &answer(&task, "3", json!({"text": "Two"}))).await;
    assert_eq!(output(&ended), &json!({"text": "Two"}));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_begins_with_the_latest_change() {
    let agents = Agents::start().await;
    let mut ids = Vec::new();
    for (id, context) in [("1", "c"), ("2", "c"), ("3", "c"), ("4", "d")] {
        let mut params = message(id, json!({"text": "Go"}));
        params["message"]["contextId"] = context.into();
        ids.push(agents.send("ask", &params).await["id"].take());
    }
    agents.result("ask", "CancelTask", &json!({"id": ids[0]})).await;
    let first = agents.result("ask", "ListTasks", &json!({"contextId": "c", "pageSize": 2})).await;
    let rest = json!({"contextId": "c", "pageToken": first["nextPageToken"]});
    let rest = agents.result("ask", "ListTasks", &rest).await;
    let listed = [&first["tasks"][0], &first["tasks"][1], &rest["tasks"][0]].map(|task| &task["id"]);
    assert_eq!(listed, [&ids[0], &ids[2], &ids[1]]);
    assert_eq!((&first["totalSize"], &rest["nextPageToken"]), (&json!(3), &json!("")));
    let waiting = agents.result("ask", "ListTasks", &json!({"status": "TASK_STATE_INPUT_REQUIRED"})).await;
    assert_eq!(waiting["totalSize"], 3);
}
