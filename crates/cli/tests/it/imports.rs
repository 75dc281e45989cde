//! `workflows import` and `import --from`: the files and the queued work of other systems.

use std::{fs, path::Path, process::Command};

use serde_json::{Value, json};
use testkit::RedisServer;

use crate::{
    command_line::{run, text},
    fixture::Fixture,
};

/// Runs a command that needs no node. Returns its exit code, and all that it has printed.
pub(crate) fn offline(directory: &Path, line: &str) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_orchestra"));
    let output = command.args(line.split(' ')).current_dir(directory).output().unwrap();
    (output.status.code().unwrap(), text(&output))
}

fn directory(files: &[(&str, &str)]) -> tempfile::TempDir {
    let temp = tempfile::tempdir().unwrap();
    files.iter().for_each(|(name, content)| fs::write(temp.path().join(name), content).unwrap());
    temp
}

#[test]
fn imported_workflows_do_what_their_sources_say() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/import");
    for (system, source, link) in [
        ("orka", "desk.orka.yml", "lm_studio/acme/small-1"),
        ("configurable-agents", "essay.agents.yaml", "openai/small-1"),
    ] {
        let temp = directory(&[]);
        // As Notepad may save it.
        let saved =
            format!("\u{feff}{}", fs::read_to_string(fixtures.join(source)).unwrap()).replace('\n', "\r\n");
        fs::write(
            temp.path().join(source),
            saved.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(),
        )
        .unwrap();
        let import = format!("workflows import --from {system} {source} --out new");
        let (code, printed) = offline(temp.path(), &import);
        assert_eq!(code, 0, "{printed}");
        assert!(fs::read_to_string(temp.path().join("new/orchestra.toml")).unwrap().contains(link));
        assert!(offline(temp.path(), &import).1.contains("exists, so nothing was written"));

        let test = Path::new(source).with_extension("test.yaml");
        fs::copy(fixtures.join(&test), temp.path().join("new").join(&test)).unwrap();
        let (code, printed) = offline(temp.path(), "test new --min-coverage 90");
        assert_eq!(code, 0, "{printed}");
    }
}

