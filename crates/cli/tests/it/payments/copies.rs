//! Forks and imports have the keys and the lock of their original.

use serde_json::json;

use super::{agent, approved_payment, export, import, node_and_bank, steer, waiting, workflow};
use crate::workers::events;

#[tokio::test(flavor = "multi_thread")]
async fn no_fork_pays_again_wherever_it_begins() {
    let (node, bank) = node_and_bank().await;
    let [request, decision, pay] = approved_payment(&bank, "input");
    let each = json!({"id": "each", "map": {"items": "[1, 2]", "steps": [{"id": "inner", "fork": {"main": [pay]}}]}});
    let id = node.start_inline(&workflow(&json!([request, decision, each])), &json!(900)).await;
    waiting(&node, &id).await;
    steer(&node, &id, "approve", json!({})).await;
    node.until(&id, &["completed"]).await;
    let events = events(&node, &id).await;
    for event in events.iter().skip_while(|event| event["type"] != "approval_decided") {
        let (_, fork) = steer(&node, &id, "fork", json!({"at": event["seq"]})).await;
        node.until(&fork, &["completed"]).await;
    }
    assert!(bank.books(|books| books.requests.len()) > 4);
    assert_eq!(bank.paid(), [json!(900), json!(900)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_history_is_imported_once_and_not_beside_its_original() {
    let (node, bank) = node_and_bank().await;
    let id = node.start_inline(&workflow(&json!(approved_payment(&bank, "input"))), &json!(900)).await;
    waiting(&node, &id).await;
    let history = export(&node, &id).await;
    let (status, detail) = import(&node, &history).await;
    assert!(status == 409 && detail.contains(&id), "{detail}");
    steer(&node, &id, "cancel", json!({})).await;
    let (status, copy) = import(&node, &history).await;
    assert_eq!((status, import(&node, &history).await), (201, (200, copy)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_takes_the_lock_of_its_original() {
    let (node, bank) = node_and_bank().await;
    let mut locked = workflow(&json!(approved_payment(&bank, "input")));
    locked["lock"] = json!({"key": "account"});
    let holder = node.start_inline(&locked, &json!(1)).await;
    let queued = node.start_inline(&locked, &json!(2)).await;
    let (status, detail) = steer(&node, &holder, "fork", json!({})).await;
    assert!(status == 409 && detail.contains("lock"), "{detail}");

    let history = export(&node, &queued).await;
    steer(&node, &queued, "cancel", json!({})).await;
    let (_, copy) = import(&node, &history).await;
    node.until(&copy, &["queued"]).await;
    steer(&node, &holder, "cancel", json!({})).await;
    waiting(&node, &copy).await;
    assert_eq!(steer(&node, &holder, "fork", json!({"at": 0})).await.0, 409);

    steer(&node, &copy, "cancel", json!({})).await;
    let (_, fork) = steer(&node, &copy, "fork", json!({"at": 3})).await;
    waiting(&node, &fork).await;
    let next = node.start_inline(&locked, &json!(3)).await;
    assert_eq!(node.get(&format!("/v1/sessions/{next}")).await.1["status"], "queued");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_model_that_makes_its_calls_in_another_order_pays_for_each_once() {
    let (node, bank) = node_and_bank().await;
    let desk = workflow(&json!([agent(json!({"http": bank.payment("arguments")}))]));
    let id = node.start_inline(&desk, &json!({"order": "a,b,a"})).await;
    node.until(&id, &["completed"]).await;
    let (_, fork) = steer(&node, &id, "fork", json!({"at": 0})).await;
    node.until(&fork, &["completed"]).await;
    assert_eq!((bank.paid().len(), bank.books(|books| books.requests.len())), (3, 6));
}
