//! The batches of MCP's revision 2025-03-26, at a node and at a router.

use reqwest::{Method, RequestBuilder, StatusCode};
use serde_json::{Value, json};
use testkit::{Cluster, NodeProcess, free_address, wait_until};

use crate::fixture::{Fixture, TIMEOUT};

const INVALID_REQUEST: i32 = -32_600;

fn parked() -> Value {
    json!({"name": "parked", "expose": "mcp",
        "steps": [{"id": "go", "wait": {"signal": "go"}}, {"id": "last", "value": "'done'"}]})
}

fn request(id: usize, method: &str) -> Value {
    json!({"jsonrpc": "2.0", "id": id, "method": method})
}

fn notification() -> Value {
    json!({"jsonrpc": "2.0", "method": "notifications/initialized"})
}

fn call(id: usize, name: &str, arguments: Value) -> Value {
    json!({"jsonrpc": "2.0", "id": id, "method": "tools/call", "params": {"name": name, "arguments": arguments}})
}

fn starts(ids: std::ops::Range<usize>) -> Value {
    ids.map(|id| call(id, "orchestra_start", json!({"workflow": "parked"}))).collect()
}

/// The replies to a batch: those of a list, or those among the events of a stream in the order of their ids.
async fn replies(request: RequestBuilder, batch: &Value) -> Vec<Value> {
    let response = request.json(batch).send().await.unwrap();
    let (status, text) = (response.status(), response.text().await.unwrap());
    assert_eq!(status, StatusCode::OK, "{text}");
    if text.starts_with('[') {
        return serde_json::from_str(&text).unwrap();
    }
    let data = text.lines().filter_map(|line| line.strip_prefix("data: "));
    let mut replies: Vec<Value> = data.map(|data| serde_json::from_str(data).unwrap()).collect();
    replies.retain(|message| message["method"].is_null());
    replies.sort_by_key(|reply| reply["id"].as_u64());
    replies
}

fn sessions(replies: &[Value]) -> Vec<String> {
    let session = |reply: &Value| reply["result"]["_meta"]["orchestra/session"].as_str().map(str::to_owned);
    replies.iter().map(|reply| session(reply).unwrap_or_else(|| panic!("{reply}"))).collect()
}

/// Checks that a key makes each start of a batch a session of its own, once. Returns the sessions.
async fn start_twice(post: impl Fn() -> RequestBuilder, count: usize) -> Vec<String> {
    let keyed = || post().header("idempotency-key", "k".repeat(128));
    let started = sessions(&replies(keyed(), &starts(0..count)).await);
    assert_eq!(started.iter().collect::<std::collections::BTreeSet<_>>().len(), count, "{started:?}");
    assert_eq!(sessions(&replies(keyed(), &starts(100..100 + count)).await), started);
    let shorter = json!([notification(), starts(0..1)[0]]);
    assert_eq!(sessions(&replies(keyed(), &shorter).await), started[..1]);
    started
}

