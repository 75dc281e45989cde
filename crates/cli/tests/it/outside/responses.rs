//! The Responses API and the hints of OpenAI's clients. `make suite NAME=clients` runs the clients themselves.

use std::sync::{Arc, Mutex};

use futures_util::{StreamExt as _, stream};
use reqwest::StatusCode;
use serde_json::{Value, json};
use testkit::{NodeProcess, Piece, ScriptedVendor, free_address};

use crate::fixture::any_port;

const ACCESS: &str = r#"
[access_roles.caller]
rights = ["sessions.start"]
[[tokens]]
tenant = "shop"
token_env = "OWNER"
[[tokens]]
tenant = "shop"
token_env = "CALLER"
roles = ["caller"]
[[tokens]]
tenant = "other"
token_env = "OTHER"
"#;

/// A node whose model calls `look` if it is offered after a message of the user, and otherwise counts the messages.
struct Endpoint {
    node: NodeProcess,
    asked: Arc<Mutex<Value>>,
    _vendor: ScriptedVendor,
    _temp: tempfile::TempDir,
}

fn token(name: &str) -> String {
    format!("secret-of-the-token-{name}")
}

impl Endpoint {
    async fn start() -> Self {
        let asked = Arc::new(Mutex::new(Value::Null));
        let last = Arc::clone(&asked);
        let script = move |body: &Value| {
            *last.lock().unwrap() = body.clone();
            let messages = body["messages"].as_array().unwrap();
            let pieces = if body["tools"].is_array() && messages.last().unwrap()["role"] == "user" {
                vec![Piece::Call { number: 0, tool: "look", arguments: json!({"at": "sky"}) }]
            } else {
                vec![Piece::Text(format!("{} messages", messages.len())), Piece::End]
            };
            stream::iter(pieces).boxed()
        };
        let vendor = ScriptedVendor::start(any_port(), script).await.unwrap();
        let (temp, config) =
            (tempfile::tempdir().unwrap(), format!("node.shards = 1\n{}{ACCESS}", vendor.config()));
        let env = ["OWNER", "CALLER", "OTHER"].map(|name| (name.to_owned(), token(name)));
        let (http, grpc) = (free_address().unwrap(), free_address().unwrap());
        let node = NodeProcess::start_with_env(temp.path(), http, grpc, &config, &env).await.unwrap();
        Self { node, asked, _vendor: vendor, _temp: temp }
    }

    /// Posts a body, or gets the path if it is null.
    async fn send(&self, sender: &str, path: &str, body: &Value) -> (StatusCode, Value) {
        let (client, url) = (reqwest::Client::new(), format!("{}{path}", self.node.url()));
        let request = if body.is_null() { client.get(url) } else { client.post(url).json(body) };
        let response = request.bearer_auth(token(sender)).send().await.unwrap();
        let (status, text) = (response.status(), response.text().await.unwrap());
        (status, serde_json::from_str(&text).unwrap_or(Value::String(text)))
    }

    async fn respond(&self, request: &Value) -> Value {
        let (status, response) = self.send("OWNER", "/v1/responses", request).await;
        assert_eq!(status, StatusCode::OK, "{response}");
        response
    }

    /// A field of the last request that the vendor has got.
    fn asked(&self, name: &str) -> Value {
        self.asked.lock().unwrap()[name].clone()
    }
}

