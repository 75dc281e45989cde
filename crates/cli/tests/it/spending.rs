//! Limits of cost hold on every way to a model, and count the calls that are stopped.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use axum::{body::Body, routing::post};
use futures_util::{StreamExt as _, stream};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::wait_until;

use crate::{
    conformance::serve_programs,
    fixture::{Fixture, TIMEOUT, any_port},
    parts::options,
};

/// Every call of a model with a price costs a cent.
const ROLES: &str = "plain = ['p/plain']\nunpriced = ['p/unpriced']\nthen_free = ['p/unpriced', 'p/free']\n\
    endless = ['p/endless']\nsilent = ['p/silent']\nthen_plain = ['p/cut', 'p/cut', 'p/plain']\n";

/// A node, and the number of calls that its vendor has had. The name of a model says how it answers.
async fn node() -> (Fixture, Arc<AtomicUsize>) {
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    let answer = async move |request: String| {
        let request: Value = serde_json::from_str(&request).unwrap();
        counted.fetch_add(1, SeqCst);
        let model = request["model"].as_str().unwrap();
        if model == "silent" {
            return std::future::pending().await;
        }
        let mut chunk = json!({"choices": [{"delta": {"content": "word ".repeat(400)}}]});
        if model == "endless" {
            // As some vendors count at the beginning.
            chunk["usage"] = json!({"prompt_tokens": 900, "completion_tokens": 1});
            let begun = stream::iter([Ok::<_, Infallible>(format!("data: {chunk}\n\n"))]);
            return Body::from_stream(begun.chain(stream::pending()));
        }
        chunk["choices"][0]["finish_reason"] = json!(if model == "cut" { "length" } else { "stop" });
        chunk["usage"] = json!({"prompt_tokens": 900, "completion_tokens": 100});
        Body::from(format!("data: {chunk}\n\ndata: [DONE]\n\n"))
    };
    let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(post(answer))).into_future());
    let price = |model| format!("[prices.{model}]\ninput_usd = 10\noutput_usd = 10\n");
    let config = format!(
        "[providers.p]\nwire = 'openai'\nbase_url = 'http://{address}'\n[memory]\nembed = 'p/vectors'\n\
         [prices.free]\ninput_usd = 0\noutput_usd = 0\n{}",
        ["plain", "endless", "silent", "cut"].map(price).concat()
    );
    (Fixture::with_table("roles", ROLES, &config, &[]).await, calls)
}

fn ask(role: &str) -> Value {
    json!({"id": "ask", "agent": {"role": role, "prompt": "Write about {{ session.id }}."}})
}

async fn start(node: &Fixture, limits: Value, step: Value) -> String {
    node.start_inline(&json!({"name": "w", "limits": limits, "steps": [step]}), &json!([1, 2, 3, 4])).await
}

async fn run(node: &Fixture, limits: Value, step: Value) -> Value {
    node.until(&start(node, limits, step).await, &["completed", "failed"]).await
}

