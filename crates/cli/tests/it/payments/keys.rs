//! The keys of effects through attempts, recoveries and retries, and the keys of starts.

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::json;

use super::{agent, node_and_bank, start_with_key, steer, workflow};
use crate::{fixture::Fixture, workers::WorkerProcess};

#[tokio::test(flavor = "multi_thread")]
async fn all_attempts_of_a_task_have_one_key_and_other_items_have_others() {
    let node = Fixture::start("").await;
    let script = format!(
        "cd {}; key=$ORCHESTRA_IDEMPOTENCY_KEY; grep -qs $key keys && echo 1 || {{ echo $key >> keys; exit 1; }}",
        node.directory().display()
    );
    let _worker = WorkerProcess::start(&format!("http://{}", node.grpc), "q", &["sh", "-c", &script]);
    let each = json!({"items": "[5, 5]", "steps": [{"id": "pay", "task": {"queue": "q", "input": "item"}}]});
    let id = node.start_inline(&workflow(&json!([{"id": "each", "map": each}])), &json!({})).await;
    assert_eq!(node.until(&id, &["completed", "failed"]).await["output"], json!([1, 1]));
    assert_eq!(std::fs::read_to_string(node.directory().join("keys")).unwrap().lines().count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn recoveries_pay_once_and_a_retry_keeps_what_they_interrupted() {
    let (node, bank) = node_and_bank().await;
    bank.books(|books| books.is_mail_down = true);
    let main =
        [agent(json!({"http": bank.payment("arguments.amount")})), bank.step("fee", "1"), bank.mail("mail")];
    let recover = json!({"steps": [bank.step("goodwill", "2"), bank.mail("again")]});
    let order = json!([{"id": "order", "fork": {"main": main}, "recover": recover}]);
    let id = node.start_inline(&workflow(&order), &json!({"order": "7"})).await;
    for is_mail_down in [true, false] {
        node.until(&id, &["failed"]).await;
        bank.books(|books| books.is_mail_down = is_mail_down);
        assert_eq!(steer(&node, &id, "retry", json!({})).await.0, 200);
    }
    node.until(&id, &["completed"]).await;
    assert_eq!(bank.paid(), [900, 1, 2].map(|amount| json!(amount)));
    let (requests, calls) = bank.books(|books| (books.requests.len(), books.calls.len()));
    assert_eq!((requests, calls), (2 + 2 * 3, 2), "only the recoveries ran again");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_children_of_all_attempts_pay_once_and_one_that_was_left_behind_can_be_retried() {
    let (node, bank) = node_and_bank().await;
    bank.books(|books| books.is_mail_down = true);
    let child = workflow(&json!([bank.step("pay", "input"), bank.mail("mail")]));
    assert!(node.post("/v1/workflows", &child).await.0.is_success());
    let step =
        json!({"id": "one", "retry": {"max_attempts": 2}, "child": {"workflow": "pay", "input": "item"}});
    let each = json!({"items": "[5, 5]", "on_failure": "continue", "steps": [step]});
    let id = node.start_inline(&workflow(&json!([{"id": "each", "map": each}])), &json!({})).await;
    node.until(&id, &["completed"]).await;
    assert_eq!((bank.paid().len(), bank.books(|books| books.requests.len())), (2, 4));

    bank.books(|books| books.is_mail_down = false);
    let (_, page) = node.get(&format!("/v1/sessions?parent={id}")).await;
    let child = page["sessions"][0]["id"].as_str().unwrap();
    assert_eq!(steer(&node, child, "retry", json!({})).await.0, 200);
    assert_eq!(node.until(child, &["completed", "failed", "canceled"]).await["status"], "completed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_finds_its_session_whatever_became_of_the_workflow_and_outlives_it() {
    let (node, bank) = node_and_bank().await;
    let plain = workflow(&json!([bank.step("pay", "input.order")]));
    let (mut locked, mut other_inputs) = (plain.clone(), plain.clone());
    locked["lock"] = json!({"key": "{{ input.order }}"});
    other_inputs["inputs"] = json!({"order": {"type": "any"}, "currency": {"type": "string"}});
    let start = async |order: usize| {
        start_with_key(
            &node,
            &format!("order-{order}"),
            &json!({"workflow": "pay", "input": {"order": order}}),
        )
        .await
    };
    node.post("/v1/workflows", &locked).await;
    let ids: Vec<String> = join_all((0..8).map(start)).await.into_iter().map(|(_, id)| id).collect();
    for version in [plain, other_inputs] {
        assert!(node.post("/v1/workflows", &version).await.0.is_success());
        assert_eq!(
            join_all((0..8).map(start)).await,
            ids.iter().map(|id| (200, id.clone())).collect::<Vec<_>>()
        );
    }
    node.until(&ids[0], &["completed"]).await;
    assert!(
        node.send(node.request(Method::DELETE, &format!("/v1/sessions/{}", ids[0]))).await.0.is_success()
    );
    let (status, detail) = start(0).await;
    assert!(status == 409 && detail.contains(&ids[0]), "{detail}");
}

#[tokio::test(flavor = "multi_thread")]
async fn of_starts_that_race_with_one_key_and_other_locks_one_is_taken() {
    let (node, bank) = node_and_bank().await;
    let source = workflow(&json!([bank.step("pay", "1")]));
    for key in ["a", "b", "c", "d"] {
        let start = async |lock: &str| {
            start_with_key(&node, key, &json!({"workflow": source, "lock_key": lock})).await.0
        };
        let mut statuses = join_all(["", "1", "2", "3", "4", "5"].map(start)).await;
        statuses.sort_unstable();
        assert_eq!(statuses, [201, 409, 409, 409, 409, 409]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_starts_of_a_batch_take_a_declared_lock_in_their_order() {
    let (node, bank) = node_and_bank().await;
    let mut locked = workflow(&json!([bank.step("pay", "input.amount")]));
    locked["lock"] = json!({"key": "{{ input.account | lower }}"});
    node.post("/v1/workflows", &locked).await;
    let start = |amount| json!({"workflow": "pay", "input": {"account": "Ada", "amount": amount}});
    let sessions: Vec<_> = (1..=40).map(start).collect();
    let (_, batch) = node.post("/v1/sessions/batch", &json!({"sessions": sessions})).await;
    for result in batch["results"].as_array().unwrap() {
        node.until(result["body"]["id"].as_str().unwrap(), &["completed"]).await;
    }
    assert_eq!(bank.paid(), (1..=40).map(|amount| json!(amount)).collect::<Vec<_>>());
}
