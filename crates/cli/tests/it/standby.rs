//! Two clusters that hold the same sessions.

use std::{net::SocketAddr, path::Path, time::Duration};

use chaos::api::Api;
use serde_json::{Value, json};
use testkit::{Cluster, HostSpec, Hosts, free_address, positions, wait_until};
use tokio::time::Instant;

use crate::fixture::{RARE_TICKS, TIMEOUT};

pub(crate) const WORK: &str =
    "name: w\nsteps:\n  - {id: gate, wait: {signal: go}}\n  - {id: last, value: 'input.n + 1'}\n";

/// How long the consent of a standby or a witness lasts.
const CONSENT: Duration = Duration::from_secs(8);

/// Nodes on loopback whose gRPC addresses are known before they start.
pub(crate) struct Known(pub(crate) Vec<SocketAddr>);

impl Hosts for Known {
    fn place(&mut self, number: usize, _: &Path) -> anyhow::Result<HostSpec> {
        Ok(HostSpec {
            http: free_address()?,
            grpc: self.0[number],
            peer: free_address()?,
            command: Vec::new(),
            env: Vec::new(),
            program: None,
            config: String::new(),
        })
    }
}

/// A cluster that sessions are started in, and its standby.
pub(crate) struct Pair {
    pub(crate) owner: Cluster,
    pub(crate) standby: Cluster,
    pub(crate) sessions: Vec<String>,
}

pub(crate) fn addresses(count: usize) -> Vec<SocketAddr> {
    (0..count).map(|_| free_address().unwrap()).collect()
}

pub(crate) fn partner(of: &[SocketAddr]) -> String {
    let urls: Vec<String> = of.iter().map(|address| format!("http://{address}")).collect();
    format!("[partner]\nurls = {urls:?}\n")
}

/// Starts a witness. Also returns the line that names it in `[partner]`.
pub(crate) async fn start_witness(directory: &Path, nodes: usize) -> (Cluster, String) {
    let all = addresses(nodes);
    let urls: Vec<String> = all.iter().map(|address| format!("http://{address}")).collect();
    let config = "[node]\nshards = 1\n";
    let started = Cluster::start_on(Box::new(Known(all)), &directory.join("witness"), nodes, config).await;
    (started.unwrap(), format!("witness = {urls:?}\n"))
}

impl Pair {
    /// Starts both clusters. Half of the sessions begin before the standby exists.
    pub(crate) async fn start(directory: &Path, owners: usize, standbys: usize) -> Self {
        Self::start_with(directory, (owners, standbys), "").await
    }

    /// Like [`Pair::start`], with more lines in `[partner]`.
    pub(crate) async fn start_with(directory: &Path, (owners, standbys): (usize, usize), more: &str) -> Self {
        let (here, there) = (addresses(owners), addresses(standbys));
        let (first, second) = (directory.join("a"), directory.join("b"));
        let config = format!("{}{more}[node]\nshards = 3\n", partner(&there));
        let owner = Cluster::start_on(Box::new(Known(here.clone())), &first, owners, &config);
        let owner = owner.await.unwrap();
        until_role(&owner, "owner").await;
        Api::new(&owner.url(0)).unwrap().apply(WORK).await.unwrap();
        let sessions = start_sessions(&owner, 0..15).await;
        let config = format!("{}{more}[node]\nstandby = true\n", partner(&here));
        let standby = Cluster::start_on(Box::new(Known(there)), &second, standbys, &config);
        let standby = standby.await.unwrap_or_else(|error| panic!("{error:#}\n{}", owner.log_tails()));
        // A restored owner pauses until the witness consents to its new epoch.
        until_role(&owner, "owner").await;
        let mut pair = Self { owner, standby, sessions };
        pair.sessions.extend(start_sessions(&pair.owner, 15..30).await);
        until_equal(&pair.owner, &pair.standby).await;
        pair
    }
}

