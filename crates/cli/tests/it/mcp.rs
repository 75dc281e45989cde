//! MCP servers that are written with the official Python SDK, over HTTP and through a worker.

use std::process::{Command, Stdio};

use providers::simulated::{Options, Rule};
use serde_json::{Value, json};
use testkit::{Daemon, free_address, python_with, wait_until};

use crate::{
    fixture::{Fixture, TIMEOUT},
    http_steps::{LOOPBACK, run},
    workers::{WorkerProcess, events, of_type},
};

const SERVER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/mcp_server.py");

/// Uses the server over both transports, with the SDK in this environment of the Makefile.
async fn use_server(environment: &str) {
    let Some(python) = python_with(environment) else { return };
    let address = free_address().unwrap();
    let mut server = Command::new(&python);
    server.args([SERVER, &address.port().to_string()]).stdout(Stdio::null()).stderr(Stdio::null());
    let _server = Daemon::spawn(&mut server).unwrap();
    let rule = |contains: &str, reply: &str| Rule { contains: contains.into(), reply: reply.into() };
    let rules = vec![rule("refunds take 14 days", "Two weeks."), rule("Error executing tool", "Sorry.")];
    let config = format!(
        "{LOOPBACK}[tools.allow]\nmcp = ['handbook']\n[tools.mcp.handbook]\nurl = 'http://{address}/mcp'\n"
    );
    let node =
        Fixture::with_vendor(Options { latency_max_ms: 2, ..Options::default() }, rules, &config).await;
    let options = ["--endpoints", &format!("http://{}", node.grpc), "--queue", "handbook", "--mcp"];
    let _worker = WorkerProcess::with_options(&options, &[python.to_str().unwrap(), SERVER]);
    let listens = async || tokio::net::TcpStream::connect(address).await.ok();
    wait_until("the MCP server to listen", TIMEOUT, listens).await.unwrap();

    for way in ["server", "queue"] {
        let agent = |tool: &str| {
            let tools = json!([{"mcp": {way: "handbook", "tools": [tool]}}]);
            json!({"agent": {"role": "support", "prompt": "How long does it take?", "tools": tools}})
        };
        let done = run(&node, agent("search"), json!({})).await;
        assert_eq!(done["output"], "Two weeks.", "{way}: {done}");
        // Only the server's schema tells the model about `topic`.
        let events = events(&node, done["id"].as_str().unwrap()).await;
        let call = &of_type(&events, "tools_called")[0]["data"]["calls"][0];
        assert!(call["tool"] == "search" && call["arguments"]["topic"].is_string(), "{way}: {call}");
        assert_eq!(run(&node, agent("broken"), json!({})).await["output"], "Sorry.", "{way}");

        let step = |tool: &str| json!({"mcp": {way: "handbook", "tool": tool, "arguments": "input"}});
        for count in [0, 1, 2] {
            let done = run(&node, step("pages"), json!({"count": count})).await;
            assert_eq!(done["output"], json!({"result": (0..count).collect::<Value>()}), "{way}: {done}");
        }
        for (tool, code) in [("broken", "tool_error"), ("absent", "tool_unknown")] {
            let failed = run(&node, step(tool), json!({})).await;
            assert_eq!(failed["error"]["code"], code, "{way}: {failed}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_uses_the_tools_of_a_server_with_the_newest_mcp() {
    Box::pin(use_server("mcp-2")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_uses_the_tools_of_an_mcp_server_with_a_handshake() {
    Box::pin(use_server("mcp-1")).await;
}
