//! Secrets enter through every input and appear in no output.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
};

use axum::{body::Bytes, http::StatusCode};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::json;
use testkit::wait_until;

use crate::fixture::{Fixture, TIMEOUT};

const CANARIES: [&str; 6] = [
    "canary-key-in-env-4711",
    "canary-key-in-file-4712",
    "canary-in-url-4713",
    "canary-token-4714-0123456789",
    // `user:canary-in-url-4713` in Base64, as it is sent.
    "dXNlcjpjYW5hcnktaW4tdXJsLTQ3MTM=",
    "canary-in-other-urls-4715",
];

/// A vendor that refuses every request and echoes it.
async fn echoing_vendor() -> SocketAddr {
    let echo = |headers: axum::http::HeaderMap, uri: axum::http::Uri| async move {
        (
            StatusCode::BAD_REQUEST,
            format!("{{\"error\": {{\"message\": \"you sent {headers:?} to {uri}\"}}}}"),
        )
    };
    serve(axum::Router::new().fallback(echo)).await
}

/// Starts a receiver of traces; returns its address, and the paths and bodies it receives.
async fn receiver() -> (SocketAddr, Arc<Mutex<Vec<(String, Bytes)>>>) {
    let got: Arc<Mutex<Vec<(String, Bytes)>>> = Arc::default();
    let heard = Arc::clone(&got);
    let take = move |uri: axum::http::Uri, body: Bytes| async move {
        heard.lock().unwrap().push((uri.to_string(), body));
    };
    (serve(axum::Router::new().fallback(take)).await, got)
}

async fn serve(routes: axum::Router) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, routes).await });
    address
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

