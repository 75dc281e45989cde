use std::{
    io::Write as _,
    sync::atomic::{AtomicBool, Ordering},
};

use axum::{
    body::Body,
    extract::Path,
    http::{HeaderMap, StatusCode, header::CONTENT_TYPE},
    response::{IntoResponse as _, Response},
};
use flate2::{
    Compression,
    write::{GzEncoder, ZlibEncoder},
};
use headroom::Headroom;
use serde_json::json;
use workflow::{Spec, Task};

use super::*;
use crate::{AllowList, McpServer};

const LEN: usize = 1 << 20;

/// Without its length.
fn streamed(media_type: &'static str, text: String) -> Response {
    let body = Body::from_stream(futures_util::stream::iter([Ok::<_, std::convert::Infallible>(text)]));
    ([(CONTENT_TYPE, media_type)], body).into_response()
}

/// A document, and an MCP server whose tools return it as JSON, as an event, and on a resumed stream.
async fn respond(request: String) -> Response {
    let text = "x".repeat(LEN);
    let Ok(request) = request.parse::<Value>() else { return streamed("text/plain", text) };
    let (id, params) = (&request["id"], &request["params"]);
    assert!(params["_meta"]["orchestra/ticket"].is_null());
    let tool = |name| json!({"name": name, "inputSchema": {"type": "object"}});
    let result = match request["method"].as_str().unwrap() {
        _ if id.is_null() => return StatusCode::ACCEPTED.into_response(),
        "initialize" => json!({"protocolVersion": params["protocolVersion"], "capabilities": {"tools": {}},
            "serverInfo": {"name": "documents", "version": "1"}}),
        "tools/list" => json!({"tools": [tool("json"), tool("events"), tool("resumed"), tool("sloppy")]}),
        "tools/call" if params["name"] == "resumed" => {
            return streamed("text/event-stream", format!("id: {id}\nretry: 1\n\n"));
        }
        "tools/call" if params["name"] == "sloppy" => json!({"content": [
            {"type": "text", "text": "Three files.", "annotations": {"audience": "user"}},
            {"type": "image", "data": "iVBORw0KGgo="},
            {"type": "audio", "data": "AAAA"},
            {"type": "resource", "resource": {"blob": "AAAA", "mimeType": "application/pdf"}},
            {"type": "resource_link", "uri": "file:///a", "name": "a"},
            {"type": "video"},
        ]}),
        "tools/call" => json!({"content": [{"type": "text", "text": text}]}),
        _ => {
            let error = json!({"jsonrpc": "2.0", "id": id, "error": {"code": -32_601, "message": "unknown"}});
            return streamed("application/json", error.to_string());
        }
    };
    let message = json!({"jsonrpc": "2.0", "id": id, "result": result});
    if params["name"] == "events" {
        return streamed("text/event-stream", format!(": hello\n\nevent: message\ndata: {message}\n\n"));
    }
    streamed("application/json", message.to_string())
}

/// The result of the call whose id is that of the last event.
async fn resume(headers: HeaderMap) -> Response {
    let id: Value = headers["last-event-id"].to_str().unwrap().parse().unwrap();
    let result = json!({"content": [{"type": "text", "text": "x".repeat(LEN)}]});
    let message = json!({"jsonrpc": "2.0", "id": id, "result": result});
    streamed("text/event-stream", format!("data: {message}\n\n"))
}

/// A page in a charset or a compression that nobody has asked for.
async fn encoded(Path(name): Path<String>) -> Response {
    let gzip = |bytes: &[u8]| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    };
    let (media_type, coding, body) = match name.as_str() {
        "gzip" => ("text/plain", "gzip", gzip(&vec![b'x'; LEN])),
        "euros" => ("text/plain; charset=windows-1252", "identity", vec![0x80; LEN / 3 + 1]),
        "both" => ("text/csv; Charset=\"ISO-8859-1\"", "gzip", gzip(b"Z\xfcrich")),
        "members" => ("text/plain", "X-Gzip", [gzip(b"one "), gzip(b"two")].concat()),
        "cut" => ("text/plain", "gzip", gzip(b"one two")[..15].to_vec()),
        "deflate" => {
            let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(b"[1]").unwrap();
            ("application/json", "deflate", encoder.finish().unwrap())
        }
        "wide" => ("application/json; charset=utf-16le", "identity", b"[\x002\x00]\x00".to_vec()),
        "mislabelled" => ("text/plain; charset=iso-8859-1", "utf-8", "Zürich".into()),
        "invalid" => ("text/plain; charset=shift_jis", "identity", vec![0xff]),
        _ => ("application/json", "br", vec![1, 2, 3]),
    };
    ([("content-type", media_type), ("content-encoding", coding)], body).into_response()
}

async fn start() -> (Tools, String) {
    let routes = axum::Router::new().route("/", axum::routing::post(respond).get(resume));
    start_with(routes.route("/{name}", axum::routing::post(encoded))).await
}

/// Tools that may call a server of this test, and its origin.
async fn start_with(routes: axum::Router) -> (Tools, String) {
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let origin = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, routes).into_future());
    let policy = Policy {
        default: AllowList {
            hosts: vec![origin.parse().unwrap()],
            mcp: vec!["s".into()],
            ..AllowList::default()
        },
        servers: BTreeMap::from([(
            "s".to_owned(),
            McpServer { url: origin.parse().unwrap(), secret: None, oauth: None },
        )]),
        ..Policy::default()
    };
    let mut guard = Guard::default();
    guard.allow("127.0.0.1", "127.0.0.1").unwrap();
    (Tools::new(policy, guard, Redactor::default()).unwrap(), origin)
}

