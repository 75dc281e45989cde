//! What the command line shows of sessions, and how it finds them and their node.

use std::{
    io::{Read as _, Write as _},
    process::{Child, Command, Stdio},
    sync::{Arc, Mutex},
};

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::wait_until;

use crate::{
    command_line::{run, text},
    fixture::{Fixture, TIMEOUT},
    workers::WorkerProcess,
};

const QUESTION: &str = "approve this?";

/// A command in a terminal, which `script` of util-linux provides.
struct Terminal {
    child: Child,
    screen: Arc<Mutex<Vec<u8>>>,
}

impl Terminal {
    fn run(url: &str, args: &str) -> Self {
        let command = format!("stty cols 100; {} {args}", env!("CARGO_BIN_EXE_orchestra"));
        let mut script = Command::new("script");
        script.args(["-qec", &command, "/dev/null"]).env("ORCHESTRA_URL", url);
        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (mut stdout, screen) = (child.stdout.take().unwrap(), Arc::new(Mutex::new(Vec::new())));
        let written = Arc::clone(&screen);
        std::thread::spawn(move || {
            let mut chunk = [0; 4096];
            while let Ok(count @ 1..) = stdout.read(&mut chunk) {
                written.lock().unwrap().extend_from_slice(&chunk[..count]);
            }
        });
        Self { child, screen }
    }

    /// Waits for a text, and returns all that has appeared since the last call.
    async fn until(&self, expected: &str) -> String {
        let shown = || String::from_utf8_lossy(&self.screen.lock().unwrap()).into_owned();
        let waited =
            wait_until(expected, TIMEOUT, async || Some(shown()).filter(|shown| shown.contains(expected)));
        let shown = waited.await.unwrap_or_else(|error| panic!("{error}\n{}", shown()));
        self.screen.lock().unwrap().clear();
        shown
    }

    fn answer(&mut self, typed: &str) {
        writeln!(self.child.stdin.as_mut().unwrap(), "{typed}").unwrap();
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        self.child.wait().unwrap();
    }
}

async fn apply(node: &Fixture, workflow: &Value) {
    let (status, body) = node
        .send(
            node.request(Method::POST, "/v1/workflows")
                .header("content-type", "application/yaml")
                .body(workflow.to_string()),
        )
        .await;
    assert!(status.is_success(), "{body}");
}

/// A workflow that asks for the approval of each item of its input, all at once.
fn refunds() -> Value {
    let steps =
        json!([{"id": "request", "value": "item"}, {"id": "decision", "wait": {"approval": "request"}}]);
    json!({"name": "refunds", "steps": [{"id": "each", "map": {"items": "input", "parallel": 200, "steps": steps}}]})
}

fn inbox(node: &Fixture, args: &[&str]) -> Value {
    let listed = run(node, &[&["inbox", "--output", "json"], args].concat());
    serde_json::from_slice(&listed.stdout).unwrap_or_else(|_| panic!("{}", text(&listed)))
}

