//! Data directories of released versions: every later version opens them, and their sessions continue.
//! `fixtures/create.sh` writes those of a new release, and shows what they hold.

use std::{future::Ready, path::Path, process::Command};

use providers::simulated;
use reqwest::StatusCode;
use sdk::worker::{self, Failure, Options, Task};
use serde_json::{Value, json};
use testkit::{NodeProcess, free_address, wait_until};

use crate::fixture::{Fixture, TIMEOUT, any_port};

/// Each release with its feature level. Its data has one completed and one waiting session of the same workflow in
/// flushed state, and a third only in the log of a killed node.
const RELEASES: [(&str, u32); 5] =
    [("0.1.0", 1), ("0.2.0", 2), ("0.3.0", 3), ("0.4.0", 4), ("0.4.0-encrypted", 4)];

/// A node of this release on the data of another.
struct Upgraded {
    node: NodeProcess,
    grpc: String,
    version: &'static str,
    client: reqwest::Client,
    temp: tempfile::TempDir,
    _vendor: simulated::Server,
}

pub(crate) fn unpack(version: &str) -> tempfile::TempDir {
    let temp = tempfile::tempdir().unwrap();
    let archive = format!("tests/fixtures/data-{version}.tar.gz");
    let archive = Path::new(&std::env::var("CARGO_MANIFEST_DIR").unwrap()).join(archive);
    let unpacked = Command::new("tar").arg("-xzf").arg(&archive).arg("-C").arg(temp.path()).status().unwrap();
    assert!(unpacked.success(), "{version}");
    temp
}

impl Upgraded {
    async fn open(version: &'static str) -> Self {
        let temp = unpack(version);
        let vendor = simulated::serve(any_port(), simulated::Options::default(), vec![]).await.unwrap();
        let mut config = chaos::crash::node_config(&[vendor.base_url()], 30_000);
        let master = temp.path().join("master.key");
        if master.exists() {
            config = format!("{config}[encryption]\nmaster = 'file:{}'\n", master.display());
        }
        let (http, grpc) = (free_address().unwrap(), free_address().unwrap());
        let node = NodeProcess::start(temp.path(), http, grpc, &config).await.unwrap();
        let grpc = format!("http://{grpc}");
        Self { node, grpc, version, client: reqwest::Client::new(), temp, _vendor: vendor }
    }

    fn worker_options(&self, queues: &[&str]) -> Options {
        let (endpoints, queues) = (vec![self.grpc.clone()], queues.iter().map(ToString::to_string).collect());
        Options { endpoints, name: "w".into(), queues, capacity: 1, ca: None, token: None }
    }

    async fn get(&self, path: &str) -> Value {
        let response = self.client.get(format!("{}{path}", self.node.url())).send().await.unwrap();
        let (status, body) = (response.status(), response.json().await.unwrap());
        assert!(status.is_success(), "{}: {path}: {body}", self.version);
        body
    }

    async fn send(&self, path: &str, key: Option<&str>, body: &Value) -> (StatusCode, Value) {
        let mut request = self.client.post(format!("{}{path}", self.node.url())).json(body);
        if let Some(key) = key {
            request = request.header("idempotency-key", key);
        }
        let response = request.send().await.unwrap();
        (response.status(), response.json().await.unwrap())
    }

    async fn post(&self, path: &str, body: &Value) -> Value {
        let (status, body) = self.send(path, None, body).await;
        assert!(status.is_success(), "{}: {path}: {body}", self.version);
        body
    }

    async fn until(&self, path: &str, is_reached: impl Fn(&Value) -> bool) -> Value {
        let reached =
            wait_until(path, TIMEOUT, async || Some(self.get(path).await).filter(&is_reached)).await;
        match reached {
            Ok(reached) => reached,
            Err(error) => {
                panic!("{}: {error}: {}\n{}", self.version, self.get(path).await, self.node.log_tail())
            }
        }
    }

    async fn signal(&self, id: &str, payload: Value) {
        self.post(&format!("/v1/sessions/{id}/signal"), &json!({"name": "go", "payload": payload})).await;
    }

    /// Waits until a session has completed, and checks the chain of the events that both releases have written.
    async fn output(&self, id: &str) -> Value {
        let session =
            self.until(&format!("/v1/sessions/{id}"), |session| !session["ended_at"].is_null()).await;
        assert_eq!(session["status"], "completed", "{}: {session}", self.version);
        assert_eq!(self.get(&format!("/v1/sessions/{id}/audit")).await["intact"], true, "{}", self.version);
        session["output"].clone()
    }

