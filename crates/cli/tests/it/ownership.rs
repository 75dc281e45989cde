//! Which cluster is the owner after restores, forced takeovers and hand-overs that meet a fault.

use std::{net::SocketAddr, path::Path};

use chaos::api::Api;
use proto::peer::{CopyRequest, FollowRequest, partner_service_client::PartnerServiceClient};
use serde_json::{Value, json};
use testkit::{Cluster, free_address, wait_until};

use crate::{
    fixture::TIMEOUT,
    standby::{
        Known, Pair, WORK, addresses, check_sessions, orchestra, partner, promote, recover, start_sessions,
        start_witness, status, until_equal, until_problem, until_role,
    },
};

/// Starts a standby of one node, which the nodes in `others` do not know.
async fn start_unlisted(directory: &Path, address: SocketAddr, others: &[SocketAddr]) -> Cluster {
    let config = format!("{}[node]\nstandby = true\n", partner(others));
    Cluster::start_on(Box::new(Known(vec![address])), directory, 1, &config).await.unwrap()
}

/// Starts an owner that knows no other cluster, and some sessions in it.
async fn start_alone(directory: &Path, nodes: &[SocketAddr]) -> (Cluster, Vec<String>) {
    let hosts = Box::new(Known(nodes.to_vec()));
    let owner = Cluster::start_on(hosts, directory, nodes.len(), "[node]\nshards = 3\n").await.unwrap();
    Api::new(&owner.url(0)).unwrap().apply(WORK).await.unwrap();
    let sessions = start_sessions(&owner, 0..10).await;
    (owner, sessions)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_standby_does_not_copy_an_owner_that_is_unaware_of_its_replacement() {
    let (temp, all) = (tempfile::tempdir().unwrap(), addresses(3));
    let (replaced, sessions) = start_alone(&temp.path().join("a"), &all[..1]).await;
    let owner = start_unlisted(&temp.path().join("b"), all[1], &all[..1]).await;
    assert_eq!(promote(&owner, true).await.0, 200);
    start_sessions(&replaced, 10..30).await;

    let standby = start_unlisted(&temp.path().join("c"), all[2], &all[..2]).await;
    let (code, promoted) = promote(&standby, false).await;
    assert_eq!(code, 200, "{promoted}\n{}", standby.log_tails());
    check_sessions(&standby, &sessions).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hand_over_does_not_wait_for_the_silent_nodes_of_the_owner() {
    let (temp, nodes) = (tempfile::tempdir().unwrap(), addresses(3));
    let (mut owner, sessions) = start_alone(&temp.path().join("a"), &nodes).await;
    // Listed so often that waiting for it each time exceeds the timeout, in the call as well as in following the log.
    let listed = [vec![nodes[0]; 30], nodes].concat();
    let standby = start_unlisted(&temp.path().join("b"), free_address().unwrap(), &listed).await;
    let sessions = [sessions, start_sessions(&owner, 10..20).await].concat();
    until_equal(&owner, &standby).await;

    owner.pause(0).unwrap();
    let promoted = tokio::time::timeout(TIMEOUT, promote(&standby, false)).await;
    assert!(matches!(promoted, Ok((200, _))), "{promoted:?}\n{}", standby.log_tails());
    check_sessions(&standby, &sessions).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_standby_of_a_recovered_cluster_is_not_a_second_owner() {
    let temp = tempfile::tempdir().unwrap();
    let (_witness, witness) = start_witness(temp.path(), 1).await;
    let mut directory = temp.path().join("original");
    // Without a witness they are `local`, so they need no standby after a recovery.
    let sessions = Pair::start(&directory, 1, 1).await.sessions;
    for (name, settings) in [("alone", String::new()), ("witnessed", witness)] {
        let data = directory.join("a/node-0/data");
        directory = temp.path().join(name);
        recover(&data, &directory.join("a"));

        let pair = Pair::start_with(&directory, (1, 1), &settings).await;
        assert_eq!(pair.sessions, sessions, "{name}");
        assert_eq!(status(&pair.standby).await["role"], "standby", "{name}");
        let (code, promoted) = promote(&pair.standby, false).await;
        assert_eq!(code, 200, "{name}: {promoted}");
        until_role(&pair.owner, "standby").await;
        until_role(&pair.standby, "owner").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_reports_that_its_name_at_the_witness_is_taken() {
    let temp = tempfile::tempdir().unwrap();
    let (_witness, witness) = start_witness(temp.path(), 1).await;
    let pair = Pair::start_with(temp.path(), (1, 1), &witness).await;
    let config = partner(&addresses(1)) + &witness;
    let stranger = Cluster::start(&temp.path().join("c"), 1, &config).await.unwrap();
    let advice = async |cluster| status(cluster).await["partner"]["witness"].to_string().find("partner.name");
    wait_until("the advice", TIMEOUT, async || advice(&stranger).await).await.unwrap();
    assert_eq!((advice(&pair.owner).await, advice(&pair.standby).await), (None, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_owner_finds_its_orphans_although_the_new_one_has_purged_its_log() {
    let (temp, all) = (tempfile::tempdir().unwrap(), addresses(2));
    let start = async |own: usize, more: &str| {
        let config = format!(
            "{}log_kept_mib = 1\n[node]\nshards = 1\nflush_seconds = 1\nlog_entries_kept = 10\n{more}",
            partner(&all[1 - own..][..1])
        );
        let directory = temp.path().join(own.to_string());
        Cluster::start_on(Box::new(Known(vec![all[own]])), &directory, 1, &config).await.unwrap()
    };
    let mut old = start(0, "").await;
    until_role(&old, "owner").await;
    Api::new(&old.url(0)).unwrap().apply(WORK).await.unwrap();
    start_sessions(&old, 0..3).await;
    let mut new = start(1, "standby = true").await;
    until_equal(&old, &new).await;
    new.kill(0).unwrap();
    let orphan = start_sessions(&old, 3..4).await.remove(0);
    old.pause(0).unwrap();
    new.restart(0).await.unwrap();
    let position = status(&new).await["shards"][0]["position"].as_u64().unwrap();
    assert_eq!(promote(&new, true).await.0, 200);

    let api = Api::new(&new.url(0)).unwrap();
    let mut client = PartnerServiceClient::connect(new.grpc_url(0)).await.unwrap();
    let purged = wait_until("the purge", TIMEOUT, async || {
        let noise: Vec<u64> = (0..3_000).map(|_| rand::random()).collect();
        api.start("w", &noise[0].to_string(), &json!({"n": 0, "noise": noise})).await.ok()?;
        let request = FollowRequest { position, chain: vec![0; 16].into(), ..FollowRequest::default() };
        client.follow(request).await.err().filter(|status| status.code() == tonic::Code::OutOfRange)
    });
    purged.await.unwrap();
    old.resume(0).unwrap();
    let api = Api::new(&old.url(0)).unwrap();
    let listed =
        wait_until("the orphans", TIMEOUT, async || api.get("/v1/sessions?orphaned=true").await.ok());
    let listed = listed.await.unwrap();
    let ids: Vec<&Value> =
        listed["sessions"].as_array().unwrap().iter().map(|session| &session["id"]).collect();
    assert_eq!(ids, [&json!(orphan)]);
    assert!(orchestra(&["export", "--orphaned", "--url", &old.url(0)]).contains(&orphan));
}

/// Starts two standbys and kills their owner. The second one knows the first, and has entries that the first lacks.
async fn unequal_survivors(directory: &Path) -> (Cluster, Cluster) {
    let all = addresses(3);
    let (mut owner, _) = start_alone(&directory.join("a"), &all[..1]).await;
    let mut behind = start_unlisted(&directory.join("b"), all[1], &all[..1]).await;
    let ahead = start_unlisted(&directory.join("c"), all[2], &all[..2]).await;
    behind.kill(0).unwrap();
    start_sessions(&owner, 10..60).await;
    until_equal(&owner, &ahead).await;
    owner.kill(0).unwrap();
    behind.restart(0).await.unwrap();
    (behind, ahead)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_takeover_outranks_one_that_it_could_not_follow() {
    let temp = tempfile::tempdir().unwrap();
    let (behind, ahead) = unequal_survivors(temp.path()).await;
    assert_eq!(promote(&behind, true).await.0, 200);
    until_problem(&ahead, "copy the other one again").await;
    assert_eq!(promote(&ahead, true).await.0, 200);
    let epoch = async |cluster| status(cluster).await["shards"][0]["epoch"].clone();
    assert_eq!([epoch(&behind).await, epoch(&ahead).await], [2, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_clusters_that_were_forced_into_one_epoch_are_reported() {
    let temp = tempfile::tempdir().unwrap();
    let (behind, ahead) = unequal_survivors(temp.path()).await;
    assert_eq!(promote(&ahead, true).await.0, 200);
    assert_eq!(status(&ahead).await["shards"][0]["problem"], Value::Null);
    assert_eq!(promote(&behind, true).await.0, 200);
    let rival = status(&behind).await["cluster"].as_str().unwrap().to_owned();
    until_problem(&ahead, &format!("cluster {rival} owns it too")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_that_cannot_write_does_not_claim_to_have_handed_over() {
    let temp = tempfile::tempdir().unwrap();
    let Pair { mut owner, standby, .. } = Pair::start(temp.path(), 1, 1).await;
    owner.kill(0).unwrap();
    owner.set_config(0, "[node]\ndisk_free_min_mib = 1_000_000_000\n");
    owner.spawn(0).unwrap();
    let is_full = async || {
        let health = reqwest::get(format!("{}/health/ready", owner.url(0))).await.ok()?;
        health.text().await.ok()?.find("free")
    };
    wait_until("writes to stop", TIMEOUT, is_full).await.unwrap();

    let (code, problem) = promote(&standby, false).await;
    assert!(code == 409 && problem["detail"].as_str().unwrap().contains("free"), "{code} {problem}");
    assert_eq!(owner.count_in_logs("handed all shards over"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_joining_node_does_not_act_on_its_empty_replicas() {
    let (temp, all) = (tempfile::tempdir().unwrap(), addresses(3));
    let (owner, _) = start_alone(&temp.path().join("a"), &all[..1]).await;
    // So much that joining takes half a minute.
    let (api, input) = (Api::new(&owner.url(0)).unwrap(), json!("x".repeat(200_000)));
    for n in 0..150 {
        api.start("w", &format!("large-{n}"), &input).await.unwrap();
    }
    let (hosts, config) = (Known(all[1..].to_vec()), partner(&all[..1]) + "[node]\nstandby = true\n");
    let mut standby = Cluster::start_on(Box::new(hosts), &temp.path().join("b"), 1, &config).await.unwrap();
    let joining = standby.add_stopped().unwrap();
    standby.set_config(joining, &(config + "intake_mib_per_second = 1\n"));
    standby.spawn(joining).unwrap();

    let api = Api::new(&standby.url(joining)).unwrap();
    let status = wait_until("its status", TIMEOUT, async || api.get("/v1/standby").await.ok()).await.unwrap();
    assert_ne!(status["role"], "owner");
    for (path, body) in [("/v1/cluster/finalize", json!({})), ("/v1/standby/promote", json!({"force": true}))]
    {
        let response = reqwest::Client::new().post(api.url(path)).json(&body).send().await.unwrap();
        assert_eq!(response.status(), 503, "{path}");
        let problem = response.text().await.unwrap();
        assert!(problem.contains("still joining"), "{path}: {problem}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_cannot_be_copied_until_it_names_its_owner() {
    let (temp, all) = (tempfile::tempdir().unwrap(), addresses(2));
    let (owner, _) = start_alone(&temp.path().join("a"), &all[..1]).await;
    let mut client = PartnerServiceClient::connect(owner.grpc_url(0)).await.unwrap();
    let refused = client.copy(CopyRequest { shard: 1 }).await.unwrap_err();
    assert!(refused.message().contains("names no owner"), "{refused}");

    let _standby = start_unlisted(&temp.path().join("b"), all[1], &all[..1]).await;
    client.copy(CopyRequest { shard: 1 }).await.unwrap();
}
