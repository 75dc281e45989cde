//! What the previous release has recorded is carried into the ledger.

use std::ops::RangeInclusive;

use serde_json::{Value, json};
use testkit::{Cluster, wait_until};

use super::support::{CALL, Client, Vendor, asks, fails};
use crate::{
    fixture::TIMEOUT,
    upgrade::{Release, replace},
};

/// What sessions with one call each may have cost. After an election, a new leader repeats a call, and the prompt of
/// the one that was cut off counts too.
fn cost(vendor: &Vendor, completed: u64) -> RangeInclusive<u64> {
    completed * CALL..=vendor.calls() * CALL + CALL / 10
}

/// Checks at every node, in minutes, hours and days, how many sessions have completed, each with one call, and that one
/// has failed. A node may lag for a moment, but never has too many.
async fn assert_figures(cluster: &Cluster, vendor: &Vendor, completed: u64) {
    for client in cluster.urls().into_iter().map(Client::new) {
        for window in ["1h", "24h", "30d"] {
            for (indicator, field, expected) in [
                ("session_completion", "n", completed..=completed),
                ("session_completion", "failed", 1..=1),
                ("agent_response", "cost_microusd", cost(vendor, completed)),
            ] {
                let path = format!("/v1/sla/series?window={window}&indicator={indicator}");
                let trend = client
                    .until(&path, |trend| trend["total"][field].as_u64() >= Some(*expected.start()))
                    .await;
                let found = trend["total"][field].as_u64().unwrap();
                assert!(expected.contains(&found), "{field} of {path} is {found}\n{}", cluster.log_tails());
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn figures_stay_the_same_through_an_upgrade_and_new_sessions_add_to_them_once() {
    let Some(previous) = testkit::previous_binary() else { return };
    let (temp, vendor) = (tempfile::tempdir().unwrap(), Vendor::start().await);
    let config = format!("[node]\nshards = 2\ndisk_free_min_mib = 1\n{}", vendor.config);
    let mut cluster = Cluster::start_on(Box::new(Release(previous)), temp.path(), 2, &config).await.unwrap();
    let (client, workflow) = (Client::new(cluster.url(0)), asks("w", "writer"));
    let steps = json!([{"id": "gate", "wait": {"signal": "go"}}, workflow["steps"][0]]);
    let waiting = client.run(&json!({"name": "gate", "steps": steps}), "waiting").await;
    client.run(&fails("broken"), "failed").await;
    client.run(&workflow, "completed").await;
    assert_figures(&cluster, &vendor, 1).await;

    for node in 0..2 {
        replace(&mut cluster, node, None).await;
        client.until("/health/ready", Value::is_object).await;
        client.run(&workflow, "completed").await;
        assert_figures(&cluster, &vendor, 2 + node as u64).await;
    }
    assert!(client.refusal("/v1/sla/cost", 400).await.contains("cluster finalize"));

    cluster.finalize(0).await.unwrap();
    assert_figures(&cluster, &vendor, 3).await;
    client.steer(&waiting, "signal", json!({"name": "go"})).await;
    client.until_status(&waiting, "completed").await;
    client.run(&workflow, "completed").await;
    assert_figures(&cluster, &vendor, 5).await;

    let is_carried_over = async || (cluster.count_in_logs("carried earlier measurements") > 0).then_some(());
    wait_until("the carry-over", TIMEOUT, is_carried_over).await.unwrap();
    assert_figures(&cluster, &vendor, 5).await;

    for node in 0..2 {
        cluster.kill(node).unwrap();
    }
    cluster.spawn(0).unwrap();
    cluster.restart(1).await.unwrap();
    assert_figures(&cluster, &vendor, 5).await;
    let total = client.get("/v1/sla/cost?window=3d").await["total"].take();
    assert!(cost(&vendor, 5).contains(&total["cost_microusd"].as_u64().unwrap()), "{total}");
}
