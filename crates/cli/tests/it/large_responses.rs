//! Large values at the MCP server, at the OpenAI-compatible endpoint and as result files.

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::{
    command_line::{run, text},
    fixture::Fixture,
    large_values::{document, process_status},
};

const ECHO: &str = "name: echo\nexpose: mcp\ninputs: {value: {type: TYPE}}\n\
                    steps: [{id: a, value: input.value}]\n";

/// A node with a workflow `echo-TYPE` for each type.
async fn node_with_echoes(types: &[&str]) -> Fixture {
    let node = Fixture::start("").await;
    for kind in types {
        let source = ECHO.replace("TYPE", kind).replace("echo", &format!("echo-{kind}"));
        std::fs::write(node.directory().join("echo.yaml"), source).unwrap();
        let applied = run(&node, &["workflows", "apply", "echo.yaml"]);
        assert!(applied.status.success(), "{}", text(&applied));
    }
    node
}

fn call(node: &Fixture, tool: &str, arguments: Value) -> reqwest::RequestBuilder {
    let mut message = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": tool}});
    message["params"]["arguments"] = arguments;
    node.request(Method::POST, "/mcp").json(&message)
}

async fn echo(node: &Fixture, kind: &str, value: &Value) -> Value {
    let (status, mut response) =
        node.send(call(node, &format!("echo-{kind}"), json!({"value": value}))).await;
    assert!(
        status == StatusCode::OK && response["result"]["isError"] == false,
        "{:.500}",
        response.to_string()
    );
    response["result"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn large_results_keep_their_forms() {
    let (node, long) = (node_with_echoes(&["string", "object"]).await, document(600 << 10) + "\u{2028}");
    assert!(echo(&node, "string", &json!(long)).await["content"][0]["text"] == long);
    let blocks = json!({"content": [{"type": "text", "text": long}]});
    assert!(echo(&node, "object", &blocks).await["content"] == blocks["content"]);

    let files = json!({"files": [{"path": "a", "content": "b"}, {"path": "long", "content": long}]});
    let result = echo(&node, "object", &files).await;
    assert!(result["structuredContent"] == files);
    assert!(result["content"][0]["text"].as_str().unwrap().parse::<Value>().unwrap() == files);
    let id = result["_meta"]["orchestra/session"].as_str().unwrap();
    assert!(node.get(&format!("/v1/sessions/{id}/files/long")).await.1 == long);
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_readers_of_a_tool_hold_no_copies_of_its_result() {
    const READERS: usize = 24;
    let node = node_with_echoes(&["string"]).await;
    let result = echo(&node, "string", &json!("x".repeat(7 << 20))).await;
    let (before, mut unread) = (process_status(&node, "VmRSS:"), Vec::new());
    for _ in 0..READERS {
        let get = call(&node, "orchestra_get", json!({"session": result["_meta"]["orchestra/session"]}));
        unread.push(get.send().await.unwrap().error_for_status().unwrap());
    }
    let kibibytes = process_status(&node, "VmRSS:").saturating_sub(before);
    assert!(kibibytes < READERS * (3 << 10), "{kibibytes} KiB");
}

#[tokio::test(flavor = "multi_thread")]
async fn values_that_are_too_dense_to_decode_are_accepted() {
    let node = Fixture::start("").await;
    let source = "name: rows\nexpose: [mcp, openai]\ninputs: {rows: {type: list}, prompt: {type: string}}\n\
                  steps: [{id: a, value: input.prompt}]\n";
    std::fs::write(node.directory().join("rows.yaml"), source).unwrap();
    let applied = run(&node, &["workflows", "apply", "rows.yaml"]);
    assert!(applied.status.success(), "{}", text(&applied));

    let rows = format!("[{}0]", r#"{"a":1},"#.repeat(250_000));
    assert!(workflow::footprint::check(rows.as_bytes()).is_err());
    let post = async |path: &str, body: Value| {
        let request = node.request(Method::POST, path).header("content-type", "application/json");
        node.send(request.body(body.to_string().replace(r#""ROWS""#, &rows))).await.1
    };
    let params = json!({"name": "rows", "arguments": {"rows": "ROWS", "prompt": "hello"}});
    let called =
        post("/mcp", json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params})).await;
    assert_eq!(called["result"]["content"][0]["text"], "hello", "{called}");
    let messages = json!([{"role": "user", "content": "hello"}]);
    let chat = json!({"model": "workflow:rows", "messages": messages, "rows": "ROWS"});
    let answer = post("/v1/chat/completions", chat).await;
    assert_eq!(answer["choices"][0]["message"]["content"], "hello", "{answer}");
}
