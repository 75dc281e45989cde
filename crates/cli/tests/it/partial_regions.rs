//! Owners and standbys of different sizes, whose nodes host only some of the shards.

use std::{collections::BTreeSet, net::SocketAddr, path::Path};

use chaos::api::Api;
use futures_util::future::join_all;
use serde_json::{Value, json};
use testkit::{Cluster, wait_until};

use crate::{
    durability::until_alone,
    fixture::{RARE_TICKS, TIMEOUT},
    standby::{
        Known, Pair, WORK, addresses, check_sessions, partner, promote, start_sessions, start_witness,
        status, until_equal, until_problem, until_role,
    },
};

/// Starts a cluster with one replica of each shard, on the first of `all` addresses.
async fn start(directory: &Path, (nodes, all): (usize, &[SocketAddr]), tables: &str, node: &str) -> Cluster {
    let config = format!("{tables}{RARE_TICKS}[node]\nreplicas = 1\n{node}\n");
    let cluster = Cluster::start_on(Box::new(Known(all.to_vec())), directory, nodes, &config).await.unwrap();
    cluster.until_settled().await.unwrap();
    assert_eq!(hosted(&cluster, 0).await.contains(&false), nodes > 1);
    cluster
}

/// Whether a node hosts each of the shards.
async fn hosted(cluster: &Cluster, number: usize) -> Vec<bool> {
    let status = cluster.status(number).await.unwrap();
    status["shards"].as_object().unwrap().values().map(|shard| shard["hosted"] == true).collect()
}

/// Starts two clusters, each of which knows only the first node of the other.
async fn start_pair(directory: &Path, (owners, standbys): (usize, usize), more: &str) -> Pair {
    let (here, there) = (addresses(owners + 1), addresses(standbys));
    let tables = |other: &[SocketAddr]| partner(&other[..1]) + more;
    let owner = start(&directory.join("a"), (owners, &here), &tables(&there), "shards = 6").await;
    until_role(&owner, "owner").await;
    Api::new(&owner.url(0)).unwrap().apply(WORK).await.unwrap();
    let sessions = start_sessions(&owner, 0..20).await;
    let standby = start(&directory.join("b"), (standbys, &there), &tables(&here), "standby = true").await;
    until_role(&owner, "owner").await;
    until_equal(&owner, &standby).await;
    Pair { owner, standby, sessions }
}

