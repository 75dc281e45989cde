//! Tokens, workflows and tenants are the same in all regions: three without standbys, a witness, and a router.

use std::net::SocketAddr;

use reqwest::Method;
use serde_json::{Value, json};
use testkit::{NodeProcess, NodeSpec, free_address, wait_until};

use crate::fixture::TIMEOUT;

const REGIONS: [&str; 3] = ["eu", "us", "ap"];
pub(crate) const EU: usize = 0;
pub(crate) const US: usize = 1;
pub(crate) const AP: usize = 2;
pub(crate) const WITNESS: usize = 3;
pub(crate) const ADMIN: &str = "secret-of-the-admin";
pub(crate) const SHOP: &str = "secret-of-the-shop";
const CONFIG: &str = "[[tokens]]\ntenant = 'ops'\ntoken_env = 'ADMIN'\nadmin = true\n\
                      [[tokens]]\ntenant = 'shop'\ntoken_env = 'SHOP'\n";

pub(crate) struct World {
    nodes: [Option<NodeProcess>; 4],
    /// For HTTP, gRPC and peers.
    pub(crate) addresses: [[SocketAddr; 3]; 4],
    temp: tempfile::TempDir,
}

impl World {
    pub(crate) fn new() -> Self {
        let addresses = [(); 4].map(|()| [(); 3].map(|()| free_address().unwrap()));
        Self { nodes: Default::default(), addresses, temp: tempfile::tempdir().unwrap() }
    }

    /// The table `[mesh]`.
    fn mesh(&self) -> String {
        let url = |node: usize| format!("['http://{}']", self.addresses[node][1]);
        let table = |node: usize| {
            format!("[mesh.regions.{}]\nnumber = {}\nurls = {}\n", REGIONS[node], node + 1, url(node))
        };
        let regions = [EU, US, AP].map(table).concat();
        format!("[mesh]\nhome = 'eu'\ntoken_env = 'ADMIN'\nwitness = {}\n{regions}", url(WITNESS))
    }

    /// Starts or restarts a node with further settings, and waits until it is ready.
    pub(crate) async fn start(&mut self, node: usize, more: &str) {
        self.nodes[node] = None;
        let [http, grpc, peer] = self.addresses[node];
        let spec = NodeSpec {
            directory: self.temp.path().join(node.to_string()),
            http,
            grpc,
            peer,
            command: Vec::new(),
            program: None,
            name: format!("node-{node}"),
            join: Vec::new(),
            config: format!("{CONFIG}[node]\nregion = {}\nshards = 1\n{more}", node + 1),
            env: vec![("ADMIN".into(), ADMIN.into()), ("SHOP".into(), SHOP.into())],
        };
        self.nodes[node] = Some(NodeProcess::start_spec(&spec).await.unwrap());
    }

    /// Restarts some regions with the witness, and waits until they share their state.
    pub(crate) async fn join(&mut self, regions: &[usize], more: &str) {
        for &region in regions {
            self.start(region, &format!("{}{more}", self.mesh())).await;
            // A region has merged once it can make a change for all.
            self.until(region, ADMIN, "GET /health/active", |_, health| health["shares_state"] == true).await;
            self.ok(region, ADMIN, "DELETE /v1/budgets/nobody", Value::Null).await;
        }
    }

    pub(crate) fn url(&self, node: usize) -> String {
        format!("http://{}", self.addresses[node][0])
    }

    pub(crate) async fn ok(&self, node: usize, token: &str, request: &str, body: Value) -> Value {
        let url = self.url(node);
        // On a busy machine, a change may not be confirmed in time.
        let answered = wait_until(request, TIMEOUT, async || {
            Some(send(&url, token, request, body.clone()).await).filter(|(status, _)| *status != 503)
        });
        let (status, response) = answered.await.unwrap();
        assert!(status < 300, "{request}: {response}");
        response
    }

    async fn status(&self, node: usize, token: &str, request: &str) -> u16 {
        send(&self.url(node), token, request, Value::Null).await.0
    }

