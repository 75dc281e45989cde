//! Tokens for one session or conversation, as a page of another site uses them.

use reqwest::{Client, Method, RequestBuilder, StatusCode};
use sdk::api::{GetSessionRequest, session_service_client::SessionServiceClient};
use serde_json::{Value, json};
use testkit::Cluster;

use crate::{
    fixture::{Fixture, TIMEOUT},
    roles::{channel, node_with, token, with_token},
    tokens::router,
};

const ORIGIN: &str = "https://shop.example";

fn waiting() -> Value {
    json!({"name": "waiting", "steps": [{"id": "a", "wait": {"signal": "go"}}]})
}

/// What a page at [`ORIGIN`] sends.
fn from_page(method: Method, url: &str, token: &str) -> RequestBuilder {
    let request = Client::new().request(method, url).timeout(TIMEOUT).bearer_auth(token);
    request.header("origin", ORIGIN).header("sec-fetch-site", "cross-site")
}

async fn status(request: RequestBuilder) -> u16 {
    request.send().await.unwrap().status().as_u16()
}

async fn field(request: RequestBuilder, name: &str) -> String {
    let body: Value = request.send().await.unwrap().json().await.unwrap();
    body[name].as_str().unwrap_or_else(|| panic!("{body}")).to_owned()
}

async fn passes_preflight(method: &str, url: &str) -> bool {
    let request = Client::new().request(Method::OPTIONS, url).header("origin", ORIGIN);
    let request = request.header("access-control-request-method", method);
    let response = request.header("access-control-request-headers", "authorization").send().await.unwrap();
    response.status().is_success() && response.headers().contains_key("access-control-allow-origin")
}

#[tokio::test]
async fn a_token_does_only_what_it_says_and_ends_with_its_maker() {
    let mut node = node_with(&[("a", "root", &["cluster-admin"]), ("a", "reader", &["viewer"])]).await;
    node.set_token(Some(&token("a", "root")));
    let (own, other) =
        (node.start_inline(&waiting(), &json!({})).await, node.start_inline(&waiting(), &json!({})).await);
    let url = |id: &str, rest: &str| format!("{}/v1/sessions/{id}{rest}", node.node.url());
    let (_, maker) = node.post("/v1/tokens", &json!({"name": "shop", "roles": ["developer"]})).await;
    let make = |maker: &str| {
        Client::new()
            .post(url(&own, "/token"))
            .bearer_auth(maker)
            .json(&json!({"rights": ["stream", "signal"]}))
    };
    assert_eq!(status(make(&token("a", "reader"))).await, 403);
    let page = field(make(maker["secret"].as_str().unwrap()), "token").await;
    assert_eq!(node.get("/v1/tokens?all_tenants=true").await.1["tokens"].as_array().unwrap().len(), 1);

    let signal =
        |id: &str| from_page(Method::POST, &url(id, "/signal"), &page).json(&json!({"name": "hello"}));
    assert_eq!([status(signal(&own)).await, status(signal(&other)).await], [200, 403]);
    for (method, rest) in [(Method::GET, ""), (Method::GET, "/events"), (Method::POST, "/token")] {
        assert_eq!(
            status(Client::new().request(method, url(&own, rest)).bearer_auth(&page)).await,
            403,
            "{rest}"
        );
    }
    let call = with_token(GetSessionRequest { id: own.clone(), ..Default::default() }, &page);
    let refusal = SessionServiceClient::new(channel(&node).await).get_session(call).await.unwrap_err();
    assert!(refusal.message().contains("only with the HTTP API"), "{refusal}");
    assert_eq!(status(from_page(Method::GET, &url(&own, "/stream"), &token("a", "root"))).await, 403);

    let stream = from_page(Method::GET, &url(&own, "/stream"), &page).send().await.unwrap();
    assert_eq!(stream.status(), StatusCode::OK);
    let path = format!("/v1/tokens/{}", maker["token"]["id"].as_str().unwrap());
    assert_eq!(node.send(node.request(Method::DELETE, &path)).await.0, StatusCode::OK);
    assert!(!stream.text().await.unwrap_err().is_timeout());
    let refused = signal(&own).send().await.unwrap();
    assert_eq!(refused.status(), StatusCode::UNAUTHORIZED);
    assert_eq!(refused.headers()["access-control-allow-origin"], "*", "the page has to learn of it");
}

