//! Restate for comparison: one node on this machine, and a service in this process whose handler runs three steps,
//! measured in the same run.

use std::{
    net::SocketAddr,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, bail};
use restate_sdk::prelude::{
    Context, ContextSideEffects as _, Endpoint, HandlerError, HttpServer, RunFuture as _, service,
};
use serde_json::json;
use testkit::{Daemon, free_address, wait_until};
use tokio::{net::TcpListener, sync::oneshot};

use crate::{
    cluster::INPUT,
    drive::{self, LoadStats},
};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The benchmarked service: three steps, each durable before the next begins.
struct Bench;

#[service]
impl Bench {
    #[handler]
    async fn tasks(&self, context: Context<'_>, input: String) -> Result<String, HandlerError> {
        let mut output = input;
        for name in ["a", "b", "c"] {
            let value = output.clone();
            output = context.run(|| async move { Ok(value) }).name(name).await?;
        }
        Ok(output)
    }
}

/// A running node. Dropping it kills it.
pub(crate) struct Restate {
    _node: Daemon,
    http: reqwest::Client,
    url: String,
    _service: oneshot::Sender<()>,
    _temp: tempfile::TempDir,
}

impl Restate {
    /// Starts a node with default settings, except for its addresses. Its clients use the protocol of `http`.
    pub(crate) async fn start(
        program: &Path,
        directory: &Path,
        http: reqwest::ClientBuilder,
    ) -> anyhow::Result<Self> {
        let temp = tempfile::tempdir_in(directory)?;
        let [ingress, admin, node]: [SocketAddr; 3] = [free_address()?, free_address()?, free_address()?];
        let mut command = Command::new(program);
        command
            .args(["--no-logo", "--node-name", "bench", "--listen-mode", "tcp", "--base-dir"])
            .arg(temp.path())
            .args(["--bind-address", &node.to_string()])
            .env("RESTATE_INGRESS__BIND_ADDRESS", ingress.to_string())
            .env("RESTATE_ADMIN__BIND_ADDRESS", admin.to_string())
            .env("RESTATE_LOG_FILTER", "warn")
            .env("DO_NOT_TRACK", "1")
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let process = Daemon::spawn(&mut command).with_context(|| format!("start {}", program.display()))?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let service = listener.local_addr()?;
        let (stop, stopped) = oneshot::channel::<()>();
        let server = HttpServer::new(Endpoint::builder().bind(Bench).build());
        tokio::spawn(server.serve_with_cancel(listener, async {
            // Also stops when the sender is dropped.
            let _ = stopped.await;
        }));
        let http = http.timeout(CALL_TIMEOUT).tcp_nodelay(true).build()?;
        let restate =
            Self { _node: process, http, url: format!("http://{ingress}"), _service: stop, _temp: temp };
        let deployments = format!("http://{admin}/deployments");
        let body = json!({"uri": format!("http://{service}")});
        let registered = wait_until("Restate to register the service", START_TIMEOUT, async || {
            let response = reqwest::Client::new()
                .post(&deployments)
                .timeout(CALL_TIMEOUT)
                .json(&body)
                .send()
                .await
                .ok()?;
            response.status().is_success().then_some(())
        });
        registered.await?;
        wait_until("Restate to respond", START_TIMEOUT, async || restate.call().await.ok()).await?;
        Ok(restate)
    }

    async fn call(&self) -> anyhow::Result<()> {
        call(&self.http, &self.url).await
    }

    /// Runs sessions of three steps with this many clients.
    pub(crate) async fn sessions(&self, clients: usize, seconds: u64) -> anyhow::Result<LoadStats> {
        let (http, url) = (self.http.clone(), self.url.clone());
        let call = move |_, _| {
            let (http, url) = (http.clone(), url.clone());
            async move { call(&http, &url).await }
        };
        drive::closed(clients, seconds, call).await
    }
}

async fn call(http: &reqwest::Client, url: &str) -> anyhow::Result<()> {
    let response = http.post(format!("{url}/Bench/tasks")).json(&INPUT).send().await?;
    if !response.status().is_success() {
        bail!("Restate returned {}: {}", response.status(), response.text().await?);
    }
    let output: String = response.json().await?;
    if output != INPUT {
        bail!("Restate returned another output: {output}");
    }
    Ok(())
}
