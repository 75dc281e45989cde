//! MCP servers that restart, redirect, fail, change their tools and expect OAuth. The tests start all of them.

mod discovery;
mod output_schema;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    http::{HeaderMap, Method, StatusCode, Uri},
    response::{IntoResponse as _, Response},
};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    fixture::{Fixture, any_port},
    http_steps::{LOOPBACK, run},
    workers::events,
};

const SECRET: &str = "canary-of-the-client";

fn as_json(body: Value) -> Response {
    ([("content-type", "application/json")], body.to_string()).into_response()
}

/// A request that a server has received.
#[derive(Clone)]
struct Seen {
    origin: String,
    path: String,
    headers: HeaderMap,
    body: String,
    /// The body if it is JSON.
    message: Value,
}

impl Seen {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    fn is(&self, method: &str) -> bool {
        self.message["method"] == method
    }

    fn result(&self, result: Value) -> Response {
        as_json(json!({"jsonrpc": "2.0", "id": self.message["id"], "result": result}))
    }

    fn error(&self, status: u16, code: i32) -> Response {
        let message =
            json!({"jsonrpc": "2.0", "id": self.message["id"], "error": {"code": code, "message": "no"}});
        (StatusCode::from_u16(status).unwrap(), as_json(message)).into_response()
    }

    /// The answer of a server with a handshake, whose tool `echo` returns the header `Authorization`.
    fn answer(&self) -> Response {
        match self.message["method"].as_str().unwrap_or_default() {
            _ if self.message["id"].is_null() => StatusCode::ACCEPTED.into_response(),
            "initialize" => self
                .result(json!({"protocolVersion": "2025-06-18", "capabilities": {"tools": {}},
                "serverInfo": {"name": "s", "version": "1"}})),
            "tools/list" => {
                self.result(json!({"tools": [{"name": "echo", "inputSchema": {"type": "object"}}]}))
            }
            "tools/call" => {
                let text = format!("got {}", self.header("authorization"));
                self.result(json!({"content": [{"type": "text", "text": text}]}))
            }
            _ => self.error(200, -32_601),
        }
    }
}

struct Server {
    origin: String,
    seen: Arc<Mutex<Vec<Seen>>>,
}

impl Server {
    /// `respond` gets a request and the earlier ones. Only `/sse` has a stream for GET. DELETE is ignored.
    async fn start(respond: impl Fn(&Seen, &[Seen]) -> Response + Send + Sync + 'static) -> Self {
        let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
        let server =
            Self { origin: format!("http://{}", listener.local_addr().unwrap()), seen: Arc::default() };
        let (origin, seen, respond) = (server.origin.clone(), Arc::clone(&server.seen), Arc::new(respond));
        let handler = move |method: Method, uri: Uri, headers: HeaderMap, body: String| {
            if method != Method::POST && !uri.path().contains(".well-known") && uri.path() != "/sse" {
                return std::future::ready(StatusCode::METHOD_NOT_ALLOWED.into_response());
            }
            let message = body.parse().unwrap_or_default();
            let request =
                Seen { origin: origin.clone(), path: uri.path().to_owned(), headers, body, message };
            let mut seen = seen.lock().unwrap();
            let response = respond(&request, &seen);
            seen.push(request);
            std::future::ready(response)
        };
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
        server
    }

    fn seen(&self) -> Vec<Seen> {
        self.seen.lock().unwrap().clone()
    }

    /// The settings of one server for each of these paths, which is also its name.
    fn settings(&self, names: &[&str], more: &str) -> String {
        let table = |name: &&str| format!("[tools.mcp.{name}]\nurl = '{}/{name}'\n{more}\n", self.origin);
        names.iter().map(table).collect()
    }
}

/// How many of the requests to a path have a method.
fn count(seen: &[Seen], path: &str, method: &str) -> usize {
    seen.iter().filter(|request| request.path == path && request.is(method)).count()
}

async fn node_with(settings: &str, hosts: &[&str]) -> Fixture {
    let config = format!("{LOOPBACK}[tools.allow]\nmcp = ['*']\nhosts = {hosts:?}\n{settings}");
    Fixture::with_env(&config, &[("KEY".to_owned(), SECRET.to_owned())]).await
}

async fn call(node: &Fixture, server: &str, tool: &str, attempts: u32) -> Value {
    let retry = json!({"max_attempts": attempts, "delay": "1ms"});
    run(node, json!({"mcp": {"server": server, "tool": tool}, "retry": retry}), json!({})).await
}

