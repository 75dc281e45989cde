//! Through any router, names have one home: regions without standbys, behind two routers.

use std::{net::SocketAddr, path::PathBuf};

use proto::api::{ListSchedulesRequest, schedule_service_client::ScheduleServiceClient};
use reqwest::Method;
use serde_json::{Value, json};
use testkit::{NodeProcess, free_address, wait_until};

use crate::fixture::{TIMEOUT, any_port};

const NAMES: [&str; 3] = ["eu", "us", "ap"];
const TOKENS: [(&str, &str); 2] = [("all", "token-of-any-region"), ("kept", "token-kept-within-us")];
const TENANTS: &str = "[access_roles.observer]\nrights = ['cluster.read']\n\
                       [[tokens]]\ntenant = 'all'\ntoken_env = 'T_all'\nroles = ['legacy', 'observer']\n\
                       [[tokens]]\ntenant = 'kept'\ntoken_env = 'T_kept'\n[tenants.kept]\nregions = [2]\n";

struct World {
    temp: tempfile::TempDir,
    addresses: Vec<SocketAddr>,
    nodes: Vec<Option<NodeProcess>>,
    routers: Vec<NodeProcess>,
    token: &'static str,
}

impl World {
    /// Starts `eu` and `us` with a router each. `settings` is for the routers.
    async fn start(settings: &str) -> Self {
        let (temp, token) = (tempfile::tempdir().unwrap(), TOKENS[0].1);
        let mut world = Self { temp, addresses: Vec::new(), nodes: Vec::new(), routers: Vec::new(), token };
        for _ in 0..2 {
            world.add_region().await;
        }
        world.start_routers(settings).await;
        world
    }

    fn directory(&self, name: &str) -> PathBuf {
        self.temp.path().join(name)
    }

    async fn add_region(&mut self) {
        self.addresses.push(free_address().unwrap());
        self.nodes.push(None);
        self.start_node(self.nodes.len() - 1).await;
    }

    async fn start_node(&mut self, index: usize) {
        let config = format!("{TENANTS}[node]\nregion = {}\nshards = 2\n", index + 1);
        let env = TOKENS.map(|(tenant, token)| (format!("T_{tenant}"), token.to_owned()));
        let directory = self.directory(NAMES[index]);
        let node = NodeProcess::start_with_env(&directory, self.addresses[index], any_port(), &config, &env);
        self.nodes[index] = Some(node.await.unwrap());
    }

    async fn start_routers(&mut self, settings: &str) {
        let region = |(index, address)| {
            format!("[regions.{}]\nnumber = {}\nurls = ['http://{address}']\n", NAMES[index], index + 1)
        };
        let regions: Vec<String> = self.addresses.iter().enumerate().map(region).collect();
        self.routers.clear();
        for name in &NAMES[..2] {
            let address = free_address().unwrap();
            let config = format!("region = '{name}'\nlisten = '{address}'\n{settings}\n{}", regions.concat());
            let directory = self.directory(&format!("router-{name}"));
            self.routers.push(NodeProcess::spawn_router(&directory, address, &[], &config).unwrap());
        }
        self.until_acting(self.nodes.len()).await;
    }

    async fn until_acting(&self, count: usize) {
        for router in &self.routers {
            let acting = wait_until("the regions at a router", TIMEOUT, async || {
                let request = reqwest::Client::new().get(format!("{}/v1/regions", router.url()));
                let list: Value = request.bearer_auth(TOKENS[0].1).send().await.ok()?.json().await.ok()?;
                let acting = list["regions"].as_array()?.iter().filter(|region| region["acting"] == 1);
                (acting.count() == count).then_some(())
            });
            acting.await.unwrap_or_else(|error| panic!("{error}\n{}", router.log_tail()));
        }
    }

    /// Sends a request, such as `GET /v1/memory`, to a router.
    async fn send(
        &self,
        router: usize,
        request: &str,
        headers: &[(&str, &str)],
        body: Value,
    ) -> (u16, Value) {
        let (method, path) = request.split_once(' ').unwrap();
        let url = format!("{}{path}", self.routers[router].url());
        let mut request =
            reqwest::Client::new().request(method.parse::<Method>().unwrap(), url).bearer_auth(self.token);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = if body.is_null() { request } else { request.json(&body) }.send().await.unwrap();
        (response.status().as_u16(), response.json().await.unwrap())
    }

    async fn ok(&self, router: usize, request: &str, headers: &[(&str, &str)], body: Value) -> Value {
        let (status, response) = self.send(router, request, headers, body).await;
        assert!(status < 300, "{request}: {response}");
        response
    }

