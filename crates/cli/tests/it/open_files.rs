//! A lack of files, and errors that it leaves in the storage: the node says so, and recovers by itself.

use std::{fs, net::SocketAddr, time::Duration};

use api::health::LACK_OF_FILES;
use chaos::api::Api;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::json;
use tempfile::TempDir;
use testkit::{NodeProcess, free_address, wait_until};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    process::Command,
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The whole response to a check of readiness, whose body is a JSON object without further objects.
async fn readiness(connection: &mut TcpStream) -> String {
    connection.write_all(b"GET /health/ready HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    while !response.trim_ascii_end().ends_with(b"}") {
        assert_ne!(
            connection.read_buf(&mut response).await.unwrap(),
            0,
            "the node has closed the connection"
        );
    }
    String::from_utf8(response).unwrap()
}

/// A node that flushes every second, with a client whose connection is open.
struct Setup {
    node: NodeProcess,
    ports: [SocketAddr; 2],
    api: Api,
    /// A session that was acknowledged before the fault.
    session: String,
    temp: TempDir,
}

impl Setup {
    async fn start() -> Self {
        let (temp, ports) =
            (tempfile::tempdir().unwrap(), [free_address().unwrap(), free_address().unwrap()]);
        let config = "[node]\nshards = 2\ndisk_free_min_mib = 1\nflush_seconds = 1\n";
        let node = NodeProcess::start(temp.path(), ports[0], ports[1], config).await.unwrap();
        let api = Api::new(&node.url()).unwrap();
        api.apply("name: w\nsteps:\n  - {id: a, value: '1'}\n").await.unwrap();
        let session = api.start("w", "before", &json!({})).await.unwrap();
        let setup = Self { node, ports, api, session, temp };
        setup.until_completed(&setup.session).await;
        setup
    }

    fn limit_files(&self, files: u64) {
        let pid = Pid::from_raw(self.node.pid().try_into().unwrap());
        prlimit(pid, Resource::Nofile, Rlimit { current: Some(files), maximum: Some(1_024) }).unwrap();
    }

    async fn until_completed(&self, id: &str) {
        let ended = wait_until("its end", TIMEOUT, async || {
            (self.api.get(&format!("/v1/sessions/{id}")).await.ok()?["status"] == "completed").then_some(())
        });
        ended.await.unwrap_or_else(|error| panic!("{error}\n{}", self.node.log_tail()));
    }

    /// Causes the fault, and waits until readiness names it. A pooling client might open a further connection at any
    /// time, which a node without files cannot accept, so this keeps one of its own.
    async fn until_not_ready(&self, fault: impl FnOnce(), reason: &str) {
        let mut connection = TcpStream::connect(self.ports[0]).await.unwrap();
        readiness(&mut connection).await;
        fault();
        let reported = wait_until("readiness to name the error", TIMEOUT, async || {
            let response = readiness(&mut connection).await;
            response.find(reason).filter(|_| response.starts_with("HTTP/1.1 503"))
        });
        reported.await.unwrap_or_else(|error| panic!("{error}\n{}", self.node.log_tail()));
    }

    async fn until_recovered(&self) {
        let started = wait_until("writes to resume", TIMEOUT, async || {
            self.api.get("/health/ready").await.ok()?;
            self.api.start("w", "after", &json!({})).await.ok()
        });
        let id = started.await.unwrap_or_else(|error| panic!("{error}\n{}", self.node.log_tail()));
        self.until_completed(&id).await;
        self.until_completed(&self.session).await;
    }

    /// Opens idle connections, of which the node keeps what it can.
    async fn crowd(&self, crowd: &mut Vec<TcpStream>, count: usize) {
        for _ in 0..count {
            crowd.push(TcpStream::connect(self.ports[0]).await.unwrap());
        }
    }

    /// Waits until a new connection gets this response. Whenever the node has closed files, the crowd takes them.
    async fn until_told(&self, crowd: &mut Vec<TcpStream>, path: &str, status: u16, text: &str) {
        let told = wait_until(path, TIMEOUT, async || {
            let request = reqwest::Client::new().get(format!("{}{path}", self.node.url()));
            let response = request.timeout(TIMEOUT).send().await.ok()?;
            if response.status() != status {
                self.crowd(crowd, 5).await;
                return None;
            }
            response.text().await.ok()?.to_lowercase().find(text)
        });
        told.await.unwrap_or_else(|error| panic!("{error}\n{}", self.node.log_tail()));
    }

    fn starts(&self) -> String {
        fs::read_to_string(self.temp.path().join("data/starts")).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_leave_files_for_the_storage() {
    let setup = Setup::start().await;
    setup.limit_files(300);
    let mut crowd = Vec::new();
    for port in setup.ports {
        for _ in 0..300 {
            crowd.push(TcpStream::connect(port).await.unwrap());
        }
        let mut byte = [0];
        let closed = tokio::time::timeout(TIMEOUT, crowd.last_mut().unwrap().read(&mut byte)).await.unwrap();
        assert_eq!(closed.unwrap_or(0), 0, "the last connection is closed");
    }
    let open = fs::read_dir(format!("/proc/{}/fd", setup.node.pid())).unwrap().count();
    assert!(open < 290, "{open} files are open");
    setup.until_recovered().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_connections_and_the_doctor_are_told_of_a_lack_of_files() {
    let (setup, mut crowd) = (Setup::start().await, Vec::new());
    setup.limit_files(300);
    setup.crowd(&mut crowd, 300).await;
    setup.until_told(&mut crowd, "/health/ready", 503, LACK_OF_FILES).await;
    setup.until_told(&mut crowd, "/v1/sessions", 503, LACK_OF_FILES).await;
    setup.until_told(&mut crowd, "/health/live", 200, "alive").await;
    let named = wait_until("the doctor to name the lack", TIMEOUT, async || {
        setup.crowd(&mut crowd, 20).await;
        let mut doctor = Command::new(env!("CARGO_BIN_EXE_orchestra"));
        let output = doctor.args(["doctor", "--output", "json", "--url", &setup.node.url()]).output().await;
        String::from_utf8_lossy(&output.unwrap().stdout).find(LACK_OF_FILES)
    });
    named.await.unwrap();

    // Now no descriptor is left but the listener's reserve.
    setup.limit_files(200);
    setup.until_told(&mut crowd, "/health/ready", 503, LACK_OF_FILES).await;
    drop(crowd);
    setup.limit_files(1_024);
    setup.until_recovered().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lack_of_files_stops_writes_until_it_ends() {
    let setup = Setup::start().await;
    setup.until_not_ready(|| setup.limit_files(3), "Too many open files").await;
    setup.limit_files(1_024);
    setup.until_recovered().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_flush_is_cleared_by_a_restart_once_its_cause_is_gone() {
    let setup = Setup::start().await;
    let [state, away] = ["data/state", "data/away"].map(|name| setup.temp.path().join(name));
    setup.until_not_ready(|| fs::rename(&state, &away).unwrap(), "No such file").await;
    assert_eq!(setup.starts(), "1\n");
    fs::rename(&away, &state).unwrap();
    setup.until_recovered().await;
    assert_eq!(setup.starts(), "2\n");
}
