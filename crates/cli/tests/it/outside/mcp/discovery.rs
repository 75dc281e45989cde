//! Where the secret of an OAuth client goes, and which scopes it asks for.

use axum::{
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use serde_json::json;

use super::{Seen, Server, as_json, assert_refused, call, count, node_with};

const OAUTH: &str = "oauth = {client_id = 'node', client_secret_env = 'KEY'}";

/// The metadata of MCP servers, and of an authorization server for each. The last part of a path names its peculiarity.
fn metadata(request: &Seen) -> Response {
    let (origin, path) = (&request.origin, request.path.trim_start_matches("/.well-known/"));
    let (kind, name) = path.split_once('/').unwrap_or((path, ""));
    let own = format!("{origin}/as-{}", name.trim_end_matches('/'));
    let issuer = |issuer: &str, methods: &[&str]| {
        as_json(json!({"issuer": issuer, "token_endpoint": format!("{origin}/token"),
            "token_endpoint_auth_methods_supported": methods}))
    };
    match (kind, name) {
        ("oauth-protected-resource", "" | "bare" | "slash") => StatusCode::NOT_FOUND.into_response(),
        ("oauth-protected-resource", "several") => {
            as_json(json!({"resource": origin, "authorization_servers": [format!("{origin}/as-other"), own]}))
        }
        ("oauth-protected-resource", _) => {
            as_json(json!({"resource": origin, "authorization_servers": [own]}))
        }
        (_, "" | "as-mixed") => issuer(&format!("{origin}/as-other"), &["client_secret_basic"]),
        (_, "as-keys") => issuer(&format!("{origin}/{name}"), &["private_key_jwt"]),
        _ => issuer(&format!("{origin}/{name}"), &["client_secret_basic"]),
    }
}

fn challenge(scope: &str) -> Response {
    (StatusCode::UNAUTHORIZED, [("www-authenticate", format!(r#"Bearer scope="{scope}""#))]).into_response()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_secret_goes_to_no_authorization_server_that_is_in_doubt() {
    let server =
        Server::start(|request, _| if request.body.is_empty() { metadata(request) } else { challenge("a") })
            .await;
    let cases = [
        ("several", "several authorization servers"),
        ("mixed", "is that of the issuer"),
        ("bare", "is that of the issuer"),
        ("keys", "takes no client secret"),
    ];
    let node = node_with(&server.settings(&cases.map(|(name, _)| name), OAUTH), &[]).await;
    for (name, reason) in cases {
        assert_refused(&call(&node, name, "echo", 1).await, reason);
    }
    assert!(server.seen().iter().all(|request| request.path != "/token"));
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_follow_the_challenges_of_a_server() {
    // A token is the form that has asked for it. Each server needs the scope `old` until its first call has arrived.
    let server = Server::start(|request, earlier| {
        let token = request.header("authorization");
        let scope = if count(earlier, &request.path, "tools/call") == 0 { "old" } else { "new" };
        let has_called = earlier.iter().any(|seen| seen.path == "/brief" && seen.is("tools/call"));
        let refusal = |code: &str| (StatusCode::BAD_REQUEST, as_json(json!({"error": code}))).into_response();
        match request.path.as_str() {
            _ if request.body.is_empty() => metadata(request),
            "/token" if token.is_empty() => refusal("invalid_client"),
            "/token" if has_called && request.body.contains("old") => refusal("invalid_scope"),
            "/token" => {
                let is_brief = earlier.iter().any(|seen| seen.path == "/brief");
                let life = if is_brief { 0.000_001 } else { 3_600.0 };
                as_json(json!({"access_token": request.body, "token_type": "Bearer", "expires_in": life}))
            }
            _ if token.contains(scope) => request.answer(),
            _ => challenge(scope),
        }
    })
    .await;
    let slash = format!("[tools.mcp.slash]\nurl = '{}/slash/'\n{OAUTH}\n", server.origin);
    let fixed = server.settings(&["fixed"], &OAUTH.replace('}', ", scopes = ['old']}"));
    let node = node_with(&[server.settings(&["brief"], OAUTH), slash, fixed].concat(), &[]).await;
    for name in ["slash", "slash", "brief"] {
        let done = call(&node, name, "echo", 1).await;
        assert_eq!(done["output"], "got Bearer [redacted]", "{name}: {done}");
    }
    assert!(server.seen().iter().any(|request| request.body.contains("&scope=new+old&")));
    // The refusal of the scope is not hidden by that of the second authentication.
    assert_refused(&call(&node, "fixed", "echo", 1).await, "invalid_scope");
    // When its token has expired and its scope is refused, the node asks the server for another challenge.
    let failed = call(&node, "brief", "echo", 1).await;
    assert!(failed["error"]["message"].as_str().unwrap().contains("invalid_scope"), "{failed}");
    let before = server.seen().len();
    call(&node, "brief", "echo", 1).await;
    let next = &server.seen()[before];
    assert_eq!((next.path.as_str(), next.header("authorization")), ("/brief", ""));
}
