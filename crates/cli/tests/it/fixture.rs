//! A node with a simulated vendor, and helpers to call it.

use std::{net::SocketAddr, path::Path, time::Duration};

use providers::simulated;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::{NodeProcess, free_address, wait_until};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// The table for nodes whose idle shards must add no entry. Only a new leader still ticks, once.
pub(crate) const RARE_TICKS: &str = "[sla]\ntick_seconds = 3600\n";

/// Lets the system choose a port. For servers that never restart: another one could get their port meanwhile.
pub(crate) fn any_port() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

pub(crate) struct Fixture {
    pub(crate) temp: tempfile::TempDir,
    pub(crate) vendor: simulated::Server,
    pub(crate) node: NodeProcess,
    pub(crate) grpc: SocketAddr,
    http: reqwest::Client,
    token: Option<String>,
}

impl Fixture {
    /// Starts a node with a fast, well-behaved vendor and `extra` lines appended to its configuration.
    pub(crate) async fn start(extra: &str) -> Self {
        Self::with_vendor(
            simulated::Options { latency_min_ms: 0, latency_max_ms: 2, ..Default::default() },
            vec![],
            extra,
        )
        .await
    }

    pub(crate) async fn with_vendor(
        options: simulated::Options,
        rules: Vec<simulated::Rule>,
        extra: &str,
    ) -> Self {
        let temp = tempfile::tempdir().unwrap();
        let vendor = simulated::serve(any_port(), options, rules).await.unwrap();
        let config = format!("{}{extra}", chaos::crash::node_config(&[vendor.base_url()], 30_000));
        let (http, grpc) = (free_address().unwrap(), free_address().unwrap());
        let node = NodeProcess::start(temp.path(), http, grpc, &config).await.unwrap();
        Self { temp, vendor, node, grpc, http: reqwest::Client::new(), token: None }
    }

    /// Starts a node with these environment variables.
    pub(crate) async fn with_env(extra: &str, env: &[(String, String)]) -> Self {
        Self::with_table("node", "", extra, env).await
    }

    /// Starts a node with two tenants, `a` and `b`. Returns their tokens as well.
    pub(crate) async fn with_tenants() -> (Self, [String; 2]) {
        let tenants = ["a", "b"];
        let tokens = tenants.map(|tenant| format!("secret-of-tenant-{tenant}"));
        let table = |tenant| format!("[[tokens]]\ntenant = \"{tenant}\"\ntoken_env = \"TOKEN_{tenant}\"\n");
        let variable = |(tenant, token): (&str, &String)| (format!("TOKEN_{tenant}"), token.clone());
        let env: Vec<_> = tenants.into_iter().zip(&tokens).map(variable).collect();
        (Self::with_env(&tenants.map(table).concat(), &env).await, tokens)
    }

    /// Starts a node with more lines in the `[node]` table.
    pub(crate) async fn with_node(lines: &str) -> Self {
        Self::with_table("node", lines, "", &[]).await
    }

    /// Like [`Fixture::with_env`], with more lines in a table of the configuration.
    pub(crate) async fn with_table(table: &str, lines: &str, extra: &str, env: &[(String, String)]) -> Self {
        let temp = tempfile::tempdir().unwrap();
        let vendor = simulated::serve(any_port(), simulated::Options::default(), vec![]).await.unwrap();
        let config = chaos::crash::node_config(&[vendor.base_url()], 30_000);
        let config =
            format!("{}{extra}", config.replace(&format!("[{table}]\n"), &format!("[{table}]\n{lines}")));
        let (http, grpc) = (free_address().unwrap(), free_address().unwrap());
        let node = NodeProcess::start_with_env(temp.path(), http, grpc, &config, env).await.unwrap();
        Self { temp, vendor, node, grpc, http: reqwest::Client::new(), token: None }
    }

    /// Kills the node and restarts it on the same data.
    pub(crate) async fn killed_and_restarted(self) -> Self {
        let Self { temp, vendor, node, http, token, .. } = self;
        node.kill().unwrap();
        let config = std::fs::read_to_string(temp.path().join("config.toml")).unwrap();
        let (address, grpc) = (free_address().unwrap(), free_address().unwrap());
        let node = NodeProcess::start(temp.path(), address, grpc, &config).await.unwrap();
        Self { temp, vendor, node, grpc, http, token }
    }

    pub(crate) fn set_token(&mut self, token: Option<&str>) {
        self.token = token.map(str::to_owned);
    }

    pub(crate) fn directory(&self) -> &Path {
        self.temp.path()
    }

    pub(crate) fn request(&self, method: Method, path: &str) -> reqwest::RequestBuilder {
        let request = self.http.request(method, format!("{}{path}", self.node.url()));
        match &self.token {
            Some(token) => request.bearer_auth(token),
            None => request,
        }
    }

    pub(crate) async fn send(&self, request: reqwest::RequestBuilder) -> (StatusCode, Value) {
        let response = request.send().await.unwrap();
        let status = response.status();
        let text = response.text().await.unwrap();
        (status, serde_json::from_str(&text).unwrap_or(Value::String(text)))
    }

    pub(crate) async fn get(&self, path: &str) -> (StatusCode, Value) {
        self.send(self.request(Method::GET, path)).await
    }

    pub(crate) async fn post(&self, path: &str, body: &Value) -> (StatusCode, Value) {
        self.send(self.request(Method::POST, path).json(body)).await
    }

    /// Starts a session of an inline workflow and returns its id.
    pub(crate) async fn start_inline(&self, workflow: &Value, input: &Value) -> String {
        let (status, body) = self.post("/v1/sessions", &json!({"workflow": workflow, "input": input})).await;
        assert_eq!(status, StatusCode::CREATED, "{body}");
        body["id"].as_str().unwrap().to_owned()
    }

    /// Waits until a session has one of these statuses and returns the session.
    pub(crate) async fn until(&self, id: &str, statuses: &[&str]) -> Value {
        self.until_within(TIMEOUT, id, statuses).await
    }

    /// Like [`Fixture::until`], for sessions that take long on a busy machine.
    pub(crate) async fn until_within(&self, timeout: Duration, id: &str, statuses: &[&str]) -> Value {
        let what = format!("{id} to be {statuses:?}");
        let session = wait_until(&what, timeout, async || {
            let (_, session) = self.get(&format!("/v1/sessions/{id}")).await;
            statuses.contains(&session["status"].as_str()?).then_some(session)
        });
        session.await.unwrap_or_else(|error| panic!("{error}\n{}", self.node.log_tail()))
    }
}
