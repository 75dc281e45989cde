//! The archive of ended sessions, while its node is killed and while its store is away.

use std::{collections::BTreeMap, path::Path, process::Command};

use chaos::api::Api;
use futures_util::future::join_all;
use serde_json::{Value, json};
use testkit::{Cluster, binary, wait_until};

use crate::fixture::TIMEOUT;

const KILLS: u64 = 20;
const SESSIONS_PER_KILL: u64 = 60;

/// Runs a command that has to succeed, and returns its standard output.
pub(crate) fn orchestra(args: &[&str]) -> String {
    let output = Command::new(binary().unwrap()).args(args).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Waits until a job of a node's upkeep reports something, and returns its report.
pub(crate) async fn until_reported(
    cluster: &Cluster,
    (node, job): (usize, &str),
    condition: impl Fn(&Value) -> bool,
) -> Value {
    let report = wait_until(job, TIMEOUT, async || {
        let report = cluster.status(node).await.ok()?["upkeep"][job].clone();
        condition(&report).then_some(report)
    });
    report.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()))
}

fn config(store: &Path) -> String {
    format!("[archive]\nto = {:?}\nevery_ms = 50\n", store.display().to_string())
}

async fn start_archiving(directory: &Path, store: &Path, retention: &str) -> (Cluster, Api) {
    let cluster = Cluster::start(directory, 1, &config(store)).await.unwrap();
    until_reported(&cluster, (0, "archive"), |archive| archive["active"] == true).await;
    let api = Api::new(&cluster.url(0)).unwrap();
    api.apply(&format!("name: w\nretention: {retention}\nsteps: [{{id: echo, value: input}}]\n"))
        .await
        .unwrap();
    (cluster, api)
}

async fn until_removed(api: &Api) {
    let is_empty = async || (api.get("/v1/sessions").await.ok()?["sessions"] == json!([])).then_some(());
    wait_until("the removal of all sessions", TIMEOUT, is_empty).await.unwrap();
}

fn listed(store: &str) -> Vec<String> {
    let list = orchestra(&["archive", "list", "--from", store, "--output", "json"]);
    let list: Value = serde_json::from_str(&list).unwrap();
    list["sessions"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| entry["id"].as_str().unwrap().to_owned())
        .collect()
}

fn count_files(directory: &Path) -> u64 {
    let count = |entry: std::fs::DirEntry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => count_files(&entry.path()),
        _ => u64::from(entry.path().extension().is_some_and(|extension| extension == "gz")),
    };
    directory.read_dir().unwrap().flatten().map(count).sum()
}

