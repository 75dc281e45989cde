//! The HTTP and gRPC APIs.

use std::time::Duration;

use chaos::api::Api;
use providers::simulated::Options;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use testkit::{NodeProcess, free_address, wait_until};

use crate::fixture::{Fixture, RARE_TICKS, TIMEOUT};

fn approval_workflow() -> Value {
    json!({"name": "gate", "steps": [
        {"id": "plan", "agent": {"role": "architect", "prompt": "plan {{ input.x }}"}},
        {"id": "ok", "wait": {"approval": "plan"}},
        {"id": "go", "wait": {"signal": "go"}},
        {"id": "result", "value": "{'files': [{'path': 'a/b.txt', 'content': steps.go.output}], 'was': steps.ok.output}"},
    ]})
}

#[tokio::test(flavor = "multi_thread")]
async fn http_api_behaves_as_documented() {
    let node = Fixture::start("").await;
    for (path, body) in [
        ("/health", json!({"status": "ok"})),
        ("/health/live", json!({"status": "alive"})),
        ("/health/ready", json!({"status": "ready", "readable": true, "writable": true})),
    ] {
        assert_eq!(node.get(path).await, (StatusCode::OK, body));
    }
    let (_, openapi) = node.get("/openapi.json").await;
    assert_eq!(openapi["openapi"], "3.1.0");

    // A start, its retry, and a different request under the same key.
    let body = json!({"workflow": approval_workflow(), "input": {"x": 1}, "labels": {"team": "a"}});
    let start =
        |body: &Value| node.request(Method::POST, "/v1/sessions").header("idempotency-key", "k1").json(body);
    let (status, started) = node.send(start(&body)).await;
    assert_eq!(status, StatusCode::CREATED, "{started}");
    assert_eq!((&started["durability"], started["position"].as_u64() > Some(0)), (&json!("local"), true));
    let id = started["id"].as_str().unwrap().to_owned();
    let (status, again) = node.send(start(&body)).await;
    assert_eq!((status, &again["id"]), (StatusCode::OK, &started["id"]));
    let (status, other) =
        node.send(start(&json!({"workflow": approval_workflow(), "input": {"x": 2}}))).await;
    assert_eq!((status, &other["code"]), (StatusCode::CONFLICT, &json!("idempotency_key_reused")));

    // An approval with an edit, then a signal.
    node.until(&id, &["waiting"]).await;
    let (_, described) = node.get(&format!("/v1/sessions/{id}/describe")).await;
    assert_eq!(described["coming"][0]["waits_for"], "an approval", "{described}");
    let edit = json!({"decision": "edit", "step": "ok", "value": {"plan": "better"}});
    assert_eq!(node.post(&format!("/v1/sessions/{id}/approve"), &edit).await.0, StatusCode::OK);
    let signal = json!({"name": "go", "payload": "content"});
    assert_eq!(node.post(&format!("/v1/sessions/{id}/signal"), &signal).await.0, StatusCode::OK);
    let session = node.until(&id, &["completed"]).await;
    assert_eq!(session["output"]["was"], json!({"plan": "better"}), "{session}");
    assert_eq!(session["steps"][0]["simulated"], true);
    let (_, file) = node.get(&format!("/v1/sessions/{id}/files/a/b.txt")).await;
    assert_eq!(file, json!("content"));

    // Events in pages, and as a stream that resumes after a given event.
    let (_, page) = node.get(&format!("/v1/sessions/{id}/events?limit=3")).await;
    assert_eq!((page["events"].as_array().unwrap().len(), &page["next"]), (3, &json!(3)));
    let stream = node.request(Method::GET, &format!("/v1/sessions/{id}/events"));
    let stream = stream.header("accept", "text/event-stream").header("last-event-id", "2");
    let text = stream.send().await.unwrap().text().await.unwrap();
    assert!(text.starts_with("id: 3\n") || text.contains("\nid: 3\n"), "{text}");
    assert!(!text.contains("id: 2\n") && text.contains("event: session_completed"), "{text}");
    // A stream that starts after the last event is empty and ends immediately.
    for last in ["1000", "18446744073709551615"] {
        let stream = node.request(Method::GET, &format!("/v1/sessions/{id}/events"));
        let stream = stream.header("accept", "text/event-stream").header("last-event-id", last);
        assert_eq!(stream.send().await.unwrap().text().await.unwrap(), "");
    }
    let (_, audit) = node.get(&format!("/v1/sessions/{id}/audit")).await;
    assert_eq!(audit["intact"], true, "{audit}");

    let (_, list) = node.get("/v1/sessions?status=completed&limit=1").await;
    assert_eq!(list["sessions"][0]["id"], json!(id));
    let metrics = wait_until("a moment between two ticks", TIMEOUT, async || {
        let metrics = node.request(Method::GET, "/metrics").send().await.ok()?.text().await.ok()?;
        metrics.contains("orchestra_shard_commands_waiting{shard=\"0\"} 0\n").then_some(metrics)
    });
    let metrics = metrics.await.unwrap();
    for name in [
        "orchestra_shard_led{shard=\"0\"} 1\n",
        "orchestra_rocksdb_table_bytes{db=\"log\"} ",
        "orchestra_rocksdb_write_stopped{db=\"state\"} 0\n",
        "orchestra_entry_commit_duration_seconds_count{shard=\"",
        "orchestra_commands_committed_total{shard=\"",
    ] {
        assert!(metrics.contains(name), "{name} is not in:\n{metrics}");
    }
    assert!(metrics.contains("orchestra_sessions_started_total 1"), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_start_finds_its_session_after_a_workflow_update() {
    let node = Fixture::start("").await;
    let apply = async |value: &str| {
        let source = format!("name: named\nsteps:\n  - {{id: a, value: '{value}'}}\n");
        let request = node
            .request(Method::POST, "/v1/workflows")
            .header("content-type", "application/yaml")
            .body(source);
        assert!(node.send(request).await.0.is_success());
    };
    let start = |key: &str, body: &Value| {
        node.request(Method::POST, "/v1/sessions").header("idempotency-key", key).json(body)
    };
    let by_key = json!({"workflow": "named", "input": {"n": 1}});
    let minted = "ses_00001_00000000000000000007";
    let by_id = json!({"workflow": "named", "input": {"n": 1}, "id": minted});
    apply("1").await;
    let (_, first) = node.send(start("k", &by_key)).await;
    let (status, _) = node.post("/v1/sessions", &by_id).await;
    assert_eq!(status, StatusCode::CREATED);
    apply("2").await;
    let (status, again) = node.send(start("k", &by_key)).await;
    assert_eq!((status, &again["id"]), (StatusCode::OK, &first["id"]), "{again}");
    let (status, again) = node.post("/v1/sessions", &by_id).await;
    assert_eq!((status, &again["id"]), (StatusCode::OK, &json!(minted)), "{again}");
    // A different request is refused.
    let (status, other) = node.send(start("k", &json!({"workflow": "named", "input": {"n": 2}}))).await;
    assert_eq!((status, &other["code"]), (StatusCode::CONFLICT, &json!("idempotency_key_reused")));
    let (status, other) =
        node.post("/v1/sessions", &json!({"workflow": "code", "id": minted, "input": {"task": "t"}})).await;
    assert_eq!((status, &other["code"]), (StatusCode::CONFLICT, &json!("id_reused")), "{other}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_last_id_of_a_shard_is_reserved() {
    let node = Fixture::start("").await;
    let start = |id| json!({"workflow": {"name": "w", "steps": [{"id": "a", "value": "1"}]}, "id": id});
    let (status, refused) = node.post("/v1/sessions", &start("ses_00001_zzzzzzzzzzzzzzzzzzzz")).await;
    assert!(status.is_client_error() && refused.to_string().contains("is reserved"), "{refused}");
    let (status, started) = node.post("/v1/sessions", &start("ses_00001_zzzzzzzzzzzzzzzzzzzy")).await;
    assert_eq!(status, StatusCode::CREATED, "{started}");
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_are_cancelled_and_retried() {
    let node = Fixture::start("").await;
    let waits = json!({"name": "w", "steps": [{"id": "a", "wait": {"signal": "never"}}]});
    let id = node.start_inline(&waits, &json!(null)).await;
    node.until(&id, &["waiting"]).await;
    assert_eq!(
        node.post(&format!("/v1/sessions/{id}/cancel"), &json!({"reason": "enough"})).await.0,
        StatusCode::OK
    );
    let session = node.until(&id, &["canceled"]).await;
    assert_eq!(session["error"]["message"], "enough");
    let (status, refused) = node.post(&format!("/v1/sessions/{id}/signal"), &json!({"name": "never"})).await;
    assert_eq!((status, &refused["code"]), (StatusCode::CONFLICT, &json!("already_ended")));

    let fails = json!({"name": "f", "steps": [{"id": "a", "value": "input.missing.field"}]});
    let id = node.start_inline(&fails, &json!({})).await;
    let session = node.until(&id, &["failed"]).await;
    assert_eq!(session["error"]["code"], "evaluation_failed", "{session}");
    assert_eq!(node.post(&format!("/v1/sessions/{id}/retry"), &json!({})).await.0, StatusCode::OK);
    node.until(&id, &["failed"]).await;
    let (_, page) = node.get(&format!("/v1/sessions/{id}/events")).await;
    assert!(
        page["events"].as_array().unwrap().iter().any(|event| event["type"] == "session_retried"),
        "{page}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_time_survives_a_node_crash() {
    let broken = Options { error_rate: 1.0, latency_min_ms: 0, latency_max_ms: 0, ..Default::default() };
    let node = Fixture::with_vendor(broken, vec![], "").await;
    let workflow = |delay: &str| {
        let retry = json!({"max_attempts": 2, "backoff": "constant", "delay": delay, "jitter": 0.5});
        json!({"name": "w", "retry": retry, "steps": [{"id": "a", "agent": {"role": "r", "prompt": "p"}}]})
    };
    let far = node.start_inline(&workflow("1h"), &json!(null)).await;
    let near = node.start_inline(&workflow("2s"), &json!(null)).await;
    let waits_for = async |node: &Fixture| {
        let described = wait_until("the step to wait for its next attempt", TIMEOUT, async || {
            let (_, described) = node.get(&format!("/v1/sessions/{far}/describe")).await;
            let waits_for = described["coming"][0]["waits_for"].as_str()?.to_owned();
            waits_for.starts_with("its next attempt, at ").then_some(waits_for)
        });
        described.await.unwrap()
    };
    let before = waits_for(&node).await;
    let node = node.killed_and_restarted().await;
    assert_eq!(waits_for(&node).await, before);
    let ended = node.until(&near, &["failed"]).await;
    assert_eq!(ended["error"]["code"], "unavailable", "{ended}");
    let (_, page) = node.get(&format!("/v1/sessions/{near}/events")).await;
    let events = page["events"].as_array().unwrap();
    let failed: Vec<&Value> = events.iter().filter(|event| event["type"] == "step_failed").collect();
    let times = |index: usize, name: &str| failed[index]["data"][name].as_str().unwrap().to_owned();
    assert_eq!(failed.len(), 2, "{page}");
    assert!(times(1, "started_at") >= times(0, "retry_at"), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn session_with_ten_thousand_steps_completes() {
    // An unoptimized build on a slow machine needs more than the default to compile this workflow.
    let node = Fixture::start("[evaluation]\ncpu_ms = 60000\n").await;
    let steps: String = (0..10_000).map(|step| format!("  - {{id: s{step}, value: '{step}'}}\n")).collect();
    let source = format!("name: long\nsteps:\n{steps}");
    let apply =
        node.request(Method::POST, "/v1/workflows").header("content-type", "application/yaml").body(source);
    let (status, applied) = node.send(apply).await;
    assert_eq!(status, StatusCode::OK, "{applied}");
    let (status, started) = node.post("/v1/sessions", &json!({"workflow": "long"})).await;
    assert_eq!(status, StatusCode::CREATED, "{started}");
    let id = started["id"].as_str().unwrap();
    // One commit after the other.
    let session = node.until_within(Duration::from_secs(600), id, &["completed", "failed"]).await;
    assert_eq!((&session["status"], &session["output"]), (&json!("completed"), &json!(9_999)));
    let (_, audit) = node.get(&format!("/v1/sessions/{id}/audit")).await;
    assert_eq!((&audit["intact"], &audit["events"]), (&json!(true), &json!(10_002)), "{audit}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pagination_lists_every_session_once() {
    let node = Fixture::start("").await;
    let quick = json!({"name": "q", "steps": [{"id": "a", "value": "1"}]});
    let mut started = std::collections::BTreeSet::new();
    for _ in 0..25 {
        started.insert(node.start_inline(&quick, &json!(null)).await);
    }
    let (mut listed, mut cursor) = (Vec::new(), String::new());
    loop {
        let (_, page) = node.get(&format!("/v1/sessions?limit=7{cursor}")).await;
        listed.extend(
            page["sessions"].as_array().unwrap().iter().map(|of| of["id"].as_str().unwrap().to_owned()),
        );
        match page["next_cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => break,
        }
    }
    assert_eq!(listed.len(), 25);
    assert_eq!(listed.into_iter().collect::<std::collections::BTreeSet<_>>(), started);
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_isolate_tenants() {
    let secrets = tempfile::tempdir().unwrap();
    let (mut extra, mut env) = (String::new(), Vec::new());
    for tenant in ["acme", "other"] {
        let file = secrets.path().join(tenant);
        std::fs::write(&file, format!("token-of-{tenant}-0123456789\n")).unwrap();
        extra.push_str(&format!("[[tokens]]\ntenant = \"{tenant}\"\ntoken_env = \"TEST_TOKEN_{tenant}\"\n"));
        env.push((format!("TEST_TOKEN_{tenant}_FILE"), file.display().to_string()));
    }
    let mut node = Fixture::with_env(&extra, &env).await;
    assert_eq!(node.get("/v1/sessions").await.0, StatusCode::UNAUTHORIZED);
    node.set_token(Some("token-of-nobody-0123456789"));
    assert_eq!(node.get("/v1/sessions").await.1["code"], "unauthenticated");
    // The name of the scheme is case-insensitive (RFC 9110, 11.1).
    node.set_token(None);
    let small = node.request(Method::GET, "/v1/sessions");
    let small = small.header("authorization", "bearer token-of-acme-0123456789");
    assert_eq!(node.send(small).await.0, StatusCode::OK);
    node.set_token(Some("token-of-acme-0123456789"));
    let quick = json!({"name": "q", "steps": [{"id": "a", "value": "1"}]});
    let id = node.start_inline(&quick, &json!(null)).await;
    node.until(&id, &["completed"]).await;
    node.set_token(Some("token-of-other-0123456789"));
    assert_eq!(node.get(&format!("/v1/sessions/{id}")).await.0, StatusCode::NOT_FOUND);
    assert_eq!(node.get("/v1/sessions").await.1["sessions"], json!([]));
    // A tenant's SLA report has only its own requests: these two.
    let (_, report) = node.get("/v1/sla?window=1h").await;
    let series = report["series"].as_array().unwrap();
    assert!(series.iter().all(|of| of["tenant"] == "other" || of["tenant"] == ""), "{report}");
    let own = |of: &Value| of["indicator"] == "api_latency" && of["tenant"] == "other";
    assert_eq!(series.iter().find(|of| own(of)).unwrap()["n"], 2, "{report}");
    let latency = report["objectives"].as_array().unwrap().iter().find(|of| of["indicator"] == "api_latency");
    assert_eq!(latency.unwrap()["n"], 2, "{report}");
    assert_eq!(node.get("/health").await.0, StatusCode::OK);
}

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_drains_and_exits_cleanly() {
    let node = Fixture::start("").await;
    node.vendor.hold_streams(true);
    let one = json!({"name": "one", "steps": [{"id": "a", "agent": {"role": "r", "prompt": "p"}}]});
    let id = node.start_inline(&one, &json!(null)).await;
    let Fixture { node, vendor, temp, .. } = node;
    // Draining drops work that has not begun, so wait until the call is in flight.
    let begun = wait_until("the call to be in flight", TIMEOUT, async || {
        (chaos::crash::counts(&vendor).await.ok()?.calls == 1).then_some(())
    });
    begun.await.unwrap();
    let ready = format!("{}/health/ready", node.url());
    // While the call is in flight, the node reports that it is not ready, so load balancers stop sending
    // requests.
    let meanwhile = async {
        let not_ready = wait_until("the node not to be ready", TIMEOUT, async || {
            let response = reqwest::get(&ready).await.ok()?;
            let status = response.status();
            let body: Value = response.json().await.ok()?;
            (status == StatusCode::SERVICE_UNAVAILABLE).then_some(body)
        });
        let draining = "draining: the node takes no new work, and may be about to stop";
        assert_eq!(
            not_ready.await.unwrap(),
            json!({"status": "not ready", "readable": true, "writable": true, "errors": [draining]})
        );
        vendor.hold_streams(false);
    };
    let (code, ()) = tokio::join!(node.stop(Duration::from_secs(60)), meanwhile);
    assert_eq!(code.unwrap(), Some(0));
    // The call in flight was finished, not aborted: the session completes without another one.
    let config = std::fs::read_to_string(temp.path().join("config.toml")).unwrap();
    let (http, grpc) = (free_address().unwrap(), free_address().unwrap());
    let node = NodeProcess::start(temp.path(), http, grpc, &config).await.unwrap();
    let (api, path) = (Api::new(&node.url()).unwrap(), format!("/v1/sessions/{id}"));
    let completed = async || api.get(&path).await.ok().filter(|session| session["status"] == "completed");
    wait_until("the session to complete", TIMEOUT, completed).await.unwrap();
    assert_eq!(chaos::crash::counts(&vendor).await.unwrap().calls, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn starts_beyond_the_session_capacity_are_refused() {
    let node =
        Fixture::start("[capacity]\nsessions = 3\nminutes = 10\nmemory_mib = 100000\ndisk_mib = 100000\n")
            .await;
    let waits = json!({"name": "w", "steps": [{"id": "a", "wait": {"signal": "go"}}]});
    let start = async |key: &str, duration_ms: Option<u64>| {
        let request = node.request(Method::POST, "/v1/sessions").header("idempotency-key", key);
        let response = request
            .json(&json!({"workflow": waits, "budget": duration_ms.map(|ms| json!({"duration_ms": ms}))}))
            .send()
            .await
            .unwrap();
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        (status, headers.contains_key("retry-after"), response.json::<Value>().await.unwrap())
    };
    let first = start("1", None).await;
    assert_eq!(first.0, 201, "{first:?}");
    let too_long = start("2", Some(660_000)).await;
    assert_eq!((too_long.0, &too_long.2["code"]), (429, &json!("capacity_exceeded")), "{too_long:?}");
    assert_eq!(start("2", Some(300_000)).await.0, 201);
    let fork = async || {
        let path = format!("/v1/sessions/{}/fork", first.2["id"].as_str().unwrap());
        let request = node.request(Method::POST, &path).header("idempotency-key", "fork").json(&json!({}));
        let response = request.send().await.unwrap();
        (response.status().as_u16(), response.json::<Value>().await.unwrap()["id"].clone())
    };
    let forked = fork().await;
    assert_eq!(forked.0, 201, "{forked:?}");
    let refused = start("3", None).await;
    assert_eq!(
        (refused.0, refused.1, &refused.2["code"]),
        (429, true, &json!("capacity_exceeded")),
        "{refused:?}"
    );
    // A retry finds the session that was admitted before.
    assert_eq!(start("1", None).await.2["id"], first.2["id"]);
    assert_eq!(fork().await, (200, forked.1));
    let metrics = node.request(Method::GET, "/metrics").send().await.unwrap().text().await.unwrap();
    for line in ["used{of=\"sessions that have not ended\"} 3", "limit{of=\"MiB on the disk\"} 100000"] {
        assert!(metrics.contains(&format!("orchestra_capacity_{line}")), "{metrics}");
    }
    // A session that ends makes room for another.
    let id = first.2["id"].as_str().unwrap();
    let cancel = node.request(Method::POST, &format!("/v1/sessions/{id}/cancel")).send().await.unwrap();
    assert!(cancel.status().is_success());
    let made =
        wait_until("room for another", TIMEOUT, async || (start("3", None).await.0 == 201).then_some(()));
    made.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn starts_beyond_the_memory_or_disk_capacity_are_refused() {
    for (limit, what) in [("memory_mib", "MiB of memory"), ("disk_mib", "MiB on the disk")] {
        let node = Fixture::start(&format!("[capacity]\n{limit} = 1\n")).await;
        std::fs::write(node.directory().join("data/ballast"), vec![0; 2 << 20]).unwrap();
        let body = json!({"workflow": {"name": "w", "steps": [{"id": "a", "value": "1"}]}});
        // Disk usage is measured periodically, so the refusal may take a moment.
        let refused = wait_until("a start to be refused", TIMEOUT, async || {
            let (status, problem) = node.post("/v1/sessions", &body).await;
            (status == StatusCode::TOO_MANY_REQUESTS).then_some(problem)
        });
        let refused = refused.await.unwrap();
        assert_eq!(refused["code"], "capacity_exceeded", "{refused}");
        assert!(
            refused["detail"].as_str().unwrap().contains(&format!("{what}; the limit in [capacity] is 1")),
            "{refused}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn change_stream_sends_increasing_positions() {
    let node = Fixture::start(RARE_TICKS).await;
    let mut response = node.request(Method::GET, "/v1/changes").send().await.unwrap();
    assert_eq!(response.headers()["content-type"], "text/event-stream");
    let mut last = 0;
    for _ in 0..2 {
        node.start_inline(&json!({"name": "w", "steps": [{"id": "a", "value": "1"}]}), &json!(1)).await;
        let message = tokio::time::timeout(TIMEOUT, response.chunk()).await.unwrap().unwrap().unwrap();
        let message = std::str::from_utf8(&message).unwrap();
        let applied =
            message.strip_prefix("event: changed\ndata: ").and_then(|rest| rest.strip_suffix("\n\n"));
        let applied: u64 = applied.unwrap_or_else(|| panic!("{message:?}")).parse().unwrap();
        assert!(applied > last, "{applied} after {last}");
        last = applied;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_beyond_the_tenant_rate_limit_get_retry_after() {
    let (mut extra, mut env) = (String::from("[limits]\nper_tenant_per_minute = 4\n"), Vec::new());
    for tenant in ["busy", "quiet"] {
        extra.push_str(&format!("[[tokens]]\ntenant = \"{tenant}\"\ntoken_env = \"TEST_TOKEN_{tenant}\"\n"));
        env.push((format!("TEST_TOKEN_{tenant}"), format!("{tenant}-0123456789abcdef")));
    }
    let mut node = Fixture::with_env(&extra, &env).await;
    node.set_token(Some("busy-0123456789abcdef"));
    for left in [3, 2, 1, 0] {
        let response = node.request(Method::GET, "/v1/workflows").send().await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(response.headers()["ratelimit-policy"], "\"tenant\";q=4;w=60");
        let remaining = response.headers()["ratelimit"].to_str().unwrap().to_owned();
        assert!(remaining.starts_with(&format!("\"tenant\";r={left};")), "{remaining}");
    }
    let refused = node.request(Method::GET, "/v1/workflows").send().await.unwrap();
    assert_eq!(refused.status(), StatusCode::TOO_MANY_REQUESTS);
    let seconds: u64 = refused.headers()["retry-after"].to_str().unwrap().parse().unwrap();
    assert!((1..=15).contains(&seconds), "{seconds}");
    let problem: Value = refused.json().await.unwrap();
    assert_eq!(problem["code"], "rate_limited", "{problem}");
    // gRPC shares the bucket. Health checks need none, and other tenants have their own.
    let channel = tonic::transport::Channel::from_shared(format!("http://{}", node.grpc)).unwrap();
    let mut client =
        proto::api::session_service_client::SessionServiceClient::new(channel.connect().await.unwrap());
    let mut request = tonic::Request::new(proto::api::GetSessionRequest { id: "ses_".into(), stale: false });
    request.metadata_mut().insert("authorization", "Bearer busy-0123456789abcdef".parse().unwrap());
    let refused = client.get_session(request).await.unwrap_err();
    assert_eq!(refused.metadata().get("orchestra-code").unwrap(), "rate_limited", "{refused:?}");
    let remaining = refused.metadata().get("ratelimit").unwrap().to_str().unwrap();
    assert!(remaining.starts_with("\"tenant\";r=0;"), "{remaining}");
    assert_eq!(node.request(Method::GET, "/health/ready").send().await.unwrap().status(), StatusCode::OK);
    node.set_token(Some("quiet-0123456789abcdef"));
    assert_eq!(node.request(Method::GET, "/v1/workflows").send().await.unwrap().status(), StatusCode::OK);
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limit_applies_per_client_address() {
    let node = Fixture::start("[limits]\nper_address_per_minute = 2\n").await;
    for status in [StatusCode::OK, StatusCode::OK, StatusCode::TOO_MANY_REQUESTS] {
        let response = node.request(Method::GET, "/v1/workflows").send().await.unwrap();
        assert_eq!((response.status(), response.headers().contains_key("ratelimit")), (status, true));
    }
    // gRPC shares the bucket; its health checks are not limited.
    let channel = tonic::transport::Channel::from_shared(format!("http://{}", node.grpc)).unwrap();
    let channel = channel.connect().await.unwrap();
    let mut client = proto::api::session_service_client::SessionServiceClient::new(channel.clone());
    let refused = client.list_workflows(proto::api::ListWorkflowsRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::ResourceExhausted, "{refused:?}");
    assert_eq!(refused.metadata().get("ratelimit-policy").unwrap(), "\"address\";q=2;w=60");
    let seconds: u64 = refused.metadata().get("retry-after").unwrap().to_str().unwrap().parse().unwrap();
    assert!((1..=30).contains(&seconds), "{seconds}");
    let mut health = tonic_health::pb::health_client::HealthClient::new(channel);
    assert!(health.check(tonic_health::pb::HealthCheckRequest::default()).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_of_events_are_limited_in_bytes() {
    let node = Fixture::start("").await;
    let steps: Vec<_> = (0..7).map(|n| json!({"id": format!("s{n}"), "value": "input"})).collect();
    let id = node.start_inline(&json!({"name": "w", "steps": steps}), &json!("x".repeat(250_000))).await;
    node.until(&id, &["completed"]).await;
    for (from, count, ended) in [(0, 5, false), (5, 4, true)] {
        let (_, page) = node.get(&format!("/v1/sessions/{id}/events?from={from}")).await;
        let found = (page["events"].as_array().unwrap().len(), &page["next"], &page["ended"]);
        assert_eq!(found, (count, &json!(from + count), &json!(ended)));
    }
}