#[test]
fn whatever_an_import_cannot_carry_is_listed_with_its_place() {
    let orka = "orchestrator: {agents: [a, b, c]}\nagents:\n  - {id: a, type: graph-scout}\n  - id: b\n    \
                type: local_llm\n    temprature: 0\n    timeout: long\n    prompt: '{{ mystery() }}'\n";
    let agents = "nodes: [{id: a, prompt: p}]\nedges: [{from: a, to: END, condition: 'state.nope > 1'}]\n";
    let temp = directory(&[
        ("orka.yml", orka),
        ("agents.yml", agents),
        ("rc.json", r#"{"git": {"autoCommit": true}}"#),
    ]);
    for (arguments, places) in [
        ("orka orka.yml", &["1:31", "3:5", "6:5", "7:5", "8:5"][..]),
        ("configurable-agents agents.yml", &["2:28"]),
        ("orchestra rc.json", &["1:10"]),
    ] {
        let (code, printed) = offline(temp.path(), &format!("workflows import --from {arguments}"));
        let lost = printed.lines().filter_map(|line| line.strip_prefix("# ")?.split_once(": lost: "));
        let found: Vec<&str> = lost.map(|(place, _)| place.split_once(':').unwrap().1).collect();
        assert_eq!((code, &found[..]), (3, places), "{printed}");
    }
    let (code, printed) = offline(temp.path(), "workflows import --from orka agents.yml");
    assert!(code == 1 && printed.contains("requires `orchestrator` and `agents`"), "{printed}");
}

#[test]
fn settings_and_profiles_are_imported() {
    let rc = r#"{"execution": {"parallel": true, "maxConcurrency": 6}, "cacheEnabled": true, "cacheTTL": 7200,
                 "resources": {"memory": "8 GB"}}"#;
    let profiles = r#"{"ci": {"inherits": "live", "settings": {"autoApprove": true}},
                       "live": {"settings": {"parallel": false, "autoApprove": false},
                                "environment": {"ORCHESTRA_LOG_LEVEL": "warn"}}}"#;
    let blocks = "api_config: {rate_limit: {requests: 900, per_minute: true},
                               cors: {allowed_origins: [https://a.example]}}";
    let temp = directory(&[("rc.json", rc), ("profiles.json", profiles), ("blocks.yml", blocks)]);
    let read = |name: &str| fs::read_to_string(temp.path().join(name)).unwrap();
    for line in [
        "workflows import --from orchestra rc.json profiles.json --out a",
        "workflows import --from orka blocks.yml --out b",
        "config check a/orchestra.toml",
        "config check b/orchestra.toml",
    ] {
        let (code, printed) = offline(temp.path(), line);
        assert_eq!(code, 0, "{line}: {printed}");
    }
    let workflow = workflow::yaml::parse("", &read("a/code.yaml")).unwrap().json();
    assert_eq!(
        (&workflow["steps"][2]["map"]["parallel"], &workflow["steps"][0]["agent"]["cache"]),
        (&json!(6), &json!("2h"))
    );
    let approve = |default: bool| json!({"approve": {"default": default}});
    let live = json!({"inputs": approve(true), "steps": {"files": {"map": {"parallel": 1}}}});
    assert_eq!(
        workflow["profiles"],
        json!({"live": live, "ci": {"inherits": "live", "inputs": approve(false)}})
    );
    assert_eq!(read("a/live.env"), "ORCHESTRA_LOG_LEVEL='warn'\n");
    assert!(read("a/orchestra.toml").contains("memory_mib = 8192"));
    assert!(read("b/orchestra.toml").contains("per_tenant_per_minute = 900"));
}

#[test]
fn nodes_accept_the_alerts_and_traces_of_an_import() {
    let agents = "flow: {name: my-memo}
nodes: [{id: a, prompt: p, llm: {provider: ollama, model: small}}]
edges: [{from: START, to: a}, {from: a, to: END}]
config:
  observability: {mlflow: {enabled: true}}
  gates:
    - {metric: cost_usd_avg, threshold: 0.02, action: BLOCK_DEPLOY}
    - {metric: total_tokens_avg, min_threshold: 10}
    - {metric: duration_ms, max: 172800000}
    - {metric: duration_ms_avg, threshold: 1500.5}
    - {metric: p99_duration_ms, threshold: 0}
    - {metric: success_rate, min: 0.9}
    - {metric: error_rate, max: 0.1}
";
    let temp = directory(&[("agents.yml", agents)]);
    for line in
        ["workflows import --from configurable-agents agents.yml --out a", "config check a/orchestra.toml"]
    {
        let (code, printed) = offline(temp.path(), line);
        assert_eq!(code, 0, "{line}: {printed}");
    }
    let settings = fs::read_to_string(temp.path().join("a/orchestra.toml")).unwrap();
    assert_eq!(settings.matches("[[alerts.custom]]").count(), 7, "{settings}");
    assert!(settings.contains("content = true"), "{settings}");
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_work_is_imported_in_its_order_and_only_once() {
    let (node, redis) = (Fixture::start("").await, RedisServer::start(&[]).await.unwrap());
    let task = |id: &str| {
        json!({"task_name": "mail", "context": {"to": id}, "agent_id": id, "retry_count": 0}).to_string()
    };
    let job = |id: &str| json!({"job_id": id, "payload": {"task": id}, "retries_left": 3}).to_string();
    let schedule =
        json!({"task_name": "sweep", "context": "{\"all\":true}", "cron": "0 2 1 1 *", "repeat": 0})
            .to_string();
    for command in [
        &["LPUSH", "agentexec_tasks", &task("first"), "{broken", &task("second")][..],
        &["RPUSH", "agentexec_tasks", &task("high")],
        &["LPUSH", "agentexec_tasks:user:7", &task("locked"), &task("behind")],
        &["SET", "agentexec_tasks:user:7:lock", "1"],
        &["HSET", "agentexec:schedules:data", "sweep:0 2 1 1 *:0a1b", &schedule],
        &["RPUSH", "oao_jobs", &job("old"), &job("new")],
        &["LPUSH", "oao_processing:dead", &job("taken")],
    ] {
        redis.run(command).unwrap();
    }
    let url = format!("redis://{}", redis.address());
    for (system, code, order) in [
        ("agentexec", 3, &["locked", "behind", "high", "first", "second"][..]),
        ("oao", 0, &["taken", "old", "new"]),
    ] {
        let [first, again] = [(); 2].map(|()| run(&node, &["import", "--from", system, &url]));
        let printed = text(&first);
        let ids: Vec<&str> = printed.lines().filter_map(|line| Some(line.split_once(" -> ")?.0)).collect();
        assert_eq!((first.status.code(), &ids[..]), (Some(code), order), "{printed}");
        assert_eq!(printed.contains("agentexec_tasks[1]: lost: expected JSON"), code == 3, "{printed}");
        assert_eq!(text(&again), printed);
    }
    assert_eq!(node.get("/v1/sessions").await.1["sessions"].as_array().unwrap().len(), 8);
    let behind = node.get("/v1/sessions?label=agentexec_id%3Dbehind").await.1["sessions"][0].take();
    assert_eq!((&behind["workflow"], &behind["status"]), (&json!("mail"), &json!("queued")), "{behind}");
    let schedules: Value = node.get("/v1/schedules").await.1["schedules"].take();
    assert_eq!(
        (&schedules[0]["input"], &schedules[0]["max_runs"]),
        (&json!({"all": true}), &json!(1)),
        "{schedules}"
    );
    assert_eq!(redis.run(&["LLEN", "agentexec_tasks"]).unwrap().trim(), "4", "Redis is only read");
}
