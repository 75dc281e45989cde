//! Three clusters that hold the same sessions.

use std::{net::SocketAddr, path::Path};

use chaos::api::Api;
use futures_util::future::join_all;
use proto::peer::{
    ConsentRequest, Empty, consent_request::Claim, witness_service_client::WitnessServiceClient,
};
use providers::simulated;
use reqwest::StatusCode;
use sdk::worker;
use serde_json::{Value, json};
use testkit::{Cluster, NodeProcess, free_address, wait_until};

use crate::{
    fixture::{RARE_TICKS, TIMEOUT, any_port},
    standby::{
        Known, WORK, addresses, check_sessions, orchestra, partner, promote, recover, start_witness, status,
        until_equal, until_role,
    },
};

async fn start(directory: &Path, settings: &str, all: &[SocketAddr; 3], number: usize) -> Cluster {
    let others: Vec<SocketAddr> = all.iter().copied().filter(|address| *address != all[number]).collect();
    let role = if number == 0 { "shards = 3" } else { "standby = true" };
    let config = format!("{}clusters = 3\n{settings}[node]\n{role}\n", partner(&others));
    let (hosts, directory) = (Known(vec![all[number]]), directory.join(number.to_string()));
    Cluster::start_on(Box::new(hosts), &directory, 1, &config).await.unwrap()
}

/// Starts a witness and three clusters, of which the first is the owner. Applies a workflow.
pub(crate) async fn start_all(directory: &Path, workflow: &str) -> (Cluster, Vec<Cluster>) {
    start_all_with(directory, workflow, "").await
}

/// Like [`start_all`], with more tables in the configuration.
async fn start_all_with(directory: &Path, workflow: &str, tables: &str) -> (Cluster, Vec<Cluster>) {
    let all: [SocketAddr; 3] = addresses(3).try_into().unwrap();
    let (witness, line) = start_witness(directory, 1).await;
    let (settings, mut clusters) = (line + tables, Vec::new());
    for number in 0..3 {
        clusters.push(start(directory, &settings, &all, number).await);
    }
    let api = Api::new(&clusters[0].url(0)).unwrap();
    wait_until("the workflow to be applied", TIMEOUT, async || api.apply(workflow).await.ok()).await.unwrap();
    (witness, clusters)
}

/// Starts a session. Returns its id, or the code of the error.
pub(crate) async fn start_session(cluster: &Cluster, n: usize) -> Result<String, (StatusCode, Value)> {
    let request = reqwest::Client::new().post(format!("{}/v1/sessions", cluster.url(0)));
    let body = json!({"workflow": "w", "input": {"n": n}});
    let response = request.header("idempotency-key", format!("k-{n}")).json(&body).send().await.unwrap();
    let (status, started) = (response.status(), response.json::<Value>().await.unwrap());
    if !status.is_success() {
        return Err((status, started["code"].clone()));
    }
    assert_eq!(started["durability"], "geo", "{started}");
    Ok(started["id"].as_str().unwrap().to_owned())
}

/// Waits until one of the clusters owns all sessions, and returns its place.
pub(crate) async fn until_owned(clusters: &[Cluster]) -> usize {
    let owner = wait_until("an owner", TIMEOUT, async || {
        for (place, cluster) in clusters.iter().enumerate() {
            if status(cluster).await["role"] == "owner" {
                return Some(place);
            }
        }
        None
    });
    owner.await.unwrap_or_else(|error| panic!("{error}\n{}", clusters[1].log_tails()))
}