    async fn finalize(&self) {
        let finalized = self.post("/v1/cluster/finalize", &json!({})).await;
        assert_eq!(finalized["feature_level"], machine::MACHINE_VERSION, "{}", self.version);
    }

    /// Reads every row.
    async fn verify(&self) {
        let verified = self.post("/v1/cluster/verify", &json!({"scrub": true})).await;
        assert_eq!(verified["equal"], true, "{}: {verified}", self.version);
    }

    /// The `key`, `request` and `session` of every start that had an idempotency key.
    fn starts(&self) -> Vec<Value> {
        let lines = std::fs::read_to_string(self.temp.path().join("starts.jsonl")).unwrap();
        lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn session(&self, key: &str) -> String {
        let start = self.starts().into_iter().find(|start| start["key"] == key).unwrap();
        start["session"].as_str().unwrap().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_every_release_opens_and_its_sessions_continue() {
    for (version, _) in RELEASES {
        let node = Upgraded::open(version).await;
        let name = if version == "0.1.0" { "kept" } else { "fixture" };
        let sessions = node.get("/v1/sessions?limit=100").await["sessions"].as_array().unwrap().clone();
        let sessions: Vec<_> = sessions.iter().filter(|session| session["workflow"] == name).collect();
        let statuses: Vec<_> = sessions.iter().map(|session| session["status"].as_str().unwrap()).collect();
        assert_eq!(statuses, ["waiting", "completed", "waiting"], "{version}");
        let workflow = node.get(&format!("/v1/workflows/{name}")).await;
        let lasts = workflow["source"].as_str().unwrap().contains("retention: 36500d");
        assert!(lasts, "{version}: the completed session would expire, and fail this test on a later day");
        for session in sessions {
            let id = session["id"].as_str().unwrap();
            if session["status"] == "waiting" {
                node.signal(id, json!(1)).await;
            }
            let n = node.get(&format!("/v1/sessions/{id}")).await["input"]["n"].as_i64().unwrap();
            assert_eq!(node.output(id).await, json!([2 + n, 4 + n]), "{version}");
        }
        assert_eq!(node.get("/v1/cluster").await["feature_level"], 4, "{version}: not finalized yet");
        node.verify().await;
        let trend = format!("/v1/sla/series?indicator=session_completion&workflow={name}&window=1h");
        let completed = async || node.until(&trend, |trend| trend["total"]["n"].as_u64() >= Some(2)).await;
        assert_eq!(completed().await["total"]["n"], 2, "{version}");
        node.finalize().await;
        assert_eq!(completed().await["total"]["n"], 2, "{version}: after finalize");
        node.verify().await;
    }
}

/// The releases whose data has keys, locks, saved parts, memory, schedules and approvals.
fn releases_with_everything() -> impl Iterator<Item = (&'static str, u32)> {
    RELEASES.into_iter().filter(|(_, level)| *level >= 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_release_stored_works_before_finalize() {
    for (version, level) in releases_with_everything() {
        let node = Upgraded::open(version).await;
        everything_works(&node, level).await;
        assert_eq!(node.get("/v1/cluster").await["feature_level"], 4, "{version}");
        // What has ended meanwhile keeps its key, and does not come back to the inbox.
        node.finalize().await;
        repeated_starts_find_their_sessions(&node).await;
        assert_eq!(node.get("/v1/inbox").await["approvals"], json!([]), "{version}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_release_stored_works_after_finalize() {
    for (version, level) in releases_with_everything() {
        let node = Upgraded::open(version).await;
        node.finalize().await;
        everything_works(&node, level).await;
    }
}

/// A node of release 0.4 may have a replica until then, and would leave the session failed.
#[tokio::test(flavor = "multi_thread")]
async fn the_limits_of_a_failed_session_are_raised_only_after_finalize() {
    let node = Upgraded::open("0.4.0").await;
    let steps = json!([{"id": "a", "value": "1"}, {"id": "b", "value": "steps.a.output + 1"}]);
    let start = json!({"workflow": {"name": "w", "steps": steps}, "budget": {"steps": 1}});
    let failed = node.post("/v1/sessions?wait_ms=60000", &start).await;
    assert_eq!(failed["status"], "failed", "{failed}");
    let id = failed["id"].as_str().unwrap();
    let (path, raise) = (format!("/v1/sessions/{id}/resume"), json!({"raise": {"steps": 9}}));
    let (status, refused) = node.send(&path, None, &raise).await;
    assert!(!status.is_success() && refused.to_string().contains("cluster finalize"), "{refused}");
    node.finalize().await;
    node.post(&path, &raise).await;
    assert_eq!(node.output(id).await, 2);
}

/// A node of release 0.4 may have a replica until then, and would read `1.5m` as no duration.
#[tokio::test(flavor = "multi_thread")]
async fn a_duration_with_a_fraction_is_stored_only_after_finalize() {
    let node = Upgraded::open("0.3.0").await;
    let start = json!({"workflow": {"name": "w", "steps": [{"id": "a", "wait": {"for": "1.5m"}}]}});
    let (status, refused) = node.send("/v1/sessions", None, &start).await;
    assert!(!status.is_success() && refused.to_string().contains("cluster finalize"), "{refused}");
    node.finalize().await;
    node.post("/v1/sessions", &start).await;
}

async fn everything_works(node: &Upgraded, level: u32) {
    approvals_are_listed_and_decided(node).await;
    repeated_starts_find_their_sessions(node).await;
    a_repeated_signal_has_no_effect(node).await;
    the_lock_passes_on(node).await;
    saved_parts_reach_a_worker(node).await;
    memory_is_found_and_replaced(node).await;
    schedules_start_sessions(node).await;
    if level >= 4 {
        a_large_value_is_whole(node).await;
        a_parent_gets_the_outputs_of_its_children(node).await;
        a_conversation_goes_on(node).await;
        a_running_task_keeps_its_key(node).await;
        failed_sessions_are_copied_and_retried(node).await;
    }
    node.verify().await;
}

/// No request shows how rows are stored, so the other tests would pass on data without these.
#[test]
fn the_flushed_state_of_release_0_4_has_packs_and_chunks() {
    const PACK_TAG: u8 = 251;
    let temp = unpack("0.4.0");
    let options = storage::StateOptions { block_cache_bytes: 8 << 20, cached_rows: 1_024 };
    let state = storage::StateDb::open_read_only(&temp.path().join("data/state"), options).unwrap();
    let (mut packs, mut chunks) = (0, 0);
    for shard in (0..4).map(ids::ShardId) {
        let exported = state.export(shard, |part| {
            if let storage::Exported::Rows(rows) = part {
                packs += rows.iter().filter(|(key, _)| key[0] == PACK_TAG).count();
            }
            Ok::<_, storage::Error>(())
        });
        exported.unwrap();
        chunks += machine::Read::shard(&state.view(shard)).chunks;
    }
    assert!(packs > 0 && chunks > 1, "{packs} packs, {chunks} chunks");
}

async fn approvals_are_listed_and_decided(node: &Upgraded) {
    let inbox = node.get("/v1/inbox").await;
    let approvals = inbox["approvals"].as_array().unwrap();
    assert_eq!((approvals.len(), &inbox["next_cursor"]), (2, &Value::Null), "{inbox}");
    // The first is in flushed state, and the second only in the log.
    for (approval, amount) in approvals.iter().zip([60, 70]) {
        let (id, value) = (node.session(&format!("refund-{amount}")), json!({"amount": amount}));
        let listed = ["session", "workflow", "step", "value"].map(|field| &approval[field]);
        assert_eq!(json!(listed), json!([id, "refund", "decision", value]));
        assert!(approval["since"].as_str().unwrap() < approval["until"].as_str().unwrap(), "{approval}");
        let decision = json!({"digest": approval["digest"].as_str().unwrap()});
        node.post(&format!("/v1/sessions/{id}/approve"), &decision).await;
        assert_eq!(node.output(&id).await, value);
    }
    assert_eq!(node.get("/v1/inbox").await["approvals"], json!([]));
}

async fn repeated_starts_find_their_sessions(node: &Upgraded) {
    let starts = node.starts();
    assert!(starts.len() > 20, "{starts:?}");
    for mut start in starts {
        let (key, mut request) = (start["key"].take(), start["request"].take());
        let (status, found) = node.send("/v1/sessions", key.as_str(), &request).await;
        assert_eq!((status, &found["id"]), (StatusCode::OK, &start["session"]), "{key}: {found}");
        // So the stored fingerprint was compared, and not just ignored.
        request["budget"] = json!({"steps": 99});
        let (_, refused) = node.send("/v1/sessions", key.as_str(), &request).await;
        assert_eq!(refused["code"], "idempotency_key_reused", "{key}: {refused}");
    }
}

async fn a_repeated_signal_has_no_effect(node: &Upgraded) {
    let id = node.session("twice");
    let repeated = json!({"name": "go", "payload": "first"});
    let (status, body) = node.send(&format!("/v1/sessions/{id}/signal"), Some("signal"), &repeated).await;
    assert_eq!(status, StatusCode::OK, "{body}");
    node.signal(&id, json!("second")).await;
    assert_eq!(node.output(&id).await, "second");
}

async fn the_lock_passes_on(node: &Upgraded) {
    let latest = node.post("/v1/sessions", &json!({"workflow": "gate", "lock_key": "door"})).await;
    let line = [node.session("holder"), node.session("successor"), latest["id"].as_str().unwrap().to_owned()];
    for (position, holder) in line.iter().enumerate() {
        node.until(&format!("/v1/sessions/{holder}"), |session| session["status"] == "waiting").await;
        for queued in &line[position + 1..] {
            assert_eq!(node.get(&format!("/v1/sessions/{queued}")).await["status"], "queued");
        }
        node.signal(holder, json!(position)).await;
        assert_eq!(node.output(holder).await, position);
    }
}

/// The handler of `fixtures/worker.py`, in which no part may run a second time.
async fn ship(task: Task) -> Result<Value, Failure> {
    let again = || -> Ready<Result<Value, Failure>> { std::future::ready(Ok(json!("ran again"))) };
    let mut results = Vec::new();
    for name in ["order #7", "item", "item"] {
        results.push(task.run(name, again).await?);
    }
    results.push(task.run("mail", again).await.unwrap_or_else(|failure| failure.code.into()));
    let (left, right) = tokio::try_join!(task.run("left", again), task.run("right", again))?;
    results.extend([left, right, task.run("pack", again).await?]);
    // It is over already; otherwise the test would time out.
    task.sleep(TIMEOUT * 10).await?;
    results.extend(task.signal("go", None).await?);
    results.push(task.run("new", async || Ok(json!("a further part"))).await?);
    Ok(results.into())
}

async fn saved_parts_reach_a_worker(node: &Upgraded) {
    let worker = tokio::spawn(worker::run(node.worker_options(&["parcels"]), ship, std::future::pending()));
    let id = node.session("parts");
    node.signal(&id, json!("at noon")).await;
    let saved = json!([{"price": "5 €"}, "first", "second", "no_such_address", 1, 2, "box with a label"]);
    let expected =
        [saved.as_array().unwrap().as_slice(), &[json!("at noon"), json!("a further part")]].concat();
    assert_eq!(node.output(&id).await, json!(expected));
    worker.abort();
}

async fn memory_is_found_and_replaced(node: &Upgraded) {
    let search = json!({"text": "parcels", "metadata": {"country": "Norway"}});
    let found = node.post("/v1/memory/support/search", &search).await;
    assert_eq!(found["records"][0]["content"], "Parcels to Norway take four days.", "{found}");
    let path = "/v1/memory/support/record?key=returns";
    let record = node.get(path).await;
    assert_eq!((&record["content"], &record["importance"]), (&json!("Returns are free."), &json!(0.9)));
    let replaced = json!({"key": "returns", "content": "Returns cost 5 €.", "if_version": record["version"]});
    node.post("/v1/memory/support/records", &json!({"records": [replaced]})).await;
    assert_eq!(node.get(path).await["content"], "Returns cost 5 €.");
}

async fn schedules_start_sessions(node: &Upgraded) {
    assert_eq!(node.get("/v1/schedules/paused").await["started"], 0);
    node.post("/v1/schedules/paused/resume", &json!({})).await;
    for (name, input) in [("yearly", 17), ("paused", 18)] {
        let schedule =
            node.until(&format!("/v1/schedules/{name}"), |schedule| schedule["started"] != 0).await;
        // One session makes up for all the years that have passed.
        assert_eq!(schedule["started"], 1, "{schedule}");
        let session = node.get(&format!("/v1/sessions/{}", schedule["session"].as_str().unwrap())).await;
        assert_eq!((&session["input"], &session["labels"]["schedule"]), (&json!(input), &json!(name)));
    }
    let yearly = node.get("/v1/schedules/yearly").await;
    assert!(yearly["next_slot"].as_str().unwrap().contains("-01-01T02:30:00"), "{yearly}");
}

async fn a_large_value_is_whole(node: &Upgraded) {
    let listed = node.get("/v1/sessions?workflow=large").await;
    let id = listed["sessions"][0]["id"].as_str().unwrap();
    node.signal(id, json!(1)).await;
    let expected = (0..270).map(|number| format!("{number:999}")).collect::<Vec<_>>().concat();
    assert!(node.output(id).await == expected, "{}: the value has changed", node.version);
}

async fn a_parent_gets_the_outputs_of_its_children(node: &Upgraded) {
    let parent = node.session("parent");
    let listed = node.get(&format!("/v1/sessions?parent={parent}")).await;
    let [waiting, ended] = listed["sessions"].as_array().unwrap().as_slice() else { panic!("{listed}") };
    assert_eq!(node.output(ended["id"].as_str().unwrap()).await, 42);
    node.signal(waiting["id"].as_str().unwrap(), json!("late")).await;
    assert_eq!(node.output(&parent).await, json!([42, "late"]));
}

async fn a_conversation_goes_on(node: &Upgraded) {
    let started =
        node.post("/v1/sessions", &json!({"workflow": "chat", "input": "What is it called?"})).await;
    // The simulated model repeats what it was sent.
    let answer = node.output(started["id"].as_str().unwrap()).await;
    assert!(answer.as_str().unwrap().contains("Miso"), "{answer}");
    let listed = node.get("/v1/conversations/ann/exchanges").await;
    assert_eq!(listed["exchanges"].as_array().unwrap().len(), 2, "{listed}");
}

async fn a_running_task_keeps_its_key(node: &Upgraded) {
    let handler = |task: Task| std::future::ready(Ok::<_, Failure>(json!(task.idempotency_key)));
    let worker = tokio::spawn(worker::run(node.worker_options(&["slow"]), handler, std::future::pending()));
    let key = std::fs::read_to_string(node.temp.path().join("task-key")).unwrap();
    assert_eq!(node.output(&node.session("running")).await, key.trim());
    worker.abort();
}

/// Checks that a fork of a session that has ended, and its import into a new cluster, replay to the same steps.
async fn copies_are_alike(node: &Upgraded, id: &str) {
    let outline = |session: Value| {
        let steps = session["steps"].as_array().unwrap().iter();
        let steps: Vec<_> = steps.map(|step| json!([step["id"], step["status"]])).collect();
        json!([session["status"], session["output"], session["error"]["code"], steps])
    };
    let original = outline(node.get(&format!("/v1/sessions/{id}")).await);
    let fork = node.post(&format!("/v1/sessions/{id}/fork"), &json!({})).await;
    assert_eq!(outline(node.get(&format!("/v1/sessions/{}", fork["id"].as_str().unwrap())).await), original);

    let other = Fixture::start("").await;
    let (status, imported) =
        other.post("/v1/sessions/import", &node.get(&format!("/v1/sessions/{id}/history")).await).await;
    assert!(status.is_success(), "{}: {imported}", node.version);
    let path = format!("/v1/sessions/{}", imported["id"].as_str().unwrap());
    assert_eq!(outline(other.get(&path).await.1), original);
}

async fn failed_sessions_are_copied_and_retried(node: &Upgraded) {
    let (letter, recovered) = (node.session("letter"), node.session("recovered"));
    let dead_letters = node.get("/v1/sessions?failed_queue=broken").await;
    assert!(dead_letters.to_string().contains(&letter), "{dead_letters}");
    // Its history has a retry by the rules of level 4, which began the block anew.
    copies_are_alike(node, &recovered).await;

    let handler = |_: Task| std::future::ready(Ok::<_, Failure>(json!("shipped")));
    let worker = tokio::spawn(worker::run(node.worker_options(&["broken"]), handler, std::future::pending()));
    for (id, expected) in [(&letter, json!("shipped")), (&recovered, json!(["shipped"]))] {
        node.post(&format!("/v1/sessions/{id}/retry"), &json!({})).await;
        assert_eq!(node.output(id).await, expected);
    }
    worker.abort();
    // After `finalize`, its two retries have followed different rules.
    copies_are_alike(node, &recovered).await;
}
