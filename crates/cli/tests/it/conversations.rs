//! Named conversations: what their models are sent, and how they are read and deleted.

use axum::response::IntoResponse as _;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use chaos::{api::Api, crash::node_config};
use futures_util::future::join_all;
use ids::{Digest, SessionId};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use testkit::{Cluster, wait_until};

use crate::{
    command_line::{run, text},
    fixture::{Fixture, TIMEOUT, any_port},
};

/// The most messages of users that [`repeating_model`] takes, if the last one asks for that.
const SMALL_CONTEXT: usize = 3;

/// A workflow whose conversation has these fields beside its name.
fn chat(mut conversation: Value) -> Value {
    conversation["name"] = "{{ input.user }}".into();
    let inputs = json!({"user": {"type": "string"}, "text": {"type": "string"},
        "files": {"type": "list", "default": []}});
    let agent =
        json!({"role": "r", "prompt": "{{ input.text }}", "files": "input.files", "conversation": true});
    json!({"name": "chat", "inputs": inputs, "conversation": conversation, "steps": [{"id": "a", "agent": agent}]})
}

/// A model that answers with all that the user has said.
async fn repeating_model(request: String) -> axum::response::Response {
    let request: Value = request.parse().unwrap();
    let of_user = request["messages"].as_array().unwrap().iter().filter(|message| message["role"] == "user");
    let said = of_user.map(|message| {
        message["content"].as_str().or_else(|| message["content"][0]["text"].as_str()).unwrap()
    });
    let said: Vec<&str> = said.collect();
    if said.last() == Some(&"small") && said.len() > SMALL_CONTEXT {
        let error = r#"{"error":{"type":"invalid_request_error","code":"context_length_exceeded"}}"#;
        return (StatusCode::BAD_REQUEST, error).into_response();
    }
    json!({"choices": [{"message": {"content": said.join(" ")}, "finish_reason": "stop"}]})
        .to_string()
        .into_response()
}

async fn with_repeating_model(directory: &std::path::Path, nodes: usize) -> (Cluster, Api) {
    with_model(directory, nodes, axum::Router::new().fallback(repeating_model)).await
}

async fn with_model(directory: &std::path::Path, nodes: usize, model: axum::Router) -> (Cluster, Api) {
    let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
    let config = node_config(&[format!("http://{}/v1", listener.local_addr().unwrap())], 30_000);
    tokio::spawn(axum::serve(listener, model).into_future());
    let cluster = Cluster::start(directory, nodes, &config).await.unwrap();
    let api = Api::new(&cluster.url(0)).unwrap();
    (cluster, api)
}

async fn until_ended(api: &Api, id: &str) -> Value {
    let path = format!("/v1/sessions/{id}");
    let ended = async || api.get(&path).await.ok().filter(|session| !session["ended_at"].is_null());
    wait_until("the session to end", TIMEOUT, ended).await.unwrap()
}

