//! HTTP semantics: idempotency keys, status codes, content types, large outputs and large numbers.

use reqwest::{Method, StatusCode, header};
use serde_json::{Value, json};

use crate::fixture::Fixture;

#[tokio::test(flavor = "multi_thread")]
async fn requests_repeated_with_an_idempotency_key_run_once() {
    let node = Fixture::start("").await;
    let workflow = json!({"name": "w", "steps": [
        {"id": "first", "wait": {"signal": "go"}},
        {"id": "second", "wait": {"signal": "go"}},
        {"id": "ok", "wait": {"approval": "second"}},
    ]});
    let id = node.start_inline(&workflow, &json!(null)).await;
    let post = async |what: &str, key: &str, body: Value| {
        let request = node.request(Method::POST, &format!("/v1/sessions/{id}/{what}"));
        let (status, response) = node.send(request.header("idempotency-key", key).json(&body)).await;
        (status, response["code"].as_str().unwrap_or_default().to_owned())
    };
    let done = (StatusCode::OK, String::new());
    let conflict = |code: &str| (StatusCode::CONFLICT, code.to_owned());
    let go = |payload: u32| json!({"name": "go", "payload": payload});
    assert_eq!(post("signal", "a", go(1)).await, done);
    assert_eq!(post("signal", "a", go(1)).await, done);
    assert_eq!(post("signal", "a", go(2)).await, conflict("idempotency_key_reused"));
    assert_eq!(post("cancel", "a", json!({})).await, conflict("idempotency_key_reused"));
    assert_eq!(post("signal", "", go(2)).await.0, StatusCode::BAD_REQUEST);
    assert_eq!(post("signal", "b", go(2)).await, done);
    node.until(&id, &["waiting"]).await;

    assert_eq!(post("approve", "c", json!({"step": "ok"})).await, done);
    assert_eq!(post("approve", "c", json!({"step": "ok"})).await, done);
    // A second decision is refused: the step is already decided.
    let reject = json!({"step": "ok", "decision": "reject"});
    assert_eq!(post("approve", "d", reject).await, conflict("already_decided"));
    let session = node.until(&id, &["completed"]).await;
    assert_eq!(session["events"], 11, "{session}");
}

#[tokio::test(flavor = "multi_thread")]
async fn large_outputs_come_back_whole() {
    let node = Fixture::start("").await;
    let each = json!({"items": "input.items", "steps": [{"id": "text", "value": "input.text"}]});
    let workflow = json!({"name": "w", "steps": [{"id": "all", "map": each}]});
    let input = json!({"items": (0..45).collect::<Vec<_>>(), "text": "x".repeat(200_000)});
    let body = json!({"workflow": workflow, "input": input});
    let (status, started) = node.post("/v1/sessions?wait_ms=60000", &body).await;
    assert_eq!((status, &started["status"]), (StatusCode::CREATED, &json!("completed")), "{started}");
    let url = format!("/v1/sessions/{}", started["id"].as_str().unwrap());
    let (_, session) = node.get(&url).await;
    let (status, output) = node.get(&format!("{url}/output")).await;
    assert!(started["output"] == output && session["output"] == output);
    assert_eq!(status, StatusCode::OK);
    let output = output.as_array().unwrap();
    assert!(output.len() == 45 && output.iter().all(|text| *text == input["text"]));

    let waiting = json!({"name": "w", "steps": [{"id": "a", "wait": {"signal": "go"}}]});
    let id = node.start_inline(&waiting, &json!(null)).await;
    assert_eq!(node.get(&format!("/v1/sessions/{id}/output")).await.0, StatusCode::CONFLICT);
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_follow_the_http_standards() {
    let node = Fixture::start("").await;
    let workflow = json!({"name": "w", "steps": [{"id": "a", "value": "1"}]});
    let id = node.start_inline(&workflow, &json!(null)).await;
    let events = node.until(&id, &["completed"]).await["events"].as_u64().unwrap();
    // A browser reconnects forever to a stream that has ended, unless it gets a 204.
    let stream = node.request(Method::GET, &format!("/v1/sessions/{id}/events"));
    let stream = stream.header(header::ACCEPT, "Text/Event-Stream");
    let from_the_start = stream.try_clone().unwrap().send().await.unwrap();
    assert_eq!(
        (from_the_start.status(), &from_the_start.headers()["x-accel-buffering"]),
        (StatusCode::OK, &"no".parse().unwrap())
    );
    let after_the_end = stream.header("last-event-id", (events - 1).to_string()).send().await.unwrap();
    assert_eq!(after_the_end.status(), StatusCode::NO_CONTENT);

    for (method, path, status) in [
        (Method::DELETE, "/v1/sessions", StatusCode::METHOD_NOT_ALLOWED),
        (Method::GET, "/v1/nothing", StatusCode::NOT_FOUND),
        (Method::GET, "/v1/sessions/%FF", StatusCode::BAD_REQUEST),
        (Method::GET, "/v1/sessions?limit=many", StatusCode::BAD_REQUEST),
    ] {
        let response = node.request(method, path).send().await.unwrap();
        assert_eq!(
            (response.status(), &response.headers()[header::CONTENT_TYPE]),
            (status, &"application/problem+json".parse().unwrap()),
            "{path}"
        );
    }
    // Clients that retry every conflict are told that this one is permanent.
    let again = node.request(Method::POST, &format!("/v1/sessions/{id}/retry")).json(&json!({}));
    let response = again.send().await.unwrap();
    assert_eq!(
        (response.status(), &response.headers()["x-should-retry"]),
        (StatusCode::CONFLICT, &"false".parse().unwrap())
    );

    let metrics = async |accept: &str| {
        let response =
            node.request(Method::GET, "/metrics").header(header::ACCEPT, accept).send().await.unwrap();
        let kind = response.headers()[header::CONTENT_TYPE].to_str().unwrap().to_owned();
        (kind, response.text().await.unwrap().ends_with("# EOF\n"))
    };
    let (kind, ends) = metrics("application/openmetrics-text; version=1.0.0").await;
    assert!(kind.starts_with("application/openmetrics-text") && ends, "{kind}");
    let (kind, ends) = metrics("*/*").await;
    assert!(kind.starts_with("text/plain") && !ends, "{kind}");
}

/// Integers that a double cannot represent are kept exactly or refused.
#[tokio::test(flavor = "multi_thread")]
async fn large_integers_are_exact_or_refused() {
    let node = Fixture::start("").await;
    let start = |number: &str| {
        let workflow = r#"{"name": "w", "steps": [{"id": "a", "value": "{'id': input.id}"}]}"#;
        let body = format!("{{\"workflow\": {workflow}, \"input\": {{\"id\": {number}}}}}");
        let request = node.request(Method::POST, "/v1/sessions?wait_ms=60000");
        request.header(header::CONTENT_TYPE, "application/json").body(body)
    };
    for number in ["3544790567247868102", "18446744073709551615", "-9223372036854775808"] {
        let (_, started) = node.send(start(number)).await;
        assert_eq!(started["output"]["id"].to_string(), number, "{started}");
    }
    let (status, refused) = node.send(start("12345678901234567890123")).await;
    assert_eq!((status, &refused["code"]), (StatusCode::UNPROCESSABLE_ENTITY, &json!("number_too_long")));
    assert!(refused["detail"].as_str().unwrap().contains("does not fit in 64 bits"), "{refused}");
}
