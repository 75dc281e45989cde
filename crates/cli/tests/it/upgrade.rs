//! A cluster of the previous release is upgraded node by node. `chaos` does that under load and faults.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use axum::http::{HeaderMap, StatusCode};
use chaos::api::Api;
use providers::simulated;
use sdk::worker::{self, Failure, Options, Task};
use serde_json::{Value, json};
use testkit::{Cluster, HostSpec, Hosts, Loopback, wait_until};
use tokio::sync::watch;

use crate::{
    fixture::{TIMEOUT, any_port},
    http_steps::LOOPBACK,
};

/// Starts every node with this program.
pub(crate) struct Release(pub(crate) PathBuf);

impl Hosts for Release {
    fn place(&mut self, number: usize, directory: &Path) -> anyhow::Result<HostSpec> {
        Ok(HostSpec { program: Some(self.0.clone()), ..Loopback.place(number, directory)? })
    }
}

/// Restarts a node with a program; `None` for this release.
pub(crate) async fn replace(cluster: &mut Cluster, node: usize, program: Option<&PathBuf>) {
    assert_eq!(cluster.stop(node).await.unwrap(), Some(0), "{}", cluster.log_tails());
    cluster.set_program(node, program.cloned());
    cluster.restart(node).await.unwrap();
    cluster.until_healthy().await.unwrap();
}

async fn start(api: &Api, request: Value) -> String {
    api.post("/v1/sessions", &request).await.unwrap()["id"].as_str().unwrap().to_owned()
}

async fn until_status(api: &Api, id: &str, status: &str) {
    let mut last = Value::Null;
    let reached = wait_until(status, TIMEOUT, async || {
        last = api.get(&format!("/v1/sessions/{id}")).await.ok()?;
        (last["status"] == status).then_some(())
    });
    let reached = reached.await;
    reached.unwrap_or_else(|error| panic!("{error}: {last}"));
}

async fn assert_replicas_agree(api: &Api) {
    let verified = api.post("/v1/cluster/verify", &json!({"scrub": true})).await.unwrap();
    assert_eq!(verified["equal"], true, "{verified}");
}

/// Records the keys of its calls. Those before the end of the upgrade last until then, and fail.
#[derive(Clone)]
struct Bank {
    keys: Arc<Mutex<Vec<String>>>,
    is_upgraded: watch::Receiver<bool>,
}

impl Bank {
    async fn pay(mut self, key: String) -> bool {
        let succeeds = *self.is_upgraded.borrow();
        self.keys.lock().unwrap().push(key);
        self.is_upgraded.wait_for(|is_upgraded| *is_upgraded).await.is_ok() && succeeds
    }

    fn keys(&self) -> Vec<String> {
        self.keys.lock().unwrap().clone()
    }

    /// Takes payments over HTTP. Returns the URL.
    async fn serve(self) -> String {
        let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let handler = move |headers: HeaderMap| {
            let paid = self.clone().pay(headers["idempotency-key"].to_str().unwrap().to_owned());
            async move { if paid.await { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE } }
        };
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
        url
    }

