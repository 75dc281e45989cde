//! The commands that read JSON Lines.

use std::{
    io::{Read as _, Write as _},
    process::{Command, Output, Stdio},
};

use reqwest::Method;
use serde_json::{Value, json};

use crate::{
    command_line::{run, text},
    fixture::Fixture,
};

/// Runs a command whose last argument is standard input.
fn pipe(node: &Fixture, args: &[&str], input: &[u8]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_orchestra"));
    command.args(args).arg("-").env("ORCHESTRA_URL", node.node.url());
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    child.wait_with_output().unwrap()
}

/// As the `>` of Windows PowerShell writes it, with an empty line after each one.
fn from_powershell(lines: &str) -> Vec<u8> {
    format!("\u{feff}{lines}").replace('\n', "\r\n\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

async fn sessions(node: &Fixture) -> usize {
    node.get("/v1/sessions?limit=500").await.1["sessions"].as_array().unwrap().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_reader_of_json_lines_takes_what_editors_write() {
    let node = Fixture::start("").await;
    let start = ["start", "--queue", "mail", "--idempotency-key", "k", "--inputs"];
    let started = text(&pipe(&node, &start, "\"Zoë\"\n2\n".as_bytes()));
    assert_eq!(text(&pipe(&node, &start, &from_powershell("\"Zoë\"\n2\n"))), started);
    assert_eq!((started.lines().count(), sessions(&node).await), (2, 2), "{started}");

    let exported = text(&run(&node, &["export"]));
    let other = Fixture::start("").await;
    let imported = pipe(&other, &["import"], &from_powershell(&exported));
    assert_eq!((imported.status.code(), sessions(&other).await), (Some(0), 2), "{}", text(&imported));

    let records = r#"{"key": "short", "content": "Zoë", "expires_at": "2099-01-01 01:00:00+01:00"}
        {"content": "no key", "tags": []}
        {"content": "gone", "expires_at": "2001-01-01T00:00:00Z"}"#;
    let imported = text(&pipe(&node, &["memory", "import", "faq"], &from_powershell(records)));
    assert_eq!(imported, "2 records written, 1 expired\nwarning: unknown field `tags` is not imported\n");
    let (_, record) = node.get("/v1/memory/faq/record?key=short").await;
    assert_eq!(record["content"], "Zoë");
    let expires_at = record["expires_at"].as_str().unwrap();
    assert!(("2098-12-31T23:59".."2099-01-01T00:01").contains(&expires_at), "{record}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_of_all_sessions_leaves_out_those_that_are_removed_meanwhile() {
    let (node, mut ids) = (Fixture::start("").await, Vec::new());
    let workflow = json!({"name": "w", "steps": [{"id": "a", "value": "1"}]});
    for _ in 0..20 {
        let id = node.start_inline(&workflow, &json!("x".repeat(200_000))).await;
        node.until(&id, &["completed"]).await;
        ids.push(id);
    }
    // Its first line is larger than the pipe, so it waits there.
    let mut command = Command::new(env!("CARGO_BIN_EXE_orchestra"));
    command.arg("export").env("ORCHESTRA_URL", node.node.url()).stdout(Stdio::piped());
    let (mut export, mut lines) = (command.spawn().unwrap(), vec![0]);
    export.stdout.as_mut().unwrap().read_exact(&mut lines).unwrap();
    for id in &ids {
        let path = format!("/v1/sessions/{id}");
        assert!(node.send(node.request(Method::DELETE, &path)).await.0.is_success());
    }
    let output = export.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0));
    lines.extend(output.stdout);
    let exported: Vec<Value> =
        serde_json::Deserializer::from_slice(&lines).into_iter().map(Result::unwrap).collect();
    assert!((1..ids.len()).contains(&exported.len()), "{} sessions", exported.len());
    assert!(exported.iter().all(|session| session["export"].is_object()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_line_names_itself_before_anything_is_started_or_written() {
    let node = Fixture::start("").await;
    let id = node.start_inline(&json!({"name": "w", "steps": [{"id": "a", "value": "1"}]}), &json!(1)).await;
    let exported: Value = serde_json::from_slice(&run(&node, &["export", &id]).stdout).unwrap();
    let mut damaged = exported.clone();
    damaged["export"]["history"] = "AAAA".into();
    let (task, record) = (json!({"task": "t"}), json!({"content": "c"}));
    let large = format!("\"{}\"", "x".repeat(64 << 20));
    let cases: [(&[&str], &Value, &str, &str); 6] = [
        (&["start", "--queue", "mail", "--inputs"], &task, "# the second list", "not JSON"),
        (&["start", "--queue", "mail", "--inputs"], &task, &large, "input: expected at most"),
        (&["start", "--inputs"], &task, r#"{"task": 7}"#, "input.task: expected a string"),
        (&["memory", "import", "faq"], &record, r#"{"content": "c", "expires_at": "soon"}"#, "expires_at:"),
        (&["import"], &exported, "{}", "no `export`"),
        (&["import"], &exported, &damaged.to_string(), "invalid_request: history:"),
    ];
    for (args, good, bad, reason) in cases {
        // More lines than are sent at once.
        let refused = pipe(&node, args, format!("{}\n{bad}\n", format!("{good}\n").repeat(70)).as_bytes());
        let is_named = text(&refused).contains(&format!("standard input: line 72: {reason}"));
        assert!(refused.status.code() == Some(1) && is_named, "{args:?}: {}", text(&refused));
    }
    assert_eq!(sessions(&node).await, 1);
    assert_eq!(node.get("/v1/memory").await.1["namespaces"], json!([]));
}
