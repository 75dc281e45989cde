//! Finding sessions, and counting them by workflow and version.

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::{
    command_line::{run, text},
    fixture::Fixture,
    workers::WorkerProcess,
};

type Filter<'a> = &'a [(&'a str, &'a str)];

/// The ids of all sessions that match, read in pages of two.
async fn find(node: &Fixture, filter: Filter<'_>) -> Vec<String> {
    let (mut ids, mut cursor) = (Vec::new(), String::new());
    loop {
        let filter = serde_urlencoded::to_string(filter).unwrap();
        let (status, page) = node.get(&format!("/v1/sessions?limit=2&{filter}{cursor}")).await;
        assert_eq!(status, StatusCode::OK, "{page}");
        ids.extend(
            page["sessions"].as_array().unwrap().iter().map(|found| found["id"].as_str().unwrap().to_owned()),
        );
        let Some(next) = page["next_cursor"].as_str() else { return ids };
        cursor = format!("&cursor={next}");
    }
}

/// Starts a session, waits until it has a status, and returns its id.
async fn start(node: &Fixture, request: Value, status: &str) -> String {
    let (_, started) = node.post("/v1/sessions", &request).await;
    let id = started["id"].as_str().unwrap_or_else(|| panic!("{started}"));
    node.until(id, &[status]).await;
    id.to_owned()
}