    pub(crate) async fn until(
        &self,
        node: usize,
        token: &str,
        request: &str,
        is_expected: impl Fn(u16, &Value) -> bool,
    ) {
        let url = self.url(node);
        let found = wait_until(request, TIMEOUT, async || {
            let (status, body) = send(&url, token, request, Value::Null).await;
            is_expected(status, &body).then_some(())
        });
        found
            .await
            .unwrap_or_else(|error| panic!("{error}\n{}", self.nodes[node].as_ref().unwrap().log_tail()));
    }

    /// Applies a workflow whose output is a number. Returns its version.
    async fn apply(&self, node: usize, token: &str, name: &str, number: u32) -> Value {
        let workflow = json!({"name": name, "steps": [{"id": "a", "value": number.to_string()}]});
        self.ok(node, token, "POST /v1/workflows", workflow).await["version"].take()
    }

    /// The output of a workflow, or else the code of the error.
    async fn run(&self, node: usize, token: &str, name: &str) -> Value {
        let start = json!({"workflow": name});
        let (status, mut body) = send(&self.url(node), token, "POST /v1/sessions?wait_ms=60000", start).await;
        body[if status < 300 { "output" } else { "code" }].take()
    }

    /// Returns the secret of a new token, and the request that revokes it.
    async fn create(&self, node: usize, tenant: &str) -> (String, String) {
        let request = json!({"name": "n", "tenant": tenant, "roles": ["viewer"]});
        let created = self.ok(node, ADMIN, "POST /v1/tokens", request).await;
        let id = created["token"]["id"].as_str().unwrap();
        (created["secret"].as_str().unwrap().to_owned(), format!("DELETE /v1/tokens/{id}"))
    }
}

