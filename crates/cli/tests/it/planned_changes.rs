//! No planned change of leader makes a call again.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use chaos::api::Api;
use serde_json::{Value, json};
use testkit::{Cluster, wait_until};
use tokio::sync::watch;

use crate::{
    fixture::{TIMEOUT, any_port},
    http_steps::LOOPBACK,
    standby::{Pair, orchestra, promote, until_role},
};

/// Longer than a change of leader takes.
const LATENCY: Duration = Duration::from_millis(1_500);
const SESSIONS: usize = 6;

/// A slow server of a model and of HTTP steps.
struct Vendor {
    url: String,
    calls: Arc<AtomicUsize>,
    /// While this is set, calls wait, and their latency begins only afterwards.
    is_holding: watch::Sender<bool>,
}

impl Vendor {
    async fn start() -> Self {
        let calls = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&calls);
        let (is_holding, held) = watch::channel(false);
        let answer = async move || {
            counted.fetch_add(1, SeqCst);
            let mut held = held.clone();
            drop(held.wait_for(|is_holding| !is_holding).await);
            tokio::time::sleep(LATENCY).await;
            let answer = json!({"choices": [{"message": {"content": "Yes."}, "finish_reason": "stop"}]});
            ([("content-type", "application/json")], answer.to_string())
        };
        let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(answer)).into_future());
        Self { url, calls, is_holding }
    }

    fn config(&self, concurrency: usize) -> String {
        format!(
            "[roles]\ndefault = ['v/m']\n[providers.v]\nwire = 'openai'\nbase_url = '{0}'\n\
             concurrency = {concurrency}\n{LOOPBACK}[tools.allow]\nhosts = ['{0}']\n",
            self.url
        )
    }

    /// Starts sessions of one step in all shards, and waits until the vendor has this many of their calls.
    async fn begin(&self, url: &str, step: &Value, calls: usize) -> Vec<String> {
        let (api, round) = (Api::new(url).unwrap(), self.calls.load(SeqCst));
        api.apply(&json!({"name": "ask", "steps": [step]}).to_string()).await.unwrap();
        let keys = (0..SESSIONS).map(|number| format!("{round}-{number}"));
        let starts = keys.map(async |key| api.start("ask", &key, &json!({})).await.unwrap());
        let sessions = futures_util::future::join_all(starts).await;
        let begun = async || (self.calls.load(SeqCst) >= round + calls).then_some(());
        wait_until("the calls", TIMEOUT, begun).await.unwrap();
        sessions
    }

    /// Waits until sessions have completed. Returns the number of all calls so far.
    async fn finish(&self, url: &str, sessions: Vec<String>) -> usize {
        for id in sessions {
            let completed = wait_until("the session to complete", TIMEOUT, async || {
                let session = reqwest::get(format!("{url}/v1/sessions/{id}")).await.ok()?;
                (session.json::<Value>().await.ok()?["status"] == "completed").then_some(())
            });
            completed.await.unwrap();
        }
        self.calls.load(SeqCst)
    }
}

fn ask() -> Value {
    json!({"id": "ask", "agent": {"role": "default", "prompt": "About {{ session.id }}"}})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_a_drain_and_a_removal_wait_for_the_calls_in_flight() {
    let (temp, vendor) = (tempfile::tempdir().unwrap(), Vendor::start().await);
    // By default, a leader that stalls for a second is replaced, and such a change does make its calls again.
    let config = format!("[node]\nshards = 1\nheartbeat_ms = 1000\n{}", vendor.config(SESSIONS));
    let cluster = Cluster::start(temp.path(), 3, &config).await.unwrap();
    let post = json!({"id": "pay", "http": {"post": vendor.url}});
    for (round, step) in [ask(), post, ask()].iter().enumerate() {
        let sessions = vendor.begin(&cluster.url(0), step, SESSIONS).await;
        let leader = cluster.until_leader(0).await.unwrap();
        let (here, other) = (cluster.url(leader), cluster.url((leader + 1) % 3));
        match round {
            0 => drop(orchestra(&["cluster", "transfer-leader", "0", "--url", &other])),
            1 => {
                orchestra(&["cluster", "drain", "--url", &here]);
                orchestra(&["cluster", "drain", "--undo", "--url", &here]);
            }
            _ => cluster.remove_by_name(leader).await.unwrap(),
        }
        assert_eq!(vendor.finish(&other, sessions).await, (round + 1) * SESSIONS, "{}", cluster.log_tails());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_answers_the_chat_that_another_node_runs() {
    let (temp, vendor) = (tempfile::tempdir().unwrap(), Vendor::start().await);
    let config = format!("[node]\nshards = 1\n{}", vendor.config(1));
    let mut cluster = Cluster::start(temp.path(), 3, &config).await.unwrap();
    let follower = (cluster.until_leader(0).await.unwrap() + 1) % 3;
    let chat = json!({"model": "default", "messages": [{"role": "user", "content": "Hello"}]});
    let url = format!("{}/v1/chat/completions", cluster.url(follower));
    let answer = tokio::spawn(reqwest::Client::new().post(url).json(&chat).send());
    wait_until("the call", TIMEOUT, async || (vendor.calls.load(SeqCst) == 1).then_some(())).await.unwrap();
    assert_eq!(cluster.stop(follower).await.unwrap(), Some(0));
    assert_eq!(answer.await.unwrap().unwrap().status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_begins_no_call_of_its_backlog() {
    let (temp, vendor) = (tempfile::tempdir().unwrap(), Vendor::start().await);
    let mut cluster = Cluster::start(temp.path(), 1, &vendor.config(2)).await.unwrap();
    vendor.is_holding.send_replace(true);
    let sessions = vendor.begin(&cluster.url(0), &ask(), 2).await;
    let ready = format!("{}/health/ready", cluster.url(0));
    let release = async {
        let is_draining = async || reqwest::get(&ready).await.ok()?.text().await.ok()?.find("draining");
        wait_until("the node to drain", TIMEOUT, is_draining).await.unwrap();
        vendor.is_holding.send_replace(false);
    };
    let (code, ()) = tokio::join!(cluster.stop(0), release);
    assert_eq!(code.unwrap(), Some(0));
    assert!(vendor.calls.load(SeqCst) < SESSIONS);
    cluster.restart(0).await.unwrap();
    assert_eq!(vendor.finish(&cluster.url(0), sessions).await, SESSIONS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hand_over_to_a_standby_waits_for_the_calls_of_all_nodes() {
    let (temp, vendor) = (tempfile::tempdir().unwrap(), Vendor::start().await);
    let pair = Pair::start_with(temp.path(), (2, 1), &vendor.config(SESSIONS)).await;
    pair.owner.until_balanced().await.unwrap();
    let sessions = vendor.begin(&pair.owner.url(0), &ask(), SESSIONS).await;
    assert_eq!(promote(&pair.standby, false).await.0, 200);
    until_role(&pair.standby, "owner").await;
    assert_eq!(vendor.finish(&pair.standby.url(0), sessions).await, SESSIONS);
}