fn workflow(name: &str, mut step: Value) -> Value {
    step["id"] = "a".into();
    json!({"name": name, "steps": [step]})
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_are_found_by_time_state_workflow_label_and_text() {
    let node = Fixture::start("").await;
    let _worker = WorkerProcess::start(&format!("http://{}", node.grpc), "mail", &["false"]);
    let quick = workflow("quick", json!({"value": "1"}));
    let large = json!({"note": "Größe \"ΟΔΟΣ\"", "rest": "x".repeat(400_000), "tail": "unsearched"});
    let request = json!({"workflow": quick, "labels": {"order": "A-17"}, "input": large});
    let labeled = start(&node, request, "completed").await;
    let slow =
        start(&node, json!({"workflow": workflow("slow", json!({"wait": {"for": "1s"}}))}), "completed")
            .await;
    let mail = workflow("mails", json!({"task": {"queue": "mail"}, "retry": {"max_attempts": 1}}));
    let dead = start(&node, json!({"workflow": mail}), "failed").await;
    let broken = workflow("broken", json!({"value": "input.no_such_field"}));
    let failed = start(&node, json!({"workflow": broken, "input": {}}), "failed").await;
    let waits = json!({"workflow": workflow("waits", json!({"wait": {"signal": "go"}}))});
    let [waiting, canceled] =
        [start(&node, waits.clone(), "waiting").await, start(&node, waits, "waiting").await];
    node.post(&format!("/v1/sessions/{canceled}/cancel"), &json!({})).await;
    let running = start(&node, json!({"queue": "unserved"}), "running").await;
    let queued = start(&node, json!({"workflow": quick, "delay_ms": 3_600_000}), "queued").await;
    // They hide the others behind several turns of every shard.
    let many = json!({"sessions": vec![json!({"workflow": workflow("common", json!({"value": "1"}))}); 200]});
    node.post("/v1/sessions/batch", &many).await;
    let common = find(&node, &[("workflow", "common")]).await;
    assert_eq!(common.len(), 200);
    for id in &common {
        node.until(id, &["completed"]).await;
    }
    let (_, fork) = node.post(&format!("/v1/sessions/{waiting}/fork"), &json!({})).await;
    let fork = fork["id"].as_str().unwrap().to_owned();

    let created = async |id: &str| node.get(&format!("/v1/sessions/{id}")).await.1["created_at"].take();
    let (second, fourth) = (created(&slow).await, created(&failed).await);
    let [second, fourth] = [&second, &fourth].map(|time| time.as_str().unwrap());
    let cases: [(Filter<'_>, &[&String]); 19] = [
        (&[("label", "order=A-17")], &[&labeled]),
        (&[("label", "order=A-1")], &[]),
        (&[("workflow", "quick")], &[&queued, &labeled]),
        (&[("workflow", "waits")], &[&fork, &canceled, &waiting]),
        (&[("status", "failed")], &[&failed, &dead]),
        (&[("status", "canceled")], &[&canceled]),
        (&[("status", "waiting")], &[&fork, &waiting]),
        (&[("status", "running")], &[&running]),
        (&[("status", "queued")], &[&queued]),
        (&[("failed_queue", "mail")], &[&dead]),
        (&[("since", second), ("until", fourth)], &[&dead, &slow]),
        (&[("active_since", fourth), ("workflow", "quick")], &[&queued]),
        (&[("min_duration_ms", "1000"), ("workflow", "slow")], &[&slow]),
        (&[("max_duration_ms", "999"), ("workflow", "slow")], &[]),
        (&[("text", "gRÖße \"οδοσ")], &[&labeled]),
        (&[("text", "unsearched")], &[]),
        (&[("text", "ORDER=a-1")], &[&labeled]),
        (&[("text", "no_such_field")], &[&failed]),
        (&[("text", &slow[12..])], &[&slow]),
    ];
    for (filter, expected) in cases {
        assert_eq!(find(&node, filter).await.iter().collect::<Vec<_>>(), expected, "{filter:?}");
    }
    for (query, expected) in
        [("since=yesterday", "since: expected a time"), (&format!("text={:0257}", 0), "at most 256")]
    {
        let (status, problem) = node.get(&format!("/v1/sessions?{query}")).await;
        assert!(status == 400 && problem["detail"].as_str().unwrap().contains(expected), "{problem}");
    }

    let listed = text(&run(&node, &["sessions", "list", "--since", "1h", "--text", "größe"]));
    assert!(listed.contains(&labeled) && listed.matches("ses_").count() == 1, "{listed}");
    assert!(!text(&run(&node, &["sessions", "list", "--until", "2020-01-31"])).contains("ses_"));
}

#[tokio::test(flavor = "multi_thread")]
async fn workflows_keep_their_versions_and_schedules_run_on_demand() {
    let node = Fixture::start("").await;
    let inputs = json!({"n": {"type": "integer", "default": 2, "description": "How many."}});
    for (value, status) in [("input.n / 0", "failed"), ("input.n", "completed")] {
        let mut version = workflow("count", json!({"value": value}));
        version["inputs"] = inputs.clone();
        let (code, applied) = node.post("/v1/workflows", &version).await;
        assert_eq!(code, StatusCode::OK, "{applied}");
        start(&node, json!({"workflow": "count"}), status).await;
    }
    let (_, first) = node.get("/v1/workflows/count?version=1").await;
    assert!(first["source"].as_str().unwrap().contains("/ 0"), "{first}");
    assert_eq!(
        (&first["versions"][0]["version"], &first["versions"][1]["definition"]),
        (&json!(2), &first["definition"])
    );
    let input =
        json!({"name": "n", "type": "integer", "required": false, "default": 2, "description": "How many."});
    assert_eq!(first["inputs"], json!([input]));
    assert_eq!(first["graph"], json!([{"node": 0, "name": "a", "kind": "value", "after": []}]));
    assert_eq!(node.get("/v1/workflows/count?version=3").await.0, StatusCode::NOT_FOUND);

    let schedule = json!({"cron": "0 0 1 1 *", "workflow": "count", "input": {"n": 7}, "max_runs": 3});
    let (_, set) = node.send(node.request(Method::PUT, "/v1/schedules/yearly").json(&schedule)).await;
    let year = |slot: &Value| slot.as_str().unwrap()[..4].parse::<u32>().unwrap();
    let years: Vec<u32> = set["next_slots"].as_array().unwrap().iter().map(year).collect();
    assert_eq!(years, [0, 1, 2].map(|later| year(&set["next_slot"]) + later));
    assert_eq!(node.post("/v1/schedules/yearly/pause", &json!({})).await.1["next_slots"], json!([]));
    let once = async || {
        let request = node.request(Method::POST, "/v1/schedules/yearly/run").header("idempotency-key", "k");
        node.send(request).await.1["session"].as_str().unwrap().to_owned()
    };
    let id = once().await;
    assert_eq!(once().await, id);
    let session = node.until(&id, &["completed"]).await;
    assert_eq!((&session["output"], &session["labels"]["schedule"]), (&json!(7), &json!("yearly")));

    let stats: Value =
        serde_json::from_slice(&run(&node, &["sessions", "stats", "--output", "json"]).stdout).unwrap();
    let counts =
        |row: &Value| json!([row["version"], row["completed"], row["failed"], row["p95_ms"].is_number()]);
    let counts: Value = stats["workflows"].as_array().unwrap().iter().map(counts).collect();
    assert_eq!(counts, json!([[1, 0, 1, false], [2, 2, 0, true]]), "{stats}");
}
