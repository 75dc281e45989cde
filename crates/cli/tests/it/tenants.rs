//! One tenant's calls of a model hold up nobody else.

use std::net::SocketAddr;

use serde_json::{Value, json};
use testkit::wait_until;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
    sync::mpsc,
};

use crate::fixture::{Fixture, TIMEOUT, any_port};

const TOKENS: [(&str, &str); 2] = [("a", "secret-of-tenant-a"), ("b", "secret-of-tenant-b")];
/// The beginning of an answer, after which the model thinks.
const BEGINNING: &str = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\nconnection: close\r\n\r\n\
    data: {\"choices\":[{\"index\":0,\"delta\":{\"content\":\"ok\"}}]}\n\n";
const END: &str =
    "data: {\"choices\":[{\"index\":0,\"delta\":{},\"finish_reason\":\"stop\"}]}\n\ndata: [DONE]\n\n";

/// A call whose answer has begun, and ends when the test says so.
struct Call {
    request: String,
    stream: TcpStream,
}

impl Call {
    async fn accept(mut stream: TcpStream) -> Option<Self> {
        let mut request = Vec::new();
        // Only the end of the body is a brace that completes a JSON text.
        let is_complete = |request: &[u8]| {
            let body = std::str::from_utf8(request).ok().and_then(|text| text.split_once("\r\n\r\n"));
            body.is_some_and(|(_, body)| body.parse::<Value>().is_ok())
        };
        while !is_complete(&request) {
            stream.read_buf(&mut request).await.ok().filter(|read| *read > 0)?;
        }
        stream.write_all(BEGINNING.as_bytes()).await.ok()?;
        Some(Self { request: String::from_utf8(request).ok()?, stream })
    }

    async fn end(mut self) {
        self.stream.write_all(END.as_bytes()).await.unwrap();
    }
}

struct Vendor {
    address: SocketAddr,
    calls: mpsc::UnboundedReceiver<Call>,
}

impl Vendor {
    fn start() -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(any_port()).unwrap();
        let listener = socket.listen(4_096).unwrap();
        let (address, (sender, calls)) = (listener.local_addr().unwrap(), mpsc::unbounded_channel());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let sender = sender.clone();
                tokio::spawn(async move { Call::accept(stream).await.map(|call| sender.send(call).is_ok()) });
            }
        });
        Self { address, calls }
    }

    async fn next(&mut self) -> Call {
        tokio::time::timeout(TIMEOUT, self.calls.recv()).await.expect("a call in time").unwrap()
    }
}

/// A node with two tenants, whose role `slow` is this vendor. Requests are those of tenant `a`.
async fn node(vendor: &Vendor, concurrency: usize) -> Fixture {
    let provider = format!(
        "[providers.slow]\nwire = \"openai\"\nbase_url = \"http://{}/v1/\"\nconcurrency = {concurrency}\n",
        vendor.address
    );
    let tokens = TOKENS
        .map(|(tenant, _)| format!("[[tokens]]\ntenant = \"{tenant}\"\ntoken_env = \"TOKEN_{tenant}\"\n"));
    let env = TOKENS.map(|(tenant, token)| (format!("TOKEN_{tenant}"), token.to_owned()));
    let mut node =
        Fixture::with_table("roles", "slow = [\"slow/m\"]\n", &(provider + &tokens.concat()), &env).await;
    node.set_token(Some(TOKENS[0].1));
    node
}

fn question(prompt: &str) -> Value {
    json!({"name": "ask", "retry": {"max_attempts": 1}, "steps": [{"id": "a", "agent": {"role": "slow", "prompt": prompt}}]})
}

async fn start_hundreds(node: &Fixture, workflow: &Value, hundreds: usize) {
    node.post("/v1/workflows", workflow).await;
    let batch = json!({"sessions": vec![json!({"workflow": workflow["name"]}); 100]});
    for _ in 0..hundreds {
        let (_, started) = node.post("/v1/sessions/batch", &batch).await;
        assert!(
            started["results"].as_array().unwrap().iter().all(|result| result["status"] == 201),
            "{started}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_at_a_vendor_holds_up_no_other_tenant() {
    let mut vendor = Vendor::start();
    let mut node = node(&vendor, 1).await;
    // More than the jobs that all four shards run at a time.
    start_hundreds(&node, &question("Backlog"), 30).await;
    let first = vendor.next().await;

    node.set_token(Some(TOKENS[1].1));
    let copy = node
        .start_inline(&json!({"name": "copy", "steps": [{"id": "a", "value": "input"}]}), &json!(1))
        .await;
    node.until(&copy, &["completed"]).await;
    let urgent = node.start_inline(&question("Urgent"), &json!({})).await;
    let waits = wait_until("the question to wait for its turn", TIMEOUT, async || {
        let (_, described) = node.get(&format!("/v1/sessions/{urgent}/describe")).await;
        described["coming"][0]["waits_for"].as_str()?.contains("its turn at a model provider").then_some(())
    });
    waits.await.unwrap();

    first.end().await;
    let second = vendor.next().await;
    assert!(second.request.contains("Urgent"), "{}", second.request);
    second.end().await;
    assert_eq!(node.until(&urgent, &["completed", "failed"]).await["output"], "ok");
}

/// The node's memory that no file backs, in KiB.
fn memory_kib(node: &Fixture) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.node.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim_end_matches("kB").trim().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_calls_are_in_flight_with_little_memory_each() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let mut vendor = Vendor::start();
    let node = node(&vendor, 10_000).await;
    let idle = json!({"name": "idle", "steps": [{"id": "a", "wait": {"signal": "go"}}]});
    start_hundreds(&node, &idle, 10).await;
    let before = memory_kib(&node);
    // What sessions take without a call.
    start_hundreds(&node, &idle, 100).await;
    let sessions = memory_kib(&node).saturating_sub(before);
    start_hundreds(&node, &question("Think"), 100).await;
    let mut calls = Vec::new();
    for _ in 0..10_000 {
        calls.push(vendor.next().await);
    }
    let kib_per_call = memory_kib(&node).saturating_sub(before + 2 * sessions) / calls.len();
    println!("{kib_per_call} KiB for each call, beside {sessions} KiB for all their sessions");
    // The manual says about 36. A future that is passed by value on the way doubles it.
    assert!(kib_per_call <= 40);
}