fn grep(directory: &Path, found: &mut Vec<String>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            grep(&path, found);
            continue;
        }
        let bytes = fs::read(&path).unwrap_or_default();
        for canary in CANARIES {
            if contains(&bytes, canary) {
                found.push(format!("{canary} in {}", path.display()));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_writes_no_core_dump() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    // The node inherits this limit. One byte is too little for the dump of any other test's process.
    let limit = getrlimit(Resource::Core);
    let current = Some(limit.maximum.unwrap_or(1).min(1));
    setrlimit(Resource::Core, Rlimit { current, ..limit }).unwrap();
    let node = Fixture::start("").await;
    let limits = fs::read_to_string(format!("/proc/{}/limits", node.node.pid())).unwrap();
    let core = limits.lines().find_map(|line| line.strip_prefix("Max core file size")).unwrap();
    assert_eq!(core.split_whitespace().next(), Some("0"), "{limits}");
}

#[tokio::test(flavor = "multi_thread")]
async fn canary_secrets_stay_secret() {
    let vendor = echoing_vendor().await;
    let secrets = tempfile::tempdir().unwrap();
    let key_file = secrets.path().join("key");
    fs::write(&key_file, format!("{}\n", CANARIES[1])).unwrap();
    // Appended after the fixture's sections. The role that uses these vendors goes into its `[roles]` table.
    let mut extra = String::from("[[tokens]]\ntenant = \"t\"\ntoken_env = \"CANARY_TOKEN\"\nadmin = true\n");
    for (name, wire, variable) in
        [("byenv", "openai", "CANARY_KEY"), ("byfile", "anthropic", "CANARY_KEY_IN_FILE")]
    {
        extra.push_str(&format!(
            "[providers.{name}]\nwire = \"{wire}\"\nbase_url = \"http://user:{}@{vendor}/v1/\"\napi_key_env = \"{variable}\"\n",
            CANARIES[2]
        ));
    }
    let (collector, traces) = receiver().await;
    // Nothing listens at the webhook's address.
    extra.push_str(&format!(
        "[traces]\notlp = \"http://{collector}/x?key={key}\"\n[alerts.webhook]\nurl = \"http://127.0.0.1:9/x?key={key}\"\n",
        key = CANARIES[5]
    ));
    let env = [
        ("CANARY_KEY".to_owned(), CANARIES[0].to_owned()),
        ("CANARY_KEY_IN_FILE_FILE".to_owned(), key_file.display().to_string()),
        ("CANARY_TOKEN".to_owned(), CANARIES[3].to_owned()),
        ("ORCHESTRA_LOG".to_owned(), "debug".to_owned()),
    ];
    let mut node = Fixture::with_table("roles", "echo = [\"byenv/m\", \"byfile/m\"]\n", &extra, &env).await;
    node.set_token(Some(CANARIES[3]));
    let workflow = json!({"name": "w", "retry": {"max_attempts": 1}, "steps": [
        {"id": "a", "agent": {"role": "echo", "prompt": "p"}}]});
    let id = node.start_inline(&workflow, &json!(null)).await;
    let session = node.until(&id, &["failed"]).await;
    let message = session["error"]["message"].as_str().unwrap();
    assert!(message.contains("you sent") && message.contains("[redacted]"), "{message}");

    let mut seen = session.to_string();
    for path in
        [format!("/v1/sessions/{id}/events"), format!("/v1/sessions/{id}/describe"), "/v1/cluster".into()]
    {
        seen.push_str(&node.get(&path).await.1.to_string());
    }
    seen.push_str(
        &node.request(reqwest::Method::GET, "/metrics").send().await.unwrap().text().await.unwrap(),
    );
    let config = node.directory().join("config.toml");
    let printed = std::process::Command::new(env!("CARGO_BIN_EXE_orchestra"))
        .args(["config".as_ref(), "print".as_ref(), config.as_os_str()])
        .envs(env.iter().map(|(name, value)| (name, value)))
        .output()
        .unwrap();
    assert!(printed.status.success(), "{}", String::from_utf8_lossy(&printed.stderr));
    seen.push_str(&String::from_utf8_lossy(&printed.stdout));
    for canary in CANARIES {
        assert!(!seen.contains(canary), "{canary} is in a response of the node");
    }
    // On disk: all data, and the log at level `debug`. The configuration file itself holds the URL as its owner
    // wrote it, so it is removed first.
    let directory = node.directory().to_owned();
    let Fixture { node, temp, .. } = node;
    assert_eq!(node.stop(std::time::Duration::from_secs(60)).await.unwrap(), Some(0));
    fs::remove_file(&config).unwrap();
    let mut found = Vec::new();
    grep(&directory, &mut found);
    // A node exports its remaining traces when it stops. They contain the failure's code, but not its message.
    let traces = traces.lock().unwrap();
    let is_exported = |text: &str| traces.iter().any(|(_, body)| contains(body, text));
    let code = session["error"]["code"].as_str().unwrap();
    assert!(
        is_exported(&id) && is_exported(code) && is_exported("byenv"),
        "{id} {code} in {} messages",
        traces.len()
    );
    for (path, _) in traces.iter() {
        assert_eq!(
            *path,
            format!("/x/v1/traces?key={}", CANARIES[5]),
            "the key is only sent to the collector"
        );
    }
    found.extend(
        CANARIES.iter().filter(|canary| is_exported(canary)).map(|canary| format!("{canary} in a trace")),
    );
    assert!(found.is_empty(), "{found:?}");
    drop(temp);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_in_a_file_is_read_again_for_each_use() {
    let (sender, mut received) = tokio::sync::mpsc::unbounded_channel();
    let refuse = move |headers: axum::http::HeaderMap| async move {
        sender.send(headers["authorization"].to_str().unwrap().to_owned()).unwrap();
        StatusCode::UNAUTHORIZED
    };
    let vendor = serve(axum::Router::new().fallback(refuse)).await;
    let key_file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&key_file, "key-at-the-start").unwrap();
    let provider = format!(
        "[providers.keyed]\nwire = \"openai\"\nbase_url = \"http://{vendor}/v1/\"\napi_key_env = \"TEST_KEY\"\n"
    );
    let env = [("TEST_KEY_FILE".to_owned(), key_file.path().display().to_string())];
    let node = Fixture::with_table("roles", "keyed = [\"keyed/m\"]\n", &provider, &env).await;
    let workflow = json!({"name": "w", "retry": {"max_attempts": 1}, "steps": [
        {"id": "a", "agent": {"role": "keyed", "prompt": "p"}}]});

    for key in ["second-key", "third-key"] {
        fs::write(&key_file, key).unwrap();
        let id = node.start_inline(&workflow, &json!(null)).await;
        node.until(&id, &["failed"]).await;
        assert_eq!(received.try_recv().unwrap(), format!("Bearer {key}"));
    }
}

/// Starts a vendor that refuses every request and repeats its key, in base64 too.
async fn key_repeating_vendor() -> (SocketAddr, Arc<Mutex<Vec<String>>>) {
    let keys: Arc<Mutex<Vec<String>>> = Arc::default();
    let received = Arc::clone(&keys);
    let refuse = move |headers: axum::http::HeaderMap| async move {
        let key = headers["authorization"].to_str().unwrap().trim_start_matches("Bearer ").to_owned();
        let message = format!("you sent {key}, which is {}", BASE64_STANDARD.encode(&key));
        received.lock().unwrap().push(key);
        (StatusCode::BAD_REQUEST, json!({"error": {"message": message}}).to_string())
    };
    (serve(axum::Router::new().fallback(refuse)).await, keys)
}

async fn node_with_key(vendor: SocketAddr, key: &str, extra: &str, env: &[(String, String)]) -> Fixture {
    let provider = format!(
        "[providers.keyed]\nwire = 'openai'\nbase_url = 'http://{vendor}/v1/'\napi_key_env = '{key}'\n{extra}"
    );
    Fixture::with_table("roles", "keyed = [\"keyed/m\"]\n", &provider, env).await
}

async fn start_keyed_call(node: &Fixture) -> String {
    let workflow = json!({"name": "w", "retry": {"max_attempts": 1}, "steps": [
        {"id": "a", "agent": {"role": "keyed", "prompt": "p"}}]});
    node.start_inline(&workflow, &json!(null)).await
}

/// Makes a call, and returns the key that the vendor has got.
async fn key_of_a_call(node: &Fixture, keys: &Mutex<Vec<String>>) -> String {
    let id = start_keyed_call(node).await;
    node.until(&id, &["failed"]).await;
    keys.lock().unwrap().last().unwrap().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_replaced_at_its_instant() {
    let (vendor, keys) = key_repeating_vendor().await;
    let date = tempfile::NamedTempFile::new().unwrap();
    fs::write(&date, "2999-01-01").unwrap();
    let env = [
        ("TEST_API_KEY", "the-old-key"),
        ("TEST_API_KEY_NEW", "the-new-key"),
        ("TEST_KEY_ROTATION_DATE_FILE", date.path().to_str().unwrap()),
    ];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let node = node_with_key(vendor, "TEST_API_KEY", "", &env).await;
    assert_eq!(key_of_a_call(&node, &keys).await, "the-old-key");

    let instant = jiff::Timestamp::from_second(jiff::Timestamp::now().as_second() + 2).unwrap();
    fs::write(&date, instant.to_string()).unwrap();
    let is_new = async || (key_of_a_call(&node, &keys).await == "the-new-key").then_some(());
    wait_until("the new key", TIMEOUT, is_new).await.unwrap();
    assert!(jiff::Timestamp::now() >= instant, "the new key was used too early");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_waits_for_the_store_of_its_key_and_follows_a_rotation() {
    let stored: Arc<Mutex<Option<&str>>> = Arc::default();
    let current = Arc::clone(&stored);
    let answer = move || {
        let key = *current.lock().unwrap();
        std::future::ready(match key {
            Some(key) => (StatusCode::OK, json!({"data": {"data": {"key": key}}}).to_string()),
            None => (StatusCode::SERVICE_UNAVAILABLE, json!({"errors": ["Vault is sealed"]}).to_string()),
        })
    };
    let vault = serve(axum::Router::new().fallback(answer)).await;
    let (vendor, keys) = key_repeating_vendor().await;
    let extra = format!("[secrets]\nrefresh_seconds = 1\n[secrets.vault]\nurl = 'http://{vault}'\n");
    let env = [("VAULT_TOKEN", CANARIES[3]), ("ORCHESTRA_LOG", "debug")];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let node = node_with_key(vendor, "secret://vault/kv/app#key", &extra, &env).await;

    let id = start_keyed_call(&node).await;
    let events = async || node.get(&format!("/v1/sessions/{id}/events")).await.1.to_string();
    let deferred = async || Some(events().await).filter(|events| events.contains("step_deferred"));
    let seen = wait_until("the step to be deferred", TIMEOUT, deferred).await.unwrap();
    assert!(seen.contains("secret_store_unavailable") && seen.contains("Vault is sealed"), "{seen}");
    assert!(keys.lock().unwrap().is_empty());

    // The step still has its only attempt.
    *stored.lock().unwrap() = Some(CANARIES[0]);
    let session = node.until(&id, &["failed"]).await;
    let message = session["error"]["message"].as_str().unwrap();
    assert!(message.contains("you sent [redacted], which is [redacted]"), "{message}");
    assert_eq!(keys.lock().unwrap()[0], CANARIES[0]);

    *stored.lock().unwrap() = Some(CANARIES[1]);
    let is_new = async || (key_of_a_call(&node, &keys).await == CANARIES[1]).then_some(());
    wait_until("the new key", TIMEOUT, is_new).await.unwrap();

    let Fixture { node, temp, .. } = node;
    assert_eq!(node.stop(TIMEOUT).await.unwrap(), Some(0));
    let mut found = Vec::new();
    grep(temp.path(), &mut found);
    assert!(found.is_empty(), "{found:?}");
}