/// Waits for sessions on streams, and signals them later in the same batch.
async fn finish(request: RequestBuilder, started: &[String]) {
    let mut batch = Vec::new();
    for session in started {
        let mut get = call(batch.len(), "orchestra_get", json!({"session": session}));
        get["params"]["_meta"] = json!({"progressToken": session});
        batch.push(get);
    }
    for session in started {
        batch.push(call(batch.len(), "orchestra_signal", json!({"session": session, "name": "go"})));
    }
    let replies = replies(request, &json!(batch)).await;
    assert_eq!(replies.len(), batch.len(), "{replies:?}");
    let results = &replies[..started.len()];
    assert_eq!(sessions(results), started);
    assert!(results.iter().all(|reply| reply["result"]["content"][0]["text"] == "done"), "{results:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_answered_as_json_rpc_says() {
    let node = Fixture::start("").await;
    let post = || node.request(Method::POST, "/mcp");
    let batch =
        json!([request(1, "ping"), notification(), request(2, "absent"), 7, [request(3, "ping")], {"id": 4}]);
    let answered = replies(post().header("mcp-protocol-version", "2025-03-26"), &batch).await;
    let outcomes: Value = answered.iter().map(|reply| json!([reply["id"], reply["error"]["code"]])).collect();
    let expected = json!([
        [1, null],
        [2, -32_601],
        [null, INVALID_REQUEST],
        [null, INVALID_REQUEST],
        [4, INVALID_REQUEST]
    ]);
    assert_eq!(outcomes, expected);
    assert!(answered.iter().all(|reply| reply.get("id").is_some()), "{answered:?}");

    let accepted = node.post("/mcp", &json!([notification(), notification()])).await;
    assert_eq!(accepted, (StatusCode::ACCEPTED, json!("")));
    let unasked = json!([notification(), {"jsonrpc": "2.0", "id": 1, "result": {}}]);
    assert_eq!(node.post("/mcp", &unasked).await.0, StatusCode::BAD_REQUEST);
    let (status, errors) = node.post("/mcp", &json!([1])).await;
    assert!(status == 400 && errors[0]["error"]["code"] == INVALID_REQUEST, "{errors}");

    let pings = |count: usize| (0..count).map(|id| request(id, "ping")).collect::<Value>();
    assert_eq!(replies(post(), &pings(64)).await.len(), 64);
    for (request, status, reason) in [
        (post().json(&pings(0)), 400, "1 to 64 messages, found 0"),
        (post().json(&pings(65)), 400, "1 to 64 messages, found 65"),
        (post().json(&json!([request(1, "ping"), request(2, "initialize")])), 400, "`initialize` alone"),
        (
            post().json(&pings(1)).header("mcp-protocol-version", "2025-06-18"),
            400,
            "only revision 2025-03-26",
        ),
        (
            post().json(&pings(1)).header("mcp-protocol-version", "2026-07-28"),
            400,
            "only revision 2025-03-26",
        ),
        (post().json(&pings(1)).header("idempotency-key", "k".repeat(129)), 400, "Idempotency-Key"),
        (post().header("content-type", "application/json").body("[{} {}]"), 400, "column 5"),
        (post().json(&json!(["x".repeat(api::BODY_BYTES_MAX)])), 413, "send large messages alone"),
    ] {
        let (found, refusal) = node.send(request).await;
        let message = refusal["error"]["message"].as_str().unwrap_or_default();
        assert!(found.as_u16() == status && message.contains(reason), "{reason}: {found} {refusal}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_calls_of_a_batch_have_their_own_keys_and_run_at_once() {
    let node = Fixture::start("").await;
    assert!(node.post("/v1/workflows", &parked()).await.0.is_success());
    let post = || node.request(Method::POST, "/mcp");
    finish(post(), &start_twice(post, 3).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_message_counts_once_towards_the_rate_limit() {
    let node = Fixture::start("[limits]\nper_address_per_minute = 2\n").await;
    let batch: Value = (0..8).map(|id| request(id, "ping")).collect();
    let replies = replies(node.request(Method::POST, "/mcp"), &batch).await;
    let (served, refused): (Vec<&Value>, Vec<&Value>) =
        replies.iter().partition(|reply| reply["error"].is_null());
    assert_eq!((served.len(), refused.len()), (2, 6), "{replies:?}");
    for reply in refused {
        let data = &reply["error"]["data"];
        assert!(
            reply["id"].is_u64() && data["code"] == "rate_limited" && data["retry_after_ms"].is_u64(),
            "{reply}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_message_needs_its_own_right_and_is_audited() {
    let config = "[audit]\nkey_env = 'AUDIT'\n[access_roles.starter]\nrights = ['sessions.start', 'sessions.read']\n\
        [[tokens]]\ntenant = 'a'\ntoken_env = 'ADMIN'\nadmin = true\n\
        [[tokens]]\ntenant = 'a'\ntoken_env = 'STARTER'\nroles = ['starter']\n";
    let token = |name: &str| format!("{name}-{}", "0".repeat(32));
    let env = ["AUDIT", "ADMIN", "STARTER"].map(|name| (name.to_owned(), token(name)));
    let mut node = Fixture::with_env(config, &env).await;
    assert_eq!(node.post("/mcp", &starts(0..2)).await.0, StatusCode::UNAUTHORIZED);
    node.set_token(Some(&token("ADMIN")));
    assert!(node.post("/v1/workflows", &parked()).await.0.is_success());
    let post =
        |name: &str| reqwest::Client::new().post(format!("{}/mcp", node.node.url())).bearer_auth(token(name));
    let started = sessions(&replies(post("STARTER"), &starts(0..2)).await);
    let cancel = |id: usize| call(id, "orchestra_cancel", json!({"session": started[id]}));
    for (name, is_refused) in [("STARTER", true), ("ADMIN", false)] {
        let replies = replies(post(name), &json!([cancel(0), cancel(1)])).await;
        assert!(replies.iter().all(|reply| reply["result"]["isError"] == is_refused), "{name}: {replies:?}");
    }
    let audited = wait_until("an entry for each cancellation", TIMEOUT, async || {
        let (_, log) = node.get("/v1/audit?action=CancelSession").await;
        let entries = log["entries"].as_array()?;
        let has_entry =
            |id: &String| entries.iter().any(|entry| entry["object"] == *id && entry["outcome"] == "done");
        (started.iter().all(has_entry) && entries.iter().any(|entry| entry["outcome"] == "denied"))
            .then_some(())
    });
    audited.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_router_sends_each_message_to_its_own_region() {
    let temp = tempfile::tempdir().unwrap();
    let eu = Cluster::start(&temp.path().join("eu"), 1, "[node]\nregion = 1\nshards = 2\n").await.unwrap();
    let us = Cluster::start(&temp.path().join("us"), 1, "[node]\nregion = 2\nshards = 2\n").await.unwrap();
    let address = free_address().unwrap();
    let config = format!(
        "region = 'eu'\nlisten = '{address}'\n[regions.eu]\nnumber = 1\nurls = ['{}']\n\
         [regions.us]\nnumber = 2\nurls = ['{}']\n",
        eu.url(0),
        us.url(0)
    );
    let router = NodeProcess::spawn_router(&temp.path().join("router"), address, &[], &config).unwrap();
    let (http, url) = (reqwest::Client::new(), router.url());
    let both = wait_until("both regions", TIMEOUT, async || {
        let status: Value = http.get(format!("{url}/v1/regions")).send().await.ok()?.json().await.ok()?;
        status["regions"].as_array()?.iter().all(|region| region["acting"] == 1).then_some(())
    });
    both.await.unwrap();
    let applied = http.post(format!("{url}/v1/workflows")).json(&parked()).send().await.unwrap();
    assert!(applied.status().is_success(), "{applied:?}");

    let post = || http.post(format!("{url}/mcp"));
    let mut started = start_twice(post, 2).await;
    for (region, prefix) in [("eu", "ses_01"), ("us", "ses_02")] {
        let there = sessions(&replies(post().header("orchestra-region", region), &starts(0..2)).await);
        assert!(there.iter().all(|id| id.starts_with(prefix)), "{there:?}");
        started.extend(there);
    }
    finish(post(), &started).await;
    assert_eq!(post().json(&json!([notification()])).send().await.unwrap().status(), StatusCode::ACCEPTED);
}
