//! What a cluster reports of its own faults, and what is left of its figures after them.

use std::time::Duration;

use serde_json::{Value, json};
use testkit::Cluster;
use tokio::time::Instant;

use super::support::{CALL, Client, Vendor, asks, find, pick};

const NODE: &str = "[node]\nshards = 2\ndisk_free_min_mib = 1\n";
const REPORT: &str = "/v1/sla?window=1h";
/// Longer than a gap between ticks that counts as an outage.
const OUTAGE: Duration = Duration::from_secs(4);

/// The seconds that count against the uptime.
fn downtime(report: &Value) -> u64 {
    find(&report["objectives"], "name", "uptime")["failed"].as_u64().unwrap()
}

fn has_open_outage(report: &Value) -> bool {
    report["outages"].as_array().unwrap().iter().any(|outage| outage["open"] == true)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kill_loses_no_figure_and_repeats_none_for_prometheus() {
    let (temp, vendor) = (tempfile::tempdir().unwrap(), Vendor::start().await);
    // Nothing is flushed, so the restart applies every entry again.
    let config = format!("{NODE}flush_seconds = 3600\n{}", vendor.config);
    let mut cluster = Cluster::start(temp.path(), 1, &config).await.unwrap();
    let client = Client::new(cluster.url(0));
    let mut all = 0;
    for sessions in [5, 2] {
        for _ in 0..sessions {
            client.run(&asks("w", "writer"), "completed").await;
        }
        client.assert_scraped_cost(sessions * CALL).await;
        cluster.kill(0).unwrap();
        cluster.restart(0).await.unwrap();

        all += sessions;
        let has_all = |cost: &Value| cost["total"]["sessions"]["completed"].as_u64() >= Some(all);
        let cost = client.until("/v1/sla/cost?window=1h", has_all).await;
        let total = pick(&cost["total"], &["sessions/completed", "calls", "cost_microusd"]);
        assert_eq!(total, json!([all, all, all * CALL]));
        client.assert_scraped_cost(0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_a_kill_cuts_off_counts_before_its_session_may_make_another() {
    let (temp, vendor) = (tempfile::tempdir().unwrap(), Vendor::start().await);
    let config = format!("{NODE}{}", vendor.config);
    let mut cluster = Cluster::start(temp.path(), 1, &config).await.unwrap();
    let (client, mut workflow) = (Client::new(cluster.url(0)), asks("w", "silent"));
    workflow["limits"] = json!({"tokens": 1});
    let id = client.start(&json!({"workflow": workflow})).await;
    vendor.until_called().await;
    cluster.kill(0).unwrap();
    cluster.restart(0).await.unwrap();

    client.until_status(&id, "failed").await;
    let cost = client.get("/v1/sla/cost?window=1h").await;
    assert_eq!(pick(&cost["total"], &["calls", "interrupted_calls"]), json!([1, 1]));
    assert_eq!(vendor.calls(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn uptime_counts_the_time_in_which_every_node_was_down() {
    let (temp, began) = (tempfile::tempdir().unwrap(), Instant::now());
    let mut cluster = Cluster::start(temp.path(), 1, NODE).await.unwrap();
    let client = Client::new(cluster.url(0));
    let is_measured = |report: &Value| find(&report["objectives"], "name", "uptime")["n"].as_u64() > Some(1);
    client.until(REPORT, is_measured).await;
    assert_eq!(cluster.stop(0).await.unwrap(), Some(0));
    // This is the outage.
    tokio::time::sleep(OUTAGE).await;
    cluster.restart(0).await.unwrap();

    let has_all = |report: &Value| downtime(report) >= OUTAGE.as_secs() && !has_open_outage(report);
    let report = client.until(REPORT, has_all).await;
    // The bound allows for rounding to seconds, and for the stalls of a busy machine.
    assert!(downtime(&report) <= began.elapsed().as_secs() + 1, "{report}");
    let outages = report["outages"].as_array().unwrap();
    let minutes: f64 = outages.iter().map(|outage| outage["minutes"].as_f64().unwrap()).sum();
    assert!(
        minutes > 0.0 && (report["downtime_minutes"].as_f64().unwrap() - minutes).abs() < 0.05,
        "{report}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_refuses_writes_is_down() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 1, NODE).await.unwrap();
    let client = Client::new(cluster.url(0));
    let is_measured = |report: &Value| find(&report["objectives"], "name", "uptime")["n"].as_u64() > Some(0);
    client.until(REPORT, is_measured).await;
    assert_eq!(cluster.stop(0).await.unwrap(), Some(0));
    cluster.set_config(0, "[node]\nshards = 2\ndisk_free_min_mib = 1_000_000_000\n");
    cluster.spawn(0).unwrap();

    client.until("/v1/cluster", |status| status["writes_stopped"].is_string()).await;
    let first = client.until(REPORT, has_open_outage).await;
    let later = client.until(REPORT, |report| downtime(report) > downtime(&first)).await;
    assert!(has_open_outage(&later) && later["health"]["state"] == "failing", "{later}");
    client.command(4, "sla report").await;

    cluster.kill(0).unwrap();
    cluster.set_config(0, NODE);
    cluster.restart(0).await.unwrap();
    // A node that has just started shows the gap only once it has ticked.
    client.until(REPORT, |after| !has_open_outage(after) && downtime(after) >= downtime(&later)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_down_is_no_outage_and_a_lost_quorum_is_reported_without_one() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster =
        Cluster::start(temp.path(), 3, &format!("{NODE}[alerts]\nevery_seconds = 1\n")).await.unwrap();
    let client = Client::new(cluster.url(0));
    cluster.kill(2).unwrap();
    let probes = "/v1/sla/series?indicator=node_availability&window=1h";
    client.until(probes, |trend| trend["total"]["failed"].as_u64() > Some(0)).await;
    // A busy machine may stall the other two, but not in every second.
    let uptime = |report: &Value| {
        find(&report["objectives"], "name", "uptime")["n"].as_u64().unwrap().saturating_sub(downtime(report))
    };
    let before = uptime(&client.get(REPORT).await);
    client.until(REPORT, |report| uptime(report) > before + 3 && !has_open_outage(report)).await;

    cluster.kill(1).unwrap();
    let report = client.until(REPORT, |report| report["health"].to_string().contains("quorum")).await;
    assert_eq!(report["health"]["state"], "failing", "{report}");
    client.until(REPORT, has_open_outage).await;
    client.command(4, "sla report").await;
    let is_raised = |list: &Value| {
        let alert = find(&list["alerts"], "alert", "quorum lost");
        alert["state"] == "pending" || alert["state"] == "firing"
    };
    client.until("/v1/alerts", is_raised).await;
    let has_no_leader = |shard: &Value| shard["leader"].is_null() && shard["quorum"] == false;
    client
        .until("/v1/cluster", |status| status["shards"].as_object().unwrap().values().all(has_no_leader))
        .await;
}