pub(crate) async fn start_sessions(cluster: &Cluster, numbers: std::ops::Range<usize>) -> Vec<String> {
    let api = Api::new(&cluster.url(0)).unwrap();
    let mut sessions = Vec::new();
    for n in numbers {
        sessions.push(api.start("w", &format!("k-{n}"), &json!({"n": n})).await.unwrap());
    }
    sessions
}

pub(crate) async fn status(cluster: &Cluster) -> Value {
    let through = cluster.members().into_iter().rev();
    for number in through {
        if let Ok(response) = reqwest::get(format!("{}/v1/standby", cluster.url(number))).await {
            return response.json().await.unwrap();
        }
    }
    Value::Null
}

pub(crate) async fn until_role(cluster: &Cluster, role: &str) {
    let what = format!("the role {role}");
    let reached = wait_until(&what, TIMEOUT, async || (status(cluster).await["role"] == role).then_some(()));
    reached.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
}

/// Waits until the standby has applied all that the owner has.
pub(crate) async fn until_equal(owner: &Cluster, standby: &Cluster) {
    let equal = wait_until("the standby to have everything", TIMEOUT, async || {
        let (there, here) = (positions(&status(owner).await)?, positions(&status(standby).await)?);
        (there == here).then_some(())
    });
    equal.await.unwrap_or_else(|error| panic!("{error}\n{}", standby.log_tails()));
}

/// Waits until a shard reports a problem that contains `text`, and returns that.
pub(crate) async fn until_problem(cluster: &Cluster, text: &str) -> String {
    let reported = wait_until(text, TIMEOUT, async || {
        let status = status(cluster).await;
        let problems = status["shards"].as_array()?.iter().filter_map(|shard| shard["problem"].as_str());
        problems.map(str::to_owned).find(|problem| problem.contains(text))
    });
    reported.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()))
}

/// Makes a new cluster of a stopped node's data. The first node that starts in `directory` gets it.
pub(crate) fn recover(data: &Path, directory: &Path) {
    let copy = directory.join("node-0/data");
    testkit::copy_directory(data, &copy).unwrap();
    orchestra(&["cluster", "recover", "--i-accept-loss", "--data-dir", copy.to_str().unwrap()]);
}