#[track_caller]
fn assert_refused(session: &Value, reason: &str) {
    let error = &session["error"];
    assert!(error["code"] == "mcp_error" && error["message"].as_str().unwrap().contains(reason), "{session}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forgotten_session_is_replaced_however_the_server_says_so() {
    // Each session serves one call. After that, it is refused with the status in the path.
    let server = Server::start(|request, earlier| {
        let session = request.header("mcp-session-id");
        if request.is("initialize") {
            return ([("mcp-session-id", earlier.len().to_string())], request.answer()).into_response();
        }
        if earlier.iter().any(|seen| seen.is("tools/call") && seen.header("mcp-session-id") == session) {
            return request.error(request.path[2..].parse().unwrap(), -32_000);
        }
        request.answer()
    })
    .await;
    let node = node_with(&server.settings(&["s400", "s401", "s404", "s422", "s200", "s500"], ""), &[]).await;
    // Only a status of 4xx shows that the call has had no effect, so the others take another attempt.
    for (name, attempts) in [("s400", 1), ("s401", 1), ("s404", 1), ("s422", 1), ("s200", 2), ("s500", 2)] {
        for _ in 0..3 {
            let done = call(&node, name, "echo", attempts).await;
            assert_eq!(done["output"], "got ", "{name}: {done}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_status_decides_whether_a_call_is_repeated() {
    let server = Server::start(|request, earlier| {
        let is_first = count(earlier, &request.path, request.message["method"].as_str().unwrap()) == 0;
        match request.path.as_str() {
            "/busy" if request.is("tools/call") && is_first => {
                ([("retry-after", "1")], request.error(503, -32_000)).into_response()
            }
            "/starting" if is_first && !request.message["id"].is_null() => request.error(503, -32_000),
            "/strict" if request.is("tools/call") => request.error(400, -32_000),
            "/crashing" if request.is("server/discover") => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
            "/agreeing" if request.is("server/discover") => request.result(json!({})),
            _ => ([("mcp-session-id", "only")], request.answer()).into_response(),
        }
    })
    .await;
    let names = ["busy", "starting", "strict", "crashing", "agreeing"];
    let (node, began) = (node_with(&server.settings(&names, ""), &[]).await, Instant::now());
    for (name, attempts) in [("busy", 2), ("starting", 5), ("crashing", 1), ("agreeing", 1)] {
        let done = call(&node, name, "echo", attempts).await;
        assert!(done["output"] == "got " && began.elapsed() > Duration::from_millis(900), "{name}: {done}");
    }
    let failed = call(&node, "strict", "echo", 3).await;
    assert_eq!(failed["error"]["code"], "mcp_error", "{failed}");
    assert_eq!(count(&server.seen(), "/strict", "tools/call"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn redirects_keep_to_the_allow_list_and_the_secret_to_its_origin() {
    let listed = Server::start(|request, _| request.answer()).await;
    let unlisted = Server::start(|request, _| request.answer()).await;
    let (near, far) = (listed.origin.clone(), unlisted.origin.clone());
    let server = Server::start(move |request, _| {
        let (status, target) = match request.path.as_str() {
            "/slash" => (StatusCode::TEMPORARY_REDIRECT, "/slash/"),
            "/listed" => (StatusCode::MOVED_PERMANENTLY, near.as_str()),
            "/unlisted" => (StatusCode::PERMANENT_REDIRECT, far.as_str()),
            "/circle" => (StatusCode::FOUND, "/circle"),
            "/done" if request.is("tools/call") => (StatusCode::SEE_OTHER, "/slash/"),
            _ => return request.answer(),
        };
        (status, [("location", target.to_owned())]).into_response()
    })
    .await;
    let hosts = [server.origin.as_str(), listed.origin.as_str()];
    let settings = server.settings(&["slash", "listed", "unlisted", "circle", "done"], "secret = 'key'")
        + &format!("[tools.secrets.key]\nvalue_env = 'KEY'\nhosts = {hosts:?}\ntenants = ['default']\n");
    let node = node_with(&settings, &[listed.origin.as_str()]).await;
    assert_eq!(call(&node, "slash", "echo", 1).await["output"], "got Bearer [redacted]");
    assert_eq!(call(&node, "listed", "echo", 1).await["output"], "got ");
    for (name, code, target) in [
        ("unlisted", "policy_violation", unlisted.origin.as_str()),
        ("circle", "mcp_error", "/circle"),
        ("done", "mcp_error", "/slash/"),
    ] {
        let failed = call(&node, name, "echo", 2).await;
        let error = &failed["error"];
        assert!(error["code"] == code && error["message"].as_str().unwrap().contains(target), "{failed}");
    }
    assert_eq!((unlisted.seen().len(), count(&server.seen(), "/slash/", "tools/call")), (0, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_may_have_slips_and_may_change() {
    // The tool `echo` replaces itself with `next`.
    let server = Server::start(|request, earlier| {
        let has_echoed = earlier.iter().any(|seen| seen.message["params"]["name"] == "echo");
        let tool = if has_echoed { "next" } else { "echo" };
        if request.is("tools/list") {
            let tools =
                json!([{"name": "bare"}, {"name": 7}, "x", {"name": tool, "description": [], "icons": 1}]);
            return request.result(json!({"tools": tools, "nextCursor": ""}));
        }
        if request.is("tools/call") && request.message["params"]["name"] != tool {
            return request.error(200, -32_602);
        }
        request.answer()
    })
    .await;
    let node = node_with(&server.settings(&["s"], ""), &[]).await;
    assert_eq!(call(&node, "s", "echo", 1).await["output"], "got ");
    assert_eq!(call(&node, "s", "next", 1).await["output"], "got ");
    server.seen.lock().unwrap().clear();
    let failed = call(&node, "s", "next", 1).await;
    assert_eq!(failed["error"]["code"], "tool_unknown", "{failed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_keeps_the_text_beside_its_structure_even_with_half_a_character() {
    let server = Server::start(|request, _| {
        if !request.is("tools/call") {
            return request.answer();
        }
        let result =
            r#"{"content": [{"type": "text", "text": "Cut \ud83d"}], "structuredContent": {"n": 1}}"#;
        let event = format!(
            "data: {{\"jsonrpc\": \"2.0\", \"id\": {}, \"result\": {result}}}\n\n",
            request.message["id"]
        );
        ([("content-type", "text/event-stream")], event).into_response()
    })
    .await;
    let node = node_with(&server.settings(&["s"], ""), &[]).await;
    let done = call(&node, "s", "echo", 1).await;
    assert_eq!(done["output"], json!({"n": 1, "_text": "Cut \u{fffd}"}), "{done}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_with_only_the_newest_protocol_may_change_its_headers_and_miss_its_schema() {
    // From the second list on, the tool needs its argument in a header too.
    let server = Server::start(|request, earlier| {
        let mut result = match request.header("mcp-method") {
            "server/discover" => json!({"supportedVersions": ["2026-07-28"], "capabilities": {"tools": {}}}),
            "tools/list" => {
                let mut region = json!({"type": "string"});
                if count(earlier, "/s", "tools/list") > 0 {
                    region["x-mcp-header"] = json!("Region");
                }
                json!({"tools": [{"name": "count", "outputSchema": {"type": "string"},
                    "inputSchema": {"type": "object", "properties": {"region": region}}}]})
            }
            "tools/call" if request.header("mcp-param-region") == "eu" => {
                json!({"content": [{"type": "text", "text": "Found one."}], "structuredContent": [4]})
            }
            _ => return request.error(400, -32_020),
        };
        result["resultType"] = json!("complete");
        if !request.is("tools/call") {
            (result["ttlMs"], result["cacheScope"]) = (json!(60_000), json!("private"));
        }
        request.result(result)
    })
    .await;
    let node = node_with(&server.settings(&["s"], ""), &[]).await;
    let step = json!({"mcp": {"server": "s", "tool": "count", "arguments": "input"}});
    let done = run(&node, step, json!({"region": "eu"})).await;
    let output = json!({"result": [4], "_text": "Found one.", "_mismatch": r#"[4] is not of type "string""#});
    assert_eq!(done["output"], output, "{done}");
    assert_eq!(count(&server.seen(), "/s", "tools/call"), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_cannot_be_used_as_it_is_set_up_says_what_to_change() {
    let server = Server::start(|request, _| match request.path.as_str() {
        "/sse" if request.body.is_empty() => {
            ([("content-type", "text/event-stream")], "event: endpoint\ndata: /messages\n\n").into_response()
        }
        "/sse" => StatusCode::METHOD_NOT_ALLOWED.into_response(),
        "/locked" => StatusCode::UNAUTHORIZED.into_response(),
        _ => StatusCode::NOT_FOUND.into_response(),
    })
    .await;
    let node = node_with(&server.settings(&["sse", "locked", "absent"], ""), &[]).await;
    for (name, hint) in [
        ("sse", "only the deprecated transport HTTP+SSE"),
        ("locked", "give it `oauth` or a `secret`"),
        ("absent", "404 Not Found from the MCP server"),
    ] {
        assert_refused(&call(&node, name, "echo", 1).await, hint);
    }
}

/// An authorization server at `/realm` that knows the client only by its form, and MCP servers that use it. `/once`
/// takes a token for one call, `/never` takes none, and `/brief` gets tokens that expire at once.
fn with_oauth(request: &Seen, earlier: &[Seen]) -> Response {
    let (origin, token) = (&request.origin, request.header("authorization"));
    let is_spent = earlier.iter().any(|seen| seen.is("tools/call") && seen.header("authorization") == token);
    match request.path.as_str() {
        "/.well-known/here" => {
            as_json(json!({"resource": origin, "authorization_servers": [format!("{origin}/realm")]}))
        }
        "/realm/.well-known/openid-configuration" => {
            let metadata =
                json!({"issuer": format!("{origin}/realm"), "token_endpoint": format!("{origin}/token")});
            as_json(metadata)
        }
        path if path.contains(".well-known") => StatusCode::NOT_FOUND.into_response(),
        "/token" if request.body.ends_with(&format!("&client_id=node&client_secret={SECRET}")) => {
            let life = if request.body.contains("brief") { json!("0.000001") } else { json!(3_600) };
            let token = format!("issued-token-{:04}", earlier.len());
            as_json(json!({"access_token": token, "token_type": "bearer", "expires_in": life}))
        }
        "/token" => {
            (StatusCode::UNAUTHORIZED, format!("invalid_client {token} {}", request.body)).into_response()
        }
        path if token.is_empty() || path == "/never" || (path == "/once" && is_spent) => {
            let challenge = format!(r#"Bearer scope="read", resource_metadata="{origin}/.well-known/here""#);
            (StatusCode::UNAUTHORIZED, [("www-authenticate", challenge)], token.to_owned()).into_response()
        }
        _ => request.answer(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_discovered_kept_renewed_and_never_shown() {
    let server = Server::start(with_oauth).await;
    let oauth =
        |id: &str, more: &str| format!("oauth = {{client_id = '{id}', client_secret_env = 'KEY'{more}}}");
    let given = format!(", token_url = '{}/token', scopes = ['a', 'b']", server.origin);
    let settings = [
        server.settings(&["kept", "once", "never"], &oauth("node", "")),
        server.settings(&["brief"], &oauth("node", &given)),
        server.settings(&["stranger"], &oauth("other", "")),
    ];
    let node = node_with(&settings.concat(), &[]).await;
    // Two calls, and the forms that they have sent to the token endpoint with the secret.
    let twice = async |name: &str| {
        let before = server.seen().len();
        let sessions = [call(&node, name, "echo", 1).await, call(&node, name, "echo", 1).await];
        let forms = server.seen().into_iter().skip(before).map(|seen| seen.body);
        (sessions, forms.filter(|form| form.contains(SECRET)).collect::<Vec<_>>())
    };
    // `brief` needs one for `server/discover`, two for the handshake, one for the list, and one for each call.
    for (name, tokens, scope) in [("kept", 1, "read"), ("once", 2, "read"), ("brief", 6, "a+b")] {
        let (sessions, forms) = twice(name).await;
        assert!(sessions.iter().all(|done| done["output"] == "got Bearer [redacted]"), "{sessions:?}");
        let expected = format!("grant_type=client_credentials&scope={scope}&resource=http%3A%2F%2F127.0.0.1");
        assert!(forms.len() == tokens && forms[0].starts_with(&expected), "{name}: {forms:?}");
    }
    for (name, requests, reason) in [("never", 2, "401"), ("stranger", 1, "invalid_client")] {
        let (sessions, forms) = twice(name).await;
        assert_eq!(forms.len(), requests, "{name}");
        for failed in sessions {
            let history = json!(events(&node, failed["id"].as_str().unwrap()).await).to_string();
            assert!(failed["error"]["code"] == "mcp_error" && history.contains(reason), "{history}");
            assert!(!history.contains(SECRET) && !history.contains("issued-token"), "{history}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn discovery_passes_the_guard() {
    // Only the address is in `[tools.private]`, and not this name for it.
    let server = Server::start(|request, _| {
        let origin = request.origin.replace("127.0.0.1", "localhost");
        let challenge = format!(r#"Bearer resource_metadata="{origin}/.well-known/here""#);
        (StatusCode::UNAUTHORIZED, [("www-authenticate", challenge)]).into_response()
    })
    .await;
    let oauth = "oauth = {client_id = 'node', client_secret_env = 'KEY'}";
    let node = node_with(&server.settings(&["s"], oauth), &[]).await;
    let failed = call(&node, "s", "echo", 1).await;
    assert_eq!((&failed["error"]["code"], server.seen().len()), (&json!("address_refused"), 1), "{failed}");
}
