//! The work on Restate: one node, and a handler in this process that has the agent's loop.
//!
//! Each call is in `ctx.run`. The cleaner runs every 5 s instead of hourly, so that Restate removes sessions too.

use std::{
    net::SocketAddr,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, bail};
use reqwest::{
    RequestBuilder,
    header::{ACCEPT, CONTENT_TYPE},
};
use restate_sdk::prelude::{
    Context, ContextSideEffects as _, Endpoint, HandlerError, HttpServer, Json, RunFuture as _,
    TerminalError, service,
};
use serde_json::{Value, json};
use testkit::{Daemon, free_address, wait_until};
use tokio::{net::TcpSocket, sync::oneshot};

use super::{
    load::{Ended, SESSION_TIMEOUT, System},
    usage::Server,
    vendor::Vendor,
    work::{self, TURNS},
};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const JSON: &str = "application/json";

/// The benchmarked service. It sends the vendor the same requests as Orchestra.
struct Reader {
    http: reqwest::Client,
    url: String,
    /// The fields of a request that follow its messages.
    fields: String,
}

#[service]
impl Reader {
    #[handler]
    async fn answer(&self, context: Context<'_>, input: Json<Value>) -> Result<String, HandlerError> {
        // Each message is serialized only once.
        let mut messages = json!({"role": "user", "content": input.0["question"]}).to_string();
        for _ in 0..TURNS {
            let request = self.request(&messages);
            let model = || async move { without_retry(ask(request).await).map(Json) };
            let message: Json<Value> = context.run(model).name("model").await?;
            if let Some(answer) = message.0["content"].as_str() {
                return Ok(answer.to_owned());
            }
            let call = &message.0["tool_calls"][0];
            let arguments = call["function"]["arguments"].as_str().unwrap_or_default().to_owned();
            let tool = || async move { without_retry(read(&arguments)) };
            let result: String = context.run(tool).name("read").await?;
            let calls = json!([{"id": call["id"], "type": "function", "function": call["function"]}]);
            for message in [
                json!({"role": "assistant", "content": null, "tool_calls": calls}),
                json!({"role": "tool", "tool_call_id": call["id"], "content": result}),
            ] {
                messages.push(',');
                messages.push_str(&serde_json::to_string(&message)?);
            }
        }
        Err(TerminalError::new("the model has not answered").into())
    }
}

