//! Names live where they are first used: three regions with `[mesh]` and without standbys, each with a router.

use std::{
    net::SocketAddr,
    process::{Command, Stdio},
};

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use testkit::{Daemon, NodeProcess, NodeSpec, binary, free_address, wait_until};

use crate::fixture::TIMEOUT;

const REGIONS: [&str; 3] = ["eu", "us", "ap"];
const EU: usize = 0;
const US: usize = 1;
const AP: usize = 2;
const TOKEN: &str = "secret-of-the-admin";

struct World {
    nodes: [Option<NodeProcess>; 3],
    routers: Vec<NodeProcess>,
    /// For HTTP, gRPC and peers.
    addresses: [[SocketAddr; 3]; 3],
    temp: tempfile::TempDir,
}

impl World {
    /// Starts the regions, with `[mesh]` if there are `keys`.
    async fn start(keys: Option<&str>) -> Self {
        let addresses = [(); 3].map(|()| [(); 3].map(|()| free_address().unwrap()));
        let temp = tempfile::tempdir().unwrap();
        let mut world = Self { nodes: Default::default(), routers: Vec::new(), addresses, temp };
        world.restart(keys).await;
        world
    }

    /// A table for each region, with the address of one of its ports.
    fn tables(&self, table: &str, port: usize) -> String {
        let tables = [EU, US, AP].map(|region| {
            let (name, address) = (REGIONS[region], self.addresses[region][port]);
            format!("[{table}.{name}]\nnumber = {}\nurls = ['http://{address}']\n", region + 1)
        });
        tables.concat()
    }

    fn config(&self, region: usize, keys: Option<&str>) -> String {
        let regions = self.tables("mesh.regions", 1);
        let mesh =
            keys.map(|keys| format!("[mesh]\nhome = 'eu'\nkeys = {keys}\ntoken_env = 'TOKEN'\n{regions}"));
        format!(
            "[[tokens]]\ntenant = 'shop'\ntoken_env = 'TOKEN'\nadmin = true\n[simulated]\nenabled = true\n\
             [node]\nregion = {}\nshards = 2\n{}",
            region + 1,
            mesh.unwrap_or_default()
        )
    }

    async fn restart(&mut self, keys: Option<&str>) {
        (self.nodes, self.routers) = Default::default();
        for (region, [http, grpc, peer]) in self.addresses.into_iter().enumerate() {
            let spec = NodeSpec {
                directory: self.temp.path().join(REGIONS[region]),
                http,
                grpc,
                peer,
                command: Vec::new(),
                program: None,
                name: REGIONS[region].to_owned(),
                join: Vec::new(),
                config: self.config(region, keys),
                env: vec![("TOKEN".into(), TOKEN.into())],
            };
            self.nodes[region] = Some(NodeProcess::start_spec(&spec).await.unwrap());
        }
        for (index, name) in REGIONS.into_iter().enumerate() {
            let (listen, regions) = (free_address().unwrap(), self.tables("regions", 0));
            let config = format!("region = '{name}'\nlisten = '{listen}'\nhome = 'eu'\n{regions}");
            let directory = self.temp.path().join(format!("router-{name}"));
            self.routers.push(NodeProcess::spawn_router(&directory, listen, &[], &config).unwrap());
            let url = format!("{}/v1/regions", self.routers[index].url());
            let acting = wait_until("the regions at a router", TIMEOUT, async || {
                let response = reqwest::Client::new().get(&url).bearer_auth(TOKEN).send().await.ok()?;
                let list: Value = response.json().await.ok()?;
                list["regions"].as_array()?.iter().all(|region| region["acting"] == 1).then_some(())
            });
            acting.await.unwrap();
        }
    }

    /// Sends a request, such as `GET /v1/memory`, to a router.
    async fn send(
        &self,
        router: usize,
        request: &str,
        headers: &[(&str, &str)],
        body: &Value,
    ) -> (u16, Value) {
        let (method, path) = request.split_once(' ').unwrap();
        let url = format!("{}{path}", self.routers[router].url());
        let mut request =
            reqwest::Client::new().request(method.parse::<Method>().unwrap(), url).bearer_auth(TOKEN);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = if body.is_null() { request } else { request.json(body) }.send().await.unwrap();
        (response.status().as_u16(), response.json().await.unwrap())
    }

