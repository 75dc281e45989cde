//! `http` steps and tools, and allow-lists. Every URL here is that of a server that the test has started on loopback.

use std::sync::{Arc, Mutex};

use axum::{
    http::{HeaderMap, Method, StatusCode, Uri},
    response::{IntoResponse as _, Response},
};
use providers::simulated::{Options, Rule};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    fixture::{Fixture, any_port},
    workers::events,
};

const SECRET: &str = "canary-of-the-weather";
pub(crate) const LOOPBACK: &str = "[tools.private]\n'127.0.0.1' = ['127.0.0.1']\n";

/// A server that records its requests.
struct Site {
    url: String,
    seen: Arc<Mutex<Vec<Value>>>,
}

impl Site {
    async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
        let site = Self { url: format!("http://{}", listener.local_addr().unwrap()), seen: Arc::default() };
        let seen = Arc::clone(&site.seen);
        let handler = move |method: Method, uri: Uri, headers: HeaderMap, body: String| {
            let header = |name: &str| headers.get(name).map(|value| value.to_str().unwrap());
            let request = json!({"line": format!("{method} {uri}"), "body": body, "auth": header("authorization"),
                "own": header("x-own"), "key": header("idempotency-key")});
            let mut seen = seen.lock().unwrap();
            let is_repeated = seen.contains(&request);
            seen.push(request.clone());
            std::future::ready(respond(&uri, &request, is_repeated))
        };
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
        site
    }

    fn seen(&self) -> Vec<Value> {
        self.seen.lock().unwrap().clone()
    }
}

fn respond(uri: &Uri, request: &Value, is_repeated: bool) -> Response {
    match uri.path() {
        "/busy" if !is_repeated => (StatusCode::TOO_MANY_REQUESTS, [("retry-after", "1")]).into_response(),
        "/missing" => (StatusCode::NOT_FOUND, request.to_string()).into_response(),
        "/moved" => (StatusCode::FOUND, [("location", uri.query().unwrap())]).into_response(),
        "/picture" => ([("content-type", "image/png")], vec![0xff_u8, 0, 1]).into_response(),
        _ => ([("content-type", "application/json"), ("etag", "v7")], request.to_string()).into_response(),
    }
}

/// A node whose tenant may call these hosts, and send the secret `weather` to all of them.
async fn node_for(hosts: &[&str]) -> Fixture {
    let config = format!(
        "{LOOPBACK}[tools.allow]\nhosts = {hosts:?}\n\
         [tools.secrets.weather]\nvalue_env = 'WEATHER_KEY'\nhosts = {hosts:?}\ntenants = ['default']\n"
    );
    Fixture::with_env(&config, &[("WEATHER_KEY".to_owned(), SECRET.to_owned())]).await
}