    async fn apply(&self, router: usize, name: &str, step: Value) -> Value {
        self.ok(router, "POST /v1/workflows", &[], json!({"name": name, "steps": [step]})).await
    }

    /// Runs a session to its end, and returns the response.
    async fn run(&self, router: usize, workflow: &str, headers: &[(&str, &str)]) -> Value {
        self.ok(router, "POST /v1/sessions?wait_ms=30000", headers, json!({"workflow": workflow})).await
    }

    /// The regions that have an item of a list.
    async fn holders(&self, path: &str, field: &str) -> Vec<Value> {
        let list = self.ok(1, &format!("GET {path}"), &[], Value::Null).await;
        list[field].as_array().unwrap().iter().map(|item| item["region"].clone()).collect()
    }
}

fn region(started: &Value) -> &str {
    NAMES[started["id"].as_str().unwrap()[4..6].parse::<usize>().unwrap() - 1]
}

fn named(region: &str) -> [(&str, &str); 1] {
    [("orchestra-region", region)]
}

#[tokio::test(flavor = "multi_thread")]
async fn schedules_memory_locks_and_limits_are_the_same_at_every_router() {
    let world = World::start("home = 'eu'").await;
    world.apply(1, "recall", json!({"id": "known", "memory": {"namespace": "notes", "read": "k"}})).await;
    world.apply(1, "gate", json!({"id": "gate", "wait": {"signal": "go"}})).await;

    world
        .ok(1, "POST /v1/memory/notes/records", &[], json!({"records": [{"key": "k", "content": "kept"}]}))
        .await;
    assert_eq!(world.holders("/v1/memory", "namespaces").await, ["eu"]);
    for key in (0..8).map(|n| format!("k-{n}")).chain(["nearest/us/1".to_owned()]) {
        let started = world.run(1, "recall", &[("idempotency-key", &key)]).await;
        assert!(started["output"].to_string().contains("kept"), "{started}");
    }
    // A name that only another region has, as release 0.3 may have left it, is still found.
    world
        .ok(
            1,
            "POST /v1/memory/old/records",
            &named("us"),
            json!({"records": [{"key": "k", "content": "far"}]}),
        )
        .await;
    assert_eq!(world.ok(0, "GET /v1/memory/old/record?key=k", &[], Value::Null).await["content"], "far");

    let schedule = json!({"cron": "0 0 1 1 *", "workflow": "gate"});
    for name in ["eu", "us"] {
        world.ok(0, "PUT /v1/schedules/twice", &named(name), schedule.clone()).await;
    }
    let mut request = tonic::Request::new(ListSchedulesRequest::default());
    request.metadata_mut().insert("authorization", format!("Bearer {}", world.token).parse().unwrap());
    let mut calls = ScheduleServiceClient::connect(world.routers[1].url()).await.unwrap();
    let listed = calls.list_schedules(request).await.unwrap().into_inner().schedules;
    assert_eq!(listed.iter().map(|schedule| &*schedule.region).collect::<Vec<_>>(), ["eu", "us"]);
    world.ok(1, "PUT /v1/schedules/twice", &[], schedule).await;
    assert_eq!(world.holders("/v1/schedules", "schedules").await, ["eu"], "one copy is left");

    let locked = json!({"workflow": "gate", "lock_key": "account", "if_locked": "refuse"});
    world.ok(0, "POST /v1/sessions", &[("idempotency-key", "nearest/eu/2")], locked.clone()).await;
    assert_eq!(
        world.send(1, "POST /v1/sessions", &[("idempotency-key", "nearest/us/3")], locked).await.1["code"],
        "locked"
    );

    world.ok(1, "PUT /v1/queues/mail", &[], json!({"limit": 0})).await;
    for name in ["eu", "us"] {
        assert_eq!(world.ok(0, "GET /v1/queues", &named(name), Value::Null).await["queues"][0]["limit"], 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_witness_a_change_needs_all_regions_and_a_new_one_moves_no_key() {
    let mut world = World::start("").await;
    world.apply(0, "price", json!({"id": "a", "value": "'old'"})).await;
    world.apply(0, "gone", json!({"id": "a", "value": "1"})).await;
    let keyed = async |world: &World| {
        let mut ids = Vec::new();
        for n in 0..12 {
            ids.push(world.run(n % 2, "price", &[("idempotency-key", &format!("k-{n}"))]).await["id"].take());
        }
        ids
    };
    let before = keyed(&world).await;
    assert_eq!(region(&world.run(1, "price", &[]).await), "us", "the nearest");

    world.nodes[1] = None;
    world.until_acting(1).await;
    let (status, refusal) = world
        .send(1, "POST /v1/sessions", &[("idempotency-key", "nearest/us/1")], json!({"workflow": "price"}))
        .await;
    assert_eq!((status, &refusal["code"]), (421, &json!("wrong_region")));
    assert_eq!(region(&world.run(1, "price", &[]).await), "eu");
    let new = json!({"name": "price", "steps": [{"id": "a", "value": "'new'"}]});
    let changes = [
        ("POST /v1/workflows", new),
        ("DELETE /v1/workflows/gone", Value::Null),
        ("PUT /v1/queues/mail", json!({"limit": 0})),
    ];
    for (request, body) in changes.clone() {
        let (status, partial) = world.send(0, request, &[], body).await;
        assert!(status == 503 && partial["detail"].as_str().unwrap().contains("region us"), "{partial}");
    }
    assert_eq!(world.ok(0, "GET /v1/sla", &[], Value::Null).await["missing_regions"], json!(["us"]));

    world.routers.clear();
    world.start_node(1).await;
    world.add_region().await;
    world.start_routers("").await;
    for (request, body) in changes {
        world.ok(1, request, &[], body).await;
    }
    for name in NAMES {
        assert_eq!(world.run(1, "price", &named(name)).await["output"], "new");
        assert_eq!(world.send(1, "GET /v1/workflows/gone", &named(name), Value::Null).await.0, 404);
        assert_eq!(world.ok(0, "GET /v1/queues", &named(name), Value::Null).await["queues"][0]["limit"], 0);
    }
    assert_eq!(keyed(&world).await, before);

    let report = world.ok(0, "GET /v1/sla", &[], Value::Null).await;
    let count = |report: &Value| {
        let objectives = report["objectives"].as_array().unwrap();
        objectives.iter().find(|objective| objective["indicator"] == "session_init").unwrap()["n"]
            .as_u64()
            .unwrap()
    };
    let counts: Vec<u64> = report["regions"].as_array().unwrap().iter().map(count).collect();
    assert!(
        counts.len() == 3 && !counts.contains(&0) && count(&report) == counts.iter().sum::<u64>(),
        "{report}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_is_kept_within_its_regions() {
    let mut world = World::start("home = 'eu'").await;
    world.token = TOKENS[1].1;
    world.ok(0, "POST /v1/memory/notes/records", &[], json!({"records": [{"content": "private"}]})).await;
    assert_eq!(world.holders("/v1/memory", "namespaces").await, ["us"]);
    world.apply(0, "w", json!({"id": "a", "value": "1"})).await;
    assert_eq!(region(&world.run(0, "w", &[]).await), "us");
    for n in 0..8 {
        assert_eq!(region(&world.run(0, "w", &[("idempotency-key", &format!("k-{n}"))]).await), "us");
    }
    let (status, refusal) = world.send(0, "POST /v1/sessions", &named("eu"), json!({"queue": "q"})).await;
    assert_eq!((status, &refusal["code"]), (421, &json!("wrong_region")));
    assert!(world.ok(0, "GET /v1/sessions", &[], Value::Null).await["missing_regions"].is_null());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_router_beyond_loopback_does_not_expose_nodes_without_tokens() {
    let temp = tempfile::tempdir().unwrap();
    let node = NodeProcess::start(temp.path(), free_address().unwrap(), any_port(), "").await.unwrap();
    for (allow_anonymous, acting) in [(false, 0), (true, 1)] {
        let address = free_address().unwrap();
        let config = format!(
            "region = 'eu'\nlisten = '0.0.0.0:{}'\ninsecure = true\nallow_anonymous = {allow_anonymous}\n\
             [regions.eu]\nnumber = 0\nurls = ['{}']\n",
            address.port(),
            node.url()
        );
        let directory = temp.path().join(format!("router-{acting}"));
        let router = NodeProcess::spawn_router(&directory, address, &[], &config).unwrap();
        let judged = wait_until("the router's verdict on the node", TIMEOUT, async || {
            let list: Value =
                reqwest::get(format!("{}/v1/regions", router.url())).await.ok()?.json().await.ok()?;
            let is_explained = allow_anonymous || router.log_tail().contains("allow_anonymous = true");
            (list["regions"][0]["acting"] == acting && is_explained).then_some(())
        });
        judged.await.unwrap_or_else(|error| panic!("{error}\n{}", router.log_tail()));
    }
}
