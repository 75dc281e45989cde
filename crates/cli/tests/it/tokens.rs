//! The stream of a session: tokens of agents and output of workers, through failures, routers and the command line.

use std::path::Path;

use futures_util::TryStreamExt as _;
use proto::api::{StreamSessionRequest, session_service_client::SessionServiceClient};
use providers::simulated::{self, Rule};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::{Cluster, NodeProcess, free_address, wait_until};
use tokio::{process::Command, time::timeout};

use crate::{
    fixture::{Fixture, TIMEOUT, any_port},
    workers::{WorkerProcess, one_task},
};

/// Long enough for several deltas in each half.
fn answer() -> String {
    (0..400).map(|number| format!("wörd{number}")).collect::<Vec<_>>().join(" ")
}

fn rules() -> Vec<Rule> {
    let rule = |contains: &str, reply: String| Rule { contains: contains.to_owned(), reply };
    vec![
        rule("story", answer()),
        rule("fenced", "```json\n{ \"a\": 1 }\n```".to_owned()),
        rule("alarm", "red \u{1b}[31m".to_owned()),
    ]
}

fn agent(prompt: &str, output: &str) -> Value {
    json!({"name": "w", "steps": [{"id": "a", "agent": {"role": "default", "prompt": prompt, "output": output}}]})
}

async fn vendor(options: simulated::Options) -> simulated::Server {
    simulated::serve(any_port(), options, rules()).await.unwrap()
}

async fn start(url: &str, workflow: &Value) -> String {
    let request =
        reqwest::Client::new().post(format!("{url}/v1/sessions")).json(&json!({"workflow": workflow}));
    let started: Value = request.send().await.unwrap().json().await.unwrap();
    started["id"].as_str().unwrap_or_else(|| panic!("{started}")).to_owned()
}

pub(crate) async fn router(directory: &Path, cluster: &Cluster) -> NodeProcess {
    let address = free_address().unwrap();
    let config = format!(
        "region = \"eu\"\nlisten = \"{address}\"\n[regions.eu]\nnumber = 1\nurls = {:?}\n",
        cluster.urls()
    );
    let router = NodeProcess::spawn_router(&directory.join("router"), address, &[], &config).unwrap();
    let serving = wait_until("the router", TIMEOUT, async || {
        reqwest::get(format!("{}/v1/sessions", router.url())).await.ok()?.status().is_success().then_some(())
    });
    serving.await.unwrap();
    router
}

/// A client that joins the deltas of one step and kind, and resumes whenever its connection ends.
struct Reader {
    url: String,
    kind: &'static str,
    response: Option<reqwest::Response>,
    buffer: Vec<u8>,
    last_id: String,
    text: String,
    resets: Vec<String>,
    committed: Vec<String>,
}

impl Reader {
    fn new(base: &str, id: &str, kind: &'static str) -> Self {
        let url = format!("{base}/v1/sessions/{id}/stream");
        let (buffer, last_id, text, resets, committed) = Default::default();
        Self { url, kind, response: None, buffer, last_id, text, resets, committed }
    }

    fn disconnect(&mut self) {
        (self.response, self.buffer) = (None, Vec::new());
    }

    async fn connect(&self) -> Option<reqwest::Response> {
        reqwest::Client::new().get(&self.url).header("last-event-id", &self.last_id).send().await.ok()
    }

    async fn next(&mut self) -> Value {
        loop {
            if let Some(end) = self.buffer.windows(2).position(|pair| pair == b"\n\n") {
                let block = String::from_utf8(self.buffer.drain(..end + 2).collect()).unwrap();
                let field = |name: &str| block.lines().find_map(|line| line.strip_prefix(name));
                let Some((id, data)) = field("id: ").zip(field("data: ")) else { continue };
                id.clone_into(&mut self.last_id);
                return serde_json::from_str(data).unwrap();
            }
            if self.response.is_none() {
                let open =
                    async || self.connect().await.filter(|response| response.status() == StatusCode::OK);
                let response = wait_until("the stream", TIMEOUT, open).await.unwrap();
                self.response = Some(response);
            }
            let chunk = self.response.as_mut().unwrap().chunk().await;
            match chunk {
                Ok(Some(chunk)) => self.buffer.extend_from_slice(&chunk),
                _ => self.disconnect(),
            }
        }
    }