/// Starts a cluster whose archive is away, so that an imported session stays however short its retention is.
pub(crate) async fn start_keeping(directory: &Path) -> (Cluster, Api) {
    start_archiving(directory, &directory.join("away"), "2s").await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_that_is_killed_20_times_loses_and_doubles_nothing() {
    let mut seed = std::env::var("SEED").map_or_else(|_| rand::random::<u64>(), |seed| seed.parse().unwrap());
    println!("SEED={seed}");
    let temp = tempfile::tempdir().unwrap();
    let store = temp.path().join("store");
    std::fs::create_dir(&store).unwrap();
    let (mut cluster, _) = start_archiving(&temp.path().join("nodes"), &store, "100ms").await;
    let (mut inputs, mut interrupted) = (BTreeMap::new(), 0);
    for kill in 0..KILLS {
        let api = &Api::new(&cluster.url(0)).unwrap();
        let numbers = kill * SESSIONS_PER_KILL..(kill + 1) * SESSIONS_PER_KILL;
        let start = |n: u64| async move { (api.start("w", &format!("k-{n}"), &json!(n)).await.unwrap(), n) };
        inputs.extend(join_all(numbers.clone().map(start)).await);

        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let enough = numbers.start + 1 + (seed >> 33) % (SESSIONS_PER_KILL / 2);
        let is_writing = async || (count_files(&store) >= enough).then_some(());
        wait_until("files in the archive", TIMEOUT, is_writing).await.unwrap();
        cluster.kill(0).unwrap();
        interrupted += u64::from(count_files(&store) < numbers.end);
        cluster.restart(0).await.unwrap();
        cluster.until_writable(0).await.unwrap();
    }
    println!("{interrupted} of {KILLS} kills left sessions that were not in the archive yet");
    assert!(interrupted > 0);
    until_removed(&Api::new(&cluster.url(0)).unwrap()).await;

    let store = store.to_str().unwrap();
    assert_eq!(listed(store), inputs.keys().cloned().collect::<Vec<String>>());
    let mut args = vec!["archive", "get", "--from", store];
    args.extend(inputs.keys().map(String::as_str));
    let lines = orchestra(&args);
    assert_eq!(lines.lines().count(), inputs.len());
    for (line, (id, input)) in lines.lines().zip(&inputs) {
        let session: Value = serde_json::from_str(line).unwrap();
        let found = json!([session["id"], session["status"], session["input"]]);
        assert_eq!(found, json!([id, "completed", input]));
        service::histories::check_export(&session["export"]).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_stay_while_the_archive_is_away_and_come_back_from_it() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("store");
    let (cluster, api) = start_archiving(&temp.path().join("nodes"), &path, "2s").await;
    let id = api.start("w", "key", &json!("Grüße\n\"all\"")).await.unwrap();
    let waits = |archive: &Value| archive["waiting_seconds"].as_u64() >= Some(1);
    let report = until_reported(&cluster, (0, "archive"), waits).await;
    assert!(report["failure"].as_str().unwrap().contains("mount or create the directory"), "{report}");
    let (url, store) = (cluster.url(0), path.to_str().unwrap());
    let exported: Value = serde_json::from_str(&orchestra(&["export", &id, "--url", &url])).unwrap();

    std::fs::create_dir(&path).unwrap();
    let report = until_reported(&cluster, (0, "archive"), |archive| archive["archived"] == 1).await;
    assert_eq!(json!([report["failure"], report["last_run"]["sessions"]]), json!([null, 1]));
    until_removed(&api).await;
    let metrics = reqwest::get(format!("{url}/metrics")).await.unwrap().text().await.unwrap();
    assert!(metrics.contains("orchestra_archived_sessions_total 1\n"), "{metrics}");
    let archived = orchestra(&["archive", "get", &id, "--from", store]);
    assert_eq!(serde_json::from_str::<Value>(&archived).unwrap(), exported);

    let (other, api) = start_keeping(&temp.path().join("other")).await;
    let imported = orchestra(&["archive", "import", &id, "--from", store, "--url", &other.url(0)]);
    let new = imported.trim().rsplit(' ').next().unwrap();
    assert_eq!(api.get(&format!("/v1/sessions/{new}")).await.unwrap()["output"], exported["output"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_value_comes_back_from_the_archive_after_its_session_is_gone() {
    let temp = tempfile::tempdir().unwrap();
    let (_cluster, api) = start_archiving(&temp.path().join("nodes"), temp.path(), "2s").await;
    let input = json!((0..100_000).map(|number| format!("{number} ")).collect::<Vec<_>>().concat());
    let id = api.start("w", "key", &input).await.unwrap();
    until_removed(&api).await;
    let (other, api) = start_keeping(&temp.path().join("other")).await;
    let (url, store) = (other.url(0), temp.path().to_str().unwrap());
    let imported = orchestra(&["archive", "import", &id, "--from", store, "--url", &url]);
    let new = imported.trim().rsplit(' ').next().unwrap();
    assert!(api.get(&format!("/v1/sessions/{new}/output")).await.unwrap() == input, "the output differs");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_explicit_setting_ends_archiving() {
    let temp = tempfile::tempdir().unwrap();
    let (mut cluster, api) = start_archiving(&temp.path().join("nodes"), temp.path(), "100ms").await;
    cluster.stop(0).await.unwrap();
    cluster.set_config(0, "");
    cluster.restart(0).await.unwrap();
    let id = api.start("w", "key", &json!(1)).await.unwrap();
    let waits = |archive: &Value| archive["waiting_seconds"].as_u64() >= Some(1);
    let report = until_reported(&cluster, (0, "archive"), waits).await;
    assert!(report["failure"].as_str().unwrap().contains("this node has no [archive]"), "{report}");
    assert_eq!(api.get(&format!("/v1/sessions/{id}")).await.unwrap()["status"], "completed");

    cluster.stop(0).await.unwrap();
    cluster.set_config(0, "[archive]\nenabled = false\n");
    cluster.restart(0).await.unwrap();
    until_removed(&api).await;
    until_reported(&cluster, (0, "archive"), Value::is_null).await;
}
