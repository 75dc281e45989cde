//! What a node tells those who run it: systemd, load balancers and autoscalers.

use std::{
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    process::{Command, Stdio},
};

use chaos::api::Api;
use reqwest::{Method, StatusCode};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use testkit::{Cluster, Daemon, binary, free_address, wait_until};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::{
    fixture::{Fixture, TIMEOUT},
    workers::{WorkerProcess, one_task},
};

/// The socket on which systemd would listen.
struct Manager {
    socket: UnixDatagram,
    /// The value of `NOTIFY_SOCKET`.
    name: String,
}

impl Manager {
    fn bind(name: String) -> Self {
        let address = match name.strip_prefix('@') {
            Some(name) => SocketAddr::from_abstract_name(name),
            None => SocketAddr::from_pathname(&name),
        };
        let socket = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        socket.set_nonblocking(true).unwrap();
        Self { socket, name }
    }

    fn start(&self, directory: &tempfile::TempDir, arguments: &[&str]) -> Daemon {
        let mut command = Command::new(binary().unwrap());
        command.args(arguments).current_dir(directory.path()).stdout(Stdio::null());
        command.env("NOTIFY_SOCKET", &self.name).env("WATCHDOG_USEC", "3000000");
        Daemon::spawn(&mut command).unwrap()
    }

    /// Waits for a message that begins with this text, and returns it with those before it.
    async fn until(&self, text: &str) -> Vec<String> {
        let (mut messages, began) = (Vec::new(), tokio::time::Instant::now());
        while !messages.last().is_some_and(|message: &String| message.starts_with(text)) {
            assert!(began.elapsed() < TIMEOUT, "no {text:?} in {messages:?}");
            let receive = async || {
                let mut buffer = [0; 256];
                let len = self.socket.recv(&mut buffer).ok()?;
                Some(String::from_utf8_lossy(&buffer[..len]).into_owned())
            };
            messages.push(wait_until(text, TIMEOUT, receive).await.unwrap());
        }
        messages
    }
}

fn address() -> String {
    free_address().unwrap().to_string()
}

async fn status(url: &str) -> Option<u16> {
    Some(reqwest::get(url).await.ok()?.status().as_u16())
}

