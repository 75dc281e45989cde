//! What counts as a session, as its duration, and as a failure.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};

use super::support::{CALL, Client, Dev, asks, columns, fails, find, pick};
use crate::fixture::RARE_TICKS;

const HOUR_MS: f64 = 3_600_000.0;

async fn series(client: &Client, query: &str) -> Value {
    client.get(&format!("/v1/sla/series?window=24h&{query}")).await
}

/// How many sessions have started, completed, failed, been canceled, and ended again.
async fn ends(client: &Client) -> Value {
    let total = client.get("/v1/sla/cost").await["total"].take();
    pick(&total["sessions"], &["started", "completed", "failed", "canceled", "retried"])
}

#[tokio::test(flavor = "multi_thread")]
async fn time_in_which_only_people_are_awaited_is_no_part_of_a_duration() {
    let node = Dev::start("").await;
    let client = &node.admin;
    let draft = json!({"id": "draft", "value": "1"});
    let approval = json!({"id": "decide", "wait": {"approval": "draft"}});
    let signal = json!({"id": "hear", "wait": {"signal": "go"}});
    let timer = json!({"id": "nap", "wait": {"for": "90m"}});
    let child = |workflow: &str| json!({"id": "part", "child": {"workflow": workflow}});
    let mut ids = Vec::new();
    for (name, steps) in [
        ("signal", json!([signal])),
        ("signal_and_timer", json!([{"id": "both", "fork": {"left": [signal], "right": [timer]}}])),
        ("timer", json!([timer])),
        ("approval", json!([draft, approval])),
        ("parent", json!([child("approval")])),
        ("grandparent", json!([child("parent")])),
        ("parent_of_timer", json!([child("timer")])),
    ] {
        client.apply(&json!({"name": name, "steps": steps})).await;
        ids.push(client.start(&json!({"workflow": name})).await);
    }
    let limits = json!({"steps": 1, "on_exceeded": "pause"});
    let pause = json!({"name": "pause", "limits": limits, "steps": [draft, {"id": "more", "value": "2"}]});
    let paused = client.start(&json!({"workflow": pause})).await;
    let count = |list: &Value| list.as_array().map_or(0, Vec::len);
    let is_full = |inbox: &Value| (count(&inbox["approvals"]), count(&inbox["paused"])) == (3, 1);
    let inbox = client.until("/v1/inbox", is_full).await;
    client.until("/v1/sessions?workflow=timer&status=waiting", |list| count(&list["sessions"]) == 2).await;
    for id in &ids[..2] {
        client.until_status(id, "waiting").await;
    }

    node.skip_to("2060-03-10T14:00:00Z").await;
    for approval in inbox["approvals"].as_array().unwrap() {
        let id = approval["session"].as_str().unwrap();
        client.steer(id, "approve", json!({"digest": approval["digest"]})).await;
    }
    for id in &ids[..2] {
        client.steer(id, "signal", json!({"name": "go"})).await;
    }
    client.steer(&paused, "resume", json!({"raise": {"steps": 9}})).await;
    for id in ids.iter().chain([&paused]) {
        client.until_status(id, "completed").await;
    }

    let groups = series(client, "indicator=session_completion&by=workflow").await["groups"].take();
    let longest = |name| find(&groups, "name", name)["max"].as_f64().unwrap();
    for name in ["signal", "approval", "parent", "grandparent", "pause"] {
        assert!(longest(name) < HOUR_MS / 4.0, "{name} took {} ms", longest(name));
    }
    for name in ["timer", "signal_and_timer", "parent_of_timer"] {
        assert!(longest(name) > HOUR_MS, "{name} took {} ms", longest(name));
    }
    assert_eq!(ends(client).await, json!([12, 12, 0, 0, 0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_counts_at_its_first_end_and_its_retries_apart() {
    let node = Dev::start("").await;
    let client = &node.admin;
    let id = client.run(&asks("w", "stubborn"), "failed").await;
    for status in ["failed", "completed"] {
        client.steer(&id, "retry", json!({})).await;
        client.until_status(&id, status).await;
    }
    assert_eq!(ends(client).await, json!([1, 0, 1, 0, 2]));
    for (indicator, expected) in [("session_completion", [0, 1]), ("session_retry", [1, 1])] {
        let trend = series(client, &format!("indicator={indicator}")).await;
        assert_eq!(pick(&trend["total"], &["n", "failed"]), json!(expected), "{indicator}");
    }
    let stats = columns(&client.stats().await, &["sessions", "failed", "retried", "cost_microusd"]);
    assert_eq!(stats, json!([[1, 1, 2, CALL]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_cancellation_nor_a_delay_is_a_slow_start() {
    let node = Dev::start("").await;
    let client = &node.admin;
    let canceled = client.start(&json!({"workflow": asks("silent", "silent")})).await;
    node.vendor.until_called().await;
    let delayed = json!({"workflow": asks("delayed", "writer"), "start_at": "2060-03-10T13:00:00Z"});
    let delayed = client.start(&delayed).await;
    node.skip_to("2060-03-10T13:00:01Z").await;
    client.steer(&canceled, "cancel", json!({})).await;
    client.until_status(&canceled, "canceled").await;
    client.until_status(&delayed, "completed").await;

    assert_eq!(ends(client).await, json!([2, 1, 0, 1, 0]));
    let init = series(client, "indicator=session_init&by=workflow").await;
    assert_eq!(find(&init["groups"], "name", "delayed")["n"], 1);
    assert!(init["total"]["max"].as_f64().unwrap() < HOUR_MS / 4.0, "{init}");
    assert_eq!(client.get("/v1/sla").await["health"]["failed"], 0);
    // The vendor bills the prompt of the call that was cut off.
    let cost = client.until("/v1/sla/cost?workflow=silent", |cost| cost["total"]["calls"] != 0).await;
    let calls = pick(&cost["total"], &["calls", "interrupted_calls", "estimated_calls", "tokens_out"]);
    assert_eq!(calls, json!([1, 1, 1, 0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_of_many_workflows_has_figures_of_its_own() {
    const WORKFLOWS: u64 = 70;
    let node = Dev::start("").await;
    let client = &node.admin;
    let workflows = (0..WORKFLOWS)
        .map(|number| asks(&format!("w{number}"), if number < 65 { "writer" } else { "auditor" }));
    let run = async |workflow: Value| drop(client.run(&workflow, "completed").await);
    stream::iter(workflows).for_each_concurrent(4, run).await;

    let (mut names, mut offset) = (BTreeSet::new(), json!(0));
    while !offset.is_null() {
        let query = format!("indicator=agent_response&by=workflow&points=false&limit=30&offset={offset}");
        let mut page = series(client, &query).await;
        assert_eq!(page["total"]["cost_microusd"], WORKFLOWS * CALL);
        for group in page["groups"].as_array().unwrap() {
            assert_eq!(pick(group, &["n", "cost_microusd"]), json!([1, CALL]), "{group}");
            assert!(names.insert(group["name"].to_string()), "{group} is on two pages");
        }
        offset = page["next_offset"].take();
    }
    assert_eq!(names.len() as u64, WORKFLOWS);
    assert_eq!(find(&client.get("/v1/sla").await["objectives"], "name", "audit")["n"], 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_that_restores_an_earlier_source_has_its_own_sessions() {
    let node = Dev::start("").await;
    let client = &node.admin;
    let mut first = String::new();
    for (role, sessions) in [("writer", 3), ("auditor", 2), ("writer", 1)] {
        client.apply(&asks("w", role)).await;
        for _ in 0..sessions {
            let id = client.run(&json!("w"), "completed").await;
            if first.is_empty() {
                first = id;
            }
        }
    }
    let expected = json!([[1, 3, 3 * CALL], [2, 2, 2 * CALL], [3, 1, CALL]]);
    let cost = client.get("/v1/sla/cost?by=workflow,version").await;
    assert_eq!(columns(&cost["groups"], &["key/version", "sessions/completed", "cost_microusd"]), expected);
    assert_eq!(columns(&client.stats().await, &["version", "sessions", "cost_microusd"]), expected);
    assert_eq!(series(client, "indicator=session_completion&workflow=w&version=1").await["total"]["n"], 3);
    assert_eq!(client.get(&format!("/v1/sessions/{first}")).await["version"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_sessions_breach_an_objective_and_raise_an_alert() {
    // A tick that is late on a busy machine would breach the uptime.
    let node = Dev::start(&format!("{RARE_TICKS}[alerts]\nevery_seconds = 1\n")).await;
    let client = &node.admin;
    client.command(0, "sla report").await;
    client.apply(&fails("broken")).await;
    client.run(&json!("broken"), "failed").await;
    // Too few for a verdict on the objective, but enough for one on the health.
    let report: Value = client.command(4, "sla report --output json").await.parse().unwrap();
    assert_eq!(report["health"]["state"], "failing", "{report}");
    assert_eq!(find(&report["objectives"], "name", "session success")["state"], "insufficient_data");

    for _ in 0..19 {
        client.run(&json!("broken"), "failed").await;
    }
    for _ in 0..5 {
        client.run(&asks("sound", "writer"), "completed").await;
    }
    let report: Value = client.command(4, "sla report --output json").await.parse().unwrap();
    let success = find(&report["objectives"], "name", "session success");
    assert_eq!(pick(success, &["state", "n", "failed", "value"]), json!(["breached", 25, 20, 0.2]));
    let is_raised = |list: &Value| find(&list["alerts"], "alert", "session failures")["state"] != "inactive";
    client.until("/v1/alerts", is_raised).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repairs_are_recoveries_and_every_view_counts_them_alike() {
    let node = Dev::start("").await;
    let client = &node.admin;
    // The second loop needs no repair, and the last one declares none.
    for (until, repairs) in
        [("steps.mend.output >= 2", true), ("true", true), ("false", true), ("false", false)]
    {
        let steps = json!([{"id": "mend", "value": "iteration"}]);
        let repair = json!({"until": until, "max_iterations": 4, "on_exhausted": "continue", "repairs": repairs,
            "steps": steps});
        client.run(&json!({"name": "w", "steps": [{"id": "repair", "loop": repair}]}), "completed").await;
    }
    let mut recovered = fails("w");
    recovered["steps"][0]["recover"] = json!({"steps": [{"id": "instead", "value": "1"}]});
    client.run(&recovered, "completed").await;

    let report = client.get("/v1/sla").await;
    let objective = find(&report["objectives"], "name", "recovery, success");
    assert_eq!(pick(objective, &["n", "failed"]), json!([3, 1]));
    let trend = series(client, "objective=recovery,+success").await;
    assert_eq!(pick(&trend["total"], &["n", "failed", "missed"]), json!([3, 1, 1]));
    let history = client.get("/v1/sla/history?objective=recovery,+success").await;
    let points = history["points"].as_array().unwrap();
    assert_eq!(points.iter().map(|point| point["n"].as_u64().unwrap()).sum::<u64>(), 3);
}