/// Sends a request, such as `GET /v1/tokens`.
pub(crate) async fn send(url: &str, token: &str, request: &str, body: Value) -> (u16, Value) {
    let (method, path) = request.split_once(' ').unwrap();
    let request = reqwest::Client::new().request(method.parse::<Method>().unwrap(), format!("{url}{path}"));
    let request = if body.is_null() { request } else { request.json(&body) };
    let response = request.bearer_auth(token).send().await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn regions_merge_what_they_had_and_catch_up_before_they_serve() {
    let mut world = World::new();
    for node in [EU, US, WITNESS] {
        world.start(node, "").await;
    }
    let (secret, revoke) = world.create(US, "ops").await;
    world.apply(EU, ADMIN, "price", 1).await;
    world.apply(US, ADMIN, "gone", 1).await;
    world.ok(US, ADMIN, "POST /v1/tenants/shop/suspend", json!({})).await;
    for (region, limit) in [(EU, 1), (US, 2)] {
        world.ok(region, ADMIN, "PUT /v1/queues/mail", json!({"limit": limit})).await;
    }
    world.join(&[US, EU, AP], "").await;
    for region in [EU, US, AP] {
        assert_eq!(world.status(region, &secret, "GET /v1/sessions").await, 200);
        assert_eq!(world.ok(region, ADMIN, "GET /v1/queues", Value::Null).await["queues"][0]["limit"], 1);
        assert_eq!(world.run(region, SHOP, "any").await, "tenant_suspended");
    }
    assert_eq!(world.status(WITNESS, &secret, "GET /v1/sessions").await, 401);

    // A region that is away holds nothing up, and has caught up when it is ready again.
    world.nodes[AP] = None;
    assert_eq!(world.apply(US, ADMIN, "price", 2).await, 2);
    world.ok(EU, ADMIN, &revoke, Value::Null).await;
    world.ok(EU, ADMIN, "DELETE /v1/workflows/gone", Value::Null).await;
    world.start(AP, &world.mesh()).await;
    assert_eq!(world.status(AP, &secret, "GET /v1/sessions").await, 401);
    assert_eq!(world.run(AP, ADMIN, "gone").await, "unknown_workflow");
    for version in ["1", "2"] {
        world
            .until(AP, ADMIN, &format!("GET /v1/workflows/price?version={version}"), |status, _| {
                status == 200
            })
            .await;
    }
    assert_eq!(world.run(AP, ADMIN, "price").await, 2);

    // What was changed without the witness is merged, also into one that was founded anew.
    let (secret, revoke) = world.create(EU, "ops").await;
    world.start(US, "").await;
    world.ok(US, ADMIN, &revoke, Value::Null).await;
    world.ok(US, ADMIN, "POST /v1/tenants/shop/resume", json!({})).await;
    world.join(&[US], "").await;
    assert_eq!(world.status(EU, &secret, "GET /v1/sessions").await, 401);
    assert_eq!(world.run(EU, SHOP, "any").await, "unknown_workflow");
    world.nodes[WITNESS] = None;
    std::fs::remove_dir_all(world.temp.path().join(WITNESS.to_string())).unwrap();
    world.start(WITNESS, "").await;
    assert_eq!(world.apply(AP, ADMIN, "price", 3).await, 3);
    world.until(EU, ADMIN, "GET /v1/workflows/price", |_, workflow| workflow["version"] == 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sources_stay_within_their_regions_and_a_deletion_ends_in_all() {
    let mut world = World::new();
    world.start(WITNESS, "").await;
    world.join(&[EU, US, AP], "[tenants.shop]\nregions = [1]\n").await;
    world.apply(EU, SHOP, "price", 1).await;
    let (secret, _) = world.create(US, "shop").await;

    // The only region with the source is away. The other takes changes, and runs no other version.
    world.nodes[EU] = None;
    world.join(&[US], "").await;
    assert_eq!(world.run(US, SHOP, "price").await, "unavailable");
    world.ok(US, ADMIN, "PUT /v1/queues/mail", json!({"limit": 1})).await;
    world.start(EU, &world.mesh()).await;
    world.until(US, SHOP, "GET /v1/workflows/price", |status, _| status == 200).await;
    assert_eq!(world.run(US, SHOP, "price").await, 1);

    // Requests that change different fields at the same time lose none.
    tokio::join!(
        world.ok(EU, ADMIN, "PUT /v1/budgets/shop", json!({"tokens": 7})),
        world.ok(AP, ADMIN, "PUT /v1/budgets/shop", json!({"cost_microusd": 8})),
    );
    let budget = world.ok(US, SHOP, "GET /v1/budgets", Value::Null).await["budgets"][0].take();
    assert_eq!((&budget["tokens"], &budget["cost_microusd"]), (&json!(7), &json!(8)));

    world.ok(AP, ADMIN, "DELETE /v1/tenants/shop", Value::Null).await;
    let is_deleted = |_: u16, list: &Value| list["tenants"][0]["status"] == "deleted";
    world.until(AP, ADMIN, "GET /v1/tenants?tenant=shop", is_deleted).await;
    world.ok(AP, ADMIN, "POST /v1/tenants/shop/resume", json!({})).await;
    assert_eq!(world.ok(US, SHOP, "GET /v1/sessions", Value::Null).await["sessions"], json!([]));
    assert_eq!(world.run(EU, SHOP, "price").await, "unknown_workflow");
    assert_eq!(world.status(EU, &secret, "GET /v1/sessions").await, 401);

    // A router needs only one region, and lists a token once.
    let listen = free_address().unwrap();
    let table = |region: usize| {
        format!("[regions.{}]\nnumber = {}\nurls = ['{}']\n", REGIONS[region], region + 1, world.url(region))
    };
    let config = format!("region = 'eu'\nlisten = '{listen}'\n{}", [EU, US, AP].map(table).concat());
    world.nodes[AP] = None;
    let mut router =
        NodeProcess::spawn_router(&world.temp.path().join("router"), listen, &[], &config).unwrap();
    router.until_ready(&reqwest::Client::new(), &format!("http://{listen}")).await.unwrap();
    let request = json!({"name": "n", "roles": ["viewer"]});
    assert_eq!(send(&router.url(), ADMIN, "POST /v1/tokens", request).await.0, 201);
    let (_, list) = send(&router.url(), ADMIN, "GET /v1/tokens", Value::Null).await;
    assert_eq!(list["tokens"].as_array().unwrap().len(), 1, "{list}");
}