#[tokio::test(flavor = "multi_thread")]
async fn systemd_hears_from_a_node_that_waits_and_from_a_router() {
    let (temp, [http, grpc, peer, listen]) = (tempfile::tempdir().unwrap(), [(); 4].map(|()| address()));
    let manager = Manager::bind(temp.path().join("notify").display().to_string());
    let node =
        manager.start(&temp, &["node", "--http", &http, "--grpc", &grpc, "--peer", &peer, "--join", &peer]);
    assert!(manager.until("READY=1").await[0].contains("cluster init"));
    manager.until("WATCHDOG=1").await;
    let (url, mut init) = (format!("http://{http}"), tokio::process::Command::new(binary().unwrap()));
    wait_until("the node to answer", TIMEOUT, async || status(&format!("{url}/health")).await).await.unwrap();
    init.args(["cluster", "init", "--url", &url]);
    let (output, _) = tokio::join!(init.output(), manager.until("READY=1\nSTATUS=serving"));
    assert!(output.unwrap().status.success());
    node.signal(Signal::TERM).unwrap();
    manager.until("STOPPING=1").await;

    let config = format!("listen = '{listen}'\nregion = 'eu'\n[regions.eu]\nnumber = 0\nurls = ['{url}']\n");
    std::fs::write(temp.path().join("router.toml"), config).unwrap();
    let manager = Manager::bind(format!("@orchestra-test-{listen}"));
    let router = manager.start(&temp, &["router", "--config", "router.toml"]);
    manager.until("READY=1").await;
    TcpStream::connect(&listen).await.unwrap();
    manager.until("WATCHDOG=1").await;
    router.signal(Signal::TERM).unwrap();
    manager.until("STOPPING=1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn systemd_hears_from_up_but_not_from_its_processes() {
    // The ports of a world are fixed, so a port that no other test has makes its address unique instead.
    let (temp, [high, low]) = (tempfile::tempdir().unwrap(), free_address().unwrap().port().to_be_bytes());
    let host = format!("127.{high}.{low}.1");
    let world =
        format!("[world]\nname = 'test'\nport = 9000\n[regions.eu]\nnumber = 1\nhosts = ['{host}']\n");
    std::fs::write(temp.path().join("world.toml"), world).unwrap();
    let manager = Manager::bind(format!("@orchestra-test-{host}"));
    let up = manager.start(&temp, &["up", "world.toml", "--host", &host]);
    let mut messages = manager.until("WATCHDOG=1").await;
    let url = format!("http://{host}:9000/health");
    wait_until("the router to answer", TIMEOUT, async || status(&url).await).await.unwrap();
    up.signal(Signal::TERM).unwrap();
    messages.extend(manager.until("STOPPING=1").await);
    messages.retain(|message| message.starts_with("READY"));
    assert_eq!(messages, ["READY=1\nSTATUS=supervising"]);
}

fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lame_duck_is_not_ready_but_keeps_serving() {
    let node = Fixture::with_node("lame_duck_seconds = 600\n").await;
    signal(node.node.pid(), Signal::TERM);
    let is_gated =
        async || (node.get("/health/ready").await.0 == StatusCode::SERVICE_UNAVAILABLE).then_some(());
    wait_until("the node not to be ready", TIMEOUT, is_gated).await.unwrap();
    let _worker = WorkerProcess::start(&format!("http://{}", node.grpc), "q", &["cat"]);
    let id = node.start_inline(&one_task(), &json!(7)).await;
    assert_eq!(node.until(&id, &["completed"]).await["output"], 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_closes_its_grpc_port_before_its_connections() {
    let node = Fixture::start("").await;
    // It never confirms the end of its connection, so the node waits for it.
    let mut slow = TcpStream::connect(node.grpc).await.unwrap();
    slow.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    slow.readable().await.unwrap();
    signal(node.node.pid(), Signal::TERM);
    let is_closed = async || TcpStream::connect(node.grpc).await.err();
    wait_until("the port to close", TIMEOUT, is_closed).await.unwrap();
    let end = loop {
        match slow.try_read(&mut [0; 1_024]) {
            Ok(1..) => {}
            end => break end.map_err(|error| error.kind()),
        }
    };
    assert_eq!(end, Err(std::io::ErrorKind::WouldBlock), "the connection is still open");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_answers_a_last_request_of_a_proxy() {
    let node = Fixture::start("[http]\ntrusted_proxies = ['127.0.0.1']\n").await;
    let address = node.node.url().replace("http://", "");
    let request = b"GET /health HTTP/1.1\r\nhost: localhost\r\n\r\n";
    let mut pooled = TcpStream::connect(&address).await.unwrap();
    pooled.write_all(request).await.unwrap();
    pooled.readable().await.unwrap();
    signal(node.node.pid(), Signal::TERM);
    wait_until("the port to close", TIMEOUT, async || TcpStream::connect(&address).await.err())
        .await
        .unwrap();
    pooled.write_all(request).await.unwrap();
    let mut responses = String::new();
    pooled.read_to_string(&mut responses).await.unwrap();
    let count = |text: &str| responses.matches(text).count();
    assert_eq!((count("200 OK"), count("connection: close")), (2, 1), "{responses}");
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_behind_a_trusted_proxy_have_their_own_rate_limit() {
    for (proxy, expected) in [("127.0.0.0/8", [200, 429, 200]), ("10.0.0.1", [200, 429, 429])] {
        let config = format!("[http]\ntrusted_proxies = ['{proxy}']\n[limits]\nper_address_per_minute = 1\n");
        let (node, mut statuses) = (Fixture::start(&config).await, Vec::new());
        for client in ["192.0.2.1", "192.0.2.1", "192.0.2.2"] {
            let request = node.request(Method::GET, "/v1/sessions").header("x-forwarded-for", client);
            statuses.push(node.send(request).await.0.as_u16());
        }
        assert_eq!(statuses, expected, "{proxy}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_reports_how_many_workers_a_queue_needs() {
    let temp = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    let until_desired = async |workers: u32| {
        let line = format!("orchestra_queue_desired_workers{{tenant=\"default\",queue=\"q\"}} {workers}\n");
        for node in 0..3 {
            let url = format!("{}/metrics", cluster.url(node));
            let has_it = async || reqwest::get(&url).await.ok()?.text().await.ok()?.find(&line);
            wait_until(&line, TIMEOUT, has_it).await.unwrap();
        }
    };
    for number in 0..10 {
        let api = Api::new(&cluster.url(number % 3)).unwrap();
        api.post("/v1/sessions", &json!({"queue": "q"})).await.unwrap();
    }
    until_desired(1).await;
    // The commands end with the directory of the test.
    let script = format!("while [ -d {} ]; do sleep 0.2; done", temp.path().display());
    let options = ["--endpoints", &cluster.grpc_url(1), "--queue", "q", "--capacity", "3"];
    let _worker = WorkerProcess::with_options(&options, &["sh", "-c", &script]);
    until_desired(4).await;
    for (limit, workers) in [(5, 2), (0, 0)] {
        let request = reqwest::Client::new().put(format!("{}/v1/queues/q", cluster.url(0)));
        request.json(&json!({"limit": limit})).send().await.unwrap().error_for_status().unwrap();
        until_desired(workers).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_are_listed_until_their_lease_expires() {
    let node = Fixture::with_node("worker_lease_ms = 1000\nworker_reconnect_ms = 300\n").await;
    let (endpoint, mut command) = (format!("http://{}", node.grpc), Command::new(binary().unwrap()));
    command.args(["run-worker", "--endpoints", &endpoint, "--queue", "q", "--", "cat"]).stdout(Stdio::null());
    let worker = Daemon::spawn(&mut command).unwrap();
    for (signal, expected) in [(Signal::CONT, 1), (Signal::STOP, 0), (Signal::CONT, 1)] {
        worker.signal(signal).unwrap();
        let is_listed = async || {
            let mut list = tokio::process::Command::new(binary().unwrap());
            list.args(["agents", "list", "--output", "json", "--url", &node.node.url()]);
            let list: Value = serde_json::from_slice(&list.output().await.unwrap().stdout).unwrap();
            (list["workers"].as_array().unwrap().len() == expected).then_some(())
        };
        wait_until(&format!("{expected} workers"), TIMEOUT, is_listed).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_with_too_many_files_are_refused_or_fail() {
    let node = Fixture::start("[capacity]\nfiles = 5\nminutes = 10\n").await;
    let map = json!({"items": "input.planned", "steps": [{"id": "write", "value": "item"}]});
    let workflow = json!({"name": "w", "steps": [{"id": "files", "map": map}]});
    let id = node.start_inline(&workflow, &json!({"files": [1], "planned": [1, 2, 3, 4]})).await;
    node.until(&id, &["completed"]).await;
    let metrics = node.get("/metrics").await.1;
    for line in [
        "used{of=\"files in a session\"} 4",
        "limit{of=\"files in a session\"} 5",
        "used{of=\"minutes of the oldest session\"} 0",
        "limit{of=\"minutes of the oldest session\"} 10",
    ] {
        assert!(metrics.as_str().unwrap().contains(&format!("orchestra_capacity_{line}\n")), "{line}");
    }
    let six = json!([1, 2, 3, 4, 5, 6]);
    let (status, refused) =
        node.post("/v1/sessions", &json!({"workflow": workflow, "input": {"files": six}})).await;
    assert_eq!((status.as_u16(), &refused["code"]), (429, &json!("capacity_exceeded")), "{refused}");
    // A limit of single sessions does not keep others from starting.
    let id = node.start_inline(&workflow, &json!({"planned": six})).await;
    let failed = node.until(&id, &["failed"]).await;
    assert_eq!(failed["error"]["code"], "capacity_exceeded", "{failed}");
}