    async fn ok(&self, router: usize, request: &str, headers: &[(&str, &str)], body: Value) -> Value {
        let (status, response) = self.send(router, request, headers, &body).await;
        assert!(status < 300, "{request}: {response}");
        response
    }

    async fn get(&self, router: usize, path: &str) -> Value {
        self.ok(router, &format!("GET {path}"), &[], Value::Null).await
    }

    async fn apply(&self, workflow: Value) {
        self.ok(EU, "POST /v1/workflows", &[], workflow).await;
    }

    /// Runs a session to its end, starting from a region. A busy machine may make any other seem nearer to a router.
    async fn run(&self, from: usize, start: Value) -> Value {
        let key = format!("nearest/{}/{}", REGIONS[from], rand::random::<u64>());
        let ended =
            self.ok(from, "POST /v1/sessions?wait_ms=60000", &[("idempotency-key", &key)], start).await;
        assert_eq!(ended["status"], "completed", "{ended}");
        ended
    }

    async fn start_with(&self, router: usize, key: &str, start: Value) -> Value {
        self.ok(router, "POST /v1/sessions", &[("idempotency-key", key)], start).await
    }

    /// The names in a list, with their regions.
    async fn listed(&self, path: &str, field: &str) -> Value {
        let list = self.get(US, path).await;
        list[field].as_array().unwrap().iter().map(|item| json!([item["name"], item["region"]])).collect()
    }
}

fn region(id: &Value) -> usize {
    id.as_str().unwrap()[4..6].parse::<usize>().unwrap() - 1
}

fn chat() -> Value {
    let step = json!({"id": "a", "agent": {"role": "r", "conversation": true, "prompt": "Hello."}});
    json!({"name": "chat", "conversation": {"name": "ann"}, "steps": [step]})
}

/// A workflow that waits for ever, with a lock if `lock` is not empty.
fn waiting(name: &str, lock: &str) -> Value {
    let mut workflow = json!({"name": name, "steps": [{"id": "a", "wait": {"signal": "go"}}]});
    if !lock.is_empty() {
        workflow["lock"] = json!({"key": lock});
    }
    workflow
}

fn memory_step(step: Value) -> Value {
    json!({"workflow": {"name": "inline", "steps": [{"id": "a", "memory": step}]}})
}

async fn assert_one_holder_and_one_session(world: &World) {
    world.apply(waiting("wait", "")).await;
    let locked = json!({"workflow": "wait", "lock_key": "deploy", "if_locked": "refuse"});
    let answers =
        join_all([EU, US, AP].map(|router| world.send(router, "POST /v1/sessions", &[], &locked))).await;
    let mut statuses: Vec<u16> = answers.iter().map(|(status, _)| *status).collect();
    statuses.sort_unstable();
    assert_eq!(statuses, [201, 409, 409], "{answers:?}");
    let holder =
        answers.iter().find(|(status, _)| *status == 201).map(|(_, body)| region(&body["id"])).unwrap();
    let other = [("orchestra-region", REGIONS[(holder + 1) % 3])];
    let (status, refusal) = world.send(EU, "POST /v1/sessions", &other, &locked).await;
    let expected = format!("the lock \"deploy\" lives in region {}", REGIONS[holder]);
    assert!(status == 421 && refusal["detail"].as_str().unwrap().contains(&expected), "{refusal}");

    let plain = || json!({"workflow": "wait"});
    let started = join_all([EU, US, AP].map(|router| world.start_with(router, "order-1", plain()))).await;
    assert!(started.iter().all(|one| one["id"] == started[0]["id"]), "{started:?}");

    // The workflow leads these keys to the holder, and then drops its lock.
    world.apply(waiting("wait", "deploy")).await;
    let keys = ["order-2".to_owned(), format!("nearest/{}/2", other[0].1)];
    let first = join_all(keys.iter().map(|key| world.start_with((holder + 1) % 3, key, plain()))).await;
    world.apply(waiting("wait", "")).await;
    for (key, first) in keys.iter().zip(first) {
        assert_eq!(region(&first["id"]), holder);
        assert_eq!(world.start_with((holder + 2) % 3, key, plain()).await["id"], first["id"], "{key}");
    }
}