async fn hand_over(owner: &Cluster, standby: &Cluster) {
    let (code, promoted) = promote(standby, false).await;
    assert_eq!(code, 200, "{promoted}\n{}", standby.log_tails());
    until_role(owner, "standby").await;
    until_role(standby, "owner").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_follows_moving_replicas_through_one_node_and_takes_over_everything() {
    let temp = tempfile::tempdir().unwrap();
    let Pair { mut owner, standby, mut sessions } = start_pair(temp.path(), (2, 3), "").await;
    let added = owner.add().await.unwrap();
    let api = Api::new(&owner.url(0)).unwrap();
    let moved = wait_until("a replica to move", 2 * TIMEOUT, async || {
        let n = sessions.len();
        sessions.extend(api.start("w", &format!("k-{n}"), &json!({"n": n})).await.ok());
        let is_settled = owner.status(added).await.ok()?["placement"]["settled"] == true;
        (is_settled && hosted(&owner, added).await[1..].contains(&true)).then_some(())
    });
    moved.await.unwrap_or_else(|error| panic!("{error}\n{}", owner.log_tails()));
    until_equal(&owner, &standby).await;

    // Without a wait for the standby, so that the last entries are still on their way.
    sessions.extend(start_sessions(&owner, sessions.len()..sessions.len() + 20).await);
    hand_over(&owner, &standby).await;
    sessions.extend(start_sessions(&standby, sessions.len()..sessions.len() + 20).await);
    hand_over(&standby, &owner).await;
    check_sessions(&owner, &sessions).await;
}

/// Starts a session. Returns the response, which may be an error.
async fn start_at(cluster: &Cluster, number: usize, n: usize) -> Value {
    let request = reqwest::Client::new().post(format!("{}/v1/sessions", cluster.url(number)));
    let request = request.header("idempotency-key", format!("k-{n}"));
    request.json(&json!({"workflow": "w", "input": {"n": n}})).send().await.unwrap().json().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_the_replica_acknowledges_only_what_the_standby_has() {
    let temp = tempfile::tempdir().unwrap();
    let (_witness, witness) = start_witness(temp.path(), 1).await;
    let Pair { mut owner, mut standby, mut sessions } = start_pair(temp.path(), (2, 2), &witness).await;
    until_alone(&owner, false).await;

    // Each start goes to both nodes, of which only one has the replica.
    (0..2).for_each(|number| standby.pause(number).unwrap());
    let starts = (100..112).flat_map(|n| [0, 1].map(|number| start_at(&owner, number, n)));
    for answer in join_all(starts).await {
        assert!(answer["durability"] == "degraded" || answer["code"] == "geo_pending", "{answer}");
    }
    until_alone(&owner, true).await;
    (0..2).for_each(|number| standby.resume(number).unwrap());
    until_equal(&owner, &standby).await;
    until_alone(&owner, false).await;

    for n in sessions.len()..40 {
        let confirmed = wait_until("a confirmed start", TIMEOUT, async || {
            let started = start_at(&owner, n % 2, n).await;
            started["id"].as_str().filter(|_| started["durability"] == "geo").map(str::to_owned)
        });
        sessions.push(confirmed.await.unwrap_or_else(|error| panic!("{error}\n{}", owner.log_tails())));
    }
    (0..2).for_each(|number| owner.kill(number).unwrap());
    until_role(&standby, "owner").await;
    let api = Api::new(&standby.url(0)).unwrap();
    let active = wait_until("the first node to act", TIMEOUT, async || api.get("/health/active").await.ok());
    active.await.unwrap();
    check_sessions(&standby, &sessions).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_of_a_replaced_owner_lists_the_orphans_of_all_its_nodes() {
    let temp = tempfile::tempdir().unwrap();
    let Pair { mut owner, mut standby, .. } = start_pair(temp.path(), (2, 1), "").await;
    standby.kill(0).unwrap();
    let lost: BTreeSet<String> = start_sessions(&owner, 20..50).await.into_iter().collect();
    (0..2).for_each(|number| owner.kill(number).unwrap());
    standby.restart(0).await.unwrap();
    let (code, promoted) = promote(&standby, true).await;
    assert_eq!(code, 200, "{promoted}");

    (0..2).for_each(|number| owner.spawn(number).unwrap());
    until_role(&owner, "standby").await;
    until_problem(&owner, "copy the other one again").await;
    for number in 0..2 {
        let api = Api::new(&owner.url(number)).unwrap();
        let path = "/v1/sessions?orphaned=true&limit=100";
        let listed = wait_until("the orphans", TIMEOUT, async || api.get(path).await.ok()).await.unwrap();
        let ids = listed["sessions"].as_array().unwrap().iter().filter_map(|session| session["id"].as_str());
        assert_eq!(ids.map(str::to_owned).collect::<BTreeSet<_>>(), lost, "at node {number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_copies_appended_shards_and_hashes_keys_like_its_owner() {
    let temp = tempfile::tempdir().unwrap();
    let (here, there) = (addresses(2), addresses(1));
    let owner = start(&temp.path().join("a"), (2, &here), "", "shards = 3").await;
    assert_eq!(hosted(&owner, 0).await.len(), 5, "two shards for each node, and shard 0");
    Api::new(&owner.url(0)).unwrap().apply(WORK).await.unwrap();
    let sessions = start_sessions(&owner, 0..20).await;

    let standby = start(&temp.path().join("b"), (1, &there), &partner(&here), "standby = true").await;
    until_equal(&owner, &standby).await;
    hand_over(&owner, &standby).await;
    assert_eq!(status(&standby).await["shards"].as_array().unwrap().len(), 5);
    check_sessions(&standby, &sessions).await;
}
