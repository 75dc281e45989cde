//! A vendor with a known bill, a client, and a node whose time the tests set.

use std::{
    collections::BTreeMap,
    fs,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use axum::{body::Body, routing::post};
use reqwest::{Method, StatusCode, header::HeaderMap};
use serde_json::{Value, json};
use testkit::{Daemon, binary, free_address, wait_until};
use tokio::time::Instant;

use crate::{
    command_line::text,
    fixture::{TIMEOUT, any_port},
    roles::token,
};

/// What a call of the role `writer` or `auditor` costs, in millionths of a US dollar.
pub(super) const CALL: u64 = 2_000;
/// A model whose name a browser or a spreadsheet would act on.
pub(super) const HOSTILE_MODEL: &str = "=1+<img src=model>";

/// What a [`Dev`] has in the variable `ROUTER_SECRET`.
pub(super) const ROUTER_SECRET: &str = "the-secret-of-the-routers-and-their-nodes";

const ROLES_AND_PRICES: &str = "\
[roles]
default = ['cheap/plain']
writer = ['cheap/plain']
auditor = ['cheap/plain']
second_try = ['dear/cut', 'cheap/plain']
stubborn = ['cheap/third_time']
silent = ['cheap/silent']
unpriced = ['cheap/unlisted']
hostile = ['cheap/=1+<img src=model>']
[prices]
plain = {input_usd = 1, output_usd = 2}
third_time = {input_usd = 1, output_usd = 2}
silent = {input_usd = 1, output_usd = 2}
cut = {input_usd = 100, output_usd = 200}
";

/// Bills 1,000 tokens in and 500 out for each answer. The name of a model says how it answers.
pub(super) struct Vendor {
    /// The providers, roles and prices for a node.
    pub(super) config: String,
    calls: Arc<AtomicUsize>,
}

impl Vendor {
    pub(super) async fn start() -> Self {
        let calls = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&calls);
        let answer = async move |request: String| {
            let (request, earlier) = (request.parse::<Value>().unwrap(), counted.fetch_add(1, SeqCst));
            let reason = match request["model"].as_str().unwrap() {
                "silent" => std::future::pending().await,
                "third_time" if earlier < 2 => {
                    return (StatusCode::BAD_REQUEST, Body::from(r#"{"error": {"message": "not yet"}}"#));
                }
                "cut" => "length",
                _ => "stop",
            };
            let chunk = json!({"choices": [{"delta": {"content": "Yes."}, "finish_reason": reason}],
                "usage": {"prompt_tokens": 1_000, "completion_tokens": 500}});
            (StatusCode::OK, Body::from(format!("data: {chunk}\n\ndata: [DONE]\n\n")))
        };
        let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(post(answer))).into_future());
        let provider = |name| format!("[providers.{name}]\nwire = 'openai'\nbase_url = 'http://{address}'\n");
        Self { config: ["cheap", "dear"].map(provider).concat() + ROLES_AND_PRICES, calls }
    }

    /// Number of requests so far.
    pub(super) fn calls(&self) -> u64 {
        self.calls.load(SeqCst) as u64
    }

    pub(super) async fn until_called(&self) {
        wait_until("a call", TIMEOUT, async || (self.calls() > 0).then_some(())).await.unwrap();
    }
}

/// A workflow of one agent.
pub(super) fn asks(name: &str, role: &str) -> Value {
    json!({"name": name, "steps": [{"id": "ask", "agent": {"role": role, "prompt": "Is it so?"}}]})
}

/// A workflow that fails at once.
pub(super) fn fails(name: &str) -> Value {
    json!({"name": name, "steps": [{"id": "read", "value": "input.missing"}]})
}

/// The values at these paths in an object, such as `key/model`.
pub(super) fn pick(object: &Value, paths: &[&str]) -> Value {
    let value = |path| object.pointer(&format!("/{path}")).unwrap_or_else(|| panic!("no {path} in {object}"));
    paths.iter().map(|path| value(*path).clone()).collect()
}

/// The values at these paths in each object of a list.
pub(super) fn columns(list: &Value, paths: &[&str]) -> Value {
    list.as_array().unwrap().iter().map(|object| pick(object, paths)).collect()
}

/// The item of a list that has this text in a field.
pub(super) fn find<'a>(list: &'a Value, field: &str, wanted: &str) -> &'a Value {
    let found = list.as_array().unwrap().iter().find(|item| item[field] == wanted);
    found.unwrap_or_else(|| panic!("no {field} is {wanted:?} in {list}"))
}

/// The rows of a table in CSV, each by the names of the columns.
pub(super) fn rows(table: &str) -> Vec<BTreeMap<String, String>> {
    csv::Reader::from_reader(table.as_bytes()).deserialize().collect::<Result<_, _>>().unwrap()
}

/// A client of a node or a router.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) url: String,
    token: Option<String>,
    headers: HeaderMap,
    http: reqwest::Client,
}