#[tokio::test(flavor = "multi_thread")]
async fn no_acknowledged_session_is_lost_with_any_of_three_clusters() {
    let temp = tempfile::tempdir().unwrap();
    // With a tick that its successor lacks, the former owner would have to copy that again.
    let (_witness, mut clusters) = start_all_with(temp.path(), WORK, RARE_TICKS).await;
    let mut sessions = Vec::new();
    for n in 0..15 {
        sessions.push(start_session(&clusters[0], n).await.unwrap());
    }

    clusters[0].kill(0).unwrap();
    let second = until_owned(&clusters).await;
    for (n, id) in sessions.iter().enumerate() {
        assert_eq!(start_session(&clusters[second], n).await.as_ref(), Ok(id), "the same key");
    }
    // Two are enough to go on.
    for n in 15..30 {
        sessions.push(start_session(&clusters[second], n).await.unwrap());
    }
    clusters[0].spawn(0).unwrap();
    until_equal(&clusters[second], &clusters[0]).await;
    clusters[second].kill(0).unwrap();
    let third = until_owned(&clusters).await;
    check_sessions(&clusters[third], &sessions).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_standby_does_not_wait_for_the_silent_nodes_of_another() {
    let temp = tempfile::tempdir().unwrap();
    let all: [SocketAddr; 3] = addresses(3).try_into().unwrap();
    let (_witness, witness) = start_witness(temp.path(), 1).await;
    let owner = start(temp.path(), &witness, &all, 0).await;
    // So many that waiting for each of them takes longer than a node may take to start.
    let silent = [(); 20].map(|()| std::net::TcpListener::bind(any_port()).unwrap());
    let others: Vec<_> = silent.iter().map(|node| node.local_addr().unwrap()).chain([all[0]]).collect();
    let config = format!("{}clusters = 3\n{witness}[node]\nstandby = true\n", partner(&others));
    let (hosts, directory) = (Known(vec![all[1]]), temp.path().join("standby"));
    let standby = Cluster::start_on(Box::new(hosts), &directory, 1, &config).await.unwrap();
    until_equal(&owner, &standby).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_takeover_gets_what_only_the_third_cluster_has() {
    let temp = tempfile::tempdir().unwrap();
    let (_witness, mut clusters) = start_all(temp.path(), WORK).await;
    clusters[1].kill(0).unwrap();
    let id = start_session(&clusters[0], 0).await.unwrap();
    clusters[0].kill(0).unwrap();
    clusters[2].pause(0).unwrap();
    clusters[1].restart(0).await.unwrap();
    let [_, behind, ahead] = &mut clusters[..] else { unreachable!() };
    let resumed = async {
        let is_missed = async || status(behind).await["partner"]["unreachable"].is_string().then_some(());
        wait_until("the third cluster to be missed", TIMEOUT, is_missed).await.unwrap();
        ahead.resume(0).unwrap();
    };
    let ((code, promoted), ()) = tokio::join!(promote(behind, true), resumed);
    assert_eq!(code, 200, "{promoted}");
    assert_eq!(until_owned(&clusters).await, 1);
    check_sessions(&clusters[1], &[id]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn standbys_from_before_a_restore_confirm_nothing() {
    let temp = tempfile::tempdir().unwrap();
    let (witness, mut clusters) = start_all(temp.path(), WORK).await;
    let restored = temp.path().join("restored");
    clusters[0].kill(0).unwrap();
    let backup = temp.path().join("backup");
    testkit::copy_directory(&temp.path().join("0/node-0/data"), &backup).unwrap();
    clusters[0].restart(0).await.unwrap();
    let owner = until_owned(&clusters).await;
    for n in 0..60 {
        start_session(&clusters[owner], n).await.unwrap();
    }
    // Without their witness, the old standbys stay in the epoch of the backup.
    drop(witness);
    clusters[0].kill(0).unwrap();

    recover(&backup, &restored.join("0"));
    let all = [0, 1, 2].map(|n| clusters[n].grpc_url(0).trim_start_matches("http://").parse().unwrap());
    let (_witness, settings) = start_witness(&restored, 1).await;
    let restored = start(&restored, &settings, &all, 0).await;
    until_role(&restored, "owner").await;
    let started = start_session(&restored, 60).await;
    assert_eq!(started, Err((StatusCode::SERVICE_UNAVAILABLE, json!("geo_pending"))));
}

/// Follows "Restore a region" in `docs/operate/regions.md`.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_backup_serves_geo_sessions_and_survives_another_loss() {
    let temp = tempfile::tempdir().unwrap();
    let (witness, lost) = start_all(temp.path(), WORK).await;
    let mut sessions = vec![start_session(&lost[0], 0).await.unwrap()];
    let store = temp.path().join("store").display().to_string();
    orchestra(&["backup", "create", "--to", &store, "--url", &lost[0].url(0)]);
    // The witness outlives the clusters, and remembers a later epoch than that of the backup.
    let (code, promoted) = promote(&lost[1], false).await;
    assert_eq!(code, 200, "{promoted}");
    until_role(&lost[1], "owner").await;
    drop(lost);

    let restored = temp.path().join("restored");
    let data = restored.join("0/node-0/data").display().to_string();
    orchestra(&["backup", "restore", "--from", &store, "--data-dir", &data]);
    let all = addresses(3).try_into().unwrap();
    let settings = format!("witness = ['{}']\nname = 'restored'\n", witness.grpc_url(0));
    let mut clusters = Vec::new();
    for number in 0..3 {
        clusters.push(start(&restored, &settings, &all, number).await);
    }
    let address = free_address().unwrap();
    let urls: Vec<String> = clusters.iter().map(|cluster| cluster.url(0)).collect();
    let config = format!("region = 'eu'\nlisten = '{address}'\n[regions.eu]\nnumber = 0\nurls = {urls:?}\n");
    let router = NodeProcess::spawn_router(&restored.join("router"), address, &[], &config).unwrap();
    let api = Api::new(&router.url()).unwrap();
    let start_routed = async |n: usize| {
        let attempt = async || api.start("w", &format!("k-{n}"), &json!({"n": n})).await.ok();
        let started = wait_until("a start through the router", TIMEOUT, attempt).await;
        started.unwrap_or_else(|error| panic!("{error}\n{}", router.log_tail()))
    };
    sessions.push(start_routed(1).await);

    drop(clusters.remove(0));
    let successor = until_owned(&clusters).await;
    sessions.push(start_routed(2).await);
    check_sessions(&clusters[successor], &sessions).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_sees_a_change_before_another_region_has_it() {
    let temp = tempfile::tempdir().unwrap();
    let workflow = "name: w\nsteps: [{id: gate, wait: {signal: go}}, {id: pay, task: {queue: q}}, \
                    {id: ask, after: [gate], agent: {role: executor, prompt: hello}}]\n";
    let vendor = simulated::serve(any_port(), simulated::Options::default(), vec![]).await.unwrap();
    let calls = async || chaos::crash::counts(&vendor).await.unwrap().calls;
    let tables = format!(
        "[roles]\ndefault = ['v/m']\n[providers.v]\nwire = 'openai'\nbase_url = '{}'\nsimulated = true\n",
        vendor.base_url()
    );
    let (_witness, mut clusters) = start_all_with(temp.path(), workflow, &tables).await;
    let (sender, mut tasks) = tokio::sync::mpsc::unbounded_channel();
    let (endpoints, queues) = (vec![clusters[0].grpc_url(0)], vec!["q".to_owned()]);
    let options = worker::Options { endpoints, name: "w".into(), queues, capacity: 1, ca: None, token: None };
    let handler = move |task: worker::Task| std::future::ready(Ok(json!(sender.send(task.session).is_ok())));
    tokio::spawn(worker::run(options, handler, std::future::pending()));
    let id = start_session(&clusters[0], 0).await.unwrap();
    let (http, api) = (reqwest::Client::new(), Api::new(&clusters[0].url(0)).unwrap());
    let url = |path: &str| api.url(&format!("/v1/sessions/{id}{path}"));
    let mut stream = http.get(url("/events")).header("accept", "text/event-stream").send().await.unwrap();
    let (sender, streamed) = tokio::sync::watch::channel(String::new());
    tokio::spawn(async move {
        while let Ok(Some(chunk)) = stream.chunk().await {
            sender.send_modify(|text| text.push_str(&String::from_utf8_lossy(&chunk)));
        }
    });
    wait_until("the first events", TIMEOUT, async || streamed.borrow().find("wait_started")).await.unwrap();
    clusters[1].kill(0).unwrap();
    clusters[2].kill(0).unwrap();

    let is_held_back = async |request: reqwest::RequestBuilder| {
        let response: Value = request.send().await.unwrap().json().await.unwrap();
        assert_eq!(response["code"], "geo_pending", "{response}");
    };
    let reads = async {
        let applied = wait_until("the owner to apply the signal", TIMEOUT, async || {
            let session = api.get(&format!("/v1/sessions/{id}?consistency=stale")).await.ok()?;
            (session["steps"][1]["id"] == "pay").then_some(())
        });
        applied.await.unwrap();
        for path in ["/v1/sessions", "/v1/sessions?status=waiting"] {
            let listed = api.get(path).await.unwrap();
            assert_eq!(listed["sessions"], json!([]));
            assert!(listed["geo_pending"].as_array().unwrap().contains(&json!(id)), "{listed}");
        }
        join_all(["", "/events", "/describe", "/audit"].map(|path| is_held_back(http.get(url(path))))).await;
    };
    let signal = is_held_back(http.post(url("/signal")).json(&json!({"name": "go"})));
    let (started, (), ()) = tokio::join!(start_session(&clusters[0], 1), signal, reads);
    assert_eq!(started, Err((StatusCode::SERVICE_UNAVAILABLE, json!("geo_pending"))));
    assert!(tasks.is_empty(), "a worker has got the task");
    assert_eq!(calls().await, 0, "the vendor has been called");
    assert!(!streamed.borrow().contains("step_completed"), "{streamed:?}");

    clusters[2].spawn(0).unwrap();
    assert_eq!(tokio::time::timeout(TIMEOUT, tasks.recv()).await.unwrap(), Some(id));
    wait_until("the call of the vendor", TIMEOUT, async || (calls().await == 1).then_some(())).await.unwrap();
    let listed = wait_until("both sessions to be listed", TIMEOUT, async || {
        (api.get("/v1/sessions").await.ok()?["sessions"].as_array()?.len() == 2).then_some(())
    });
    listed.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_witness_consents_at_any_node_but_not_without_a_quorum() {
    let temp = tempfile::tempdir().unwrap();
    let (mut witness, _) = start_witness(temp.path(), 3).await;
    let consent = async |url: String| {
        let claim = Some(Claim::Own(Empty {}));
        let (cluster, of) = (vec![7; 16].into(), "eu".into());
        let request = ConsentRequest { cluster, epoch: 1, of, claim, ..ConsentRequest::default() };
        let mut client = WitnessServiceClient::connect(url).await.ok()?;
        client.consent(request).await.ok()?.into_inner().epoch
    };
    let leader = wait_until("the witness to consent", TIMEOUT, async || {
        let leader = witness.leader(0).await?;
        // A node that cannot reach the leader itself gets its consent through a follower.
        consent(witness.grpc_url((leader + 1) % 3)).await.map(|_| leader)
    });
    let leader = leader.await.unwrap();
    // For all that the leader knows, they have elected another one.
    for follower in (0..3).filter(|node| *node != leader) {
        witness.kill(follower).unwrap();
    }
    assert_eq!(consent(witness.grpc_url(leader)).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn geo_sessions_go_on_alone_only_by_command_and_say_so() {
    let temp = tempfile::tempdir().unwrap();
    let (_witness, mut clusters) = start_all(temp.path(), WORK).await;
    let api = Api::new(&clusters[0].url(0)).unwrap();
    let degrade =
        async |degraded: bool| api.post("/v1/standby/degrade", &json!({"degraded": degraded})).await.unwrap();
    let listed = async || api.get("/v1/sessions").await.unwrap();
    clusters[1].kill(0).unwrap();
    clusters[2].kill(0).unwrap();

    // The command releases a request that is waiting already.
    let body = json!({"workflow": "w", "input": {"n": 1}});
    let (started, _) = tokio::join!(api.post("/v1/sessions", &body), async {
        let waits = async || listed().await["geo_pending"].is_array().then_some(());
        wait_until("the start to wait", TIMEOUT, waits).await.unwrap();
        degrade(true).await
    });
    let started = started.unwrap();
    let path = format!("/v1/sessions/{}", started["id"].as_str().unwrap());
    for shown in [&started, &api.get(&path).await.unwrap(), &listed().await["sessions"][0]] {
        assert_eq!(shown["durability"], "degraded", "{shown}");
    }
    degrade(false).await;
    assert_eq!(listed().await["geo_pending"], json!([started["id"]]));

    // A new owner does not inherit the decision.
    degrade(true).await;
    clusters[1].restart(0).await.unwrap();
    until_equal(&clusters[0], &clusters[1]).await;
    assert_eq!(status(&clusters[1]).await["degraded"], true);
    assert_eq!(promote(&clusters[1], false).await.0, 200);
    assert_eq!(until_owned(&clusters).await, 1);
    assert_eq!(Api::new(&clusters[1].url(0)).unwrap().get(&path).await.unwrap()["durability"], "geo");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_follows_a_session_through_a_hand_over_and_a_takeover() {
    let temp = tempfile::tempdir().unwrap();
    let (_witness, mut clusters) = start_all(temp.path(), WORK).await;
    let id = start_session(&clusters[0], 0).await.unwrap();
    let (urls, printed) =
        (clusters.iter().map(|cluster| cluster.url(0)).collect::<Vec<_>>(), temp.path().join("printed"));
    let mut follow = tokio::process::Command::new(testkit::binary().unwrap());
    follow.args(["sessions", "events", &id, "--follow", "--url", &urls.join(",")]).kill_on_drop(true);
    let _follower = follow.stdout(std::fs::File::create(&printed).unwrap()).spawn().unwrap();
    let until_printed = async |event: &str| {
        wait_until(event, TIMEOUT, async || std::fs::read_to_string(&printed).ok()?.find(event))
            .await
            .unwrap();
    };
    until_printed("wait_started").await;

    until_equal(&clusters[0], &clusters[1]).await;
    assert_eq!(promote(&clusters[1], false).await.0, 200);
    assert_eq!(until_owned(&clusters).await, 1);
    let (path, signal) = (format!("/v1/sessions/{id}/signal"), json!({"name": "unexpected"}));
    Api::new(&urls[1]).unwrap().post(&path, &signal).await.unwrap();
    until_printed("unexpected").await;

    clusters[1].kill(0).unwrap();
    check_sessions(&clusters[until_owned(&clusters).await], &[id]).await;
    until_printed("session_completed").await;
}
