//! Sessions that are single tasks: many at once, and what becomes of those that fail.

use std::process::Output;

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::wait_until;

use crate::{
    command_line::{run, text},
    fixture::{Fixture, TIMEOUT},
    workers::WorkerProcess,
};

/// Number of tasks, every other of which fails at first.
const TASKS: usize = 100;

/// Ids of the sessions with a status.
async fn of_status(node: &Fixture, status: &str) -> Vec<String> {
    let (_, page) = node.get(&format!("/v1/sessions?workflow=emails&limit=500&status={status}")).await;
    page["sessions"].as_array().unwrap().iter().map(|of| of["id"].as_str().unwrap().to_owned()).collect()
}

async fn until_completed(node: &Fixture, completed: usize, failed: usize) {
    wait_until("the tasks to end", TIMEOUT, async || {
        let counts = (of_status(node, "completed").await.len(), of_status(node, "failed").await.len());
        (counts == (completed, failed)).then_some(())
    })
    .await
    .unwrap();
}

fn printed(output: &Output) -> String {
    assert!(output.status.success(), "{}", text(output));
    String::from_utf8(output.stdout.clone()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_tasks_are_kept_until_they_are_retried_or_deleted() {
    let node = Fixture::start("").await;
    let inputs: String = (0..TASKS).map(|number| format!("{number}\n")).collect();
    std::fs::write(node.directory().join("inputs.jsonl"), inputs).unwrap();
    let batch = ["start", "--queue", "emails", "--inputs", "inputs.jsonl", "--idempotency-key", "today"];
    let started = printed(&run(&node, &batch));
    let ids: Vec<&str> = started.lines().collect();
    assert_eq!(ids.len(), TASKS);
    assert_eq!(printed(&run(&node, &batch)), started, "the same key starts nothing new");

    let fixed = node.directory().join("fixed");
    let script =
        format!("read n; [ $((n % 2)) = 0 ] || [ -e {} ] || exit 65; echo $((n * 2))", fixed.display());
    let _worker = WorkerProcess::start(&format!("http://{}", node.grpc), "emails", &["sh", "-c", &script]);
    until_completed(&node, TASKS / 2, TASKS / 2).await;

    std::fs::write(fixed, "").unwrap();
    let retried = printed(&run(&node, &["sessions", "retry", "--workflow", "emails"]));
    assert_eq!(retried, format!("retried {} sessions\n", TASKS / 2));
    until_completed(&node, TASKS, 0).await;
    for (number, id) in ids.iter().enumerate().skip(TASKS - 4) {
        let (_, session) = node.get(&format!("/v1/sessions/{id}")).await;
        assert_eq!(session["output"], json!(number * 2), "output of the task in line {number}");
    }

    let deleted = printed(&run(&node, &["sessions", "delete", ids[0]]));
    assert_eq!(deleted, "");
    assert_eq!(node.get(&format!("/v1/sessions/{}", ids[0])).await.0, StatusCode::NOT_FOUND);
    let delete = ["sessions", "delete", "--workflow", "emails", "--status", "completed", "--output", "json"];
    let deleted: Value = serde_json::from_str(&printed(&run(&node, &delete))).unwrap();
    assert_eq!(deleted, json!({"sessions": TASKS - 1}));
    until_completed(&node, 0, 0).await;
    let repeated = String::from_utf8(run(&node, &batch).stderr).unwrap();
    assert!(repeated.contains("which has been removed since"), "a key outlives its session: {repeated}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_sessions_that_have_ended_can_be_deleted() {
    let node = Fixture::start("").await;
    let start = json!({"queue": "nobody", "input": "x".repeat(200_000)});
    let (status, started) = node.post("/v1/sessions", &start).await;
    assert_eq!(status, StatusCode::CREATED, "{started}");
    let id = started["id"].as_str().unwrap();
    let delete = || node.send(node.request(Method::DELETE, &format!("/v1/sessions/{id}")));
    let (status, refused) = delete().await;
    assert_eq!((status, &refused["code"]), (StatusCode::CONFLICT, &json!("not_ended")), "{refused}");
    let canceled = run(&node, &["sessions", "cancel", "--workflow", "nobody"]);
    assert_eq!(printed(&canceled), "canceled 1 session\n");
    assert_eq!(delete().await, (StatusCode::OK, json!({})));
    let (status, missing) = delete().await;
    assert_eq!((status, &missing["code"]), (StatusCode::NOT_FOUND, &json!("not_found")));

    // This one has more rows than one command removes.
    let map = json!({"items": "input", "steps": [{"id": "item", "value": "item"}]});
    let workflow = json!({"name": "large", "steps": [{"id": "map", "map": map}]});
    let id = node.start_inline(&workflow, &json!(vec![1; 500])).await;
    node.until(&id, &["completed"]).await;
    let deleted = node.send(node.request(Method::DELETE, &format!("/v1/sessions/{id}"))).await;
    assert_eq!(deleted, (StatusCode::OK, json!({})));
    assert_eq!(node.get(&format!("/v1/sessions/{id}")).await.0, StatusCode::NOT_FOUND);

    for (body, expected) in [
        (json!({"input": 1}), "exactly one of `workflow` and `queue`"),
        (json!({"workflow": "code", "queue": "q"}), "exactly one of `workflow` and `queue`"),
        (json!({"queue": "no spaces"}), "no spaces"),
    ] {
        let (status, refused) = node.post("/v1/sessions", &body).await;
        assert!(status.is_client_error(), "{refused}");
        assert!(refused["detail"].as_str().unwrap().contains(expected), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_equals_its_starts_one_by_one() {
    let start = |number: usize| {
        let if_locked = ["wait", "refuse", "wait", "unknown"][number % 4];
        json!({"queue": "q", "input": number / 80, "lock_key": (number % 5).to_string(), "if_locked": if_locked})
    };
    let key = |number: usize| format!("key-{}", number % 40);
    let (single, batched) = (Fixture::start("").await, Fixture::start("").await);
    let (mut expected, mut sessions) = (Vec::new(), Vec::new());
    for number in 0..TASKS {
        let request = single.request(Method::POST, "/v1/sessions").header("idempotency-key", key(number));
        let (status, body) = single.send(request.json(&start(number))).await;
        expected.push(json!([status.as_u16(), body["status"], body["code"]]));
        sessions.push(start(number));
        sessions[number]["idempotency_key"] = key(number).into();
    }
    assert!([200, 201, 400, 409].iter().all(|status| expected.iter().any(|of| of[0] == *status)));
    let (_, answer) = batched.post("/v1/sessions/batch", &json!({"sessions": sessions})).await;
    let summary = |of: &Value| json!([of["status"], of["body"]["status"], of["body"]["code"]]);
    assert_eq!(answer["results"].as_array().unwrap().iter().map(summary).collect::<Vec<_>>(), expected);

    let (_, refused) = batched.post("/v1/sessions/batch", &json!({"sessions": vec![start(0); 1_001]})).await;
    assert_eq!(refused["detail"], "sessions: expected at most 1000, found 1001");
}
