//! Whom each call is charged to, and the export of calls.

use serde_json::{Value, json};

use super::support::{CALL, Dev, asks, columns, find, pick, rows};

/// What a call of the model `cut` costs.
const CUT: u64 = 200_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_provider_whose_answer_is_useless_is_charged_with_it() {
    let node = Dev::start("").await;
    let client = &node.admin;
    client.run(&asks("w", "second_try"), "completed").await;

    let cost = client.get("/v1/sla/cost?by=provider,model").await;
    let groups = columns(&cost["groups"], &["key/provider", "key/model", "calls", "cost_microusd"]);
    assert_eq!(groups, json!([["cheap", "plain", 1, CALL], ["dear", "cut", 1, CUT]]));
    let trend = client.get("/v1/sla/series?indicator=agent_response&by=provider").await;
    assert_eq!(
        columns(&trend["groups"], &["name", "cost_microusd"]),
        json!([["dear", CUT], ["cheap", CALL]])
    );
    for (path, total) in [
        ("/v1/sla/cost", "total/cost_microusd"),
        ("/v1/sla", "cost/cost_microusd"),
        ("/v1/sla/statement?month=2060-03", "total/cost_microusd"),
        ("/v1/budgets", "budgets/0/spent/cost_microusd"),
    ] {
        assert_eq!(pick(&client.get(path).await, &[total]), json!([CUT + CALL]), "{path}");
    }
    client.assert_scraped_cost(CUT + CALL).await;
    let printed = client.command(0, "sla cost --by model").await;
    assert!(printed.contains("cut") && printed.contains("0.202"), "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_calls_of_children_and_copies_count_once() {
    let node = Dev::start("").await;
    let client = &node.admin;
    let leaf = asks("leaf", "writer");
    client.apply(&leaf).await;
    let child = |id: &str| json!({"id": id, "child": {"workflow": "leaf"}});
    client.apply(&json!({"name": "root", "steps": [leaf["steps"][0], child("one"), child("two")]})).await;
    client.run(&json!("root"), "completed").await;
    let alone = client.run(&json!("leaf"), "completed").await;
    let history = client.get(&format!("/v1/sessions/{alone}/history")).await;
    client.steer(&alone, "fork", json!({})).await;
    node.client("a", "tenant-admin").post("/v1/sessions/import", &history).await;

    for (by, [leaf, root]) in [("workflow", [3, 1]), ("root_workflow", [1, 3])] {
        let cost = client.get(&format!("/v1/sla/cost?by={by}")).await;
        let groups = columns(&cost["groups"], &[&format!("key/{by}"), "cost_microusd"]);
        assert_eq!(groups, json!([["leaf", leaf * CALL], ["root", root * CALL]]), "{by}");
        assert_eq!(pick(&cost["total"], &["calls", "sessions/completed"]), json!([4, 4]), "{by}");
    }
    let trend = client.get("/v1/sla/series?indicator=agent_response&workflow=root").await;
    let costs = pick(&trend["total"], &["cost_microusd", "cost_with_children_microusd"]);
    assert_eq!(costs, json!([CALL, 3 * CALL]));
    let stats = client.stats().await;
    let costs = stats.as_array().unwrap().iter().map(|row| row["cost_microusd"].as_u64().unwrap());
    assert_eq!(costs.sum::<u64>(), 4 * CALL, "{stats}");
    assert_eq!(client.get("/v1/sla/calls").await["calls"].as_array().unwrap().len(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fork_pays_only_for_the_calls_that_it_makes() {
    let node = Dev::start("").await;
    let client = &node.admin;
    let agent = |id: &str| json!({"id": id, "agent": {"role": "writer", "prompt": id}});
    let steps = json!([agent("before"), {"id": "gate", "wait": {"signal": "go"}}, agent("after")]);
    let original = client.run(&json!({"name": "w", "steps": steps}), "waiting").await;
    let fork = client.steer(&original, "fork", json!({})).await;
    for id in [original.as_str(), fork["id"].as_str().unwrap()] {
        client.steer(id, "signal", json!({"name": "go"})).await;
        client.until_status(id, "completed").await;
    }
    let cost = client.get("/v1/sla/cost").await;
    let total = pick(&cost["total"], &["calls", "cost_microusd", "sessions/completed"]);
    assert_eq!(total, json!([3, 3 * CALL, 2]));
}

#[tokio::test(flavor = "multi_thread")]
async fn cost_is_divided_by_the_labels_that_are_declared() {
    let node = Dev::start("[sla]\nlabels = ['team']\n").await;
    let client = &node.admin;
    client.apply(&asks("leaf", "writer")).await;
    client.apply(&json!({"name": "root", "steps": [{"id": "part", "child": {"workflow": "leaf"}}]})).await;
    for (workflow, labels) in [
        ("leaf", json!({"team": "north", "ticket": "17"})),
        ("root", json!({"team": "north"})),
        ("leaf", json!({"team": "=south"})),
        ("leaf", json!({})),
    ] {
        let id = client.start(&json!({"workflow": workflow, "labels": labels})).await;
        client.until_status(&id, "completed").await;
    }
    let cost = client.get("/v1/sla/cost?by=label:team").await;
    let groups = columns(&cost["groups"], &["key/label:team", "cost_microusd"]);
    assert_eq!(groups, json!([[null, CALL], ["=south", CALL], ["north", 2 * CALL]]));
    let table = client.get_text("/v1/sla/cost?by=label:team&format=csv").await;
    let teams: Vec<_> = rows(&table).iter().map(|row| row["label:team"].clone()).collect();
    assert_eq!(teams, ["", "'=south", "north", ""], "{table}");
    for path in ["cost?by=label:ticket", "series?indicator=agent_response&by=label:ticket"] {
        let reason = client.refusal(&format!("/v1/sla/{path}"), 400).await;
        assert!(reason.contains("ticket") && reason.contains("sla.labels"), "{reason}");
    }
    assert!(client.refusal("/v1/sla/cost?by=colour", 400).await.contains("workflow"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_without_a_price_does_not_pass_for_a_free_one() {
    let node = Dev::start("").await;
    let client = &node.admin;
    for role in ["writer", "unpriced"] {
        client.run(&asks("w", role), "completed").await;
    }
    let cost = client.get("/v1/sla/cost?by=model").await;
    let groups = columns(&cost["groups"], &["key/model", "tokens_in", "cost_microusd", "unpriced_calls"]);
    assert_eq!(groups, json!([["plain", 1_000, CALL, 0], ["unlisted", 1_000, 0, 1]]));
    assert_eq!(client.get("/v1/sla").await["cost"]["unpriced_calls"], 1);
    let calls = client.get("/v1/sla/calls").await["calls"].take();
    let pricings = ["plain", "unlisted"].map(|model| &find(&calls, "model", model)["pricing"]);
    assert_eq!(pricings, ["configured", "unpriced"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_calls_of_a_probe_are_charged_to_the_tenant_that_asks_for_it() {
    let node = Dev::start("").await;
    for probe in [false, true] {
        node.client("b", "cluster-admin").post("/v1/cluster/doctor", &json!({"probe": probe})).await;
    }
    let has_both = |cost: &Value| cost["total"]["calls"].as_u64() >= Some(2);
    let cost = node.admin.until("/v1/sla/cost?by=tenant,role,model", has_both).await;
    let groups = columns(&cost["groups"], &["key/tenant", "key/role", "key/model", "calls"]);
    assert_eq!(groups, json!([["b", "probe", "cut", 1], ["b", "probe", "plain", 1]]));
    // On a busy machine, a probe may give up its call before the answer is there.
    let total = &cost["total"];
    assert!(total["cost_microusd"] == CUT + CALL || total["interrupted_calls"] != 0, "{total}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_export_has_each_call_once_even_after_its_session_is_deleted() {
    let node = Dev::start("").await;
    let mut expected = Vec::new();
    for (tenant, sessions) in [("a", 4), ("b", 3)] {
        let client = node.client(tenant, "tenant-admin");
        client.apply(&asks("w", "writer")).await;
        for _ in 0..sessions {
            expected.push(json!([tenant, client.run(&json!("w"), "completed").await, 1, 1_000, 500, CALL]));
        }
    }
    let deleted = expected[0][1].as_str().unwrap();
    node.client("a", "tenant-admin").command(0, &format!("sessions delete {deleted}")).await;

    let fields = ["tenant", "session", "version", "tokens_in", "tokens_out", "cost_microusd"];
    let (mut found, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = node.admin.get(&format!("/v1/sla/calls?limit=3{cursor}")).await;
        let calls = page["calls"].as_array().unwrap();
        assert!(calls.len() <= 3 && found.len() <= expected.len(), "{page}");
        found.extend(calls.iter().map(|call| pick(call, &fields)));
        let Some(next) = page["next_cursor"].as_str() else { break };
        cursor = format!("&{}", serde_urlencoded::to_string([("cursor", next)]).unwrap());
    }
    // The clocks of two shards may differ by more than a session takes.
    for list in [&mut found, &mut expected] {
        list.sort_by_key(Value::to_string);
    }
    assert_eq!(found, expected);

    let table = node.admin.get_text("/v1/sla/calls?format=csv").await;
    assert_eq!(rows(&table).iter().map(|row| row["cost_usd"].as_str()).collect::<Vec<_>>(), ["0.002000"; 7]);
    assert_eq!(node.admin.command(0, "sla calls --csv").await, table);
    assert_eq!(node.admin.command(0, "sla calls --tenant b --output json").await.lines().count(), 3);
    assert!(node.admin.refusal("/v1/sla/calls?cursor=nowhere", 400).await.contains("cursor"));
}