    /// Reads up to and including the next item of a type.
    async fn until(&mut self, wanted: &str) -> Value {
        loop {
            let item = timeout(TIMEOUT, self.next()).await.expect("an item in time");
            match item["type"].as_str().unwrap() {
                "delta" if item["kind"] == self.kind => {
                    assert_eq!(item["offset"], self.text.len(), "{item}");
                    self.text += item["text"].as_str().unwrap();
                }
                "reset" => {
                    self.text.clear();
                    self.resets.push(item["reason"].as_str().unwrap().to_owned());
                }
                "committed" => self.committed.push(std::mem::take(&mut self.text)),
                _ => {}
            }
            if item["type"] == wanted {
                return item;
            }
            assert_ne!(item["type"], "ended", "no {wanted} came");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_arrive_before_their_answer_is_committed_and_resume() {
    let node = Fixture::with_vendor(simulated::Options::default(), rules(), "").await;
    node.vendor.hold_streams(true);
    let id = start(&node.node.url(), &agent("a story", "text")).await;
    let mut reader = Reader::new(&node.node.url(), &id, "text");
    assert_eq!(reader.until("delta").await["step"], "a");
    assert_eq!(node.get(&format!("/v1/sessions/{id}")).await.1["status"], "running");
    let (beginning, after) = (reader.text.clone(), reader.last_id.clone());
    assert!(node.get("/metrics").await.1.as_str().unwrap().contains("\norchestra_streams 1"));

    reader.disconnect();
    node.vendor.hold_streams(false);
    assert_eq!(reader.until("ended").await["status"], "completed");
    assert_eq!((&reader.committed, reader.resets.len()), (&vec![answer()], 0));
    assert_eq!(reader.connect().await.unwrap().status(), StatusCode::NO_CONTENT);

    // The leader has dropped the text by now.
    let mut client = SessionServiceClient::connect(format!("http://{}", node.grpc)).await.unwrap();
    let items = client.stream_session(StreamSessionRequest { id: id.clone(), after }).await.unwrap();
    let items: Vec<_> = items.into_inner().try_collect().await.unwrap();
    assert_eq!(items.iter().fold(beginning, |text, item| text + item.text()), answer());
    let (status, _) = node.get(&format!("/v1/sessions/{id}/stream?after=nonsense")).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);

    let id = start(&node.node.url(), &agent("something fenced", "json")).await;
    let mut reader = Reader::new(&node.node.url(), &id, "text");
    reader.until("ended").await;
    assert_eq!(reader.committed, [r#"{"a":1}"#]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fallback_to_another_provider_resets_the_tokens() {
    let temp = tempfile::tempdir().unwrap();
    let broken = vendor(simulated::Options { truncate_rate: 1.0, ..Default::default() }).await;
    let sound = vendor(simulated::Options::default()).await;
    let config = chaos::crash::node_config(&[broken.base_url(), sound.base_url()], 30_000);
    let (http, grpc) = (free_address().unwrap(), free_address().unwrap());
    let node = NodeProcess::start(temp.path(), http, grpc, &config).await.unwrap();
    broken.hold_streams(true);
    let id = start(&node.url(), &agent("a story", "text")).await;
    let mut reader = Reader::new(&node.url(), &id, "text");
    reader.until("delta").await;

    sound.hold_streams(true);
    broken.hold_streams(false);
    assert_eq!(reader.until("reset").await["reason"], "restarted");
    sound.hold_streams(false);
    reader.until("ended").await;
    assert_eq!(reader.committed, [answer()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_resets_the_tokens_and_doubles_none() {
    let temp = tempfile::tempdir().unwrap();
    let vendor = vendor(simulated::Options::default()).await;
    let config =
        chaos::crash::node_config(&[vendor.base_url()], 30_000).replace("[node]\n", "[node]\nregion = 1\n");
    let mut cluster = Cluster::start(temp.path(), 3, &config).await.unwrap();
    cluster.until_balanced().await.unwrap();
    let router = router(temp.path(), &cluster).await;
    vendor.hold_streams(true);
    let id = start(&cluster.url(0), &agent("a story", "text")).await;
    let leader = cluster.until_leader(id.parse::<ids::SessionId>().unwrap().shard().0).await.unwrap();
    let mut readers = [cluster.url((leader + 1) % 3), router.url()].map(|url| Reader::new(&url, &id, "text"));
    for reader in &mut readers {
        reader.until("delta").await;
    }

    cluster.kill(leader).unwrap();
    for reader in &mut readers {
        reader.until("reset").await;
        assert!(reader.until("delta").await["dispatch"].as_u64().unwrap() > 1);
    }
    vendor.hold_streams(false);
    for reader in &mut readers {
        reader.until("ended").await;
        assert_eq!(reader.committed, [answer()]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_command_prints_is_streamed_through_a_router() {
    let temp = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(temp.path(), 1, "[node]\nregion = 1\nshards = 2\n").await.unwrap();
    let router = router(temp.path(), &cluster).await;
    let gate = temp.path().join("gate");
    let script = r#"printf 'first ' >&2; until [ -e "$0" ]; do sleep 0.02; done; echo last >&2; echo 7"#;
    let _worker = WorkerProcess::start(&router.url(), "q", &["sh", "-c", script, gate.to_str().unwrap()]);
    let id = start(&router.url(), &one_task()).await;
    let mut reader = Reader::new(&router.url(), &id, "output");
    assert_eq!(reader.until("delta").await["text"], "first ");

    std::fs::write(&gate, "").unwrap();
    assert_eq!(reader.until("ended").await["status"], "completed");
    let mut late = Reader::new(&cluster.url(0), &id, "output");
    late.until("ended").await;
    assert_eq!([reader.committed, late.committed], [["first last\n"], ["first last\n"]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_belongs_to_its_tenant() {
    let (mut node, [own, other]) = Fixture::with_tenants().await;
    node.set_token(Some(&own));
    let id = node.start_inline(&agent("hello", "text"), &json!({})).await;
    let request = || node.request(Method::GET, &format!("/v1/sessions/{id}/stream"));
    assert!(request().send().await.unwrap().text().await.unwrap().contains("event: committed"));
    node.set_token(Some(&other));
    assert_eq!(node.get(&format!("/v1/sessions/{id}/stream")).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_shows_tokens_with_escapes() {
    let node = Fixture::with_vendor(simulated::Options::default(), rules(), "").await;
    std::fs::write(node.directory().join("w.yaml"), agent("an alarm", "text").to_string()).unwrap();
    let run = async |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_orchestra"));
        command.args(arguments).current_dir(node.directory()).env("ORCHESTRA_URL", node.node.url());
        let output = command.output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
    };
    let tokens = "a | red \\u001b[31m\n";
    let [stdout, stderr] = run(&["start", "--file", "w.yaml", "--wait"]).await;
    assert!(stderr.contains(tokens) && !stdout.contains("a | "), "{stdout}\n{stderr}");

    let [stdout, stderr] = run(&["start", "--file", "w.yaml", "--wait", "--output", "json"]).await;
    assert!(!stderr.contains("a | "), "{stderr}");
    let session: Value = serde_json::from_str(&stdout).unwrap();
    assert_eq!(run(&["sessions", "stream", session["id"].as_str().unwrap()]).await[0], tokens);
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_are_counted_apart_from_other_waiting_requests() {
    let node = Fixture::start("[http]\nwaiting_per_tenant = 1\n").await;
    let id = start(&node.node.url(), &one_task()).await;
    let open = async |route: &str| {
        let request = node.request(Method::GET, &format!("/v1/sessions/{id}/{route}"));
        request.header("accept", "text/event-stream").send().await.unwrap()
    };
    let responses = [open("stream").await, open("events").await, open("stream").await];
    assert_eq!(responses.each_ref().map(|response| response.status().as_u16()), [200, 200, 429]);
}