async fn until_usage(node: &Fixture, id: &str) -> Value {
    let counted = wait_until("the call to count", TIMEOUT, async || {
        let usage = node.get(&format!("/v1/sessions/{id}")).await.1["usage"].take();
        (usage["cost_microusd"] != 0).then_some(usage)
    });
    counted.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn parallel_calls_and_fallbacks_end_at_the_limit() {
    let (node, calls) = node().await;
    let map = json!({"id": "all", "map": {"items": "input", "parallel": 4, "steps": [ask("plain")]}});
    for (limit, step, error, count) in [
        (0.015, map, json!("limit_cost"), 2),
        (0.015, ask("then_plain"), json!("limit_cost"), 2),
        // The second has room for all estimates at once, and the first has not.
        (0.025, ask("then_plain"), Value::Null, 3),
        (1.0, ask("then_plain"), Value::Null, 3),
    ] {
        let session = run(&node, json!({"cost_usd": limit}), step).await;
        assert_eq!((&session["error"]["code"], calls.swap(0, SeqCst)), (&error, count), "{session}");
        assert_eq!(session["usage"]["cost_microusd"], count * 10_000, "{session}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_call_counts_for_its_session_and_its_tenant() {
    let (node, calls) = node().await;
    let id = start(&node, json!({}), ask("endless")).await;
    let mut words = node.request(Method::GET, &format!("/v1/sessions/{id}/stream")).send().await.unwrap();
    while !String::from_utf8_lossy(&words.chunk().await.unwrap().unwrap()).contains("word word") {}
    node.post(&format!("/v1/sessions/{id}/cancel"), &json!({})).await;
    let usage = until_usage(&node, &id).await;
    assert_eq!((&usage["tokens_in"], &usage["tokens_out"]), (&json!(900), &json!(500)));
    assert_eq!(node.get("/v1/budgets").await.1["budgets"][0]["spent"]["tokens"], 1_400);

    let id = start(&node, json!({}), ask("silent")).await;
    wait_until("the call", TIMEOUT, async || (calls.load(SeqCst) == 2).then_some(())).await.unwrap();
    node.post(&format!("/v1/sessions/{id}/cancel"), &json!({})).await;
    assert_eq!(until_usage(&node, &id).await["tokens_out"], 0, "its prompt counts");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_model_without_a_price_is_not_called_under_a_limit_of_cost() {
    let (node, calls) = node().await;
    let limit = || json!({"cost_usd": 1});
    let search = json!({"id": "find", "memory": {"namespace": "n", "search": "parcels"}});
    for (step, model) in [(ask("unpriced"), "p/unpriced"), (search, "p/vectors")] {
        let error = run(&node, limit(), step).await["error"].take();
        assert_eq!(error["code"], "no_price", "{error}");
        assert!(error["message"].as_str().unwrap().contains(&format!("[prices.{model:?}]")), "{error}");
    }
    assert_eq!(calls.load(SeqCst), 0);
    for (limits, role) in [(limit(), "then_free"), (limit(), "default"), (json!({"tokens": 9}), "unpriced")] {
        assert_eq!(run(&node, limits, ask(role)).await["status"], "completed", "{role}");
    }
    assert_eq!(calls.load(SeqCst), 2);

    let budget = node.request(Method::PUT, "/v1/budgets/default").json(&json!({"cost_microusd": 1_000_000}));
    assert_eq!(node.send(budget).await.0, StatusCode::OK);
    assert_eq!(run(&node, json!({}), ask("unpriced")).await["error"]["code"], "no_price");
    assert_eq!(calls.load(SeqCst), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_is_stopped_after_a_call_without_a_price() {
    let (node, _) = node().await;
    let parts = serve_programs(options(&node, "q"));
    let usage = |model| json!({"provider": "p", "model": model, "input_tokens": 9, "output_tokens": 9});
    let program = ["free", "unpriced", "plain"].map(|model| json!({"run": model, "usage": usage(model)}));
    let steps = json!([{"id": "work", "task": {"queue": "q", "input": "input"}}]);
    let workflow = json!({"name": "w", "limits": {"cost_usd": 1}, "steps": steps});
    let id = node.start_inline(&workflow, &json!(program)).await;
    assert_eq!(node.until(&id, &["completed", "failed"]).await["error"]["code"], "no_price");
    assert_eq!(*parts.lock().unwrap(), ["free", "unpriced"]);
}

fn per_customer(limits: &Value, step: &Value) -> Value {
    let mut limits = limits.clone();
    limits["per"] = json!("{{ input.customer }}");
    json!({"name": "w", "limits": limits, "steps": [step]})
}

async fn key_balance(node: &Fixture, key: &str) -> Value {
    node.get(&format!("/v1/budget-keys?key={key}")).await.1["keys"][0].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sessions_of_a_key_share_its_limit() {
    let (node, calls) = node().await;
    let workflow = per_customer(&json!({"cost_usd": 0.025, "period": "30d"}), &ask("plain"));
    let start = async |customer: &str| node.start_inline(&workflow, &json!({"customer": customer})).await;
    let mut ended = Vec::new();
    for id in futures_util::future::join_all(["a", "a", "a", "a", "a", "b"].map(&start)).await {
        ended.push(node.until(&id, &["completed", "failed"]).await);
    }
    ended.retain(|session| session["error"]["code"] == "limit_key_cost");
    assert_eq!((ended.len(), calls.load(SeqCst)), (2, 4));
    assert_eq!(ended[0]["budget_keys"], json!(["a"]));

    let (_, page) = node.get("/v1/budget-keys?limit=1").await;
    let shown =
        json!([page["keys"][0]["spent"]["cost_microusd"], page["keys"][0]["exceeded"], page["next_cursor"]]);
    assert_eq!(shown, json!([30_000, true, "a"]));
    assert_eq!(node.get("/v1/budget-keys?cursor=a").await.1["keys"][0]["spent"]["tokens"], 1_000);

    let id = ended[0]["id"].as_str().unwrap();
    node.post(&format!("/v1/sessions/{id}/resume"), &json!({"raise": {"cost_microusd": 10_000}})).await;
    node.until(id, &["completed"]).await;
    assert_eq!(key_balance(&node, "a").await["raised"]["cost_microusd"], 10_000);

    let unpriced = per_customer(&json!({"cost_usd": 1}), &ask("unpriced"));
    let id = node.start_inline(&unpriced, &json!({"customer": "c"})).await;
    assert_eq!(node.until(&id, &["completed", "failed"]).await["error"]["code"], "no_price");
    let (status, refusal) = node.post("/v1/sessions", &json!({"workflow": workflow, "input": {}})).await;
    assert!(
        status.is_client_error() && refusal["detail"].as_str().unwrap().contains("limits.per"),
        "{refusal}"
    );
    let budget = node.request(Method::PUT, "/v1/budgets/a").json(&json!({"tokens": 1}));
    assert_eq!(node.send(budget).await.0, StatusCode::NOT_FOUND, "a key is no tenant");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_gets_no_task_of_a_spent_key_until_that_has_room() {
    let (node, _) = node().await;
    let parts = serve_programs(options(&node, "q"));
    let start = async |program: Value| {
        let budget = json!({"tokens": 10, "on_exceeded": "pause"});
        let start = json!({"queue": "q", "input": program, "budget_key": "c1", "budget": budget});
        let id = node.post("/v1/sessions", &start).await.1["id"].as_str().unwrap().to_owned();
        let paused = wait_until("the pause", TIMEOUT, async || {
            let (_, session) = node.get(&format!("/v1/sessions/{id}")).await;
            (session["paused"]["reason"] == "key_tokens").then_some(())
        });
        paused.await.unwrap();
        id
    };
    let usage = json!({"provider": "p", "model": "plain", "input_tokens": 9, "output_tokens": 9});
    let ids =
        [start(json!([{"run": "first", "usage": usage}])).await, start(json!([{"run": "second"}])).await];
    assert_eq!(*parts.lock().unwrap(), ["first"]);
    assert_eq!(node.send(node.request(Method::DELETE, "/v1/budget-keys?key=c1")).await.0, StatusCode::OK);
    for id in ids {
        node.until(&id, &["completed"]).await;
    }
    assert_eq!(*parts.lock().unwrap(), ["first", "second"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spent_key_stops_no_task_that_has_begun_or_was_approved() {
    let (node, _) = node().await;
    let _parts = serve_programs(options(&node, "q"));
    let start = async |steps: Value| {
        let workflow = json!({"name": "w", "limits": {"per": "c1", "tokens": 1}, "steps": steps});
        node.start_inline(&workflow, &json!({"begun": [{"signal": "go"}], "refund": [{"run": "refund"}]}))
            .await
    };
    let task = |name: &str| json!({"id": name, "task": {"queue": "q", "input": format!("input.{name}")}});
    let begun = start(json!([task("begun")])).await;
    node.until(&begun, &["waiting"]).await;
    let approved =
        start(json!([ask("plain"), {"id": "ok", "wait": {"approval": "ask"}}, task("refund")])).await;
    node.until(&approved, &["waiting"]).await;
    let refused = node.until(&start(json!([task("refund")])).await, &["completed", "failed"]).await;
    assert_eq!(refused["error"]["code"], "limit_key_tokens");
    let path = format!("/v1/sessions/{}/stream", refused["id"].as_str().unwrap());
    let items = node.request(Method::GET, &path).send().await.unwrap().text().await.unwrap();
    assert!(items.contains(r#""reason":"limit_key_tokens""#), "{items}");

    node.post(&format!("/v1/sessions/{begun}/signal"), &json!({"name": "go"})).await;
    node.post(&format!("/v1/sessions/{approved}/approve"), &json!({"decision": "approve"})).await;
    for id in [begun, approved] {
        assert_eq!(node.until(&id, &["completed", "failed"]).await["status"], "completed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_turn_overdraws_its_key_to_finish_and_while_an_approval_waits() {
    let (node, _) = node().await;
    let _parts = serve_programs(options(&node, "q"));
    let start = async |conversation: &str, steps: Value, program: Value| {
        let (limits, named) = (json!({"per": "c1", "tokens": 100}), json!({"name": conversation}));
        let workflow = json!({"name": "w", "limits": limits, "conversation": named, "steps": steps});
        node.start_inline(&workflow, &program).await
    };
    let task = json!({"id": "t", "task": {"queue": "q", "input": "input", "conversation": true}});
    let say = async |conversation: &str, tokens: u64| {
        let usage = json!({"provider": "p", "model": "plain", "input_tokens": tokens, "output_tokens": 1});
        let id = start(conversation, json!([task]), json!([{"run": "model", "usage": usage}])).await;
        node.until(&id, &["completed", "failed"]).await["error"]["code"].take()
    };
    let asking = json!([{"id": "v", "value": "1"}, {"id": "ok", "wait": {"approval": "v"}}, task]);
    node.until(&start("ann", asking, json!([])).await, &["waiting"]).await;

    let (answered, refused) = (Value::Null, json!("limit_key_tokens"));
    assert_eq!(say("other", 110).await, answered, "it crosses the limit");
    assert_eq!(say("other", 1).await, refused);
    assert_eq!(say("ann", 500).await, answered, "it might withdraw the approval");
    assert_eq!(say("ann", 1).await, refused, "the overdraft is spent");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_child_adds_the_key_of_its_workflow_to_that_of_its_parent() {
    let (node, _) = node().await;
    let source = per_customer(&json!({"tokens": 5_000}), &ask("plain")).to_string();
    let apply = node.request(Method::POST, "/v1/workflows").body(source);
    assert!(node.send(apply.header("content-type", "application/yaml")).await.0.is_success());
    let parent =
        json!({"name": "parent", "steps": [{"id": "a", "child": {"workflow": "w", "input": "input"}}]});
    let start = json!({"workflow": parent, "input": {"customer": "ann"}, "budget_key": "team"});
    node.until(node.post("/v1/sessions", &start).await.1["id"].as_str().unwrap(), &["completed"]).await;
    for key in ["ann", "team"] {
        assert_eq!(key_balance(&node, key).await["spent"]["tokens"], 1_000, "{key}");
    }

    // The input of a turn may come from a page.
    let mut turn = start;
    turn["workflow"]["conversation"] = json!({"name": "c"});
    let answer = json!({"id": "b", "agent": {"role": "plain", "prompt": "Hi.", "conversation": true}});
    turn["workflow"]["steps"].as_array_mut().unwrap().push(answer);
    for (key, code) in [("bob", json!("no_budget_key")), ("ann", Value::Null)] {
        turn["budget_key"] = json!(key);
        let (_, started) = node.post("/v1/sessions", &turn).await;
        let ended = node.until(started["id"].as_str().unwrap(), &["completed", "failed"]).await;
        assert_eq!(ended["error"]["code"], code, "{ended}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_of_a_worker_through_the_endpoint_counts_once() {
    let (node, _) = node().await;
    let _parts = serve_programs(options(&node, "q"));
    let request = json!({"model": "plain", "messages": [{"role": "user", "content": "Hello."}]});
    let (_, completion) = node.post("/v1/chat/completions", &request).await;
    // The worker knows only the role, which has no price.
    let usage = json!({"provider": "openai", "model": "role", "input_tokens": 900, "output_tokens": 100,
        "response_id": completion["id"]});
    let start = json!({"queue": "q", "input": [{"run": "model", "usage": usage}], "budget_key": "c1",
        "budget": {"cost_microusd": 1_000_000}});
    let (_, started) = node.post("/v1/sessions", &start).await;
    let session = node.until(started["id"].as_str().unwrap(), &["completed"]).await;
    let spent = json!({"cost_microusd": 10_000, "tokens": 1_000});
    assert_eq!(node.get("/v1/budgets").await.1["budgets"][0]["spent"], spent);
    assert_eq!(key_balance(&node, "c1").await["spent"], spent);
    assert_eq!(session["usage"]["cost_microusd"], 10_000);

    let limits = json!({"per": "c2", "tokens": 9_000});
    let desk = json!({"name": "desk", "expose": "openai", "limits": limits, "steps": [ask("plain")]});
    assert!(node.post("/v1/workflows", &desk).await.0.is_success());
    let (mut request, mut start) = (request, start);
    (request["model"], start["budget_key"]) = (json!("desk"), json!("c2"));
    start["input"][0]["usage"]["response_id"] =
        node.post("/v1/chat/completions", &request).await.1["id"].take();
    node.until(node.post("/v1/sessions", &start).await.1["id"].as_str().unwrap(), &["completed"]).await;
    assert_eq!(key_balance(&node, "c2").await["spent"], spent, "the workflow has counted it for this key");
}