impl Client {
    pub(super) fn new(url: String) -> Self {
        let http = reqwest::Client::builder().timeout(2 * TIMEOUT).build().unwrap();
        Self { url, token: None, headers: HeaderMap::new(), http }
    }

    /// The same client at another node or router.
    pub(super) fn at(&self, url: String) -> Self {
        Self { url, ..self.clone() }
    }

    pub(super) fn with_header(&self, name: &'static str, value: &str) -> Self {
        let mut client = self.clone();
        client.headers.insert(name, value.parse().unwrap());
        client
    }

    /// Returns the status and the body, which is a string unless it is JSON.
    async fn send(&self, method: Method, path: &str, body: Option<&Value>) -> reqwest::Result<(u16, Value)> {
        let mut request =
            self.http.request(method, format!("{}{path}", self.url)).headers(self.headers.clone());
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        if let Some(body) = body {
            request = request.json(body);
        }
        let response = request.send().await?;
        let (status, text) = (response.status().as_u16(), response.text().await?);
        Ok((status, serde_json::from_str(&text).unwrap_or(Value::String(text))))
    }

    /// Repeats a request while a node is unavailable or a region is missing, as either may be on a busy machine.
    async fn send_until_served(&self, method: Method, path: &str, body: Option<&Value>) -> (u16, Value) {
        let mut last = (0, Value::Null);
        let served = wait_until(path, TIMEOUT, async || {
            last = self.send(method.clone(), path, body).await.unwrap();
            (last.0 != 503 && last.1["missing_regions"][0].is_null()).then_some(())
        })
        .await;
        served.unwrap_or_else(|error| panic!("{error}: {last:?}"));
        last
    }

    pub(super) async fn get(&self, path: &str) -> Value {
        let (status, body) = self.send_until_served(Method::GET, path, None).await;
        assert_eq!(status, 200, "{path}: {body}");
        body
    }

    pub(super) async fn get_text(&self, path: &str) -> String {
        self.get(path).await.as_str().unwrap().to_owned()
    }

    /// Asks for what must be refused with this status. Returns the reason.
    pub(super) async fn refusal(&self, path: &str, expected: u16) -> String {
        let (status, body) = self.send_until_served(Method::GET, path, None).await;
        assert_eq!(status, expected, "{path}: {body}");
        body["detail"].as_str().unwrap().to_owned()
    }

    pub(super) async fn post(&self, path: &str, body: &Value) -> Value {
        let (status, body) = self.send(Method::POST, path, Some(body)).await.unwrap();
        assert!(status < 300, "{path}: {body}");
        body
    }

    /// Like [`Client::post`], with a key, so that it can be repeated after an election.
    async fn post_with_key(&self, path: &str, body: &Value) -> Value {
        let keyed = self.with_header("idempotency-key", &rand::random::<u128>().to_string());
        let (status, body) = keyed.send_until_served(Method::POST, path, Some(body)).await;
        assert!(status < 300, "{path}: {body}");
        body
    }

    /// Asks until the node answers, and the answer meets a condition. Returns that answer.
    pub(super) async fn until(&self, path: &str, is_met: impl Fn(&Value) -> bool) -> Value {
        self.until_answered_with(200, path, is_met).await
    }

    /// Like [`Client::until`], for an answer with this status.
    pub(super) async fn until_answered_with(
        &self,
        expected: u16,
        path: &str,
        is_met: impl Fn(&Value) -> bool,
    ) -> Value {
        let mut last = Value::Null;
        let met = wait_until(path, TIMEOUT, async || {
            let (status, body) = self.send(Method::GET, path, None).await.ok()?;
            last = body;
            (status == expected && is_met(&last)).then_some(())
        })
        .await;
        met.unwrap_or_else(|error| panic!("{error}: {last}"));
        last
    }

    pub(super) async fn until_status(&self, id: &str, status: &str) {
        self.until(&format!("/v1/sessions/{id}"), |session| session["status"] == status).await;
    }

    pub(super) async fn apply(&self, workflow: &Value) {
        self.post("/v1/workflows", workflow).await;
    }

    /// Sends a request that starts a session. Returns the id.
    pub(super) async fn start(&self, request: &Value) -> String {
        self.post_with_key("/v1/sessions", request).await["id"].as_str().unwrap().to_owned()
    }

    /// Runs a workflow, or the one with a name, until its session has this status. Returns the id.
    pub(super) async fn run(&self, workflow: &Value, status: &str) -> String {
        let id = self.start(&json!({"workflow": workflow, "input": {}})).await;
        self.until_status(&id, status).await;
        id
    }

    /// Sends a session a command, such as `cancel`.
    pub(super) async fn steer(&self, id: &str, action: &str, body: Value) -> Value {
        self.post_with_key(&format!("/v1/sessions/{id}/{action}"), &body).await
    }

