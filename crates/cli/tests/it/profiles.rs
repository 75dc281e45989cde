//! What the steps of a session did when, and where its time and money went.

use ids::Timestamp;
use providers::simulated::Options;
use serde_json::{Value, json};
use testkit::wait_until;

use crate::{
    command_line::{run, text},
    fixture::{Fixture, TIMEOUT},
    workers::WorkerProcess,
};

/// The least time that a turn of the model takes.
const TURN_MS: u64 = 100;

fn find<'a>(list: &'a Value, field: &str, name: &str) -> &'a Value {
    let found = list.as_array().unwrap().iter().find(|item| item[field] == name);
    found.unwrap_or_else(|| panic!("no {name} in {list:#}"))
}

/// The kinds of a step's spans, without the waits in a queue, which may be too short to appear.
fn kinds(step: &Value) -> Vec<&str> {
    let kinds = step["spans"].as_array().unwrap().iter().map(|span| span["kind"].as_str().unwrap());
    kinds.filter(|kind| *kind != "queue").collect()
}

fn took_ms(step: &Value) -> u128 {
    let [from, to] =
        ["started_at", "ended_at"].map(|time| Timestamp::parse(step[time].as_str().unwrap()).unwrap());
    to.since(from).as_millis()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_tells_work_from_waits_and_includes_children() {
    let vendor = Options { latency_min_ms: TURN_MS, latency_max_ms: TURN_MS + 1, ..Options::default() };
    let prices = "[prices.'v0/m']\ninput_usd = 1000.0\noutput_usd = 1000.0\n";
    let node = Fixture::with_vendor(vendor, vec![], prices).await;
    let retry = json!({"max_attempts": 2, "delay": "200ms", "jitter": 0});
    let tool = json!({"name": "lookup", "description": "Looks.",
        "steps": [{"id": "crm", "task": {"queue": "crm"}, "retry": retry}]});
    let desk = json!({"name": "desk", "steps": [{"id": "answer",
        "agent": {"role": "default", "prompt": "Hi", "tools": [tool]}}]});
    let (_, applied) = node.post("/v1/workflows", &desk).await;
    assert_eq!(applied["version"], 1, "{applied}");
    let parent = json!({"name": "parent", "steps": [
        {"id": "ask", "child": {"workflow": "desk"}},
        {"id": "twice", "loop": {"max_iterations": 2, "until": "false", "on_exhausted": "continue",
            "steps": [{"id": "nap", "wait": {"for": "100ms"}}]}},
        {"id": "reply", "wait": {"signal": "go"}},
    ]});
    let id = node.start_inline(&parent, &json!(null)).await;
    let steps = async |id: &str| node.get(&format!("/v1/sessions/{id}/steps")).await.1;
    let profile = async || node.get(&format!("/v1/sessions/{id}/profile")).await.1;

    // The tool has no worker yet.
    let child = wait_until("the tool's task", TIMEOUT, async || {
        let child = steps(&id).await["steps"][0]["child"].as_str()?.to_owned();
        let span = steps(&child).await.pointer("/steps/1/spans/0")?.clone();
        (span["kind"] == "queue" && span["to"].is_null()).then_some(child)
    });
    let child = child.await.unwrap();
    let script = format!("cat > /dev/null; mkdir {}/tried && exit 1; echo 1", node.directory().display());
    let _worker = WorkerProcess::start(&format!("http://{}", node.grpc), "crm", &["sh", "-c", &script]);
    let flagged = wait_until("the wait to take half of the time", TIMEOUT, async || {
        let first = profile().await.pointer("/steps/0")?.clone();
        (first["step"] == "reply" && first["time_share"].as_f64() > Some(0.55)).then_some(first)
    });
    assert_eq!(flagged.await.unwrap()["bottleneck"], true);
    node.post(&format!("/v1/sessions/{id}/signal"), &json!({"name": "go"})).await;
    let session = node.until(&id, &["completed"]).await;
    assert!(took_ms(find(&session["steps"], "id", "twice")) >= 200, "a loop begins with its first iteration");

    let of_child = steps(&child).await;
    let [agent, task] = [0, 1].map(|index| &of_child["steps"][index]);
    assert_eq!(
        (kinds(agent), kinds(task)),
        (vec!["work"; 2], vec!["work", "backoff", "work"]),
        "{of_child:#}"
    );
    assert_eq!((&task["tool"], &task["spans"][0]["kind"]), (&json!("lookup"), &json!("queue")));
    assert!(task["spans"][1]["error"]["code"].is_string(), "{task:#}");
    assert_eq!(find(&of_child["graph"], "name", "crm")["inside"], agent["node"]);
    let (_, read) = node.get(&format!("/v1/sessions/{child}")).await;
    assert!(
        took_ms(&read["steps"][0]) >= u128::from(2 * TURN_MS + 200),
        "an agent begins with its first turn"
    );
    let (_, first) = node.get(&format!("/v1/sessions/{child}/steps?limit=1")).await;
    let cursor = first["next_cursor"].as_str().unwrap();
    let (_, second) = node.get(&format!("/v1/sessions/{child}/steps?cursor={cursor}")).await;
    assert_eq!((&first["steps"], &second["steps"]), (&json!([agent]), &json!([task])));

    let profile = profile().await;
    let ms = |value: &Value| value.as_f64().unwrap_or_else(|| panic!("{profile:#}"));
    let waits: f64 = profile["waits"].as_object().unwrap().values().map(ms).sum();
    assert!((waits + ms(&profile["work_ms"]) - ms(&profile["duration_ms"])).abs() < 0.01, "{profile:#}");
    assert!(
        ms(&profile["waits"]["backoff"]) > 199.0 && ms(&profile["waits"]["timer"]) > 199.0,
        "{profile:#}"
    );
    let [answer, crm, nap] =
        ["answer", "answer/lookup/crm", "twice/nap"].map(|name| find(&profile["steps"], "step", name));
    assert!(ms(&answer["work_ms"]) > 199.0 && ms(&answer["cost_microusd"]) > 0.0, "{answer:#}");
    assert_eq!(
        (&answer["cost_microusd"], &answer["costly"]),
        (&session["usage"]["cost_microusd"], &json!(true))
    );
    assert_eq!(
        (&crm["failed_attempts"], &crm["bottleneck"], &nap["runs"]),
        (&json!(1), &json!(false), &json!(2))
    );
    let printed = text(&run(&node, &["sessions", "profile", &id]));
    assert!(
        printed.contains("bottleneck: parent: reply") && printed.contains("costly: desk: answer"),
        "{printed}"
    );

    let (_, costs) = node.get("/v1/sla/series?indicator=agent_response&by=workflow&window=1h").await;
    assert_eq!(find(&costs["groups"], "name", "desk")["cost_microusd"], answer["cost_microusd"]);
}