    /// Takes payments as the worker of the queue `bank`.
    fn work(self, endpoints: Vec<String>) {
        let queues = vec!["bank".into()];
        let options = Options { endpoints, name: "w".into(), queues, capacity: 8, ca: None, token: None };
        let handler = move |task: Task| {
            let paid = self.clone().pay(task.idempotency_key);
            let failure = Failure { code: "busy".into(), message: "try again".into(), permanent: false };
            async move { paid.await.then_some(Value::Null).ok_or(failure) }
        };
        tokio::spawn(worker::run(options, handler, std::future::pending()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_in_flight_keep_their_keys_through_an_upgrade_and_a_rollback() {
    let Some(previous) = testkit::previous_binary() else { return };
    let (upgraded, is_upgraded) = watch::channel(false);
    let [site, worker] = [(); 2].map(|()| Bank { keys: Arc::default(), is_upgraded: is_upgraded.clone() });
    let url = site.clone().serve().await;
    let config =
        format!("[node]\nshards = 1\ndrain_seconds = 1\n{LOOPBACK}[tools.allow]\nhosts = ['{url}']\n");
    let temp = tempfile::tempdir().unwrap();
    let hosts = Box::new(Release(previous.clone()));
    let mut cluster = Cluster::start_on(hosts, temp.path(), 3, &config).await.unwrap();
    worker.clone().work((0..3).map(|node| cluster.grpc_url(node)).collect());
    let api = Api::new(&cluster.url(0)).unwrap();
    let workflow = json!({"name": "w", "retry": {"max_attempts": 3, "delay": "10ms"}, "steps": [
        {"id": "both", "fork": {
            "left": [{"id": "request", "timeout": "1h", "http": {"post": url}}],
            "right": [{"id": "task", "timeout": "1h", "task": {"queue": "bank"}}],
        }},
    ]});
    let id = start(&api, json!({"workflow": workflow})).await;
    let are_in_flight = async || (!site.keys().is_empty() && !worker.keys().is_empty()).then_some(());
    wait_until("both calls", TIMEOUT, are_in_flight).await.unwrap();

    for (node, program) in [(0, None), (1, None), (0, Some(&previous)), (2, None), (0, None)] {
        replace(&mut cluster, node, program).await;
    }
    assert_eq!(cluster.finalize(0).await.unwrap(), u64::from(machine::MACHINE_VERSION));
    upgraded.send(true).unwrap();
    until_status(&api, &id, "completed").await;
    for keys in [site.keys(), worker.keys()] {
        assert!(keys.len() > 1 && keys.iter().collect::<BTreeSet<_>>().len() == 1, "{keys:?}");
    }
    assert_replicas_agree(&api).await;
}

const WORKFLOWS: [&str; 4] = [
    "{name: broken, steps: [{id: less, value: input.missing}]}",
    "{name: parent, steps: [{id: child, child: {workflow: broken}, recover: {steps: [{id: a, value: '1'}]}}]}",
    "
name: recovered
steps:
  - id: block
    map: {items: '[1]', steps: [{id: pay, value: item}, {id: ship, value: input.missing}]}
    recover: {max_attempts: 1, steps: [{id: mend, value: input.missing}]}
",
    "
name: refund
limits: {tokens: 100000}
steps:
  - {id: note, agent: {role: default, prompt: Say something.}}
  - {id: amount, value: '900'}
  - {id: decision, wait: {approval: amount}}
  - {id: paid, value: steps.decision.output}
",
];

/// The older replica applies what the newer leader proposes, so whatever level 5 changes has to wait for it.
#[tokio::test(flavor = "multi_thread")]
async fn replicas_of_both_releases_agree_on_retries_edits_copies_and_deletions() {
    let Some(previous) = testkit::previous_binary() else { return };
    let vendor = simulated::serve(any_port(), simulated::Options::default(), vec![]).await.unwrap();
    let config = chaos::crash::node_config(&[vendor.base_url()], 30_000).replace("shards = 4", "shards = 1");
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_on(Box::new(Release(previous)), temp.path(), 2, &config).await.unwrap();
    replace(&mut cluster, 1, None).await;
    let leads = wait_until("the newer node to lead", TIMEOUT, async || {
        if cluster.leader(0).await? == 0 {
            cluster.transfer(0).await.ok()?;
        }
        (cluster.leader(0).await? == 1).then_some(())
    });
    leads.await.unwrap();
    let api = Api::new(&cluster.url(1)).unwrap();
    for source in WORKFLOWS {
        api.apply(source).await.unwrap();
    }

    let refund = start(&api, json!({"workflow": "refund", "lock_key": "customer"})).await;
    until_status(&api, &refund, "waiting").await;
    let edit = json!({"decision": "edit", "step": "decision", "value": 20});
    api.post(&format!("/v1/sessions/{refund}/approve"), &edit).await.unwrap();
    until_status(&api, &refund, "completed").await;
    let parent = start(&api, json!({"workflow": "parent"})).await;
    until_status(&api, &parent, "completed").await;
    let letter = start(&api, json!({"queue": "nobody", "budget": {"duration_ms": 1}})).await;
    let recovered = api.start("recovered", "key", &json!({})).await.unwrap();
    for id in [&letter, &recovered] {
        until_status(&api, id, "failed").await;
        api.post(&format!("/v1/sessions/{id}/retry"), &json!({})).await.unwrap();
        until_status(&api, id, "failed").await;
    }
    for id in [&refund, &recovered] {
        api.post(&format!("/v1/sessions/{id}/fork"), &json!({})).await.unwrap();
    }
    assert_replicas_agree(&api).await;

    let history = api.get(&format!("/v1/sessions/{recovered}/history")).await.unwrap();
    api.delete(&format!("/v1/sessions/{recovered}")).await.unwrap();
    let is_gone = async || api.find(&format!("/v1/sessions/{recovered}")).await.ok()?.is_none().then_some(());
    wait_until("its removal", TIMEOUT, is_gone).await.unwrap();
    api.post("/v1/sessions/import", &history).await.unwrap();
    assert_replicas_agree(&api).await;
}
