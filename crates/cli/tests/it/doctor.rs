//! The doctor finds nothing on a healthy cluster, and names each fault that is then put into it.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Output,
    sync::{Arc, Mutex},
    time::Duration,
};

use api::doctor::{
    Finding,
    FindingStatus::{self, Failed, Warning},
};
use providers::simulated::{self, Outage};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::{Value, json};
use testkit::{
    Authority, Cluster, NodeProcess, NodeSpec, RedisServer, SmallDisk, free_address, skewed_clock, wait_until,
};
use tokio::{process::Command, task::JoinHandle, time::Instant};

use crate::{
    command_line::text,
    fixture::{Fixture, TIMEOUT},
};

const SMALL: &str = "[node]\nshards = 2\ndisk_free_min_mib = 1\n";
/// Checks that may warn because of the machine that runs the tests.
const HOST_CHECKS: [&str; 4] = ["disk space", "disk sync", "file system", "round trip to"];
/// Checks that fail for as long as a node stalls.
const STALL_CHECKS: [&str; 4] = ["node", "quorum", "response", "link to"];
const DAY: Duration = Duration::from_secs(86_400);

/// A check, its verdict, and a text that its subject, node or detail contains.
type Symptom<'a> = (&'a str, FindingStatus, &'a str);

/// The command, with the flags that reach a cluster.
struct Doctor(Vec<String>);

impl Doctor {
    fn new(url: &str, flags: &[&str]) -> Self {
        Self(["--url", url].iter().chain(flags).map(ToString::to_string).collect())
    }

    fn command(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_orchestra"));
        command.arg("doctor").args(&self.0);
        command
    }

    async fn run(&self, arguments: &[&str]) -> Output {
        self.command().args(arguments).output().await.unwrap()
    }

    /// Also checks what holds for every run: the time limit, the exit code, and a remedy for each problem.
    async fn findings(&self) -> Vec<Finding> {
        let began = Instant::now();
        let output = self.run(&["--output", "json"]).await;
        assert!(began.elapsed() < Duration::from_secs(10), "it took {:?}", began.elapsed());
        let mut report: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        let findings: Vec<Finding> = serde_json::from_value(report["checks"].take()).unwrap();
        let has_failed = findings.iter().any(|finding| finding.status == Failed);
        assert_eq!(output.status.code(), Some(if has_failed { 4 } else { 0 }), "{findings:#?}");
        assert_eq!(report["status"] == "failed", has_failed);
        assert!(
            findings.iter().all(|finding| finding.status < Warning || finding.remedy.is_some()),
            "{findings:#?}"
        );
        findings
    }

    /// Asserts that nothing is wrong, and that these checks have run.
    async fn finds_nothing(&self, checks: &[&str]) {
        // A node that stalls on a busy machine does not respond, and its shards elect other leaders.
        let shows_stall =
            |finding: &Finding| finding.status == Failed && STALL_CHECKS.contains(&finding.check.as_str());
        let mut findings = Vec::new();
        let settled = wait_until("all nodes to respond and be ready", TIMEOUT, async || {
            findings = self.findings().await;
            (!findings.iter().any(shows_stall)).then_some(())
        })
        .await;
        assert!(settled.is_ok(), "{findings:#?}");
        for finding in &findings {
            // A busy machine also makes probes late, which burns the budget of a cluster that is seconds old.
            let is_noise =
                HOST_CHECKS.contains(&finding.check.as_str()) || finding.detail.contains("burn of");
            let limit = if is_noise { Failed } else { Warning };
            assert!(finding.status < limit, "{finding:#?}");
        }
        for check in checks {
            assert!(shows(&findings, (*check, FindingStatus::Ok, "")), "{check} is missing in {findings:#?}");
        }
    }

