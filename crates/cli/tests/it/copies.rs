//! Clusters that are no copy of their partner: strangers, and those that have diverged from it.

use std::path::Path;

use chaos::api::Api;
use serde_json::{Value, json};
use testkit::{Cluster, wait_until};

use crate::{
    encryption::{assert_hidden, master, revealing},
    fixture::TIMEOUT,
    standby::{
        Known, Pair, WORK, addresses, check_sessions, orchestra, partner, promote, start_sessions, status,
        until_equal, until_problem, until_role,
    },
};

async fn activity(url: &str) -> Option<Value> {
    reqwest::get(format!("{url}/health/active")).await.ok()?.json().await.ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_does_not_yield_to_a_stranger_in_a_later_epoch() {
    let temp = tempfile::tempdir().unwrap();
    let pair = Pair::start(temp.path(), 1, 1).await;
    // Its region and its number of shards are those of the pair.
    let config = format!("[partner]\nurls = ['{}']\n[node]\nshards = 3\n", pair.owner.grpc_url(0));
    let mistaken = Cluster::start(&temp.path().join("c"), 1, &config).await.unwrap();
    until_problem(&mistaken, "URL 1 of partner.urls holds another history").await;
    until_role(&mistaken, "owner").await;
    Api::new(&mistaken.url(0)).unwrap().apply(WORK).await.unwrap();
    check_sessions(&mistaken, &start_sessions(&mistaken, 0..2).await).await;
    assert_eq!(status(&mistaken).await["shards"][0]["epoch"], 0);
    let metrics = reqwest::get(format!("{}/metrics", mistaken.url(0))).await.unwrap().text().await.unwrap();
    assert!(metrics.contains("\norchestra_partners_foreign 1"), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_node_copies_the_one_that_is_told_to_found_and_reports_its_loss() {
    let (temp, all) = (tempfile::tempdir().unwrap(), addresses(2));
    let start = async |number: usize| {
        let config = format!("{}[node]\nstandby = true\nwait = true\n", partner(&[all[1 - number]]));
        // A first node gets `--found`, so the waiting one is the second. Its seed is gone.
        let (hosts, directory) =
            (Known(vec![addresses(1)[0], all[number]]), temp.path().join(number.to_string()));
        let mut cluster =
            Cluster::start_on(Box::new(hosts), &directory, 1, "[node]\nshards = 1\n").await.unwrap();
        let waiting = cluster.add_stopped().unwrap();
        cluster.kill(0).unwrap();
        cluster.set_config(waiting, &config);
        cluster.spawn(waiting).unwrap();
        cluster
    };
    let (mut owner, standby) = tokio::join!(start(0), start(1));
    let init = async || {
        let response = reqwest::Client::new().post(format!("{}/v1/cluster/init", owner.url(1))).send().await;
        response.ok()?.error_for_status().ok()
    };
    wait_until("the node to found its cluster", TIMEOUT, init).await.unwrap();
    let until_state = async |state: &str| {
        let reported = async || activity(&standby.url(1)).await.filter(|activity| activity["state"] == state);
        wait_until(state, TIMEOUT, reported)
            .await
            .unwrap_or_else(|error| panic!("{error}\n{}", standby.log_tails()))
    };
    until_state("following").await;

    owner.kill(1).unwrap();
    let cut_off = until_state("cut_off").await;
    assert!(cut_off["behind_ms"].as_u64() >= Some(4_000), "{cut_off}");
    until_problem(&standby, "cut off").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_cluster_saves_its_orphans_and_is_a_standby_again() {
    let temp = tempfile::tempdir().unwrap();
    Box::pin(diverge_and_rejoin(temp.path(), "")).await;
    assert!(!revealing(&temp.path().join("a"), ORPHAN).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_orphans_and_copies_of_encrypted_clusters_are_encrypted() {
    let temp = tempfile::tempdir().unwrap();
    Box::pin(diverge_and_rejoin(temp.path(), &master(&temp.path().join("master.key")).0)).await;
    assert_hidden(&temp.path().join("a"), ORPHAN);
    // Both have copied the workflow from the other.
    ["a", "b"].iter().for_each(|cluster| assert_hidden(&temp.path().join(cluster), WORK));
}

/// Part of every session in a file of orphans.
const ORPHAN: &str = r#""type":"session_started""#;

/// Lets a standby take over from an owner that has more. `tables` are added to the configuration of all nodes.
async fn diverge_and_rejoin(directory: &Path, tables: &str) {
    let Pair { owner: mut former, standby: mut next, sessions } =
        Pair::start_with(directory, (3, 1), &format!("rejoin = true\n{tables}")).await;
    let left = status(&former).await["cluster"].clone();
    next.kill(0).unwrap();
    let lost = start_sessions(&former, 30..31).await;
    let api = Api::new(&former.url(0)).unwrap();
    api.post("/v1/memory/notes/records", &json!({"records": [{"key": "k", "content": "lost"}]}))
        .await
        .unwrap();
    let schedule = json!({"cron": "0 0 1 1 *", "workflow": "w"});
    let set = reqwest::Client::new().put(api.url("/v1/schedules/yearly")).json(&schedule).send().await;
    set.unwrap().error_for_status().unwrap();
    (0..3).for_each(|number| former.kill(number).unwrap());
    next.restart(0).await.unwrap();
    assert_eq!(promote(&next, true).await.0, 200);

    (0..3).for_each(|number| former.spawn(number).unwrap());
    let rejoined = async || {
        let mut keeper: Option<String> = None;
        for number in 0..3 {
            let url = former.url(number);
            let activity = activity(&url).await?;
            if activity["state"] != "following" || activity["cluster"] == left {
                return None;
            }
            keeper = keeper.or_else(|| (activity["has_orphans"] == true).then_some(url));
        }
        keeper
    };
    let keeper = wait_until("all nodes to follow in a new cluster", TIMEOUT, rejoined).await;
    let keeper = keeper.unwrap_or_else(|error| panic!("{error}\n{}", former.log_tails()));
    former.until_healthy().await.unwrap();

    let printed = orchestra(&["standby", "orphans", "--url", &keeper]);
    let orphans: Vec<Value> = printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let field = |kind: &str, name: &str| -> Vec<&Value> {
        orphans.iter().filter(|orphan| orphan["kind"] == kind).map(|orphan| &orphan[name]).collect()
    };
    assert_eq!(field("session", "id"), [&json!(lost[0])]);
    assert_eq!(field("session", "events")[0][0]["type"], "session_started");
    assert_eq!(field("memory", "content"), [&json!("lost")]);
    assert_eq!(field("schedule", "name"), [&json!("yearly")]);

    let file = directory.join("orphaned.jsonl");
    std::fs::write(&file, orchestra(&["export", "--orphaned", "--url", &keeper])).unwrap();
    let imported = orchestra(&["import", file.to_str().unwrap(), "--url", &next.url(0)]);
    assert!(imported.contains(&lost[0]), "{imported}");

    until_equal(&next, &former).await;
    let (code, promoted) = promote(&former, false).await;
    assert_eq!(code, 200, "{promoted}");
    check_sessions(&former, &sessions[..3]).await;
}