    /// Checks the cost that Prometheus gets. A node may count an entry a moment after its result can be read.
    pub(super) async fn assert_scraped_cost(&self, expected: u64) {
        let cost = |metrics: &Value| -> u64 {
            let lines = metrics.as_str().unwrap().lines();
            let series = lines.filter(|line| line.starts_with("orchestra_model_cost_microusd_total"));
            series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
        };
        assert_eq!(cost(&self.until("/metrics", |metrics| cost(metrics) >= expected).await), expected);
    }

    /// Runs a command whose arguments have no spaces, and checks its exit code. Returns its standard output.
    pub(super) async fn command(&self, code: i32, line: &str) -> String {
        let mut command = tokio::process::Command::new(binary().unwrap());
        command.args(line.split(' ')).args(["--url", &self.url]);
        command.envs(self.token.iter().map(|token| ("ORCHESTRA_TOKEN", token)));
        let (mut output, began) = (command.output().await.unwrap(), Instant::now());
        // These commands only read, and fail while a node is unavailable.
        while line.starts_with("sla ")
            && code != 1
            && output.status.code() == Some(1)
            && began.elapsed() < TIMEOUT
        {
            output = command.output().await.unwrap();
        }
        assert_eq!(output.status.code(), Some(code), "{line}: {}", text(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    /// The rows of `sessions stats`.
    pub(super) async fn stats(&self) -> Value {
        self.command(0, "sessions stats --output json").await.parse::<Value>().unwrap()["workflows"].take()
    }
}

/// A node that skips time, with the tenants `a` and `b`.
pub(super) struct Dev {
    /// Has all rights, in the tenant `default`.
    pub(super) admin: Client,
    pub(super) vendor: Vendor,
    _process: Daemon,
    _temp: tempfile::TempDir,
}

impl Dev {
    /// Starts a node at noon on 10 March 2060, so that no day or month ends during a test. `tables` are added to its
    /// configuration.
    pub(super) async fn start(tables: &str) -> Self {
        let node = Self::start_today(tables).await;
        node.skip_to("2060-03-10T12:00:00Z").await;
        node
    }

    /// Starts a node at the time of this machine. `tables` are added to its configuration.
    pub(super) async fn start_today(tables: &str) -> Self {
        let (temp, vendor) = (tempfile::tempdir().unwrap(), Vendor::start().await);
        let mut command = std::process::Command::new(binary().unwrap());
        let mut config = format!("[node]\nshards = 2\ndisk_free_min_mib = 1\n{}{tables}", vendor.config);
        for (tenant, role) in [
            ("default", "cluster-admin"),
            ("a", "tenant-admin"),
            ("b", "tenant-admin"),
            ("a", "worker"),
            ("b", "cluster-admin"),
        ] {
            let variable = format!("TOKEN_{tenant}_{}", role.replace('-', "_"));
            config +=
                &format!("[[tokens]]\ntenant = '{tenant}'\nroles = ['{role}']\ntoken_env = '{variable}'\n");
            command.env(variable, token(tenant, role));
        }
        command.env("ROUTER_SECRET", ROUTER_SECRET);
        fs::write(temp.path().join("config.toml"), config).unwrap();
        let [http, grpc, peer] = [(); 3].map(|()| free_address().unwrap().to_string());
        let log = fs::File::create(temp.path().join("log")).unwrap();
        command.args(["dev", "--skip-time", "--config", "config.toml"]).current_dir(temp.path());
        command.args(["--http", &http, "--grpc", &grpc, "--peer", &peer]);
        let process = Daemon::spawn(command.stdout(log.try_clone().unwrap()).stderr(log)).unwrap();
        let token = Some(token("default", "cluster-admin"));
        let admin = Client { token, ..Client::new(format!("http://{http}")) };
        let is_ready =
            async || admin.send(Method::GET, "/health/ready", None).await.ok().filter(|sent| sent.0 == 200);
        if let Err(error) = wait_until("the node", TIMEOUT, is_ready).await {
            panic!("{error}\n{}", fs::read_to_string(temp.path().join("log")).unwrap());
        }
        Self { admin, vendor, _process: process, _temp: temp }
    }

    pub(super) fn client(&self, tenant: &str, role: &str) -> Client {
        Client { token: Some(token(tenant, role)), ..self.admin.clone() }
    }

    /// Sets the node's time, which is in RFC 3339, to within the duration of a request.
    pub(super) async fn skip_to(&self, time: &str) {
        let millis = |time: &str| time.parse::<jiff::Timestamp>().unwrap().as_millisecond();
        let now = self.admin.post("/v1/clock/skip", &json!({"by_ms": 0})).await;
        let by_ms = millis(time) - millis(now["now"].as_str().unwrap());
        self.admin.post("/v1/clock/skip", &json!({"by_ms": by_ms})).await;
    }
}