/// Gets a document from the path or the tool that `way` names.
async fn fetch(
    (tools, origin): &(Tools, String),
    way: &str,
    intake: &Arc<Intake>,
    bytes_max: usize,
) -> Result<Bytes, Error> {
    let timeout = Duration::from_secs(30);
    let caller = Caller { tenant: "a".into(), idempotency_key: "k".into(), timeout, bytes_max };
    if !way.starts_with('/') {
        let check = |_: Value, _: String| std::future::ready(None::<String>);
        return tools.mcp(&caller, intake, ("s", way), json!({}), Audience::Workflow, check).await;
    }
    let source = format!("name: w\nsteps: [{{id: a, http: {{post: '{origin}{way}'}}}}]");
    let spec = Spec::parse(&workflow::compile("w", &source).unwrap().nodes[0].spec).unwrap();
    let Task::Http(call) = &spec.task else { panic!("no request") };
    let request =
        HttpRequest { call, values: Vec::new(), query: Vec::new(), headers: Vec::new(), body: None };
    tools.http(&caller, intake, request).await
}

fn pool() -> headroom::Pool {
    Headroom::new(LEN).pool(headroom::Use::Results)
}

#[tokio::test]
async fn a_response_waits_for_memory_and_keeps_it_until_its_intake_is_dropped() {
    let (server, pool) = (start().await, pool());
    for way in ["/", "/gzip", "/euros", "json", "events", "resumed"] {
        let (all, intake) = (pool.reserve("b", LEN).await, Arc::new(Intake::new(pool.clone(), "a")));
        let mut fetching = Box::pin(fetch(&server, way, &intake, 2 * LEN));
        while pool.usage().waiting == 0 {
            let ended = tokio::time::timeout(Duration::from_millis(5), &mut fetching).await;
            assert!(
                ended.is_err(),
                "{way} has not waited: {:?}",
                ended.map(|output| output.map(|json| json.len()))
            );
        }
        drop(all);
        assert!(fetching.await.unwrap().len() > LEN && pool.usage().held > LEN, "{way}");
        drop(intake);
        assert_eq!(pool.usage().held, 0, "{way}");
    }
}

#[tokio::test]
async fn a_response_of_unknown_length_ends_at_its_limit() {
    let server = start().await;
    for way in ["/", "/gzip", "/euros", "json", "events", "resumed"] {
        let error = fetch(&server, way, &Arc::new(Intake::new(pool(), "a")), LEN / 2).await.unwrap_err();
        assert_eq!((error.code, error.is_transient), ("output_too_large", false), "{way}: {error}");
    }
}

#[tokio::test]
async fn a_body_is_read_in_its_compression_and_its_charset() {
    let (server, intake) = (start().await, Arc::new(Intake::new(pool(), "a")));
    for (path, body) in [
        ("/both", json!("Zürich")),
        ("/members", json!("one two")),
        ("/deflate", json!([1])),
        ("/wide", json!([2])),
        ("/mislabelled", json!("Zürich")),
        ("/invalid", json!({"media_type": "text/plain", "base64": "/w=="})),
    ] {
        let output = fetch(&server, path, &intake, LEN).await.unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&output).unwrap()["body"], body, "{path}");
    }
    for path in ["/brotli", "/cut"] {
        let error = fetch(&server, path, &intake, LEN).await.unwrap_err();
        assert_eq!((error.code, error.is_transient), ("malformed_output", false), "{error}");
    }
}

#[tokio::test]
async fn a_slip_in_a_block_does_not_fail_the_call() {
    let (server, intake) = (start().await, Arc::new(Intake::new(pool(), "a")));
    let output = fetch(&server, "sloppy", &intake, LEN).await.unwrap();
    let expected = json!([
        "Three files.",
        {"media_type": "image/png", "base64": "iVBORw0KGgo="},
        {"media_type": "application/octet-stream", "base64": "AAAA"},
        {"media_type": "application/pdf", "base64": "AAAA"},
        {"type": "resource_link", "uri": "file:///a", "name": "a"},
        r#"{"type":"video"}"#,
    ]);
    assert_eq!(serde_json::from_slice::<Value>(&output).unwrap(), expected);
}

#[tokio::test]
async fn a_list_that_hangs_times_out_even_without_a_limit_of_the_caller() {
    let has_hung = Arc::new(AtomicBool::new(false));
    let hanging_once = move |request: String| {
        let hangs = request.contains("tools/list") && !has_hung.swap(true, Ordering::Relaxed);
        async move {
            if hangs {
                // From here on, the clock jumps to the next time limit.
                tokio::time::pause();
                std::future::pending::<()>().await;
            }
            respond(request).await
        }
    };
    let (tools, _) = start_with(axum::Router::new().route("/", axum::routing::post(hanging_once))).await;
    let caller =
        Caller { tenant: "a".into(), idempotency_key: "k".into(), timeout: Duration::ZERO, bytes_max: LEN };
    let error = tools.describe(&caller, "s", "json").await.unwrap_err();
    assert_eq!(error, Error::transient("timeout", "timed out after 30000 ms"));
    tokio::time::resume();
    assert_eq!(tools.describe(&caller, "s", "json").await.unwrap().1["type"], "object");
}