async fn assert_one_history(world: &World) {
    world.apply(chat()).await;
    for from in [AP, US] {
        assert_eq!(region(&world.run(from, json!({"workflow": "chat"})).await["id"]), AP);
    }
    let schedule = json!({"cron": "0 0 1 1 *", "workflow": "chat"});
    world.ok(US, "PUT /v1/schedules/greeting", &[], schedule).await;
    let run = world.ok(US, "POST /v1/schedules/greeting/run", &[], Value::Null).await;
    assert_eq!(region(&run["session"]), AP, "{run}");
    let often = json!({"cron": "* * * * * *", "workflow": "chat", "max_runs": 2});
    world.ok(US, "PUT /v1/schedules/greeting", &[], often).await;
    let has_all = async || (world.get(EU, "/v1/conversations/ann").await["exchanges"] == 5).then_some(());
    wait_until("the exchanges of the schedule", TIMEOUT, has_all).await.unwrap();
    assert_eq!(world.listed("/v1/conversations", "conversations").await, json!([["ann", "ap"]]));
}

async fn assert_one_namespace(world: &World) {
    assert_eq!(
        world.send(EU, "GET /v1/memory/notes", &[], &Value::Null).await.0,
        404,
        "which claims nothing"
    );
    let write =
        |key: &str| memory_step(json!({"namespace": "notes", "key": key, "write": format!("Likes {key}.")}));
    assert_eq!(region(&world.run(US, write("tea")).await["id"]), US);
    let mut child = write("coffee")["workflow"].take();
    child["name"] = json!("remember");
    world.apply(child).await;
    let parent =
        json!({"workflow": {"name": "parent", "steps": [{"id": "a", "child": {"workflow": "remember"}}]}});
    assert_eq!(region(&world.run(AP, parent).await["id"]), AP);
    assert_eq!(world.listed("/v1/memory", "namespaces").await, json!([["notes", "us"]]));

    let found = world.run(EU, memory_step(json!({"namespace": "notes", "search": "coffee"}))).await;
    assert_eq!((region(&found["id"]), &found["output"][0]["key"]), (EU, &json!("coffee")), "{found}");
    let read = world.run(AP, memory_step(json!({"namespace": "notes", "read": "tea"}))).await;
    assert_eq!(read["output"]["content"], "Likes tea.");
    world.run(AP, memory_step(json!({"namespace": "notes", "delete": "tea"}))).await;
    let namespace = world.get(EU, "/v1/memory/notes").await;
    assert_eq!(namespace["records"], 1, "{namespace}");

    // Versions are the fencing tokens of `orchestra lock`, wherever the namespace begins anew.
    let before = world.get(AP, "/v1/memory/notes/record?key=coffee").await["version"].as_u64().unwrap();
    world.ok(EU, "DELETE /v1/memory/notes", &[], Value::Null).await;
    world.run(EU, write("coffee")).await;
    assert!(world.get(AP, "/v1/memory/notes/record?key=coffee").await["version"].as_u64().unwrap() > before);
}