#[tokio::test]
async fn a_page_chats_through_a_router_and_any_node_of_a_cluster_without_credentials() {
    let temp = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(temp.path(), 3, "[node]\nregion = 1\n").await.unwrap();
    let router = router(temp.path(), &cluster).await;
    let post = |path: &str, body: Value| Client::new().post(format!("{}{path}", cluster.url(0))).json(&body);
    let chat = json!({
        "name": "chat",
        "inputs": {"user": {"type": "string"}, "text": {"type": "string"}},
        "conversation": {"name": "{{ input.user }}"},
        "steps": [
            {"id": "a", "wait": {"signal": "go"}},
            {"id": "b", "task": {"queue": "desk", "conversation": true}},
        ],
    });
    assert!(status(post("/v1/workflows", chat)).await < 300);
    let make = async |name: &str, start: Value| {
        field(post(&format!("/v1/conversations/{name}/token"), json!({"start": start})), "token").await
    };
    let ann = make("ann%2B1", json!({"workflow": "chat", "input": {"user": "ann+1"}})).await;
    let bob = make("bob", json!({"workflow": "chat"})).await;
    let eve = make("eve", json!({"queue": "desk"})).await;
    let send = |base: &str, (name, token): (&str, &str), input: Value| {
        let url = format!("{base}/v1/conversations/{name}/messages");
        from_page(Method::POST, &url, token).header("idempotency-key", "1").json(&json!({"input": input}))
    };

    let (front, of_ann) = (router.url(), ("ann%2B1", ann.as_str()));
    let turn = field(send(&front, of_ann, json!({"text": "Hi"})), "id").await;
    let foreign = field(send(&front, ("eve", &eve), json!("Hi")), "id").await;
    assert_eq!(status(send(&front, ("bob", &ann), json!({"text": "Hi"}))).await, 403);
    assert_eq!(status(send(&front, of_ann, json!({"user": "bob", "text": "Hi"}))).await, 403);
    let astray = field(send(&front, ("bob", &bob), json!({"user": "ann+1", "text": "Hi"})), "detail").await;
    assert!(astray.contains("names another one"), "{astray}");

    for base in [front, cluster.url(1), cluster.url(2)] {
        assert_eq!(field(send(&base, of_ann, json!({"text": "Hi"})), "id").await, turn);
        let stream = |id: &str| format!("{base}/v1/sessions/{id}/stream");
        assert!(passes_preflight("GET", &stream(&turn)).await);
        assert!(!passes_preflight("POST", &format!("{base}/v1/sessions")).await);
        let response = from_page(Method::GET, &stream(&turn), &ann).send().await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(
            response.headers().get_all("access-control-allow-origin").iter().collect::<Vec<_>>(),
            ["*"]
        );
        assert_eq!(status(from_page(Method::GET, &stream(&foreign), &ann)).await, 404);
        assert_eq!(status(from_page(Method::GET, &stream(&turn), "orc_session_e30.e30")).await, 401);
        assert_eq!(status(from_page(Method::GET, &stream(&turn), "anything")).await, 403);
    }
}

#[tokio::test]
async fn a_message_cannot_choose_its_budget_key() {
    let node = Fixture::start("").await;
    let limits = json!({"per": "{{ input.customer }}", "tokens": 9});
    let steps = json!([{"id": "a", "task": {"queue": "desk", "input": "input"}}]);
    let desk = json!({"name": "desk", "limits": limits, "steps": steps});
    assert!(node.post("/v1/workflows", &desk).await.0.is_success());
    let send = async |fixed: Value, input: Value| {
        let start = json!({"start": {"workflow": "desk", "input": fixed}});
        let (_, made) = node.post("/v1/conversations/ann/token", &start).await;
        let url = format!("{}/v1/conversations/ann/messages", node.node.url());
        from_page(Method::POST, &url, made["token"].as_str().unwrap()).json(&json!({"input": input}))
    };
    let refusal = field(send(Value::Null, json!({"customer": "bob"})).await, "detail").await;
    assert!(refusal.contains("limits.per") && refusal.contains("cannot choose"), "{refusal}");
    let id = field(send(json!({"customer": "ann"}), json!({"text": "Hi"})).await, "id").await;
    assert_eq!(node.get(&format!("/v1/sessions/{id}")).await.1["budget_keys"], json!(["ann"]));
}