fn user(text: &str) -> Value {
    json!({"role": "user", "content": text})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_is_continued_by_its_id_or_by_references_to_its_items() {
    let endpoint = Endpoint::start().await;
    let tools = json!([{"type": "function", "name": "look"}]);
    let request = json!({"model": "default", "instructions": "Old.", "input": "Look.", "tools": tools,
        "metadata": {"team": "blue"}});
    let first = endpoint.respond(&request).await;
    let call = &first["output"][0];
    assert_eq!((&call["type"], &call["name"]), (&json!("function_call"), &json!("look")), "{first}");

    let result = json!({"type": "function_call_output", "call_id": call["call_id"], "output": "blue"});
    let request = json!({"model": "default", "instructions": "New.", "previous_response_id": first["id"],
        "input": [result], "tools": tools});
    let second = endpoint.respond(&request).await;
    let sent = endpoint.asked("messages");
    assert_eq!(second["output"][0]["content"][0]["text"], "4 messages", "{sent}");
    assert_eq!([&sent[0]["content"], &sent[1]["content"], &sent[3]["content"]], ["New.", "Look.", "blue"]);
    assert_eq!(sent[2]["tool_calls"][0]["function"]["name"], "look");

    let reference = json!({"type": "item_reference", "id": second["output"][0]["id"]});
    endpoint.respond(&json!({"model": "default", "input": [user("a"), reference, user("b")]})).await;
    assert_eq!(endpoint.asked("messages")[1], json!({"role": "assistant", "content": "4 messages"}));

    let path = format!("/v1/responses/{}", first["id"].as_str().unwrap());
    let (_, read) = endpoint.send("OWNER", &path, &Value::Null).await;
    for name in ["id", "model", "status", "output", "usage", "metadata"] {
        assert_eq!(read[name], first[name], "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_who_may_read_a_response_continues_it() {
    let endpoint = Endpoint::start().await;
    let (status, first) =
        endpoint.send("CALLER", "/v1/responses", &json!({"model": "default", "input": "Secret."})).await;
    assert_eq!(status, StatusCode::OK, "{first}");
    let continued = json!({"model": "default", "previous_response_id": first["id"], "input": "Again."});
    let referring = json!({"model": "default", "input": [{"id": first["output"][0]["id"]}, user("Again.")]});
    let path = format!("/v1/responses/{}", first["id"].as_str().unwrap());
    for (sender, path, request, code) in [
        ("CALLER", "/v1/responses", &continued, "forbidden"),
        ("CALLER", "/v1/responses", &referring, "forbidden"),
        ("CALLER", path.as_str(), &Value::Null, "forbidden"),
        ("OTHER", "/v1/responses", &continued, "previous_response_not_found"),
        ("OTHER", "/v1/responses", &referring, "not_found"),
        ("OTHER", path.as_str(), &Value::Null, "not_found"),
    ] {
        let (_, refusal) = endpoint.send(sender, path, request).await;
        assert_eq!(refusal["error"]["code"], code, "{sender}: {refusal}");
    }
    assert_eq!(endpoint.asked("messages"), json!([user("Secret.")]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_has_named_events_and_pictures_reach_the_model() {
    let endpoint = Endpoint::start().await;
    let url = "data:image/png;base64,QUJD";
    let content = json!([{"type": "input_image", "image_url": url, "detail": "high"}]);
    let request =
        json!({"model": "default", "stream": true, "input": [{"role": "user", "content": content}]});
    let stream = endpoint.respond(&request).await;
    let lines = |prefix: &'static str| {
        stream.as_str().unwrap().lines().filter_map(move |line| line.strip_prefix(prefix))
    };
    let events: Vec<Value> = lines("data: ").map(|data| serde_json::from_str(data).unwrap()).collect();
    assert!(lines("event: ").eq(events.iter().map(|event| event["type"].as_str().unwrap())), "{stream}");
    let last = events.last().unwrap();
    assert_eq!(last["type"], "response.completed");
    assert_eq!(last["response"]["output"][0]["content"][0]["text"], "1 messages");
    assert_eq!(endpoint.asked("messages")[0]["content"][0]["image_url"]["url"], url);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workflow_gets_the_hints_that_it_declares_and_refuses_only_what_binds() {
    let endpoint = Endpoint::start().await;
    let workflow = json!({"name": "desk", "expose": "openai",
        "inputs": {"prompt": {"type": "string"}, "verbosity": {"type": "string", "default": "medium"}},
        "steps": [{"id": "answer", "value": "input.verbosity + ' ' + input.prompt"}]});
    let (status, applied) = endpoint.send("OWNER", "/v1/workflows", &workflow).await;
    assert!(status.is_success(), "{applied}");
    let request = json!({"model": "desk", "input": "Hi", "tools": [], "include": [], "temperature": 0.7, "store": true,
        "service_tier": "flex", "reasoning": {"effort": "none"}, "text": {"verbosity": "low"},
        "user": "a".repeat(200)});
    assert_eq!(endpoint.respond(&request).await["output"][0]["content"][0]["text"], "low Hi");
    for (name, value) in [("n", json!(2)), ("max_tokens", json!(5)), ("stop", json!(["END"]))] {
        let chat = json!({"model": "desk", "messages": [user("Hi")], name: value});
        let (_, refusal) = endpoint.send("OWNER", "/v1/chat/completions", &chat).await;
        assert_eq!([&refusal["error"]["code"], &refusal["error"]["param"]], ["unsupported_parameter", name]);
    }
}
