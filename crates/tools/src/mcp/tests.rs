//! Servers on pipes. The clock is paused, so it moves only when client and server have nothing left to do.

use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

use super::*;

/// Connects to a server that reads nothing until it has started, and answers each request with some messages.
async fn connect(
    startup: Duration,
    mut respond: impl FnMut(&Value) -> Vec<Value> + Send + 'static,
) -> Connection {
    let ((output, mut responses), (input, requests)) =
        (tokio::io::duplex(1 << 16), tokio::io::duplex(1 << 16));
    tokio::spawn(async move {
        tokio::time::sleep(startup).await;
        let mut lines = BufReader::new(requests).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            let request: Value = line.parse().unwrap();
            if !request["id"].is_null() {
                for message in respond(&request) {
                    responses.write_all(format!("{message}\n").as_bytes()).await.unwrap();
                }
            }
        }
    });
    Box::pin(Connection::over_pipes(output, input, 1 << 16)).await.unwrap()
}

fn success(request: &Value, result: Value) -> Value {
    json!({"jsonrpc": "2.0", "id": request["id"], "result": result})
}

fn refusal(request: &Value) -> Value {
    json!({"jsonrpc": "2.0", "id": request["id"], "error": {"code": -32_601, "message": "unknown"}})
}

/// The answer of a server that has only the newest protocol, and one tool.
fn newest(request: &Value, tool: &str, ttl_ms: u64) -> Value {
    let mut result = match request["method"].as_str().unwrap() {
        "server/discover" => json!({"supportedVersions": ["2026-07-28"], "capabilities": {"tools": {}}}),
        "tools/list" => {
            json!({"tools": [{"name": tool, "inputSchema": {"type": "object"}, "outputSchema": {"type": "array"}}]})
        }
        _ => return refusal(request),
    };
    (result["resultType"], result["ttlMs"], result["cacheScope"]) =
        ("complete".into(), ttl_ms.into(), "private".into());
    success(request, result)
}

async fn has_tool(connection: &Connection, tool: &str) -> bool {
    connection.list().await.unwrap().get(tool).is_some()
}

#[tokio::test(start_paused = true)]
async fn a_server_without_a_handshake_may_be_slow_to_start() {
    let connection = connect(Duration::from_secs(45), |request| vec![newest(request, "echo", 0)]).await;
    assert!(has_tool(&connection, "echo").await);
}

#[tokio::test(start_paused = true)]
async fn the_list_that_a_worker_returns_has_no_output_schemas() {
    let connection = connect(Duration::ZERO, |request| vec![newest(request, "echo", 0)]).await;
    let expected = json!({"echo": {"description": "", "arguments": {"type": "object"}}});
    assert_eq!(*connection.list().await.unwrap(), expected);
}

#[tokio::test(start_paused = true)]
async fn a_list_is_kept_for_as_long_as_its_server_says_within_bounds() {
    for (ttl_ms, kept_ms) in [(0, 1_000), (5_000, 5_000), (3_600_000, 30_000)] {
        let mut lists = 0;
        let connection = connect(Duration::ZERO, move |request| {
            lists += u32::from(request["method"] == "tools/list");
            vec![newest(request, &format!("v{lists}"), ttl_ms)]
        })
        .await;
        for (pause_ms, tool) in [(0, "v1"), (kept_ms - 100, "v1"), (200, "v2")] {
            tokio::time::advance(Duration::from_millis(pause_ms)).await;
            assert!(has_tool(&connection, tool).await, "{ttl_ms} ms, after {pause_ms} ms more");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_notification_of_a_change_ends_the_use_of_a_list() {
    let mut tool = "old";
    let connection = connect(Duration::ZERO, move |request| match request["method"].as_str().unwrap() {
        "initialize" => {
            let result = json!({"protocolVersion": "2025-11-25", "capabilities": {"tools": {"listChanged": true}},
                "serverInfo": {"name": "s", "version": "1"}});
            vec![success(request, result)]
        }
        "tools/list" => vec![success(request, json!({"tools": [{"name": tool, "inputSchema": {}}]}))],
        "tools/call" => {
            tool = "new";
            let change = json!({"jsonrpc": "2.0", "method": "notifications/tools/list_changed"});
            vec![change, success(request, json!({"content": []}))]
        }
        _ => vec![refusal(request)],
    })
    .await;
    Box::pin(connection.call("old", json!({}), "key")).await.unwrap();
    // The library passes the notification on in a task of its own.
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert!(has_tool(&connection, "new").await);
}
