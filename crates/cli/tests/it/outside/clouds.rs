//! Providers in clouds, and how requests reach vendors. `make suite NAME=clouds` compares them with the makers' SDKs.

use std::process::Command;

use axum::{
    http::{HeaderMap, StatusCode},
    routing::{get, post},
};
use serde_json::{Value, json};

use crate::fixture::{Fixture, any_port};

async fn serve(routes: axum::Router) -> String {
    let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, routes).into_future());
    url
}

/// Runs an agent on a node whose role `other` has a provider at this URL.
async fn session_at(base_url: &str) -> Value {
    let provider = format!("[providers.other]\nwire = 'openai'\nbase_url = '{base_url}'\n");
    let node = Fixture::with_table("roles", "other = ['other/m']\n", &provider, &[]).await;
    let step = json!({"id": "a", "agent": {"role": "other", "prompt": "p"}});
    let workflow = json!({"name": "w", "retry": {"max_attempts": 1}, "steps": [step]});
    let id = node.start_inline(&workflow, &json!({})).await;
    node.until(&id, &["completed", "failed"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_names_its_client_and_asks_for_no_compression() {
    let echo = async |headers: HeaderMap, _request: String| {
        let text = ["accept-encoding", "user-agent"].map(|name| headers[name].to_str().unwrap()).join(" ");
        let chunk = json!({"choices": [{"delta": {"content": text}, "finish_reason": "stop"}]});
        format!("data: {chunk}\n\ndata: [DONE]\n\n")
    };
    let url = serve(axum::Router::new().route("/chat/completions", post(echo))).await;
    let session = session_at(&url).await;
    assert_eq!(session["output"], concat!("identity orchestra/", env!("CARGO_PKG_VERSION")), "{session}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redirect_is_named_without_its_query() {
    let moved =
        async |_request: String| (StatusCode::PERMANENT_REDIRECT, [("location", "/v2/chat?key=canary")]);
    let session = session_at(&serve(axum::Router::new().fallback(moved)).await).await;
    let message = session["error"]["message"].as_str().unwrap();
    assert!(message.contains("not followed to /v2/chat;") && !message.contains("canary"), "{session}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_says_which_clouds_have_credentials() {
    let token = async || {
        let token = json!({"access_token": "canary-token", "expires_on": "4102444800", "token_type": "Bearer",
            "resource": "any"});
        token.to_string()
    };
    let url = serve(axum::Router::new().route("/identity", get(token))).await;
    let providers = format!(
        "[providers.microsoft]\nwire = 'openai'\nbase_url = '{url}'\nazure = {{}}\n\
         [providers.google]\nwire = 'gemini'\nbase_url = '{url}'\nvertex.project = 'acme'\n"
    );
    // Each of these keeps a chain from all sources of the machine on which the test runs.
    let env = [
        ("AZURE_TOKEN_CREDENTIALS", "ManagedIdentityCredential".to_owned()),
        ("IDENTITY_ENDPOINT", format!("{url}/identity")),
        ("IDENTITY_HEADER", "dummy".to_owned()),
        ("GOOGLE_APPLICATION_CREDENTIALS", "/nowhere/account.json".to_owned()),
    ];
    let node = Fixture::with_env(&providers, &env.map(|(name, value)| (name.to_owned(), value))).await;
    let (_, diagnosis) = node.post("/v1/cluster/doctor", &json!({})).await;
    let finding = |provider: &str| {
        let mut checks = diagnosis["checks"].as_array().unwrap().iter();
        checks.find(|found| found["check"] == "cloud credentials" && found["subject"] == provider).unwrap()
    };
    assert_eq!(finding("microsoft")["status"], "ok", "{diagnosis}");
    assert_eq!(finding("google")["status"], "failed", "{diagnosis}");
    assert!(finding("google")["detail"].as_str().unwrap().contains("/nowhere/account.json"), "{diagnosis}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_configuration_has_the_clouds_of_the_environment() {
    let (directory, no_ollama) = (tempfile::tempdir().unwrap(), serve(axum::Router::new()).await);
    let env = [
        ("OLLAMA_HOST", no_ollama.as_str()),
        ("AWS_PROFILE", "models"),
        ("AWS_REGION", "eu-west-1"),
        ("GOOGLE_CLOUD_PROJECT", "acme"),
        ("AZURE_OPENAI_ENDPOINT", "https://acme.openai.azure.com/"),
    ];
    let mut command = Command::new(env!("CARGO_BIN_EXE_orchestra"));
    command.env_clear().envs(env).args(["config", "init"]).current_dir(directory.path());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let providers = server::Config::load(Some(&directory.path().join("orchestra.toml"))).unwrap().providers;
    assert_eq!(providers["bedrock"].bedrock.as_ref().unwrap().region, "eu-west-1");
    assert_eq!(providers["vertex"].vertex.as_ref().unwrap().location, "global");
    let azure = &providers["azure"];
    assert_eq!(azure.base_url, "https://acme.openai.azure.com/openai/v1/");
    assert!(azure.azure.is_some() && azure.api_key_env.is_none());
}