impl Reader {
    fn new(vendor: &Vendor) -> Self {
        let tools = json!([{"type": "function", "function": work::tool()}]);
        Self {
            http: reqwest::Client::new(),
            url: format!("{}/chat/completions", vendor.base_url),
            fields: format!(r#""tools":{tools},"stream":true,"stream_options":{{"include_usage":true}}"#),
        }
    }

    fn request(&self, messages: &str) -> RequestBuilder {
        let body = [r#"{"model":"m","messages":["#, messages, "],", self.fields.as_str(), "}"].concat();
        self.http.post(&self.url).header(CONTENT_TYPE, JSON).body(body)
    }
}

/// Restate would retry any but a terminal error until the client gives up, and hide its cause.
fn without_retry<T>(result: anyhow::Result<T>) -> Result<T, HandlerError> {
    result.map_err(|error| TerminalError::new(format!("{error:#}")).into())
}

/// Calls the model. Returns its message, which is the first event of its stream.
async fn ask(request: RequestBuilder) -> anyhow::Result<Value> {
    let events = request.send().await?.error_for_status()?.text().await?;
    let chunk = events.lines().find_map(|line| line.strip_prefix("data: ")).context("the stream is empty")?;
    let mut chunk: Value = serde_json::from_str(chunk)?;
    Ok(chunk.pointer_mut("/choices/0/delta").context("the stream has no message")?.take())
}

fn read(arguments: &str) -> anyhow::Result<String> {
    work::read(&serde_json::from_str(arguments)?).with_context(|| format!("{arguments} names no page"))
}

/// The time between two runs of Restate's cleaner. Its default, an hour, would remove nothing during a turn.
pub(crate) fn cleanup_interval(retention: Duration) -> Duration {
    Duration::from_secs((retention.as_secs() / 12).max(1))
}

/// The name and version of a server.
pub(crate) fn version(program: &Path) -> anyhow::Result<String> {
    let output = Command::new(program).arg("--version").output();
    let output = output.with_context(|| format!("cannot run {}", program.display()))?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().replace("restate-server", "Restate"))
}

/// A running node. Dropping it kills it.
pub(crate) struct Restate {
    node: Daemon,
    /// Uses HTTP/1.1, with which Restate's ingress was faster than with HTTP/2.
    http: reqwest::Client,
    ingress: SocketAddr,
    admin: SocketAddr,
    _service: oneshot::Sender<()>,
    temp: tempfile::TempDir,
}

impl Restate {
    /// Starts a node with default settings, except for its addresses and its retention.
    pub(crate) async fn start(
        program: &Path,
        directory: &Path,
        retention: Duration,
        vendor: &Vendor,
    ) -> anyhow::Result<Self> {
        let temp = tempfile::tempdir_in(directory)?;
        let [ingress, admin, node]: [SocketAddr; 3] = [free_address()?, free_address()?, free_address()?];
        let seconds = |time: Duration| format!("{}s", time.as_secs());
        let mut command = Command::new(program);
        command
            .args(["--no-logo", "--node-name", "bench", "--listen-mode", "tcp", "--base-dir"])
            .arg(temp.path())
            .args(["--bind-address", &node.to_string()])
            .env("RESTATE_INGRESS__BIND_ADDRESS", ingress.to_string())
            .env("RESTATE_ADMIN__BIND_ADDRESS", admin.to_string())
            .env("RESTATE_DEFAULT_IDEMPOTENCY_RETENTION", seconds(retention))
            .env("RESTATE_DEFAULT_JOURNAL_RETENTION", seconds(retention))
            .env("RESTATE_WORKER__CLEANUP_INTERVAL", seconds(cleanup_interval(retention)))
            .env("RESTATE_LOG_FILTER", "warn")
            .env("DO_NOT_TRACK", "1")
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let node = Daemon::spawn(&mut command).with_context(|| format!("start {}", program.display()))?;
        // The SDK's server leaves Nagle's algorithm on. Its connections inherit this option from the listener.
        let socket = TcpSocket::new_v4()?;
        socket.set_nodelay(true)?;
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0)))?;
        let listener = socket.listen(1_024)?;
        let service = json!({"uri": format!("http://{}", listener.local_addr()?)});
        let (stop, stopped) = oneshot::channel::<()>();
        let server = HttpServer::new(Endpoint::builder().bind(Reader::new(vendor)).build());
        tokio::spawn(server.serve_with_cancel(listener, async {
            // Also stops when the sender is dropped.
            let _ = stopped.await;
        }));
        let http = reqwest::Client::builder().timeout(SESSION_TIMEOUT).build()?;
        let restate = Self { node, http, ingress, admin, _service: stop, temp };
        let register = async || restate.administer("deployments", &service).await.ok();
        wait_until("Restate to register the service", START_TIMEOUT, register).await?;
        let mut failure = None;
        let run =
            async || restate.session(0, work::input(1)).await.map_err(|error| failure = Some(error)).ok();
        let ready = wait_until("Restate to run a session", START_TIMEOUT, run).await;
        ready.with_context(|| format!("the last attempt: {failure:?}"))?;
        Ok(restate)
    }

    async fn administer(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        let request = self.http.post(format!("http://{}/{path}", self.admin)).header(ACCEPT, JSON).json(body);
        Ok(request.send().await?.error_for_status()?.json().await?)
    }
}

impl System for Restate {
    async fn session(&self, _client: usize, input: String) -> anyhow::Result<Ended> {
        let request = self.http.post(format!("http://{}/Reader/answer", self.ingress));
        let response = request.header(CONTENT_TYPE, JSON).body(input).send().await?;
        let status = response.status();
        if !status.is_success() {
            let problem = response.text().await?;
            bail!("Restate returned {status}: {problem}");
        }
        let id =
            response.headers().get("x-restate-id").context("the response has no id")?.to_str()?.to_owned();
        Ok(Ended { id, output: response.json().await? })
    }

    /// Each partition has a cleaner of its own, so sessions are not removed in order, and have to be counted.
    async fn removed(&self, ended: &[String]) -> anyhow::Result<usize> {
        let query = "select count(*) as kept from sys_invocation_status where status = 'completed'";
        let table = self.administer("query", &json!({"query": query})).await?;
        let kept = table["rows"][0]["kept"].as_u64().with_context(|| format!("{table} has no count"))?;
        Ok(ended.len().saturating_sub(kept.try_into()?))
    }

    fn servers(&self) -> anyhow::Result<Vec<Server>> {
        Ok(vec![Server { pid: self.node.pid(), data: self.temp.path().to_owned() }])
    }
}
