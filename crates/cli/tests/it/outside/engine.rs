//! What a model is sent when MCP servers are slow, sloppy or changing, and when its vendor refuses old messages.

use std::sync::{Arc, Mutex};

use axum::{
    response::{IntoResponse as _, Response},
    routing::post,
};
use chaos::{api::Api, crash::node_config};
use reqwest::StatusCode;
use serde_json::{Value, json};
use testkit::{Cluster, wait_until};

use crate::{
    fixture::{TIMEOUT, any_port},
    http_steps::LOOPBACK,
};

/// What the MCP server and the vendor do, and what the vendor was sent.
#[derive(Default)]
struct Script {
    /// The server's tools. Without any, its list hangs.
    tools: Value,
    result: Value,
    /// The vendor refuses a request that has one of these texts.
    refused: Vec<&'static str>,
    /// The number of the request that the vendor never answers.
    hangs_at: usize,
    requests: Vec<Value>,
}

struct Desk {
    cluster: Cluster,
    script: Arc<Mutex<Script>>,
    _temp: tempfile::TempDir,
}

fn respond(status: StatusCode, body: &Value) -> Response {
    (status, [("content-type", "application/json")], body.to_string()).into_response()
}

/// `None` if it hangs.
fn mcp(script: &Script, request: &Value) -> Option<Response> {
    let mut body = match request["method"].as_str().unwrap() {
        _ if request["id"].is_null() => return Some(StatusCode::ACCEPTED.into_response()),
        "initialize" => json!({"result": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}},
            "serverInfo": {"name": "desk", "version": "1"}}}),
        "tools/list" => json!({"result": {"tools": script.tools.as_array()?}}),
        "tools/call" => json!({"result": script.result}),
        _ => json!({"error": {"code": -32601, "message": "unknown method"}}),
    };
    (body["jsonrpc"], body["id"]) = (json!("2.0"), request["id"].clone());
    Some(respond(StatusCode::OK, &body))
}

