//! What waits for a second cluster when nobody asks for that, and who takes over then.

use chaos::api::Api;
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use testkit::{Cluster, wait_until};

use crate::{
    fixture::TIMEOUT,
    regions::{start_all, start_session, until_owned},
    standby::{Pair, WORK, check_sessions, start_witness, until_equal},
};

async fn send(cluster: &Cluster, method: Method, path: &str, body: Value) -> Value {
    let request = reqwest::Client::new().request(method, format!("{}{path}", cluster.url(0)));
    request.json(&body).send().await.unwrap().json().await.unwrap()
}

/// Waits until the witness has recorded that the owner goes on without its standbys, or that it no longer does.
pub(crate) async fn until_alone(owner: &Cluster, is_alone: bool) {
    let recorded = wait_until("the record of the witness", 2 * TIMEOUT, async || {
        let response = reqwest::get(format!("{}/health/active", owner.url(0))).await.ok()?;
        (response.json::<Value>().await.ok()?["alone"] == is_alone).then_some(())
    });
    recorded.await.unwrap_or_else(|error| panic!("{error}\n{}", owner.log_tails()));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_change_is_acknowledged_by_one_cluster_except_to_a_local_session() {
    let temp = tempfile::tempdir().unwrap();
    let (_witness, mut clusters) = start_all(temp.path(), WORK).await;
    start_session(&clusters[0], 0).await.unwrap();
    clusters[1].kill(0).unwrap();
    clusters[2].kill(0).unwrap();

    let owner = &clusters[0];
    let changes = [
        (Method::POST, "/v1/sessions", json!({"workflow": "w"})),
        (Method::POST, "/v1/workflows", json!({"name": "other", "steps": [{"id": "a", "value": "1"}]})),
        (Method::POST, "/v1/memory/notes/records", json!({"records": [{"key": "k", "content": "x"}]})),
        (Method::PUT, "/v1/schedules/yearly", json!({"workflow": "w", "cron": "0 0 1 1 *"})),
        (Method::PUT, "/v1/queues/q", json!({"limit": 1})),
        (Method::PUT, "/v1/budgets/default", json!({"tokens": 1})),
    ];
    for answer in join_all(changes.map(|(method, path, body)| send(owner, method, path, body))).await {
        assert_eq!(answer["code"], "geo_pending", "{answer}");
    }

    // Once it is too far ahead, a `local` session goes on only after the witness has ruled out a takeover.
    let api = Api::new(&owner.url(0)).unwrap();
    let is_ruled_out = wait_until("local sessions to get ahead", 2 * TIMEOUT, async || {
        let started =
            api.post("/v1/sessions", &json!({"workflow": "w", "durability": "local"})).await.ok()?;
        assert_eq!(started["durability"], "local");
        (api.get("/health/active").await.ok()?["alone"] == true).then_some(())
    });
    is_ruled_out.await.unwrap_or_else(|error| panic!("{error}\n{}", owner.log_tails()));
    clusters[1].spawn(0).unwrap();
    until_alone(&clusters[0], false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_clusters_that_return_from_a_power_failure_take_over_from_the_third() {
    let temp = tempfile::tempdir().unwrap();
    let (_witness, mut clusters) = start_all(temp.path(), WORK).await;
    let id = start_session(&clusters[0], 0).await.unwrap();
    for cluster in &mut clusters {
        cluster.kill(0).unwrap();
    }
    for cluster in &mut clusters[1..] {
        cluster.spawn(0).unwrap();
    }
    check_sessions(&clusters[until_owned(&clusters).await], &[id]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_outlives_its_only_standby_and_says_so() {
    let temp = tempfile::tempdir().unwrap();
    let (_witness, witness) = start_witness(temp.path(), 1).await;
    let Pair { owner, mut standby, .. } = Pair::start_with(temp.path(), (1, 1), &witness).await;
    let until_started = async |durability: &str| {
        let started = wait_until(durability, TIMEOUT, async || {
            let started = send(&owner, Method::POST, "/v1/sessions", json!({"workflow": "w"})).await;
            (started["durability"] == durability).then_some(())
        });
        started.await.unwrap_or_else(|error| panic!("{error}\n{}", owner.log_tails()));
    };
    until_started("geo").await;
    standby.kill(0).unwrap();
    until_started("degraded").await;
    until_alone(&owner, true).await;

    standby.restart(0).await.unwrap();
    until_equal(&owner, &standby).await;
    until_alone(&owner, false).await;
    until_started("geo").await;
}
