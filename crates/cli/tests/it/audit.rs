//! The audit log.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::Path,
    process::Command,
    sync::{Arc, Mutex},
};

use api::{
    Operation,
    operations::{Audited, Placement},
};
use axum::http::{HeaderMap, StatusCode, uri::PathAndQuery};
use ids::ShardId;
use machine::{AuditRow, Key, Row, Tables as _, audit_row};
use proto::api::{DeleteScheduleRequest, schedule_service_client::ScheduleServiceClient};
use reqwest::Method;
use serde_json::{Value, json};
use storage::{StateDb, StateOptions};
use testkit::{Cluster, HostSpec, Hosts, NodeProcess, free_address, wait_until};
use tonic::transport::Channel;

use crate::{
    fixture::{Fixture, TIMEOUT, any_port},
    standby::{Known, addresses, partner, promote, until_equal, until_role},
};

const AUDIT: &str = "[audit]\nkey_env = \"AUDIT_KEY\"\n";
const KEY: &str = "0123456789abcdef0123456789abcdef";
const SINK_TOKEN: &str = "secret-of-the-sink";
/// So many that none of them has more refusals than get a row of their own.
const ADMINS: usize = 8;

/// Nodes that have the key.
struct Keyed(Known);

impl Hosts for Keyed {
    fn place(&mut self, number: usize, directory: &Path) -> anyhow::Result<HostSpec> {
        let env = vec![("AUDIT_KEY".into(), KEY.into()), ("SINK_TOKEN".into(), SINK_TOKEN.into())];
        Ok(HostSpec { env, ..self.0.place(number, directory)? })
    }
}

async fn cluster(directory: &Path, grpc: &[SocketAddr], config: &str) -> Cluster {
    let hosts = Box::new(Keyed(Known(grpc.to_vec())));
    Cluster::start_on(hosts, directory, grpc.len(), &format!("{AUDIT}{config}")).await.unwrap()
}

fn token(name: &str) -> String {
    format!("secret-of-the-token-{name}")
}

/// A node with the tokens `USER`, `ADMIN_0` and so on, each of a tenant of that name. Requests use `ADMIN_0`.
async fn node_with_tokens() -> Fixture {
    let (mut config, mut env) = (
        format!("{AUDIT}[limits]\nper_address_per_minute = 100000\n"),
        vec![("AUDIT_KEY".to_owned(), KEY.to_owned())],
    );
    for name in (0..ADMINS).map(|number| format!("ADMIN_{number}")).chain(["USER".to_owned()]) {
        let admin = name != "USER";
        config += &format!("[[tokens]]\ntenant = \"{name}\"\ntoken_env = \"{name}\"\nadmin = {admin}\n");
        env.push((name.clone(), token(&name)));
    }
    let mut node = Fixture::with_env(&config, &env).await;
    node.set_token(Some(&token("ADMIN_0")));
    node
}

fn call<T>(message: T, token: &str, request_id: &str) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    request.metadata_mut().insert("x-request-id", request_id.parse().unwrap());
    request
}