async fn assert_idle_names_are_released(world: &mut World, keys: Option<&str>) {
    // Only `dev` can skip time.
    world.nodes[EU] = None;
    std::fs::write(world.temp.path().join("dev.toml"), world.config(EU, keys)).unwrap();
    let [http, grpc, peer] = world.addresses[EU].map(|address| address.to_string());
    let mut dev = Command::new(binary().unwrap());
    dev.args([
        "dev",
        "--skip-time",
        "--config",
        "dev.toml",
        "--http",
        &http,
        "--grpc",
        &grpc,
        "--peer",
        &peer,
    ]);
    let _dev =
        Daemon::spawn(dev.env("TOKEN", TOKEN).current_dir(world.temp.path()).stdout(Stdio::null())).unwrap();

    let start = async |region: usize, key: &str, body: &Value| {
        let headers = [("orchestra-region", REGIONS[region]), ("idempotency-key", key)];
        world.send(US, "POST /v1/sessions", &headers, body).await.0
    };
    let brief = json!({"workflow": {"name": "brief", "steps": [{"id": "a", "value": "1"}]}});
    let locked = |mut start: Value, lock: &str| {
        start["lock_key"] = json!(lock);
        start
    };
    let (freed, held) =
        (locked(brief.clone(), "freed"), locked(json!({"workflow": waiting("wait", "")}), "held"));
    for (key, body) in [("nearest/eu/1", &freed), ("nearest/eu/2", &held), ("order", &brief)] {
        wait_until("a start", TIMEOUT, async || (start(EU, key, body).await < 300).then_some(()))
            .await
            .unwrap();
    }
    assert_eq!(start(US, "order", &brief).await, 421);
    let skip = reqwest::Client::new().post(format!("http://{http}/v1/clock/skip")).bearer_auth(TOKEN);
    let skip = skip.json(&json!({"by_ms": 86_400_000}));
    for (key, body) in [("order", &brief), ("nearest/us/3", &freed)] {
        let is_free = async || {
            skip.try_clone().unwrap().send().await.unwrap().error_for_status().unwrap();
            (start(US, key, body).await == 201).then_some(())
        };
        wait_until("the release of a name", TIMEOUT, is_free).await.unwrap();
    }
    assert_eq!(start(US, "nearest/us/4", &held).await, 421);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_has_one_region_whichever_is_asked() {
    let world = World::start(Some("['eu', 'us', 'ap']")).await;
    assert_one_holder_and_one_session(&world).await;
    assert_one_history(&world).await;
    assert_one_namespace(&world).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn earlier_names_are_found_in_any_directory_and_idle_ones_are_released() {
    let mut world = World::start(None).await;
    world.apply(chat()).await;
    world.apply(waiting("wait", "")).await;
    assert_eq!(region(&world.run(AP, json!({"workflow": "chat"})).await["id"]), EU);
    let locked = json!({"workflow": "wait", "lock_key": "deploy", "if_locked": "refuse"});
    world.ok(EU, "POST /v1/sessions", &[("orchestra-region", "us")], locked.clone()).await;
    let later = json!({"workflow": "wait", "lock_key": "later", "delay_ms": 3_600_000});
    world.ok(AP, "POST /v1/sessions", &[], later).await;
    world.run(AP, memory_step(json!({"namespace": "notes", "key": "k", "write": "Old."}))).await;
    let keys = ["a", "b", "c", "d", "e", "f"];
    let first = join_all(keys.map(|key| world.start_with(AP, key, json!({"workflow": "wait"})))).await;

    for directories in ["['eu', 'us']", "['ap']"] {
        world.restart(Some(directories)).await;
        assert_eq!(region(&world.run(AP, json!({"workflow": "chat"})).await["id"]), EU);
        assert_eq!(world.send(AP, "POST /v1/sessions", &[], &locked).await.1["code"], "locked");
        let second =
            world.ok(AP, "POST /v1/sessions", &[], json!({"workflow": "wait", "lock_key": "later"})).await;
        assert_eq!(region(&second["id"]), EU);
        let read = world.run(US, memory_step(json!({"namespace": "notes", "read": "k"}))).await;
        assert_eq!((region(&read["id"]), &read["output"]["content"]), (US, &json!("Old.")));
        for (key, first) in keys.iter().zip(&first) {
            assert_eq!(
                world.start_with(US, key, json!({"workflow": "wait"})).await["id"],
                first["id"],
                "{key}"
            );
        }
    }
    assert_idle_names_are_released(&mut world, Some("['ap']")).await;
}
