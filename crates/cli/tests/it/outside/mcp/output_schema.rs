//! Results that miss the `outputSchema` of their tool, and schemas that cannot be used.

use serde_json::{Value, json};

use super::{SECRET, Seen, Server, count, node_with};
use crate::{fixture::Fixture, http_steps::run};

fn tools(request: &Seen) -> Value {
    let schemas = [
        ("plain", json!({"type": "object", "properties": {"n": {"type": "integer"}}})),
        ("bounded", json!({"properties": {"n": {"$ref": "#/$defs/n"}}, "$defs": {"n": {"minimum": 1}}})),
        ("sloppy", json!({"type": "dict", "required": ["absent"]})),
        ("remote", json!({"$ref": format!("{}/.well-known/schema", request.origin)})),
        ("word", json!("object")),
    ];
    schemas.into_iter().map(|(name, schema)| json!({"name": name, "outputSchema": schema})).collect()
}

/// A server whose tools return their arguments as the result, or else the header `Authorization` as `n`.
async fn start() -> (Server, Fixture) {
    let server = Server::start(|request, _| {
        let arguments = &request.message["params"]["arguments"];
        if request.is("tools/list") {
            request.result(json!({"tools": tools(request)}))
        } else if !request.is("tools/call") {
            request.answer()
        } else if arguments["content"].is_array() {
            request.result(arguments.clone())
        } else {
            request.result(structured(json!({"n": request.header("authorization")})))
        }
    })
    .await;
    let hosts = [server.origin.as_str()];
    let settings = server.settings(&["s"], "secret = 'key'")
        + &format!("[tools.secrets.key]\nvalue_env = 'KEY'\nhosts = {hosts:?}\ntenants = ['default']\n");
    let node = node_with(&settings, &[]).await;
    (server, node)
}

fn structured(content: Value) -> Value {
    json!({"content": [], "structuredContent": content})
}

async fn call(node: &Fixture, tool: &str, result: Value) -> Value {
    run(node, json!({"mcp": {"server": "s", "tool": tool, "arguments": "input"}}), result).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_that_misses_its_schema_is_kept_and_says_why() {
    let (server, node) = start().await;
    let cases = [
        ("plain", json!({"n": 1}), None),
        ("plain", json!({"n": "one"}), Some(r#"at /n: "one" is not of type "integer""#)),
        ("bounded", json!({"n": 1}), None),
        ("bounded", json!({"n": 0}), Some("at /n: 0 is less than the minimum of 1")),
    ];
    let calls = cases.len();
    for (tool, mut output, reason) in cases {
        let done = call(&node, tool, structured(output.clone())).await;
        if let Some(reason) = reason {
            output["_mismatch"] = json!(reason);
        }
        assert_eq!(done["output"], output, "{done}");
    }
    assert_eq!(count(&server.seen(), "/s", "tools/call"), calls);

    let echoed = call(&node, "plain", json!({})).await;
    assert_eq!(echoed["output"]["_mismatch"], r#"at /n: "Bearer [redacted]" is not of type "integer""#);
    assert!(!echoed.to_string().contains(SECRET), "{echoed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn text_and_errors_stay_as_they_are() {
    let (_server, node) = start().await;
    let content = json!([{"type": "text", "text": "No index."}]);
    let done = call(&node, "plain", json!({"content": content})).await;
    assert_eq!(done["output"], "No index.", "{done}");
    let failure = json!({"content": content, "structuredContent": {"n": "one"}, "isError": true});
    let failed = call(&node, "plain", failure).await;
    assert_eq!(failed["error"]["code"], "tool_error", "{failed}");
    assert!(failed["error"]["message"].as_str().unwrap().ends_with("No index."), "{failed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schema_that_cannot_be_used_checks_nothing_and_fetches_nothing() {
    let (server, node) = start().await;
    let names = ["sloppy", "remote", "word"];
    for tool in names {
        let done = call(&node, tool, structured(json!({"n": 1}))).await;
        assert_eq!(done["output"], json!({"n": 1}), "{tool}: {done}");
    }
    let seen = server.seen();
    assert_eq!(count(&seen, "/s", "tools/call"), names.len());
    assert!(seen.iter().all(|request| request.path == "/s"), "the node has followed a reference");
}