/// Runs `orchestra audit`, and returns its exit code and output.
fn audit(url: &str, arguments: &[&str]) -> (i32, String) {
    let mut command = Command::new(testkit::binary().unwrap());
    let output = command.arg("audit").args(arguments).args(["--url", url]).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

fn parse_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn entries_of(url: &str, action: &str) -> Vec<Value> {
    let (code, text) = audit(url, &["log", "--action", action, "--output", "json"]);
    assert_eq!(code, 0, "{text}");
    parse_lines(&text)
}

async fn until_chained(url: &str, action: &str) -> Vec<Value> {
    let chained = wait_until(action, TIMEOUT, async || {
        let entries = entries_of(url, action);
        (!entries.is_empty() && entries.iter().all(|entry| entry["seq"].is_u64())).then_some(entries)
    });
    chained.await.unwrap()
}

async fn send(method: Method, url: String, body: &Value) {
    let response = reqwest::Client::new().request(method, url).json(body).send().await.unwrap();
    assert!(response.status().is_success(), "{}", response.text().await.unwrap());
}

fn written_to(directory: &Path) -> Vec<Value> {
    let files = std::fs::read_dir(directory).into_iter().flatten().map(|file| file.unwrap().path());
    let texts = files.filter(|path| path.extension().is_some_and(|extension| extension == "jsonl"));
    let text: String = texts.map(|path| std::fs::read_to_string(path).unwrap()).collect();
    // The last line may be on its way.
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_action_and_denial_leaves_exactly_one_row_in_both_apis() {
    let node = node_with_tokens().await;
    let channel = Channel::from_shared(format!("http://{}", node.grpc)).unwrap().connect().await.unwrap();
    let (http, mut grpc) = (reqwest::Client::new(), tonic::client::Grpc::new(channel.clone()));
    let mut expected = Vec::new();
    let actions = Operation::ALL.iter().copied().filter(|operation| operation.audited() == Audited::Action);
    for (number, operation) in actions.enumerate() {
        let (name, admin) = (operation.name(), token(&format!("ADMIN_{}", number % ADMINS)));
        if let Some(route) = operation.http().filter(|route| route.policy.region != Placement::Router) {
            let url = format!("{}{}", node.node.url(), route.path.replace(['{', '*', '}'], ""));
            let request = http.request(route.method, url).bearer_auth(&admin).header("x-request-id", name);
            // The field is unknown, so that the node is neither drained nor changed otherwise.
            request.json(&json!({"unknown": 1})).send().await.unwrap();
            expected.push(json!([name, name, "http"]));
        }
        if let Some(rpc) = operation.grpc() {
            grpc.ready().await.unwrap();
            let (path, codec) =
                (PathAndQuery::from_static(rpc.path), tonic_prost::ProstCodec::<(), ()>::default());
            drop(grpc.unary(call((), &admin, name), path, codec).await);
            expected.push(json!([name, name, "grpc"]));
        }
    }
    let list =
        async |query: &str| node.get(&format!("/v1/audit?limit=1000{query}")).await.1["entries"].clone();
    let all = list("").await;
    let named = all.as_array().unwrap().iter().filter(|entry| entry["request_id"].is_string());
    let named: Vec<_> =
        named.map(|entry| json!([entry["action"], entry["request_id"], entry["protocol"]])).collect();
    assert_eq!(named, expected);

    let after = format!("&after={}", all.as_array().unwrap().last().unwrap()["seq"]);
    node.send(node.request(Method::PUT, "/v1/budgets/USER").json(&json!({"tokens": 7}))).await;
    node.start_inline(&json!({"name": "w", "steps": [{"id": "a", "value": "1"}]}), &json!({})).await;
    let url = format!("{}/v1/budgets/a", node.node.url());
    http.delete(url).bearer_auth(token("USER")).send().await.unwrap();
    let mut schedules = ScheduleServiceClient::new(channel);
    for token in [token("USER"), "a-token-that-nobody-has".to_owned()] {
        drop(
            schedules
                .delete_schedule(call(DeleteScheduleRequest { name: "nightly".into() }, &token, "r"))
                .await,
        );
    }
    let later = list(&after).await;
    let fields = |entry: &Value| {
        json!([entry["action"], entry["tenant"], entry["object"], entry["outcome"] == "denied"])
    };
    let expected = [
        json!(["ListAuditLog", "ADMIN_0", null, false]),
        json!(["SetBudget", "ADMIN_0", "USER", false]),
        json!(["RemoveBudget", "USER", "a", true]),
        json!(["DeleteSchedule", "USER", "nightly", false]),
        json!(["DeleteSchedule", null, null, true]),
    ];
    assert_eq!(later.as_array().unwrap().iter().map(fields).collect::<Vec<_>>(), expected);
    let set = &later[1];
    assert_eq!(
        json!([set["outcome"], set["request"], set["address"]]),
        json!(["done", "{\"tokens\":7}", "127.0.0.1"])
    );
    assert!(set["subject"].is_string() && set["credential"].is_string(), "{set}");
    assert!(!format!("{all}{later}").contains("secret-of") && !later.to_string().contains("nobody"));

    for wrong in ["?limit=0", "?since=yesterday", "?who=a", "/verify?head=7"] {
        assert_eq!(node.get(&format!("/v1/audit{wrong}")).await.0, StatusCode::BAD_REQUEST, "{wrong}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_recorded_by_its_id_and_never_by_its_secret() {
    let node = node_with_tokens().await;
    let (_, created) = node.post("/v1/tokens", &json!({"name": "n", "roles": ["viewer"]})).await;
    let (id, secret) = (created["token"]["id"].as_str().unwrap(), created["secret"].as_str().unwrap());
    for named in [secret, id] {
        node.send(node.request(Method::DELETE, &format!("/v1/tokens/{named}"))).await;
    }
    let (_, page) = node.get("/v1/audit").await;
    let entries = page["entries"].as_array().unwrap().iter();
    let entries = entries.filter(|entry| entry["action"].as_str().unwrap().ends_with("Token"));
    let objects: Vec<_> = entries.map(|entry| entry["object"].as_str()).collect();
    assert_eq!(objects, [Some(id), None, Some(id)], "{page}");
    assert!(!page.to_string().contains(secret));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_denials_is_counted_in_a_few_rows() {
    let temp = tempfile::tempdir().unwrap();
    let node = node_with_tokens().await;
    let stranger = reqwest::Client::new();
    for _ in 0..40 {
        let response = stranger.get(format!("{}/v1/sessions", node.node.url())).send().await.unwrap();
        assert_eq!(response.status(), StatusCode::UNAUTHORIZED);
        assert_eq!(response.headers()["www-authenticate"], "Bearer");
    }
    // A node that stops records what it has counted.
    let Fixture { node: process, temp: directory, vendor: _vendor, .. } = node;
    assert_eq!(process.stop(TIMEOUT).await.unwrap(), Some(0));
    let config = format!("{AUDIT}file.directory = {:?}\n[node]\nshards = 4\n", temp.path());
    let (env, [http, grpc]) =
        ([("AUDIT_KEY".to_owned(), KEY.to_owned())], [(); 2].map(|()| free_address().unwrap()));
    let restarted = NodeProcess::start_with_env(directory.path(), http, grpc, &config, &env).await.unwrap();
    let denials = until_chained(&restarted.url(), "ListSessions").await;
    assert_eq!(denials.iter().map(|entry| entry["count"].as_u64().unwrap()).sum::<u64>(), 40);
    assert!(denials.len() <= 8, "{denials:?}");

    // A new sink gets all rows so far.
    let written = wait_until("the file", TIMEOUT, async || {
        let written = written_to(temp.path());
        denials.iter().all(|denial| written.contains(denial)).then_some(())
    });
    written.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_verify_names_a_changed_a_removed_and_an_added_row() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = cluster(temp.path(), &addresses(1), "[node]\nshards = 1\n").await;
    let url = cluster.url(0);
    for tokens in 1..8 {
        send(Method::PUT, format!("{url}/v1/budgets/default"), &json!({"tokens": tokens})).await;
    }
    until_chained(&url, "SetBudget").await;
    let (code, text) = audit(&url, &["verify", "--cluster"]);
    assert!(code == 0 && text.contains("intact"), "{text}");
    let head = text.split_whitespace().last().unwrap().to_owned();
    assert_eq!(audit(&url, &["verify", "--cluster", "--head", &head]).0, 0);
    let (code, text) = audit(&url, &["verify", "--cluster", "--head", &format!("900:{KEY}{KEY}")]);
    assert!(code == 4 && text.contains(" to 900: removed"), "{text}");

    assert_eq!(cluster.stop(0).await.unwrap(), Some(0));
    let last = {
        let options = StateOptions { block_cache_bytes: 1 << 20, cached_rows: 16 };
        let db = StateDb::open(&temp.path().join("node-0/data/state"), options).unwrap();
        let (applied, view) = (db.applied(ShardId(0)).unwrap().unwrap(), db.view(ShardId(0)));
        let (last, row) = (machine::audit_head(&view).unwrap().last.seq, audit_row(&view, 2).unwrap());
        let mut batch = db.batch(ShardId(0));
        batch.put(Key::Audit(last + 1), Row::Audit(Box::new(row.clone())));
        batch.put(Key::Audit(2), Row::Audit(Box::new(AuditRow { entry: "{}".into(), ..row })));
        batch.delete(&Key::Audit(4));
        batch.delete(&Key::Audit(last));
        batch.commit(&applied).unwrap();
        db.flush().unwrap();
        last
    };
    cluster.restart(0).await.unwrap();
    let (code, text) = audit(&cluster.url(0), &["verify", "--cluster"]);
    let expected =
        format!("row 2: changed\nrow 4: removed\nrow {last}: removed\nrow {}: added\naudit log", last + 1);
    assert!(code == 4 && text.starts_with(&expected), "{text}");
    assert!(audit(&cluster.url(0), &["log", "--since", "30000d"]).1.contains("2 SUSPECT"));
}

/// A receiver that fails its first request. Returns its setting, and the entries that it has accepted.
async fn receiver() -> (String, Arc<Mutex<Vec<Value>>>) {
    let (accepted, has_failed) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::new(false)));
    let shared = Arc::clone(&accepted);
    let take = move |headers: HeaderMap, body: String| {
        assert_eq!(headers["authorization"], format!("Bearer {SINK_TOKEN}"));
        assert_eq!(headers["content-type"], "application/x-ndjson");
        let accepts = std::mem::replace(&mut *has_failed.lock().unwrap(), true);
        if accepts {
            shared.lock().unwrap().extend(parse_lines(&body));
        }
        std::future::ready(if accepts { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE })
    };
    let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let routes = axum::Router::new().route("/", axum::routing::post(take));
    tokio::spawn(async move { axum::serve(listener, routes).await });
    (format!("https = {{url = {url:?}, token_env = \"SINK_TOKEN\"}}\n"), accepted)
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_from_the_end_have_the_same_entries_backwards() {
    let temp = tempfile::tempdir().unwrap();
    let cluster = cluster(temp.path(), &addresses(1), "[node]\nshards = 1\n").await;
    let url = cluster.url(0);
    // More than one scan of the table reads.
    for number in 0..600 {
        send(Method::PUT, format!("{url}/v1/queues/q{}", number % 3), &json!({"limit": number + 1})).await;
    }
    let read = async |query: String| -> api::audit::AuditPage {
        reqwest::get(format!("{url}/v1/audit?{query}")).await.unwrap().json().await.unwrap()
    };
    for (filter, limit, count) in [("", 550, 600), ("&object=q1", 70, 200)] {
        let query = format!("action=SetQueue{filter}");
        let mut forwards = read(format!("{query}&limit=1000")).await.entries;
        assert_eq!(forwards.len(), count);
        let query = format!("{query}&limit={limit}&newest_first=true");
        let mut page = read(query.clone()).await;
        let mut backwards = page.entries.clone();
        while page.more {
            page = read(format!("{query}&before={}", page.next)).await;
            backwards.extend(page.entries.clone());
        }
        forwards.reverse();
        assert_eq!(backwards, forwards);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_says_that_more_entries_wait_than_it_shows() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = cluster(temp.path(), &addresses(2), "[node]\nshards = 1\n").await;
    cluster.kill(1).unwrap();
    let url = cluster.url(0);
    for _ in 0..2 {
        send(Method::POST, format!("{url}/v1/cluster/drain"), &json!({"undo": true})).await;
    }
    for (limit, has_more) in [(1, true), (2, false)] {
        let response = reqwest::get(format!("{url}/v1/audit?action=DrainNode&limit={limit}")).await.unwrap();
        let page: api::audit::AuditPage = response.json().await.unwrap();
        assert_eq!((page.waiting.len(), page.more_waiting), (limit, has_more));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_action_without_a_quorum_outlasts_a_crash_and_reaches_the_sink() {
    let temp = tempfile::tempdir().unwrap();
    let (sink, accepted) = receiver().await;
    let mut cluster = cluster(temp.path(), &addresses(2), &format!("{sink}[node]\nshards = 1\n")).await;
    cluster.kill(1).unwrap();
    send(Method::POST, format!("{}/v1/cluster/drain", cluster.url(0)), &json!({"undo": true})).await;
    let waiting = entries_of(&cluster.url(0), "DrainNode");
    assert!(waiting.len() == 1 && waiting[0]["seq"].is_null(), "{waiting:?}");

    cluster.kill(0).unwrap();
    cluster.spawn(0).unwrap();
    cluster.restart(1).await.unwrap();
    cluster.until_healthy().await.unwrap();
    let chained = until_chained(&cluster.url(1), "DrainNode").await;
    assert_eq!((chained.len(), &chained[0]["id"]), (1, &waiting[0]["id"]));
    assert_eq!(json!([chained[0]["outcome"], chained[0]["node"]]), json!(["done", "node-0"]));

    let wanted: BTreeSet<u64> = (1..=chained[0]["seq"].as_u64().unwrap()).collect();
    let delivered = wait_until("the sink", TIMEOUT, async || {
        let rows = accepted.lock().unwrap().iter().filter_map(|entry| entry["seq"].as_u64()).collect();
        wanted.is_subset(&rows).then_some(())
    });
    delivered.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_works_through_a_router_and_follows_a_takeover() {
    let temp = tempfile::tempdir().unwrap();
    let (all, files) = (addresses(2), temp.path().join("files"));
    let config = format!("{}[node]\nregion = 1\nshards = 1\n", partner(&all[1..]));
    let owner = cluster(&temp.path().join("a"), &all[..1], &config).await;
    until_role(&owner, "owner").await;
    let config = format!("file.directory = {files:?}\n{}[node]\nstandby = true\n", partner(&all[..1]));
    let standby = cluster(&temp.path().join("b"), &all[1..], &config).await;

    let address = free_address().unwrap();
    let config = format!(
        "region = \"eu\"\nlisten = \"{address}\"\n[regions.eu]\nnumber = 1\nurls = {:?}\n",
        owner.urls()
    );
    let router = NodeProcess::spawn_router(&temp.path().join("router"), address, &[], &config).unwrap();
    let serving = wait_until("the router", TIMEOUT, async || {
        reqwest::get(format!("{}/v1/sessions", router.url())).await.ok()?.status().is_success().then_some(())
    });
    serving.await.unwrap();
    send(Method::PUT, format!("{}/v1/budgets/default", router.url()), &json!({"tokens": 1})).await;
    let set = until_chained(&router.url(), "SetBudget").await;
    assert_eq!(until_chained(&standby.url(0), "SetBudget").await, set);

    // A standby cannot chain its own entries, but its sinks get them.
    let written = wait_until("the start of the standby in its file", TIMEOUT, async || {
        written_to(&files).into_iter().find(|entry| entry["action"] == "StartNode" && entry["seq"].is_null())
    });
    let started = written.await.unwrap();
    until_equal(&owner, &standby).await;
    assert_eq!(promote(&standby, false).await.0, 200);
    let url = standby.url(0);
    assert_eq!(until_chained(&url, "PromoteStandby").await.last().unwrap()["outcome"], "done");
    assert!(until_chained(&url, "StartNode").await.iter().any(|entry| entry["id"] == started["id"]));
    assert_eq!(audit(&url, &["verify", "--cluster"]).0, 0);
}