/// Runs a command that must succeed. Returns its output.
pub(crate) fn orchestra(args: &[&str]) -> String {
    let output = std::process::Command::new(testkit::binary().unwrap()).args(args).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

pub(crate) async fn promote(cluster: &Cluster, force: bool) -> (u16, Value) {
    let url = format!("{}/v1/standby/promote", cluster.url(0));
    let response = reqwest::Client::new().post(url).json(&json!({"force": force})).send().await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

/// Waits until a figure of the time for which a cluster alone had an entry is in a range of milliseconds.
async fn until_recovery_point(cluster: &Cluster, figure: &str, expected: std::ops::Range<f64>) {
    let mut seen = Value::Null;
    let measured = wait_until("the recovery point", TIMEOUT, async || {
        let report = reqwest::get(format!("{}/v1/sla?window=1h", cluster.url(0))).await.ok()?;
        let report: Value = report.json().await.ok()?;
        let is_objective = |of: &&Value| of["name"] == "recovery point";
        assert!(report["objectives"].as_array()?.iter().any(|of| is_objective(&of)), "{report}");
        seen = report["series"].as_array()?.iter().find(|of| of["indicator"] == "recovery_point")?.clone();
        seen[figure].as_f64().filter(|millis| expected.contains(millis))
    });
    measured.await.unwrap_or_else(|error| panic!("{error}: {seen}"));
}

/// Lets all sessions go on, and checks that each ends with its own result and keeps its key.
pub(crate) async fn check_sessions(cluster: &Cluster, sessions: &[String]) {
    let api = Api::new(&cluster.url(0)).unwrap();
    for (n, id) in sessions.iter().enumerate() {
        assert_eq!(api.start("w", &format!("k-{n}"), &json!({"n": n})).await.unwrap(), *id);
        api.post(&format!("/v1/sessions/{id}/signal"), &json!({"name": "go", "payload": 1})).await.unwrap();
    }
    for (n, id) in sessions.iter().enumerate() {
        let ended = wait_until("a session to end", TIMEOUT, async || {
            let session = api.get(&format!("/v1/sessions/{id}")).await.ok()?;
            (session["status"] == "completed").then_some(session)
        });
        let session = ended.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
        assert_eq!(session["output"], json!(n + 1), "{session}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_move_to_the_standby_and_back_and_survive_the_loss_of_their_cluster() {
    let temp = tempfile::tempdir().unwrap();
    let Pair { mut owner, mut standby, sessions } = Pair::start(temp.path(), 1, 3).await;
    assert_eq!(
        (&status(&owner).await["role"], &status(&standby).await["role"]),
        (&json!("owner"), &json!("standby"))
    );
    // The standby refuses requests, even repeated ones, but shows what it has to those who ask for that.
    let url = format!("{}/v1/sessions/{}", standby.url(1), sessions[0]);
    let refused = reqwest::get(&url).await.unwrap();
    assert_eq!(refused.status(), 421);
    assert_eq!(refused.json::<Value>().await.unwrap()["code"], "standby");
    let stale: Value = reqwest::get(format!("{url}?consistency=stale")).await.unwrap().json().await.unwrap();
    assert_eq!(stale["status"], "waiting", "{stale}");
    assert_eq!(reqwest::get(format!("{}/health/active", standby.url(0))).await.unwrap().status(), 503);
    assert_eq!(reqwest::get(format!("{}/health/active", owner.url(0))).await.unwrap().status(), 200);

    until_recovery_point(&owner, "p50", 0.0..1_000.0).await;

    // It follows the owner through elections of its own.
    let leader = standby.until_leader(0).await.unwrap();
    standby.kill(leader).unwrap();
    let more = start_sessions(&owner, 30..40).await;
    standby.restart(leader).await.unwrap();
    until_equal(&owner, &standby).await;

    // With two clusters, a session could not go on once one is lost.
    let body = json!({"workflow": "w", "durability": "geo"});
    let response = reqwest::Client::new().post(format!("{}/v1/sessions", owner.url(0))).json(&body).send();
    assert_eq!(response.await.unwrap().status(), 409);

    // There and back: neither cluster lacks anything.
    let (code, promoted) = promote(&standby, false).await;
    assert_eq!((code, &promoted["shards"]), (200, &json!(3)), "{promoted}\n{}", standby.log_tails());
    until_role(&owner, "standby").await;
    let later = start_sessions(&standby, 40..50).await;
    until_equal(&standby, &owner).await;
    let (code, promoted) = promote(&owner, false).await;
    assert_eq!(code, 200, "{promoted}\n{}", owner.log_tails());
    until_role(&standby, "standby").await;
    let sessions = [sessions, more, later].concat();
    assert_eq!(start_sessions(&owner, 0..50).await, sessions, "the keys are known");
    until_equal(&owner, &standby).await;

    owner.kill(0).unwrap();
    let (code, problem) = promote(&standby, false).await;
    assert!(code == 409 && problem["detail"].as_str().unwrap().contains("force"), "{code} {problem}");
    let (code, promoted) = promote(&standby, true).await;
    assert_eq!(code, 200, "{promoted}\n{}", standby.log_tails());
    check_sessions(&standby, &sessions).await;
    // No other cluster has what happens now.
    until_recovery_point(&standby, "max", 3_000.0..60_000.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_adds_no_entry_of_its_own() {
    let temp = tempfile::tempdir().unwrap();
    let Pair { owner, standby, sessions } = Pair::start(temp.path(), 1, 1).await;
    let request =
        reqwest::Client::new().post(format!("{}/v1/sessions/{}/cancel", standby.url(0), sessions[0]));
    assert_eq!(request.send().await.unwrap().status(), 421);
    check_sessions(&owner, &sessions).await;
    until_equal(&owner, &standby).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn owner_that_was_replaced_while_it_was_cut_off_gives_up() {
    let temp = tempfile::tempdir().unwrap();
    let Pair { mut owner, mut standby, sessions } = Pair::start(temp.path(), 1, 1).await;
    standby.kill(0).unwrap();
    let lost = start_sessions(&owner, 30..35).await;
    owner.kill(0).unwrap();
    standby.restart(0).await.unwrap();
    let (code, promoted) = promote(&standby, true).await;
    assert_eq!(code, 200, "{promoted}");
    check_sessions(&standby, &sessions).await;

    owner.spawn(0).unwrap();
    until_role(&owner, "standby").await;
    let problem = until_problem(&owner, "different history").await;
    assert!(problem.contains("copy the other one again"), "{problem}");
    // What only it has can be listed there, and moved to the new owner.
    let url = format!("{}/v1/sessions?orphaned=true", owner.url(0));
    let listed: Value = reqwest::get(url).await.unwrap().json().await.unwrap();
    let mut orphaned: Vec<&str> =
        listed["sessions"].as_array().unwrap().iter().filter_map(|session| session["id"].as_str()).collect();
    orphaned.sort_unstable();
    let mut expected: Vec<&str> = lost.iter().map(String::as_str).collect();
    expected.sort_unstable();
    assert_eq!(orphaned, expected);
    let file = temp.path().join("orphaned.jsonl");
    let exported = orchestra(&["export", "--orphaned", "--url", &owner.url(0)]);
    std::fs::write(&file, exported).unwrap();
    let imported =
        orchestra(&["import", file.to_str().unwrap(), "--url", &standby.url(0), "--output", "json"]);
    assert_eq!(imported.matches("ses_").count(), lost.len(), "{imported}");
    let api = Api::new(&standby.url(0)).unwrap();
    let waiting = api.get("/v1/sessions?status=waiting").await.unwrap();
    assert_eq!(waiting["sessions"].as_array().unwrap().len(), lost.len());
    let (code, problem) = promote(&owner, false).await;
    assert_eq!(code, 409, "{problem}");
    assert_eq!(start_sessions(&standby, 0..30).await, sessions);
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_takes_over_by_itself_once_the_witness_agrees() {
    let temp = tempfile::tempdir().unwrap();
    let (mut witness, more) = start_witness(temp.path(), 3).await;
    // With a tick that its successor lacks, the former owner would have to copy that again.
    let more = more + RARE_TICKS;
    let Pair { mut owner, mut standby, sessions } = Pair::start_with(temp.path(), (1, 3), &more).await;

    // The owner goes on without the standby, for longer than the consent of that lasted.
    for number in 0..3 {
        standby.kill(number).unwrap();
    }
    let (api, until) = (Api::new(&owner.url(0)).unwrap(), Instant::now() + CONSENT * 2);
    while Instant::now() < until {
        let id = api.start("w", "k-0", &json!({"n": 0})).await;
        assert_eq!(id.unwrap_or_else(|error| panic!("{error:#}\n{}", owner.log_tails())), sessions[0]);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    for number in 0..3 {
        standby.spawn(number).unwrap();
    }
    until_equal(&owner, &standby).await;

    crate::durability::until_alone(&owner, false).await;

    // A short silence changes nothing, and the loss of the owner is noticed although one node of the standby is down.
    let leader = standby.until_leader(0).await.unwrap();
    standby.kill(leader).unwrap();
    owner.kill(0).unwrap();
    until_role(&standby, "owner").await;
    standby.restart(leader).await.unwrap();
    let api = Api::new(&standby.url(0)).unwrap();
    wait_until("the first node to act", TIMEOUT, async || api.get("/health/active").await.ok())
        .await
        .unwrap();
    check_sessions(&standby, &sessions).await;
    owner.spawn(0).unwrap();
    until_role(&owner, "standby").await;
    until_equal(&standby, &owner).await;

    // The witness has a quorum without one of its nodes.
    let leader = witness.until_leader(0).await.unwrap();
    witness.pause(leader).unwrap();
    let (code, promoted) = promote(&owner, false).await;
    assert_eq!(code, 200, "{promoted}\n{}", owner.log_tails());
    until_role(&standby, "standby").await;
    until_role(&owner, "owner").await;
    assert_eq!(start_sessions(&owner, 0..30).await, sessions);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_says_how_many_bytes_it_lacks() {
    let temp = tempfile::tempdir().unwrap();
    // The bytes are estimated from the mean size of recent entries.
    let Pair { owner, mut standby, .. } = Pair::start_with(temp.path(), (1, 2), RARE_TICKS).await;
    // Without a quorum it applies nothing, but still hears from the owner.
    standby.kill(1).unwrap();
    let (api, input) = (Api::new(&owner.url(0)).unwrap(), json!("x".repeat(100_000)));
    for n in 0..30 {
        api.start("w", &format!("large-{n}"), &input).await.unwrap();
    }
    let mut bytes = None;
    let known = wait_until("a lag of 3 MB", TIMEOUT, async || {
        let status = status(&standby).await;
        bytes = status["shards"].as_array()?.iter().map(|shard| shard["behind_bytes"].as_u64()).sum();
        bytes.filter(|bytes: &u64| (2_800_000..3_200_000).contains(bytes))
    });
    known.await.unwrap_or_else(|error| panic!("{error}: {bytes:?}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_stream_starts_again_if_a_takeover_lost_its_last_event() {
    let temp = tempfile::tempdir().unwrap();
    let Pair { mut owner, mut standby, sessions } = Pair::start(temp.path(), 1, 1).await;
    let (http, path) = (reqwest::Client::new(), format!("/v1/sessions/{}", sessions[0]));
    // One field of each event after `last`.
    let stream = async |url: String, last: &str, field: &str| -> Vec<String> {
        let request = http.get(format!("{url}{path}/events")).header("accept", "text/event-stream");
        let text = request.header("last-event-id", last).send().await.unwrap().text().await.unwrap();
        text.lines().filter_map(|line| Some(line.strip_prefix(field)?.to_owned())).collect()
    };
    standby.kill(0).unwrap();
    check_sessions(&owner, &sessions[..1]).await;
    let ids = stream(owner.url(0), "0", "id: ").await;
    owner.kill(0).unwrap();
    standby.restart(0).await.unwrap();
    assert_eq!(promote(&standby, true).await.0, 200);
    Api::new(&standby.url(0)).unwrap().post(&format!("{path}/cancel"), &json!({})).await.unwrap();

    assert_eq!(stream(standby.url(0), &ids[0], "event: ").await, ["session_canceled"]);
    // The new owner has another event with the number of the first, and none with that of the last.
    for lost in [&ids[1], ids.last().unwrap()] {
        let all = ["reset", "session_started", "wait_started", "session_canceled"];
        assert_eq!(stream(standby.url(0), lost, "event: ").await, all);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hand_over_waits_for_an_election_at_the_owner() {
    let temp = tempfile::tempdir().unwrap();
    let Pair { mut owner, standby, sessions } = Pair::start(temp.path(), 3, 1).await;
    let leader = owner.until_leader(0).await.unwrap();
    // A killed leader would be replaced at once.
    owner.pause(leader).unwrap();
    let (code, promoted) = promote(&standby, false).await;
    assert_eq!(code, 200, "{promoted}");
    check_sessions(&standby, &sessions).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_standby_waits_for_its_owner() {
    let temp = tempfile::tempdir().unwrap();
    let (here, there) = (addresses(1), addresses(1));
    let (first, second) = (temp.path().join("a"), temp.path().join("b"));
    let config = format!("{}[node]\nstandby = true\n", partner(&here));
    let standby = Cluster::start_on(Box::new(Known(there.clone())), &second, 1, &config);
    let owner = async {
        let log = async || std::fs::read_to_string(second.join("node-0/log")).ok()?.find("cannot copy");
        wait_until("the first attempt to fail", TIMEOUT, log).await?;
        Cluster::start_on(Box::new(Known(here)), &first, 1, &partner(&there)).await
    };
    let (owner, standby) = tokio::try_join!(owner, standby).unwrap();
    until_equal(&owner, &standby).await;
}