/// Sends a message, and returns its session once that has ended.
async fn say(api: &Api, workflow: &Value, user: &str, text: &str) -> Value {
    let body = json!({"workflow": workflow, "input": {"user": user, "text": text}});
    let started = api.post("/v1/sessions", &body).await.unwrap();
    until_ended(api, started["id"].as_str().unwrap()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conversation_that_outgrows_the_context_loses_its_older_half_or_fails() {
    let temp = tempfile::tempdir().unwrap();
    let (_cluster, api) = with_repeating_model(temp.path(), 1).await;
    // An exchange has 9 to 11 tokens.
    let workflow = chat(json!({"context_tokens": 44}));
    let mut last = Value::Null;
    for (text, expected) in [
        ("a", "a"),
        ("b", "a b"),
        ("c", "a b c"),
        ("d", "a b c d"),
        ("e", "a b c d e"),
        ("f", "d e f"),
        ("g", "d e f g"),
    ] {
        last = say(&api, &workflow, "ann", text).await;
        assert_eq!(last["output"], expected, "{last}");
    }
    let calls = async |session: &Value| {
        let page = api.get(&format!("/v1/sessions/{}/calls", session["id"].as_str().unwrap())).await.unwrap();
        page["calls"][0].clone()
    };
    let call = calls(&last).await;
    assert_eq!(call["conversation"], json!({"name": "ann", "from": 4, "exchanges": 3}));
    assert_eq!((&call["request"]["prompt"], &call["request"]["messages"]), (&json!("g"), &Value::Null));
    assert_eq!(
        call["models"][0]["adjustments"],
        json!(["the first 3 of the conversation's 6 exchanges are left out"])
    );

    for strict in [json!({"on_overflow": "fail", "context_tokens": 20}), json!({"on_overflow": "fail"})] {
        let failed = say(&api, &chat(strict), "ann", "small").await;
        assert_eq!(failed["error"]["code"], "context_exceeded", "{failed}");
    }
    let workflow = chat(json!({}));
    let halved = say(&api, &workflow, "ann", "small").await;
    assert_eq!(halved["output"], "f g small", "{halved}");
    assert_eq!(calls(&halved).await["models"][0]["error"]["code"], "context_exceeded");
    let summarized = say(&api, &workflow, "ann", "h").await["output"].to_string();
    assert!(summarized.starts_with("\"[Summary") && summarized.ends_with("f g small h\""), "{summarized}");
    let conversation = api.get("/v1/conversations/ann").await.unwrap();
    assert_eq!((&conversation["exchanges"], &conversation["context_from"]), (&json!(9), &json!(6)));

    let full = say(&api, &chat(json!({"size": "256KiB"})), "ann", &"x".repeat(256 << 10)).await;
    assert_eq!(full["error"]["code"], "conversation_full");
    assert_eq!(say(&api, &workflow, "ann", " ").await["error"]["code"], "invalid_messages");
    assert_eq!(say(&api, &workflow, "bob", "z").await["output"], "z");
}

/// Calls the tool that the user names last, and answers with its result. Otherwise, answers with all that it was sent.
async fn desk_model(request: String) -> String {
    let request: Value = request.parse().unwrap();
    let last = request["messages"].as_array().unwrap().last().unwrap();
    let text = last["content"].as_str().unwrap();
    let call = |name: &str, arguments: &str| {
        let function = json!({"name": name, "arguments": arguments});
        json!({"tool_calls": [{"id": "c", "type": "function", "function": function}]})
    };
    let message = match text.rsplit('\n').next().unwrap() {
        _ if last["role"] == "tool" => json!({"content": text}),
        _ if text.starts_with("Summarize") => json!({"content": "Ann has asked for a refund."}),
        "refund" => call("refund", "{}"),
        "cancel" => call("withdraw_approval", r#"{"number":1}"#),
        "look" => json!({"content": request["messages"].to_string()}),
        _ => json!({"content": "Noted."}),
    };
    let reason = if message["content"].is_null() { "tool_calls" } else { "stop" };
    json!({"choices": [{"message": message, "finish_reason": reason}]}).to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_message_withdraws_an_approval_and_the_history_keeps_tools_and_a_summary() {
    let temp = tempfile::tempdir().unwrap();
    let (_cluster, api) = with_model(temp.path(), 1, axum::Router::new().fallback(desk_model)).await;
    let (user, mut workflow) = ("ann+shop@example.com", chat(json!({"context_tokens": 1_000})));
    let steps = json!([{"id": "amount", "value": "20"}, {"id": "check", "wait": {"approval": "amount"}}]);
    workflow["steps"][0]["agent"]["tools"] =
        json!([{"name": "refund", "description": "Pays.", "steps": steps}]);
    let body = json!({"workflow": workflow, "input": {"user": user, "text": "refund"}});
    let refund = api.post("/v1/sessions", &body).await.unwrap();
    let history = async || api.get(&format!("/v1/conversations/{user}/exchanges")).await.unwrap();
    let waiting = history().await["unfinished"][0].take();
    assert_eq!((&waiting["session"], &waiting["input"]["text"]), (&refund["id"], &json!("refund")));

    assert_eq!(say(&api, &workflow, user, "cancel").await["output"], "The request is withdrawn.");
    let refund = until_ended(&api, refund["id"].as_str().unwrap()).await;
    assert!(refund["output"].as_str().is_some_and(|text| text.contains("has withdrawn")), "{refund}");
    let page = history().await;
    assert_eq!((&page["exchanges"][1]["sent_at"], &page["unfinished"]), (&waiting["sent_at"], &Value::Null));
    let seen = say(&api, &workflow, user, "look").await["output"].to_string();
    let places = ["called withdraw_approval", "was sent before the last 1", "called refund"]
        .map(|text| seen.find(text));
    assert!(places[0].is_some() && places.is_sorted(), "{seen}");

    for text in ["long ".repeat(700).as_str(), "more"] {
        say(&api, &workflow, user, text).await;
    }
    let conversation = api.get(&format!("/v1/conversations/{user}")).await.unwrap();
    assert_eq!(conversation["summary"], "Ann has asked for a refund.");
    let seen = say(&api, &workflow, user, "look").await["output"].to_string();
    assert!(seen.contains("Ann has asked for a refund.") && !seen.contains("called refund"), "{seen}");
}

/// Starts the session of a message, unless the same number has done so. Returns its id.
async fn start_numbered(api: &Api, number: usize) -> String {
    let (key, input) = (format!("k{number}"), json!({"user": "ann", "text": format!("m{number}")}));
    wait_until("the start", TIMEOUT, async || api.start("chat", &key, &input).await.ok()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_messages_are_each_added_once_although_the_leader_is_killed() {
    let temp = tempfile::tempdir().unwrap();
    let (mut cluster, api) = with_repeating_model(temp.path(), 3).await;
    let mut workflow = chat(json!({}));
    workflow["steps"].as_array_mut().unwrap().push(json!({"id": "nap", "wait": {"for": "100ms"}}));
    api.post("/v1/workflows", &workflow).await.unwrap();
    let mut ids = join_all((0..20).map(|number| start_numbered(&api, number))).await;
    assert_eq!(start_numbered(&api, 0).await, ids[0]);
    wait_until("an exchange", TIMEOUT, async || api.get("/v1/conversations/ann").await.ok()).await.unwrap();

    let shard = ids[0].parse::<SessionId>().unwrap().shard();
    let leader = cluster.until_leader(shard.0).await.unwrap();
    cluster.kill(leader).unwrap();
    let survivor = Api::new(&cluster.url((leader + 1) % 3)).unwrap();
    for id in &ids {
        assert_eq!(until_ended(&survivor, id).await["status"], "completed", "{}", cluster.log_tails());
    }
    let page = survivor.get("/v1/conversations/ann/exchanges").await.unwrap();
    let (mut said, mut authors) = (Vec::new(), Vec::new());
    for exchange in page["exchanges"].as_array().unwrap() {
        said.push(exchange["prompt"].as_str().unwrap());
        assert_eq!(exchange["answer"], said.join(" "), "each model was sent all that came before");
        authors.push(exchange["session"].as_str().unwrap());
    }
    authors.sort_unstable();
    ids.sort_unstable();
    assert_eq!(authors, ids);
}

/// The number of chunks in all shards.
async fn chunks(node: &Fixture) -> f64 {
    let (_, metrics) = node.get("/metrics").await;
    let lines = metrics.as_str().unwrap().lines().filter(|line| line.starts_with("orchestra_shard_chunks{"));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_document_outlives_its_session_and_goes_with_its_conversation() {
    let node = Fixture::start("").await;
    let delete = async |path: String| {
        let (status, body) = node.send(node.request(Method::DELETE, &path)).await;
        assert!(status.is_success(), "{body}");
    };
    let pdf: Vec<u8> = (0..20_000_u32).flat_map(|number| Sha256::digest(number.to_be_bytes())).collect();
    let files = json!([{"media_type": "application/pdf", "base64": STANDARD.encode(&pdf)}]);
    let received =
        format!("[application/pdf, {} bytes, sha256 {}]", pdf.len(), Digest(Sha256::digest(&pdf).into()));
    for input in
        [json!({"user": "ann", "text": "Read.", "files": files}), json!({"user": "ann", "text": "Again."})]
    {
        let id = node.start_inline(&chat(json!({})), &input).await;
        let session = node.until(&id, &["completed", "failed"]).await;
        assert!(
            session["output"].as_str().is_some_and(|answer| answer.contains(&received)),
            "{}",
            session["error"]
        );
        delete(format!("/v1/sessions/{id}")).await;
    }

    let (_, page) = node.get("/v1/conversations/ann/exchanges?limit=1&full=true").await;
    assert!(page["exchanges"][0]["files"] == files && page["next"] == 2);
    let (_, page) = node.get("/v1/conversations/ann/exchanges?from=2").await;
    assert_eq!((&page["exchanges"][0]["prompt"], &page["next"]), (&json!("Again."), &Value::Null));
    let shown = text(&run(&node, &["conversations", "show", "ann"]));
    assert!(shown.contains("prompt: Read.") && shown.contains("exchange 2") && shown.len() < 50_000);
    assert!(text(&run(&node, &["conversations", "list"])).contains("ann"));

    assert!(chunks(&node).await > 0.5);
    assert!(text(&run(&node, &["conversations", "delete", "ann"])).contains("deleted ann"));
    assert_eq!(node.get("/v1/conversations/ann").await.0, StatusCode::NOT_FOUND);
    wait_until("the chunks to go", TIMEOUT, async || (chunks(&node).await < 0.5).then_some(()))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_tenants_own_starts_belong_to_a_conversation() {
    let (mut node, [own, other]) = Fixture::with_tenants().await;
    node.set_token(Some(&own));
    let workflow = chat(json!({}));
    let mut id = String::new();
    for user in ["bob", "ann"] {
        id = node.start_inline(&workflow, &json!({"user": user, "text": "Hi."})).await;
        node.until(&id, &["completed"]).await;
    }
    let (_, forked) = node.post(&format!("/v1/sessions/{id}/fork"), &json!({"at": 0})).await;
    let fork = node
        .until(forked["id"].as_str().unwrap_or_else(|| panic!("{forked}")), &["completed", "failed"])
        .await;
    assert_eq!(fork["error"]["code"], "no_conversation");
    for (user, lock_key, expected) in [
        ("a/b", None, "conversation.name: expected"),
        ("", None, "conversation.name: expected 1 to 100"),
        ("ann", Some("k"), "lock_key"),
    ] {
        let body =
            json!({"workflow": workflow, "input": {"user": user, "text": "Hi."}, "lock_key": lock_key});
        let (status, refusal) = node.post("/v1/sessions", &body).await;
        assert!(
            status.is_client_error() && refusal["detail"].as_str().unwrap().contains(expected),
            "{refusal}"
        );
    }

    node.set_token(Some(&other));
    assert_eq!(node.get("/v1/conversations").await.1["conversations"], json!([]));
    assert_eq!(node.get("/v1/conversations/ann/exchanges").await.0, StatusCode::NOT_FOUND);
    node.send(node.request(Method::DELETE, "/v1/conversations/ann")).await;

    node.set_token(Some(&own));
    let (_, page) = node.get("/v1/conversations?limit=1").await;
    assert_eq!((&page["conversations"][0]["exchanges"], &page["next_cursor"]), (&json!(1), &json!("ann")));
    let (_, page) = node.get("/v1/conversations?cursor=ann").await;
    assert_eq!((&page["conversations"][0]["name"], &page["next_cursor"]), (&json!("bob"), &Value::Null));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trial_of_a_turn_has_the_history_of_its_time_and_adds_nothing() {
    let temp = tempfile::tempdir().unwrap();
    let (_cluster, api) = with_repeating_model(temp.path(), 1).await;
    let workflow = chat(json!({}));
    say(&api, &workflow, "ann", "a").await;
    let original = say(&api, &workflow, "ann", "b").await;
    say(&api, &workflow, "ann", "c").await;
    let mut changed = workflow.clone();
    changed["steps"][0]["agent"]["prompt"] = "{{ input.text }}!".into();
    let path = format!("/v1/sessions/{}/trials", original["id"].as_str().unwrap());
    let started = api.post(&path, &json!({"workflow_source": changed.to_string()})).await.unwrap();
    assert_eq!(until_ended(&api, started["id"].as_str().unwrap()).await["output"], "a b!");
    assert_eq!(say(&api, &workflow, "ann", "d").await["output"], "a b c d");
}