async fn until_approvals(node: &Fixture, count: usize) -> Vec<Value> {
    let listed = async || inbox(node, &[])["approvals"].as_array().filter(|all| all.len() == count).cloned();
    wait_until("the approvals", TIMEOUT, listed).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_question_shows_the_whole_value_of_its_own_approval() {
    let node = Fixture::start("").await;
    apply(&node, &refunds()).await;
    let input = json!([{"lines": vec![0; 60], "amount": 60}, {"lines": vec![0; 60], "amount": 9000}]);
    let start = format!("start --workflow refunds --idempotency-key k --input {input}");
    assert!(run(&node, &start.split(' ').collect::<Vec<_>>()).status.success());
    until_approvals(&node, 2).await;
    let start = start.replace("--input ", "--wait --input '") + "'";
    let mut terminal = Terminal::run(&node.node.url(), &start);
    for _ in 0..2 {
        let shown = terminal.until(QUESTION).await;
        let amount = if shown.contains("each[0]/decision: approve this?") { 60 } else { 9000 };
        assert!(shown.contains(&format!("\"amount\": {amount}\r")), "{shown}");
        assert_eq!(shown.matches("amount").count(), 1, "{shown}");
        terminal.answer("y");
    }
    terminal.until("completed: ").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_approval_is_asked_for_again_after_a_retry() {
    let node = Fixture::start("").await;
    apply(&node, &refunds()).await;
    let start = "start --workflow refunds --input '[60]' --idempotency-key k --wait";
    for (typed, ended) in [("n", "failed: "), ("y", "completed: ")] {
        let mut terminal = Terminal::run(&node.node.url(), start);
        terminal.until(QUESTION).await;
        terminal.answer(typed);
        terminal.until(ended).await;
        assert!(run(&node, &["sessions", "retry", "--workflow", "refunds"]).status.success());
    }
}

const SESSION: &str = "ses_00000_00000000000000000001";
const TIME: &str = "2030-01-01T00:00:00.000000Z";

fn fake_digest(number: u8) -> String {
    format!("{number:064}")
}

/// The description of a session with one waiting step, which has at least the fields in `step`.
fn description(step: &Value) -> Value {
    let mut pending = json!({"ref": "0.0", "status": "waiting", "attempt": 1, "waits_for": "an approval"});
    pending.as_object_mut().unwrap().extend(step.as_object().unwrap().clone());
    json!({
        "id": SESSION, "status": "waiting", "workflow": "code", "definition": fake_digest(0), "durability": "local",
        "created_at": TIME, "updated_at": TIME, "labels": {}, "events": 1, "coming": [pending], "providers": [],
        "usage": {"steps": 1, "tokens_in": 0, "tokens_out": 0, "cost_microusd": 0},
    })
}

/// Serves a session whose step waits for an approval, and which is described as in `described`. Each decision is
/// recorded and refused as that of a value that has changed.
async fn serve_waiting_session(described: Arc<Mutex<Value>>, decisions: Arc<Mutex<Vec<Value>>>) -> String {
    use axum::routing::{get, post};
    use futures_util::{StreamExt as _, stream};

    let events = async || {
        let event = json!({"seq": 0, "at": TIME, "type": "wait_started", "step": "ok", "data": {}, "hash": fake_digest(0)});
        let waits = Ok::<_, std::io::Error>(format!("data: {event}\n\n"));
        axum::body::Body::from_stream(stream::iter([waits]).chain(stream::pending()))
    };
    let step = Arc::clone(&described);
    let describe = move || std::future::ready(description(&step.lock().unwrap()).to_string());
    let approve = move |body: String| {
        decisions.lock().unwrap().push(serde_json::from_str(&body).unwrap());
        *described.lock().unwrap() =
            json!({"step": "ok", "approval": true, "value_url": "/large", "digest": fake_digest(2)});
        std::future::ready((StatusCode::CONFLICT, json!({"code": "approval_changed"}).to_string()))
    };
    let start = async || {
        json!({"id": SESSION, "position": 1, "durability": "local", "status": "running"}).to_string()
    };
    let routes = axum::Router::new()
        .route("/v1/sessions", post(start))
        .route("/large", get(async || "9000"))
        .route(&format!("/v1/sessions/{SESSION}/events"), get(events))
        .route(&format!("/v1/sessions/{SESSION}/describe"), get(describe))
        .route(&format!("/v1/sessions/{SESSION}/approve"), post(approve));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, routes).await });
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn the_terminal_decides_only_about_a_value_that_it_has_shown() {
    // The server has no such path, so the value cannot be fetched.
    let unseen = json!({"step": "ok", "approval": true, "value_url": "/missing", "digest": fake_digest(0)});
    let described = Arc::new(Mutex::new(unseen));
    let decisions = Arc::new(Mutex::new(Vec::new()));
    let url = serve_waiting_session(Arc::clone(&described), Arc::clone(&decisions)).await;
    let shown = Terminal::run(&url, "start task --wait")
        .until(&format!("orchestra sessions approve {SESSION} --step ok"))
        .await;
    assert!(!shown.contains(QUESTION), "{shown}");

    *described.lock().unwrap() =
        json!({"step": "ok", "approval": true, "value": 60, "digest": fake_digest(1)});
    let mut terminal = Terminal::run(&url, "start task --wait");
    terminal.until("60\r\nok: approve this?").await;
    terminal.answer("y");
    terminal.until("9000\r\nok: approve this?").await;
    assert_eq!(
        *decisions.lock().unwrap(),
        [json!({"decision": "approve", "step": "ok", "digest": fake_digest(1)})]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_inbox_lists_approvals_and_a_decision_can_name_a_digest() {
    let node = Fixture::start("").await;
    let long = format!("{} end", "word ".repeat(30));
    let id = node.start_inline(&refunds(), &json!([long])).await;
    until_approvals(&node, 1).await;
    // More than one page.
    node.start_inline(&refunds(), &json!((0..110).collect::<Vec<_>>())).await;
    let approvals = until_approvals(&node, 111).await;
    assert_eq!((&approvals[0]["session"], &approvals[0]["value"]), (&json!(id), &json!(long)));
    let limited = inbox(&node, &["--limit", "105"]);
    assert!(limited["approvals"] == json!(approvals[..105]) && limited["next_cursor"].is_string());
    let table = text(&run(&node, &["inbox", "--limit", "1"]));
    assert!(
        !table.contains(&long) && table.contains("shortened") && table.contains("there are more"),
        "{table}"
    );
    assert!(text(&run(&node, &["inbox", "--wide"])).contains(&long));

    let [digest, other] = [0, 1].map(|index| approvals[index]["digest"].as_str().unwrap());
    let described = text(&run(&node, &["sessions", "describe", &id]));
    assert!(described.contains(&long) && described.contains(digest), "{described}");
    let refused = text(&run(&node, &["sessions", "approve", &id, "--digest", other]));
    assert!(refused.contains("approval_changed"), "{refused}");
    assert!(run(&node, &["sessions", "approve", &id, "--digest", digest]).status.success());
    node.until(&id, &["completed"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn control_characters_and_markup_stay_text() {
    const TEXT: &str = "plain \u{1b}[31m\u{9b}2J\u{7}\u{7f}\r\u{202e}<img src=x> | [a](b)\n# title";
    let node = Fixture::start("").await;
    std::fs::write(node.directory().join("error.txt"), TEXT).unwrap();
    let script = format!("cat {}/error.txt >&2; exit 65", node.directory().display());
    let _worker = WorkerProcess::start(&format!("http://{}", node.grpc), "fails", &["sh", "-c", &script]);
    let input = json!(TEXT).to_string();
    let start = ["start", "--queue", "fails", "--input", &input, "--idempotency-key", "k", "--wait"];
    let failed: Value =
        serde_json::from_slice(&run(&node, &[&start[..], &["--output", "json"]].concat()).stdout).unwrap();
    assert_eq!(failed["input"], TEXT, "JSON keeps its value");
    let id = failed["id"].as_str().unwrap();
    assert!(run(&node, &["memory", "put", "notes", TEXT, "--key", TEXT]).status.success());
    let commands: [&[&str]; 10] = [
        &start,
        &["sessions", "get", id],
        &["sessions", "describe", id],
        &["sessions", "events", id, "--output", "json"],
        &["memory", "search", "notes"],
        &["memory", "export", "notes"],
        &["memory", "import", "notes", TEXT],
        &["export", id],
        &["export", id, "--format", "csv"],
        &["export", id, "--format", "markdown"],
    ];
    for args in commands {
        let shown = text(&run(&node, args));
        let is_raw = shown.contains(['\u{1b}', '\u{9b}', '\u{7}', '\u{7f}', '\r', '\u{202e}']);
        assert!(shown.contains("plain") && !is_raw, "{args:?}: {shown:?}");
    }
    for args in [["export", id, "--format=markdown"], ["memory", "search", "notes"], ["sessions", "get", id]]
    {
        let shown = text(&run(&node, &[&args[..], &["--output", "markdown"]].concat()));
        let has_markup = ["<img", "> |", "](", "\n# "].iter().any(|markup| shown.contains(markup));
        assert!(shown.contains("img src") && !has_markup, "{args:?}: {shown}");
    }
    // A program gets the content of a record as it is, and a terminal does not.
    assert!(run(&node, &["memory", "put", "notes", TEXT, "--key", "k"]).status.success());
    assert_eq!(text(&run(&node, &["memory", "get", "notes", "k"])), format!("{TEXT}\n"));
    Terminal::run(&node.node.url(), "memory get notes k").until(r"plain \u001b[31m").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn start_prints_the_answer_before_its_summary() {
    let node = Fixture::start("").await;
    apply(&node, &json!({"name": "echo", "steps": [{"id": "a", "value": "input"}]})).await;
    let files = json!({"files": [{"path": "a.txt", "content": "written"}], "note": 1});
    for (output, printed) in [
        (json!("On Tuesday.\nOr later."), "On Tuesday.\nOr later."),
        (json!("Ask for a\nsession with us"), "    Ask for a\n    session with us"),
        (json!([1]), "[\n  1\n]"),
        (files, "{\n  \"note\": 1\n}"),
    ] {
        let input = output.to_string();
        let shown =
            text(&run(&node, &["start", "--workflow", "echo", "--input", &input, "--wait", "--out", "out"]));
        assert!(
            shown.starts_with("session ") && shown.contains(&format!("\noutput:\n{printed}\ncompleted: ")),
            "{shown}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_other_machines_are_reached_through_a_proxy() {
    let node = Fixture::start("").await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = format!("http://{}", listener.local_addr().unwrap());
    let asked = Arc::new(Mutex::new(Vec::new()));
    let hosts = Arc::clone(&asked);
    // It answers like a standby, so that the next node is tried.
    let routes = axum::Router::new().fallback(move |uri: axum::http::Uri| {
        hosts.lock().unwrap().push(uri.host().unwrap().to_owned());
        std::future::ready(StatusCode::MISDIRECTED_REQUEST)
    });
    tokio::spawn(async move { axum::serve(listener, routes).await });
    for urls in [node.node.url(), format!("http://node.invalid,{}", node.node.url())] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_orchestra"));
        command.args(["workflows", "list", "--url", &urls]).env_remove("NO_PROXY").env_remove("no_proxy");
        let output = command.env("HTTP_PROXY", &proxy).env("http_proxy", &proxy).output().unwrap();
        assert!(output.status.success(), "{urls}: {}", text(&output));
    }
    assert_eq!(*asked.lock().unwrap(), ["node.invalid"]);
}
