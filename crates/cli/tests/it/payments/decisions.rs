//! A decision holds for what was shown, once, and an edit is what is paid.

use serde_json::json;
use testkit::wait_until;

use super::{agent, approved_payment, export, import, inbox, node_and_bank, steer, waiting, workflow};
use crate::{
    fixture::TIMEOUT,
    roles::{node_with, token},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_decision_does_not_decide_the_next_one_even_for_the_same_value() {
    let (node, bank) = node_and_bank().await;
    let each = json!({"items": "input", "parallel": 1, "steps": approved_payment(&bank, "item")});
    let id = node.start_inline(&workflow(&json!([{"id": "each", "map": each}])), &json!([60, 60, 60])).await;
    let first = waiting(&node, &id).await;
    assert_eq!(steer(&node, &id, "approve", json!({})).await.0, 200);
    let second = waiting(&node, &id).await;
    for repeated in [json!({}), json!({"digest": first["digest"]}), json!({"step": first["step"]})] {
        assert_eq!(steer(&node, &id, "approve", repeated).await.0, 409);
    }
    assert_eq!(steer(&node, &id, "approve", json!({"digest": second["digest"]})).await.0, 200);
    let third = waiting(&node, &id).await;
    assert_eq!(steer(&node, &id, "approve", json!({"digest": second["digest"]})).await.0, 409);

    let rejection = json!({"decision": "reject", "step": third["step"], "digest": third["digest"]});
    assert_eq!(steer(&node, &id, "approve", rejection.clone()).await.0, 200);
    assert_eq!(steer(&node, &id, "retry", json!({})).await.0, 200);
    let again = waiting(&node, &id).await;
    for repeated in [rejection, json!({"decision": "reject"})] {
        assert_eq!(steer(&node, &id, "approve", repeated).await.0, 409);
    }
    assert_eq!((waiting(&node, &id).await, bank.paid()), (again, vec![json!(60), json!(60)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edit_that_a_later_step_would_ignore_is_refused() {
    let (node, bank) = node_and_bank().await;
    let [request, decision, _] = approved_payment(&bank, "input");
    let pay = bank.step("pay", "{'to': input.to, 'amount': steps.decision.output.amount}");
    let id = node
        .start_inline(&workflow(&json!([request, decision, pay])), &json!({"to": "a", "amount": 900}))
        .await;
    waiting(&node, &id).await;
    let edit = |to| json!({"decision": "edit", "value": {"to": to, "amount": 20}});
    let (status, detail) = steer(&node, &id, "approve", edit("b")).await;
    assert!(status == 400 && detail.contains("step `pay` reads `input.to`"), "{detail}");
    assert_eq!(steer(&node, &id, "approve", edit("a")).await.0, 200);
    node.until(&id, &["completed"]).await;
    assert_eq!(bank.paid(), [json!({"to": "a", "amount": 20})]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edit_passes_the_schema_of_its_tool_and_the_model_is_told() {
    let (node, bank) = node_and_bank().await;
    let whole = (
        json!({"approve": "always", "http": bank.payment("arguments")}),
        json!({"order": "7", "amount": 20}),
    );
    let part = (json!({"steps": approved_payment(&bank, "arguments.amount")}), json!(20));
    let computed = (
        json!({"steps": approved_payment(&bank, "{'amount': arguments.amount, 'currency': 'EUR'}")}),
        json!({"amount": 20}),
    );
    node.post("/v1/workflows", &workflow(&json!(approved_payment(&bank, "input.amount")))).await;
    let child = (json!({"child": {"workflow": "pay"}}), json!(30));
    for ((tool, good), bad) in [
        (whole, json!({"amount": 20})),
        (part, json!(20_000)),
        (computed, json!({"amount": 20_000})),
        (child, json!(20_000)),
    ] {
        let id = node.start_inline(&workflow(&json!([agent(tool)])), &json!({"order": "7"})).await;
        let first = async || inbox(&node).await.pop();
        let approval = wait_until("an approval", TIMEOUT, first).await.unwrap();
        let asking = approval["session"].as_str().unwrap();
        let (status, detail) =
            steer(&node, asking, "approve", json!({"decision": "edit", "value": bad})).await;
        assert!(status == 400 && detail.contains("the arguments of `refund`"), "{detail}");
        assert_eq!(steer(&node, asking, "approve", json!({"decision": "edit", "value": good})).await.0, 200);
        node.until(&id, &["completed"]).await;
        assert_eq!(bank.paid().last(), Some(&good));
        let told = bank.books(|books| books.calls.pop().unwrap().as_array_mut().unwrap().pop().unwrap());
        assert!(told["content"].as_str().unwrap().contains(&format!("It went on with: {good}")), "{told}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_correction_does_not_get_round_a_rejection() {
    let (node, bank) = node_and_bank().await;
    let [request, decision, pay] = approved_payment(&bank, "input");
    let id = node.start_inline(&workflow(&json!([request, decision, pay])), &json!(900)).await;
    waiting(&node, &id).await;
    assert_eq!(steer(&node, &id, "approve", json!({"decision": "reject"})).await.0, 200);
    let (pay, timer) = (bank.step("pay", "input"), json!({"id": "decision", "wait": {"for": "1ms"}}));
    let (mut conditional, mut beside) = (decision.clone(), pay.clone());
    conditional["when"] = "input > 1000".into();
    beside["after"] = json!(["request"]);
    for steps in [
        json!([request, pay]),
        json!([request, conditional, pay]),
        json!([request, timer, pay]),
        json!([request, decision, beside]),
    ] {
        let corrected = json!({"workflow_source": workflow(&steps).to_string()});
        let (status, detail) = steer(&node, &id, "retry", corrected).await;
        assert!(status == 409 && detail.contains("was rejected"), "{detail}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_correction_does_not_get_round_an_edit() {
    let (node, bank) = node_and_bank().await;
    let [request, decision, _] = approved_payment(&bank, "input");
    let paying = |value| workflow(&json!([request, decision, bank.step("pay", value)]));
    let id = node.start_inline(&paying("steps.decision.output.sum"), &json!({"amount": 900})).await;
    waiting(&node, &id).await;
    steer(&node, &id, "approve", json!({"decision": "edit", "value": {"amount": 20}})).await;
    node.until(&id, &["failed"]).await;
    for (value, status) in [("input.amount", 409), ("steps.decision.output.amount", 200)] {
        let corrected = json!({"workflow_source": paying(value).to_string()});
        assert_eq!(steer(&node, &id, "retry", corrected).await.0, status, "{value}");
    }
    node.until(&id, &["completed"]).await;
    assert_eq!(bank.paid(), [json!(20)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_at_its_limit_goes_on_only_when_that_is_raised_and_once_for_each_decision() {
    let (node, bank) = node_and_bank().await;
    let ask = |id| json!({"id": id, "agent": {"role": "desk", "prompt": "Hello."}});
    let mut limited = workflow(&json!(["a", "b", "c"].map(ask)));
    limited["limits"] = json!({"cost_usd": 0.01});
    let id = node.start_inline(&limited, &json!({})).await;
    node.until(&id, &["failed"]).await;
    let (status, detail) = steer(&node, &id, "retry", json!({})).await;
    assert!(status == 409 && detail.contains("--raise cost_usd"), "{detail}");
    let mut raise = json!({"raise": {"cost_microusd": 10_000}});
    assert_eq!(steer(&node, &id, "resume", raise.clone()).await.0, 200);
    node.until(&id, &["failed"]).await;
    let (status, detail) = steer(&node, &id, "resume", raise.clone()).await;
    assert_eq!((status, bank.books(|books| books.calls.len())), (409, 2), "{detail}");
    raise["pause"] = detail.rsplit(' ').next().unwrap().parse().unwrap();
    assert_eq!(steer(&node, &id, "resume", raise).await.0, 200);
    node.until(&id, &["completed"]).await;
    assert_eq!(steer(&node, &id, "fork", json!({})).await.0, 201, "the history replays");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_retry_passes_a_limit_of_steps() {
    let (node, bank) = node_and_bank().await;
    let mut limited = workflow(&json!(["a", "b", "c"].map(|id| bank.step(id, "1"))));
    limited["limits"] = json!({"steps": 1});
    let id = node.start_inline(&limited, &json!({})).await;
    node.until(&id, &["failed"]).await;
    let unchanged = json!({"workflow_source": limited.to_string()});
    for (route, body) in [("retry", json!({})), ("retry", unchanged), ("resume", json!({"raise": {}}))] {
        assert_eq!(steer(&node, &id, route, body).await.0, 409, "{route}");
    }
    assert_eq!(steer(&node, &id, "resume", json!({"raise": {"steps": 1}})).await.0, 200);
    node.until(&id, &["failed"]).await;
    assert_eq!(bank.paid().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_queue_import_or_fork_gets_round_a_rule() {
    let mut node = node_with(&[
        ("a", "ann", &["developer"]),
        ("a", "bob", &["developer", "approver"]),
        ("a", "cy", &["launcher", "importer"]),
    ])
    .await;
    node.set_token(Some(&token("a", "ann")));
    let steps = json!([{"id": "request", "value": "900"},
        {"id": "release", "wait": {"approval": "request", "by": {"not": "starter"}}}]);
    let id = node.start_inline(&workflow(&steps), &json!({})).await;

    node.set_token(Some(&token("a", "bob")));
    let (_, fork) = steer(&node, &id, "fork", json!({"at": 0})).await;
    waiting(&node, &fork).await;
    let (status, detail) = steer(&node, &fork, "approve", json!({})).await;
    assert!(status == 403 && detail.contains("other than bob"), "{detail}");

    node.set_token(Some(&token("a", "cy")));
    for (status, detail) in [
        super::summary(node.post("/v1/sessions", &json!({"queue": "payments", "input": 900})).await),
        import(&node, &export(&node, &id).await).await,
    ] {
        assert!(status == 403 && detail.contains("workflows.apply"), "{detail}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_node_starts_the_version_from_before_a_deploy() {
    let temp = tempfile::tempdir().unwrap();
    let cluster = testkit::Cluster::start(temp.path(), 3, "[node]\nshards = 2\n").await.unwrap();
    let leader = cluster.until_leader(0).await.unwrap();
    let api = chaos::api::Api::new(&cluster.url(leader)).unwrap();
    let start = format!("{}/v1/sessions?wait_ms=30000", cluster.url((leader + 1) % 3));
    let client = reqwest::Client::new();
    for version in 0..20 {
        api.apply(&workflow(&json!([{"id": "version", "value": version.to_string()}])).to_string())
            .await
            .unwrap();
        let started = client.post(&start).json(&json!({"workflow": "pay"})).send().await.unwrap();
        assert_eq!(started.json::<serde_json::Value>().await.unwrap()["output"], version);
    }
}
