//! TLS: nodes authenticate each other, clients verify the node, and changed certificates are reloaded.

use std::{path::Path, process::Command, time::Duration};

use hyper_util::rt::TokioIo;
use proto::api::{self, session_service_client::SessionServiceClient};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::{Value, json};
use testkit::{NodeProcess, NodeSpec, binary, free_address, wait_until};
use tls::{DevCertificates, dev_certificates};
use tonic::{
    Code,
    transport::{Certificate, Channel, ClientTlsConfig},
};
use tonic_prost::ProstCodec;

use crate::{fixture::TIMEOUT, workers::WorkerProcess};

const DAY: Duration = Duration::from_secs(86_400);

fn certificates(directory: &Path) -> DevCertificates {
    dev_certificates(directory, &["localhost".into(), "127.0.0.1".into()], DAY).unwrap()
}

fn client(ca: &Path) -> reqwest::Client {
    let ca = reqwest::Certificate::from_pem_bundle(&std::fs::read(ca).unwrap()).unwrap();
    reqwest::Client::builder().tls_certs_only(ca).timeout(Duration::from_secs(5)).build().unwrap()
}

fn spec(directory: &Path, name: &str, join: Vec<String>, of: &DevCertificates) -> NodeSpec {
    NodeSpec {
        directory: directory.join(name),
        http: free_address().unwrap(),
        grpc: free_address().unwrap(),
        peer: free_address().unwrap(),
        command: Vec::new(),
        program: None,
        name: name.into(),
        join,
        config: format!("[tls]\ncert = {:?}\nkey = {:?}\nca = {:?}\n", of.cert, of.key, of.ca),
        env: Vec::new(),
    }
}

async fn until_ready(node: &mut NodeProcess, http: &reqwest::Client, spec: &NodeSpec) {
    node.until_ready(http, &format!("https://{}", spec.http)).await.unwrap();
}

async fn status(http: &reqwest::Client, url: &str) -> Option<Value> {
    http.get(format!("{url}/v1/cluster")).send().await.ok()?.json().await.ok()
}

/// Waits until every shard has three voters and returns the cluster's status.
async fn until_three_voters(http: &reqwest::Client, url: &str) -> Value {
    let replicated = wait_until("three voters of every shard", TIMEOUT, async || {
        let status = status(http, url).await?;
        let replicated = |shard: &Value| shard["voters"].as_array().is_some_and(|voters| voters.len() == 3);
        status["shards"].as_object()?.values().all(replicated).then_some(status)
    });
    replicated.await.unwrap()
}