/// Calls the tool `look` once if the request has tools, and then answers. `None` if it hangs.
fn vendor(script: &mut Script, request: &Value) -> Option<Response> {
    script.requests.push(request.clone());
    let text = request.to_string();
    if script.refused.iter().any(|part| text.contains(part)) {
        let error = json!({"error": {"type": "invalid_request_error", "message": "No."}});
        return Some(respond(StatusCode::BAD_REQUEST, &error));
    }
    let is_open = request["messages"].as_array().unwrap().last().unwrap()["content"] == "Look.";
    let call =
        json!({"id": "c", "type": "function", "function": {"name": "look", "arguments": r#"{"at":"x"}"#}});
    let choice = if is_open && request["tools"].is_array() {
        json!({"message": {"tool_calls": [call]}, "finish_reason": "tool_calls"})
    } else {
        json!({"message": {"content": "Done."}, "finish_reason": "stop"})
    };
    (script.requests.len() != script.hangs_at).then(|| respond(StatusCode::OK, &json!({"choices": [choice]})))
}

async fn or_never(response: Option<Response>) -> Response {
    match response {
        Some(response) => response,
        None => std::future::pending().await,
    }
}

impl Desk {
    async fn start(script: Script) -> Self {
        let (script, temp) = (Arc::new(Mutex::new(script)), tempfile::tempdir().unwrap());
        let (of_server, of_vendor) = (Arc::clone(&script), Arc::clone(&script));
        let server = move |body: String| or_never(mcp(&of_server.lock().unwrap(), &body.parse().unwrap()));
        let model =
            move |body: String| or_never(vendor(&mut of_vendor.lock().unwrap(), &body.parse().unwrap()));
        let routes = axum::Router::new().route("/mcp", post(server)).fallback(model);
        let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, routes).into_future());
        let config = format!(
            "{}{LOOPBACK}[tools.allow]\nmcp = ['desk']\n[tools.mcp.desk]\nurl = '{url}/mcp'\n",
            node_config(&[format!("{url}/v1")], 60_000)
        );
        Self { cluster: Cluster::start(temp.path(), 1, &config).await.unwrap(), script, _temp: temp }
    }

    fn api(&self) -> Api {
        Api::new(&self.cluster.url(0)).unwrap()
    }

    fn requests(&self) -> Vec<Value> {
        self.script.lock().unwrap().requests.clone()
    }

    async fn begin(&self, workflow: Value, input: Value) -> String {
        let started = self.api().post("/v1/sessions", &json!({"workflow": workflow, "input": input})).await;
        started.unwrap()["id"].as_str().unwrap().to_owned()
    }

    /// Starts an agent with the tool `look`, in a step that has these fields too.
    async fn look(&self, mut step: Value) -> String {
        let tools = json!([{"mcp": {"server": "desk", "tools": ["look"]}}]);
        (step["id"], step["agent"]) = (json!("a"), json!({"role": "r", "prompt": "Look.", "tools": tools}));
        self.begin(json!({"name": "w", "steps": [step]}), json!({})).await
    }

    async fn until_ended(&self, id: &str) -> Value {
        let (api, path) = (self.api(), format!("/v1/sessions/{id}"));
        let ended = async || api.get(&path).await.ok().filter(|session| !session["ended_at"].is_null());
        wait_until("the session to end", TIMEOUT, ended).await.unwrap()
    }

    /// Sends a message in a conversation. Returns its session, and the requests that it has caused.
    async fn say(&self, text: &str, files: Value) -> (Value, Vec<Value>) {
        let agent =
            json!({"role": "r", "prompt": "{{ input.text }}", "files": "input.files", "conversation": true});
        let workflow =
            json!({"name": "chat", "conversation": {"name": "ann"}, "steps": [{"id": "a", "agent": agent}]});
        let before = self.requests().len();
        let id = self.begin(workflow, json!({"text": text, "files": files})).await;
        (self.until_ended(&id).await, self.requests().split_off(before))
    }
}

fn tool(name: &str, at: Value) -> Value {
    json!([{"name": name, "description": "Looks.", "inputSchema": {"type": "object", "properties": {"at": at}}}])
}

fn text(text: &str) -> Value {
    json!({"type": "text", "text": text})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_sends_the_same_pictures_although_their_tool_is_gone() {
    let picture = "QUJD".repeat(100_000);
    let image = json!({"type": "image", "mimeType": "image/png", "data": picture});
    let result =
        json!({"content": [text("Before."), image, text("After.")], "structuredContent": {"hits": 1}});
    let mut desk =
        Desk::start(Script { tools: tool("look", json!({})), result, hangs_at: 2, ..Script::default() })
            .await;
    let id = desk.look(json!({})).await;
    wait_until("the second turn", TIMEOUT, async || (desk.requests().len() == 2).then_some(()))
        .await
        .unwrap();
    desk.cluster.kill(0).unwrap();
    desk.script.lock().unwrap().tools = tool("other", json!({}));
    desk.cluster.restart(0).await.unwrap();

    let session = desk.until_ended(&id).await;
    assert_eq!(session["output"], "Done.", "{session}");
    let requests = desk.requests();
    assert!(requests[1]["messages"] == requests[2]["messages"], "the messages differ");
    assert!(requests[2]["tools"].to_string().contains("no longer available"), "{}", requests[2]["tools"]);
    let sent =
        requests[2]["messages"].to_string().replace(&format!("data:image/png;base64,{picture}"), "URL");
    assert!(sent.len() < 2_000, "{} bytes beside the picture", sent.len());
    assert!(["hits", "Before.", "\"URL\"", "After."].iter().all(|part| sent.contains(part)), "{sent}");

    let unknown = desk.until_ended(&desk.look(json!({})).await).await;
    assert_eq!((&unknown["error"]["code"], desk.requests().len()), (&json!("tool_unknown"), 3), "{unknown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tool_with_slips_in_its_schema_is_called() {
    // The pattern cannot be mended, so the schema does not compile.
    let tools = tool("look", json!({"type": "str", "pattern": "(", "$ref": "#/$defs/absent"}));
    let desk =
        Desk::start(Script { tools, result: json!({"content": [text("Seen.")]}), ..Script::default() }).await;
    let session = desk.until_ended(&desk.look(json!({})).await).await;
    assert_eq!(session["output"], "Done.", "{session}");
    let request = &desk.requests()[1];
    let sent = &request["tools"][0]["function"]["parameters"]["properties"]["at"];
    assert_eq!(sent, &json!({"type": "string", "pattern": "("}));
    assert!(request["messages"].to_string().contains("Seen."), "{request}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_model_sees_a_long_result_that_misses_its_schema_and_is_told_so() {
    let mut tools = tool("look", json!({}));
    tools[0]["outputSchema"] = json!({"type": "object", "required": ["hits"]});
    let result = json!({"content": [], "structuredContent": {"page": "Seen. ".repeat(20_000)}});
    let desk = Desk::start(Script { tools, result, ..Script::default() }).await;
    let session = desk.until_ended(&desk.look(json!({})).await).await;
    assert_eq!(session["output"], "Done.", "{session}");
    let sent = desk.requests()[1]["messages"].to_string();
    for part in ["does not match its output schema", "hits", "Seen. Seen.", "truncated"] {
        assert!(sent.contains(part), "the model is not sent {part:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_timeout_of_an_agent_covers_the_list_of_its_tools() {
    let desk = Desk::start(Script::default()).await;
    let id = desk.look(json!({"timeout": "1s", "retry": {"max_attempts": 1}})).await;
    let error = desk.until_ended(&id).await["error"].clone();
    let (_, waited) = error["message"].as_str().unwrap().split_once("timed out after ").unwrap();
    let ms: u64 = waited.split(' ').next().unwrap().parse().unwrap();
    assert!(error["code"] == "timeout" && ms <= 1_000, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conversation_goes_on_without_what_its_vendor_refuses() {
    let desk = Desk::start(Script::default()).await;
    let picture = |base64: &str| json!({"media_type": "image/png", "base64": base64});
    let pictures = json!([picture("R29vZCBvbmUu"), picture("QmFkIG9uZS4u")]);
    for (text, files) in
        [("My cat is Miso.", pictures), ("A rude word.", json!([])), ("I am Ann.", json!([]))]
    {
        assert_eq!(desk.say(text, files).await.0["output"], "Done.");
    }
    desk.script.lock().unwrap().refused = vec!["QmFkIG9uZS4u", "rude"];

    let (session, requests) = desk.say("Who am I?", json!([])).await;
    assert!(session["output"] == "Done." && requests.len() <= 10, "{} calls: {session}", requests.len());
    let events = json!(desk.api().events(session["id"].as_str().unwrap()).await.unwrap()).to_string();
    assert!(events.contains("left out after a refusal: exchange 2, file 2 of exchange 1\""), "{events}");

    for text in ["And my cat?", "Thanks."] {
        let (session, requests) = desk.say(text, json!([])).await;
        assert_eq!((&session["output"], requests.len()), (&json!("Done."), 1), "{session}");
        let sent = requests[0].to_string();
        assert!(
            ["Miso", "R29vZCBvbmUu", "I am Ann", "Who am I"].iter().all(|part| sent.contains(part)),
            "{sent}"
        );
    }
    for (text, files) in [("So rude.", json!([])), ("Again.", picture("QmFkIG9uZS4u"))] {
        let (session, requests) = desk.say(text, files).await;
        assert!(
            session["error"]["code"] == "refused" && requests.len() <= 3,
            "{} calls: {session}",
            requests.len()
        );
    }
    assert_eq!(desk.say("Bye.", json!([])).await.1.len(), 1);
}