    /// Waits until one run shows all these symptoms, because nodes notice some faults only after a while.
    async fn names(&self, symptoms: &[Symptom<'_>]) -> Vec<Finding> {
        let mut last = Vec::new();
        let named = wait_until("the doctor to name the faults", TIMEOUT, async || {
            last = self.findings().await;
            symptoms.iter().all(|symptom| shows(&last, *symptom)).then_some(())
        })
        .await;
        let missing: Vec<_> = symptoms.iter().filter(|symptom| !shows(&last, **symptom)).collect();
        assert!(named.is_ok(), "{missing:?} not in {last:#?}");
        last
    }
}

fn shows(findings: &[Finding], (check, status, part): Symptom<'_>) -> bool {
    findings.iter().any(|finding| {
        let texts = format!("{:?} {:?} {}", finding.subject, finding.node, finding.detail);
        finding.check == check && finding.status == status && texts.contains(part)
    })
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

async fn start_node(directory: &Path, config: &str, env: &[(String, String)]) -> NodeProcess {
    let (http, grpc) = (free_address().unwrap(), free_address().unwrap());
    NodeProcess::start_with_env(directory, http, grpc, config, env).await.unwrap()
}

/// A receiver of alerts, heartbeats, logs or traces.
struct Receiver {
    url: String,
    /// The method and the path of each request, and its body.
    requests: Arc<Mutex<Vec<(String, String)>>>,
    task: JoinHandle<()>,
}

impl Receiver {
    async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind(free_address().unwrap()).await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&requests);
        let record = move |method: axum::http::Method, uri: axum::http::Uri, body: bytes::Bytes| {
            let request = (format!("{method} {}", uri.path()), String::from_utf8_lossy(&body).into_owned());
            recorded.lock().unwrap().push(request);
            async {}
        };
        let routes = axum::Router::new().fallback(record);
        let task = tokio::spawn(async move { axum::serve(listener, routes).await.unwrap() });
        Self { url, requests, task }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_names_the_faults_of_five_nodes() {
    let temp = tempfile::tempdir().unwrap();
    let config = format!("{SMALL}replicas = 5\n");
    let mut cluster = Cluster::start(temp.path(), 5, &config).await.unwrap();
    cluster.until_balanced().await.unwrap();
    let doctor = Doctor::new(&cluster.url(0), &[]);
    doctor
        .finds_nothing(&["link to", "quorum", "redundancy", "configuration drift", "open files", "memory"])
        .await;
    let mut printed = String::new();
    let is_clean = wait_until("a report without a stalled node", TIMEOUT, async || {
        printed = text(&doctor.run(&[]).await);
        (printed.contains("ok      quorum: on 5 nodes") && printed.contains(" 0 failed")).then_some(())
    })
    .await;
    assert!(is_clean.is_ok(), "{printed}");

    let drain = reqwest::Client::new().post(format!("{}/v1/cluster/drain", cluster.url(1)));
    drain.send().await.unwrap().error_for_status().unwrap();
    let mut symptoms = vec![
        ("membership", Warning, "drained"),
        ("configuration drift", Warning, "node-4 differs from node-"),
        ("configuration drift", Warning, "in capacity.sessions"),
    ];
    cluster.kill(4).unwrap();
    cluster.set_config(4, &format!("{config}[capacity]\nsessions = 500\n"));
    if let Some(variables) = skewed_clock("+3600s") {
        variables.iter().for_each(|(name, value)| cluster.set_env(4, name, value));
        symptoms.push(("clock", Failed, "node-4"));
    }
    cluster.restart(4).await.unwrap();
    doctor.names(&symptoms).await;

    // A node that hangs, and one that has ended.
    cluster.pause(4).unwrap();
    cluster.kill(3).unwrap();
    let unreachable =
        ["node-3", "node-4"].map(|name| [("response", Failed, name), ("link to", Failed, name)]);
    doctor.names(&[&unreachable.concat()[..], &[("redundancy", Warning, "3 of 5")]].concat()).await;

    cluster.kill(4).unwrap();
    cluster.kill(2).unwrap();
    doctor.names(&[("redundancy", Failed, "shards 0, 1"), ("quorum", Failed, "node-0")]).await;
    cluster.kill(0).unwrap();
    doctor.names(&[("node", Failed, "cannot connect")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_names_the_services_that_a_node_has_lost() {
    let temp = tempfile::tempdir().unwrap();
    let vendor =
        simulated::serve(free_address().unwrap(), simulated::Options::default(), vec![]).await.unwrap();
    let (redis, receiver) = (RedisServer::start(&[]).await.unwrap(), Receiver::start().await);
    let (key, store, url) = (temp.path().join("key"), temp.path().join("store"), &receiver.url);
    fs::write(&key, "canary-key").unwrap();
    let config = format!(
        "{SMALL}[roles]\ndefault = ['vendor/m']\n\
         [providers.vendor]\nwire = 'openai'\nbase_url = '{}'\napi_key_env = 'VENDOR_KEY'\n\
         [redis]\nurl = 'redis://{}'\ntimeout_ms = 2000\n[backup]\nto = {store:?}\n[log]\nurl = '{url}/logs'\n\
         [traces]\notlp = '{url}'\n[alerts]\nwebhook.url = '{url}/canary-path?canary-query'\n\
         heartbeat.url = '{url}/canary-beat'\n",
        vendor.base_url(),
        redis.address(),
    );
    let env = [("VENDOR_KEY_FILE".to_owned(), key.display().to_string())];
    let node = start_node(&temp.path().join("node"), &config, &env).await;
    let (doctor, probing) = (Doctor::new(&node.url(), &[]), Doctor::new(&node.url(), &["--probe"]));
    doctor.names(&[("Redis", FindingStatus::Ok, "connected")]).await;
    let receivers = ["webhook", "heartbeat", "log collector", "trace collector"];
    probing.finds_nothing(&[&receivers[..], &["model of provider", "secret", "backup store"]].concat()).await;
    let requests = receiver.requests.lock().unwrap().clone();
    assert!(
        requests.iter().all(|(request, _)| !request.contains("canary-path")),
        "an alert was sent: {requests:?}"
    );

    let file = temp.path().join("bundle.json").display().to_string();
    assert!(doctor.run(&["bundle", &file]).await.status.success());
    let bundle = fs::read_to_string(&file).unwrap();
    assert!(!bundle.contains("canary"), "{bundle}");
    let parsed: Value = serde_json::from_str(&bundle).unwrap();
    assert_eq!(parsed["nodes"][0]["config"]["providers"]["vendor"]["api_key_env"], "VENDOR_KEY");
    assert!(parsed["cluster"]["shards"].is_object() && parsed["alerts"]["alerts"].is_array(), "{bundle}");
    assert_eq!(doctor.run(&["bundle", &file]).await.status.code(), Some(1));
    assert_eq!(fs::read_to_string(&file).unwrap(), bundle);

    // Only a call shows that a vendor which answers refuses to work.
    vendor.set_outage(Some(Outage::Refuses));
    probing
        .names(&[("model of provider", Failed, "vendor"), ("provider", FindingStatus::Ok, "answers")])
        .await;

    drop((vendor, redis));
    receiver.task.abort();
    fs::remove_file(&key).unwrap();
    fs::rename(&store, temp.path().join("moved")).unwrap();
    fs::write(&store, "not a directory").unwrap();
    let lost = [
        ("provider", Failed, "vendor"),
        ("Redis", Failed, ""),
        ("secret", Failed, "VENDOR_KEY_FILE"),
        ("backup store", Failed, "store"),
    ];
    doctor.names(&[lost, receivers.map(|check| (check, Failed, "127.0.0.1"))].concat()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_names_the_limits_that_a_node_has_reached_and_alerts_link_to_runbooks() {
    let receiver = Receiver::start().await;
    let extra =
        format!("[capacity]\nsessions = 5\n[alerts]\nevery_seconds = 1\nwebhook.url = '{}'\n", receiver.url);
    let node = Fixture::start(&extra).await;
    let doctor = Doctor::new(&node.node.url(), &[]);
    doctor.finds_nothing(&["limit of", "data modes", "alert"]).await;

    let waits = json!({"name": "waits", "steps": [{"id": "a", "wait": {"signal": "s"}}]});
    for _ in 0..4 {
        node.start_inline(&waits, &Value::Null).await;
    }
    doctor.names(&[("limit of", Warning, "4 of 5"), ("alert", Warning, "capacity")]).await;
    let link = format!("{}/runbooks/capacity.md", node.node.url());
    let sent = wait_until("the alert to be sent", TIMEOUT, async || {
        let requests = receiver.requests.lock().unwrap().clone();
        let messages = requests.iter().filter_map(|(_, body)| serde_json::from_str::<Value>(body).ok());
        let mut alerts =
            messages.flat_map(|message| message["alerts"].as_array().cloned().unwrap_or_default());
        alerts.find(|alert| alert["labels"]["alertname"] == "capacity")
    });
    assert_eq!(sent.await.unwrap()["annotations"]["runbook_url"], link.as_str());
    assert!(reqwest::get(&link).await.unwrap().text().await.unwrap().starts_with("# Capacity\n"));
    assert_eq!(node.get("/runbooks/none.md").await.0, 404);
    for command in [["sla", "alerts"], ["sla", "rules"]] {
        assert!(text(&crate::command_line::run(&node, &command)).contains(&link), "{command:?}");
    }

    node.start_inline(&waits, &Value::Null).await;
    let data = node.directory().join("data");
    set_mode(&data, 0o755);
    set_mode(&data.join("identity"), 0o644);
    let pid = Pid::from_raw(node.node.pid().try_into().unwrap());
    prlimit(pid, Resource::Nofile, Rlimit { current: Some(1_024), maximum: Some(1_024) }).unwrap();
    let symptoms = [
        ("limit of", Failed, "5 of 5"),
        ("data modes", Warning, "can read"),
        ("open files", Warning, "of 1024; a limit below 4096"),
    ];
    doctor.names(&symptoms).await;

    let file = node.directory().join("wrong.toml");
    fs::write(&file, "[node]\nhtpp = 'canary'\n").unwrap();
    let mut command = doctor.command();
    command.arg("--config").arg(&file).env("ORCHESTRA_HTPP", "1");
    let printed = text(&command.output().await.unwrap());
    assert!(printed.contains("FAILED  configuration: ") && printed.contains("htpp"), "{printed}");
    assert!(printed.contains("FAILED  environment: unknown variables: ORCHESTRA_HTPP"), "{printed}");
    let bundle = node.directory().join("bundle.json");
    assert!(command.arg("bundle").arg(&bundle).output().await.unwrap().status.success());
    assert!(!fs::read_to_string(bundle).unwrap().contains("canary"));
}

/// Changes a byte in the middle of every table file below a directory. Returns their number.
fn damage_tables(directory: &Path) -> usize {
    let damage = |entry: std::io::Result<fs::DirEntry>| {
        let path = entry.unwrap().path();
        if path.is_dir() {
            return damage_tables(&path);
        }
        if path.extension().is_none_or(|extension| extension != "sst") {
            return 0;
        }
        let mut bytes = fs::read(&path).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 0xff;
        fs::write(&path, bytes).unwrap();
        1
    };
    fs::read_dir(directory).unwrap().map(damage).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_names_what_endangers_the_data() {
    let temp = tempfile::tempdir().unwrap();
    let (store, archive) = (temp.path().join("store"), temp.path().join("not-mounted"));
    let config = format!(
        "tier = 3\n{SMALL}[backup]\nto = {store:?}\nevery_minutes = 1\nverify_every = '1s'\n\
         [archive]\nto = {archive:?}\nevery_ms = 1000\n[alerts]\nevery_seconds = 1\n"
    );
    let node = start_node(&temp.path().join("node"), &config, &[]).await;
    let doctor = Doctor::new(&node.url(), &[]);
    let verified = ("backup verification", FindingStatus::Ok, "intact");
    doctor.names(&[("tier", Failed, "needs 3 nodes"), ("archive", Failed, ""), verified]).await;
    assert!(damage_tables(&store) > 0);
    doctor.names(&[("backup verification", Failed, "damage"), ("alert", Warning, "backup damaged")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_names_the_faults_of_certificates() {
    let temp = tempfile::tempdir().unwrap();
    let (authority, key) = (Authority::new(temp.path()).unwrap(), temp.path().join("node-0.key"));
    authority.issue(0, 90 * DAY).unwrap();
    set_mode(&key, 0o600);
    let spec = NodeSpec {
        directory: temp.path().join("node"),
        http: free_address().unwrap(),
        grpc: free_address().unwrap(),
        peer: free_address().unwrap(),
        command: Vec::new(),
        program: None,
        name: String::new(),
        join: Vec::new(),
        config: format!("{SMALL}{}", authority.config(0)),
        env: Vec::new(),
    };
    let (mut node, url) = (NodeProcess::spawn(&spec).unwrap(), format!("https://{}", spec.http));
    let http = testkit::client(None, Some(&authority.pem())).unwrap().build().unwrap();
    node.until_ready(&http, &url).await.unwrap();
    let doctor = Doctor::new(&url, &["--ca", temp.path().join("ca.pem").to_str().unwrap()]);
    doctor.finds_nothing(&["certificate", "certificate files"]).await;

    authority.issue(0, 3 * DAY).unwrap();
    set_mode(&key, 0o644);
    doctor.names(&[("certificate", Warning, "tls.node"), ("private key", Warning, "node-0.key")]).await;

    // The node goes on with the certificate that it has, so only the doctor shows that it would not start again.
    authority.issue(1, 90 * DAY).unwrap();
    fs::copy(temp.path().join("node-1.key"), &key).unwrap();
    doctor.names(&[("certificate files", Failed, "node-0.pem")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_names_a_disk_that_is_volatile_and_then_full() {
    let temp = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::mount(temp.path(), 48) else { return };
    let node = start_node(temp.path(), SMALL, &[]).await;
    let doctor = Doctor::new(&node.url(), &[]);
    doctor.names(&[("file system", Warning, "tmpfs"), ("disk space", FindingStatus::Ok, "")]).await;
    disk.fill().unwrap();
    doctor.names(&[("disk space", Failed, "0 MiB free")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_names_an_unfinished_upgrade_and_does_not_fail_the_previous_release() {
    let Some(previous) = testkit::previous_binary() else { return };
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 1, SMALL).await.unwrap();
    cluster.kill(0).unwrap();
    cluster.wipe(0).unwrap();
    cluster.set_program(0, Some(previous));
    cluster.restart(0).await.unwrap();
    Doctor::new(&cluster.url(0), &[]).finds_nothing(&["node", "quorum"]).await;

    let newer = cluster.add().await.unwrap();
    cluster.until_healthy().await.unwrap();
    let doctor = Doctor::new(&cluster.url(newer), &[]);
    let works = [("node", FindingStatus::Ok, ""), ("quorum", FindingStatus::Ok, "")];
    let findings = doctor.names(&[&works[..], &[("release", Warning, "on node-0")]].concat()).await;
    assert!(findings.iter().all(|finding| finding.status != Failed), "{findings:#?}");

    cluster.kill(0).unwrap();
    cluster.set_program(0, None);
    cluster.restart(0).await.unwrap();
    doctor.names(&[("feature level", Warning, "every node supports")]).await;
}