/// Runs a workflow of one step to its end.
pub(crate) async fn run(node: &Fixture, mut step: Value, input: Value) -> Value {
    step["id"] = json!("call");
    let workflow = json!({"name": "w", "retry": {"delay": "1ms"}, "steps": [step]});
    let id = node.start_inline(&workflow, &input).await;
    node.until(&id, &["completed", "failed"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_null_becomes_no_request_and_no_name() {
    let site = Site::start().await;
    let (node, url) = (node_for(&[site.url.as_str()]).await, &site.url);
    let (id, lower) = ("{{ input.id }}", "{{ input.id | lower }}");
    // Of a large input, a step reads only what it names.
    for padding in [String::new(), "x".repeat(10_000)] {
        let input = json!({"id": null, "dry": true, "padding": padding});
        for (step, code, field) in [
            (json!({"http": {"get": format!("{url}/a/{id}")}}), "invalid_request", "URL:"),
            (json!({"http": {"get": url, "query": {"q": lower}}}), "invalid_request", "query.q:"),
            (json!({"http": {"get": url, "headers": {"x-own": id}}}), "invalid_request", "headers.x-own:"),
            (json!({"memory": {"namespace": id, "read": "k"}}), "invalid_memory", "namespace:"),
            (json!({"memory": {"namespace": "n", "write": "t", "key": id}}), "invalid_memory", "key:"),
            (json!({"memory": {"namespace": "n", "search": "t", "prefix": id}}), "invalid_memory", "prefix:"),
            (json!({"memory": {"namespace": "n", "delete": lower}}), "invalid_memory", "delete:"),
        ] {
            let error = &run(&node, step, input.clone()).await["error"];
            let message = error["message"].as_str().unwrap_or_default();
            assert!(
                error["code"] == code && message.contains(field) && message.contains("`input.id`"),
                "{error}"
            );
        }
        let dry = "{{ input.dry }}";
        let http = json!({"post": format!("{url}/{dry}"), "query": {"q": dry}, "headers": {"x-own": dry}, "text": dry});
        let sent = &run(&node, json!({"http": http}), input).await["output"]["body"];
        assert_eq!([&sent["line"], &sent["own"], &sent["body"]], ["POST /true?q=true", "true", "True"]);
    }
    assert_eq!(site.seen().len(), 2);

    let texts = json!({"id": "texts", "template": {"name": "c-{{ input.id }}", "note": "{{ input.note }}"}});
    let copy = json!({"id": "copy", "value": "steps.texts.output"});
    let read = json!({"id": "read", "memory": {"namespace": "{{ steps.copy.output.name }}", "read": "k"}});
    let workflow = json!({"name": "w", "steps": [texts, copy, read]});
    for (customer, code) in [(Value::Null, json!("invalid_memory")), (json!(7), Value::Null)] {
        let id = node.start_inline(&workflow, &json!({"id": customer, "note": null})).await;
        assert_eq!(node.until(&id, &["completed", "failed"]).await["error"]["code"], code);
    }

    let agent = json!({"role": "r", "prompt": "Hi.", "conversation": true});
    for (table, field, step) in [
        ("lock", "key", json!({"id": "a", "value": "1"})),
        ("fairness", "key", json!({"id": "a", "value": "1"})),
        ("conversation", "name", json!({"id": "a", "agent": agent})),
    ] {
        let workflow = json!({"name": "w", table: {field: "{{ 'u-' ~ input.id }}"}, "steps": [step]});
        let (_, refusal) =
            node.post("/v1/sessions", &json!({"workflow": workflow, "input": {"id": null}})).await;
        let text = refusal.to_string();
        assert!(text.contains("invalid_start") && text.contains(&format!("{table}.{field}:")), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_http_step_sends_its_values_and_never_shows_its_secret() {
    let site = Site::start().await;
    let (node, url) = (node_for(&[site.url.as_str()]).await, &site.url);
    let http = json!({"post": url.clone() + "/cities/{{ input.city }}", "query": {"q": "{{ input.city }}"},
        "json": "{'days': 1 + 2}", "secret": "weather", "response_headers": ["ETag"]});
    let done = run(&node, json!({"http": http}), json!({"city": "a/b?c"})).await;
    let (request, output) = (&site.seen()[0], &done["output"]);
    assert_eq!(request["line"], "POST /cities/a%2Fb%3Fc?q=a%2Fb%3Fc");
    assert_eq!(
        (&request["body"], &request["auth"]),
        (&json!(r#"{"days":3}"#), &json!(format!("Bearer {SECRET}")))
    );
    assert_eq!((&output["status"], &output["headers"]), (&json!(200), &json!({"etag": "v7"})), "{done}");
    assert_eq!(
        (&output["body"]["auth"], &done["steps"][0]["kind"]),
        (&json!("Bearer [redacted]"), &json!("http"))
    );

    let failed =
        run(&node, json!({"http": {"get": format!("{url}/missing"), "secret": "weather"}}), json!({})).await;
    assert_eq!((&failed["error"]["code"], site.seen().len()), (&json!("http_status"), 2), "{failed}");
    let history = json!(events(&node, failed["id"].as_str().unwrap()).await).to_string();
    assert!(history.contains("Bearer [redacted]") && !history.contains(SECRET), "{history}");
    let accepted =
        run(&node, json!({"http": {"get": format!("{url}/missing"), "accept": [404]}}), json!({})).await;
    assert_eq!(accepted["output"]["status"], 404, "{accepted}");
    let picture = run(&node, json!({"http": {"get": format!("{url}/picture")}}), json!({})).await;
    assert_eq!(picture["output"]["body"], json!({"media_type": "image/png", "base64": "/wAB"}), "{picture}");

    // The server recognizes the second attempt by its idempotency key.
    let began = Instant::now();
    let retried = run(&node, json!({"http": {"put": format!("{url}/busy")}}), json!({})).await;
    assert!(retried["output"]["body"]["key"].is_string() && began.elapsed().as_millis() > 900, "{retried}");
    let metrics = node.request(Method::GET, "/metrics").send().await.unwrap().text().await.unwrap();
    assert!(metrics.contains(r#"orchestra_tool_calls_total{kind="http",outcome="ok"} 4"#), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn redirects_are_checked_and_take_no_credentials_to_another_host() {
    let (first, second, unlisted) = (Site::start().await, Site::start().await, Site::start().await);
    let node = node_for(&[first.url.as_str(), second.url.as_str()]).await;
    let moved = |to: &str| {
        let url = format!("{}/moved?{to}/here", first.url);
        json!({"http": {"get": url, "secret": "weather", "headers": {"x-own": "1"}}})
    };
    let same = &run(&node, moved(""), json!({})).await["output"]["body"];
    assert_eq!((&same["auth"], &same["own"]), (&json!("Bearer [redacted]"), &json!("1")), "{same}");
    let other = &run(&node, moved(&second.url), json!({})).await["output"]["body"];
    assert_eq!(
        [&other["line"], &other["auth"], &other["own"]],
        [&json!("GET /here"), &Value::Null, &Value::Null]
    );
    let refused = run(&node, moved(&unlisted.url), json!({})).await;
    assert_eq!(
        (&refused["error"]["code"], unlisted.seen().len()),
        (&json!("policy_violation"), 0),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_allowed_host_with_a_private_address_is_refused() {
    let site = Site::start().await;
    let node = Fixture::start(&format!("[tools.allow]\nhosts = [{:?}]\n", site.url)).await;
    let refused = run(&node, json!({"http": {"get": site.url}}), json!({})).await;
    assert_eq!((&refused["error"]["code"], site.seen().len()), (&json!("address_refused"), 0), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_uses_only_what_its_allow_list_names() {
    let site = Site::start().await;
    let node = Fixture::start("").await;
    let apply = async |node: &Fixture, source: &str| {
        node.send(
            node.request(Method::POST, "/v1/workflows")
                .header("content-type", "application/yaml")
                .body(source.to_owned()),
        )
        .await
    };
    let source = "name: w\nsteps:\n- {id: a, task: {queue: bank}}\n- {id: b, task: {queue: mail-eu}}\n";
    assert!(apply(&node, source).await.0.is_success());
    let path = node.directory().join("config.toml");
    let config = std::fs::read_to_string(&path).unwrap();
    std::fs::write(path, config + "\n[tools.tenants.default]\nqueues = ['mail-*']\n").unwrap();
    let node = node.killed_and_restarted().await;

    let id = node.start_inline(&json!("w"), &json!({})).await;
    let failed = node.until(&id, &["completed", "failed"]).await;
    assert_eq!(failed["error"]["code"], "policy_violation", "{failed}");
    let (status, refused) =
        apply(&node, &format!("{source}- {{id: c, http: {{get: '{}'}}}}", site.url)).await;
    let text = refused.to_string();
    assert!(status.is_client_error() && !text.contains("mail-eu"), "{text}");
    assert!(text.contains(":3:25: tenant default may not use the queue `bank`"), "{text}");
    assert!(text.contains(":5:23: tenant default may not use the host"), "{text}");
    let (status, refused) = node.post("/v1/sessions", &json!({"queue": "bank"})).await;
    assert!(status.is_client_error() && refused.to_string().contains("may not use"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_http_tool_is_called_with_the_arguments_that_a_person_approves() {
    let site = Site::start().await;
    let rule = Rule { contains: "GET /Oslo".into(), reply: "It rains.".into() };
    let config = format!("{LOOPBACK}[tools.allow]\nhosts = [{:?}]\n", site.url);
    let node =
        Fixture::with_vendor(Options { latency_max_ms: 2, ..Options::default() }, vec![rule], &config).await;
    let tool = json!({"name": "weather", "description": "d", "approve": "arguments.city != ''",
        "arguments": {"type": "object", "required": ["city"], "properties": {"city": {"type": "string"}}},
        "http": {"get": site.url.clone() + "/{{ arguments.city }}"}});
    let agent = json!({"id": "a", "agent": {"role": "r", "prompt": "How is the weather?", "tools": [tool]}});
    let id = node.start_inline(&json!({"name": "w", "steps": [agent]}), &json!({})).await;
    node.until(&id, &["waiting"]).await;
    assert!(site.seen().is_empty());
    let decision = json!({"decision": "edit", "value": {"city": "Oslo"}});
    let (status, response) = node.post(&format!("/v1/sessions/{id}/approve"), &decision).await;
    assert!(status.is_success(), "{response}");
    let done = node.until(&id, &["completed", "failed"]).await;
    assert_eq!((&done["output"], site.seen().len()), (&json!("It rains."), 1), "{done}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_mcp_server_gets_its_secret_and_cannot_echo_it_into_events() {
    let site = Site::start().await;
    let url = &site.url;
    let config = format!(
        "{LOOPBACK}[tools.allow]\nmcp = ['wiki']\n[tools.mcp.wiki]\nurl = '{url}/missing'\nsecret = 'wiki'\n\
         [tools.secrets.wiki]\nvalue_env = 'WIKI_KEY'\nhosts = ['{url}']\ntenants = ['default']\n"
    );
    let node = Fixture::with_env(&config, &[("WIKI_KEY".to_owned(), SECRET.to_owned())]).await;
    let failed = run(&node, json!({"mcp": {"server": "wiki", "tool": "search"}}), json!({})).await;
    assert_eq!(site.seen()[0]["auth"], format!("Bearer {SECRET}"));
    let history = json!(events(&node, failed["id"].as_str().unwrap()).await).to_string();
    assert!(failed["status"] == "failed" && !history.contains(SECRET), "{history}");
}