fn orchestra(args: &[&str]) -> (bool, String) {
    let output = Command::new(binary().unwrap()).args(args).output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    (output.status.success(), format!("{out}{err}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lack_of_files_is_named_after_the_handshake() {
    let temp = tempfile::tempdir().unwrap();
    let ours = certificates(&temp.path().join("ours"));
    let mut spec = spec(temp.path(), "node-0", vec![], &ours);
    spec.config.push_str("[node]\nshards = 2\n");
    let mut node = NodeProcess::spawn(&spec).unwrap();
    until_ready(&mut node, &client(&ours.ca), &spec).await;
    let pid = Pid::from_raw(node.pid().try_into().unwrap());
    prlimit(pid, Resource::Nofile, Rlimit { current: Some(300), maximum: Some(300) }).unwrap();

    // Each client keeps its connection, until the node has no file for the next one.
    let mut crowd = Vec::new();
    let told = wait_until("a refusal", TIMEOUT, async || {
        for _ in 0..50 {
            let http = client(&ours.ca);
            let response = http.get(format!("https://{}/health/ready", spec.http)).send().await.ok()?;
            let (status, text) = (response.status(), response.text().await.ok()?);
            if text.contains(::api::health::LACK_OF_FILES) {
                return Some(status);
            }
            crowd.push(http);
        }
        None
    });
    assert_eq!(told.await.unwrap(), 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_and_clients_use_tls_and_untrusted_nodes_are_refused() {
    let temp = tempfile::tempdir().unwrap();
    let ours = certificates(&temp.path().join("ours"));
    let http = client(&ours.ca);
    let first = spec(temp.path(), "node-0", vec![], &ours);
    let mut node = NodeProcess::spawn(&first).unwrap();
    until_ready(&mut node, &http, &first).await;
    // The certificates are valid for one day, so the node warns that they expire soon.
    let metrics =
        http.get(format!("https://{}/metrics", first.http)).send().await.unwrap().text().await.unwrap();
    for line in
        ["orchestra_certificate_expires_seconds{name=\"node\"} 8", "orchestra_certificates_expiring 2"]
    {
        assert!(metrics.contains(line), "{line}: {metrics}");
    }
    let logged = std::fs::read_to_string(first.directory.join("log")).unwrap();
    assert_eq!(logged.matches("certificate expires soon").count(), 2, "{logged}");
    let join = vec![first.peer.to_string()];
    let second = spec(temp.path(), "node-1", join.clone(), &ours);
    let mut third = spec(temp.path(), "node-2", join.clone(), &ours);
    third.config.push_str("[limits]\nper_address_per_minute = 2\n");
    let _others = [&second, &third].map(|spec| NodeProcess::spawn(spec).unwrap());
    let url = format!("https://{}", first.http);
    until_three_voters(&http, &url).await;

    // A node with a certificate of another authority is not admitted.
    let theirs = certificates(&temp.path().join("theirs"));
    let stranger = spec(temp.path(), "stranger", join.clone(), &theirs);
    let _stranger = NodeProcess::spawn(&stranger).unwrap();
    // Nor is a node without a certificate: even a joining node's first request requires one.
    let mut naked = spec(temp.path(), "naked", join, &ours);
    naked.config = String::new();
    let _naked = NodeProcess::spawn(&naked).unwrap();
    let log = |name: &str| std::fs::read_to_string(temp.path().join(name).join("log")).unwrap_or_default();
    let refused = wait_until("both untrusted nodes to keep waiting", TIMEOUT, async || {
        let waits = |name: &str| log(name).contains("waiting for a member of the cluster to answer");
        (waits("stranger") && waits("naked")).then_some(())
    });
    refused.await.unwrap();
    assert_eq!(status(&http, &url).await.unwrap()["nodes"].as_array().unwrap().len(), 3);

    // The command line and a worker, with the authority's certificate and without.
    let ca = ours.ca.to_str().unwrap();
    let workflow = temp.path().join("w.yaml");
    std::fs::write(&workflow, "name: w\nsteps:\n  - {id: a, task: {queue: q, input: input}}\n").unwrap();
    let (done, cli_output) =
        orchestra(&["workflows", "apply", workflow.to_str().unwrap(), "--url", &url, "--ca", ca]);
    assert!(done, "{cli_output}");
    let (done, cli_output) = orchestra(&["workflows", "list", "--url", &url]);
    assert!(!done, "without the authority: {cli_output}");
    let plain = format!("http://{}", first.http);
    assert!(reqwest::get(format!("{plain}/health")).await.is_err(), "plain HTTP is refused");
    let endpoint = format!("https://{}", second.grpc);
    let worker =
        WorkerProcess::with_options(&["--endpoints", &endpoint, "--ca", ca, "--queue", "q"], &["cat"]);
    let body = json!({"workflow": "w", "input": {"n": 3}});
    let started = http.post(format!("https://{}/v1/sessions", third.http)).json(&body).send().await.unwrap();
    let started: Value = started.json().await.unwrap();
    let session = format!("{url}/v1/sessions/{}", started["id"].as_str().unwrap());
    let ended = wait_until("the session's end", TIMEOUT, async || {
        let session: Value = http.get(&session).send().await.ok()?.json().await.ok()?;
        (session["status"] == "completed").then_some(session)
    });
    assert_eq!(ended.await.unwrap()["output"], json!({"n": 3}));
    drop(worker);
    // A client's address is known behind TLS too. HTTP calls, as above, and gRPC calls share its bucket.
    let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(std::fs::read(&ours.ca).unwrap()));
    let channel = Channel::from_shared(format!("https://{}", third.grpc)).unwrap().tls_config(tls).unwrap();
    let mut grpc = SessionServiceClient::new(channel.connect().await.unwrap());
    let mut refused = None;
    // More calls than a full bucket allows.
    for _ in 0..3 {
        refused = refused.or(grpc.list_workflows(api::ListWorkflowsRequest::default()).await.err());
    }
    assert_eq!(refused.unwrap().metadata().get("orchestra-code").unwrap(), "rate_limited");
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_certificates_are_reloaded() {
    let temp = tempfile::tempdir().unwrap();
    let place = temp.path().join("certs");
    let before = certificates(&place);
    let old = client(&before.ca);
    let node = spec(temp.path(), "node-0", vec![], &before);
    let mut process = NodeProcess::spawn(&node).unwrap();
    until_ready(&mut process, &old, &node).await;
    let after = certificates(&place);
    // A client that trusts the new authority only.
    until_ready(&mut process, &client(&after.ca), &node).await;
    // Files that cannot be loaded change nothing.
    std::fs::write(&after.cert, "nonsense").unwrap();
    let log = temp.path().join("node-0/log");
    let warned = wait_until("the node to log that it does not use the file", TIMEOUT, async || {
        let text = std::fs::read_to_string(&log).ok()?;
        text.contains("cannot load the changed certificates").then_some(())
    });
    warned.await.unwrap();
    until_ready(&mut process, &client(&after.ca), &node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn standbys_follow_their_owner_over_quic() {
    let temp = tempfile::tempdir().unwrap();
    let certificates = certificates(&temp.path().join("certificates"));
    let http = client(&certificates.ca);
    let listens = [free_address().unwrap(), free_address().unwrap()];
    let node = |number: usize, more: &str| {
        let mut spec = spec(temp.path(), &format!("cluster-{number}"), vec![], &certificates);
        let (listen, other) = (listens[number], listens[1 - number]);
        spec.config += &format!(
            "[partner]\nurls = [\"quic://{other}\"]\nlisten = \"{listen}\"\nca = {:?}\n[node]\n{more}\n",
            certificates.ca
        );
        spec
    };
    let owner = node(0, "shards = 3");
    let mut first = NodeProcess::spawn(&owner).unwrap();
    until_ready(&mut first, &http, &owner).await;
    let standby = node(1, "standby = true");
    let mut second = NodeProcess::spawn(&standby).unwrap();
    until_ready(&mut second, &http, &standby).await;
    let url = |spec: &NodeSpec, path: &str| format!("https://{}{path}", spec.http);
    let body = json!({"workflow": {"name": "w", "steps": [{"id": "a", "value": "input"}]}, "input": 7});
    let started = http.post(url(&owner, "/v1/sessions")).json(&body).send().await.unwrap();
    let started: Value = started.json().await.unwrap();
    let path = format!("/v1/sessions/{}?consistency=stale", started["id"].as_str().unwrap());
    let copied = wait_until("the session to be at the standby", TIMEOUT, async || {
        let session: Value = http.get(url(&standby, &path)).send().await.ok()?.json().await.ok()?;
        (session["status"] == "completed").then_some(session)
    });
    assert_eq!(copied.await.unwrap()["output"], json!(7));
    let promoted = http.post(url(&standby, "/v1/standby/promote")).json(&json!({})).send().await.unwrap();
    assert_eq!(promoted.status(), 200, "{:?}", promoted.text().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn quic_listener_checks_the_token_before_the_message() {
    let temp = tempfile::tempdir().unwrap();
    let certificates = certificates(&temp.path().join("certificates"));
    let (listen, other) = (free_address().unwrap(), free_address().unwrap());
    let mut node = spec(temp.path(), "owner", vec![], &certificates);
    node.config += &format!(
        "[partner]\nurls = [\"quic://{other}\"]\nlisten = \"{listen}\"\ntoken_env = \"ADMIN\"\n\
         [[tokens]]\ntenant = \"ops\"\ntoken_env = \"ADMIN\"\nadmin = true\n\
         [[tokens]]\ntenant = \"acme\"\ntoken_env = \"ACME\"\n"
    );
    let token = |name: &str| format!("{name}-0123456789abcdef");
    node.env = ["ADMIN", "ACME"].map(|name| (name.to_owned(), token(name))).into();
    let mut process = NodeProcess::spawn(&node).unwrap();
    until_ready(&mut process, &client(&certificates.ca), &node).await;

    let quic = quic::Connector::new(Some(&certificates.ca), quic::Congestion::default()).unwrap();
    let connect = tower::service_fn(move |_| {
        let quic = quic.clone();
        async move { quic.connect("127.0.0.1", listen.port()).await.map(TokioIo::new) }
    });
    let endpoint = Channel::from_shared(format!("http://{listen}")).unwrap().timeout(TIMEOUT);
    let mut client = tonic::client::Grpc::new(endpoint.connect_with_connector(connect).await.unwrap());
    // The message is of another type, so the status tells whether the node has decoded it.
    for (name, expected) in
        [("NOBODY", Code::Unauthenticated), ("ACME", Code::PermissionDenied), ("ADMIN", Code::Internal)]
    {
        let mut request = tonic::Request::new(api::ApplyWorkflowRequest { source: "name: w".into() });
        request.metadata_mut().insert("authorization", format!("Bearer {}", token(name)).parse().unwrap());
        let path = "/orchestra.peer.v1.PartnerService/Progress".parse().unwrap();
        client.ready().await.unwrap();
        let refused = client.unary(request, path, ProstCodec::<_, ()>::default()).await.unwrap_err();
        assert_eq!(refused.code(), expected, "{name}: {refused}");
    }
}

/// The authority of a running cluster can be replaced as docs/runbooks/certificate-expires.md describes.
///
/// First the new authority is trusted beside the old one, then it signs. Nodes are reached by name, and their
/// certificates are issued for that name.
#[tokio::test(flavor = "multi_thread")]
async fn certificate_authority_can_be_replaced_at_runtime() {
    let temp = tempfile::tempdir().unwrap();
    let shared = certificates(&temp.path().join("shared"));
    let next = certificates(&temp.path().join("next"));
    let named = |name: &str, join: Vec<String>| {
        let mut spec = spec(temp.path(), name, join, &shared);
        spec.config += "[node]\nadvertise = \"localhost\"\nshards = 3\n";
        spec
    };
    let first = named("node-0", vec![]);
    let mut founder = NodeProcess::spawn(&first).unwrap();
    let old = client(&shared.ca);
    until_ready(&mut founder, &old, &first).await;
    let join = vec![format!("localhost:{}", first.peer.port())];
    let others = ["node-1", "node-2"].map(|name| named(name, join.clone()));
    let mut running = others.each_ref().map(|spec| Some(NodeProcess::spawn(spec).unwrap()));
    let url = |spec: &NodeSpec| format!("https://localhost:{}", spec.http.port());
    let cluster = until_three_voters(&old, &url(&first)).await;
    for node in cluster["nodes"].as_array().unwrap() {
        assert!(node["peer"].as_str().unwrap().starts_with("localhost:"), "{node}");
    }

    let loaded = async |times: usize| {
        let loaded = wait_until("all nodes to load their certificates again", TIMEOUT, async || {
            let has = |name: &&str| {
                let log = std::fs::read_to_string(temp.path().join(name).join("log")).unwrap_or_default();
                log.matches("certificates reloaded").count() >= times
            };
            ["node-0", "node-1", "node-2"].iter().all(has).then_some(())
        });
        loaded.await.unwrap();
    };
    let read = |path: &Path| std::fs::read(path).unwrap();
    std::fs::write(&shared.ca, [read(&shared.ca), read(&next.ca)].concat()).unwrap();
    loaded(1).await;
    // The files change one after the other, and a node may read them in between: it then keeps what it has.
    std::fs::copy(&next.key, &shared.key).unwrap();
    std::fs::copy(&next.cert, &shared.cert).unwrap();
    loaded(2).await;

    // Restart each of the other nodes, so that all of its connections are new.
    let new = client(&next.ca);
    for (spec, process) in others.iter().zip(&mut running) {
        process.take().unwrap().kill().unwrap();
        until_ready(process.insert(NodeProcess::spawn(spec).unwrap()), &new, spec).await;
    }
    founder.kill().unwrap();
    // Two of three nodes are left: a commit needs both, over connections that only the new authority secures.
    let workflow = json!({"name": "w", "steps": [{"id": "a", "value": "1"}]});
    let done = wait_until("a session on the remaining nodes", TIMEOUT, async || {
        let started = new.post(format!("{}/v1/sessions?wait_ms=20000", url(&others[0])));
        let response = started.json(&json!({"workflow": workflow})).send().await.ok()?;
        let session: Value = response.json().await.ok()?;
        (session["status"] == "completed").then_some(())
    });
    done.await.unwrap();
}

#[test]
fn certs_dev_creates_usable_files_and_errors_name_bad_ones() {
    let temp = tempfile::tempdir().unwrap();
    let out = temp.path().join("certs");
    let (done, cli_output) =
        orchestra(&["certs", "dev", "--out", out.to_str().unwrap(), "--host", "node.example"]);
    assert!(done && cli_output.contains("node.example") && cli_output.contains("[tls]"), "{cli_output}");
    use std::os::unix::fs::PermissionsExt as _;
    let mode = std::fs::metadata(out.join("node.key")).unwrap().permissions().mode();
    assert_eq!(mode & 0o077, 0, "only the owner can read the key");
    let files = tls::Files { cert: out.join("node.pem"), key: out.join("node.key"), ca: out.join("ca.pem") };
    tls::Tls::load(files.clone()).unwrap();
    let load = |files| tls::Tls::load(files).unwrap_err().to_string();
    let missing = load(tls::Files { cert: out.join("absent.pem"), ..files.clone() });
    assert!(missing.contains("absent.pem"), "{missing}");
    let swapped = load(tls::Files { key: out.join("node.pem"), ..files.clone() });
    assert!(swapped.contains("not a private key"), "{swapped}");
    let empty = out.join("empty.pem");
    std::fs::write(&empty, "").unwrap();
    let none = load(tls::Files { ca: empty, ..files });
    assert!(none.contains("no PEM certificate"), "{none}");
}
